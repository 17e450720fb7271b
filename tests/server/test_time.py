"""What clients see of the time when wall clocks jump, or a leader's clock stands still."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

import redraft
from redraft.accel.scan import key_slot
from redraft.node.control import migration_driver
from redraft.node.runtime.cluster_time import ClusterTime
from redraft.replica.group_clock import GAIN, NEAR_MS, STEP_LASTS_MS
from redraft.tools.backup.state import open_backup
from tests.rules import checks, raft_rules
from tests.support.backup.site import Site
from tests.support.node.cluster_in_memory import Cluster
from tests.support.server.served_cluster import ServedCluster, WaitingClient

HOUR_MS = 3_600_000
LIFE_MS = 1_000_000


def step_all(cluster: Cluster, by_ms: int) -> None:
    for clock in cluster.clocks.values():
        clock.offset_ms += by_ms


def time_ms(client: WaitingClient) -> int:
    seconds, microseconds = client.call("TIME")
    return int(seconds) * 1000 + int(microseconds) // 1000


def assert_time_is_that_of_keys(client: WaitingClient) -> None:
    for key in "abc":
        client.call("SET", key, "", "PXAT", time_ms(client) + LIFE_MS)
        assert client.call("PTTL", key) == pytest.approx(LIFE_MS, abs=NEAR_MS)


@checks(raft_rules.CLOCK_JUMP_SETS_OFFSET)
@pytest.mark.parametrize("step_ms", [HOUR_MS, -HOUR_MS])
def test_time_and_expiry_times_take_a_step_together(step_ms: int) -> None:
    with ServedCluster() as site:
        clients, began_ms = [site.client(node) for node in (1, 2, 3)], site.cluster.now
        step_all(site.cluster, step_ms)
        while (passed_ms := site.cluster.now - began_ms) < STEP_LASTS_MS + 1500:
            site.run(2000 if passed_ms < STEP_LASTS_MS - 2500 else 40)
            for client in clients:
                assert_time_is_that_of_keys(client)
        assert time_ms(clients[0]) == pytest.approx(site.cluster.clocks[1].wall_ms(), abs=5)
        site.crash(2)
        site.start(2)
        assert site.cluster.nodes[2].api.wall_ms() == pytest.approx(site.cluster.clocks[2].wall_ms(), abs=5)


@checks(raft_rules.CLOCK_JUMP_SETS_OFFSET)
def test_all_nodes_and_groups_take_a_recorded_step_without_waiting_for_a_tick() -> None:
    cluster = Cluster(groups=3)
    cluster.elect()
    cluster.run(1500)
    step_all(cluster, HOUR_MS)
    nodes = cluster.nodes.values()
    assert cluster.run(
        2 * STEP_LASTS_MS, until=lambda: any(each.topology.current.clock_steps_ms for each in nodes)
    )
    steps_ms = [each.context.cluster_time.steps_ms for each in nodes]
    steps_ms += [
        cluster.nodes[cluster.leader(each)].replicas[each].applier.clock_offset_ms for each in (1, 2, 3)
    ]
    assert steps_ms == pytest.approx([-HOUR_MS] * 6, abs=5)


@checks(raft_rules.MAJORITY_MOVES_TIME)
def test_node_with_a_wrong_clock_shows_the_time_of_the_cluster() -> None:
    with ServedCluster() as site:
        site.cluster.clocks[2].offset_ms = HOUR_MS
        client = site.client(2)
        assert_time_is_that_of_keys(client)
        client.call("SAVE")
        shown_ms = [
            1000 * client.call("LASTSAVE"),
            int(client.info("server_time_usec")) // 1000,
            max(int(line.split()[5]) for line in client.call("CLUSTER", "NODES").splitlines()),
        ]
        assert shown_ms == pytest.approx([time_ms(client)] * 3, abs=2000)


def test_only_certificates_and_the_life_of_the_process_go_by_the_own_wall_clock() -> None:
    package = Path(redraft.__file__).parent
    paths = [path for layer in ("node", "server", "transactions") for path in (package / layer).rglob("*.py")]
    readers = {path.stem for path in paths if re.search(r"\btime\.time(_ns)?\(", path.read_text())}
    assert readers == {"certificates", "tls_socket", "observer", "crash_marker_file", "session"}


@checks(raft_rules.CLOCK_JUMP_SETS_OFFSET)
def test_node_that_joins_during_a_jump_keeps_the_time_of_its_peers() -> None:
    cluster = Cluster()
    cluster.elect()
    cluster.run(1500)
    step_all(cluster, HOUR_MS)
    cluster.run(1000)
    joined = cluster.join(1)
    cluster.clocks[joined].offset_ms = HOUR_MS
    for _ in range(15):
        cluster.run(1000)
        assert cluster.nodes[joined].api.wall_ms() == pytest.approx(
            cluster.nodes[1].api.wall_ms(), abs=NEAR_MS
        )


@checks(raft_rules.TTL_NEVER_ENDS_EARLY)
@pytest.mark.parametrize("step_ms", [HOUR_MS, -HOUR_MS])
def test_rename_keeps_a_ttl_while_groups_follow_an_unrecorded_step(
    monkeypatch: pytest.MonkeyPatch, step_ms: int
) -> None:
    """The clocks jump just before a standby's promotion.  A new leader follows the step later than others."""
    allow_records = ClusterTime.allow_records
    monkeypatch.setattr(ClusterTime, "allow_records", lambda time, _is_allowed: allow_records(time, False))
    with ServedCluster() as site:
        cluster, client = site.cluster, site.client()
        began_ms = cluster.now
        client.call("SET", "b", "", "PX", LIFE_MS)
        step_all(cluster, step_ms)
        site.run(500)
        monkeypatch.undo()
        site.run(3500)
        leader = cluster.nodes[cluster.leader(1)]
        leader.replicas[1].raft.transfer(1 + cluster.leader(1) % 3, cluster.now)
        leader.work.stepped(leader.replicas[1])
        for _ in range(12):
            site.run(1000)
            for old, new in ("bc", "cb"):
                assert client.call("RENAME", old, new) == "OK"
                assert client.call("PTTL", new) == pytest.approx(LIFE_MS - cluster.now + began_ms, abs=2000)
        assert leader.replicas[1].applier.clock_base_ms == pytest.approx(-step_ms, abs=2000)


@checks(raft_rules.TTL_NEVER_ENDS_EARLY)
@pytest.mark.parametrize("ahead", [1, 2])
def test_migration_waits_for_a_group_whose_clock_is_ahead(ahead: int) -> None:
    """The handover would take the difference off the keys of the other group."""
    with ServedCluster(groups=2) as site:
        cluster, client = site.cluster, site.client()
        site.put_ahead(ahead, 600)
        began_ms = cluster.now
        for key in "ab":
            client.call("SET", key, "", "PX", LIFE_MS)
        client.call("REDRAFT", "MOVE-SLOTS", key_slot(b"b"), 2)
        assert cluster.run(20_000, until=lambda: not cluster.nodes[1].api.migrations)
        for key in "ab":
            assert client.call("PTTL", key) >= LIFE_MS - (cluster.now - began_ms) * (1 + GAIN) - NEAR_MS


def freeze(cluster: Cluster, node: int, pause_ms: int) -> None:
    """Leave a node and its groups behind, as if its monotonic clock had stood still."""
    time = cluster.nodes[node].context.cluster_time
    time.resume(time.steady_ms - pause_ms)
    for replica in cluster.nodes[node].replicas.values():
        if replica.clock is not None:
            replica.clock._value -= pause_ms


@checks(raft_rules.TTL_NEVER_ENDS_EARLY)
@pytest.mark.parametrize("event", ["nothing", "failover", "migration"])
def test_frozen_leader_moves_no_expiry_time(event: str) -> None:
    with ServedCluster(groups=2) as site:
        cluster, frozen = site.cluster, site.cluster.leader(1)
        client = site.client(1 + frozen % 3)
        client.call("SET", "b", "", "PXAT", at_ms := time_ms(client) + LIFE_MS)
        site.run(1000)
        freeze(cluster, frozen, 300)
        site.run(1000)
        began_ms = cluster.now
        client.call("SET", "{b}lock", "", "PX", LIFE_MS)
        if event == "failover":
            site.restart(frozen)
        elif event == "migration":
            client.call("REDRAFT", "MOVE-SLOTS", key_slot(b"b"), 2)
        for _ in range(18):
            site.run(2000)
            assert client.call("PEXPIRETIME", "b") == at_ms
            assert client.call("PTTL", "{b}lock") >= LIFE_MS - (cluster.now - began_ms) * (1 + GAIN) - NEAR_MS
        assert client.call("PTTL", "b") == pytest.approx(at_ms - time_ms(client), abs=5)
        assert not cluster.nodes[1 + frozen % 3].api.migrations


def test_migration_waits_until_a_long_pause_is_made_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(migration_driver, "CLOCK_WAITS_MAX", 4)
    test_frozen_leader_moves_no_expiry_time("migration")


def test_rebooted_node_starts_with_the_recorded_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    with ServedCluster(size=1, groups=1) as site:
        step_all(site.cluster, HOUR_MS)
        site.run(12_000)
        forgotten = property(lambda _metadata: None, lambda _metadata, _offset_ms: None)
        monkeypatch.setattr(type(site.cluster.memories[1]), "wall_offset_ms", forgotten, raising=False)
        site.restart(1)
        client = site.client()
        assert client.call("LASTSAVE") == pytest.approx(time_ms(client) / 1000, abs=5)


def test_temporary_change_rule_keeps_its_time_through_a_step(tmp_path: Path) -> None:
    with Site(tmp_path) as site:
        client = site.client()
        for step_ms, stream, lives_s in ((HOUR_MS, "old", [988]), (-2 * HOUR_MS, "new", [988, 976])):
            client.call("CHANGES", "ADD", stream, "PREFIX", "k", "EX", 1000)
            step_all(site.cluster, step_ms)
            site.run(12_000)
            rules = client.call("CHANGES", "LIST")
            assert [rule[rule.index("ttl") + 1] for rule in rules] == pytest.approx(lives_s, abs=2)
        site.back_up()
        with open_backup(site.backup_dir, None) as state:
            expires_ms = state.change_rules().expires_ms[b"new"]
        assert expires_ms - time_ms(client) == pytest.approx(988_000, abs=5000)
