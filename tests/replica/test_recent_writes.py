"""Whether a key has changed: exact within the limit, never a wrong no, and alike on all replicas."""

from __future__ import annotations

from binascii import crc32
from random import Random

import pytest

from redraft.accel.scan import key_slot
from redraft.base.apply_format import RECENT_KEYS, SMALL_GROUP_RECENT_KEYS, SMALL_GROUP_SLOTS
from redraft.base.resp import encode_request
from redraft.commands import semantics
from redraft.raft.entry import Entry, EntryKind
from redraft.replica.apply import Applier
from redraft.replica.digest import DigestBuilder
from redraft.replica.request_batch import encode_batch, encode_payload, mark
from redraft.replica.snapshot_conversion import SnapshotBuilder, SnapshotLoader
from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.keyspace import recent_writes, slot_deletion
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.snapshot.format import Decoder
from redraft.topology.slots import SLOTS
from tests.rules import checks, transaction_rules
from tests.support.campaign import seeds
from tests.support.storage.python_engines import PythonHashEngine

SLOT = key_slot(b"{t}")
SAME_CRC = b"{t}plumless", b"{t}buckeroo"


class Replica:
    """A group's state, with the slot of the tag `t` and those after it."""

    def __init__(self, slots: int = SLOTS, engine: type[HashEngine | PythonHashEngine] = HashEngine) -> None:
        self._slots, self._engine = [(SLOT + at) % SLOTS for at in range(slots)], engine
        self.applier = Applier(Keyspace(engine(), self._slots), None)

    def apply(self, *commands: list[bytes], version: int = semantics.NEWEST) -> int:
        """Apply an entry, and return its index."""
        index = self.applier.applied_index + 1
        requests = [b"".join(map(encode_request, commands))]
        batch = encode_batch(1, 1, index, index, index == 1, [mark(len(commands), 2)], requests)
        payload = encode_payload(index, 0, False, [batch], version)
        self.applier.apply_entries([Entry(1, index, EntryKind.BATCHES, payload)])
        return index

    def write(self, *keys: bytes, version: int = semantics.NEWEST) -> int:
        return self.apply(*[[b"SET", key, b""] for key in keys], version=version)

    def has_changed(self, key: bytes, index: int) -> bool:
        return self.applier.keyspace.has_changed(key_slot(key), key, index)

    def restart(self) -> None:
        """Replace the state by that of its snapshot."""
        builder, decoder = SnapshotBuilder(self.applier, 1, 1, b""), Decoder()
        loader = SnapshotLoader(Applier(Keyspace(self._engine(), self._slots), None))
        while not builder.finished:
            for item in decoder.feed(b"".join(builder.step(1000, 1 << 20))):
                loader.take(item)
        self.applier = loader.applier

    def digest(self) -> str:
        builder = DigestBuilder(self.applier)
        builder.open()
        while not builder.finished:
            builder.step(1000)
        return builder.hexdigest


@pytest.mark.slow
@checks(transaction_rules.WATCH_INVENTS_NO_CHANGE)
@pytest.mark.parametrize(
    ("slots", "limit"), [(SMALL_GROUP_SLOTS, RECENT_KEYS), (SMALL_GROUP_SLOTS - 1, SMALL_GROUP_RECENT_KEYS)]
)
def test_writes_of_other_keys_are_no_change(slots: int, limit: int) -> None:
    """Up to the limit, even in one slot and when the question begins at the end of a generation."""
    replica = Replica(slots)
    watched = [b"{t}watched:%d" % number for number in range(200)]
    others = [b"{t}%d" % number for number in range(limit - 1)]
    since = replica.write(*watched, *others[len(watched) :])
    replica.write(*others)
    replica.write(*others[:1000])
    assert not any(replica.has_changed(key, since) for key in watched)
    assert all(replica.has_changed(key, since - 1) for key in watched)


@pytest.mark.slow
@checks(transaction_rules.WATCH_INVENTS_NO_CHANGE)
@pytest.mark.parametrize("seed", seeds(3, 100))
def test_changes_are_exact_within_the_limit(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Beyond it none is missed.  Engines, the order within an entry and restarts make no difference."""
    limit, rng = 12, Random(seed)
    monkeypatch.setattr(recent_writes, "RECENT_KEYS", limit)
    keys = [b"{t}%d" % number for number in range(60)]
    steady, restarted = Replica(), Replica(engine=PythonHashEngine)
    last_written: dict[bytes, int] = {}
    for _ in range(80):
        written = rng.choices(keys, k=rng.choices((1, 4, 40), (10, 10, 1))[0])
        index = steady.write(*written)
        restarted.write(*reversed(written))
        last_written |= dict.fromkeys(written, index)
        if not rng.randrange(8):
            restarted.restart()
        for since in range(max(0, index - 16), index + 1):
            changed = {key for key, at in last_written.items() if at > since}
            reported = {key for key in keys if steady.has_changed(key, since)}
            assert reported == changed if len(changed) < limit else reported >= changed
        state = steady.applier.keyspace.recent_writes.dump()
        assert state == restarted.applier.keyspace.recent_writes.dump()
        assert state[2] is not None
        assert len(state[2][1] + state[2][2]) < 3 * limit * 16, "the memory is bounded"
    assert steady.digest() == restarted.digest()


def test_digest_covers_the_recent_writes() -> None:
    """The same keys and slots, written in another order."""
    first, second = Replica(), Replica()
    for one, other in (SAME_CRC, reversed(SAME_CRC)):
        first.write(one)
        second.write(other)
    assert first.digest() != second.digest()


def test_change_of_whole_slots_leaves_other_slots_exact(monkeypatch: pytest.MonkeyPatch) -> None:
    """As when slots are imported, or a large FLUSHALL empties them; also from the previous generation."""
    monkeypatch.setattr(slot_deletion, "NAMED_KEYS_MAX", 0)
    monkeypatch.setattr(recent_writes, "RECENT_KEYS", 3)
    replica = Replica()
    since = replica.write(b"{t}a")
    replica.apply([b"FLUSHALL"])
    for written in (b"{u}a", b"{u}b"):
        replica.write(written)
        assert replica.has_changed(b"{t}a", since)
        assert not replica.has_changed(b"{u}c", since)


@checks(transaction_rules.WATCH_INVENTS_NO_CHANGE)
@pytest.mark.parametrize("restarts", [False, True])
def test_release_0_2_has_buckets_until_the_switch(restarts: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its entries keep their false alarms.  What they wrote is known by slot afterwards, and not missed."""
    monkeypatch.setattr(recent_writes, "RECENT_KEYS", 2)  # buckets are not forgotten, whatever the limit
    watched, other = SAME_CRC
    assert crc32(watched) == crc32(other)
    replica = Replica()
    first = replica.write(b"{t}a", version=semantics.RELEASE_0_2)
    last = replica.write(other, version=semantics.RELEASE_0_2)
    if restarts:
        replica.restart()
    assert replica.has_changed(watched, first)
    assert not replica.has_changed(b"{t}a", first)
    replica.write(b"{t}b")
    assert replica.has_changed(other, first)
    replica.write(other)
    if restarts:
        replica.restart()
    assert replica.has_changed(other, last)
    assert not replica.has_changed(watched, last)
