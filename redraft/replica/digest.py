"""Computes a checksum of a replica's whole state at one entry, for comparison between replicas.

The digest is the sum of the hashes of all keys, all collection members and the remaining state, so it depends
neither on the engine nor on the order of reading.  It is computed incrementally from a read view while the
replica continues to apply entries.
"""

from __future__ import annotations

from collections.abc import Iterator
from hashlib import blake2b
from typing import Final

import msgspec

from redraft.replica.apply import Applier
from redraft.storage.engine.interface import Chunk, Engine, ReadView

DIGEST_BYTES: Final = 16
STEP_BYTES: Final = 1 << 20
"""The bytes to hash per step, which takes a millisecond or two.  A larger record is hashed whole."""
_MODULUS: Final = 1 << (8 * DIGEST_BYTES)


class DigestBuilder:
    """An incremental computation of a replica's state digest."""

    __slots__ = ("_engine", "_hashes", "_sum", "_view", "finished", "index", "keys_read", "keys_total")

    def __init__(self, applier: Applier) -> None:
        """Hash the current state except for the keys, which are read after `open`."""
        keyspace = applier.keyspace
        self.index = applier.applied_index
        """The index of the log entry as of which the digest is computed."""
        self.finished = False
        self.keys_read, self.keys_total = 0, keyspace.key_count
        self._engine: Engine = keyspace.engine
        self._view: ReadView | None = None
        self._hashes: Iterator[tuple[int, int]] = iter(())
        """Yields (length, hash) for the records that were read but not yet added to the sum."""
        modified = list(keyspace.modified_slots().items())
        rest = (
            applier.clock_ms,
            applier.keyspace.expired_keys,
            keyspace.collections_made,
            keyspace.counts,
            modified,
            keyspace.ownership.encode() if keyspace.ownership is not None else b"",
            sorted(
                (state.origin, state.incarnation, state.acknowledged_below, sorted(state.replies.items()))
                for state in applier.sessions.copy_states()
            ),
        )
        self._sum = _hash(b"rest", msgspec.msgpack.encode(rest))
        buckets, forgotten_index, generations = keyspace.recent_writes.dump()
        if (by_key := generations or buckets) is not None:
            self._sum += _hash(b"changes by key", msgspec.msgpack.encode((forgotten_index, by_key)))
        if keyspace.transactions.is_used:
            self._sum += _hash(b"transactions", keyspace.transactions.encode())
        if keyspace.outbox.version:
            self._sum += _hash(b"outbox", msgspec.msgpack.encode(keyspace.outbox))
        if keyspace.databases.keys:
            counts = sorted(keyspace.counts_by_database.items())
            self._sum += _hash(b"databases", msgspec.msgpack.encode(counts))
        if keyspace.expired_fields:
            self._sum += _hash(b"expired fields", b"%d" % keyspace.expired_fields)
        if applier.history.end.timeline:
            self._sum += _hash(b"timelines", msgspec.msgpack.encode(keyspace.timelines))
        if applier.clock_offset_ms:
            self._sum += _hash(b"clock offset", b"%d" % applier.clock_offset_ms)
        if keyspace.clock_steps_ms:
            self._sum += _hash(b"clock steps", b"%d" % keyspace.clock_steps_ms)

    def open(self) -> None:
        """Open a read view of the keys.

        Call this immediately, or once a disk engine has stored this state.
        """
        self._view = self._engine.open_read_view()

    @property
    def is_open(self) -> bool:
        return self._view is not None

    def step(self, keys_max: int) -> int:
        """Hash the next records of the open read view, and return their total size in bytes."""
        assert self._view is not None
        size = total = 0
        for length, number in self._hashes:
            total += number
            size += length
            if size >= STEP_BYTES:
                break
        self._sum += total
        if size < STEP_BYTES:
            chunks = self._view.read(keys_max)
            self.keys_read += sum(len(chunk.keys) for chunk in chunks if not chunk.id)
            self._hashes = _hashes_of(chunks)
            if not chunks:
                self.close()
                self.finished = True
        return size

    def close(self) -> None:
        if self._view is not None:
            self._engine.close_read_view()

    @property
    def hexdigest(self) -> str:
        """The digest in hexadecimal, which is valid only once `finished` is true."""
        return f"{self._sum % _MODULUS:0{2 * DIGEST_BYTES}x}"


def _hashes_of(chunks: list[Chunk]) -> Iterator[tuple[int, int]]:
    """Yield each record's length and hash.  `_hash` is inlined here, which halves the time."""
    for chunk in chunks:
        where = b"%d %d" % (chunk.slot, chunk.id)
        begin = blake2b(b"%d:%b" % (len(where), where), digest_size=DIGEST_BYTES).copy
        for key, record in zip(chunk.keys, chunk.records, strict=True):
            digest = begin()
            digest.update(b"%d:%b%d:" % (len(key), key, len(record)))
            digest.update(record)
            yield len(record), int.from_bytes(digest.digest())


def _hash(*fields: bytes) -> int:
    digest = blake2b(digest_size=DIGEST_BYTES)
    for field in fields:
        digest.update(b"%d:" % len(field))
        digest.update(field)
    return int.from_bytes(digest.digest(), "big")
