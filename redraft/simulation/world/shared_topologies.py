"""Lets the nodes of a simulated cluster share the topologies that they compute.

Every node applies every command to the topology, which copies, compares and sometimes encodes its groups.
These are pure functions, so in one process the first node can compute them for all.

Invariant: a node gets what the production code returns for arguments equal to its own.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final, TypeVar

from redraft.node.control import divisions, reconciler, topology_follower
from redraft.replica import topology_applier
from redraft.simulation.world.patching import replaced
from redraft.storage.engine.value_record import string_body
from redraft.topology import map_builder
from redraft.topology.changes import change_of, edit_of, encode_change
from redraft.topology.records import Topology, encode_topology
from redraft.topology.state import Answer, Command, apply, encode_command

RESULTS_KEPT: Final = 4096
ENCODINGS_KEPT: Final = 256

Result = TypeVar("Result")


class _Applied:
    """A cache of recent topology transitions, each stored with the topology that it started from."""

    def __init__(self) -> None:
        self._applied: OrderedDict[object, tuple[Topology, Topology, Answer]] = OrderedDict()

    def apply(
        self, topology: Topology, command: Command, index: int, *, release_0_3: bool
    ) -> tuple[Topology, Answer]:
        key = (encode_command(command), topology.epoch, index, release_0_3)
        known = self._applied.get(key)
        if known is None or (known[0] is not topology and known[0] != topology):
            known = self._applied[key] = (topology, *apply(topology, command, index, release_0_3=release_0_3))
            if len(self._applied) > RESULTS_KEPT:
                self._applied.popitem(last=False)
        before, after, answer = known
        return topology if after is before else after, answer


def _by_identity(function: Callable[..., Result], kept: int) -> Callable[..., Result]:
    """Memoize a function's last `kept` results by argument identity, since the arguments are large."""
    results: OrderedDict[tuple[int, ...], tuple[tuple[object, ...], Result]] = OrderedDict()

    def call(*arguments: object) -> Result:
        key = tuple(map(id, arguments))  # The cache keeps the arguments alive, so ids aren't reused.
        known = results.get(key)
        if known is None:
            known = results[key] = (arguments, function(*arguments))
            if len(results) > kept:
                results.popitem(last=False)
        return known[1]

    return call


@contextmanager
def shared_topologies() -> Iterator[None]:
    """Memoize the topology computations across all simulated nodes within the context."""
    changes, edits = _by_identity(change_of, RESULTS_KEPT), _by_identity(edit_of, RESULTS_KEPT)
    with (
        replaced(
            topology_applier,
            apply=_Applied().apply,
            change_of=changes,
            encode_change=_by_identity(encode_change, RESULTS_KEPT),
            encode_topology=_by_identity(encode_topology, ENCODINGS_KEPT),
            string_body=_by_identity(string_body, ENCODINGS_KEPT),
        ),
        replaced(topology_follower, change_of=changes),
        replaced(map_builder, edit_of=edits),
        replaced(divisions, edit_of=edits),
        replaced(reconciler, edit_of=edits),
    ):
        yield
