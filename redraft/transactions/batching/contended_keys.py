"""Remembers the keys on which this node's transactions and scripts have conflicted with other clients.

Work on such keys goes to their leader (`redraft.transactions.requests.delegation`), where it alternates with
plain writes.  That ends the conflicts, so a key counts as contended while it stays in use, for up to a
minute.

A conflict doesn't tell which of a job's keys has caused it.  Keys that are used far less than the others are
therefore ignored, so that all jobs on a hot key choose the same leader.  Hot keys that jobs use together
share an *anchor*, the one in the lowest group, so that their jobs don't compete at different leaders.

A batch on hot keys commits as a whole, so a lost group can lock them all.  Hot keys therefore share batches
only if they have the same *reach*: the groups that their jobs have needed.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import partial
from itertools import repeat
from operator import itemgetter
from typing import Final

from redraft.accel.words import slots_of_keys
from redraft.node.runtime.scheduler import Scheduler

PERIOD_MS: Final = 500.0
"""A key is forgotten after it has been unused for one or two of these periods, unless it is busy."""
BUSY_USES: Final = 16
SHARING_CLIENTS: Final = 3
"""A key is hot if this many clients of one batch want it."""
EXPLAINED_SHARE: Final = 0.8
NOTABLE_SHARE: Final = 1 / 16
PERIODS_MAX: Final = 120
KEYS_MAX: Final = 4096
KEY_BYTES_MAX: Final = 1024
FEW_KEYS: Final = 16
"""Up to this many keys are counted faster one by one."""
REACH_GROUPS_MAX: Final = 3
"""Jobs that have needed more groups count as needing any."""
RARE_SHARE: Final = 1 / 7
"""A key is ignored if it has less than this share of another key's uses."""


def most_used(uses: Mapping[bytes, int]) -> list[bytes]:
    least = RARE_SHARE * max(uses.values(), default=0)
    return [key for key, count in uses.items() if count >= least]


def _explain(hot: Mapping[bytes, int], uses: Collection[tuple[object, bytes]]) -> bool:
    """Return whether hot keys divide most clients into sets that have none of these keys in common."""
    shared = sorted([each for each in uses if each[1] in hot], key=lambda each: (hot[each[1]], each[1]))
    hottest_of = dict(shared)
    links = {(key, hottest_of[client]) for client, key in shared}
    return min(len(hot) / len(links), len(hottest_of) / len(dict(uses))) >= EXPLAINED_SHARE


class ContendedKeys:
    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self.keys: dict[bytes, int] = {}
        """Maps each key to its recent uses, whose number is halved in every period."""
        self._used: set[bytes] = set()
        """The keys that were used in the current period."""
        self._anchors: dict[bytes, bytes] = {}
        self._reach: dict[bytes, frozenset[int] | None] = {}
        self._jobs = Counter[bytes]()
        """The number of jobs that have been queued with each key."""
        self.in_flight: dict[object, list[bytes]] = {}
        """The contended keys of each running batch, which are in use however long it takes."""

    def add(self, keys: Iterable[bytes]) -> None:
        """Mark keys as contended.  Each should occur as often as it was used."""
        was_empty, uses = not self.keys, Counter(keys)
        for key in most_used(uses):
            if len(key) <= KEY_BYTES_MAX and len(self.keys) < KEYS_MAX:
                self.keys.setdefault(key, uses[key])
                self._used.add(key)
        if was_empty and self.keys:
            self._scheduler.call_later(partial(self._end_period, 1), PERIOD_MS)

    def add_shared(self, uses: Iterable[tuple[object, bytes]], *, have_conflicted: bool = False) -> bool:
        """Mark the hot keys among a batch's (client, key) pairs, and return whether there are any.

        If the clients `have_conflicted`, the keys must explain that.
        """
        pairs = list(dict.fromkeys(uses))
        clients = Counter(map(itemgetter(1), pairs))
        hot = Counter({key: count for key, count in clients.items() if count >= SHARING_CLIENTS})
        if have_conflicted and hot and not _explain(hot, pairs):
            return False
        self.add(hot.elements())
        self._jobs.update({key: count for key, count in hot.items() if key in self.keys})
        return bool(hot)

    def among(self, keys: Iterable[bytes]) -> list[bytes]:
        """Return those of `keys` that are contended, and count them as used."""
        if not self.keys:
            return []
        uses, found = self.keys, {}
        named = list(filter(uses.__contains__, keys))
        for key, count in Counter(named).items() if len(named) > FEW_KEYS else zip(named, repeat(1)):
            found[key] = uses[key] = uses[key] + count
        hot = sorted(most_used(found) if len(found) > 1 else found)
        self._used.update(hot)
        return hot

    def _recurring(self, hot: list[bytes]) -> list[bytes]:
        return [key for key in hot if self._jobs[key] > 1]

    def with_anchors(self, hot: list[bytes]) -> list[bytes]:
        """Return the contended keys that choose a leader: those of several jobs and their anchors, if any."""
        recurring = self._recurring(hot) if self._jobs else []
        return sorted({*recurring, *map(self._anchors.get, recurring, recurring)}) or hot

    def link(self, hot: list[bytes], slot_map: Sequence[int]) -> int:
        """Give a job's contended keys a common anchor, and return its group.  The job's own keys get none."""
        self._jobs.update(hot)
        keys = self.with_anchors(hot)
        group, anchor = min(zip(map(slot_map.__getitem__, slots_of_keys(keys)), keys, strict=True))
        if len(keys) > 1:
            self._anchors.update(dict.fromkeys(self._recurring(keys), anchor))
        return group

    def reach(self, hot: list[bytes], groups: frozenset[int]) -> frozenset[int] | None:
        """Add a job's groups to the reach of its contended keys, and return it.  None means any group."""
        known = {self._reach.get(key, groups) for key in hot}
        joined = groups.union(*filter(None, known))
        reach = None if None in known or len(joined) > REACH_GROUPS_MAX else joined
        self._reach.update(dict.fromkeys(filter(self.keys.__contains__, hot), reach))
        return reach

    def stand_out(self, keys: Iterable[bytes]) -> bool:
        """Return whether any of these contended keys has a notable share of the uses of all."""
        return max(map(self.keys.__getitem__, keys), default=0) >= NOTABLE_SHARE * sum(self.keys.values())

    def _end_period(self, number: int) -> None:
        used, self._used = self._used.union(*self.in_flight.values()), set()
        self.keys = {key: count // 2 for key, count in self.keys.items() if key in used or count >= BUSY_USES}
        if number == PERIODS_MAX:
            self.keys.clear()
        self._jobs = Counter({key: count for key, count in self._jobs.items() if key in self.keys})
        self._reach = {key: each for key, each in self._reach.items() if key in self.keys}
        self._anchors = {
            key: each for key, each in self._anchors.items() if key in self.keys and each in self.keys
        }
        if self.keys:
            self._scheduler.call_later(partial(self._end_period, number + 1), PERIOD_MS)
