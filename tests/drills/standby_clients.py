"""The clients of the standby drill: tellers move money on the primary, and auditors add it up on the standby.

Each transfer also increments its teller's counter.  An auditor reads the counters with the accounts, so it
knows the oldest acknowledged transfer that the standby lacks.  A teller that gets a count for the second time
knows that a promotion has lost transfers.
"""

from __future__ import annotations

import random
import threading
import time
from bisect import bisect_right
from collections import Counter
from collections.abc import Sequence
from typing import NamedTuple

import redis

from tests.support.cluster.harness import Node, connect

ACCOUNTS = [f"account:{number}" for number in range(100)]
COUNTERS = [f"transfers:{number}" for number in range(3)]
PAID_IN = 1000
PAUSE_S = 0.02
"""A client waits this long between two requests."""
TIMEOUT_S = 2.0


class Transfer(NamedTuple):
    number: int
    acknowledged_at: float


class Client(threading.Thread):
    """Repeats `work` at one of `nodes`, and tries the next one after an error.  It is a context manager."""

    def __init__(self, nodes: Sequence[Node], first: int) -> None:
        super().__init__(daemon=True)
        self.nodes = nodes
        self.errors = Counter[str]()
        self._turn = first
        self._ending = threading.Event()
        self._failure: Exception | None = None

    def __enter__(self) -> None:
        self.start()

    def __exit__(self, *_: object) -> None:
        self._ending.set()
        self.join()
        self.check()

    def check(self) -> None:
        if self._failure:
            raise self._failure

    def run(self) -> None:
        while not self._ending.is_set():
            nodes = self.nodes
            node = nodes[self._turn % len(nodes)]
            try:
                with connect(node.port, host=node.host, timeout_s=TIMEOUT_S) as client:
                    while not self._ending.wait(PAUSE_S) and nodes is self.nodes:
                        self.work(client)
            except redis.RedisError as error:
                self.errors[type(error).__name__] += 1
                self._turn += 1
            except Exception as failure:  # noqa: BLE001 - `check` raises it in the drill's thread
                self._failure = failure
                return

    def work(self, client: redis.Redis) -> None:
        raise NotImplementedError


class Teller(Client):
    def __init__(self, nodes: Sequence[Node], number: int, seed: int) -> None:
        super().__init__(nodes, number)
        self._counter, self._chance = COUNTERS[number], random.Random(f"{seed}:{number}")
        self.kept: list[Transfer] = []
        self.lost: list[Transfer] = []

    def work(self, client: redis.Redis) -> None:
        source, target = self._chance.sample(ACCOUNTS, 2)
        amount = self._chance.randint(1, PAID_IN)
        *_, number = (
            client.pipeline().decrby(source, amount).incrby(target, amount).incr(self._counter).execute()
        )
        while self.kept and self.kept[-1].number >= number:
            self.lost.append(self.kept.pop())
        self.kept.append(Transfer(number, time.monotonic()))

    def first_after(self, number: int) -> list[Transfer]:
        """Return the next acknowledged transfer, if there is one."""
        at = bisect_right(self.kept, number, key=lambda each: each.number)
        return self.kept[at : at + 1]


class Auditor(Client):
    def __init__(self, nodes: Sequence[Node], first: int, tellers: Sequence[Teller]) -> None:
        super().__init__(nodes, first)
        self._tellers = tellers
        self.counts = [0] * len(COUNTERS)
        self.lags_s: list[float] = []

    def work(self, client: redis.Redis) -> None:
        began = time.monotonic()
        values = [int(value or 0) for value in client.mget(COUNTERS + ACCOUNTS)]
        counts, total = values[: len(COUNTERS)], sum(values[len(COUNTERS) :])
        assert total == len(ACCOUNTS) * PAID_IN, f"the standby's total is {total} after {counts} transfers"
        assert all(map(int.__ge__, counts, self.counts)), f"the standby went from {self.counts} to {counts}"
        self.counts = counts
        missing = [each for found in map(Teller.first_after, self._tellers, counts) for each in found]
        self.lags_s.append(began - min([began, *(each.acknowledged_at for each in missing)]))
