"""Slot migrations on real nodes: a change of leader, a full target, a clock ahead, waiting migrations."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from redraft.accel.scan import key_slot
from redraft.node.control import migration_driver, migration_scheduler
from redraft.node.control.migration_driver import FULL_MS, SlotMigration
from redraft.node.runtime.health import Health
from redraft.node.runtime.questions import ask, topology_question
from redraft.replica.replica import Replica
from redraft.topology.group_changes import CreateGroup, MergeGroups
from redraft.topology.slot_migrations import BeginMigration, CancelMigration
from tests.rules import checks, cluster_rules, raft_rules, storage_rules
from tests.support.node.cluster_in_memory import Cluster, RecordedRequest, leave_room

SLOTS = ((0, 8191),)
KEY = next(key for key in (b"k%d" % number for number in range(100)) if key_slot(key) < 8192)
OTHER = next(key for key in (b"k%d" % number for number in range(100)) if key_slot(key) >= 8192)


@pytest.mark.slow
@checks(cluster_rules.HANDOVER_IN_SAME_TERM)
@pytest.mark.parametrize("seed", range(1, 13))
def test_migration_loses_no_write_when_its_leader_changes_during_the_freeze(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The next leader's log takes in a SET, then the old one's FREEZE, which is answered before the old one
    has applied the SET: handed over by its copy, the SET would be gone."""
    print("seed", seed)
    cluster = Cluster(groups=2, seed=seed)
    cluster.elect()
    cluster.call(1, [b"SET", KEY, b"old"], write=True)
    source = cluster.leader(1)
    heir = next(number for number in cluster.nodes if number != source)
    asked: list[RecordedRequest] = []

    def ask_late(submit, group: int, command: bytes, *, write: bool):
        if b"FREEZE" in command and not asked:
            node = cluster.nodes[source]
            node.leader_balance.transfer(node.replicas[1].group, heir)
            asked.append(cluster.ask(source, [b"SET", KEY, b"new"], write=True))
        return ask(submit, group, command, write=write)

    monkeypatch.setattr(migration_driver, "ask", ask_late)
    cluster.change(1, BeginMigration(SLOTS, 1, 2))
    assert cluster.run(20_000, until=lambda: not cluster.nodes[1].api.migrations), "the move does not end"
    assert cluster.leader(1) == heir, "nobody was deposed"
    assert asked[0].replies == [b"+OK\r\n"]
    assert cluster.call(1, [b"GET", KEY], write=False, group=2) == [b"$3\r\nnew\r\n"]


def test_migration_to_a_full_target_leaves_no_slots_frozen(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The last import is denied: the source serves the slots again, and they migrate once there is room."""
    cluster = Cluster(groups=2, seed=3)
    cluster.elect()
    cluster.call(1, [b"SET", KEY, b"v"], write=True)
    over = [False]
    original_measure, original_put = Health.measure, SlotMigration._put

    def measure(health: Health) -> None:
        original_measure(health)
        health.over_memory = over[0]

    def put(migration: SlotMigration, group: int, what: str, *arguments):
        if what == "FREEZE":
            history = migration.replica.applier.keyspace.tracker
            assert history is not None
            history.on_key_deleted(key_slot(KEY), KEY)  # as if it was written: there is something to send
            over[0] = True
            for node in cluster.nodes.values():
                node.health.measure()
        return original_put(migration, group, what, *arguments)

    monkeypatch.setattr(Health, "measure", measure)
    monkeypatch.setattr(SlotMigration, "_put", put)
    cluster.change(1, BeginMigration(SLOTS, 1, 2))
    assert cluster.run(5_000, until=lambda: over[0])
    cluster.run(2_000)
    assert cluster.nodes[1].api.migrations, "it can't have ended"
    staged = cluster.nodes[cluster.leader(2)].replicas[2].applier.keyspace.ownership
    assert staged is not None
    assert staged.incoming, "it goes on"
    assert cluster.call(1, [b"GET", KEY], write=False, group=1) == [b"$1\r\nv\r\n"]
    over[0] = False
    for node in cluster.nodes.values():
        node.health.measure()
    monkeypatch.setattr(SlotMigration, "_put", original_put)
    assert cluster.run(FULL_MS + 5_000, until=lambda: not cluster.nodes[1].api.migrations)
    assert cluster.call(1, [b"GET", KEY], write=False, group=2) == [b"$1\r\nv\r\n"]


@checks(raft_rules.GROUP_CLOCK_IS_MONOTONIC)
def test_group_clock_continues_after_slots_from_a_clock_ahead() -> None:
    """Ten minutes: keys written to the slots after that expire in time."""
    cluster = Cluster(groups=1, seed=3)
    for clock in cluster.clocks.values():
        clock.offset_ms = 600_000.0
    cluster.elect()
    cluster.call(1, [b"SET", KEY, b"v", b"PX", b"60000"], write=True)
    for clock in cluster.clocks.values():
        clock.offset_ms = 0.0
    cluster.run(3000)
    cluster.change(1, CreateGroup())
    assert cluster.run(20_000, until=lambda: all(2 in n.gateways and n.ready for n in cluster.nodes.values()))
    cluster.change(1, BeginMigration(SLOTS, 1, 2))
    assert cluster.run(20_000, until=lambda: not cluster.nodes[1].api.migrations)
    cluster.call(1, [b"SET", b"{" + KEY + b"}-", b"v", b"PX", b"1000"], write=True, group=2)
    cluster.run(3_000)
    assert cluster.call(1, [b"PTTL", b"{" + KEY + b"}-"], write=False, group=2) == [b":-2\r\n"]
    (left,) = cluster.call(1, [b"PTTL", KEY], write=False, group=2)
    assert 20_000 < int(left[1:]) < 58_000, "it runs on from the source's time"


@pytest.mark.slow
@checks(raft_rules.CLOCK_JUMP_SETS_OFFSET)
@pytest.mark.parametrize("is_recorded", [False, True])
def test_keys_keep_their_time_in_a_group_founded_after_a_step(monkeypatch, is_recorded: bool) -> None:
    """Unless the step was recorded, only the older group's clock stays ahead of the corrected wall clocks."""
    if not is_recorded:
        monkeypatch.setattr("redraft.node.runtime.cluster_time.ClusterTime.allow_records", lambda *_: None)
    cluster = Cluster(groups=1, seed=3)
    for clock in cluster.clocks.values():
        clock.offset_ms = 4e10
    cluster.elect()
    cluster.run(5000)
    cluster.call(1, [b"SET", KEY, b"v", b"PX", b"600000"], write=True)
    for clock in cluster.clocks.values():
        clock.offset_ms = 0.0
    cluster.run(20_000)
    cluster.change(1, CreateGroup())
    assert cluster.run(20_000, until=lambda: all(2 in n.gateways and n.ready for n in cluster.nodes.values()))
    (expires,) = cluster.call(1, [b"PEXPIRETIME", KEY], write=False)
    assert int(expires[1:]) < 1.7e12 + 1e6, "by the right clock"
    cluster.change(1, BeginMigration(SLOTS, 1, 2))
    assert cluster.run(20_000, until=lambda: not cluster.nodes[1].api.migrations)
    offsets = [cluster.nodes[1].replicas[group].applier.clock_offset_ms for group in (1, 2)]
    assert offsets == [pytest.approx(4e10, abs=10_000), offsets[0] if is_recorded else 0]
    assert cluster.call(1, [b"PEXPIRETIME", KEY], write=False, group=2) == [expires]


def test_waiting_migration_is_cancelled_at_once() -> None:
    """The one before it waits for a group without a quorum; its own groups are available."""
    cluster = Cluster(groups=3, seed=3, settings={"replication_factor": 1})
    cluster.elect()
    home = {group.group_id: group.voters[0] for group in cluster.nodes[1].api.groups}
    (first, _last), *_more = next(group.slots for group in cluster.nodes[1].api.groups if group.group_id == 1)
    at = home[1]
    cluster.crash(home[2])
    cluster.change(at, BeginMigration(((first, first + 10),), 1, 2))
    number = int(cluster.change(at, BeginMigration(((first + 20, first + 30),), 1, 3))[1:])
    cluster.run(3000)
    assert [move.migration_id for move in cluster.nodes[at].api.migrations] == [number - 1, number]
    assert cluster.change(at, CancelMigration(number)).startswith(b":")
    assert cluster.run(
        5_000, until=lambda: [m.migration_id for m in cluster.nodes[at].api.migrations] == [number - 1]
    )


@checks(cluster_rules.MIGRATION_IDS_UNIQUE)
def test_groups_forget_finished_migrations_below_the_oldest_open_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A waiting migration can be carried out however many later ones are finished."""
    monkeypatch.setattr(migration_scheduler, "FINISHED_MAX", 4)
    cluster = Cluster(groups=3, seed=3, settings={"replication_factor": 1})
    cluster.elect()
    home = {group.group_id: group.voters[0] for group in cluster.nodes[1].api.groups}
    (first, _last), *_more = next(group.slots for group in cluster.nodes[1].api.groups if group.group_id == 1)
    (third, _last), *_more = next(group.slots for group in cluster.nodes[1].api.groups if group.group_id == 3)
    cluster.crash(home[1])
    at = home[2]
    assert cluster.change(at, BeginMigration(((first, first),), 1, 2)).startswith(b":")
    for number in range(12):
        source, target = ((3, 2), (2, 3))[number % 2]
        cluster.change(at, BeginMigration(((third, third),), source, target))
        assert cluster.run(20_000, until=lambda: len(cluster.nodes[at].api.migrations) == 1)

    def closed(group: int) -> tuple[int, int]:
        ownership = cluster.nodes[home[group]].replicas[group].applier.keyspace.ownership
        assert ownership is not None
        return len(ownership.closed), ownership.closed_below

    cluster.run(2_000)
    assert closed(2) == closed(3) == (12, 0)
    cluster.start(home[1])
    assert cluster.run(60_000, until=lambda: not cluster.nodes[at].api.migrations)
    cluster.run(2_000)
    assert closed(2) == closed(3) == (0, cluster.nodes[at].topology.current.next_migration_id)
    assert closed(1)[0] <= 4
    owners = {slot for low, high in cluster.nodes[at].api.groups[1].slots for slot in (low, high)}
    assert first in owners


def test_deposed_leader_may_hear_of_the_acceptance_before_it_hears_of_its_successor() -> None:
    """As after a pause: it has a copy under way, which must not lose its history."""
    cluster = Cluster(groups=2, seed=3)
    cluster.elect()
    cluster.call(1, [b"SET", KEY, b"v"], write=True)
    node = cluster.nodes[cluster.leader(1)]
    cluster.nodes[1].requests.submit(topology_question(BeginMigration(SLOTS, 1, 2), lambda _reply: None))
    assert cluster.catch(5000, lambda: [each["phase"] for each in node.migrations.status()] == ["copying"])
    known = node.migrations._known_members
    (record,) = known.topology.migrations
    known.topology = replace(known.topology, migrations=(replace(record, accepted=True),))
    node.migrations.follow_topology()
    node.context.scheduler.tick()
    assert node.migrations.status()[0]["keys"] == 1


def log_base(cluster: Cluster, group: int, base_ms: int) -> None:
    """Have a group's leader log a new base, as it does when it finds the group's clock far off."""
    node = cluster.nodes[cluster.leader(group)]
    replica = node.replicas[group]
    replica.propose_clock_offset(node.heartbeat.group_clock_ms(replica), base_ms, 0)
    node.work.stepped(replica)


def migrate_with_ttls(monkeypatch: pytest.MonkeyPatch, at_freeze: Callable[[Cluster], None]) -> list[int]:
    """Migrate a key that was copied early and one that changes at the freeze.  Return their TTLs in s."""
    cluster = Cluster(groups=2, seed=3)
    cluster.elect()
    cluster.run(2000)
    keys, original, pending = [KEY, b"{%b}late" % KEY], SlotMigration._put, [at_freeze]
    cluster.call(1, *([b"SET", key, b"v", b"EX", b"1000"] for key in keys), write=True)

    def put(migration: SlotMigration, group: int, what: str, *arguments):
        if what == "FREEZE" and pending:
            migration.replica.applier.keyspace.tracker.on_key_deleted(key_slot(KEY), keys[1])  # as if written
            pending.pop()(cluster)
        return original(migration, group, what, *arguments)

    monkeypatch.setattr(SlotMigration, "_put", put)
    cluster.change(1, BeginMigration(SLOTS, 1, 2))
    assert cluster.run(60_000, until=lambda: not cluster.nodes[1].api.migrations)
    assert not pending
    return [int(each[1:]) for each in cluster.call(1, *([b"TTL", key] for key in keys), write=False, group=2)]


@checks(raft_rules.CLOCK_JUMP_SETS_OFFSET)
@pytest.mark.parametrize("group", [1, 2], ids=["source", "target"])
@pytest.mark.parametrize("base_ms", [-600_000, 600_000])
def test_new_base_at_the_freeze_shifts_no_ttl(monkeypatch, group: int, base_ms: int) -> None:
    ttls = migrate_with_ttls(monkeypatch, lambda cluster: log_base(cluster, group, base_ms))
    assert ttls == [pytest.approx(1000, abs=20)] * 2


def test_base_that_changes_back_after_the_freeze_shifts_no_ttl(monkeypatch) -> None:
    """FREEZE reports the time by a base that the driver never sees."""

    def change_around_freeze(cluster: Cluster) -> None:
        propose = Replica.propose

        def propose_between(replica: Replica, *arguments) -> None:
            monkeypatch.setattr(Replica, "propose", propose)
            log_base(cluster, 1, -600_000)
            propose(replica, *arguments)
            log_base(cluster, 1, 0)

        monkeypatch.setattr(Replica, "propose", propose_between)

    assert migrate_with_ttls(monkeypatch, change_around_freeze) == [pytest.approx(1000, abs=20)] * 2


def cluster_with_a_megabyte() -> Cluster:
    cluster = Cluster(groups=2, seed=3, settings={"snapshot_bytes_per_s": 1 << 20})
    cluster.elect()
    for number in range(100):
        cluster.call(1, [b"SET", b"{%b}%d" % (KEY, number), bytes(10_000)], write=True)
    return cluster


def ends_in_group(cluster: Cluster) -> int:
    """Wait until the migration has ended, and return the group that has its slots."""
    assert cluster.run(20_000, until=lambda: not cluster.nodes[1].api.migrations), "the move does not end"
    return cluster.nodes[1].api.group_of_slot[key_slot(KEY)]


@checks(storage_rules.COPY_LEAVES_ROOM)
@pytest.mark.parametrize("command", [BeginMigration(SLOTS, 1, 2), MergeGroups(1, 2)])
@pytest.mark.parametrize(("room", "group"), [(900_000, 1), (3_000_000, 2)])
def test_migration_is_canceled_unless_it_fits_on_every_voter(command, room: int, group: int) -> None:
    cluster = cluster_with_a_megabyte()
    leave_room(cluster.nodes[3], room)
    cluster.run(500)
    cluster.change(1, command)
    assert ends_in_group(cluster) == group
    assert cluster.call(1, [b"DBSIZE"], write=False, group=group) == [b":100\r\n"]


def test_migration_is_given_up_when_the_room_goes_during_the_copy() -> None:
    cluster = cluster_with_a_megabyte()
    cluster.change(1, BeginMigration(SLOTS, 1, 2))
    source = cluster.nodes[cluster.leader(1)]
    assert cluster.run(5000, until=lambda: source.context.measurements.migrated_bytes > 0)
    leave_room(cluster.nodes[3], 500_000)
    assert ends_in_group(cluster) == 1


@pytest.mark.parametrize("large_ones_first", [False, True])
def test_migration_that_fits_ends_whichever_keys_come_first(large_ones_first: bool) -> None:
    cluster = Cluster(groups=2, seed=3, settings={"snapshot_bytes_per_s": 32 << 20})
    cluster.elect()
    tags = sorted((tag for tag in (b"%d" % each for each in range(20)) if key_slot(tag) < 8192), key=key_slot)
    large, small = (tags[0], tags[-1]) if large_ones_first else (tags[-1], tags[0])
    for number in range(20):
        cluster.call(1, [b"SET", b"{%b}%d" % (large, number), bytes(1_000_000)], write=True)
    cluster.call(1, *([b"SET", b"{%b}%d" % (small, number), b"v"] for number in range(1000)), write=True)
    sent = cluster.nodes[cluster.leader(1)].context.measurements

    def has_ended() -> bool:
        leave_room(cluster.nodes[3], 36_000_000 - sent.migrated_bytes)
        return not cluster.nodes[1].api.migrations

    cluster.change(1, BeginMigration(SLOTS, 1, 2))
    assert cluster.run(20_000, until=has_ended)
    assert ends_in_group(cluster) == 2


def test_migration_goes_by_the_room_that_there_is_now() -> None:
    cluster = cluster_with_a_megabyte()
    leave_room(cluster.nodes[3], 900_000)
    cluster.run(500)
    leave_room(cluster.nodes[3], 3_000_000)
    cluster.change(1, BeginMigration(SLOTS, 1, 2))
    assert ends_in_group(cluster) == 2


def test_slots_without_keys_move_between_full_disks() -> None:
    cluster = Cluster(groups=2, seed=3)
    cluster.elect()
    for node in cluster.nodes.values():
        leave_room(node, 0)
    cluster.run(500)
    cluster.change(1, BeginMigration(SLOTS, 1, 2))
    assert ends_in_group(cluster) == 2
