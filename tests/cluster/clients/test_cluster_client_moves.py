"""Redis Cluster's clients, unchanged, while slots move to and fro: no error, and every value right."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import redis
from redis.cluster import RedisCluster
from redis.exceptions import MovedError

from redraft.accel.scan import key_slot
from tests.support.campaign import runs
from tests.support.cluster.counting_clients import KEYS, counting, counting_async
from tests.support.cluster.harness import READY_S, Cluster, Node
from tests.support.cluster.operator import status
from tests.support.cluster.ports import HOST, PRIMARY_DISTANCE
from tests.support.cluster.programs import run
from tests.support.cluster.slot_moves import until_no_moves
from tests.support.cluster.wait import wait_until

THERE_AND_BACK = runs(1, 3)
SLOTS = [(0, 2999, 1, 2), (5461, 8999, 2, 3), (10923, 12999, 3, 1)]
"""Some of each group's, and the group that has them in turn with it; a good part of the keys are in them."""


@pytest.fixture
def fresh(directory: Path) -> Iterator[Cluster]:
    """A cluster of three groups, each led by another node."""
    with Cluster(directory) as cluster:
        cluster.wait_until_leaders_stay()
        yield cluster


def move(cluster: Cluster, node: Node, *, back: bool) -> None:
    """Move the slots, all at once, and wait until they are there."""
    with cluster.client(node) as client:
        for first, last, home, away in SLOTS:
            target = home if back else away
            client.execute_command("REDRAFT", "MOVE-SLOTS", f"{first}-{last}", target)
    for each in cluster.nodes:
        until_no_moves(cluster, each)


def to_and_fro(cluster: Cluster, after: Callable[[], None]) -> None:
    """Move them away and back, some times, and away once more; `after` each move."""
    for turn in range(2 * THERE_AND_BACK + 1):
        move(cluster, cluster.nodes[turn % 3], back=turn % 2 == 1)
        after()


@contextmanager
def moving(cluster: Cluster) -> Iterator[threading.Event]:
    """Slots move to and fro in a thread while the block runs; its event says that they did once."""
    stop, moved = threading.Event(), threading.Event()

    def go() -> None:
        back = False
        while not stop.is_set():
            move(cluster, cluster.nodes[0], back=back)
            back = not back
            moved.set()
        if back:
            move(cluster, cluster.nodes[0], back=True)

    with ThreadPoolExecutor(1) as pool:
        going = pool.submit(go)
        try:
            yield moved
        finally:
            stop.set()
            going.result()


def owner(cluster: Cluster, slot: int) -> int:
    """The primary port of the node that leads a slot's group."""
    for group in status(cluster, cluster.nodes[0])["groups"]:
        if any(low <= slot <= high for low, high in group["slots"]):
            return cluster.nodes[group["leader"] - 1].port + PRIMARY_DISTANCE
    raise AssertionError(f"nobody has slot {slot}")


COUNTING = {
    "sync": counting,
    "asyncio": partial(counting_async, at_once=1),
    # on every fifth MOVED redis-py 8.1 closes the connections that others are using, unless it is told not to
    "asyncio, many at once": partial(counting_async, reinitialize_steps=0),
}


@pytest.mark.parametrize(
    "count",
    [
        pytest.param(each, id=name, marks=[] if name == "sync" else pytest.mark.campaign)
        for name, each in COUNTING.items()
    ],
)
@pytest.mark.campaign
def test_redis_py_cluster_lives_through_moves(fresh: Cluster, count: Callable[..., Any]) -> None:
    """It writes, and reads from replicas what it wrote, with no error; each increment took effect once."""
    with count(fresh, fresh.nodes[1].port, "moving") as counts:
        counts.wait_for_more()
        to_and_fro(fresh, counts.wait_for_more)
    assert not counts.errors
    with fresh.client(0) as client:
        assert {key: int(client.get(f"moving:{key}") or 0) for key in KEYS} == counts.done


def told_by(port: int, key: str) -> int:
    """The port that a MOVED for a key names."""
    with redis.Redis(host=HOST, port=port) as client, pytest.raises(MovedError) as told:
        client.get(key)
    assert told.value.slot_id == key_slot(key.encode())
    return int(told.value.port)


@pytest.mark.campaign
def test_who_knows_the_old_owner_is_sent_to_the_new_one(fresh: Cluster) -> None:
    """MOVED at the primary port, for each slot that has moved; a client of before goes there by itself."""
    with RedisCluster(host=HOST, port=fresh.nodes[2].port) as client:
        for key in KEYS:
            client.set(key, "before")
        before = {key: owner(fresh, key_slot(key.encode())) for key in KEYS}
        move(fresh, fresh.nodes[0], back=False)
        after = {key: owner(fresh, key_slot(key.encode())) for key in KEYS}
        moved = [key for key in KEYS if before[key] != after[key]]
        assert len(moved) > 3
        for key in moved:
            wait_until(
                lambda key=key: told_by(before[key], key) == owner(fresh, key_slot(key.encode())),  # type: ignore[misc]
                timeout_s=READY_S,
                what=f"the old owner of {key} names the new one",
            )
            assert client.get(key) == b"before"
            client.set(key, "after")
        with RedisCluster(host=HOST, port=fresh.nodes[0].port) as late:
            for key in KEYS:
                assert late.get(key) == (b"after" if key in moved else b"before")


@pytest.mark.campaign
def test_redis_cli_follows_slots_that_move(fresh: Cluster) -> None:
    """`redis-cli -c` from any primary port, call by call: each counts once."""
    calls = 0
    with moving(fresh) as moved:
        while not moved.is_set() or calls < 2:
            for number, key in enumerate(KEYS):
                port = fresh.nodes[number % 3].port + PRIMARY_DISTANCE
                assert run("redis-cli", port, "-c", "incr", f"cli:{key}").strip() == str(calls + 1)
            calls += 1


@pytest.mark.campaign
def test_redis_benchmark_cluster_follows_slots_that_move(fresh: Cluster) -> None:
    """It is redirected while it runs, takes the new map, and says no error."""
    with moving(fresh) as moved:
        while not moved.is_set():
            said = run(
                "redis-benchmark", fresh.nodes[0].port, "--cluster",
                "-t", "set,get,incr,lpush", "-n", "5000", "-r", "9999", "-q",
            )  # fmt: skip
            assert "requests per second" in said
            assert "error" not in said.lower()
