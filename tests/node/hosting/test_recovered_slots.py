"""`redraft recover` on a node whose logs have missed parts of a slot migration, on real node logic."""

from itertools import product

import pytest

from redraft.accel.scan import key_slot
from redraft.replica.state.group_transactions import UNKNOWN, YES
from redraft.topology.group_changes import SplitGroup
from redraft.topology.slot_migrations import BeginMigration
from redraft.topology.slots import SLOTS
from redraft.topology.state import TOPOLOGY_GROUP, Drain
from tests.support.commands.transaction_steps import ONE, Group
from tests.support.node.engines import made
from tests.support.node.groups import WITHIN_MS, comes_to, put, read_all, write_all
from tests.support.node.recovery import SURVIVOR, recover_survivor
from tests.support.node.splits import VALUE, filled

__all__ = ["made"]

KEY, SLOT = b"b", key_slot(b"b")
SOURCE, TARGET = 1, 2


def call(cluster, node, *words):
    group = cluster.nodes[node].topology.group_of_slot[SLOT]
    return cluster.call(node, list(words), write=True, group=group)[0]


def migrate(cluster, node, source, target):
    cluster.change(node, BeginMigration(((SLOT, SLOT),), source, target))
    topology = cluster.nodes[node].topology
    assert cluster.run(
        WITHIN_MS, until=lambda: topology.group_of_slot[SLOT] == target and not topology.current.migrations
    )


def cut_logs(cluster, last_words):
    """The survivor gets nothing more of a group once its log has the word that is given for the group."""
    node = cluster.nodes[SURVIVOR]
    on_frame = node.on_frame

    def is_cut(group):
        if last_words.get(group) is None:
            return False
        view = cluster.disks[SURVIVOR].group(group)
        entries = view.slice(view.first_index, view.last_index + 1, 1 << 30)
        return last_words[group] in b"".join(each.data for each in entries)

    node.on_frame = lambda peer, group, message: is_cut(group) or on_frame(peer, group, message)


@pytest.mark.parametrize(
    ("engine", "is_saved"),
    [
        ("hash", False),
        *(
            pytest.param(*each, marks=[pytest.mark.slow, pytest.mark.matrix])
            for each in [("hash", True), ("rocksdb", False), ("btree", True)]
        ),
    ],
)
@pytest.mark.parametrize(
    ("topology", "source", "target"),
    list(product([b"", b"move_slots", None], [b"", b"FREEZE", None], [b"", b"IMPORT", None])),
)
@pytest.mark.slow
def test_the_newest_copy_of_a_slot_is_served_and_can_migrate_again(
    made, engine, is_saved, topology, source, target
):
    """Each of the three logs ends before, during or after the migration."""
    cluster = made(1, engine, groups=2)
    cluster.elect()
    node = cluster.nodes[SURVIVOR]

    def save():
        node.snapshots.saves.begin()
        assert cluster.run(WITHIN_MS, until=lambda: node.snapshots.saves.began_ms is None)

    call(cluster, 1, b"SET", KEY, b"old")
    cluster.run(500)
    save()
    assert not node.leaders.led
    cut_logs(cluster, {TOPOLOGY_GROUP: topology, SOURCE: source, TARGET: target})
    for draining in (True, False) * 4:  # The migration gets an id that the survivor has yet to reach.
        put(cluster, Drain(2, draining))
    migrate(cluster, 1, SOURCE, TARGET)
    used_ids = cluster.nodes[1].topology.current.next_migration_id
    call(cluster, 1, b"SET", KEY, b"new")
    cluster.run(600)
    if is_saved:
        save()

    value = b"$3\r\nnew\r\n" if target is None else b"$3\r\nold\r\n" if source is not None else b"$-1\r\n"
    is_lost = value == b"$-1\r\n"
    assert recover_survivor(cluster) == ({SLOT} if is_lost else set())
    cluster.run(1000)
    node = cluster.nodes[SURVIVOR]
    assert sum(node.replicas[group].applier.keyspace.key_count for group in (1, 2)) == (not is_lost)
    assert call(cluster, SURVIVOR, b"GETSET", KEY, b"later") == value
    assert node.topology.current.next_migration_id >= used_ids or source == target == b""
    owner = node.topology.group_of_slot[SLOT]
    migrate(cluster, SURVIVOR, owner, SOURCE + TARGET - owner)
    assert call(cluster, SURVIVOR, b"GET", KEY) == b"$5\r\nlater\r\n"


@pytest.mark.slow
@pytest.mark.parametrize("has_missed_it", [False, True])
def test_after_a_completed_split_each_key_is_in_one_group(made, has_missed_it):
    """A parent that has missed the split still has the keys of the child."""
    cluster = filled(made, "hash")
    assert cluster.run(WITHIN_MS, until=lambda: cluster.leader(1) == 1)
    cluster.run(500)
    cut_logs(cluster, {1: b""} if has_missed_it else {})
    replicas = cluster.nodes[SURVIVOR].replicas
    put(cluster, SplitGroup(1))
    assert cluster.run(WITHIN_MS, until=lambda: 2 in replicas and replicas[2].applier.keyspace.key_count)
    cluster.run(1000)
    assert not cluster.nodes[SURVIVOR].api.migrations
    assert not recover_survivor(cluster)
    comes_to(cluster, 1, 2)
    assert read_all(cluster, SURVIVOR) == VALUE
    replicas = cluster.nodes[SURVIVOR].replicas
    assert [len(replicas[group].applier.keyspace.slots) for group in (1, 2)] == [SLOTS // 2] * 2
    write_all(cluster, b"w", at=SURVIVOR)


def test_a_prepared_transaction_does_not_write_to_a_dropped_slot():
    group = Group()
    assert group.prepare(ONE, "SET b 1") == YES
    assert group.apply("REDRAFT", "MOVE", "DROP", "0", str(SLOT)) == b"+OK\r\n"
    assert group.step(b"COMMIT", ONE) == UNKNOWN
    assert not group.ctx.keyspace.key_count
