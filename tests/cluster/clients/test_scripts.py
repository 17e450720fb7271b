"""Scripts and functions on real nodes."""

from __future__ import annotations

import random
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import redis

from tests.support.campaign import runs
from tests.support.cluster.digests import check_digests
from tests.support.cluster.harness import Cluster, redraft_command
from tests.support.cluster.parameters import SEED, report
from tests.support.cluster.slot_moves import begin_move, until_no_moves
from tests.support.cluster.wait import wait_until
from tests.support.cluster.workload import COUNTERS, SCRIPTS_MIX, Workload

COUNT = "local n = (redis.call('get', 'a') or 0) + 1 redis.call('mset', 'a', n, 'b', n) return n"
LIBRARY = "#!lua name=versions\nredis.register_function('version', function() return %d end)"


@pytest.mark.slow
def test_scripts_of_all_nodes_take_turns(cluster: Cluster) -> None:
    """One node has loaded the script; each number is given once."""
    with cluster.client(0) as client:
        sha = client.script_load(COUNT)

    def count(number: int) -> list[int]:
        with cluster.client(number % 3) as client:
            return [client.evalsha(sha, 0) for _ in range(10)]

    with ThreadPoolExecutor(6) as pool:
        assert sorted(n for some in pool.map(count, range(6)) for n in some) == list(range(1, 61))


def test_replaced_function_is_in_force_on_all_nodes_at_once(cluster: Cluster) -> None:
    """Although each has cached the old one."""
    with cluster.client(0) as first, cluster.client(1) as second, cluster.client(2) as third:
        for version, client in enumerate((first, second, third)):
            client.function_load(LIBRARY % version, replace=True)
            assert [each.fcall("version", 0) for each in (first, second, third)] == [version] * 3


@pytest.mark.campaign
def test_new_maxmemory_applies_to_the_next_script(directory: Path) -> None:
    """Not only after the node's next measurement."""
    with Cluster(directory, size=1) as cluster, cluster.client(0) as client:
        client.eval(COUNT, 0)
        pipeline = client.pipeline(transaction=False)
        for limit in (1, 0):
            pipeline.config_set("maxmemory", limit).eval(COUNT, 0)
        refused, executed = pipeline.execute(raise_on_error=False)[1::2]
        assert (type(refused), executed) == (redis.exceptions.OutOfMemoryError, 2)


@pytest.mark.campaign
def test_scripts_survive_kills_and_reach_a_new_node(directory: Path) -> None:
    """The new node has no replica of the keys at first, and gets the scripts by a snapshot."""
    command = redraft_command("--groups", "3", "--snapshot-log-bytes", "4kb", "--log-tail-bytes", "0")
    with Cluster(directory, command=command) as cluster:
        with cluster.client(0) as client:
            sha = client.script_load(COUNT)
            client.function_load(LIBRARY % 7)
            assert client.evalsha(sha, 0) == 1
            client.script_load("return 1" + " " * 20_000)

        def are_in_snapshots() -> bool:
            snapshots = directory.rglob("00000-*.snap")
            return sum(b"name=versions" in path.read_bytes() for path in snapshots) >= len(cluster.nodes)

        wait_until(are_in_snapshots, timeout_s=30, what="all nodes have a snapshot of the scripts")
        cluster.kill_all()
        cluster.start()
        with cluster.client(cluster.join(cluster.nodes[1])) as client:
            assert (client.evalsha(sha, 0), client.fcall("version", 0)) == (2, 7)


@pytest.mark.campaign
@pytest.mark.parametrize("groups", [1, 3])
def test_scripts_count_once_through_kills_and_moves(directory: Path, groups: int) -> None:
    """A counter's leader is killed during splits and migrations.  The other nodes' clients get no error."""
    print("seed", SEED)
    chance, delegated = random.Random(SEED), 0
    with Cluster(directory, command=redraft_command("--groups", str(groups))) as cluster:
        with Workload(cluster, seed=SEED, mix=SCRIPTS_MIX, rest_s=0) as load:
            for kill in range(runs(6, 6)):
                load.progress(30)
                leader = cluster.leader_of(chance.choice(COUNTERS))
                follower = chance.choice(cluster.others(leader))
                if kill in {1, 2}:
                    with cluster.client(follower) as client:
                        client.execute_command("REDRAFT", "SPLIT-GROUP", kill)
                elif kill:
                    begin_move(cluster, follower, chance, chance.choice(COUNTERS))
                load.progress(chance.randrange(4))
                cluster.kill(leader)
                load.progress(30)
                cluster.restart(leader)
                for node in cluster.others(leader):
                    with cluster.client(node) as client:
                        delegated += client.info("stats")["jobs_run_at_leader"]
                until_no_moves(cluster, follower)
        assert delegated
        report("scripts through kills", load.summary())
        assert [*load.judge(cluster.nodes), *load.judge_errors()] == []
        check_digests(cluster)
