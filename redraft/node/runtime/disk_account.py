"""Computes a node's room and the size of its reserve from what it has measured.  Nothing here has an effect.

Deleting keys takes space before it frees any, and so does a restart.  The reserve has a part for each need:

    start       the first log segments, and opening the stores
    log         the entries that delete keys
    engine      the snapshot, or the checkpoints and compactions, that free the space

The *room* is the space that is left beyond these.  The log may take its part once it finds no other space,
and the engine borrows in the steps of `Lent`.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterable
from enum import IntEnum, auto
from typing import Final, NamedTuple

from redraft.storage.stores.disk_store import Usage

LOG_SEGMENTS: Final = 4
"""The space that the log needs, in segments.  The reserve holds what its files lack of that, but at least one
segment and at most two."""
LOG_SHARE: Final = 3
"""The entries may fill 1/LOG_SHARE of the room and the log's files, which hold as much garbage again."""
MARGIN_SHARE: Final = 8
"""A node is short with less room than 1/MARGIN_SHARE of a log segment, and until it has twice as much."""
STORES_PER_SEGMENT: Final = 16
"""A start needs its first two log segments, and the space of another to open this many stores."""
METADATA_SHARE: Final = 4
"""Even with empty memtables, the checkpoints may write 1/METADATA_SHARE of what a start needs."""
MEMTABLES_SHARE: Final = 64
"""The memtables may take 1/MEMTABLES_SHARE of the space, since a row can cost 40 times its size on disk."""
MEMTABLES_BYTES_MIN: Final = 2 << 20
REGROWTH_SEGMENTS: Final = 3
"""A shrunk snapshot may grow again by this many log segments before it is replaced, even on a short node."""
PLENTY_FACTOR: Final = 8
"""There is plenty of space if this many times the reserve is free."""
SLACK_SHARE: Final = 16
"""With plenty of space, the file is resized only if it is off by 1/SLACK_SHARE."""
GROWTH_BYTES_MAX: Final = 256 << 20
"""The most by which the file grows in one job, since some file systems have to write those blocks."""
STORE_WORKING_BYTES: Final = 256 << 20
"""About the most that a store adds to the reserve, however large it is."""
KEPT_BYTES_MAX: Final = 2 * STORE_WORKING_BYTES
"""The most working space that is added up over stores.  Their memtables share one limit."""
COMPACTIONS_MAX: Final = 2
"""The number of stores that a process compacts at the same time (`rocksdb_compaction`)."""


class Lent(IntEnum):
    """How much of the reserve the engine may use.  Another program may take whatever is released."""

    NOTHING = auto()
    CHECKPOINT = auto()
    """The engine's part without the share of the compactions."""
    ENGINE = auto()
    ALL = auto()
    """Also the log's part and a little of that for a start, because the engine's part was not enough."""
    COPY = auto()
    """Everything, for the copy of a store that will replace a larger file."""


class LogSpace(IntEnum):
    ENOUGH = auto()
    FULL = auto()
    """The log gets one segment."""
    BLOCKED = auto()
    """It stays full, as when it must store or copy an entry larger than a segment, and gets what it may."""


class Engines:
    """The sizes of all replicas' states.  One group at a time writes a snapshot or a checkpoint."""

    def __init__(
        self, snapshots: Iterable[tuple[int, int]], stores: Iterable[tuple[Usage, int]], segment_bytes: int
    ) -> None:
        """Take the sizes of each last and next snapshot, and each store's usage and unstored bytes."""
        self.live_bytes = self.snapshot_bytes = self._reusable_bytes = self._gap_bytes = 0
        self.has_stores = self.are_compacting = False
        growth = working = kept = 0
        compactions = [0] * COMPACTIONS_MAX
        for old, new in snapshots:
            growth += max(new - old, 0)
            working = max(working, min(old, new + REGROWTH_SEGMENTS * segment_bytes))
            self.snapshot_bytes += new
        for usage, unstored_bytes in stores:
            growth, working = growth + 2 * unstored_bytes, max(working, usage.working_bytes)
            if usage.keeps_working_bytes:
                kept += usage.working_bytes
            else:
                compactions.append(usage.working_bytes)
            self.has_stores = True
            self.live_bytes += usage.live_bytes
            self._reusable_bytes += usage.reusable_bytes
            self._gap_bytes += usage.gap_bytes
            self.are_compacting |= usage.is_compacting
        compactions = heapq.nlargest(COMPACTIONS_MAX, compactions)
        self.compaction_bytes = sum(compactions)
        """The part of `needed_bytes` that no checkpoint needs."""
        self.shared_bytes = compactions[-1] if self.compaction_bytes else working
        """The working space that a further replica would share with these."""
        self.needed_bytes = growth + max(working, self.compaction_bytes, min(kept, KEPT_BYTES_MAX))
        """The working space of all replicas, and the space for what is only in the log so far."""

    def credit(self, reserve_bytes: int) -> int:
        """Return the room within the stores, which new keys fill without taking space.

        New keys may belong elsewhere than the deleted ones did.  So gaps count only as their share of the
        stores, applied to the reserve, and all of this counts as at most half of the reserve.
        """
        share = reserve_bytes * self._gap_bytes // max(self.live_bytes + self._gap_bytes, 1)
        return min(self._reusable_bytes + min(share, self._gap_bytes), reserve_bytes // 2)


class Measures(NamedTuple):
    """What a node has found on its disk, in bytes."""

    held: int
    free: int
    log_files: int
    segment: int
    first_segment: int
    replicas: int
    engines: Engines
    written: int
    """The size of the unfinished snapshot file, which the reserve has paid for."""

    @property
    def log_surplus(self) -> int:
        """By how much the log's files exceed what it needs to go on by collecting its garbage."""
        return self.log_files - (LOG_SEGMENTS - 1) * self.segment


class Account(NamedTuple):
    """The parts of the reserve, and what follows from them, in bytes."""

    measures: Measures
    for_start: int
    for_log: int
    for_engine: int
    has_plenty: bool

    @classmethod
    def of(cls, measures: Measures) -> Account:
        segment, engines = measures.segment, measures.engines
        start = measures.first_segment * (2 + measures.replicas // STORES_PER_SEGMENT)
        log = min(max(LOG_SEGMENTS * segment - measures.log_files, segment), 2 * segment)
        has_plenty = measures.free > PLENTY_FACTOR * (start + log + engines.needed_bytes)
        engine = max(engines.needed_bytes - measures.written * (not has_plenty), 0)
        return cls(measures, start, log, engine + start // METADATA_SHARE * engines.has_stores, has_plenty)

    @property
    def reserve(self) -> int:
        return self.for_start + self.for_log + self.for_engine

    @property
    def space(self) -> int:
        return self.measures.held + self.measures.free

    @property
    def room(self) -> int:
        """The space beyond the reserve, which is negative if that is incomplete."""
        return self.space - self.reserve + self.measures.engines.credit(self.reserve)

    @property
    def log_bytes_max(self) -> int:
        return max((self.room + self.measures.log_files) // LOG_SHARE, self.measures.segment // 4)

    @property
    def memtable_bytes_max(self) -> int:
        # If all stores fit twice more, no checkpoint or compaction is too large.
        beyond = (self.space - 2 * self.measures.engines.live_bytes) // 4
        return max(self.space // MEMTABLES_SHARE, beyond, MEMTABLES_BYTES_MIN)

    def part(self, lent: Lent) -> int:
        """Return how much of the engine's part goes with a step of lending."""
        if lent is Lent.CHECKPOINT:
            return max(self.for_engine - self.measures.engines.compaction_bytes, 0)
        return self.for_engine if lent > Lent.CHECKPOINT else 0


class Plan(NamedTuple):
    file_bytes: int | None
    """The new size of the reserve file, or None to leave it alone."""
    shielded_bytes: int
    """The free space that the log must leave to the engine."""


def plan(account: Account, lent: Lent, log: LogSpace, *, needs_deletions: bool) -> Plan:
    """Divide the space between the file, the engine and the log.

    The log stops before the engine loses the means to compact it, unless the node `needs_deletions`.
    """
    measures, segment = account.measures, account.measures.segment
    lent_bytes, spared = account.part(lent), 0 if needs_deletions else account.for_engine
    frees_segment = log > LogSpace.ENOUGH or lent >= Lent.ALL
    # Long values don't fit scattered free pages.  What they take instead must not be missed by deletions,
    # but enough stays for the copy of an emptied store.
    credit = measures.engines.credit(account.reserve)
    for_start = max(account.for_start - credit, account.for_start // METADATA_SHARE)
    kept = for_start + account.for_log * (not frees_segment) + max(spared - lent_bytes, 0)
    # A user's quota makes writes fail although there seems to be space.
    may_have_quota = measures.free > account.reserve and (lent > Lent.NOTHING or frees_segment)
    usable = measures.held if may_have_quota else account.space
    # A segment takes a little more than its size, and the file isn't resized for a small difference.
    for_segment = (segment + segment // MARGIN_SHARE) * frees_segment
    # Room that consists of free pages is no help to the small files that the node writes.
    for_files = min(credit, segment // METADATA_SHARE)
    wanted = 0 if log is LogSpace.BLOCKED else usable - lent_bytes - for_segment - for_files
    size = min(max(wanted, min(measures.held, kept)), account.reserve)
    if lent >= Lent.ALL:  # The log may have taken all the rest, and even an empty snapshot needs a block.
        size = min(size, for_start - for_start // MARGIN_SHARE) if lent is Lent.ALL else 0
    slack = account.reserve // SLACK_SHARE if account.has_plenty else segment // MARGIN_SHARE // 4
    # How much of its part a store has used is unknown, so a log that lacks its own may take it.
    shields = lent > Lent.NOTHING and (not measures.engines.has_stores or measures.log_surplus > 0)
    return Plan(
        min(size, measures.held + GROWTH_BYTES_MAX) if abs(size - measures.held) > slack else None,
        min(spared, lent_bytes) + segment * (lent >= Lent.ALL) if shields else 0,
    )
