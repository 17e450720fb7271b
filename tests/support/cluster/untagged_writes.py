"""Clients that write several keys without hash tags, and a check that each write is whole or absent."""

from __future__ import annotations

import itertools
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import NamedTuple

import redis

from tests.support.cluster.harness import Node, connect
from tests.support.cluster.wait import wait_until

JOB = "redis.call('incr', ARGV[1]) redis.call('incr', ARGV[2]) return redis.call('rpush', KEYS[1], ARGV[1])"
KINDS = {
    "MSET": lambda client, _queue, a, b: client.mset({a: 1, b: 1}),
    "MULTI": lambda client, _queue, a, b: client.pipeline().incr(a).incr(b).execute(),
    "job by MULTI": lambda client, queue, a, b: client.pipeline().incr(a).incr(b).rpush(queue, a).execute(),
    "job by script": lambda client, queue, a, b: client.eval(JOB, 1, queue, a, b),
}
RETRY_S = 0.1


class Write(NamedTuple):
    kind: str
    keys: tuple[str, str]
    node: Node
    error: redis.RedisError | None


class UntaggedWrites(ExitStack):
    """Each node has a client of each kind, with fresh keys that pass `may_use`.  The jobs share a queue."""

    def __init__(self, nodes, prefix, may_use=bool):
        super().__init__()
        self._prefix, self._may_use, self._ending = prefix, may_use, threading.Event()
        self._queue = next(self._keys("queue"))
        self.writes: list[Write] = []
        pool = self.enter_context(ThreadPoolExecutor(len(nodes) * len(KINDS)))
        for node, kind in itertools.product(nodes, KINDS):
            self.callback(pool.submit(self._run, node, kind).result)
        self.callback(self._ending.set)

    def _keys(self, name):
        return filter(self._may_use, (f"{self._prefix}:{name}:{number}" for number in itertools.count()))

    def _run(self, node, kind):
        keys = self._keys(f"{node.number}:{kind}")
        with connect(node.port, timeout_s=30) as client:
            while not self._ending.is_set():
                own, error = (next(keys), next(keys)), None
                try:
                    KINDS[kind](client, self._queue, *own)
                except redis.RedisError as failure:
                    error = failure
                    self._ending.wait(RETRY_S)
                self.writes.append(Write(kind, own, node, error))

    @property
    def errors(self):
        """The error replies by kind of write.  A connection to a node that is down gets none."""
        failed = (each for each in self.writes if not isinstance(each.error, redis.ConnectionError | None))
        return Counter((each.kind, str(each.error)) for each in failed)

    def progress(self, count):
        """Wait until each kind of write has succeeded this many more times."""
        first, wanted = len(self.writes), Counter(dict.fromkeys(KINDS, count))
        wait_until(
            lambda: Counter(each.kind for each in self.writes[first:] if each.error is None) >= wanted,
            timeout_s=60,
            what=f"{count} more writes of each kind",
        )

    def check(self, node):
        """Assert that every write took effect at most once, and as its reply says."""
        with connect(node.port, timeout_s=30, decode_responses=True) as client:
            wait_until(client.dbsize, timeout_s=30, what="no key is locked", expected=(redis.RedisError,))
            queued, keys = (
                Counter(client.lrange(self._queue, 0, -1)),
                [k for w in self.writes for k in w.keys],
            )
            values = dict(zip(keys, client.mget(keys), strict=True))
        for each in self.writes:
            effects = {int(values[key] or 0) for key in each.keys}
            effects |= {queued[each.keys[0]]} if each.kind.startswith("job") else set()
            is_refused = any(text in str(each.error).lower() for text in ("not executed", "maxmemory"))
            assert effects in ([{1}] if each.error is None else [{0}] if is_refused else [{0}, {1}]), each
