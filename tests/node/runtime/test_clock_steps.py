"""Wall clocks that are wrong for a while, and what Unix times in commands mean afterwards."""

from __future__ import annotations

import pytest

from redraft.replica.group_clock import STEP_LASTS_MS
from tests.rules import checks, raft_rules
from tests.support.node.cluster_in_memory import Cluster

DAY_MS = 24 * 3_600_000
WRONG_MS = 400 * DAY_MS


def wall_clocks_step(cluster: Cluster, offset_ms: float) -> None:
    """All nodes have this error from now on, and the cluster runs for a minute."""
    for clock in cluster.clocks.values():
        clock.offset_ms = offset_ms
    cluster.run(60_000)


def unix_ms(cluster: Cluster) -> int:
    """The right time."""
    return int(1_700_000_000_000 + cluster.now)


def ask(cluster: Cluster, *words: str) -> bytes:
    """The reply to a command that may write."""
    (reply,) = cluster.call(1, [word.encode() for word in words], write=True)
    return reply


def number(cluster: Cluster, *words: str) -> int:
    """The integer reply to a command that may write."""
    return int(ask(cluster, *words)[1:-2])


@pytest.mark.slow
@checks(raft_rules.CLOCK_JUMP_SETS_OFFSET)
@pytest.mark.parametrize("wrong_ms", [WRONG_MS, -WRONG_MS])
@pytest.mark.parametrize("restarts", [False, True])
def test_unix_times_mean_the_wall_clock_after_it_was_corrected(wrong_ms: int, restarts: bool) -> None:
    """Within a minute, at once and after a restart; deadlines relative to now don't notice."""
    cluster = Cluster()
    for clock in cluster.clocks.values():
        clock.offset_ms = wrong_ms
    cluster.elect()
    ask(cluster, "SET", "relative", "1", "EX", "3600")
    old = ask(cluster, "XADD", "old", "*", "a", "b")
    wall_clocks_step(cluster, 0)
    if restarts:
        for node in list(cluster.nodes):
            cluster.crash(node)
        for node in list(cluster.disks):
            cluster.start(node)
        cluster.elect()
    at_ms = unix_ms(cluster) + 3_600_000
    ask(cluster, "SET", "k", "v", "PXAT", str(at_ms))
    assert number(cluster, "PEXPIRETIME", "k") == at_ms
    assert number(cluster, "PTTL", "k") == pytest.approx(3_600_000, abs=1000)
    assert number(cluster, "PTTL", "relative") == pytest.approx(3_540_000, abs=10_000)
    ask(cluster, "SET", "gone", "v", "PXAT", str(unix_ms(cluster) - 2000))
    assert number(cluster, "EXISTS", "gone") == 0
    new = ask(cluster, "XADD", "new", "*", "a", "b").split(b"\r\n")[1]
    assert int(new.partition(b"-")[0]) == pytest.approx(unix_ms(cluster), abs=1000)
    later = ask(cluster, "XADD", "old", "*", "a", "b")
    assert later.split(b"\r\n")[1] > old.split(b"\r\n")[1], "IDs of a stream never go back"


@checks(raft_rules.CLOCK_JUMP_SETS_OFFSET)
def test_keys_survive_a_change_of_leader_after_wall_clocks_stepped_forward() -> None:
    """The new leader goes on from the last entry by its monotonic clock."""
    cluster = Cluster()
    cluster.elect()
    ask(cluster, "SET", "relative", "1", "EX", "3600")
    cluster.run(3000)
    for clock in cluster.clocks.values():
        clock.offset_ms = WRONG_MS
    cluster.run(500)
    cluster.crash(cluster.leader())
    cluster.elect()
    alive = min(cluster.nodes)
    (left,) = cluster.call(alive, [b"PTTL", b"relative"], write=True)
    assert int(left[1:-2]) == pytest.approx(3_590_000, abs=10_000)


@checks(raft_rules.CLOCK_JUMP_SETS_OFFSET)
def test_clocks_that_are_wrong_for_a_moment_change_nothing() -> None:
    """Only a step that lasts changes the offset of a group's clock."""
    cluster = Cluster()
    cluster.elect()
    for offset_ms in (WRONG_MS, 0):
        for clock in cluster.clocks.values():
            clock.offset_ms = offset_ms
        cluster.run(STEP_LASTS_MS / 2)
    assert all(node.replicas[1].applier.clock_offset_ms == 0 for node in cluster.nodes.values())


@checks(raft_rules.CLOCK_JUMP_SETS_OFFSET)
@pytest.mark.slow
def test_keys_survive_a_restart_of_all_nodes_while_wall_clocks_are_ahead() -> None:
    """The machines have not rebooted: their monotonic clocks tell how long the nodes were down."""
    cluster = Cluster()
    cluster.elect()
    ask(cluster, "SET", "relative", "1", "EX", "3600")
    cluster.run(60_000)
    for node in list(cluster.nodes):
        cluster.crash(node)
    for clock in cluster.clocks.values():
        clock.offset_ms = WRONG_MS
    cluster.now += 60_000
    for node in list(cluster.disks):
        cluster.start(node)
    cluster.elect()
    assert number(cluster, "PTTL", "relative") == pytest.approx(3_480_000, abs=10_000)
    wall_clocks_step(cluster, 0)
    assert number(cluster, "PTTL", "relative") == pytest.approx(3_420_000, abs=10_000)
    at_ms = unix_ms(cluster) + 3_600_000
    ask(cluster, "SET", "k", "v", "PXAT", str(at_ms))
    assert number(cluster, "PTTL", "k") == pytest.approx(3_600_000, abs=1000)


def test_node_that_finds_a_jump_at_its_start_records_it_and_keeps_its_steady_time() -> None:
    cluster = Cluster(size=1)
    cluster.elect()
    cluster.run(1000)
    steady_ms = cluster.nodes[1].context.cluster_time.steady_ms
    cluster.crash(1)
    cluster.clocks[1].offset_ms = DAY_MS
    time = cluster.start(1).context.cluster_time
    cluster.run(4 * STEP_LASTS_MS)
    assert (time.steady_ms, time.steps_ms) == pytest.approx((steady_ms, -DAY_MS), abs=1000)
