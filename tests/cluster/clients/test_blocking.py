"""Blocked clients, on all nodes, while nodes are killed and slots migrate."""

from __future__ import annotations

import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest
import redis

from redraft.commands.blocking.reserved_keys import RESERVED_MS_MAX
from tests.rules import checks, request_rules
from tests.support.cluster.harness import Cluster, redraft_command
from tests.support.cluster.jobs import Jobs
from tests.support.cluster.parameters import KILLS, SEED, report
from tests.support.cluster.ports import HOST
from tests.support.cluster.slot_moves import MOVES, begin_move, until_no_moves
from tests.support.cluster.wait import wait_until
from tests.support.commands.oracle import Oracle

STALLS_MAX = 10
POLLS = (
    ("LPOP", "b"),
    ("LLEN", "b"),
    ("BLPOP", "b", 0.001),
    ("EVAL", "return redis.call('lpop', KEYS[1])", 1, "b"),
    ("LMOVE", "b", "a", "LEFT", "LEFT"),
)


def until_done(jobs: Jobs, more: int) -> None:
    """Wait until workers have done so many more jobs."""
    goal = len(jobs.done) + more
    wait_until(lambda: len(jobs.done) >= goal, timeout_s=30, what=f"{more} more jobs are done")


@checks(request_rules.ONLY_OWN_NODE_POPS)
@pytest.mark.campaign
def test_jobs_are_done_once_while_nodes_die_and_slots_move(directory: Path) -> None:
    """Who waits at a living node sees no error, wherever the slots and the leaders go meanwhile."""
    chance = random.Random(SEED)
    with Cluster(directory, command=redraft_command("--groups", "3")) as cluster:
        with Jobs(cluster, seed=SEED) as jobs:
            until_done(jobs, 100)
            for _ in range(KILLS):
                victim = chance.choice(cluster.nodes)
                cluster.kill(victim)
                until_done(jobs, 50)
                cluster.restart(victim)
                until_done(jobs, 50)
            for _ in range(MOVES):
                begin_move(cluster, chance.choice(cluster.nodes), chance)
                until_done(jobs, 20)
            for node in cluster.nodes:
                until_no_moves(cluster, node)
        report("jobs through kills and moves", {"kills": KILLS, "moves": MOVES, **jobs.summary()})
        assert jobs.judge() == []


@pytest.mark.slow
@pytest.mark.parametrize("waits_at", [0, 1, 2])
def test_blocked_client_is_served_by_any_node(cluster: Cluster, waits_at: int) -> None:
    """Wherever it waits, and wherever somebody pushes."""
    for pushes_at in range(3):
        got = []

        def wait() -> None:
            with cluster.client(waits_at) as client:
                got.append(client.bzpopmin(["waited:a", "waited:b", "waited:c"], timeout=20))  # noqa: B023

        thread = threading.Thread(target=wait)
        thread.start()
        with cluster.client(waits_at) as client:
            wait_until(lambda: client.info("clients")["blocked_clients"], timeout_s=10, what="it waits")
        with cluster.client(pushes_at) as client:
            client.zadd("waited:b", {"x": 1.5})
        thread.join()
        assert got == [(b"waited:b", b"x", 1.5)]


def push_among_pollers(connect, ports: list[int], wait: tuple[object, ...], number: int) -> list[tuple]:
    """Push an element for a blocked client.  Return what pollers see of it, and after how long a wait."""
    seen, stop = [], threading.Event()

    def poll(port: int, words: tuple[object, ...]) -> None:
        with connect(port) as client:
            while not stop.is_set():
                asked = time.monotonic()
                if reply := client.execute_command(*words):
                    seen.append((words[0], reply, 1000 * (time.monotonic() - min(asked, pushed))))

    with (
        ThreadPoolExecutor(len(ports) * len(POLLS)) as pool,
        connect(ports[number % len(ports)]) as client,
        connect(ports[number // len(ports) % len(ports)]) as pusher,
    ):
        waiter = client.connection_pool.get_connection()
        waiter.send_command(*wait)
        wait_until(lambda: client.info("clients")["blocked_clients"], timeout_s=10, what="it waits")
        client.set("{b}behind its registration", 1)
        pollers = [pool.submit(poll, each, words) for each in ports for words in POLLS]
        try:
            for _ in range(5):
                pusher.incr("{b}while the pollers begin")
            pushed = time.monotonic()
            pusher.rpush("b", "job")
            wait_until(lambda: seen or waiter.can_read(), timeout_s=10, what="it is taken")
        finally:
            stop.set()
        for poller in pollers:
            poller.result()
        if any(name != "LLEN" for name, *_ in seen):
            pusher.rpush("b", "job")
        assert b"job" in repr(waiter.read_response()).encode()
    return seen


def seen_by_pollers(host: str, ports: list[int], wait: tuple[object, ...], pushes: int) -> list[tuple]:
    """Return what clients that poll at all ports find of the elements for one blocked client.

    A reservation ends after RESERVED_MS_MAX, so a push is repeated if the machine has stalled for that long.
    """
    for number in range(pushes):
        for _ in range(STALLS_MAX):
            seen = push_among_pollers(partial(redis.Redis, host, socket_timeout=20), ports, wait, number)
            if not seen or any(waited_ms < RESERVED_MS_MAX for *_, waited_ms in seen):
                break
        if seen:
            return seen
    return []


@pytest.mark.slow
@checks(request_rules.ELEMENT_RESERVED_FOR_WAITER)
@pytest.mark.parametrize(
    "wait", [("BLPOP", "b", 0), ("BLMOVE", "b", "c", "LEFT", "LEFT", 0)], ids=lambda w: w[0]
)
def test_pollers_never_see_the_element_of_a_blocked_client(cluster: Cluster, tmp_path: Path, wait) -> None:
    """As with redis-server.  A new leader keeps nothing until the clients have registered with it."""
    with closing(Oracle(directory=tmp_path)) as oracle:
        assert seen_by_pollers(HOST, [oracle.port], wait, pushes=3) == []
    cluster.wait_until_leaders_stay()
    assert seen_by_pollers(HOST, [node.port for node in cluster.nodes], wait, pushes=9) == []
