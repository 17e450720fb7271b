"""Turns a replica's state into a snapshot, and a snapshot into state, a bounded piece at a time.

A snapshot holds everything that apply depends on: the last applied entry; the keys with their records, in
which the deadlines are; the sessions with the replies that are not acknowledged; the group's clock; when
slots and keys last changed; and which slots the group owns, if any have ever migrated.  `SnapshotBuilder` has
the state of the moment it was made, while apply goes on; `SnapshotLoader` fills an empty applier.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Final

from redraft.base.errors import CorruptionError
from redraft.commands.semantics import RELEASE_0_3
from redraft.raft.log_view import LogView
from redraft.replica.apply import Applier
from redraft.storage.engine.disk_engine import DiskEngine
from redraft.storage.engine.interface import Chunk, Engine
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.keyspace.slot_ownership import SlotOwnership
from redraft.storage.snapshot.format import (
    BLOCK_BYTES,
    DatabaseState,
    Decoder,
    Encoder,
    FieldExpiryState,
    Footer,
    Header,
    Item,
    ModifiedIndexes,
    OwnershipState,
    SessionState,
    SnapshotCorruptionError,
    TransactionsState,
)

_COUNTS: Final = struct.Struct(">QQQ")
"""A checkpoint begins with the keyspace's counts; blocks as in a snapshot, but without keys, follow."""
_WEIGHED: Final = struct.Struct(">8sI")
_WEIGHED_MARK: Final = b"\xffweights"
"""From the semantics of release 0.3 on, this mark, a length and the `SlotWeights` come before the counts."""


class SnapshotBuilder:
    """The blocks of one snapshot, in order; `header` names its last entry."""

    __slots__ = ("_blocks", "_encoder", "_engine", "_is_open", "_view", "finished", "header", "keys_read")

    def __init__(self, applier: Applier, group: int, term: int, configuration: bytes) -> None:
        """Begin a snapshot as of the last applied entry, whose term is given.

        With an engine on disk it is of the newest checkpoint, which has to be written just before.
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
        """Whether `step` has returned all blocks."""
        self.keys_read = 0
        self._engine = engine
        self._view = engine.open_read_view()
        self._is_open = True
        self._encoder = Encoder()
        self._blocks = self._encoder.items(items)

    def step(self, keys_max: int, bytes_max: int) -> list[bytes]:
        """Return the next blocks: of about `keys_max` keys, fewer when those have `bytes_max` bytes.

        There may be none although more are to come: `finished` says when there are no more.
        """
        blocks: list[bytes] = []
        size, has_read = 0, False
        while size < bytes_max:
            block = next(self._blocks, None)
            if block is not None:
                blocks.append(block)
                size += len(block) or BLOCK_BYTES  # a step of a checksum
            elif not self._is_open:
                self.finished = True
                break
            elif has_read:
                break
            else:
                self._blocks, has_read = self._read_chunks(keys_max), True
        return blocks

    def close(self) -> None:
        """Close the read view; if the end was not reached, no more blocks come."""
        self._close_view()
        self._blocks = iter(())

    def _close_view(self) -> None:
        if self._is_open:
            self._is_open = False
            self._engine.close_read_view()

    def _read_chunks(self, keys_max: int) -> Iterator[bytes]:
        """Return the blocks of the next keys; after the last ones the footer."""
        chunks = self._view.read(keys_max)
        self.keys_read += sum(len(chunk.keys) for chunk in chunks if not chunk.id)
        if not chunks:
            self._close_view()
            return iter((self._encoder.footer(),))
        return (block for chunk in chunks for block in self._encoder.chunk(chunk))


class SnapshotLoader:
    """Fills an empty applier with the items of a snapshot; the applier may be used after the last one."""

    __slots__ = ("applier", "header")

    def __init__(self, applier: Applier) -> None:
        self.applier = applier
        self.header: Header | None = None

    def take(self, item: Item) -> bool:
        """Take the next item; True when it was the last one."""
        applier = self.applier
        if isinstance(item, Chunk):
            if item.id:
                applier.keyspace.load_members(item.slot, item.id, item.keys, item.records)
            else:
                applier.keyspace.load(item.slot, item.keys, item.records)
        elif isinstance(item, SessionState):
            applier.sessions.load(item)
        elif isinstance(item, ModifiedIndexes):
            _load_modified(applier.keyspace, item)
        elif isinstance(item, DatabaseState):
            applier.keyspace.databases.keys[item.database] = item.keys
            if item.expiring:
                applier.keyspace.databases.expiring[item.database] = item.expiring
        elif isinstance(item, FieldExpiryState):
            counts, applier.keyspace.expired_fields = applier.keyspace.databases, item.expired
            counts.with_fields, counts.only_fields = item.with_fields, item.only_fields
        elif isinstance(item, Header):
            self.header = item
        elif isinstance(item, OwnershipState):
            applier.keyspace.set_ownership(SlotOwnership.decode(item.state))
        elif isinstance(item, TransactionsState):
            applier.keyspace.transactions.load(item.state)
            applier.keyspace.keys_locked(applier.keyspace.transactions.locked)
        else:
            assert isinstance(item, Footer)
            header = self.header
            assert header is not None
            applier.applied_index = header.index
            applier.clock_ms = header.clock_ms
            applier.semantics = header.semantics
            applier.clock_offset_ms = header.clock_offset_ms
            applier.keyspace.expired_keys = header.expired_keys
            applier.keyspace.collections_made = header.collections_made
            applier.keyspace.index = header.index
            applier.keyspace.engine.commit(header.index)
            return True
        return False


def load_snapshot(applier: Applier, items: Iterable[Item]) -> Header | None:
    """Fill an empty applier with a whole snapshot, and return its header."""
    loader = SnapshotLoader(applier)
    for item in items:
        loader.take(item)
    applier.keyspace.engine.finish_load()
    return loader.header


def _state_without_keys(applier: Applier, group: int, term: int, configuration: bytes) -> list[Item]:
    """Return the items of a state except the keys, the header first."""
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
    )
    items: list[Item] = [header]
    if applier.keyspace.ownership is not None:
        items.append(OwnershipState(applier.keyspace.ownership.encode()))
    transactions = applier.keyspace.transactions
    if transactions.is_used:
        items += map(TransactionsState, transactions.parts())
    counts = applier.keyspace.databases
    for database, keys in sorted(counts.keys.items()):
        items.append(DatabaseState(database, dict(keys), dict(counts.expiring.get(database, {}))))
    if counts.with_fields or applier.keyspace.expired_fields:
        with_fields, only_fields = (
            {database: dict(by_slot) for database, by_slot in each.items()}
            for each in (counts.with_fields, counts.only_fields)
        )
        items.append(FieldExpiryState(applier.keyspace.expired_fields, with_fields, only_fields))
    items += applier.sessions.copy_states()
    if applier.keyspace.modified is not None:
        items.append(_modified_indexes(applier.keyspace))
    return items


def _modified_indexes(keyspace: Keyspace) -> ModifiedIndexes:
    return ModifiedIndexes(keyspace.modified_slots(), *keyspace.recent_writes.dump())


def _load_modified(keyspace: Keyspace, indexes: ModifiedIndexes) -> None:
    modified = keyspace.open_modified()
    for slot, index in indexes.index_by_slot.items():
        modified[slot] = index
    keyspace.recent_writes.load(indexes.index_by_bucket, indexes.forgotten_index, indexes.generations)


def _parts(checkpoint: bytes) -> tuple[bytes, bytes]:
    """Return a checkpoint's weights, which may be missing, and the rest."""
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
    """Return a checkpoint's header, which names its last entry."""
    header = _decode(checkpoint)[0]
    assert isinstance(header, Header)
    return header


def checkpoint_has_weights(checkpoint: bytes) -> bool:
    """Whether a checkpoint has the weights of its slots."""
    return checkpoint.startswith(_WEIGHED_MARK)


def checkpoint_ownership(checkpoint: bytes) -> SlotOwnership | None:
    """Return a checkpoint's slots and migrations, if it has taken part in one."""
    return stored_ownership(_decode(checkpoint))


def stored_ownership(items: Iterable[Item]) -> SlotOwnership | None:
    """Return a state's slots and migrations, if it has taken part in one.  No keys are read."""
    second = next(islice(items, 1, None), None)
    return SlotOwnership.decode(second.state) if isinstance(second, OwnershipState) else None


def encode_checkpoint(applier: Applier, group: int, term: int, configuration: bytes) -> bytes:
    """Return what an engine on disk has to store with its keys, as of the last applied entry."""
    blocks = Encoder().items(_state_without_keys(applier, group, term, configuration))
    parts = [_COUNTS.pack(*applier.keyspace.counts), *blocks]
    if applier.semantics >= RELEASE_0_3 and applier.keyspace.weights.known:
        weights = applier.keyspace.weights.encode()
        parts[:0] = _WEIGHED.pack(_WEIGHED_MARK, len(weights)), weights
    return b"".join(parts)


def open_checkpoint(engine: DiskEngine, slots: list[int], view: LogView | None) -> tuple[Applier, Header]:
    """Return the state that an engine on disk has, as of its newest checkpoint."""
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
