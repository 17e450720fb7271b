"""The rules of replay, in particular if the start of the log was removed."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from redraft.raft.entry import EntryKind, HardState
from redraft.storage.wal.replay import GroupReplay, InvalidRecordError

PARTS, CONFIGURATION = int(EntryKind.BATCHES), int(EntryKind.CONFIGURATION)


def replayed(*records: tuple[str, int, int] | tuple[str, int]) -> GroupReplay:
    """Replay records given as (type, index, term).  The n-th has address 100 n and n bytes of data."""
    group = GroupReplay()
    for number, (what, index, *rest) in enumerate(records, 1):
        address, term = 100 * number, rest[0] if rest else 1
        match what:
            case "entry":
                group.entry(address, number, PARTS, term, index)
            case "configuration":
                group.entry(address, number, CONFIGURATION, term, index)
            case "copy":
                group.copy(address, number, PARTS, term, index)
            case "copy of configuration":
                group.copy(address, number, CONFIGURATION, term, index)
            case "compact":
                group.compact(address, term, index)
            case "restore":
                group.restore(address, term, index)
    return group


def entries_of(group: GroupReplay) -> list[tuple[int, int]]:
    """Return (index, address) of each entry after `finish`."""
    group.finish()
    return list(enumerate(group.addresses, group.first_index))


def entries(indexes: Sequence[int]) -> list[tuple[str, int, int]]:
    """Return entries of term 1."""
    return [("entry", index, 1) for index in indexes]


def test_replay_of_nothing_is_an_empty_group() -> None:
    """A group with only a saved vote starts with entry 1."""
    group = GroupReplay()
    group.save(40, HardState(3, 1))
    assert entries_of(group) == []
    assert (group.first_index, group.last_index, group.hard_state) == (1, 0, HardState(3, 1))


def test_replay_of_an_entry_truncates_the_log() -> None:
    """A conflicting entry is replaced, and all that follow it are removed (Raft §5.3)."""
    group = replayed(*entries([1, 2, 3, 4]), ("entry", 2, 2), ("entry", 3, 2))
    assert entries_of(group) == [(1, 100), (2, 500), (3, 600)]
    assert (group.run_starts, group.run_terms) == ([0, 1, 2], [0, 1, 2])


def test_replay_of_copies_restores_removed_entries() -> None:
    """Entries 1 to 3 were removed with their segment.  Their copies follow after entries 4 and 5."""
    group = replayed(*entries([4, 5]), ("copy", 1), ("copy", 2), ("copy", 3))
    assert entries_of(group) == [(1, 300), (2, 400), (3, 500), (4, 100), (5, 200)]


def test_replay_of_a_copy_replaces_the_address_of_its_entry() -> None:
    """While the old segment exists, the copy only changes the address.  Nothing is truncated."""
    group = GroupReplay()
    for index in (1, 2, 3):
        group.entry(100 * index, 7, PARTS, 1, index)
    group.copy(900, 7, PARTS, 1, 2)
    assert entries_of(group) == [(1, 100), (2, 900), (3, 300)]


def test_replay_of_a_copy_can_be_truncated_later() -> None:
    """A later entry truncates copies like other entries."""
    group = replayed(("copy", 1), ("copy", 2), ("copy", 3), ("entry", 2, 2))
    assert entries_of(group) == [(1, 100), (2, 400)]


def test_replay_from_the_middle_handles_truncation_below_its_start() -> None:
    """Entries 5 and 6 were truncated from 3 on.  Entries 1 and 2 follow as copies."""
    group = replayed(*entries([5, 6]), ("entry", 3, 2), ("copy", 1), ("copy", 2))
    assert entries_of(group) == [(1, 400), (2, 500), (3, 300)]


def test_replay_from_the_middle_accepts_entries_far_after_the_base() -> None:
    """The base was written again.  Entry 7 comes before the copies of 4 to 6."""
    group = replayed(("compact", 3), ("entry", 7), ("copy", 4), ("copy", 5), ("copy", 6))
    assert entries_of(group) == [(4, 300), (5, 400), (6, 500), (7, 200)]
    assert group.run_starts[0] == 3


def test_replay_of_a_compaction_before_known_entries_waits_for_copies() -> None:
    """Entries between the base and the known ones are missing until their copies are read."""
    group = replayed(("entry", 5), ("compact", 2), ("copy", 3), ("copy", 4))
    assert entries_of(group) == [(3, 300), (4, 400), (5, 100)]


def test_replay_of_a_compaction_after_known_entries_discards_all() -> None:
    """Compacted entries are not copied, so nothing is missing."""
    group = replayed(("compact", 3), *entries([8]), ("compact", 8), ("entry", 9))
    assert entries_of(group) == [(9, 400)]


def test_replay_of_a_restore_discards_everything() -> None:
    """Missing copies of earlier entries are no longer needed."""
    group = replayed(("entry", 9), ("compact", 4), ("restore", 20, 3), ("entry", 21, 3))
    assert entries_of(group) == [(21, 400)]
    group = replayed(("entry", 9), ("restore", 0, 0))
    assert (entries_of(group), group.first_index) == ([], 1)


def test_replay_keeps_configurations_in_order() -> None:
    """Also after truncation, compaction and copies in any order."""
    group = replayed(
        ("configuration", 6),
        ("entry", 7),
        ("configuration", 8),
        ("entry", 8, 2),
        ("compact", 2),
        ("copy of configuration", 3),
        ("copy", 4),
        ("copy of configuration", 5),
        ("compact", 3),
    )
    assert [index for index, _ in entries_of(group)] == [4, 5, 6, 7, 8]
    assert group.configurations == [5, 6]


@pytest.mark.parametrize(
    ("records", "complaint"),
    [
        ([("entry", 5)], "the entries before entry 5 are missing"),
        ([("entry", 1), ("entry", 4)], "entry 2 is missing"),
        ([("compact", 3), ("entry", 5)], "entry 4 is missing"),
        ([("copy", 1), ("copy", 3)], "entry 2 is missing"),
        ([("entry", 1, 3), ("entry", 2, 2)], "the term decreases at entry 2"),
        ([("restore", 3, 5), ("entry", 4, 2)], "the term decreases at entry 4"),
    ],
)
def test_replay_of_an_incomplete_log_is_refused(records: list[tuple[str, int, int]], complaint: str) -> None:
    """No entry may be missing in the end."""
    with pytest.raises(InvalidRecordError, match=complaint):
        entries_of(replayed(*records))


@pytest.mark.parametrize("what", ["entry", "copy", "compact"])
def test_replay_of_records_below_the_base_is_refused(what: str) -> None:
    """No valid record is written below a known base."""
    with pytest.raises(InvalidRecordError, match="follows a compaction up to 6"):
        replayed(("compact", 6), (what, 4))


def test_replay_of_a_different_copy_is_refused() -> None:
    """A copy with another term or length than the entry is damage."""
    with pytest.raises(InvalidRecordError, match="the copy of entry 1 differs"):
        replayed(("entry", 1, 1), ("copy", 1, 2))
