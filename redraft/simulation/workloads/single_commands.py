"""Helpers for sending single commands and choosing keys, for workloads that check their own replies."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from itertools import count, islice

from redraft.accel.scan import key_slot
from redraft.base.long_reply import whole
from redraft.base.resp import encode_request
from redraft.replica.request import Request
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.machine import Process
from redraft.topology.slots import SlotRanges, slots_in


class _Command(Request):
    __slots__ = ("then",)
    then: Callable[[bytes], None]

    def complete(self, replies: list[bytes]) -> None:
        self.then(replies[0])


def send(
    process: Process, args: list[bytes], then: Callable[[bytes], None], *, write: bool, key: bytes = b""
) -> Request:
    """Send a command to a node; `then` gets its reply.  By default its key is the first argument."""
    command = _Command(
        process.node.topology.group_of_slot[key_slot(key or args[1])], encode_request(args), 1, 2, write
    )
    command.then = then
    process.submit(command)
    return command


def read_at_leader(cluster: Cluster, args: list[bytes]) -> bytes:
    """Execute a read directly on the state of its group's leader, bypassing the read protocol."""
    group = cluster.processes[0].node.topology.group_of_slot[key_slot(args[1])]
    node = cluster.node(cluster.leader(group))
    assert node is not None
    applier = node.replicas[group].applier
    return whole(applier.read(encode_request(args), [(1, 2)], applier.clock_ms)[0])


@cache
def _names_in(slots: SlotRanges, form: bytes, wanted: int) -> tuple[bytes, ...]:
    """The result is cached, because a name in a single slot takes thousands of tries."""
    owned, names = slots_in(slots), (form % number for number in count())
    return tuple(islice((name for name in names if key_slot(name) in owned), wanted))


def names_in_group(cluster: Cluster, group: int, form: bytes, wanted: int) -> list[bytes]:
    """Return the first names that map to a group's initial slots, of those that `form` makes of a number."""
    return list(_names_in(cluster.map.group(group).slots, form, wanted))


def tags_of_group(cluster: Cluster, group: int) -> list[bytes]:
    """Return two hash tags, including their braces, that map to a group's initial slots."""
    return names_in_group(cluster, group, b"{%d}", 2)


def names_in_each_group(cluster: Cluster, stem: bytes, wanted: int) -> list[bytes]:
    """Return the names of `wanted` keys of each group, in the order of their numbers."""
    found = (names_in_group(cluster, group.group_id, stem + b"%d", wanted) for group in cluster.map.groups)
    return sorted((name for own in found for name in own), key=lambda name: int(name[len(stem) :]))
