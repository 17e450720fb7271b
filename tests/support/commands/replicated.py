"""Replicas of one group on different engines, without Raft: each applies one log up to some entry."""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from itertools import count
from pathlib import Path

from redraft.base.long_reply import all_whole
from redraft.base.resp import encode_request
from redraft.commands import semantics
from redraft.raft.entry import Entry, EntryKind
from redraft.replica.apply import Applier
from redraft.replica.digest import DigestBuilder
from redraft.replica.request_batch import encode_batch, encode_payload, mark
from redraft.replica.snapshot_conversion import (
    SnapshotBuilder,
    SnapshotLoader,
    encode_checkpoint,
    open_checkpoint,
)
from redraft.simulation.core.memory_log import MemoryLog
from redraft.storage.engine.disk_engine import DiskEngine
from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.engine.interface import Engine
from redraft.storage.engine.value_record import collection_id, with_id
from redraft.storage.keyspace.expiry import expire_due
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.snapshot.format import Decoder
from redraft.storage.stores import registry
from tests.support.commands.executors import check_counts
from tests.support.storage.engines import nonempty_slots

Requests = Sequence[Sequence[bytes]]
Contents = dict[tuple[int, bytes], tuple[bytes, list[tuple[bytes, bytes]]]]


class Replica:
    """One replica with its own engine."""

    def __init__(self, kind: str, applier: Applier, path: Path) -> None:
        self.kind = kind
        self.applier = applier
        self.path = path

    @property
    def keyspace(self) -> Keyspace:
        """The replica's keyspace."""
        return self.applier.keyspace

    def checkpoint(self) -> None:
        """Write a checkpoint, if the engine is on disk."""
        engine = self.keyspace.engine
        if isinstance(engine, DiskEngine):
            engine.begin_checkpoint(encode_checkpoint(self.applier, 1, 1, b""))
            engine.write_checkpoint()
            engine.finish_checkpoint()


class ReplicatedGroup:
    """The replicas of one group.  The first one is the leader."""

    def __init__(self, slots: Sequence[int], kinds_of: Sequence[str], path: Path, rng: random.Random) -> None:
        self._slots = list(slots)
        self._log = MemoryLog([])
        self._path = path
        self._numbers = count()
        self._rng = rng
        self._replies: dict[int, list[bytes]] = {}
        """The replies that every replica must give, by entry."""
        self.clock_ms = 0
        self.version = semantics.OLDEST
        self._is_busy = False
        """Whether a snapshot is being transferred."""
        self._kinds = kinds_of
        self.replicas = [self._new(kind) for kind in kinds_of]

    @property
    def keyspace(self) -> Keyspace:
        """The leader's keyspace."""
        return self.replicas[0].keyspace

    def entry(self, *connections: Requests, seed: int = 0) -> list[bytes]:
        """Execute requests in one entry; return the leader's replies."""
        number = self._log.last_index + 1
        batch = encode_batch(
            1,
            1,
            number,
            number,
            True,
            [mark(len(requests), 2) for requests in connections],
            [encode_request(request) for requests in connections for request in requests],
        )
        self._append(EntryKind.BATCHES, encode_payload(self.clock_ms, seed, False, [batch], self.version))
        return self._replies[number]

    def expire(self) -> None:
        """Append an entry that removes expired keys."""
        self._append(EntryKind.EXPIRE, encode_payload(self.clock_ms, 0, False, [], self.version))

    def read(self, requests: Requests) -> list[bytes]:
        """Execute reads at the leader."""
        data = b"".join(map(encode_request, requests))
        return self.replicas[0].applier.read(data, [(len(requests), 2)], self.clock_ms)

    def elect(self) -> None:
        """Make another replica the leader, unless a snapshot is being transferred."""
        if self._is_busy:
            return
        self.replicas.append(self.replicas.pop(0))
        self._catch_up(self.replicas[0])

    def disturb(self, meanwhile: Callable[[], None]) -> None:
        """Choose a replica to catch up, write a checkpoint, restart or load a snapshot.

        `meanwhile` is called while the snapshot is transferred.
        """
        if self._is_busy:
            return
        at = self._rng.randrange(len(self.replicas))
        replica = self.replicas[at]
        choice = self._rng.random()
        if choice < 0.4:
            self._catch_up(replica)
        elif choice < 0.6:
            replica.checkpoint()
            engine = replica.keyspace.engine
            if isinstance(engine, DiskEngine) and self._rng.random() < 0.5:
                engine.collect_garbage()
        elif choice < 0.75:
            self._restart(at)
        elif at:
            self._replace(at, meanwhile)

    def digests(self) -> list[str]:
        """Return the digests of all replicas as of now."""
        return [self._digest(replica) for replica in self.replicas]

    def close(self) -> None:
        """Close the engines."""
        for replica in self.replicas:
            replica.keyspace.engine.close()

    def _append(self, kind: EntryKind, payload: bytes) -> None:
        self._log.entries.append(Entry(1, self._log.last_index + 1, kind, payload))
        for at, replica in enumerate(self.replicas):
            if not at or self._rng.random() < 0.6:
                self._catch_up(replica)

    def _catch_up(self, replica: Replica) -> None:
        while replica.applier.applied_index < self._log.last_index:
            for answer in replica.applier.apply_slice(self._log.last_index, 1):
                replies = all_whole(answer.replies)
                assert self._replies.setdefault(answer.sequence, replies) == replies
            replica.keyspace.lazy_free()

    def _engine(self, kind: str) -> tuple[Engine, Path]:
        path = self._path / str(next(self._numbers))
        return (HashEngine() if kind == "hash" else DiskEngine(registry.opener(kind)(path))), path

    def _new(self, kind: str) -> Replica:
        engine, path = self._engine(kind)
        return Replica(kind, Applier(Keyspace(engine, self._slots, (0, 0, 0)), self._log), path)

    def _restart(self, at: int) -> None:
        """Restart a replica: on disk from its checkpoint, in memory from the start of the log."""
        replica = self.replicas[at]
        if not at and replica.keyspace.tracker is not None:
            return
        engine = replica.keyspace.engine
        if isinstance(engine, DiskEngine):
            if engine.checkpoint is None:
                return
            engine.close()
            opened = DiskEngine(registry.opener(replica.kind)(replica.path))
            replica.applier, _ = open_checkpoint(opened, self._slots, self._log)
        else:
            self.replicas[at] = replica = self._new(replica.kind)
        self._catch_up(replica)

    def _replace(self, at: int, meanwhile: Callable[[], None]) -> None:
        """Replace a replica by a new one that loads the leader's snapshot, while the leader continues."""
        source = self.replicas[0]
        source.checkpoint()
        before = self.replicas.pop(at)
        before.keyspace.engine.close()
        copy = self._new(self._rng.choice(self._kinds))
        self._is_busy = True
        builder, decoder, loader = (
            SnapshotBuilder(source.applier, 1, 1, b""),
            Decoder(),
            SnapshotLoader(copy.applier),
        )
        while not builder.finished:
            for item in decoder.feed(b"".join(builder.step(self._rng.choice((1, 100)), 1 << 20))):
                loader.take(item)
            if self._rng.random() < 0.3:
                meanwhile()
        self._is_busy = False
        builder.close()
        copy.keyspace.engine.finish_load()
        self.replicas.insert(at, copy)

    def _digest(self, replica: Replica) -> str:
        self._catch_up(replica)
        replica.checkpoint()
        builder = DigestBuilder(replica.applier)
        builder.open()
        while not builder.finished:
            builder.step(1000)
        return builder.hexdigest


def contents(keyspace: Keyspace) -> Contents:
    """Return the records and members in the owned slots, without collection ids."""
    engine = keyspace.engine
    found: Contents = {}
    for slot in nonempty_slots(keyspace):
        for key, record in engine.items(slot):
            number = collection_id(record)
            members = engine.members(slot, number).range() if number else []
            found[slot, key] = with_id(record, 0) if number else record, members
    return found


def check_consistent(replica: Replica) -> None:
    """Assert that counts are correct and that there are no orphaned members or foreign keys."""
    keyspace = replica.keyspace
    assert keyspace.ownership is None or not keyspace.ownership.incoming
    check_counts(keyspace)
    replica.checkpoint()
    view = keyspace.engine.open_read_view()
    chunks = [chunk for batch in iter(lambda: view.read(1000), []) for chunk in batch]
    keyspace.engine.close_read_view()
    named = set()
    keys = 0
    for chunk in chunks:
        if not chunk.id and chunk.keys:
            assert chunk.slot in keyspace.slots
            keys += len(chunk.keys)
            named |= {(chunk.slot, collection_id(record)) for record in chunk.records}
    assert keys == keyspace.key_count
    assert {(chunk.slot, chunk.id) for chunk in chunks if chunk.id and chunk.keys} <= named
    removed = keyspace.expired_keys + keyspace.volatile_count
    expire_due(keyspace, 1 << 62, 1 << 30)
    assert keyspace.expired_keys == removed
    assert keyspace.next_deadline_ms() is None
    check_counts(keyspace)


FIELDS = [f"f{number}" for number in range(12)]
LONG = "x" * 70
"""A hash with such a value is not packed."""
