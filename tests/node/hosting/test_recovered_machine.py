"""`redraft recover` for a machine: nodes 1 and 2 survive, and each has groups that the other lacks."""

from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest

from redraft.node.hosting.quorum_recovery import Survivor, check_topology, examine, missing_groups, recover
from redraft.node.startup.identity_file import Identity
from redraft.storage.snapshot.store import SnapshotStore
from redraft.storage.snapshot.worker import Worker
from redraft.topology.state import Drain
from tests.support.node import cluster_in_memory
from tests.support.node.cluster_in_memory import Cluster
from tests.support.server.watched_cluster import with_a_machine

KEYS = {1: b"b", 2: b"c", 3: b"a"}


def survivor(cluster, number, topology):
    def save(identity):
        cluster.memories[number].dropped = set(identity.dropped)

    cluster.incarnations[number] += 1
    identity, log = Identity(1, "", cluster.incarnations[number]), cluster.disks[number]
    directory = SimpleNamespace(
        path="DIR", dropped=frozenset(), discarded=frozenset(), identity=identity, save=save
    )
    metadata = cluster.memories[number]
    directory.semantics, directory.save_semantics = metadata.semantics, metadata.save_semantics
    initial = SimpleNamespace(
        node_id=number, cluster_id="", topology=cluster.standing(number).initial_topology
    )
    with closing(Worker(threaded=False)) as worker:
        store = SnapshotStore(Path("/snapshots"), cluster.snapshot_files[number], worker)
        return Survivor(directory, examine(directory, initial, topology, log, store, {}), log)


@pytest.mark.slow
@pytest.mark.parametrize("lagging", [1, 2])
def test_the_processes_of_a_machine_become_the_cluster_together(monkeypatch, lagging):
    """Both have group 1, as while it moves between them: the longer log counts."""
    monkeypatch.setattr(cluster_in_memory, "initial_topology", with_a_machine)
    cluster = Cluster(size=4, groups=3)
    cluster.elect()
    for group, key in KEYS.items():
        cluster.call(3, [b"SET", key, b"old"], write=True, group=group)
    cluster.run(1500)
    cluster.crash(lagging)
    cluster.run(3000)
    cluster.call(3, [b"SET", KEYS[1], b"new"], write=True)
    cluster.change(3, Drain(4, draining=True))
    cluster.run(500)
    topology = cluster.nodes[3 - lagging].topology.current
    for number in list(cluster.nodes):
        cluster.crash(number)

    survivors = [survivor(cluster, number, topology) for number in (1, 2)]
    assert [each.plan.missing_groups for each in survivors] == [(2,), (3,)]
    assert missing_groups(survivors) == ()
    check_topology(survivors, topology)
    recover(survivors)
    for number in (1, 2):
        cluster.start(number)
    cluster.elect()
    cluster.run(2000)

    for number in (1, 2):
        after = cluster.nodes[number].topology.current
        assert [each.node_id for each in after.nodes] == [1, 2]
        assert [each.voters for each in after.groups] == [(3 - lagging,), (2,), (1,)]
        values = [
            cluster.call(number, [b"GET", key], write=False, group=group)[0] for group, key in KEYS.items()
        ]
        assert values == [b"$3\r\nnew\r\n", b"$3\r\nold\r\n", b"$3\r\nold\r\n"]
