"""Digests: equal for equal states, as of one entry, and never in the way of a snapshot."""

from __future__ import annotations

from dataclasses import replace

import pytest

from redraft.node.snapshots.digest_scheduler import BUSY
from redraft.replica import digest
from redraft.storage.engine.value_record import collection_id
from tests.support.node.cluster_in_memory import Cluster
from tests.support.node.scenarios import run_until_converged, stable_cluster

DIGEST = [b"REDRAFT", b"DIGEST"]


def digests(cluster: Cluster) -> dict[int, tuple[int, str]]:
    """Return each node's digest of group 1."""
    return {number: node.snapshots.digests.latest(1) for number, node in cluster.nodes.items()}


def fill(cluster: Cluster, node: int) -> None:
    """Keys of several types, some of which expire."""
    for number in range(30):
        cluster.ask(node, [b"SET", b"key:%d" % number, b"v%d" % number], write=True)
        value = b"v" * 50 * (number % 3)  # one of the hashes is not packed
        cluster.ask(node, [b"HSET", b"hash:%d" % (number % 3), b"f%d" % number, value], write=True)
        cluster.ask(node, [b"SET", b"gone:%d" % number, b"v", b"PX", b"%d" % (50 + number)], write=True)
    cluster.run(300)


def digested(cluster: Cluster, asked: int) -> list[str]:
    """Request digests through a node, and return those of all nodes, during writes."""
    (reply,) = cluster.call(asked, DIGEST, write=True)
    index = int(reply[1:-2])
    for number in range(50):
        cluster.ask(asked, [b"SET", b"later:%d" % number, b"v"], write=True)
    assert cluster.run(5000, until=lambda: all(each[1] for each in digests(cluster).values()))
    assert {each[0] for each in digests(cluster).values()} == {index}
    return [each[1] for each in digests(cluster).values()]


@pytest.mark.parametrize("asked", [1, 2])
def test_digests_of_all_replicas_are_equal_during_writes(asked: int) -> None:
    """Also at a node that does not lead, and after a restart from snapshot and log."""
    cluster, _leader, second, third = stable_cluster(snapshot_log_bytes=2048, log_tail_bytes=0)
    fill(cluster, second)
    first = digested(cluster, asked)
    assert len(set(first)) == 1
    cluster.crash(third)
    cluster.start(third)
    run_until_converged(cluster)
    again = digested(cluster, asked)
    assert len(set(again)) == 1
    assert again != first


@pytest.mark.parametrize("what", ["a key", "a member", "the clock"])
def test_digest_shows_a_replica_that_differs(what: str) -> None:
    """In one record, one member of a collection, or the rest of the state."""
    cluster, leader, second, third = stable_cluster()
    fill(cluster, leader)
    applier = cluster.nodes[third].replicas[1].applier
    engine = applier.keyspace.engine
    if what == "the clock":
        applier.keyspace.expired_keys += 1
    elif what == "a key":
        slot = next(slot for slot in applier.keyspace.slots if engine.slot_size(slot))
        key, record = next(engine.items(slot))
        engine.put(slot, key, record[:-3] + b"X\r\n")
    else:
        ids = (
            (slot, collection_id(record))
            for slot in engine.table.used_slots()
            for _, record in engine.items(slot)
        )
        members = next(engine.members(slot, number) for slot, number in ids if number)
        members.put(members.names()[0], b"other")
    one, other, odd = digested(cluster, second)
    assert one == other != odd


def test_digest_is_busy_while_a_snapshot_is_made() -> None:
    """One reader of the state at a time; the next digest is made after it."""
    cluster, leader, _second, _third = stable_cluster()
    fill(cluster, leader)
    node = cluster.nodes[leader]
    node.snapshots.make(node.replicas[1])
    node.context.config = replace(node.context.config, snapshot_bytes_per_s=1 << 16)
    node.snapshots._budget.spend(1 << 30)  # it does not get on
    made = digested(cluster, leader)
    assert made[0] == BUSY
    assert made[1] == made[2] != BUSY


def test_digest_of_long_values_is_made_in_smaller_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    """A step hashes a limited number of bytes, and the digest does not depend on it."""
    cluster = Cluster(size=1)
    cluster.elect()
    for number in range(10):
        cluster.call(1, [b"SET", b"%d" % number, bytes(1000)], write=True)
    digests, steps = set(), []
    for limit in (1 << 20, 3000):
        monkeypatch.setattr(digest, "STEP_BYTES", limit)
        builder = digest.DigestBuilder(cluster.nodes[1].replicas[1].applier)
        builder.open()
        steps.append(0)
        while not builder.finished:
            builder.step(3000)
            steps[-1] += 1
        digests.add(builder.hexdigest)
    assert len(digests) == 1
    assert steps[1] >= steps[0] + 2
