"""A cluster uses a new semantics version when all its nodes know it, and not before."""

from __future__ import annotations

import pytest

from redraft.commands import semantics
from redraft.node.control.semantics_upgrade import LEARNING_MS
from redraft.node.node import Node
from redraft.topology.state import TOPOLOGY_GROUP
from tests.rules import checks, storage_rules
from tests.support.node.cluster_in_memory import Cluster, Link
from tests.support.server.served_cluster import ServedCluster

DELAY_MS = 2000


def versions(cluster: Cluster) -> set[int]:
    """The versions that the nodes give to new entries."""
    return {node.context.semantics for node in cluster.nodes.values()}


def group_versions(node: Node) -> set[int]:
    """The versions of the entries that a node has applied last, but for the topology group's."""
    return {replica.applier.semantics for group, replica in node.replicas.items() if group != TOPOLOGY_GROUP}


def test_new_cluster_uses_the_newest_version_at_once() -> None:
    """There is no older release to go back to."""
    cluster = Cluster(settings={"upgrade_delay_ms": 10**9})
    cluster.elect()
    assert cluster.run(2000, until=lambda: versions(cluster) == {semantics.NEWEST})
    cluster.call(1, [b"SET", b"a", b"1"], write=True)
    assert cluster.run(2000, until=lambda: semantics.NEWEST in group_versions(cluster.nodes[1]))


def test_new_cluster_switches_at_once_although_its_founders_have_restarted() -> None:
    cluster = Cluster(settings={"upgrade_delay_ms": 10**9})
    for number in list(cluster.nodes):
        cluster.crash(number)
        cluster.start(number)
    assert versions(cluster) == {semantics.FLOOR}
    cluster.elect()
    assert cluster.run(2000, until=lambda: versions(cluster) == {semantics.NEWEST})


def test_clients_of_a_new_node_wait_for_the_version(monkeypatch: pytest.MonkeyPatch) -> None:
    """Rather than get an error for what works a moment later; but not if there is an old member."""
    cluster = Cluster()
    assert all(node.api.overloaded for node in cluster.nodes.values())
    cluster.elect()
    assert cluster.run(2000, until=lambda: versions(cluster) == {semantics.NEWEST})
    assert not any(node.api.overloaded for node in cluster.nodes.values())
    joined = cluster.nodes[cluster.join(1)]
    assert joined.api.overloaded
    assert cluster.run(2000, until=lambda: not joined.api.overloaded)
    assert joined.api.semantics == semantics.NEWEST
    monkeypatch.setattr(Link, "semantics", semantics.FLOOR)
    cluster = Cluster()
    cluster.run(LEARNING_MS // 10)
    assert versions(cluster) == {semantics.FLOOR}
    assert not any(node.api.overloaded for node in cluster.nodes.values())


@checks(storage_rules.ENTRIES_CARRY_SEMANTICS_VERSION)
def test_older_member_keeps_the_cluster_at_its_version(monkeypatch: pytest.MonkeyPatch) -> None:
    """Entries that a member could not apply are never written; the last upgrade starts the delay."""
    monkeypatch.setattr(Link, "semantics", semantics.FLOOR)
    cluster = Cluster(settings={"upgrade_delay_ms": DELAY_MS})
    cluster.elect()
    cluster.run(5000)
    assert versions(cluster) == {semantics.FLOOR}
    monkeypatch.setattr(Link, "semantics", semantics.NEWEST)
    for node in cluster.nodes.values():
        node.semantics_upgrade.founding_semantics = semantics.FLOOR
    cluster.run(DELAY_MS / 2)
    assert versions(cluster) == {semantics.FLOOR}
    assert cluster.run(2 * DELAY_MS, until=lambda: versions(cluster) == {semantics.NEWEST})


def test_cluster_that_has_skipped_a_release_moves_to_the_floor_at_once() -> None:
    """Its nodes then start without asking the others for their releases."""
    cluster = Cluster(settings={"upgrade_delay_ms": DELAY_MS})
    for node in cluster.nodes.values():
        node.semantics_upgrade.founding_semantics = semantics.OLDEST
    cluster.elect()
    cluster.run(DELAY_MS / 4)
    assert {node.topology._metadata.semantics for node in cluster.nodes.values()} == {semantics.FLOOR}
    assert cluster.run(2 * DELAY_MS, until=lambda: versions(cluster) == {semantics.NEWEST})


@pytest.mark.slow
@pytest.mark.parametrize("is_forced", [False, True])
def test_older_follower_postpones_the_switch(monkeypatch, is_forced) -> None:
    """It need not be a client of the topology group's leader."""

    def follow(*words: str) -> set[int]:
        for _ in range(6):
            assert isinstance(client.call("REDRAFT", "BACKUP-NEWS", "STAMP", *words), list)
            served.run(DELAY_MS // 4)
        return versions(served.cluster)

    monkeypatch.setattr(Link, "semantics", semantics.FLOOR)
    with ServedCluster(groups=1, upgrade_delay_ms=0 if is_forced else DELAY_MS) as served:
        nodes = served.cluster.nodes
        client = served.client(next(each for each in nodes if not nodes[each].replicas[TOPOLOGY_GROUP].leads))
        monkeypatch.setattr(Link, "semantics", semantics.NEWEST)
        for node in nodes.values():
            node.semantics_upgrade.founding_semantics = semantics.FLOOR
        assert follow("KNOWS", str(semantics.FLOOR), "FROM") == {
            semantics.NEWEST if is_forced else semantics.FLOOR
        }
        assert follow("KNOWS", str(semantics.NEWEST), "FROM") == {semantics.NEWEST}


def test_restarted_cluster_keeps_its_version() -> None:
    """The version is part of the topology group's log and snapshots."""
    cluster = Cluster()
    cluster.elect()
    assert cluster.run(2000, until=lambda: versions(cluster) == {semantics.NEWEST})
    for number in list(cluster.nodes):
        cluster.crash(number)
    for number in list(cluster.disks):
        cluster.start(number)
        assert versions(cluster) == {semantics.NEWEST}, "clients need not wait for the topology group"
    cluster.elect()
    cluster.run(2000)
    assert versions(cluster) == {semantics.NEWEST}
