"""Scenarios with wrong wall clocks, with their correction, and with late news of the time."""

from __future__ import annotations

from dataclasses import replace

from redraft.node.transport.node_messages import TimeReport
from redraft.replica.group_clock import STEP_LASTS_MS
from redraft.simulation.runs.run import Shape
from redraft.simulation.scenarios.stage import Match, Stage, scenario
from redraft.simulation.workloads.single_commands import tags_of_group
from redraft.simulation.world.server import items_of
from redraft.simulation.world.violations import Checker

ONE_WRONG = Shape(wrong_clocks={3: 0.0})
"""The clock of node 3 is right until the scenario changes it."""
FROZEN_MS = 400
THREE_GROUPS = Shape(groups=3, front_ends=True, wrong_clocks={})


def _lose_a_node_and_a_clock(stage: Stage) -> None:
    stage.cluster.kill(1, power=True)
    stage.cluster.machines[3].clock.offset_ms = -4000


@scenario(ONE_WRONG, is_swept=False)
def slow_clock_reboots_while_a_node_is_down(stage: Stage) -> None:
    """The machine with the wrong clock forgets the time, and has to lead with only one peer to ask."""
    stage.locks.start(mean_ms=20)
    _lose_a_node_and_a_clock(stage)
    stage.leader((2, 3))
    stage.restart(3, power=True)
    stage.transfer(3)
    stage.wait(500)
    stage.restart(1)
    stage.transfer(1)
    stage.wait(300)
    Checker.CLUSTER_TIME.require(stage.true_time.is_true, "a node has guessed although a peer knew the time")


@scenario(ONE_WRONG, is_swept=False)
def third_clock_corrects_a_guess(stage: Stage) -> None:
    """All machines reboot, and two go by the slow clock.  The third brings the right time, and leads."""
    _lose_a_node_and_a_clock(stage)
    for number in (2, 3):
        stage.cluster.kill(number, power=True)
    stage.wait(5000)
    for number in (2, 3):
        stage.restart(number)
    stage.leader((2, 3))
    stage.locks.start(mean_ms=20)
    stage.wait(700)
    stage.restart(1)
    stage.transfer(1)
    stage.wait(500)


@scenario(Shape(nodes=5, groups=2, front_ends=True, wrong_clocks={}), is_swept=False)
def news_of_the_time_is_late(stage: Stage) -> None:
    """All clocks are right.  The nodes restart, and the first leader hears the time seconds late."""
    stage.expiry_times.start(mean_ms=20)
    stage.wait(1200)
    for number in (2, 3, 4, 5):
        stage.cluster.kill(number, power=number != 2)
    stage.restart(1, power=stage.rng_of("reboot").random() < 0.5)
    stage.hold(Match(TimeReport, sender=2))
    stage.restart(2)
    stage.wait(200)
    stage.pause(2)
    stage.wait(3000)
    stage.release()
    stage.restart(3)
    stage.transfer(1)
    stage.process(2).resume()
    for number in (4, 5):
        stage.restart(number)
    stage.wait(500)
    stage.expiry_times.stop()
    stage.wait(STEP_LASTS_MS + 1000)


@scenario(Shape(front_ends=True, settings={"election_timeout_ms": 1000}, wrong_clocks={}), is_swept=False)
def leader_is_frozen(stage: Stage) -> None:
    """A leader stands still with its monotonic clock, too briefly for an election.  Later it hands over."""
    stage.expiry_times.start(mean_ms=50)
    stage.wait(1000)
    stage.faults.machines.freeze(stage.process(1), FROZEN_MS)
    stage.wait(FROZEN_MS + 1000)
    stage.transfer(2)
    stage.wait(1000)


@scenario(Shape(groups=2, front_ends=True, wrong_clocks={}, clocks_jump=True), is_swept=False)
def unix_times_after_a_jump(stage: Stage) -> None:
    """All clocks are set forward, and clients use Unix times before and after that is recorded."""
    stage.expiry_times.start(mean_ms=40)
    stage.until(stage.faults.machines.can_record_jump, "the first reading of the clocks")
    stage.faults.machines.jump_all_clocks(120_000)
    stage.wait(800)


@scenario(Shape(groups=2, front_ends=True, disk_engines=0.7, wrong_clocks={}), is_swept=False)
def slots_move_after_a_correction(stage: Stage) -> None:
    """All clocks are set back.  One group gets a new leader, slots move, and then a group is split."""
    stage.expiry_times.start(mean_ms=100)
    stage.wait(2000)
    stage.faults.machines.jump_all_clocks(-120_000)
    stage.wait(6000)
    stage.transfer(3, group=1)
    stage.wait(STEP_LASTS_MS - 6000)
    for slot in range(40, 48):
        stage.call(2, [b"REDRAFT", b"MOVE-SLOTS", b"%d" % slot, b"2"])
        stage.wait(250)
    stage.call(2, [b"REDRAFT", b"SPLIT-GROUP", b"1"])
    stage.wait(1000)


def put_ahead(stage: Stage, by_ms: int) -> None:
    """Put the clock of group 1 ahead of the true time."""
    if (replica := stage.replica(1)).clock is not None:
        stage.process(1).node.heartbeat.group_clock_ms(replica)  # An idle clock would add its idle time.
        stage.faults.machines.advance_group_clock(replica, by_ms)


def _expire_twins(stage: Stage, *forms: str) -> None:
    """Keep the clock of group 1 ahead of the others, by less than a transaction may advance those."""
    stage.twins.trusts_clocks, stage.twins.forms = True, forms
    stage.twins.start(mean_ms=20)
    for _ in range(8):
        put_ahead(stage, 30)
        stage.wait(60)


@scenario(replace(THREE_GROUPS, delegates=False, scaled_down=["watched writes"]), is_swept=False)
def watched_twins_expire(stage: Stage) -> None:
    """Blocks that don't run on a workspace renew keys of several groups while the watched one expires."""
    stage.twins.always_watches = True
    _expire_twins(stage, "multi")


@scenario(replace(THREE_GROUPS, delegates=False), is_swept=False)
def twins_expire_in_blocks(stage: Stage) -> None:
    """Blocks, MGET and EXISTS use keys of groups with different clocks while these keys expire."""
    _expire_twins(stage, "multi")


@scenario(THREE_GROUPS, is_swept=False)
def twins_expire_in_scripts(stage: Stage) -> None:
    """Scripts do the same, and some of them don't declare their keys."""
    _expire_twins(stage, "declared", "undeclared")


@scenario(THREE_GROUPS, is_swept=False)
def twin_is_removed_early(stage: Stage) -> None:
    """A clock that is ahead ends one of two twins, first in its own group and then through a transaction."""
    script = b"return {redis.call('exists', ARGV[1]), redis.call('exists', ARGV[2])}"
    for name in (b"own", b"other"):
        first, second, third = (name + tags_of_group(stage.cluster, group)[0] for group in (1, 2, 3))
        stage.call(2, [b"MSETEX", b"3", first, b"", second, b"", third, b"", b"PX", b"200"])
        stage.wait(130)
        put_ahead(stage, 80)
        if name == b"own":
            stage.call(2, [b"GET", first])
            found = items_of(stage.call(2, [b"EVAL", script, b"0", second, first])[0])
        else:
            stage.call(2, [b"MULTI"], [b"DEL", first], [b"SET", second, b"", b"XX", b"KEEPTTL"], [b"EXEC"])
            found = items_of(stage.call(2, [b"MGET", second, third])[0])
        Checker.ONE_TIME.require(found[0] == found[1], f"keys that expire together differ: {found}")
        stage.wait(1000)
