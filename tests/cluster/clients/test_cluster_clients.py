"""Redis Cluster's clients, unchanged: from any seed, through kills, restarts, moves and other addresses."""

from __future__ import annotations

import asyncio
import ipaddress
import re
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
import redis
import redis.asyncio
from redis.cluster import LoadBalancingStrategy, RedisCluster

from tests.support.cluster.counting_clients import counting, counting_async
from tests.support.cluster.harness import READY_S, Cluster, Node, connect, redraft_command
from tests.support.cluster.ports import HOST, PRIMARY_DISTANCE, REPLICA_DISTANCE
from tests.support.cluster.programs import run
from tests.support.cluster.wait import wait_until

SEEDS = pytest.mark.parametrize(
    "distance", [0, PRIMARY_DISTANCE, REPLICA_DISTANCE], ids=["client port", "primary port", "replica port"]
)

ALIAS = str(int(ipaddress.ip_address(HOST)))
"""Another name of that address, which the resolver knows: the number that it is."""


def plain(said: str) -> str:
    """What redis-cli says, without its colours."""
    return re.sub(r"\x1b\[[0-9;]*m", "", said)


def cluster_nodes(port: int) -> list[list[str]]:
    """The fields of each line of CLUSTER NODES."""
    with connect(port) as client:
        told = client.execute_command("CLUSTER", "NODES").decode()
    return [line.split() for line in told.splitlines()]


def all_lead(at: Node) -> bool:
    """Whether by CLUSTER NODES of one node every master that lives has slots: redis-benchmark needs two."""
    lines = cluster_nodes(at.port)
    return all(len(line) > 8 for line in lines if line[2] == "master")


def led_by(node: Node) -> list[str]:
    """The slots that a node leads, by CLUSTER NODES at its primary port."""
    lines = cluster_nodes(node.port + PRIMARY_DISTANCE)
    return next(line[8:] for line in lines if "myself" in line[2])


@pytest.fixture
def spread(cluster: Cluster) -> Cluster:
    """The shared cluster, once every node leads a group and none is about to be handed over."""
    cluster.wait_until_leaders_stay()
    for node in cluster.nodes:
        wait_until(
            lambda node=node: all_lead(node),  # type: ignore[misc]
            timeout_s=READY_S,
            what="leaders are spread",
        )
    return cluster


# ---- from any seed ----


@pytest.mark.slow
@SEEDS
@pytest.mark.filterwarnings("ignore:.*read_from_replicas:DeprecationWarning")
@pytest.mark.parametrize("protocol", [2, 3])
def test_redis_py_cluster_from_any_seed(spread: Cluster, distance: int, protocol: int) -> None:
    """The same nodes whoever is asked; writes, reads from replicas, pipelines, the keyspace."""
    prefix = f"seed{protocol}{distance}"
    for node in spread.nodes:
        with RedisCluster(
            host=HOST, port=node.port + distance, protocol=protocol, read_from_replicas=True
        ) as client:
            ports = {each.port for each in spread.nodes}
            assert {each.port - PRIMARY_DISTANCE for each in client.get_primaries()} == ports
            assert {each.port - REPLICA_DISTANCE for each in client.get_replicas()} == ports
            for number in range(30):
                assert client.set(f"{prefix}:{number}", number)
                assert client.get(f"{prefix}:{number}") == b"%d" % number
            pipe = client.pipeline()
            for number in range(30):
                pipe.incr(f"{prefix}:{number}")
            assert pipe.execute() == [number + 1 for number in range(30)]
            found = client.scan_iter(match=f"{prefix}:*", count=10)
            assert sorted(found) == sorted(b"%b:%d" % (prefix.encode(), number) for number in range(30))
            assert client.dbsize(target_nodes=RedisCluster.PRIMARIES) >= 30
            assert client.delete(*[f"{prefix}:{number}" for number in range(30)]) == 30


@SEEDS
@pytest.mark.campaign
def test_redis_py_asyncio_cluster_from_any_seed(cluster: Cluster, distance: int) -> None:
    """The asyncio client likewise, each read from any replica."""

    async def use(node: Node) -> list[bytes | str | None]:
        client = redis.asyncio.RedisCluster(
            host=HOST,
            port=node.port + distance,
            load_balancing_strategy=LoadBalancingStrategy.RANDOM_REPLICA,
        )
        await client.initialize()  # redis-py 8.1, used at once by many before that, fails; with Redis too
        try:
            await asyncio.gather(*(client.set(f"aseed:{number}", number) for number in range(60)))
            return list(await asyncio.gather(*(client.get(f"aseed:{number}") for number in range(60))))
        finally:
            await client.aclose()

    for node in cluster.nodes:
        assert asyncio.run(use(node)) == [b"%d" % number for number in range(60)]


@pytest.mark.slow
@SEEDS
def test_redis_cli_cluster_info_check_and_call_from_any_seed(spread: Cluster, distance: int) -> None:
    """Each primary once, each key once, all slots covered, all nodes agreed, every address called."""
    with spread.client(0) as client:
        for number in range(50):
            client.set(f"counted-once:{number}", 1)
        keys = client.dbsize()
    for node in spread.nodes:
        seed = f"{HOST}:{node.port + distance}"
        told = plain(run("redis-cli", node.port, "--cluster", "info", seed))
        assert f"[OK] {keys} keys in 3 masters" in told.replace("primaries", "masters")  # Valkey's word
        checked = plain(run("redis-cli", node.port, "--cluster", "check", seed))
        assert "[OK] All nodes agree about slots configuration" in checked
        assert "[OK] All 16384 slots covered" in checked
        for each in spread.nodes:
            assert f"M: {master_id(each)} {HOST}:{each.port + PRIMARY_DISTANCE}" in checked
        called = plain(run("redis-cli", node.port, "--cluster", "call", seed, "ping"))
        for each in spread.nodes:
            assert f"{HOST}:{each.port + PRIMARY_DISTANCE}: PONG" in called
            assert f"{HOST}:{each.port + REPLICA_DISTANCE}: PONG" in called


def master_id(node: Node) -> str:
    """The id of a node's primary port."""
    return run("redis-cli", node.port + PRIMARY_DISTANCE, "cluster", "myid").strip()


@SEEDS
@pytest.mark.campaign
def test_redis_benchmark_cluster_from_any_seed(spread: Cluster, distance: int) -> None:
    """It finds three masters and says no error."""
    for node in spread.nodes:
        said = run("redis-benchmark", node.port + distance, "--cluster", "-t", "set,get", "-q", "-n", "600")
        assert "Cluster has 3 master nodes" in said
        assert "error" not in said.lower()


@pytest.mark.slow
def test_cluster_replicas_and_links_by_redis_py(spread: Cluster) -> None:
    """What redis-py parses: every master's replicas, the links, who is suspected of nothing."""
    with RedisCluster(host=HOST, port=spread.nodes[0].port) as client:
        primary = client.get_primaries()[0]
        name = client.cluster_myid(primary).decode()
        assert len(client.cluster_replicas(name)) == 2
        assert len(client.cluster_links(primary)) == 4
        assert client.cluster_count_failure_report(name) == 0
        assert len(client.cluster_myshardid(primary)) == 40
        shards = client.cluster_shards()
        assert {node[b"health"] for shard in shards for node in shard["nodes"]} == {b"online"}


# ---- while nodes come and go ----


def flags(at: Node, of: Node) -> set[str]:
    """What CLUSTER NODES on one node says of both addresses of another."""
    wanted = {f"{HOST}:{of.port + distance}" for distance in (PRIMARY_DISTANCE, REPLICA_DISTANCE)}
    lines = cluster_nodes(at.port)
    return {flag for line in lines if line[1].partition("@")[0] in wanted for flag in line[2].split(",")}


@pytest.mark.parametrize(
    "count",
    [
        pytest.param(counting, id="sync", marks=pytest.mark.campaign),
        pytest.param(counting_async, id="asyncio"),
    ],
)
@pytest.mark.campaign
def test_redis_py_cluster_lives_through_a_kill_and_a_restart(
    directory: Path, count: Callable[..., Any]
) -> None:
    """kill -9 of the seed: the client goes on with the others, no read is stale; back, it is used again."""
    with Cluster(directory) as cluster:
        victim, survivor, _ = cluster.nodes
        with count(cluster, victim.port + REPLICA_DISTANCE, "kill") as counts:
            counts.wait_for_more()
            cluster.kill(victim)
            counts.wait_for_more()
            wait_until(
                lambda: {"fail"} <= flags(survivor, victim), timeout_s=READY_S, what="the dead node is told"
            )
            checked = plain(run("redis-cli", 0, "--cluster", "check", f"{HOST}:{survivor.port}"))
            assert "[OK] All 16384 slots covered" in checked
            wait_until(lambda: all_lead(survivor), timeout_s=READY_S, what="both survivors lead")
            said = run("redis-benchmark", survivor.port, "--cluster", "-t", "set,get", "-q", "-n", "600")
            assert "error" not in said.lower()
            cluster.restart(victim)
            wait_until(
                lambda: flags(survivor, victim) == {"master", "slave"},
                timeout_s=READY_S,
                what="the node that is back is shown as well",
            )
            counts.wait_for_more()


@pytest.mark.campaign
def test_redis_py_cluster_lives_through_a_move_to_a_new_node(directory: Path) -> None:
    """A group moves to a node that joined: the client meets no error and finds its way there."""
    with Cluster(directory) as cluster:
        with counting(cluster, cluster.nodes[1].port, "move") as counts:
            counts.wait_for_more()
            new = cluster.join(cluster.nodes[0])
            moved = cluster.admin(new, "group", "move", "1", "--to", "4,2,3", "--wait")
            assert moved.returncode == 0, moved.stderr
            wait_until(lambda: led_by(new), timeout_s=READY_S, what="the new node leads the group")
            counts.wait_for_more()
        assert not counts.errors
        with RedisCluster(host=HOST, port=cluster.nodes[0].port) as client:
            assert client.nodes_manager.get_node_from_slot(0).port == new.port + PRIMARY_DISTANCE


@pytest.mark.campaign
def test_redis_benchmark_cluster_follows_leaders_that_change(directory: Path) -> None:
    """It is redirected while it runs, takes the new map, and says no error."""
    with Cluster(directory) as cluster, ThreadPoolExecutor(1) as pool:
        node = cluster.nodes[0]
        wait_until(lambda: all_lead(node), timeout_s=READY_S, what="leaders are spread")
        load = ("--cluster", "-t", "set", "-n", "20000", "-r", "9999", "-q")
        said = pool.submit(run, "redis-benchmark", node.port, *load)
        with cluster.client(node) as client:
            for group in (1, 2):  # the first of the nodes that are named is to lead
                client.execute_command("REDRAFT", "MOVE-GROUP", group, 3, 1, 2)
        wait_until(
            lambda: len(led_by(cluster.nodes[2])) == 3, timeout_s=READY_S, what="one node leads everything"
        )
        assert "requests per second" in said.result()
        assert "error" not in said.result().lower()


# ---- other addresses outside ----


@pytest.mark.campaign
def test_announced_host_is_where_clients_are_sent(directory: Path) -> None:
    """SLOTS, MOVED and redis-cli --cluster name it; announced anew at a restart, the others tell so too."""
    with Cluster(directory, command=redraft_command("--groups", "3", "--announce", ALIAS)) as cluster:
        node = cluster.nodes[0]

        def hosts(at: Node) -> set[str]:
            return {line[1].rpartition(":")[0] for line in cluster_nodes(at.port)}

        wait_until(
            lambda: all(hosts(each) == {ALIAS} for each in cluster.nodes),
            timeout_s=READY_S,
            what="all announcements are known everywhere",
        )
        cluster.wait_until_leaders_stay()
        with RedisCluster(host=HOST, port=node.port) as client:
            assert {each.host for each in client.get_nodes()} <= {ALIAS, HOST}
            for number in range(30):
                assert client.set(f"announced:{number}", number)
        moved = {
            run("redis-cli", node.port + PRIMARY_DISTANCE, "get", f"announced:{number}")
            for number in range(30)
        }
        assert any(re.match(rf"MOVED \d+ {ALIAS}:\d+", each) for each in moved)
        told = plain(run("redis-cli", 0, "--cluster", "info", f"{ALIAS}:{node.port + PRIMARY_DISTANCE}"))
        assert f"{ALIAS}:{cluster.nodes[1].port + PRIMARY_DISTANCE}" in told
        cluster.terminate(node)
        at = node.process.command.index("--announce")
        node.process.command[at + 1] = HOST
        cluster.restart(node)
        wait_until(
            lambda: hosts(cluster.nodes[1]) == {ALIAS, HOST},
            timeout_s=READY_S,
            what="the new announcement is known",
        )
