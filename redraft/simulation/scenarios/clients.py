"""Scenarios with RESP3, long replies, users, and commands over groups whose clocks differ."""

from __future__ import annotations

from redraft.replica.group_clock import STEP_MS
from redraft.simulation.checkers.progress import check_slots
from redraft.simulation.runs.run import Shape
from redraft.simulation.scenarios.stage import Stage, scenario
from redraft.simulation.workloads.caches import SMALL_CACHE
from redraft.simulation.workloads.single_commands import names_in_each_group
from redraft.simulation.world.violations import Checker

TWO_GROUPS = Shape(groups=2, front_ends=True)


@scenario(TWO_GROUPS, is_swept=False)
def both_protocols_with_long_replies(stage: Stage) -> None:
    """Clients of RESP2 and RESP3 share batches, and some of their replies are long."""
    of = stage.transactions
    of.protocols = (2, 3)
    of.start([of.write_with_long_reply, of.write_member, of.read_members], mean_ms=3, open_max=6)
    stage.wait(300)


@scenario(TWO_GROUPS)
def restricted_user(stage: Stage) -> None:
    """A user with key restrictions tries to write both permitted and forbidden keys."""
    stage.users.start(mean_ms=2)
    stage.until(lambda: stage.users.counts["deny_write"] >= 8, "denied writes")


@scenario(Shape(front_ends=True))
def password_changes_behind_partition(stage: Stage) -> None:
    """A password changes while a node that has just accepted the old password is partitioned."""
    users = stage.users
    users.change_password(stage.process(1))
    stage.until(lambda: not users.unanswered, "the first password")
    users.log_in(stage.process(3), 1)
    stage.until(lambda: not users.unanswered, "the login")
    stage.isolate(3)
    users.change_password(stage.process(1))
    stage.until(lambda: not users.unanswered, "the second password")
    users.log_in(stage.process(3), 1)
    stage.wait(50)


@scenario(Shape(settings=SMALL_CACHE), is_swept=False)
def documents_and_filters_fill_the_cache(stage: Stage) -> None:
    """JSON documents and Bloom filters grow until they are evicted."""
    stage.caches.start(mean_ms=2, congestions=(0,))
    for _ in range(16):  # An eviction removes the evidence, and can make a wrong size negative.
        stage.wait(50)
        keyspace = stage.replica(1).applier.keyspace
        check_slots(1, keyspace, set(keyspace.slots))


@scenario(TWO_GROUPS, is_swept=False)
def one_group_is_ahead(stage: Stage) -> None:
    """Commands combine expiring keys of two groups whose clocks differ by more than the keys' TTL."""
    stage.faults.machines.advance_group_clock(stage.replica(1), 700)
    stage.transactions.scripts_share = 0.5
    stage.transactions.start([stage.transactions.combine_expiring], mean_ms=5, open_max=6)
    stage.wait(300)


@scenario(TWO_GROUPS, is_swept=False)
def groups_have_different_offsets(stage: Stage) -> None:
    """A key is renamed into a group whose clock has another offset from Unix time, and back."""
    # No offset grows before the steady time has settled, and that gains less than a simulated clock can lose.
    for machine in stage.cluster.machines.values():
        machine.clock.drift(1.0)
    stage.wait(60_000, lambda: stage.process(1).node.context.cluster_time.is_settled)
    stage.faults.machines.advance_group_clock(stage.replica(1), 10 * STEP_MS)
    stage.write(1)
    stage.until(lambda: stage.replica(1).applier.clock_offset_ms > STEP_MS, "the new offset")
    first, second = names_in_each_group(stage.cluster, b"renamed", 1)
    before = stage.call(3, [b"SET", first, b"", b"EX", b"1000"], [b"PEXPIRETIME", first])[-1]
    for source, target in ((first, second), (second, first)):
        after = stage.call(3, [b"RENAME", source, target], [b"PEXPIRETIME", target])[-1]
        Checker.REPLIES.require(
            after == before, f"RENAME has changed the expiry time {before!r} to {after!r}"
        )
