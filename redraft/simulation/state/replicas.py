"""A group's replicas, which apply each entry at once, and which keep being saved and loaded meanwhile."""

from __future__ import annotations

import random
from collections.abc import Iterator

from redraft.base.long_reply import all_whole
from redraft.raft.entry import Entry, EntryKind
from redraft.replica.apply import Applier
from redraft.replica.crash_guard import CrashGuard
from redraft.replica.crash_marker import CrashMarker, Incident
from redraft.replica.digest import DigestBuilder
from redraft.replica.division import divide, divide_copy, split_point
from redraft.replica.snapshot_conversion import (
    SnapshotBuilder,
    encode_checkpoint,
    load_snapshot,
    open_checkpoint,
)
from redraft.replica.state.migration.write_history import observe
from redraft.simulation.checkers.keyspace_invariants import check_keyspace
from redraft.simulation.checkers.states import require_equal
from redraft.simulation.world.memory_store import MemoryStore
from redraft.simulation.world.violations import Checker, ViolationError
from redraft.storage.engine.disk_engine import DiskEngine
from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.engine.interface import Cached
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.snapshot.format import Decoder

TERM = 1
STEP_BYTES = 1 << 20


class Replicas:
    """Two replicas.  `steady` is in memory and is never loaded.  `restless` may be on disk, and restarts."""

    def __init__(self, group: int, slots: list[int], rng: random.Random, disk_share: float) -> None:
        self.group, self._slots, self._rng, self._disk_share = group, slots, rng, disk_share
        self.steady, self.restless = self._empty(0.0), self._empty(disk_share)
        self.steady.guard = CrashGuard(CrashMarker(), group)
        self._entries: list[Entry] = []
        self._migration: tuple[int, list[int]] | None = None

    def _empty(self, disk_share: float) -> Applier:
        engine = DiskEngine(MemoryStore()) if self._rng.random() < disk_share else HashEngine()
        return Applier(Keyspace(engine, self._slots, (0, 0, 0)), None)

    def either(self) -> Applier:
        return self._rng.choice((self.steady, self.restless))

    def apply(self, kind: EntryKind, payload: bytes, skipped: tuple[int, ...] = ()) -> list[bytes]:
        """Apply an entry, and return its replies.

        If an operator has `skipped` some requests, `restless` gets the entry as a backup would.
        """
        entry, guard = Entry(TERM, self.steady.applied_index + 1, kind, payload), self.steady.guard
        if skipped:
            guard.marker.save(Incident(self.group, entry.index, 0, skipped=skipped))
            guard.indexes.append(entry.index)
        self._entries.append(amended := guard.as_applied(entry))
        replies, others = (
            [reply for result in each.apply_entries([own]) for reply in all_whole(result.replies)]
            for each, own in ((self.steady, entry), (self.restless, amended))
        )
        if replies != others:
            raise ViolationError(Checker.REPLICAS, f"group {self.group} replies {replies} and {others}")
        check_keyspace(self.steady.keyspace)
        return replies

    def record_writes(self, migration: tuple[int, list[int]] | None) -> None:
        """Keep a history of the writes to a migration's slots, or end that."""
        self._migration = migration
        for each in (self.steady, self.restless):
            each.keyspace.tracker = migration and observe(each.keyspace, *migration, each.applied_index)

    def compare(self) -> None:
        check_keyspace(self.restless.keyspace)
        require_equal(self.restless, self.steady, f"the replicas of group {self.group} differ")

    def divided(self, migration: int, group: int) -> Replicas:
        """Return the new group of a split that has begun."""
        child, disk = Replicas(group, [], self._rng, self._disk_share), self.restless.disk
        point = split_point(self.steady, migration)
        assert point is not None
        divide(self.steady, migration, child.steady)
        if disk is not None and disk.durable_index >= point.index:
            divide_copy(copy := _reopened(disk), migration, group, b"")
            child.restless = open_checkpoint(_reopened(copy), [], None)[0]
        else:
            divide(self.restless, migration, child.restless)
        return child

    # ---- chores, during each pause of which entries are applied ----

    def chore(self) -> Iterator[None]:
        disk = self.restless.disk
        if disk is not None:
            yield from self._checkpoint(disk)
        draw = self._rng.random()
        if draw < 0.2:
            yield from self._install_snapshot()
        elif draw < 0.4 and disk is not None:
            self._restart(open_checkpoint(_reopened(disk), self._slots, None)[0])
        elif draw > 0.95:
            yield from self._compare_digests()
        self.restless.keyspace.lazy_free()

    def _checkpoint(self, disk: DiskEngine) -> Iterator[None]:
        def begin() -> None:
            disk.begin_checkpoint(encode_checkpoint(self.restless, self.group, TERM, b""))

        for step in (begin, disk.write_checkpoint, disk.finish_checkpoint):
            step()
            if self._rng.random() < 0.5:
                disk.evict(self._rng.choice(list(Cached)), 0)
            yield
        if disk.has_garbage and self._rng.random() < 0.5:
            disk.collect_garbage()

    def _install_snapshot(self) -> Iterator[None]:
        builder, blocks = SnapshotBuilder(self.either(), self.group, TERM, b""), list[bytes]()
        while not builder.finished:
            blocks += builder.step(self._rng.choice((2, 100)), STEP_BYTES)
            yield
        loaded = self._empty(self._disk_share)
        load_snapshot(loaded, Decoder().feed(b"".join(blocks)))
        self._restart(loaded)

    def _restart(self, loaded: Applier) -> None:
        self.restless = loaded
        if self._rng.random() < 0.5:  # A node may hear of a migration before or after it has caught up.
            self.record_writes(self._migration)
        loaded.replay(entry for entry in self._entries if entry.index > loaded.applied_index)
        self.record_writes(self._migration)
        if self._rng.random() < 0.3:  # Comparing warms the caches.
            self.compare()

    def _compare_digests(self) -> Iterator[None]:
        if (disk := self.restless.disk) is not None:
            disk.checkpoint_now(encode_checkpoint(self.restless, self.group, TERM, b""))
        one, other = builders = [DigestBuilder(self.steady), DigestBuilder(self.restless)]
        for builder in builders:
            builder.open()
        for builder in builders:
            while not builder.finished:
                builder.step(self._rng.choice((2, 100)))
            yield
        Checker.REPLICAS.require(
            one.hexdigest == other.hexdigest, f"the digests of group {self.group} differ"
        )


def _reopened(disk: DiskEngine) -> DiskEngine:
    assert isinstance(disk.store, MemoryStore)
    return DiskEngine(disk.store.view())
