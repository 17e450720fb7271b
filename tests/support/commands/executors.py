"""Executes the same sequence of requests on every engine, for comparison with redis-server.

Each executor runs a sequence in the same entries.  Between two entries, a disk engine continues a checkpoint,
so reads go through the memtable, a frozen memtable and the store.  Every sequence starts with an empty
engine.  Disk engines are opened once and emptied in between, as FLUSHALL does it; after a failed sequence the
engine is replaced.
"""

from __future__ import annotations

import random
from array import array
from binascii import crc32
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple, Protocol
from unittest.mock import patch

import pytest

from redraft.accel.scan import key_slot
from redraft.base.resp import encode_request
from redraft.commands.collections import collection
from redraft.commands.context import Context
from redraft.replica.state import execute_native
from redraft.replica.state.execute import execute_batch
from redraft.replica.state.prediction import predict
from redraft.replica.state.request_slots import keys_of_requests
from redraft.storage.engine.disk_engine import DiskEngine
from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.engine.value_record import collection_id, collection_size, with_id
from redraft.storage.keyspace import slot_deletion
from redraft.storage.keyspace.group_votes import Branch, Phase, Vote
from redraft.storage.keyspace.keyspace import Counts, Keyspace
from redraft.storage.stores import registry
from redraft.topology.slots import SLOTS
from tests.support.storage.python_engines import PythonHashEngine

Requests = Sequence[Sequence[bytes]]
Keys = list[tuple[int, bytes, bytes, list[tuple[bytes, bytes]]]]
"""Slot, key, record, members.  Collection ids count from the start of the sequence."""

NOTHING: Counts = (0, 0, 0)
STAGES = 3
"""Steps of a checkpoint: begin, write, finish."""
REQUESTS_PER_CHECKPOINT = 60
CHECKPOINTS_MAX = 6
MEMORY_BYTES = {"btree": 200}
"""One engine on disk evicts nearly everything from its cache, the others nearly nothing."""
CLEANED = 0.3
"""Share of the checkpoints after which garbage is collected."""
CAPTURED = 0.2
"""Share of the sequences after which a read view of all contents is checked."""


class Sequenced(NamedTuple):
    """A sequence of requests, and how to execute it."""

    entries: list[Requests]
    """Some may be empty.  Between two entries a disk engine does the next step of a checkpoint."""
    cleaned: list[bool]
    """Whether to collect garbage, by checkpoint."""
    is_captured: bool
    slots: frozenset[int]
    """The slots of all words, and so of all keys."""
    proto: int
    now_ms: int


def sequenced(requests: Requests, proto: int, now_ms: int) -> Sequenced:
    """Divide requests into entries; the cuts depend only on the requests."""
    rng = random.Random(crc32(b"".join(map(encode_request, requests))) + proto)
    rounds = min(1 + len(requests) // REQUESTS_PER_CHECKPOINT, CHECKPOINTS_MAX)
    cuts = sorted(rng.randint(1, len(requests)) for _ in range(STAGES * rounds))
    return Sequenced(
        [requests[start:end] for start, end in pairwise((0, *cuts, len(requests)))],
        [rng.random() < CLEANED for _ in range(rounds)],
        rng.random() < CAPTURED,
        frozenset(map(key_slot, {word for words in requests for word in words[1:]})),
        proto,
        now_ms,
    )


class Outcome(NamedTuple):
    """What must be the same on all engines: the replies and the contents."""

    replies: list[bytes]
    counts: Counts
    modified: tuple[object, object]
    next_deadline_ms: int | None
    keys: Keys


class Executor(Protocol):
    """Executes sequences on its own engine."""

    name: str

    def carry_out(self, sequence: Sequenced) -> Outcome:
        """Return the outcome; raises AssertionError if a handler raises or the counts are wrong."""

    def close(self) -> None:
        """Close the engine."""


class CheckedKeyspace(Keyspace):
    """Asserts that no change of a collection is without an entry in the journal for its key."""

    def commit_command(self, *command) -> None:
        """See `Keyspace.commit_command`."""
        named, changed = set(), set()
        for target, name, old in self.journal:
            if isinstance(target, int):
                records = old, self.engine.get(target, name)
                named.update((target, collection_id(record)) for record in records if record)
            else:
                changed.add((target.slot, target.id))
        assert changed <= named, "WATCH would miss a change"
        super().commit_command(*command)


@contextmanager
def without_packing() -> Iterator[None]:
    """Let the handlers store even small collections as members, as older data and shrunk collections are."""
    limits = _changed_limits(packs=False)
    with patch.object(collection, "EMPTY_BODIES", {}), patch.object(execute_native, "LIMITS", limits):
        yield


def set_native_limits(monkeypatch: pytest.MonkeyPatch, **changed: int) -> None:
    """Give the commands in C the limits that a test has given to the handlers."""
    monkeypatch.setattr(execute_native, "LIMITS", _changed_limits(**changed))


def _changed_limits(**changed: int) -> bytes:
    return execute_native.Limits._make(array("Q", execute_native.LIMITS))._replace(**changed).pack()


def new_context(*, fast: bool = True) -> Context:
    """Return a context for an empty keyspace of all slots, over a hash engine."""
    engine = HashEngine() if fast else PythonHashEngine()
    return Context(CheckedKeyspace(engine, range(SLOTS), NOTHING))


class InMemory:
    """Uses a new hash engine for every sequence; with `fast`, the one in C."""

    def __init__(self, *, fast: bool) -> None:
        self.name = "hash" if fast else "hash in Python"
        self._fast = fast

    def carry_out(self, sequence: Sequenced) -> Outcome:
        """See `Executor.carry_out`."""
        ctx = new_context(fast=self._fast)
        replies: list[bytes] = []
        for number, requests in enumerate(sequence.entries):
            replies += entry(ctx, requests, sequence, number)
        found = outcome(ctx.keyspace, sequence, replies)
        if sequence.is_captured:
            check_captured(ctx.keyspace, found.keys)
        return found

    def close(self) -> None:
        """See `Executor.close`."""


class OnDisk:
    """Uses one disk engine for all sequences."""

    def __init__(self, kind: str, directory: Path) -> None:
        self.name = kind
        self._directory = directory / kind
        self._engines = 0
        self._open()

    def carry_out(self, sequence: Sequenced) -> Outcome:
        """See `Executor.carry_out`."""
        with self._emptied_after() as keyspace:
            ctx = Context(keyspace)
            replies: list[bytes] = []
            for number, requests in enumerate(sequence.entries):
                if number:
                    self._go_on(number - 1, sequence.cleaned)
                replies += entry(ctx, requests, sequence, number)
            assert not self._engine.checkpointing
            found = outcome(keyspace, sequence, replies, self._made)
            if sequence.is_captured:
                for step in range(STAGES):
                    self._go_on(step, [False])
                check_captured(keyspace, found.keys, self._made)
            return found

    def close(self) -> None:
        """See `Executor.close`."""
        self._engine.close()

    def _open(self) -> None:
        path = self._directory / str(self._engines)
        path.parent.mkdir(parents=True, exist_ok=True)
        self._engines += 1
        self._engine = DiskEngine(registry.opener(self.name)(path), MEMORY_BYTES.get(self.name, 1 << 20))
        self._made = 0
        """Collections created by earlier sequences: an engine never reuses an id."""

    def _go_on(self, step: int, cleaned: Sequence[bool]) -> None:
        checkpoint, stage = divmod(step, STAGES)
        if stage == 0:
            self._engine.begin_checkpoint(b"")
        elif stage == 1:
            self._engine.write_checkpoint()
        else:
            self._engine.finish_checkpoint()
            if cleaned[checkpoint]:
                self._engine.collect_garbage()

    @contextmanager
    def _emptied_after(self) -> Iterator[Keyspace]:
        """Yield an empty keyspace, and empty it afterwards."""
        keyspace = Keyspace(self._engine, range(SLOTS), NOTHING)
        keyspace.collections_made = self._made
        try:
            yield keyspace
            slot_deletion.clear(keyspace)  # of the slots that `outcome` has found to be in use
            assert Keyspace(self._engine, keyspace.slots).counts == NOTHING
        except BaseException:
            self._engine.close()
            self._open()
            raise
        self._made = keyspace.collections_made


def entry(ctx: Context, requests: Requests, sequence: Sequenced, number: int) -> list[bytes]:
    """Execute requests as one entry; raises AssertionError if a handler raises."""
    ctx.keyspace.index = number + 1
    ctx.begin(now_ms=sequence.now_ms, write=True, seed=number)
    if not requests:
        return []
    prediction = predicted(ctx, requests, sequence.proto) if sequence.is_captured else None
    replies = executed(ctx, requests, sequence.proto)
    assert prediction is None or prediction == replies, f"{requests!r}: {prediction!r} is not {replies!r}"
    return replies


def predicted(ctx: Context, requests: Requests, proto: int) -> list[bytes] | None:
    """Return the replies that a coordinator would predict if the requests were a transaction."""
    encoded = list(map(encode_request, requests))
    if not all(map(keys_of_requests, encoded)):
        return None
    branch = Branch([], [], encoded, tuple(range(len(encoded))) if proto == 3 else ())
    terms = ctx.semantics, ctx.clock_offset_ms, ctx.keyspace.settings
    return predict(
        ctx.keyspace, Vote(Phase.PREPARED, branches=[branch], clock_ms=ctx.now_ms, terms=terms), ()
    )


def executed(ctx: Context, requests: Requests, proto: int) -> list[bytes]:
    """Execute requests as one batch; raises AssertionError if a handler raises."""
    replies = execute_batch(ctx, b"".join(map(encode_request, requests)), [(len(requests), proto)])
    if ctx.bugs:
        raise AssertionError(f"a handler raised in {requests!r}") from ctx.bugs[0]
    return replies


def outcome(keyspace: Keyspace, sequence: Sequenced, replies: list[bytes], made: int = 0) -> Outcome:
    """Return a sequence's outcome after checking the counts; `made` is the number of older collections."""
    next_deadline_ms = keyspace.next_deadline_ms()
    modified = keyspace.modified and keyspace.modified_slots(), keyspace.recent_writes.dump()
    keyspace.slots = sorted(sequence.slots)
    check_counts(keyspace)  # so there are no keys in other slots
    keys = []
    for slot in keyspace.slots:
        found = sorted(keyspace.engine.items(slot))
        assert len(found) == keyspace.engine.slot_size(slot)
        for key, record in found:
            number = collection_id(record)
            members = keyspace.engine.members(slot, number).range() if number else []
            assert not number or len(members) == collection_size(record)[0], "copies would see damage"
            keys.append((slot, key, with_id(record, number - made) if number else record, members))
    return Outcome(replies, keyspace.counts, modified, next_deadline_ms, keys)


def check_captured(keyspace: Keyspace, keys: Keys, made: int = 0) -> None:
    """Assert that a read view has exactly these keys and members, so nothing deleted is left."""
    captured = keyspace.engine.open_read_view()
    found = {
        (run.slot, run.id, name): value
        for runs in iter(lambda: captured.read(1000), [])
        for run in runs
        for name, value in zip(run.keys, run.records, strict=True)
    }
    keyspace.engine.close_read_view()
    expected = {}
    for slot, key, record, members in keys:
        number = collection_id(record)
        expected[slot, 0, key] = with_id(record, number + made) if number else record
        expected.update(((slot, number + made, name), value) for name, value in members)
    assert found == expected


def check_counts(keyspace: Keyspace) -> None:
    """Assert that the keyspace's counts match the engine's contents."""
    fresh = Keyspace(keyspace.engine, keyspace.slots)
    for name in ("key_count", "expiring_count", "data_bytes"):
        assert getattr(keyspace, name) == getattr(fresh, name), name
    for name in ("with_fields", "only_fields", "uploads"):
        assert getattr(keyspace.databases, name) == getattr(fresh.databases, name), name
    assert not keyspace.journal


def executors(directory: Path) -> list[Executor]:
    """Return an executor for each way to use an engine."""
    on_disk = [OnDisk(kind, directory) for kind in registry.STORES]
    return [InMemory(fast=True), InMemory(fast=False), *on_disk]
