"""Runs on real clusters of redraft."""

from __future__ import annotations

import json
import random
import subprocess
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

import pytest

from redraft.tools.consistency.history import Outcome
from redraft.tools.verify.verdict import Verdict
from tests.support.campaign import seeds
from tests.support.cluster.harness import Cluster, Node
from tests.support.cluster.network import Network
from tests.support.cluster.wait import wait_until
from tests.tools.verify.runs import WAIT_S, verifying


@pytest.mark.live
@pytest.mark.slow
def test_cluster_passes_under_a_pause_a_partition_and_a_kill(tmp_path: Path) -> None:
    """Each fault lasts until a call has got no answer.  Afterwards a FLUSHALL is not taken for a loss."""
    network = Network(3)
    with network.running(), Cluster(tmp_path, command=network.command("--groups", "3")) as cluster:
        first, second, third = cluster.nodes
        with verifying(first.port, rate=100, timeout_s=2, calls=10) as load:
            outcomes = load.run.result.timeline.outcomes

            def endure() -> None:
                before = outcomes[Outcome.UNKNOWN] + outcomes[Outcome.FAILED]
                wait_until(
                    lambda: outcomes[Outcome.UNKNOWN] + outcomes[Outcome.FAILED] > before,
                    timeout_s=WAIT_S,
                    what="a call fails",
                )
                load.progress(20)

            load.served_at(second.port)
            cluster.pause(second)
            endure()
            cluster.resume(second)
            load.served_at(second.port)
            load.served_at(third.port)
            network.cut(*network.isolating(third.number))
            endure()
            network.heal()
            load.served_at(third.port)
            cluster.kill(first)
            load.served_at(second.port)
            load.progress(max(20, 300 - outcomes[Outcome.OK]))
            result = load.end()
        assert result.verdict is Verdict.PASSED, list(result.lines())
        assert outcomes[Outcome.UNKNOWN] > 0
        with verifying(second.port, rate=100, calls=10) as load, cluster.client(third) as client:
            load.served_at(third.port)
            client.flushall()
            result = load.end()
            assert client.keys(f"{result.prefix}*") == []
        assert result.verdict is Verdict.INCONCLUSIVE
        assert "FLUSHALL" in result.reservations()[0]


@contextmanager
def saturating(node: Node) -> Iterator[None]:
    """Keep a node overloaded with plain clients, whose commands span groups.  They return after an error."""
    ended = threading.Event()
    words = ("MSET", "a:__rand_int__", "1", "b:__rand_int__", "2") if node.number % 2 else ("MGET", "a", "b")
    command = ["redis-benchmark", "-h", node.host, "-p", str(node.port), "-c", "10", "-r", "10000", *words]

    def repeat() -> None:
        while not ended.wait(0.1):
            with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as clients:
                while clients.poll() is None and not ended.wait(0.1):
                    pass
                clients.kill()

    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(repeat)
        try:
            yield
        finally:
            ended.set()
        running.result()


@pytest.mark.live
@pytest.mark.campaign
@pytest.mark.timeout(900)
def test_twelve_overloaded_nodes_pass_while_nodes_are_killed_and_slots_move(tmp_path: Path) -> None:
    rng = random.Random(seeds(1, 1)[0])
    with Cluster(tmp_path, size=12, groups=12) as cluster, ExitStack() as clients:
        with verifying(*(node.port for node in cluster.nodes), rate=300) as load:
            for node in cluster.nodes:
                clients.enter_context(saturating(node))
            for victim in rng.sample(cluster.nodes, 6):
                at, source = rng.choice(cluster.others(victim)), rng.randrange(12)
                first, target = 1366 * source, (source + rng.randrange(1, 12)) % 12 + 1
                slots = f"{first + 100 * victim.number}-{first + 100 * victim.number + 99}"
                moved = cluster.admin(at, "slots", "move", slots, "--to", str(target), "--no-wait")
                assert moved.returncode == 0, moved.stderr
                cluster.kill(victim)
                load.progress(300)
                cluster.restart(victim)
                load.served_at(victim.port)
                wait_until(partial(has_no_migrations, cluster, at), timeout_s=WAIT_S, what="the slots move")
            clients.close()
            result = load.end()
        print(*result.lines(), sep="\n")
        assert result.verdict is Verdict.PASSED


def has_no_migrations(cluster: Cluster, at: Node) -> bool:
    with cluster.client(at) as client:
        return not json.loads(client.execute_command("REDRAFT", "STATUS")).get("migrations")
