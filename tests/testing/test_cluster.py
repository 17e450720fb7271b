"""`redraft.testing.Cluster`; the example of the docs (test_plugin.py) has its usual faults."""

from __future__ import annotations

import os
from pathlib import Path

import pytest
import redis

from redraft.testing import Cluster, NodeError
from redraft.testing._logs import sections, shown_on_failure
from redraft.testing._process import Process
from tests.support.cluster.network import Network


def test_what_a_cluster_cannot_have_is_refused_at_once() -> None:
    with pytest.raises(ValueError, match="1 to 9 nodes"):
        Cluster(size=0)
    with pytest.raises(ValueError, match="can't share it"):
        Cluster(settings={"http_port": 9121})


async def test_links_can_be_cut_from_a_test_that_runs_on_trio() -> None:
    with Network(2).running() as network:
        network.cut((0, 1), (1, 0))
        network.cut_only((1, 0))
        assert list(network.cut_pairs) == [(1, 0)]


def test_an_error_that_leaves_the_block_carries_the_logs(tmp_path: Path) -> None:
    process = Process("a node", ["echo", "last words"], tmp_path / "log", os.environ)
    process.start()
    process.wait()
    with pytest.raises(KeyError) as raised, shown_on_failure(lambda: [process]):
        raise KeyError
    assert raised.value.__notes__ == ["\nLog of a node:\nlast words\n"]
    assert "Log of a node" not in dict(sections())


@pytest.mark.campaign
def test_five_nodes_survive_each_fault(monkeypatch: pytest.MonkeyPatch) -> None:
    settings = {"replication_factor": 5, "requirepass": "secret"}
    with Cluster(size=5, settings=settings) as cluster:

        def increment() -> int:
            with redis.Redis.from_url(cluster.leader_of(b"key").url) as client:
                return client.incr("key")

        with redis.RedisCluster.from_url(cluster.nodes[0].url) as client:
            assert client.incr("key") == 1
        (paused := cluster.leader_of("key")).pause()
        (cut_off := cluster.leader_of("key")).cut_off()
        cut_off.restart()
        assert increment() == 2
        with redis.Redis.from_url(cut_off.url) as client, pytest.raises(redis.RedisError, match="quorum"):
            client.get("key")

        cluster.leader_of("key").kill()
        with monkeypatch.context() as patch:
            patch.setattr("redraft.testing._node.WAIT_S", 1.0)
            with pytest.raises(NodeError, match=r"(?s)a healthy node leads.*Log of redraft node"):
                cluster.leader_of("key")
        paused.resume()
        cut_off.reconnect()
        cluster.wait_ready()
        assert increment() == 3

        for node in cluster.nodes:
            node.kill()
        for node in cluster.nodes:
            node.restart()
        cluster.wait_ready()
        assert increment() == 4


@pytest.mark.campaign
@pytest.mark.parametrize("size", [1, 2, 9])
def test_clusters_of_all_sizes_take_writes(size: int) -> None:
    with Cluster(size=size, settings={"controller": size == 2}) as cluster:
        for count, node in enumerate(cluster.nodes, start=1):
            with redis.Redis.from_url(node.url) as client:
                assert client.incr("key") == count
        assert cluster.leader_of("key") in cluster.nodes
