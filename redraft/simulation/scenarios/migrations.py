"""Scenarios of slot migrations.  Node 1 leads the source, group 1, and node 2 the target, group 2."""

from __future__ import annotations

from collections.abc import Callable

from redraft.base.limits import KIB
from redraft.node.control.migration_driver import SlotMigration
from redraft.node.transport.node_messages import ForwardBatch
from redraft.raft.messages import AppendEntries, TimeoutNow
from redraft.simulation.runs.run import Shape
from redraft.simulation.scenarios.stage import Match, Stage, scenario
from redraft.simulation.workloads.single_commands import tags_of_group
from redraft.simulation.world.machine import Process
from redraft.simulation.world.patching import wrapped
from redraft.simulation.world.violations import Checker
from redraft.storage.engine.interface import scan_name
from redraft.topology.slot_migrations import BeginMigration, CancelMigration

TWO_GROUPS = Shape(groups=2)
ACCEPT = Match(ForwardBatch, sender=1, word=b"ACCEPT")
SLOW_COPY = Shape(groups=2, front_ends=True, settings={"snapshot_bytes_per_s": 64 * KIB})
SLOW_KEYS = 60


def begin_migration(stage: Stage, source: int = 1, target: int = 2) -> None:
    """Start migrating the slots that group 1 owned initially."""
    stage.administration.submit(BeginMigration(stage.cluster.map.groups[0].slots, source, target))


def await_migrations(stage: Stage) -> None:
    """Wait until every running node has seen all migrations end."""

    def have_ended() -> bool:
        return stage.administration.done and not any(
            process.node.topology.is_behind or process.node.topology.current.migrations
            for process in stage.cluster.processes
        )

    stage.until(have_ended, "the end of the migrations")


@scenario(TWO_GROUPS)
def migration_under_writes(stage: Stage) -> None:
    """Slots migrate while clients keep writing to them."""
    for machine in stage.cluster.machines.values():
        machine.sync_latency_us = (5000, 10_000)
    stage.clients.start(count=8, think_ms=2, pauses=False)
    begin_migration(stage)
    await_migrations(stage)


@scenario(TWO_GROUPS)
def migrations_begin_together(stage: Stage) -> None:
    """One entry of the topology group begins several migrations."""
    first = stage.cluster.map.groups[0].slots[0][0]
    for slot in range(first, first + 6):
        stage.administration.submit(BeginMigration(((slot, slot),), 1, 2))
    await_migrations(stage)


@scenario(TWO_GROUPS)
def cancel_during_hand_over(stage: Stage) -> None:
    """A migration is cancelled while ACCEPT is on its way."""
    begin_migration(stage)
    stage.stall_at(ACCEPT)
    topology = stage.process(1).node.topology
    stage.administration.submit(CancelMigration(topology.current.migrations[0].migration_id))
    stage.wait(150)
    stage.reconnect()


@scenario(TWO_GROUPS)
def second_attempt(stage: Stage) -> None:
    """A new leader of the source restarts a migration, and then the old leader's ACCEPT arrives."""
    stage.write(1)
    begin_migration(stage)
    stage.stall_at(ACCEPT)
    stage.transfer(3)
    keyspace = stage.replica(3).applier.keyspace
    stage.wait(1000, lambda: keyspace.foreign.isdisjoint(keyspace.slots))
    stage.reconnect()


def _start_over(begin: Callable[..., object], migration: SlotMigration, status: object) -> object:
    """Act as if the target had refused an import of the last attempt."""
    migration._starts_over = True
    return begin(migration, status)


@scenario(Shape(groups=2, front_ends=True))
def deletion_between_attempts(stage: Stage) -> None:
    """A key is deleted after it was copied, and then the source's next leader has to start over."""
    key = b"deleted" + tags_of_group(stage.cluster, 1)[0]
    stage.call(1, [b"SET", key, b""])
    begin_migration(stage)
    stage.await_sent(
        Match(ForwardBatch, sender=1, word=b"IMPORT", where=lambda message: key in message.batch)
    )
    stage.network.block([(2, 1)])
    stage.call(1, [b"DEL", key])
    with wrapped(SlotMigration, _begin=_start_over):
        stage.transfer(3)
        stage.reconnect()
        await_migrations(stage)
    Checker.REPLIES.require(stage.call(3, [b"EXISTS", key]) == [b":0\r\n"], "a deleted key has come back")


def _interrupt_a_copy(stage: Stage, before_transfer: Callable[[], None]) -> None:
    """Delete keys that a migration has copied, and change the leader once some deletions have been sent."""
    keys = [b"key%d%b" % (number, tags_of_group(stage.cluster, 1)[0]) for number in range(SLOW_KEYS)]
    keys.sort(key=scan_name)
    stage.call(1, *([b"SET", key, b"v"] for key in keys))
    begin_migration(stage)
    deleted, kept = keys[: SLOW_KEYS // 2], keys[SLOW_KEYS // 2 :]
    stage.await_sent(Match(ForwardBatch, sender=1, where=lambda message: kept[0] in message.batch))
    stage.call(1, [b"DEL", *deleted])
    stage.await_sent(Match(ForwardBatch, sender=1, where=lambda message: b"\xa1d" in message.batch))
    stage.hold(Match(ForwardBatch, sender=1, word=b"IMPORT"))
    stage.wait(20)
    before_transfer()
    stage.transfer(3)
    await_migrations(stage)
    stage.release()
    found = stage.call(3, [b"EXISTS", *deleted], [b"EXISTS", *kept])
    Checker.REPLIES.require(
        found == [b":0\r\n", b":%d\r\n" % len(kept)], f"keys after the migration: {found}"
    )


@scenario(SLOW_COPY)
def copy_is_continued(stage: Stage) -> None:
    """A new source leader resumes a migration from its write history, without recopying any slot."""
    imports = stage.record(Match(ForwardBatch, sender=3, word=b"IMPORT"))
    _interrupt_a_copy(stage, lambda: None)
    sent = b"".join(getattr(message, "batch", b"") for _group, message in imports)
    Checker.LONG_OPERATIONS.require(bool(sent) and b"\x92\xa1e" not in sent, "a slot was copied again")


@scenario(SLOW_COPY)
def copy_is_continued_after_a_restart(stage: Stage) -> None:
    """A new source leader has lost its write history in a restart, so it recopies the changed slot."""

    def restart() -> None:
        stage.snapshot(3)
        stage.wait(100)
        stage.restart(3)

    _interrupt_a_copy(stage, restart)


@scenario(TWO_GROUPS)
def transfer_before_freeze(stage: Stage) -> None:
    """FREEZE enters a new source leader's log after a write that the old leader hasn't seen."""
    stage.network.conditions.latency_us = (50, 100)
    for machine in stage.cluster.machines.values():
        machine.sync_latency_us, machine.turn_duration_us = (50, 100), 30
    node = stage.process(1).node

    def transfer(process: Process) -> None:
        pending = node.gateways[1].writes.proposals.pending
        if process.node is node and stage.leads(1) and any(b"FREEZE" in each.data for each in pending):
            node.leader_balance.transfer(node.replicas[1].group, 3)

    stage.cluster.on_tick.append(transfer)
    begin_migration(stage)
    stage.await_sent(Match(TimeoutNow, group=1))
    stage.cluster.on_tick.remove(transfer)
    stage.hold(Match(AppendEntries, receiver=1, group=1, word=b"INCR"))
    stage.network.block([(1, 3)])
    stage.write(3)
    stage.reconnect()
    stage.wait(50)
    stage.release()


@scenario(Shape(groups=2, front_ends=True))
def target_clock_is_behind(stage: Stage) -> None:
    """A key with an expiry time moves to a group whose clock is behind: its time to live must not grow."""
    key = tags_of_group(stage.cluster, 1)[0]
    stage.faults.machines.advance_group_clock(stage.replica(1), 90)  # A migration would wait for more.
    before = stage.call(3, [b"SET", key, b"", b"PX", b"60000"], [b"PTTL", key])[-1]
    begin_migration(stage)
    await_migrations(stage)
    (after,) = stage.call(3, [b"PTTL", key])
    Checker.REPLIES.require(int(after[1:]) <= int(before[1:]), f"PTTL has grown from {before!r} to {after!r}")
