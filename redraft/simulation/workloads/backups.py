"""A client that requests backup instants: the log index in each group up to which a backup replays.

An instant must include every entry that was committed before the request, and no partial transaction.
"""

from __future__ import annotations

import random
import re
from collections import Counter, defaultdict

from redraft.simulation.checkers.atomic_commit import AtomicCommit
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.machine import Process
from redraft.simulation.world.server import items_of
from redraft.simulation.world.violations import Checker

_COMMIT = re.compile(rb"\r\nCOMMIT\r\n\$\d+\r\n([\d.]+)\r\n")
"""A pattern that finds a transaction's COMMIT step in a log entry, and captures the transaction's id."""


class Backups:
    def __init__(self, cluster: Cluster, rng: random.Random, commits: AtomicCommit) -> None:
        self.counts = Counter[str]()
        self.unanswered = 0
        self._cluster = cluster
        self._rng = rng
        self._commits = commits
        self._active = False
        self._instants: list[dict[int, int]] = []
        """The backup instants received so far, each a map from group to log index."""

    def start(self, mean_ms: int) -> None:
        """Request backup instants at random intervals, with at most one request in flight."""

        def ask() -> None:
            if self._active:
                self._cluster.events.after(self._rng.randrange(2 * mean_ms * MS), ask)
                if not self.unanswered and (alive := self._cluster.processes):
                    self.take_instant(self._rng.choice(alive))

        self._active = True
        ask()

    def stop(self) -> None:
        self._active = False

    def take_instant(self, process: Process) -> None:
        """Request a backup instant from a node, and check that it includes all committed entries."""
        committed = {group: len(terms) for group, terms in self._cluster.invariants.committed.items()}

        def answered(replies: list[bytes] | None) -> None:
            self.unanswered -= 1
            if replies is None or replies[0].startswith(b"-"):
                return
            pairs = map(items_of, items_of(items_of(replies[0])[2]))
            instant = {int(group[1:]): int(index[1:]) for group, index in pairs}
            Checker.BACKUPS.require(
                all(index >= committed.get(group, 0) for group, index in instant.items()),
                f"the instant {instant} lacks entries that were committed before: {committed}",
            )
            self._instants.append(instant)
            self.counts["backup_instant"] += 1

        self.unanswered += 1
        process.server.call([[b"REDRAFT", b"BACKUP-INSTANT"]], answered)

    def check(self) -> None:
        """Raise ViolationError if a backup instant includes a transaction in only some of its groups."""
        executed = defaultdict[bytes, dict[int, int]](dict)
        for group in {group for instant in self._instants for group in instant}:
            for entry in self._cluster.invariants.committed_entries(group):
                for name in _COMMIT.findall(entry.data):
                    executed[name].setdefault(group, entry.index)
        for (
            mixed_id,
            mixed,
        ) in self._commits.mixed.items():  # Each of their writes is a transaction of its own.
            executed.pop(mixed_id.encode(), None)
            for group, writes in mixed.executed.items():
                for write, index in writes.items():
                    executed[b"%b/%d" % (mixed_id.encode(), write)][group] = index
        for instant in self._instants:
            for name, indexes in executed.items():
                if len({index <= instant[group] for group, index in indexes.items() if group in instant}) > 1:
                    Checker.BACKUPS.require(
                        False, f"the instant {instant} has half of transaction {name.decode()} at {indexes}"
                    )
