"""Queues of jobs on a cluster: what producers push, workers that wait for it get once.

A worker is a thread with one connection to one node.  Some wait by BRPOP at the queues of all groups at once,
some by BLMOVE, which takes a job from one list to another.  A job that a worker got is done; one whose reply
was lost with a connection is in the worker's hands, as with Redis, and counts as missing at most once.
`redraft.tools.consistency.queues` judges the pushes and pops.
"""

from __future__ import annotations

import math
import random
import time
from collections.abc import Callable

import redis

from redraft.tools.consistency.history import Outcome
from redraft.tools.consistency.queues import Pop, Push, find_violation
from tests.support.cluster.client_threads import Hand, stop_all
from tests.support.cluster.harness import Cluster, connect

QUEUES = [b"jobs:%d" % number for number in range(8)]
WAIT_S = 1.0
"""How long a worker waits for a job before it asks again."""
REST_S = 0.005
"""Between two jobs that a producer pushes: queues are empty now and then, so that workers wait."""


class Jobs:
    """A producer and three workers at each node; a context manager: they work inside it."""

    def __init__(self, cluster: Cluster, *, seed: int) -> None:
        self._cluster = cluster
        self.pushes: dict[bytes, Push] = {}
        self.pops: list[Pop] = []
        self.done: set[bytes] = set()
        self.waited: list[float] = []
        """Seconds from just before a push to its job's arrival."""
        chance = random.Random(seed)
        self.producers = [Hand(node, self._producer(chance.random()), REST_S) for node in cluster.nodes]
        self.workers = [
            Hand(node, make(chance.random()))
            for node in cluster.nodes
            for make in (self._taker, self._taker, self._mover)
        ]

    @property
    def hands(self) -> list[Hand]:
        """All threads."""
        return [*self.producers, *self.workers]

    def _producer(self, seed: float) -> Callable[[redis.Redis], None]:
        chance = random.Random(seed)

        def push(client: redis.Redis) -> None:
            job = f"{time.monotonic()}/{chance.getrandbits(64)}".encode()
            sent = self.pushes[job] = Push(chance.choice(QUEUES), time.monotonic())
            client.lpush(sent.key, job)
            sent.end, sent.outcome = time.monotonic(), Outcome.OK

        return push

    def _taker(self, seed: float) -> Callable[[redis.Redis], None]:
        chance = random.Random(seed)

        def take(client: redis.Redis) -> None:
            # in any order, or the last queue would wait while there is much to do
            pop = Pop(b"BRPOP", chance.sample(QUEUES, len(QUEUES)), time.monotonic())
            self.pops.append(pop)
            try:
                taken = client.brpop(pop.keys, timeout=WAIT_S)
            finally:
                pop.end = time.monotonic()
            self._finish(pop, taken and taken[1])

        return take

    def _mover(self, seed: float) -> Callable[[redis.Redis], None]:
        chance = random.Random(seed)

        def move(client: redis.Redis) -> None:
            queue = chance.choice(QUEUES)
            pop = Pop(b"BLMOVE", [queue], time.monotonic())
            job = client.blmove(queue, b"{%b}:done" % queue, WAIT_S, "RIGHT", "LEFT")
            pop.end = time.monotonic()
            self.pops.append(pop)  # one without a reply loses nothing: its job is in the other list
            self._finish(pop, job)

        return move

    def _finish(self, pop: Pop, job: str | None) -> None:
        pop.outcome = Outcome.OK
        if job is not None:
            pop.elements = [job.encode()]
            self.done.update(pop.elements)
            self.waited.append(pop.end - float(job.partition("/")[0]))

    def __enter__(self) -> Jobs:
        for hand in self.hands:
            hand.start()
        return self

    def __exit__(self, *exception: object) -> None:
        stop_all(self.producers)
        stop_all(self.workers)

    def judge(self) -> list[str]:
        """Return all that is wrong: jobs done twice, out of order, lost or made up, and errors."""
        pops = list(self.pops)
        with connect(next(node for node in self._cluster.nodes if node.living).port) as client:
            for queue in QUEUES:
                start, left, end = time.monotonic(), client.lrange(queue, 0, -1), time.monotonic()
                pops.append(Pop(b"LRANGE", [queue], start, end, Outcome.OK, left[::-1]))
                moved = set(client.lrange(b"{%b}:done" % queue, 0, -1)) - self.done
                pops += [Pop(b"BLMOVE", [queue], 0, math.inf, Outcome.OK, [job]) for job in moved]
        wrong = [str(violation)] if (violation := find_violation(self.pushes, pops)) else []
        # The checker grants an unanswered pop one job of each of its queues, but BRPOP takes one in all.
        pushed = {job for job, push in self.pushes.items() if push.outcome is Outcome.OK}
        missing = pushed - {job for pop in pops for job in pop.elements}
        if len(missing) > (unanswered := sum(pop.outcome is Outcome.UNKNOWN for pop in pops)):
            wrong.append(f"{len(missing)} jobs are missing, and only {unanswered} replies")
        return wrong + [error for hand in self.hands for error in hand.unexcused]

    def summary(self) -> dict[str, object]:
        """Figures for people."""
        waited = sorted(self.waited)
        return {
            "jobs": sum(push.outcome is Outcome.OK for push in self.pushes.values()),
            "jobs_done": len(self.done),
            "workers_broken": sum(worker.broken for worker in self.workers),
            "job_ms_median": round(1000 * waited[len(waited) // 2], 1) if waited else None,
            "job_ms_longest": round(1000 * waited[-1], 1) if waited else None,
        }
