"""Replays one group outside any node: loads its snapshot and applies entries with the replicas' own code."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from redraft.accel.loading import ExpiryRule
from redraft.accel.payload import encode_string
from redraft.base.databases import STANDBY_KEY, database_of, name_of
from redraft.base.long_reply import whole
from redraft.base.resp import encode_request
from redraft.commands.context import Context
from redraft.commands.generic.dump_restore import payload_of
from redraft.commands.rdb.payload import add_footer
from redraft.commands.strings.uploads import is_stored_upload
from redraft.raft.entry import Entry, EntryKind
from redraft.raft.history import Position
from redraft.replica.apply import Applier
from redraft.replica.request_batch import decode_clock_offset, decode_header
from redraft.replica.snapshot_conversion import SnapshotLoader
from redraft.replica.state.execute import execute_batch
from redraft.storage.engine.interface import Chunk
from redraft.storage.engine.value_record import STRINGS, body_of, deadline_of, payload
from redraft.storage.keyspace.budget import RequestBudget
from redraft.storage.keyspace.group_votes import Phase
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
        loader = SnapshotLoader(self.applier)
        for item in items:
            loader.take(item)
        self.keyspace.engine.finish_load()

    def load_sparsely(
        self, items: Iterable[Item], log: Iterable[Entry], unix_ms: int
    ) -> Iterator[EncodedKeys]:
        """Load a snapshot, but yield the small keys that outlast `unix_ms` and that `log` does not use.

        The keyspace lacks those keys, so it can apply no other entries.  The snapshot's keys must come last.
        """
        loader, footprint, served = SnapshotLoader(self.applier), None, set[int]()
        for item in items:
            if isinstance(item, Chunk) and not item.id:
                if footprint is None:
                    assert loader.header is not None
                    footprint = LogFootprint(loader.header, self.applier, log)
                    served = set(self.keyspace.served)
                if not footprint.is_total and item.slot in served:
                    yield from self._load_used(item, footprint, unix_ms)
                    continue
            loader.take(item)
        self.keyspace.engine.finish_load()

    def _load_used(self, chunk: Chunk, footprint: LogFootprint, unix_ms: int) -> list[EncodedKeys]:
        keys, records, used, offset_ms = chunk.keys, chunk.records, [], footprint.clock_offset_ms
        if footprint.keys and (named := footprint.keys.intersection(keys)):
            unused = dict(zip(keys, records, strict=True))
            used = [(key, unused.pop(key)) for key in named]
            keys, records = list(unused), list(unused.values())
        rule = ExpiryRule(max(footprint.clock_ms, unix_ms + offset_ms), shift_ms=-offset_ms)
        encoded, declined = encode_small_keys(keys, records, rule)
        if rows := used + declined:
            self.keyspace.load(chunk.slot, *zip(*rows, strict=True))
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
        return max(decode_header(entry.data).clock_ms, imported_ms) < self.applier.clock_ms

    @property
    def floor_ms(self) -> int:
        """A lower bound on the Unix time of the group's future writes.

        A pending transaction executes with the time at which it took its locks.
        """
        votes = self.keyspace.transactions.votes.values()
        locked = (vote.clock_ms for vote in votes if vote.phase in {Phase.LOCKED, Phase.PREPARED})
        return min([self.applier.clock_ms, *locked]) - self.applier.clock_offset_ms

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


def _living(
    context: Context, items: Iterable[tuple[bytes, bytes | None]], unix_ms: int
) -> Iterator[tuple[bytes, bytes, int | None]]:
    """Yield the key, body and Unix expiry time of each record that clients can see at `unix_ms`."""
    for key, record in items:
        if record is None or is_stored_upload(context.slot, key, record) or key == STANDBY_KEY:
            continue
        deadline_ms = deadline_of(record)
        if deadline_ms is None or (deadline_ms := context.to_unix(deadline_ms)) > unix_ms:
            yield key, body_of(record), deadline_ms


def _dumped(context: Context, key: bytes, body: bytes, expires_at_ms: int | None) -> KeyRecord:
    if body[0] in STRINGS:
        value = add_footer(b"\0" + encode_string(payload(body)))
    else:
        value = payload_of(context, key, body)
    return KeyRecord(database_of(key), name_of(key), expires_at_ms, value)
