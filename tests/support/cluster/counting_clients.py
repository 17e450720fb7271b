"""Cluster clients of redis-py that increment counters while a test changes the cluster."""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, field
from typing import Any

import redis
import redis.asyncio
from redis.cluster import LoadBalancingStrategy, RedisCluster

from tests.support.cluster.harness import READY_S, Cluster
from tests.support.cluster.ports import HOST
from tests.support.cluster.wait import wait_until

KEYS = [f"counted:{number}" for number in range(24)]
"""In every group of a small cluster."""
OF_THE_CLIENT = (AttributeError, IndexError)
"""redis-py's own, with Redis too: its asyncio client meets the first when many commands read the map at once,
its round robin the second when a slot has fewer replicas than a moment ago."""


@dataclass
class Counts:
    """What a client that counts has met: the successes of each key, and the errors with their times."""

    done: dict[str, int] = field(default_factory=lambda: dict.fromkeys(KEYS, 0))
    errors: list[tuple[float, float, Exception]] = field(default_factory=list)
    wrong: list[str] = field(default_factory=list)

    def took(self, key: str, counted: int, read: int) -> None:
        """A read from anywhere that follows an acknowledged increment sees it."""
        if read < counted:
            self.wrong.append(f"{key}: {counted} was acknowledged, {read} was read")
        self.done[key] += 1

    @contextmanager
    def noting(self) -> Iterator[None]:
        """Keep an error and when it was."""
        start = time.monotonic()
        try:
            yield
        except (redis.RedisError, *OF_THE_CLIENT) as error:
            self.errors.append((start, time.monotonic(), error))

    def wait_for_more(self) -> None:
        """Until every key has been counted some more times."""
        before = dict(self.done)
        wait_until(
            lambda: all(self.done[key] >= before[key] + 3 for key in KEYS),
            timeout_s=READY_S,
            what="keys of all groups are counted",
        )

    def check(self, cluster: Cluster) -> None:
        """Nothing stale, and no errors but while a node was out."""
        assert not self.wrong
        unexcused = [
            error
            for start, end, error in self.errors
            if not isinstance(error, OF_THE_CLIENT)
            and not any(node.was_out(start, end) for node in cluster.nodes)
        ]
        assert not unexcused


@contextmanager
def _running(
    cluster: Cluster, counts: Counts, stop: threading.Event, go: Callable[[], None]
) -> Iterator[Counts]:
    thread = threading.Thread(target=go)
    thread.start()
    try:
        yield counts
    finally:
        stop.set()
        thread.join()
    counts.check(cluster)


def counting(cluster: Cluster, seed: int, prefix: str) -> AbstractContextManager[Counts]:
    """A RedisCluster in a thread that increments and reads from replicas, until the block ends."""
    counts, stop = Counts(), threading.Event()

    def go() -> None:
        with RedisCluster(
            host=HOST,
            port=seed,
            load_balancing_strategy=LoadBalancingStrategy.ROUND_ROBIN,
            socket_timeout=20,
        ) as client:
            while not stop.is_set():
                for key in KEYS:
                    with counts.noting():
                        counted = client.incr(f"{prefix}:{key}")
                        counts.took(key, counted, int(client.get(f"{prefix}:{key}")))

    return _running(cluster, counts, stop, go)


def counting_async(
    cluster: Cluster, seed: int, prefix: str, *, at_once: int = len(KEYS), **options: Any
) -> AbstractContextManager[Counts]:
    """The same by the asyncio client, so many keys at once."""
    counts, stop = Counts(), threading.Event()

    async def one(client: Any, key: str, turn: asyncio.Semaphore) -> None:
        while not stop.is_set():
            async with turn:
                with counts.noting():
                    counted = await client.incr(f"{prefix}:{key}")
                    counts.took(key, counted, int(await client.get(f"{prefix}:{key}")))

    async def go() -> None:
        client = redis.asyncio.RedisCluster(
            host=HOST,
            port=seed,
            load_balancing_strategy=LoadBalancingStrategy.ROUND_ROBIN_REPLICAS,
            socket_timeout=20,
            **options,
        )
        await client.initialize()
        turn = asyncio.Semaphore(at_once)
        workers: list[Awaitable[None]] = [one(client, key, turn) for key in KEYS]
        await asyncio.gather(*workers)
        await client.aclose()

    return _running(cluster, counts, stop, lambda: asyncio.run(go()))
