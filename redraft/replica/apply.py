"""The state machine of a group, which turns committed entries into state changes and replies.

Applying an entry is a pure function of the state and the entry.  Time comes from the entry's clock and
randomness from its seed.  The time is never earlier than the time that imported slots had reached in their
previous group (`SlotOwnership.clock_ms`), or than that of an executed transaction.  Duplicate request batches
are detected by `sessions`.

Entries are applied exactly once and in order, and `applied_index` advances only after an entry has taken full
effect.  Each call applies a limited number of bytes, in whole entries, and never waits.

The index of the current entry is written to a file that survives a crash, so that the next start can detect a
crash loop (`crash_marker`).
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Iterable
from hashlib import blake2b
from itertools import accumulate
from math import inf
from typing import Final

import msgspec

from redraft.accel.scan import scan_args
from redraft.base.apply_format import CLOCK_AHEAD_MS_MAX, ENTRY_REPLIES_BYTES_MAX, TIMELINES_MAX, Local
from redraft.base.denial import denies_all
from redraft.base.limits import APPLY_SLICE_BYTES, REPLIES_BYTES_MAX
from redraft.base.long_reply import Reply
from redraft.base.plurals import counted
from redraft.commands import semantics
from redraft.commands.blocking.awaited_entries import Awaited, awaited_in
from redraft.commands.blocking.reserved_keys import RESERVED_MS_MAX, ReservedKeys
from redraft.commands.blocking.wait_conditions import WaitCondition, count_available, idle_since_ms
from redraft.commands.context import Context, Restored, Usage
from redraft.commands.gates import IMPORTS_BY_ONE_BASE, TIMELINES, WRITE_REPLY_LIMITS
from redraft.commands.transaction import Execute
from redraft.raft.entry import Entry, EntryKind
from redraft.raft.history import History, Timeline
from redraft.raft.log_view import LogView
from redraft.replica import tight_batches
from redraft.replica.crash_guard import UNGUARDED, RequestFilter, decode_amended
from redraft.replica.crash_marker import ENTRY, GROUP_BITS, Suspect
from redraft.replica.request import postpone_rest
from redraft.replica.request_batch import (
    PAYLOAD_HEADER,
    PayloadHeader,
    RequestBatch,
    decode_batches,
    decode_clock_offset,
    decode_clock_steps,
    decode_ended_sessions,
    decode_evicted,
    decode_header,
    decode_split,
    expired_keys_max,
)
from redraft.replica.sessions import ENDED, Sessions
from redraft.replica.state import change_streams, rewrites
from redraft.replica.state.change_recorder import ChangeRecorder
from redraft.replica.state.eviction import evict
from redraft.replica.state.execute import execute_batch
from redraft.replica.state.migration.migration_commands import restart_imports
from redraft.replica.state.splits import Action, apply_step
from redraft.replica.state.stored_reads import STAMP_REQUEST
from redraft.storage.engine.disk_engine import DiskEngine
from redraft.storage.engine.store_reader import NotCachedError
from redraft.storage.keyspace.budget import UNLIMITED
from redraft.storage.keyspace.expiry import expire_due
from redraft.storage.keyspace.keyspace import ExpiredKeyError, Keyspace
from redraft.storage.keyspace.observers import ChangeObserver
from redraft.storage.keyspace.slot_ownership import SlotOwnership, SplitPoint

log = logging.getLogger("redraft.replica")

_BATCHES = EntryKind.BATCHES

Select = Callable[[list[Entry]], Iterable[Entry]]
"""Yields the leading entries of a slice that may be applied.  It resumes after each has been applied."""
ROOM_LAG_MS: Final[Local] = 2000
"""How long the voters may take to measure and report what an entry has added to their disks."""
ROOM_STEP_MS: Final[Local] = 500
"""The entries of such a period share one item of `Applier.taken_room`."""


class BatchResult(msgspec.Struct, frozen=True, gc=False):
    """The replies to one request batch.  A large reply may be a `LongReply` instead of bytes."""

    origin: int
    incarnation: int
    sequence: int
    replies: list[Reply]


class Applier:
    """The state of one group on this node, and the log index it has reached."""

    __slots__ = (
        "_context",
        "_log",
        "_reader",
        "_reserved_until_ms",
        "applied_index",
        "clock_ms",
        "clock_offset_ms",
        "cluster_semantics",
        "disk",
        "evicted_keys",
        "executor",
        "guard",
        "is_waiting",
        "keyspace",
        "local_reads",
        "may_end_split",
        "read_memory",
        "reads",
        "rebased_index",
        "semantics",
        "sessions",
        "taken_room",
        "usage",
        "wants_digest",
        "writes",
    )

    def __init__(self, keyspace: Keyspace, log: LogView | None) -> None:
        self._log = log
        self.keyspace = keyspace
        self.disk = keyspace.engine if isinstance(keyspace.engine, DiskEngine) else None
        """The storage engine if it keeps the state on disk, or None for an in-memory engine."""
        self.sessions = Sessions()
        keyspace.transactions.has_ended = self.sessions.has_ended
        keyspace.transactions.session_awaiting = self.sessions.awaiting
        self.applied_index = 0
        self.clock_ms = 0
        self.clock_offset_ms = 0
        """The group's clock minus Unix time (`redraft.replica.group_clock`)."""
        self.rebased_index = 0
        """The last entry that has changed the clock's base since this state was loaded."""
        self.semantics = semantics.OLDEST
        """The newest semantics version of the entries applied so far (`redraft.commands.semantics`)."""
        self.cluster_semantics = semantics.OLDEST
        """The cluster's semantics version.  Reads need it because an idle group's version lags behind."""
        self.may_end_split: Callable[[int], bool] | None = None
        """Given a split's new group, returns whether this parent state may delete that group's slots.

        The slots must stay until the new group no longer needs them to build its first state.
        """
        self.is_waiting = False
        """Whether apply is paused, because a split can't end yet or the next entry keeps crashing.

        The code that removes the cause resets this flag.
        """
        self.taken_room: dict[int, int] = {}
        """The room that large writes have just taken, by the time at which the disks will show that."""
        self.wants_digest = False
        """Whether the last applied entry requested a state digest.  Starting the digest resets the flag."""
        self.guard = UNGUARDED
        self.executor: Execute | None = None
        """A function with which a tool that replays the log replaces `execute_batch` for ordinary batches."""
        self.evicted_keys = 0
        self.usage: Usage | None = None
        """This node's key access statistics (LRU or LFU), which read commands can report."""
        self.read_memory = UNLIMITED
        """The bytes of memory that one read may use.  This limit is local and not replicated."""
        self.reads = self.writes = 0
        """The numbers of read commands that this replica served and of logged commands that it applied."""
        self.local_reads = 0
        """How many of `reads` needed no message to another node."""
        self._context = Context(keyspace)
        self._reader = Context(keyspace)
        self._reserved_until_ms = 0.0
        """The group time at which key reservations stop blocking reads, unless a new entry replaces them."""

    def apply_slice(self, commit_index: int, bytes_max: int, select: Select = iter) -> list[BatchResult]:
        """Apply about `bytes_max` bytes of the entries after `applied_index`, up to `commit_index`."""
        assert self._log is not None
        first = self.applied_index + 1
        for index in self.guard.indexes:  # An entry that has crashed this node is applied on its own.
            if index == first:
                return self._apply_observed(self._log.slice(first, first + 1, 0)[0])
            if first < index <= commit_index:
                commit_index = index - 1
        return self.apply_entries(select(self._log.slice(first, commit_index + 1, bytes_max)))

    def _apply_observed(self, entry: Entry) -> list[BatchResult]:
        """Retry an entry that has crashed this node, or pause the replica if it has crashed too often."""
        guard = self.guard
        incident = guard.incident(entry.index)
        if incident.sets_aside:
            guard.set_aside, self.is_waiting = incident, True
            return []
        with guard.marker.observing(incident):
            results = self.apply_entries((entry,))
        guard.survived(incident)
        return results

    def apply_entries(self, entries: Iterable[Entry]) -> list[BatchResult]:
        """Apply the entries that follow `applied_index`, stopping after any that requests a digest."""
        results: list[BatchResult] = []
        guard = self.guard
        notes = guard.marker.words
        for entry in entries:
            assert entry.index == self.applied_index + 1, "entries are applied in order, once each"
            if entry.kind != _BATCHES and self._has_to_wait(entry):
                break
            self.keyspace.index = entry.index
            notes[ENTRY] = entry.index << GROUP_BITS | guard.group
            if entry.kind == _BATCHES and entry.index not in guard.indexes:
                self._apply_batches(entry.data, results)
            else:
                self._apply_rare(entry, results)
            if entry.term != self.keyspace.timelines[-1].term:
                self._begin_timeline(entry)
            if self.keyspace.changes is not None:
                self.keyspace.changes.end_change(entry.index)
            if self.keyspace.capture is not None:
                self._queue_changes(entry)
            self.keyspace.recent_writes.end_entry(entry.index, len(self.keyspace.slots))
            self.applied_index = entry.index
            self.keyspace.engine.commit(entry.index)
            if self.keyspace.digest_requested:
                self.keyspace.digest_requested, self.wants_digest = False, True
                break
        notes[ENTRY] = 0
        if notes[guard.applied_word] < self.applied_index:  # noqa: PLR1730 - saves a call
            notes[guard.applied_word] = self.applied_index
        return results

    def _queue_changes(self, entry: Entry) -> None:
        header = decode_header(entry.data) if entry.kind == _BATCHES else None
        if header is None and entry.kind == EntryKind.AMENDED:
            header = decode_header(decode_amended(entry.data)[1])
        memory, is_full = (
            (header.memory_bytes_max, denies_all(header.deny_oom)) if header else (UNLIMITED, False)
        )
        change_streams.end_entry(self.keyspace, self.clock_ms - self.clock_offset_ms, memory, is_full=is_full)

    @property
    def history(self) -> History:
        """The timelines of the entries applied so far."""
        return History(self.applied_index, self.keyspace.timelines)

    def _begin_timeline(self, entry: Entry) -> None:
        """Begin a timeline at an entry whose term has no random one yet.

        A leader from before the switch to release 0.5 has logged no TIMELINE, so the clock and the seed of
        its first payload after the switch take that role.
        """
        if entry.kind != EntryKind.TIMELINE and self.semantics < TIMELINES:
            return
        keyspace = self.keyspace
        data = decode_amended(entry.data)[1] if entry.kind == EntryKind.AMENDED else entry.data
        seed = b"%d %d %b" % (keyspace.timelines[-1].id, entry.index, data[: PAYLOAD_HEADER.size])
        number = int.from_bytes(blake2b(seed, digest_size=8).digest()) >> 1  # RESP's integers are signed.
        is_random = entry.kind not in (EntryKind.NOOP, EntryKind.CONFIGURATION)
        keyspace.timelines += (Timeline(entry.index, number, entry.term if is_random else 0),)
        # A split's child must inherit the same timelines whenever it is derived.
        if keyspace.ownership is None or not keyspace.ownership.outgoing:
            keyspace.timelines = keyspace.timelines[-TIMELINES_MAX:]

    def replay(self, entries: Iterable[Entry]) -> SlotOwnership | None:
        """Apply entries without a running node, and return the group's resulting slots and migrations."""
        for entry in entries:
            self.apply_entries([entry])
            self.keyspace.lazy_free()
        return self.keyspace.ownership

    def take_over(self, old: Applier) -> None:
        """Catch up with the applier that this reloaded applier replaces, and inherit its statistics."""
        self.guard = old.guard
        while self.applied_index < old.applied_index:
            self.apply_slice(old.applied_index, APPLY_SLICE_BYTES)
        self.wants_digest = False
        self.keyspace.transactions.releases = old.keyspace.transactions.releases
        self.inherit_statistics(old)

    def inherit_statistics(self, old: Applier) -> None:
        """Continue the counters of the applier that this one replaces, except the replicated ones."""
        self.reads, self.writes, self.evicted_keys = old.reads, old.writes, old.evicted_keys
        self.local_reads = old.local_reads
        self.keyspace.hits, self.keyspace.misses = old.keyspace.hits, old.keyspace.misses

    def close(self) -> None:
        """Detach the observers that refer back to a discarded state, so that its last user frees it."""
        self.keyspace.changes = self.keyspace.tracker = self.keyspace.capture = None

    def _apply_rare(self, entry: Entry, results: list[BatchResult]) -> None:
        if entry.kind == _BATCHES:
            self._apply_filtered(self.guard.incident(entry.index).skipped, entry.data, results)
        elif entry.kind == EntryKind.AMENDED:
            self._apply_filtered(*decode_amended(entry.data), results)
        elif entry.kind == EntryKind.EXPIRE:
            self._apply_expire(entry.data)
        elif entry.kind == EntryKind.EVICT:
            self._advance(decode_header(entry.data))
            self.evicted_keys += evict(self.keyspace, *decode_evicted(entry.data))
        elif entry.kind == EntryKind.END_SESSIONS:
            self._end_sessions(entry.data)
        elif entry.kind == EntryKind.CLOCK_OFFSET:
            self._apply_clock_offset(entry)
        elif entry.kind == EntryKind.SPLIT:
            self._apply_split(entry)

    def _apply_clock_offset(self, entry: Entry) -> None:
        self._advance(decode_header(entry.data))
        base_ms = self.clock_base_ms
        self.clock_offset_ms = decode_clock_offset(entry.data)
        self.keyspace.clock_steps_ms = decode_clock_steps(entry.data)
        if self.clock_base_ms != base_ms:
            self.rebased_index = entry.index
            if self.semantics >= IMPORTS_BY_ONE_BASE:  # Their expiry times were converted by the old base.
                restart_imports(self.keyspace)

    def _apply_filtered(self, skipped: Collection[int], payload: bytes, results: list[BatchResult]) -> None:
        crash_marker, inner = self.guard.marker, self.keyspace.interceptor
        self.keyspace.interceptor = RequestFilter(crash_marker, skipped, inner)
        self._apply_batches(payload, results)
        self.keyspace.interceptor = inner
        crash_marker.note_request(Suspect())

    @property
    def clock_base_ms(self) -> int:
        """The group's clock minus the steady time (`redraft.replica.group_clock`)."""
        return self.clock_offset_ms - self.keyspace.clock_steps_ms

    def begin_reads(self, clock_ms: int) -> int:
        """Return the time at which reads execute, given the leader's clock, and drop expired reservations."""
        ownership = self.keyspace.ownership
        if ownership is not None and ownership.clock_ms > clock_ms:
            clock_ms = ownership.clock_ms
        if self.keyspace.reserved is not None and clock_ms > self._reserved_until_ms:
            self.keyspace.reserve(None)
        return clock_ms

    def read(
        self,
        data: bytes,
        marks: list[tuple[int, int]],
        clock_ms: int,
        *,
        reply_bytes_max: int = REPLIES_BYTES_MAX,
        in_pieces: bool = False,
    ) -> list[Reply]:
        """Execute read commands on the applied state, and return their replies.

        Raises ExpiredKeyError if a command finds an expired key.  Once the replies exceed `reply_bytes_max`,
        the remaining commands get POSTPONED.  With `in_pieces`, a large reply may be a `LongReply`, which
        `has_long_replies` then reports.
        """
        context = self._context
        context.begin(
            now_ms=self.begin_reads(clock_ms),
            write=False,
            version=max(self.semantics, self.cluster_semantics),
            clock_offset_ms=self.clock_offset_ms,
            reply_bytes_max=reply_bytes_max,
            memory_bytes_max=self.read_memory,
        )
        self.keyspace.budget.begin_batch()
        context.usage, keyspace = self.usage, self.keyspace
        lookups = keyspace.hits, keyspace.misses
        if in_pieces:
            context.long_replies, context.allows_long_reads = 0, True
        try:
            replies = execute_batch(context, data, marks)
            self.reads += len(replies)
            return replies if context.reply_bytes_left >= 0 else postpone_rest(replies, marks)
        except (ExpiredKeyError, NotCachedError):
            keyspace.hits, keyspace.misses = lookups  # The retry will count these lookups again.
            raise
        finally:
            if context.bugs:
                self._log_bugs("a read")

    @property
    def has_long_replies(self) -> bool:
        """Whether the most recent batch of commands produced a `LongReply`."""
        return self._context.long_replies > 0

    @property
    def reply_bytes_left(self) -> int:
        """The unused part of the last read batch's reply size limit, or a negative number if exceeded."""
        return self._context.reply_bytes_left

    def count_available(self, slot: int, condition: WaitCondition) -> int:
        """Return how many blocked requests with this wait condition could be served by a key in `slot`."""
        return (
            0
            if slot in self.keyspace.foreign
            else count_available(self._context_without_expiry(slot), condition)
        )

    def report_restores(self, callback: Restored) -> None:
        """Call a function for each RESTORE that has IDLETIME or FREQ.  It must not change the keyspace."""
        self._context.on_restored = callback

    def awaited(self, slot: int, condition: WaitCondition) -> Awaited:
        """Return the entries that meet a condition on a stream in `slot`."""
        return awaited_in(self._context_without_expiry(slot), condition)

    def idle_since_ms(self, slot: int, condition: WaitCondition) -> float:
        """Return the group time since which a consumer group has had an idle pending entry, or infinity."""
        return (
            inf
            if slot in self.keyspace.foreign
            else idle_since_ms(self._context_without_expiry(slot), condition)
        )

    def _context_without_expiry(self, slot: int) -> Context:
        context, keyspace = self._context, self.keyspace
        # At time 0 no key has expired.  The woken request checks for expiry itself.
        context.begin(now_ms=0, write=False)
        context.slot = slot
        keyspace.now_ms = 0
        keyspace.writing = False
        return context

    def _apply_batches(self, payload: bytes, results: list[BatchResult]) -> None:
        header = decode_header(payload)
        self._advance(header)
        self.keyspace.settings = header.settings
        if header.reserved or self.keyspace.reserved is not None:
            self.keyspace.reserve(ReservedKeys(self._reader, header.reserved) if header.reserved else None)
            self._reserved_until_ms = self.clock_ms + RESERVED_MS_MAX
        context = self._context
        context.begin(
            now_ms=self.clock_ms,
            seed=header.seed,
            write=True,
            deny_oom=header.deny_oom,
            memory_bytes_max=header.memory_bytes_max,
            buffers_writes=header.on_disk,
            room_bytes=header.room_bytes,
            version=self.semantics,
            clock_offset_ms=self.clock_offset_ms,
        )
        is_stamp = True
        for batch in decode_batches(payload, header):
            if is_stamp and batch.commands and batch.commands != STAMP_REQUEST:
                is_stamp = False
            session = self.sessions.admit(batch)
            if session is None:
                continue
            if batch.registers and self.keyspace.transactions.votes:
                self.keyspace.transactions.end_origin(batch.origin, batch.incarnation)
            replies = session.replies.get(batch.sequence)
            if replies is None:
                replies = self._execute(batch)
                self.writes += len(replies)
                session.replies[batch.sequence] = replies
            results.append(BatchResult(batch.origin, batch.incarnation, batch.sequence, replies))
        self.clock_ms = context.now_ms
        if taken := header.room_bytes - context.room_bytes:
            self.taken_room = recent = self.unshown_room(self.clock_ms)
            shown_ms = self.clock_ms - self.clock_ms % ROOM_STEP_MS + ROOM_STEP_MS + ROOM_LAG_MS
            recent[shown_ms] = recent.get(shown_ms, 0) + taken
        if is_stamp:
            stamps, index = self.keyspace.stamps, self.keyspace.index
            self.keyspace.stamps = range(stamps.start if stamps.stop == index else index, index + 1)
        if context.bugs:
            self._log_bugs(f"entry {self.applied_index + 1}")

    def unshown_room(self, clock_ms: int) -> dict[int, int]:
        """Return the part of `taken_room` that the disks may not show yet."""
        return {shown_ms: size for shown_ms, size in self.taken_room.items() if shown_ms > clock_ms}

    def _execute(self, batch: RequestBatch) -> list[Reply]:
        """Execute a request batch of the current entry, and return one reply per command."""
        context = self._context
        if context.semantics < WRITE_REPLY_LIMITS:
            return execute_batch(context, batch.commands, batch.marks)
        whole = batch
        if context.room_bytes < rewrites.TIGHT_BYTES and self.keyspace.budget.buffers_writes:
            batch = tight_batches.fitting_part(context, whole)
            if batch is not whole and not batch.marks:
                return tight_batches.refuse_first(whole)
        context.reply_bytes_left, context.long_replies = ENTRY_REPLIES_BYTES_MAX, 0
        self.keyspace.budget.begin_batch()
        if batch.has_authors:
            replies = self._execute_by_author(batch, self.keyspace.changes or ChangeRecorder(self.keyspace))
        else:
            replies = (self.executor or execute_batch)(context, batch.commands, batch.marks)
        if context.reply_bytes_left < 0:
            replies = postpone_rest(replies, batch.marks)
        return replies if batch is whole else tight_batches.extended(replies, batch, whole)

    def _execute_by_author(self, batch: RequestBatch, changes: ChangeObserver) -> list[Reply]:
        """Execute a batch one connection at a time, to record which connection changed which keys."""
        (commands, spans), index = scan_args(batch.commands), self.keyspace.index
        word_counts = commands[2::3]
        ends = [0, *(spans[2 * words - 1] + 2 for words in accumulate(word_counts))]
        replies: list[Reply] = []
        changes.end_change(index)
        for position, (count, proto) in enumerate(batch.marks):
            data = batch.commands[ends[len(replies)] : ends[len(replies) + count]]
            replies += execute_batch(self._context, data, [(count, proto)])
            changes.end_change(index, (batch.origin, batch.incarnation, batch.sequence, position))
            if self._context.reply_bytes_left < 0:
                break
        return replies

    def _apply_expire(self, payload: bytes) -> None:
        self._advance(header := decode_header(payload))
        expire_due(self.keyspace, self.clock_ms, expired_keys_max(header))

    def _has_to_wait(self, entry: Entry) -> bool:
        if entry.kind == EntryKind.SPLIT and (step := decode_split(entry.data)).action is Action.END:
            self.is_waiting = self.may_end_split is not None and not self.may_end_split(step.child)
            return self.is_waiting
        return False

    def _apply_split(self, entry: Entry) -> None:
        self._advance(decode_header(entry.data))
        made = self.keyspace.collections_made
        point = SplitPoint(entry.index, entry.term, self.clock_ms, self.clock_offset_ms, self.semantics, made)
        apply_step(self.keyspace, decode_split(entry.data), point)

    def _advance(self, header: PayloadHeader) -> None:
        """Adopt an entry's clock and semantics version.  Neither ever decreases."""
        self.semantics = self.keyspace.semantics = max(self.semantics, header.version)
        clock_ms, ownership = header.clock_ms, self.keyspace.ownership
        if ownership is not None and ownership.clock_ms > clock_ms:
            clock_ms = ownership.clock_ms
        latest_ms = self.keyspace.transactions.latest_ms = clock_ms + CLOCK_AHEAD_MS_MAX
        assert latest_ms >= self.clock_ms, "only a transaction gets ahead of the leader's clock"
        self.clock_ms, self.keyspace.clock_offset_ms = max(clock_ms, self.clock_ms), self.clock_offset_ms

    def _end_sessions(self, payload: bytes) -> None:
        for origin in decode_ended_sessions(payload):
            self.sessions.end(origin)
            self.keyspace.transactions.end_origin(origin, ENDED)

    def _log_bugs(self, where: str) -> None:
        """Log unexpected exceptions from commands.  Every replica undid those commands and failed them."""
        bugs = self._context.bugs
        log.error(
            "%s of %s had an internal error, the first of which was:",
            counted(len(bugs), "command"),
            where,
            exc_info=bugs[0],
        )
        bugs.clear()
