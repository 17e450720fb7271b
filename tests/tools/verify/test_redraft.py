"""Runs on real clusters of redraft."""

from __future__ import annotations

import random
import subprocess
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path

import pytest
import redis

from redraft.tools.consistency.history import Outcome
from redraft.tools.verify.verdict import Verdict
from redraft.topology.slots import slot_count
from tests.support.campaign import seeds
from tests.support.cluster.harness import Cluster, Node, connect
from tests.support.cluster.network import Network
from tests.support.cluster.operator import done, status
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
    return not status(cluster, at)["moves"]


@contextmanager
def reading(node: Node) -> Iterator[None]:
    """Keep a node's leases in use, so that the faults hit holders."""
    ended = threading.Event()

    def repeat() -> None:
        while not ended.wait(0.05):
            with suppress(redis.RedisError), connect(node.port, timeout_s=1.0) as client:
                client.mget(*(f"other:{number}" for number in range(20)))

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
def test_local_reads_pass_through_faults_splits_moves_and_changes_of_the_mode(tmp_path: Path) -> None:
    rng, network, settings = random.Random(seeds(1, 1)[0]), Network(4), tmp_path / "settings.toml"
    settings.write_text('read_mode = "local"')
    command = network.command("--groups", "3", "--config", str(settings))
    with network.running(), Cluster(tmp_path, size=4, command=command) as cluster, ExitStack() as readers:
        for node in cluster.nodes:
            readers.enter_context(reading(node))

        def restart(node: Node, mode: str = "local") -> None:
            cluster.kill(node)
            load.progress(200)
            settings.write_text(f'read_mode = "{mode}"')
            cluster.restart(node)
            assert status(cluster, node)["read_mode"] == mode

        def pause(node: Node) -> None:
            cluster.pause(node)
            load.progress(200)
            cluster.resume(node)

        def cut(node: Node, end: int) -> None:
            network.cut(*(pair for pair in network.isolating(node.number) if pair[end] == node.number))
            load.progress(200)
            network.heal()

        def change_mode(node: Node) -> None:
            for mode in (rng.choice(("index", "lease")), "local"):
                restart(node, mode)

        def administer(node: Node, *words: object) -> None:
            done(cluster.admin(node, *map(str, words)))

        def split(node: Node) -> None:
            groups = status(cluster, node)["groups"]
            administer(node, "group", "split", max(groups, key=lambda each: slot_count(each["slots"]))["id"])

        def move_slots(node: Node) -> None:
            source, target = rng.sample(
                [each for each in status(cluster, node)["groups"] if each["slots"]], 2
            )
            first, last = source["slots"][0]
            administer(node, "slots", "move", f"{first}-{(first + last) // 2}", "--to", target["id"])

        def move_replica(node: Node) -> None:
            group = rng.choice(status(cluster, node)["groups"])
            voters = [*group["voters"][1:], *({1, 2, 3, 4} - set(group["voters"]))]
            administer(node, "group", "move", group["id"], "--to", ",".join(map(str, voters)))

        faults = [restart, pause, partial(cut, end=0), partial(cut, end=1), change_mode]
        faults = 3 * [*faults, split, move_slots, move_replica]
        with verifying(*(node.port for node in cluster.nodes), rate=400, timeout_s=2) as load:
            for fault in rng.sample(faults, len(faults)):
                victim = rng.choice(cluster.nodes)
                wait_until(partial(has_holders, cluster), timeout_s=WAIT_S, what="a lease")
                fault(victim)
                load.served_at(victim.port)
                load.progress(400)
            result = load.end()
        counts = [status(cluster, node) for node in cluster.nodes]
        print(
            *result.lines(), *(f"{each['local_reads']} of {each['reads']} reads" for each in counts), sep="\n"
        )
        assert result.verdict is Verdict.PASSED


def has_holders(cluster: Cluster) -> bool:
    return any(
        group.get("lease_holders") for node in cluster.nodes for group in status(cluster, node)["groups"]
    )
