"""Holds what each node's listener gets from the change feed against the keys that the entries have changed.

A node that listens is *owed* the keys of every new entry.  They are those that `changed_keys` has found, and
those that the first replica to apply the entry has recorded.  A warning that changes may be lost *excuses*
the keys that are owed at that moment, because the listener then forgets all that it has read.

- The changes of a group arrive in order, and those of an entry only once.
- When a report reaches an entry, the entry's keys have arrived or are excused.  If they are skipped in the
  middle of a group's reports, any subscribers are told of a gap.
- A node with tracking clients answers a write only when its entry's keys have arrived or are excused.
- Once the faults have ended, a node that asks for the changes gets them all.
"""

from __future__ import annotations

import random
from collections import Counter, defaultdict, deque
from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass
from functools import partial

from redraft.base.changes import KeyChange
from redraft.node.keys.change_feed import ChangeFeed
from redraft.node.transport.keyspace_messages import KeysChanged
from redraft.replica.apply import Applier
from redraft.replica.request import Authorship
from redraft.replica.state.change_recorder import ChangeRecorder
from redraft.simulation.checkers.changed_keys import ChangedKeys
from redraft.simulation.checkers.writes import Batch, Writes
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.patching import replaced, wrapped
from redraft.simulation.world.violations import Checker, ViolationError

SWITCH_MS = 200
"""The longest time until another node starts or stops asking for changes."""
DELIVERED_MS = 3000


@dataclass(slots=True)
class _Owed:
    index: int
    keys: set[bytes]
    warnings: int
    """The number of warnings that the listener had got before the entry."""


class _Listener:
    """Takes the place of a node's listener, and passes everything on to that if there is one."""

    def __init__(self, feed: ChangeFeed) -> None:
        self._feed, self._inner, feed.listener = feed, feed.listener, self
        self.owed = defaultdict[int, deque[_Owed]](deque)
        self.arrived: list[KeyChange] = []
        self.last_indexes = Counter[int]()
        self.warnings = self.last_unsubscribed = 0
        """The number of warnings, and that of the last one while the node had no subscribers."""

    def changed(self, group: int, change: KeyChange, author: Authorship) -> None:
        self.arrived.append(change)
        if self._inner is not None:
            self._inner.changed(group, change, author)

    def missed(self, keys: list[bytes]) -> None:
        if self._inner is not None:
            self._inner.missed(keys)

    def lost(self) -> None:
        self.warnings += 1
        if not self._feed._is_subscribed:
            self.last_unsubscribed = self.warnings
        if self._inner is not None:
            self._inner.lost()

    def unexcused(self, group: int) -> list[_Owed]:
        """Return the entries of a group whose keys have neither arrived nor been excused."""
        return [each for each in self.owed[group] if each.warnings == self.warnings]


class ChangeFeeds:
    def __init__(self, cluster: Cluster, changed: ChangedKeys, writes: Writes) -> None:
        self._cluster, self._is_switching = cluster, False
        changed.observers.append(self._applied)
        writes.on_answer.append(self._answered)

    def watching(self) -> AbstractContextManager[None]:
        return wrapped(ChangeFeed, on_changes=self._on_changes)

    def start(self, rng: random.Random) -> None:
        """Have nodes without a front end start and stop asking for changes, as their clients would."""

        def switch() -> None:
            if not self._is_switching:
                return
            if self._cluster.processes:
                process = rng.choice(self._cluster.processes)
                feed, is_on = process.node.change_feed, rng.random() < 0.7
                _listener_of(feed)
                process.run_in_turn(
                    rng.choice((partial(feed.set_tracking, on=is_on), partial(feed.set_subscribed, is_on)))
                )
            self._cluster.events.after(rng.randrange(SWITCH_MS * MS), switch)

        self._is_switching = True
        switch()

    def _applied(self, group: int, applier: Applier, changed: set[bytes]) -> None:
        index, recorder = applier.applied_index, applier.keyspace.changes
        recorded = recorder.recorded if isinstance(recorder, ChangeRecorder) else ()
        keys = changed.union(*(each.keys or () for each in recorded if each.index == index))
        for process in self._cluster.processes if keys else ():
            feed = process.node.change_feed if hasattr(process, "node") else None  # It may still be starting.
            if feed is not None and feed.is_listening and feed.listener is not None:
                listener = _listener_of(feed)
                listener.owed[group].append(_Owed(index, keys, listener.warnings))

    def _on_changes(
        self, handle: Callable[..., None], feed: ChangeFeed, peer: int, of: int, report: KeysChanged
    ) -> None:
        if not feed.is_listening or feed.listener is None:
            handle(feed, peer, of, report)
            return
        listener, group, on_gap, gaps = _listener_of(feed), report.group, feed.on_gap, list[None]()
        is_continued, listener.arrived = group in feed._heard, []
        with replaced(feed, on_gap=lambda: gaps.append(on_gap())):
            handle(feed, peer, of, report)
        who, owed = f"node {feed._context.node_id} in group {group}", listener.owed[group]
        if indexes := [each.index for each in listener.arrived]:
            is_next = listener.last_indexes[group] < indexes[0] and indexes == sorted(indexes)
            Checker.CACHES.require(is_next, f"{who} gets the entries {indexes} again or out of order")
            listener.last_indexes[group] = indexes[-1]
        while owed and owed[0].index <= report.through:
            entry = owed.popleft()
            parts = [each.keys for each in listener.arrived if each.index == entry.index]
            if None not in parts and (missing := entry.keys.difference(*filter(None, parts))):
                is_excused = entry.warnings < listener.warnings and (gaps or not is_continued)
                is_excused = is_excused or entry.warnings < listener.last_unsubscribed
                Checker.CACHES.require(
                    bool(is_excused), f"{who} misses {sorted(missing)} of entry {entry.index}"
                )

    def _answered(self, batch: Batch) -> None:
        cluster, group = self._cluster, batch.group
        feed = cluster.running.node.change_feed if cluster.running is not None else None
        if feed is not None and feed._is_tracking:
            for owed in _listener_of(feed).unexcused(group):
                batch.require(owed.index != batch.index, f"is answered before the change {owed}")

    def settle(self) -> None:
        """Wait until the nodes that ask for changes have all those that they are owed now."""
        self._is_switching = False
        # Without keyspace notifications, a node that has only subscribers doesn't listen.
        feeds = [feed for each in self._cluster.processes if (feed := each.node.change_feed).is_listening]
        listeners = [_listener_of(feed) for feed in feeds if feed._is_tracking or feed._is_subscribed]
        due = [
            (each, group, owed) for each in listeners for group in each.owed for owed in each.unexcused(group)
        ]

        def undelivered() -> list[_Owed]:
            return [owed for each, group, owed in due if owed in each.unexcused(group)]

        if undelivered() and not self._cluster.events.run(
            DELIVERED_MS * MS, lambda: not undelivered(), every_us=20 * MS
        ):
            raise ViolationError(Checker.CACHES, f"the change feed never delivers {undelivered()}")


def _listener_of(feed: ChangeFeed) -> _Listener:
    return feed.listener if isinstance(feed.listener, _Listener) else _Listener(feed)
