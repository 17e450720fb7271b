"""Helpers for sending single commands and choosing keys, for workloads that check their own replies."""

from __future__ import annotations

from collections.abc import Callable
from itertools import islice

from redraft.accel.scan import key_slot
from redraft.base.long_reply import whole
from redraft.base.resp import encode_request
from redraft.replica.request import Request
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.machine import Process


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


def tags_of_group(cluster: Cluster, group: int) -> list[bytes]:
    """Return two hash tags, including their braces, that map to a group's initial slots."""
    tags = (b"{%d}" % number for number in range(1_000_000))
    return list(islice((tag for tag in tags if cluster.map.group_of_slot[key_slot(tag)] == group), 2))


def names_in_each_group(cluster: Cluster, stem: bytes, count: int) -> list[bytes]:
    """Return the names of `count` keys of each group."""
    owners = cluster.map.group_of_slot
    wanted = {group.group_id: count for group in cluster.map.groups}
    names = []
    for number in range(1_000_000):
        name = b"%b%d" % (stem, number)
        group = owners[key_slot(name)]
        if wanted.get(group):
            wanted[group] -= 1
            names.append(name)
            if not any(wanted.values()):
                break
    return names
