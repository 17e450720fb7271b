"""Default redis-py clients that keep calling through one address, and check that each call counts once."""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count
from typing import Any

import redis

from tests.support.cluster.harness import READY_S, Node
from tests.support.cluster.wait import wait_until

STRETCH = 5
PAUSE_S = 0.05  # between the calls of one client, so that the clients leave CPU time to the nodes


def increment(client: redis.Redis, key: str, number: int) -> None:
    assert client.incr(key) == number


def pipeline(client: redis.Redis, key: str, number: int) -> None:
    assert client.pipeline(transaction=False).incr(key).incr(key).execute() == [2 * number - 1, 2 * number]


def watch(client: redis.Redis, key: str, number: int) -> None:
    with client.pipeline() as block:
        block.watch(key)
        assert int(block.get(key) or 0) == number - 1
        block.multi()
        assert block.incr(key).execute() == [number]


def lock(client: redis.Redis, key: str, _number: int) -> None:
    held = client.lock(key)
    assert held.acquire(blocking=False)
    held.release()


def queue(client: redis.Redis, key: str, number: int) -> None:
    client.lpush(key, number)
    assert client.brpop([key], 1) == (key.encode(), b"%d" % number)


KINDS = (increment, pipeline, watch, lock, queue)


class Calls:
    """A thread with a client of its own for each kind of call and each node."""

    def __init__(self, nodes: Sequence[Node], pool: ThreadPoolExecutor, options: dict[str, Any]) -> None:
        self.stop = threading.Event()
        self._done = {(kind.__name__, node.number): 0 for node in nodes for kind in KINDS}
        self.threads: list[Future[None]] = [
            pool.submit(self._call, kind, node, options) for node in nodes for kind in KINDS
        ]

    def _call(
        self, kind: Callable[[redis.Redis, str, int], None], node: Node, options: dict[str, Any]
    ) -> None:
        with redis.Redis(**{"host": node.host, "port": node.port, **options}) as client:
            for number in count(1):
                kind(client, f"{kind.__name__}:{node.number}", number)
                self._done[kind.__name__, node.number] = number
                if self.stop.wait(PAUSE_S):
                    return

    def work_a_stretch(self) -> None:
        """Wait until every client has made some more calls, or raise the failure of one."""
        before = dict(self._done)

        def reached() -> bool:
            for thread in filter(Future.done, self.threads):
                thread.result()
            return all(self._done[each] >= done + STRETCH for each, done in before.items())

        wait_until(reached, timeout_s=READY_S, what="all clients go on")

    def summary(self) -> str:
        totals: Counter[str] = Counter()
        for (kind, _node), done in self._done.items():
            totals[kind] += done
        return ", ".join(f"{done} x {kind}" for kind, done in totals.items())


@contextmanager
def calls_through(nodes: Sequence[Node], **options: Any) -> Iterator[Calls]:
    """Keep clients of these nodes busy during the block, and raise if one has met a fault."""
    with ThreadPoolExecutor(len(nodes) * len(KINDS)) as pool:
        calls = Calls(nodes, pool, options)
        try:
            calls.work_a_stretch()
            yield calls
        finally:
            calls.stop.set()
    for thread in calls.threads:
        thread.result()
