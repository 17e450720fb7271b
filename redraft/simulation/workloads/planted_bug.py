"""A fatal bug planted in one command's handler, and the checker for crash loop recovery.

The checker compares what the nodes have recorded with what the handler really did:

- A replica is set aside only after the bug has crashed its node `DEATHS_MAX` times.  Kills don't count.
- No request is both executed and skipped, on any nodes and in any order.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from redraft.base.long_reply import whole
from redraft.commands.context import Context
from redraft.commands.table.all_commands import COMMANDS_BY_NAME
from redraft.replica.crash_marker import DEATHS_MAX
from redraft.simulation.workloads.single_commands import tags_of_group
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.machine import KilledError, PlantedError, Process
from redraft.simulation.world.violations import Checker

GROUP: Final = 1
_COMMAND: Final = COMMANDS_BY_NAME[b"bitfield"]
"""The command that carries the bug.  BITFIELD has no C implementation, so its Python handler always runs."""


class PlantedBug:
    """A bug by which `request` crashes the nodes in `crashes`.  Nodes in `kills` are killed instead."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._handler = _COMMAND.handler
        self.key = b"poison" + tags_of_group(cluster, GROUP)[0]
        self.request = [b"BITFIELD", self.key, b"INCRBY", b"u8", b"0", b"1"]
        self.crashes: set[int] = set()
        self.kills: set[int] = set()
        self.crashed = Counter[int]()
        self.executed_by: set[int] = set()
        self.index = 0
        """The log index of the crashing request, or 0 until a node has tried to apply it."""
        cluster.on_turn.append(self._check)

    @contextmanager
    def planted(self) -> Iterator[None]:
        """Install the buggy command handler for the duration of the context."""
        object.__setattr__(_COMMAND, "handler", self._handle)
        try:
            yield
        finally:
            object.__setattr__(_COMMAND, "handler", self._handler)

    def _handle(self, ctx: Context, words: list[bytes]) -> bytes:
        for process in self._cluster.processes if words == self.request else ():
            replica = process.node.replicas.get(GROUP)
            if replica is not None and replica.applier.keyspace is ctx.keyspace:
                self.index = ctx.keyspace.index
                if process.number in self.kills:
                    raise KilledError
                if process.number in self.crashes:
                    self.crashed[process.number] += 1
                    raise PlantedError
                self.executed_by.add(process.number)
        assert self._handler is not None
        return whole(self._handler(ctx, words))

    def _check(self, process: Process) -> None:
        number = process.number
        for incident in process.machine.crash_marker.incidents.values():
            Checker.CRASH_LOOPS.require(
                not incident.sets_aside or self.crashed[number] >= DEATHS_MAX,
                f"node {number} has set a replica aside after {self.crashed[number]} crashes",
            )
            Checker.CRASH_LOOPS.require(
                not (incident.skipped and self.executed_by),
                f"node {number} skips a request that nodes {sorted(self.executed_by)} have executed",
            )
