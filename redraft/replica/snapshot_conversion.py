"""Converts a replica's state to a snapshot or checkpoint and back, in steps of bounded size.

A snapshot contains everything that applying later entries depends on: the last applied index, the keys and
their records (including expiry times), the sessions with their unacknowledged replies, transaction votes, the
group's clock, the indexes at which slots and keys last changed, and the group's slots if any have ever
migrated.  `SnapshotBuilder` captures the state as of its creation, while the replica continues to apply
entries.  `SnapshotLoader` fills an empty applier.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Container, Iterable, Iterator
from functools import partial
from itertools import islice
from typing import Final

import msgspec

from redraft.base.apply_format import Local
from redraft.base.errors import CorruptionError
from redraft.raft.history import History
from redraft.raft.log_view import LogView
from redraft.replica.apply import Applier
from redraft.replica.state import change_streams
from redraft.storage.engine.disk_engine import DiskEngine
from redraft.storage.engine.interface import Chunk, Engine, Rows
from redraft.storage.engine.store_format import CHECKPOINT_KEY, DiskReadView, metadata_in
from redraft.storage.engine.value_record import collection_id
from redraft.storage.keyspace import loading
from redraft.storage.keyspace.keyspace import Keyspace, stored_bytes_of
from redraft.storage.keyspace.outbox import Outbox
from redraft.storage.keyspace.slot_ownership import SlotOwnership
from redraft.storage.snapshot.format import (
    BLOCK_BYTES,
    UPLOADS_DATABASE,
    DatabaseState,
    Decoder,
    Encoder,
    FieldExpiryState,
    Footer,
    Header,
    Item,
    ModifiedIndexes,
    OutboxState,
    OwnershipState,
    SessionState,
    SnapshotCorruptionError,
    TransactionsState,
)
from redraft.storage.stores.disk_store import StoreView

PAGE_ROWS: Final[Local] = 1000
PAGE_BYTES: Final[Local] = 4 << 20
"""The size limit of a chunk that is copied from one engine to another."""
_COUNTS: Final = struct.Struct(">QQQ")
"""The layout of the keyspace's counts in a checkpoint.  Snapshot blocks without keys follow them."""
_WEIGHED: Final = struct.Struct(">8sI")
_WEIGHED_MARK: Final = b"\xffweights"
"""The prefix of a checkpoint that includes per-slot sizes.

A length and the encoded `SlotWeights` follow the prefix, and precede the keyspace's counts.
"""


class SnapshotBuilder:
    """Produces the blocks of a snapshot in order.  `header` identifies the last entry included."""

    __slots__ = ("_blocks", "_encoder", "_engine", "_is_open", "_view", "finished", "header", "keys_read")

    def __init__(self, applier: Applier, group: int, term: int, configuration: bytes) -> None:
        """Begin a snapshot as of the last applied entry, whose term is `term`.

        A disk engine's snapshot shows its newest checkpoint, so write a checkpoint just before.
        """
        engine = applier.keyspace.engine
        if applier.disk is not None:
            self._begin(engine, _checkpoint_items(applier.disk))
        else:
            self._begin(engine, _state_without_keys(applier, group, term, configuration))

    @classmethod
    def of_checkpoint(cls, engine: DiskEngine) -> SnapshotBuilder:
        """Begin a snapshot of an engine's newest checkpoint."""
        builder = cls.__new__(cls)
        builder._begin(engine, _checkpoint_items(engine))
        return builder

    def _begin(self, engine: Engine, items: list[Item]) -> None:
        header = items[0]
        assert isinstance(header, Header)
        self.header = header
        self.finished = False
        """Whether `step` has returned all blocks of the snapshot."""
        self.keys_read = 0
        self._engine = engine
        self._view = engine.open_read_view()
        if isinstance(self._view, DiskReadView):
            self._view.check_counts(_importing(items))
        self._is_open = True
        self._encoder = Encoder()
        self._blocks = self._encoder.items(items.pop(0) for _ in range(len(items)))  # This frees each item.

    def step(self, keys_max: int, bytes_max: int) -> list[bytes]:
        """Return the next snapshot blocks, limited to about `keys_max` keys and `bytes_max` bytes.

        An empty result does not mean the end of the snapshot.  Check `finished` for that.
        """
        blocks: list[bytes] = []
        size, has_read = 0, False
        while size < bytes_max:
            block = next(self._blocks, None)
            if block is not None:
                blocks.append(block)
                # An empty block stands for one step of computing a checksum.
                size += len(block) or BLOCK_BYTES
            elif not self._is_open:
                self.finished = True
                break
            elif has_read:
                break
            else:
                self._blocks, has_read = self._read_chunks(keys_max), True
        return blocks

    def close(self) -> None:
        """Close the read view, abandoning the snapshot if it is unfinished."""
        self._close_view()
        self._blocks = iter(())

    def _close_view(self) -> None:
        if self._is_open:
            self._is_open = False
            self._engine.close_read_view()

    def _read_chunks(self, keys_max: int) -> Iterator[bytes]:
        """Return the encoded blocks of the next keys, or the footer if no keys remain."""
        chunks = self._view.read(keys_max)
        self.keys_read += sum(len(chunk.keys) for chunk in chunks if not chunk.id)
        if not chunks:
            self._close_view()
            return iter((self._encoder.footer(),))
        return (block for chunk in chunks for block in self._encoder.chunk(chunk))


class SnapshotLoader:
    """Loads the items of a snapshot into an empty applier, which is usable only after the footer."""

    __slots__ = ("applier", "header")

    def __init__(self, applier: Applier) -> None:
        self.applier = applier
        self.header: Header | None = None

    def take(self, item: Item) -> bool:
        """Load the next item of the snapshot, and return whether it was the footer."""
        applier = self.applier
        if isinstance(item, Chunk):
            loading.load_chunk(applier.keyspace, item)
        elif isinstance(item, SessionState):
            applier.sessions.load(item)
        elif isinstance(item, ModifiedIndexes):
            _load_modified(applier.keyspace, item)
        elif isinstance(item, DatabaseState):
            _load_database(applier.keyspace, item)
        elif isinstance(item, FieldExpiryState):
            counts, applier.keyspace.expired_fields = applier.keyspace.databases, item.expired
            counts.with_fields, counts.only_fields = item.with_fields, item.only_fields
        elif isinstance(item, History):
            applier.keyspace.timelines = item.timelines
        elif isinstance(item, Header):
            self.header = item
        elif isinstance(item, OwnershipState):
            applier.keyspace.set_ownership(SlotOwnership.decode(item.state))
        elif isinstance(item, OutboxState):
            applier.keyspace.outbox = msgspec.msgpack.decode(item.state, type=Outbox)
            change_streams.follow_rules(applier.keyspace)
        elif isinstance(item, TransactionsState):
            applier.keyspace.transactions.load(item.state)
            applier.keyspace.keys_locked(applier.keyspace.transactions.locked)
        else:
            assert isinstance(item, Footer)
            self._finish()
            return True
        return False

    def _finish(self) -> None:
        applier, header = self.applier, self.header
        assert header is not None
        applier.applied_index = header.index
        applier.clock_ms = header.clock_ms
        applier.semantics = header.semantics
        applier.clock_offset_ms = header.clock_offset_ms
        applier.keyspace.clock_steps_ms = header.clock_steps_ms
        applier.keyspace.expired_keys = header.expired_keys
        applier.keyspace.collections_made = header.collections_made
        applier.keyspace.index = header.index
        applier.keyspace.engine.commit(header.index)


def load_snapshot(applier: Applier, items: Iterable[Item]) -> Header | None:
    """Fill an empty applier with a whole snapshot, and return its header."""
    loader = SnapshotLoader(applier)
    for item in items:
        loader.take(item)
    applier.keyspace.engine.finish_load()
    return loader.header


def chunks_of_slot(
    engine: Engine, slot: int, is_wanted: Callable[[bytes, bytes], bool] = lambda _key, _record: True
) -> Iterator[Chunk]:
    """Yield a slot's current keys, or those chosen by key and record, and the members of those keys."""
    for rows in _pages(partial(engine.scan_records, slot)):
        if wanted := [row for row in rows if is_wanted(*row)]:
            yield Chunk(slot, [key for key, _ in wanted], [record for _, record in wanted])
        for number in filter(None, (collection_id(record) for _key, record in wanted)):
            for members in filter(None, _pages(engine.members(slot, number).scan)):
                yield Chunk(slot, [name for name, _ in members], [value for _, value in members], number)


def _pages(scan: Callable[[bytes, int, int], tuple[Rows, bytes | None]]) -> Iterator[Rows]:
    low: bytes | None = b""
    while low is not None:
        rows, low = scan(low, PAGE_ROWS, PAGE_BYTES)
        yield rows


def _state_without_keys(applier: Applier, group: int, term: int, configuration: bytes) -> list[Item]:
    """Return the snapshot items for everything except the keys, starting with the header."""
    header = Header(
        group,
        applier.applied_index,
        term,
        configuration,
        applier.clock_ms,
        applier.keyspace.expired_keys,
        applier.keyspace.collections_made,
        applier.semantics,
        applier.clock_offset_ms,
        applier.keyspace.clock_steps_ms,
    )
    items: list[Item] = [header]
    if applier.keyspace.ownership is not None:
        items.append(OwnershipState(applier.keyspace.ownership.encode()))
    transactions = applier.keyspace.transactions
    if transactions.is_used:
        items += map(TransactionsState, transactions.parts())
    if applier.keyspace.outbox.version:
        items.append(OutboxState(msgspec.msgpack.encode(applier.keyspace.outbox)))
    counts = applier.keyspace.databases
    for database, keys in sorted(counts.keys.items()):
        items.append(DatabaseState(database, dict(keys), dict(counts.expiring.get(database, {}))))
    if counts.uploads:
        items.append(DatabaseState(UPLOADS_DATABASE, dict(counts.uploads[0]), {}))
    if counts.with_fields or applier.keyspace.expired_fields:
        with_fields, only_fields = (
            {database: dict(by_slot) for database, by_slot in each.items()}
            for each in (counts.with_fields, counts.only_fields)
        )
        items.append(FieldExpiryState(applier.keyspace.expired_fields, with_fields, only_fields))
    if applier.history.end.timeline:
        items.append(applier.history)
    items += applier.sessions.copy_states()
    if applier.keyspace.modified is not None:
        items.append(_modified_indexes(applier.keyspace))
    return items


def _modified_indexes(keyspace: Keyspace) -> ModifiedIndexes:
    return ModifiedIndexes(keyspace.modified_slots(), *keyspace.recent_writes.dump())


def _load_database(keyspace: Keyspace, state: DatabaseState) -> None:
    counts = keyspace.databases
    if state.database == UPLOADS_DATABASE:
        counts.uploads[0] = state.keys
    else:
        counts.keys[state.database] = state.keys
    if state.expiring:
        counts.expiring[state.database] = state.expiring


def _load_modified(keyspace: Keyspace, indexes: ModifiedIndexes) -> None:
    modified = keyspace.open_modified()
    for slot, index in indexes.index_by_slot.items():
        modified[slot] = index
    keyspace.recent_writes.load(indexes.index_by_bucket, indexes.forgotten_index, indexes.generations)


def _parts(checkpoint: bytes) -> tuple[bytes, bytes]:
    """Split a checkpoint into its encoded per-slot sizes (empty if absent) and the remaining bytes."""
    if not checkpoint_has_weights(checkpoint):
        return b"", checkpoint
    end = _WEIGHED.size + _WEIGHED.unpack_from(checkpoint)[1]
    return checkpoint[_WEIGHED.size : end], checkpoint[end:]


def _decode(checkpoint: bytes) -> list[Item]:
    try:
        return list(Decoder().feed(_parts(checkpoint)[1][_COUNTS.size :]))
    except SnapshotCorruptionError as error:
        raise CorruptionError(f"A store's checkpoint is damaged: {error}.") from error


def _checkpoint_items(engine: DiskEngine) -> list[Item]:
    checkpoint = engine.checkpoint
    assert checkpoint is not None
    return _decode(checkpoint)


def checkpoint_header(checkpoint: bytes) -> Header:
    header = _decode(checkpoint)[0]
    assert isinstance(header, Header)
    return header


def checkpoint_stored_bytes(checkpoint: bytes) -> int:
    """Return the `Keyspace.stored_bytes` of a checkpoint."""
    return stored_bytes_of(*_COUNTS.unpack_from(_parts(checkpoint)[1]))


def checkpoint_has_weights(checkpoint: bytes) -> bool:
    """Return whether a checkpoint includes the size of each slot."""
    return checkpoint.startswith(_WEIGHED_MARK)


def checkpoint_ownership(checkpoint: bytes) -> SlotOwnership | None:
    """Return the slot ownership stored in a checkpoint, or None if the group's slots never changed."""
    return stored_ownership(_decode(checkpoint))


def stored_ownership(items: Iterable[Item]) -> SlotOwnership | None:
    """Return the slot ownership among snapshot items, or None if absent, without reading any keys."""
    second = next(islice(items, 1, None), None)
    return SlotOwnership.decode(second.state) if isinstance(second, OwnershipState) else None


def _importing(items: Iterable[Item]) -> Container[int]:
    ownership = stored_ownership(items)
    return () if ownership is None else ownership.importing


def checked_view(view: StoreView, slots: Iterable[int] | None = None) -> DiskReadView:
    """Return a read view of a store's checkpoint that raises MiscountError if data is missing."""
    importing = _importing(_decode(metadata_in(view, CHECKPOINT_KEY)))
    checked = DiskReadView(view, slots)
    checked.check_counts(importing)
    return checked


def encode_checkpoint(applier: Applier, group: int, term: int, configuration: bytes) -> bytes:
    """Encode the applied state apart from the keys, which a disk engine stores with each checkpoint."""
    blocks = Encoder().items(_state_without_keys(applier, group, term, configuration))
    parts = [_COUNTS.pack(*applier.keyspace.counts), *blocks]
    if applier.keyspace.weights.known:
        weights = applier.keyspace.weights.encode()
        parts[:0] = _WEIGHED.pack(_WEIGHED_MARK, len(weights)), weights
    return b"".join(parts)


def open_checkpoint(engine: DiskEngine, slots: list[int], view: LogView | None) -> tuple[Applier, Header]:
    """Restore an applier from a disk engine's newest checkpoint.  Return it and the checkpoint's header."""
    checkpoint = engine.checkpoint
    assert checkpoint is not None
    weights, rest = _parts(checkpoint)
    applier = Applier(Keyspace(engine, slots, _COUNTS.unpack_from(rest)), view)
    if weights:
        applier.keyspace.weights.load(weights)
    loader = SnapshotLoader(applier)
    for item in _decode(checkpoint):
        loader.take(item)
    header = loader.header
    assert header is not None
    loader.take(Footer(0, 0))
    engine.durable_index = header.index
    engine.shrinkage.note(applier.keyspace.data_bytes, is_stored=True)
    return applier, header
