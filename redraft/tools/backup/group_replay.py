"""Replays one group outside any node: loads its snapshot and applies entries with the replicas' own code."""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Iterator, Set
from functools import partial
from typing import Final

from redraft.accel.loading import ExpiryRule
from redraft.accel.payload import encode_string
from redraft.base.apply_format import CLOCK_AHEAD_MS_MAX
from redraft.base.databases import STANDBY_KEY, database_of, name_of
from redraft.base.long_reply import whole
from redraft.base.resp import encode_request
from redraft.commands.context import Context
from redraft.commands.generic.dump_restore import exact_payload_of
from redraft.commands.rdb.payload import add_footer
from redraft.commands.strings.uploads import is_stored_upload
from redraft.raft.entry import Entry, EntryKind
from redraft.raft.history import Position
from redraft.replica.apply import Applier
from redraft.replica.request_batch import decode_clock_offset, decode_header
from redraft.replica.snapshot_conversion import chunks_of_slot, load_snapshot
from redraft.replica.state.execute import execute_batch
from redraft.storage.engine.interface import Chunk
from redraft.storage.engine.value_record import (
    LONG_STRING,
    STRINGS,
    body_of,
    collection_id,
    deadline_of,
    letters_of,
    payload,
    shifted,
)
from redraft.storage.keyspace import loading
from redraft.storage.keyspace.budget import RequestBudget
from redraft.storage.keyspace.group_votes import Phase, TransactionId, Vote
from redraft.storage.snapshot.format import Item
from redraft.tools.backup.log_footprint import LogFootprint
from redraft.tools.backup.stored_keys import collection_commands, encode_small_keys
from redraft.tools.transfer.records import EncodedKeys, KeyRecord, Loadable

_WITHOUT_CLOCK: Final = (EntryKind.NOOP, EntryKind.TIMELINE, EntryKind.CONFIGURATION)
READ_KEYS_MAX: Final = 1000
READ_BYTES_MAX: Final = 256 << 10
"""The limits on the records that are read from the engine and encoded together."""


class GroupReplay:
    """A group's state machine, and the log entries that it has yet to apply."""

    def __init__(self, applier: Applier) -> None:
        self.applier = applier
        self.keyspace = applier.keyspace
        self._entries: Iterator[Entry] = iter(())
        self._next: Entry | None = None

    def load(self, items: Iterable[Item]) -> None:
        """Load a snapshot into the empty state machine."""
        load_snapshot(self.applier, items)

    def load_used(
        self, chunks: Callable[[Container[int]], Iterable[Chunk]], footprint: LogFootprint, slots: Set[int]
    ) -> Iterator[Chunk]:
        """Load the keys that a log uses, after the rest of a snapshot.  Yield the others that are in `slots`.

        `chunks` reads the snapshot's keys of some slots.  The keyspace can then apply no other entries.
        What it serves doesn't depend on `slots`, so the log has the same effects for every caller.
        """
        keyspace, used_ids, hidden_ids = self.keyspace, set[tuple[int, int]](), set[tuple[int, int]]()
        passed = set() if footprint.is_total else set(keyspace.served)
        for chunk in chunks({*slots, *footprint.slots}):
            if chunk.slot not in passed or (chunk.slot, chunk.id) in used_ids:
                loading.load_chunk(keyspace, chunk)
                continue
            rest = chunk
            if not chunk.id and (named := footprint.used_among(chunk.keys)):
                used, rest = _divided(chunk, named)
                loading.load_chunk(keyspace, used)
                used_ids.update(_collections(used))
            if not chunk.id and (names := _hidden(rest)):
                hidden, rest = _divided(rest, names)
                hidden_ids.update(_collections(hidden))
            if rest.keys and chunk.slot in slots and (chunk.slot, chunk.id) not in hidden_ids:
                yield rest
        keyspace.engine.finish_load()

    def encode_small(self, chunk: Chunk, footprint: LogFootprint, unix_ms: int) -> list[EncodedKeys]:
        """Return the small keys of an unused chunk that outlast `unix_ms`, and load the rest of it."""
        if chunk.id:
            loading.load_chunk(self.keyspace, chunk)
            return []
        offset_ms = footprint.clock_offset_ms
        rule = ExpiryRule(max(footprint.clock_ms, unix_ms + offset_ms), shift_ms=-offset_ms)
        encoded, declined = encode_small_keys(chunk.keys, chunk.records, rule)
        if declined:
            loading.load_keys(self.keyspace, chunk.slot, *zip(*declined, strict=True))
        return encoded

    def follow(self, entries: Iterator[Entry]) -> None:
        """Set the log entries that later calls to `step` apply."""
        self._entries, self._next = entries, next(entries, None)

    @property
    def position(self) -> Position:
        """The index and the timeline of the last applied entry."""
        return self.applier.history.end

    @property
    def next_kind(self) -> int | None:
        """The kind of the next log entry, or None if there is no entry."""
        return None if self._next is None else self._next.kind

    @property
    def next_ms(self) -> int | None:
        """The Unix time of the next log entry: 0 if it has no timestamp, or None if there is no entry."""
        entry, offset_ms = self._next, self.applier.clock_offset_ms
        if entry is None:
            return None
        if entry.kind in _WITHOUT_CLOCK:
            return 0
        if entry.kind == EntryKind.CLOCK_OFFSET:
            offset_ms = decode_clock_offset(entry.data)
        return decode_header(entry.data).clock_ms - offset_ms

    @property
    def runs_back(self) -> bool:
        """Whether the next entry is older than the last one, which proves that they are of two histories."""
        entry, ownership = self._next, self.keyspace.ownership
        if entry is None or entry.kind in _WITHOUT_CLOCK or entry.kind == EntryKind.END_SESSIONS:
            return False
        imported_ms = 0 if ownership is None else ownership.clock_ms
        # A transaction may have advanced the clock beyond the last entry's stamp.
        latest_ms = max(self.keyspace.transactions.latest_ms, self.applier.clock_ms)
        return max(decode_header(entry.data).clock_ms, imported_ms) + CLOCK_AHEAD_MS_MAX < latest_ms

    @property
    def floor_ms(self) -> int:
        """A lower bound on the Unix time of the group's future writes.

        A pending transaction executes no earlier than the time at which it took its locks.
        """
        votes = self.keyspace.transactions.votes.values()
        locked = (vote.clock_ms for vote in votes if vote.phase in {Phase.LOCKED, Phase.PREPARED})
        return min([self.applier.clock_ms, *locked]) - self.applier.clock_offset_ms

    @property
    def early_commits(self) -> dict[TransactionId, Vote]:
        """The mixed transactions that the group has ended without knowing all votes.

        They hold no locks here, so other groups may vote on them even after a backup's consistent cut.
        """
        return {
            name: vote
            for name, vote in self.keyspace.transactions.votes.items()
            if vote.phase is Phase.COMMITTED and vote.tally is not None and vote.tally.unknown
        }

    def step(self) -> bool:
        """Apply the next log entry.  Return False if there is none."""
        if self._next is None:
            return False
        self.applier.apply_entries((self._next,))
        self._next = next(self._entries, None)
        self.keyspace.engine.make_room()
        return True

    @property
    def begun_split(self) -> tuple[int, int] | None:
        """The pair (migration ID, child group) if the last entry began an in-place split, or else None."""
        ownership = self.keyspace.ownership
        for migration, each in ownership.outgoing.items() if ownership is not None else ():
            if each.split is not None and each.index == self.applier.applied_index:
                return migration, each.target
        return None

    def execute(self, words: list[bytes]) -> bytes:
        """Execute a command as if it were the last command of the last applied entry."""
        context = self._context(self.applier.clock_ms, write=True)
        return whole(execute_batch(context, encode_request(words), [(1, 2)])[0])

    def records(self, slots: Iterable[int], unix_ms: int, only: bytes | None = None) -> Iterator[KeyRecord]:
        """Yield the keys in the given slots that have not expired by `unix_ms`, or just the key `only`."""
        engine, context = self.keyspace.engine, self._reader()
        for slot in filter(engine.slot_size, slots):
            context.slot = slot
            items = engine.items(slot) if only is None else [(only, engine.get(slot, only))]
            yield from (_dumped(context, *each) for each in _living(context, items, unix_ms))

    def loadable(self, slots: Iterable[int], unix_ms: int) -> Iterator[Loadable]:
        """Yield the same keys as `records`, each in the form that is the cheapest to load."""
        engine, context = self.keyspace.engine, self._reader()
        rule = ExpiryRule(unix_ms + context.clock_offset_ms, shift_ms=-context.clock_offset_ms)
        for slot in filter(engine.slot_size, slots):
            context.slot = slot
            low: bytes | None = b""
            while low is not None:
                rows, low = engine.scan_records(slot, low, READ_KEYS_MAX, READ_BYTES_MAX)
                keys, records = [key for key, _ in rows], [record for _, record in rows]
                encoded, declined = encode_small_keys(keys, records, rule)
                yield from encoded
                for each in _living(context, declined, unix_ms):
                    yield collection_commands(context, *each) or _dumped(context, *each)

    def chunks(self, slots: Iterable[int]) -> Iterator[Chunk]:
        """Yield the stored keys of the given slots and their members, including keys that have expired."""
        for slot in filter(self.keyspace.engine.slot_size, slots):
            for chunk in chunks_of_slot(self.keyspace.engine, slot, partial(_is_visible, slot)):
                yield in_unix_time(chunk, self.applier.clock_offset_ms)

    def _reader(self) -> Context:
        """Return a context that sees expired keys, and has no budget to exceed."""
        keyspace, context = self.keyspace, self._context(0, write=False)
        keyspace.now_ms, keyspace.writing, keyspace.budget = 0, False, RequestBudget()
        return context

    def _context(self, now_ms: int, *, write: bool) -> Context:
        applier, context = self.applier, Context(self.keyspace)
        context.begin(
            now_ms=now_ms, write=write, version=applier.semantics, clock_offset_ms=applier.clock_offset_ms
        )
        return context


def in_unix_time(chunk: Chunk, clock_offset_ms: int) -> Chunk:
    """Convert the expiry times in a chunk from the time of a group with this offset."""
    if chunk.id or not clock_offset_ms:
        return chunk
    return Chunk(chunk.slot, chunk.keys, [shifted(record, -clock_offset_ms) for record in chunk.records])


def _is_visible(slot: int, key: bytes, record: bytes) -> bool:
    return key != STANDBY_KEY and not is_stored_upload(slot, key, record)


def _hidden(chunk: Chunk) -> list[bytes]:
    """Return the keys of a chunk that clients can't see."""
    if STANDBY_KEY not in chunk.keys and LONG_STRING not in letters_of(chunk.records):
        return []
    rows = zip(chunk.keys, chunk.records, strict=True)
    return [key for key, record in rows if not _is_visible(chunk.slot, key, record)]


def _collections(chunk: Chunk) -> list[tuple[int, int]]:
    return [(chunk.slot, number) for number in map(collection_id, chunk.records) if number]


def _divided(chunk: Chunk, keys: Iterable[bytes]) -> tuple[Chunk, Chunk]:
    """Divide a chunk into one with the given keys and one with the others."""
    others = dict(zip(chunk.keys, chunk.records, strict=True))
    chosen = {key: others.pop(key) for key in keys}
    first, second = (Chunk(chunk.slot, list(each), list(each.values())) for each in (chosen, others))
    return first, second


def _living(
    context: Context, items: Iterable[tuple[bytes, bytes | None]], unix_ms: int
) -> Iterator[tuple[bytes, bytes, int | None]]:
    """Yield the key, body and Unix expiry time of each record that clients can see at `unix_ms`."""
    for key, record in items:
        if record is None or not _is_visible(context.slot, key, record):
            continue
        deadline_ms = deadline_of(record)
        if deadline_ms is None or (deadline_ms := context.to_unix(deadline_ms)) > unix_ms:
            yield key, body_of(record), deadline_ms


def _dumped(context: Context, key: bytes, body: bytes, expires_at_ms: int | None) -> KeyRecord:
    if body[0] in STRINGS:
        value = add_footer(b"\0" + encode_string(payload(body)))
    else:
        value = exact_payload_of(context, key, body)
    return KeyRecord(database_of(key), name_of(key), expires_at_ms, value)
