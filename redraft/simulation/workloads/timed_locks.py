"""Clients that compete for expiring locks, which must last their time by the simulator's true clock.

The calls and their check are those of `redraft verify`.
"""

from __future__ import annotations

import random
from collections import Counter

from redraft.accel.scan import key_slot
from redraft.commands.reply import NIL
from redraft.simulation.checkers.true_time import TrueTime
from redraft.simulation.workloads.clients import Pipeline, outcome_of
from redraft.simulation.workloads.single_commands import tags_of_group
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.violations import Checker
from redraft.tools.verify.calls import Call
from redraft.tools.verify.locks import Locks, is_grant

LIVES_MS = (500, 1500, 4000)
SECOND = 1000 * MS


class TimedLocks:
    def __init__(self, cluster: Cluster, rng: random.Random, true_time: TrueTime) -> None:
        self._cluster, self._rng, self._true_time = cluster, rng, true_time
        self._locks: list[Locks] = []
        self._calls: list[Call] = []
        self._mean_us = 0
        self.counts = Counter[str]()

    @property
    def names(self) -> list[bytes]:
        """The keys of the locks, once the workload has started."""
        return [key.encode() for each in self._locks for key in each.keys]

    def start(self, *, mean_ms: int) -> None:
        """Start sending random requests, `mean_ms` apart on average."""
        tags = [tags_of_group(self._cluster, group.group_id)[0] for group in self._cluster.map.groups]
        self._locks, self._mean_us = [Locks(tag.decode(), LIVES_MS) for tag in tags], mean_ms * MS
        self._act()

    def stop(self) -> None:
        self._mean_us = 0

    def _act(self) -> None:
        rng, events = self._rng, self._cluster.events
        if not self._mean_us:
            return
        events.after(int(rng.expovariate(1 / self._mean_us)) + 1, self._act)
        if not self._cluster.processes:
            return
        process, call = rng.choice(self._cluster.processes), rng.choice(self._locks).next_call(rng)
        call.start, words = events.now_us / SECOND, [word.encode() for word in call.commands[0]]

        def answered(replies: list[bytes]) -> None:
            (reply,) = replies
            call.end = (events.now_us + process.machine.clock.ahead_us) / SECOND
            call.start -= (
                self._cluster.frozen_ms / 1000
            )  # A lock that follows a freeze may end that much early.
            call.outcome = outcome_of(reply)
            if call.is_ok and self._true_time.protects_locks:
                call.replies = [None if reply in NIL else reply.split()[-1].decode()]
                self._calls.append(call)
                self.counts["timed_lock"] += is_grant(call)

        group, unchecked = process.node.topology.group_of_slot[key_slot(words[1])], (words, lambda _: None)
        process.submit(
            Pipeline(group, [unchecked], write=call.is_write, on_replies=answered, submit_rest=process.submit)
        )

    def check(self) -> None:
        """Check that no lock has ended early."""
        for each in self._locks:
            found = each.check(self._calls)
            Checker.TIME_TO_LIVE.require(found is None, str(found))
