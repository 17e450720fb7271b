"""A minority of wrong wall clocks moves no node's time, and no correction of the time shortens a TTL."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from redraft.accel.scan import key_slot
from redraft.node.runtime.cluster_time import ClusterTime
from redraft.replica.group_clock import GAIN, NEAR_MS
from redraft.topology.group_changes import CreateGroup
from redraft.topology.slot_migrations import BeginMigration
from tests.rules import checks, raft_rules
from tests.support.node.cluster_in_memory import Cluster

LIFE_MS = 600_000
ERRORS = st.integers(200, 10**9) | st.integers(-(10**9), -200)


def error_ms(cluster: Cluster, node: int) -> float:
    """How far the time of a new stream ID in group 1 is ahead of true time."""
    (reply,) = cluster.call(node, [b"XADD", b"{b}%d" % cluster.now, b"*", b"f", b"v"], write=True)
    return int(reply.split()[1].partition(b"-")[0]) - 1_700_000_000_000 - cluster.now


def reboot(cluster: Cluster, *nodes: int, down_ms: int = 0) -> None:
    for node in nodes:
        cluster.crash(node)
        cluster.memories[node].wall_offset_ms = None
    cluster.now += down_ms
    for node in nodes:
        cluster.start(node)
    cluster.elect()


def take_lock(cluster: Cluster, node: int) -> float:
    asked_ms = cluster.now
    assert cluster.call(node, [b"SET", b"b", b"", b"PX", b"%d" % LIFE_MS], write=True) == [b"+OK\r\n"]
    return asked_ms


def assert_lock_keeps_time(cluster: Cluster, node: int, asked_ms: float, group: int = 1) -> None:
    (left,) = cluster.call(node, [b"PTTL", b"b"], write=True, group=group)
    passed_ms = cluster.now - asked_ms
    assert LIFE_MS - int(left[1:]) == pytest.approx(passed_ms, abs=GAIN * passed_ms + NEAR_MS)


def step_all(cluster: Cluster, by_ms: int) -> None:
    for clock in cluster.clocks.values():
        clock.offset_ms += by_ms


@checks(raft_rules.MAJORITY_MOVES_TIME)
@given(st.integers(1, 8), st.data())
def test_half_of_the_clocks_move_nothing_whoever_is_down(machines: int, data: st.DataObject) -> None:
    time = ClusterTime(0, 0)
    time.resume(0)
    for now_ms in range(3):
        wrong = data.draw(st.lists(ERRORS, max_size=machines // 2))
        right = [0] * data.draw(st.integers(0 if wrong else 1, machines - len(wrong)))
        time.update([(each, each) for each in wrong + right], machines, now_ms)
        assert time.offset_ms == 0


@checks(raft_rules.MAJORITY_MOVES_TIME)
def test_time_stays_with_the_right_clock_while_the_monotonic_clock_drifts() -> None:
    time = ClusterTime(0, 0)
    time.resume(0)
    for beat in range(500):
        time.update([(-4000, -4000), (beat, beat)], 3, 100 * beat)
    assert time.offset_ms == time.steady_ms == 499


@checks(raft_rules.MAJORITY_MOVES_TIME)
def test_processes_of_one_machine_have_one_vote() -> None:
    cluster = Cluster(5)
    cluster.elect()
    node = cluster.nodes[1]
    topology = node.topology.current
    shared = [replace(each, stored_machine="shared") for each in topology.nodes[2:]]
    node.clock_sync._topology = lambda: replace(topology, nodes=(*topology.nodes[:2], *shared))
    for each in shared:
        cluster.clocks[each.node_id].offset_ms = 4000
    cluster.run(1000)
    assert node.heartbeat.wall_offset_ms == 0


@pytest.mark.slow
@checks(raft_rules.MAJORITY_MOVES_TIME)
@pytest.mark.parametrize(
    ("wrong_ms", "rebooted"),
    [(-4000, ()), (-4000, (2,)), (-4000, (3,)), (4000, (3,)), (4000, (2, 3)), (-3_600_000, (2, 3))],
)
def test_time_goes_on_with_one_node_down_and_one_clock_wrong(wrong_ms: int, rebooted: tuple[int]) -> None:
    cluster = Cluster()
    cluster.clocks[3].offset_ms = wrong_ms
    cluster.elect()
    asked_ms = take_lock(cluster, 1)
    cluster.crash(1)
    reboot(cluster, *rebooted, down_ms=20_000)
    cluster.run(3000)
    assert [cluster.nodes[node].heartbeat.wall_offset_ms for node in (2, 3)] == pytest.approx(
        [0, -wrong_ms], abs=20
    )
    assert abs(error_ms(cluster, 3)) <= 20
    assert_lock_keeps_time(cluster, 3, asked_ms)


@pytest.mark.slow
@checks(raft_rules.TTL_NEVER_ENDS_EARLY)
@pytest.mark.parametrize("step_ms", [300, 3000])
@pytest.mark.parametrize("after_ms", [500, 12_000])
def test_lock_keeps_its_time_through_a_step_and_new_leaders(step_ms: int, after_ms: int) -> None:
    """The leader reboots before or after the group has followed the step, and then leads again."""
    cluster = Cluster()
    cluster.elect()
    asked_ms = take_lock(cluster, 1)
    step_all(cluster, step_ms)
    cluster.run(after_ms)
    reboot(cluster, cluster.leader())
    assert_lock_keeps_time(cluster, 2, asked_ms)
    cluster.run(25_000)
    assert_lock_keeps_time(cluster, 2, asked_ms)
    assert error_ms(cluster, 1) == pytest.approx(step_ms, abs=20)


@checks(raft_rules.TTL_NEVER_ENDS_EARLY)
def test_new_leader_inherits_the_lag_of_one_whose_monotonic_clock_stood_still() -> None:
    cluster = Cluster()
    cluster.elect()
    cluster.run(4000)
    node = cluster.nodes[1]
    node.context.cluster_time.resume(node.context.cluster_time.offset_ms - 800)
    node.replicas[1].clock._value -= 800
    cluster.run(1000)
    asked_ms = take_lock(cluster, 1)
    cluster.crash(1)
    cluster.elect()
    assert_lock_keeps_time(cluster, 2, asked_ms)


@pytest.mark.slow
@checks(raft_rules.TTL_NEVER_ENDS_EARLY)
def test_lock_keeps_its_time_in_a_group_that_was_created_after_a_step() -> None:
    cluster = Cluster()
    cluster.elect()
    asked_ms = take_lock(cluster, 1)
    step_all(cluster, 3000)
    cluster.run(500)
    cluster.change(1, CreateGroup())
    assert cluster.run(5000, until=lambda: all(2 in n.gateways and n.ready for n in cluster.nodes.values()))
    cluster.change(1, BeginMigration(((key_slot(b"b"),) * 2,), 1, 2))
    assert cluster.run(30_000, until=lambda: not cluster.nodes[1].api.migrations)
    assert_lock_keeps_time(cluster, 1, asked_ms, group=2)


@checks(raft_rules.TTL_NEVER_ENDS_EARLY)
def test_peer_corrects_a_guess_without_moving_the_steady_time_of_a_leader() -> None:
    time = ClusterTime(0, 0)
    time.guess([(0, 0), (-4000, -4000)], -10_000)
    time.note_start(0)
    time.adopt(0, 0)
    assert (time.offset_ms, time.steady_ms) == (0, -4000)


@checks(raft_rules.MAJORITY_MOVES_TIME)
@pytest.mark.parametrize(("right", "wrong"), [(2, 3), (3, 2)])
def test_node_that_restarts_with_a_wrong_time_misleads_no_peer_and_no_group(right: int, wrong: int) -> None:
    cluster = Cluster()
    cluster.elect()
    asked_ms = take_lock(cluster, 1)
    cluster.run(1200)
    for node in (1, 2, 3):
        cluster.crash(node)
    cluster.clocks[wrong].offset_ms = 3_600_000
    cluster.memories[wrong].wall_offset_ms += 3_600_000
    for node in (2, 3):
        cluster.start(node)
    cluster.elect()
    assert_lock_keeps_time(cluster, right, asked_ms)
    assert abs(cluster.nodes[right].heartbeat.wall_offset_ms) <= 20
