"""Apply: whole entries, in order, and nothing of them that this version does not understand."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from redraft.base.errors import OutdatedError
from redraft.base.resp import encode_request
from redraft.commands import semantics
from redraft.raft.entry import Entry, EntryKind
from redraft.replica.apply import Applier
from redraft.replica.request_batch import encode_batch, encode_payload, mark
from redraft.simulation.core.memory_log import MemoryLog
from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.topology.slots import SLOTS
from tests.rules import checks, storage_rules

CLOCK_MS = 1_700_000_000_000
KEYS = [b"key:%d" % number for number in range(50)]


def entry_of(index: int, batches: int = 2) -> Entry:
    """An entry of a few batches, each of which sets every key to the number of the entry and of the batch."""
    encoded = []
    for origin in range(1, batches + 1):
        commands = b"".join(encode_request([b"SET", key, b"%d.%d" % (index, origin)]) for key in KEYS)
        encoded.append(encode_batch(origin, 1, index, index, index == 1, [mark(len(KEYS), 2)], [commands]))
    return Entry(1, index, EntryKind.BATCHES, encode_payload(CLOCK_MS + index, 7, False, encoded))


def applier_of(*entries: Entry) -> Applier:
    """An empty replica over a log of these entries."""
    return Applier(Keyspace(HashEngine(), range(SLOTS)), MemoryLog(entries))


def values(applier: Applier) -> set[bytes]:
    """The values that a read of all keys returns."""
    data = b"".join(encode_request([b"GET", key]) for key in KEYS)
    return set(applier.read(data, [(len(KEYS), 2)], CLOCK_MS))


@checks(storage_rules.ONLY_WHOLE_COMMITTED_ENTRIES)
@pytest.mark.parametrize("bytes_max", [1, 100, 10_000])
def test_apply_slice_is_of_whole_entries(bytes_max: int) -> None:
    """However small a slice, a read between two of them sees all of an entry's batches or none."""
    applier = applier_of(*(entry_of(index) for index in range(1, 11)))
    reached = 0
    while reached < 10:
        results = applier.apply_slice(10, bytes_max)
        assert len(results) == 2 * (applier.applied_index - reached) > 0
        reached = applier.applied_index
        assert values(applier) == {b"$%d\r\n%d.2\r\n" % (len(b"%d.2" % reached), reached)}


@checks(storage_rules.ONLY_WHOLE_COMMITTED_ENTRIES)
def test_apply_stops_at_the_commit_index() -> None:
    """An entry that is only in the log may still be overwritten."""
    applier = applier_of(entry_of(1), entry_of(2))
    applier.apply_slice(1, 1 << 30)
    assert applier.applied_index == 1
    assert applier.apply_slice(1, 1 << 30) == []
    assert values(applier) == {b"$3\r\n1.2\r\n"}


@checks(storage_rules.ENTRIES_CARRY_SEMANTICS_VERSION)
def test_apply_refuses_an_unknown_semantics_version() -> None:
    """A node that is too old for an entry stops: it would get another state than the other replicas."""
    later = entry_of(2)
    changed = replace(later, data=bytes([semantics.NEWEST + 1]) + later.data[1:])
    applier = applier_of(entry_of(1), changed)
    applier.apply_slice(1, 1)
    with pytest.raises(OutdatedError, match="too old"):
        applier.apply_slice(2, 1)
    assert applier.applied_index == 1
    assert values(applier) == {b"$3\r\n1.2\r\n"}


def test_apply_refuses_a_version_that_was_never_released() -> None:
    """Its commands would be applied by the rules of another version."""
    entry = entry_of(1)
    with pytest.raises(OutdatedError, match="no release has used"):
        applier_of(replace(entry, data=bytes([3]) + entry.data[1:])).apply_slice(1, 1)


@checks(storage_rules.ENTRIES_CARRY_SEMANTICS_VERSION)
def test_apply_never_goes_back_to_an_older_semantics_version() -> None:
    """A new leader may not know yet that the cluster has switched: the group keeps its version."""
    first = entry_of(1)
    applier = applier_of(replace(first, data=bytes([5]) + first.data[1:]), entry_of(2))
    assert applier.semantics == 1
    applier.apply_slice(1, 1)
    assert applier.semantics == 5
    applier.apply_slice(2, 1)
    assert applier.semantics == 5
