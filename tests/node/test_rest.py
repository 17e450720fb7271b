"""Replicas without input rest, and cost nothing; whatever has to happen still happens on time."""

from __future__ import annotations

import sys
from unittest.mock import Mock

import pytest

from redraft.base.limits import TICK_MS
from redraft.node.chores import OFTEN_MS
from redraft.node.control import leader_balance
from redraft.node.doze import DOZE_TICK_MS, QUIET_MS, SHIFT_MS_MAX, until_next_tick_ms
from redraft.node.driver import Driver
from redraft.node.node import Node
from redraft.raft.core import FOLLOWER
from redraft.replica.group_clock import NEAR_MS, STEP_LASTS_MS, GroupClock
from tests.rules import checks, raft_rules
from tests.support.node.cluster_in_memory import Cluster, follower
from tests.support.node.rest import resting_cluster, rests


def calls_while_idle(groups: int) -> int:
    cluster, calls = resting_cluster(groups), [0]
    cluster.run(2000)

    def count(_frame: object, event: str, _argument: object) -> None:
        calls[0] += event == "call"

    for _ in range(5000 // TICK_MS):
        cluster.now += TICK_MS
        sys.setprofile(count)
        try:
            for node in cluster.nodes.values():
                node.tick()
        finally:
            sys.setprofile(None)
        cluster.settle()
    assert rests(cluster)
    return calls[0]


@pytest.mark.slow
def test_ticks_cost_the_same_with_many_groups() -> None:
    assert calls_while_idle(45) <= calls_while_idle(3) + 40


@checks(raft_rules.FAILOVER_WHILE_RESTING)
@pytest.mark.parametrize("seed", range(3))
def test_silent_leader_is_replaced_and_steps_down_on_time(seed: int) -> None:
    cluster = resting_cluster(seed=seed)
    old, config, began = cluster.leader(), cluster.config, cluster.now
    for other in cluster.nodes.keys() - {old}:
        cluster.silence(old, other)
    cluster.run(config.election_timeout_ms - 3 * config.heartbeat_ms)
    assert cluster.leader() == old
    assert cluster.run(4 * config.heartbeat_ms, until=lambda: not cluster.nodes[old].leaders.leads(1))
    assert cluster.run(5000, until=lambda: cluster.leader() not in (0, old))
    assert cluster.now - began <= 2 * config.election_timeout_ms + config.heartbeat_ms


@checks(raft_rules.RESTING_TIMEOUTS_STAY_RANDOM)
def test_followers_of_a_resting_leader_that_steps_down_keep_their_random_timeouts() -> None:
    cluster = resting_cluster()
    old = cluster.nodes[cluster.leader()]
    followers = [each for each in cluster.nodes.values() if each is not old]
    cluster.run(3 * cluster.config.election_timeout_ms)
    raft = old.replicas[1].raft
    raft.become_follower(raft.term, 0, cluster.now)
    old.work.stepped(old.replicas[1])
    cluster.settle()
    for node in followers:
        node.tick()
    assert [node.replicas[1].raft.role for node in followers] == [FOLLOWER, FOLLOWER]
    assert cluster.run(cluster.config.election_timeout_ms + 2 * TICK_MS, until=lambda: cluster.leader() != 0)


@checks(raft_rules.RESTING_HEARTBEATS_COUNT)
def test_resting_leader_outlasts_a_short_loss_of_all_links() -> None:
    cluster = resting_cluster()
    old = cluster.leader()
    cluster.run(3 * cluster.config.election_timeout_ms)
    for other in cluster.nodes.keys() - {old}:
        cluster.partition(old, other)
    cluster.run(cluster.config.election_timeout_ms / 2)
    assert cluster.nodes[old].leaders.leads(1)


def test_resting_leaders_count_towards_the_transfers_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leader_balance, "GROUPS_PER_TRANSFER", 4)
    cluster = resting_cluster(groups=6)
    cluster.run(leader_balance.RETRY_MS)
    node, other = cluster.nodes[1], cluster.nodes[2]
    for replica in list(other.leaders.led.values()):
        other.leader_balance.transfer(replica.group, 1)
    cluster.settle()
    node.leader_balance.balance()
    assert sum(each.raft.transferring_to == 2 for each in node.replicas.values()) == 2


@checks(raft_rules.WAKE_FOR_EXPIRY_AND_SNAPSHOT)
def test_key_of_a_resting_group_expires_on_time() -> None:
    cluster = resting_cluster()
    leader = cluster.leader()
    keyspace, began = cluster.nodes[leader].replicas[1].applier.keyspace, cluster.now
    empty = cluster.nodes[leader].health.used_bytes()
    cluster.call(leader, (b"SET", b"key", b"value", b"PX", b"8000"), write=True)
    assert cluster.run(5000, until=lambda: rests(cluster))
    assert cluster.nodes[leader].health.used_bytes() - empty == keyspace.used_bytes > 0
    assert cluster.run(8000, until=lambda: not keyspace.key_count)
    assert 8000 <= cluster.now - began <= 8000 + OFTEN_MS + 3 * TICK_MS
    assert cluster.nodes[leader].health.used_bytes() == empty


@checks(raft_rules.WAKE_FOR_EXPIRY_AND_SNAPSHOT)
def test_resting_replica_is_written_after_the_snapshot_interval() -> None:
    cluster = resting_cluster(snapshot_interval=10)
    node = cluster.nodes[1]
    replica = node.replicas[1]
    assert not node.snapshots.durable_index(replica)
    assert cluster.run(11_000, until=lambda: node.snapshots.durable_index(replica) > 0)


@checks(raft_rules.WAKE_ON_CLOCK_JUMP)
def test_resting_group_follows_wall_clocks_that_step() -> None:
    cluster = resting_cluster()
    applier = cluster.nodes[cluster.leader()].replicas[1].applier
    for clock in cluster.clocks.values():
        clock.offset_ms -= 60_000
    assert cluster.run(STEP_LASTS_MS + 3000, until=lambda: applier.clock_offset_ms > 50_000)


@checks(raft_rules.WAKE_ON_CLOCK_JUMP)
def test_clock_that_was_not_read_for_long_does_not_jump() -> None:
    clock = GroupClock(0, 1000.0, 0.0)
    assert clock.read(1000.0 + 3_600_000 + 60_000, 3_600_000) == 1000 + 3_600_000 + NEAR_MS


def dozing_cluster() -> Cluster:
    cluster = resting_cluster()
    assert cluster.run(
        QUIET_MS + 1000, until=lambda: sum(map(Node.doze_if_possible, cluster.nodes.values())) == 3
    )
    return cluster


@checks(raft_rules.DOZING_DELAYS_NOTHING)
def test_write_ends_the_doze_of_all_nodes() -> None:
    cluster = dozing_cluster()
    assert cluster.call(follower(cluster), (b"SET", b"key", b"value"), write=True) == [b"+OK\r\n"]
    assert not any(node.doze_if_possible() for node in cluster.nodes.values())


@checks(raft_rules.RESTING_TIMEOUTS_STAY_RANDOM)
@pytest.mark.parametrize("link_breaks", [False, True])
def test_dozing_followers_get_out_of_step_when_their_leader_dies(link_breaks: bool) -> None:
    """If they ticked at the same moments, they would often campaign together."""
    cluster = dozing_cluster()
    leader = cluster.leader()
    reactors = {number: Mock(tick_delay_s=0.0) for number in cluster.nodes.keys() - {leader}}
    drivers = [Driver(cluster.nodes[number], each, Mock(), Mock()) for number, each in reactors.items()]
    for driver in drivers:
        driver.clients_are_quiet = lambda: True
        driver._plan_tick()
    if link_breaks:
        cluster.crash(leader)
    else:
        cluster.paused.add(leader)
        cluster.run(cluster.config.election_timeout_ms - DOZE_TICK_MS)
    for driver in drivers:
        driver._flush() if link_breaks else driver._plan_tick()
    first, second = (each.tick_in.call_args.args[0] for each in reactors.values())
    assert first != second
    assert max(first, second) < TICK_MS / 1000


@checks(raft_rules.DOZING_DELAYS_NOTHING)
def test_doze_ends_before_an_election_is_due() -> None:
    cluster = dozing_cluster()
    other = follower(cluster)
    cluster.silence(cluster.leader(), other)
    within_ms = cluster.config.election_timeout_ms - DOZE_TICK_MS
    assert cluster.run(within_ms, until=lambda: not cluster.nodes[other].doze_if_possible())


@checks(raft_rules.DOZING_DELAYS_NOTHING)
@pytest.mark.parametrize("heartbeat_ms", [50, 100, 250])
@pytest.mark.parametrize("wall_ms", [1.0, 37.0, 99.0])
def test_dozing_nodes_get_in_step_without_missing_a_heartbeat(heartbeat_ms: int, wall_ms: float) -> None:
    other_ms = 0.0
    for _ in range(40):
        delay_ms = until_next_tick_ms(heartbeat_ms, wall_ms)
        assert delay_ms <= min(heartbeat_ms, DOZE_TICK_MS) + SHIFT_MS_MAX
        wall_ms += delay_ms
    while other_ms < wall_ms - 1:
        other_ms += until_next_tick_ms(heartbeat_ms, other_ms)
    assert other_ms == pytest.approx(wall_ms)


def test_time_report_does_not_end_a_doze() -> None:
    """Reports come with every heartbeat for as long as no majority of the clocks agrees."""
    cluster = dozing_cluster()
    node = cluster.nodes[2]
    cluster.nodes[1].clock_sync._report_to(2)
    cluster.settle()
    assert node.doze.is_on


def test_resting_leader_removes_expired_keys_once_active_expiry_is_turned_on() -> None:
    cluster = resting_cluster(active_expire=False)
    node = cluster.nodes[cluster.leader()]
    keyspace = node.replicas[1].applier.keyspace
    cluster.call(cluster.leader(), (b"SET", b"key", b"value", b"PX", b"1"), write=True)
    assert cluster.run(5000, until=lambda: rests(cluster))
    assert keyspace.key_count == 1
    node.context.config = node.context.config.changed(active_expire="yes")
    node.settings_changed()
    assert cluster.run(1000, until=lambda: not keyspace.key_count)
