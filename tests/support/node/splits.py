"""Fills a group before a split, and checks its keys afterwards."""

from __future__ import annotations

from redraft.commands.semantics import NEWEST
from redraft.replica.digest import DigestBuilder
from redraft.storage.keyspace import slot_deletion
from tests.support.node.cluster_in_memory import Cluster
from tests.support.node.engines import Make
from tests.support.node.groups import KEYS, WITHIN_MS, comes_to, owner, read_all, stands, write_all

VALUE = {b"$1\r\nv\r\n"}
MEMBERS = [b"m%d" % number for number in range(300)]
LOW, HIGH = b"{b}", b"{a}"
"""Tags in the lower and in the upper half of the slots."""


def filled(make: Make, *engines: str, seed: int = 1, **others: object) -> Cluster:
    cluster = make(seed, *engines, **others)
    nodes = cluster.nodes.values()
    assert cluster.run(WITHIN_MS, until=lambda: all(each.context.semantics == NEWEST for each in nodes))
    write_all(cluster)
    for tag in (LOW, HIGH):
        commands = [b"SADD", b"set" + tag, *MEMBERS], [b"SET", b"ttl" + tag, b"", b"EX", b"100000"]
        assert cluster.call(1, *commands, write=True) == [b":300\r\n", b"+OK\r\n"]
    return cluster


def check(cluster: Cluster, *groups: int) -> None:
    """All keys are there once, on every node; replicas are equal, and have counts that fit their keys."""
    comes_to(cluster, *groups)

    def have_caught_up() -> bool:
        return all(
            stands(cluster, group) == set(cluster.nodes[1].topology.records[group].voters)
            and len(
                {cluster.nodes[each].replicas[group].applier.applied_index for each in stands(cluster, group)}
            )
            == 1
            for group in groups
        )

    assert cluster.run(WITHIN_MS, until=have_caught_up)
    totals = [0, 0]
    for group in groups:
        appliers = [cluster.nodes[each].replicas[group].applier for each in stands(cluster, group)]
        assert len({DigestBuilder(each).hexdigest for each in appliers}) == 1
        for keyspace in (each.keyspace for each in appliers):
            weight = slot_deletion.weigh(keyspace, keyspace.slots)
            assert keyspace.counts == (keyspace.count(range(16384)), *weight)
            assert keyspace.weights.of(range(16384)) == keyspace.counts[1:]
            assert (keyspace.next_deadline_ms() is not None) == bool(keyspace.expiring_count)
        totals = [total + count for total, count in zip(totals, appliers[0].keyspace.counts, strict=False)]
    assert totals == [len(KEYS) + 4, 2]
    for number in cluster.nodes:
        assert read_all(cluster, number) == VALUE
        for tag in (LOW, HIGH):
            asked = [b"SMISMEMBER", b"set" + tag, *MEMBERS]
            (reply,) = cluster.call(number, asked, write=False, group=owner(cluster, tag, number))
            assert reply.count(b":1") == len(MEMBERS)
