"""The write-ahead log: appends, truncation, caching, reads, and the number of writes."""

from __future__ import annotations

import os
import random
import select
from dataclasses import replace
from pathlib import Path

import pytest

from redraft.accel.record import BATCH_RECORDS_MAX
from redraft.base.errors import ConfigError, CorruptionError
from redraft.raft.entry import Entry, HardState
from redraft.raft.log_view import CompactedError
from redraft.simulation.checkers.group_log_model import contents
from redraft.storage.wal import WalOptions, WriteAheadLog
from tests.storage.wal.small_log import DIRECTORY, SMALL, append, entry, opened
from tests.support.campaign import seeds
from tests.support.storage.faulty_file_system import FaultyFileSystem


def test_new_group_is_empty() -> None:
    """A new group starts at index 1, in term 0, without a vote."""
    view = opened(FaultyFileSystem()).group(7)
    assert (view.first_index, view.last_index, view.hard_state) == (1, 0, HardState(0, 0))
    assert (view.term(0), view.term(1)) == (0, 0)


def test_append_is_visible_at_once_and_durable_later() -> None:
    """Entries are readable before the writer has run.  The durable sequence number advances afterwards."""
    files = FaultyFileSystem()
    log = opened(files)
    view = log.group(1)
    view.append([entry(1), entry(2, term=2)])
    view.save(HardState(2, 3))
    assert view.slice(1, 3, 1000) == [entry(1), entry(2, term=2)]
    assert (view.term(1), view.term(2), view.term(3)) == (1, 2, 0)
    assert view.hard_state == HardState(2, 3)
    before = log.take_durable()
    sequence = log.flush()
    assert log.take_durable() == before < sequence
    log.step()
    assert log.take_durable() == sequence


def test_fileno_signals_each_durable_batch_once() -> None:
    """An edge-triggered epoll gets one event for each sync, although nobody reads the descriptor."""
    log = opened(FaultyFileSystem())
    with select.epoll() as ready:
        ready.register(log.fileno(), select.EPOLLIN | select.EPOLLET)
        ready.poll(0)
        for _ in range(3):
            sequence = append(log, 1)
            assert not ready.poll(0)
            log.step()
            assert ready.poll(0)
            assert log.take_durable() == sequence


def test_flush_writes_all_groups_in_one_write() -> None:
    """Everything appended since the last flush takes one write and one fdatasync."""
    files = FaultyFileSystem()
    log = opened(files)
    for group in range(1, 9):
        log.group(group).append([entry(1), entry(2)])
        log.group(group).save(HardState(1, 1))
    sequence = log.flush()
    writes, syncs = files.writes, files.syncs
    log.step()
    assert (files.writes - writes, files.syncs - syncs) == (1, 1)
    assert log.take_durable() == sequence


def test_flushes_while_the_disk_is_busy_share_a_sync() -> None:
    """Batches flushed during a sync are all written before the next one."""
    files = FaultyFileSystem()
    log = opened(files)
    syncs = files.syncs
    sequences = [append(log, 1) for _ in range(5)]
    log.step()
    assert files.syncs - syncs == 1
    assert log.take_durable() == sequences[-1] == sequences[0] + 4


def test_flush_of_nothing_returns_the_last_sequence() -> None:
    """An empty flush writes nothing."""
    files = FaultyFileSystem()
    log = opened(files)
    sequence = append(log, 1)
    assert log.flush() == sequence
    log.step()
    writes = files.writes
    assert log.flush() == sequence
    log.step()
    assert files.writes == writes


def test_slice_gives_one_entry_at_least_then_stays_within_bytes() -> None:
    """bytes_max counts data.  The first entry is returned whatever its size."""
    log = opened(FaultyFileSystem())
    append(log, 1, 10, size=100)
    view = log.group(1)
    assert [e.index for e in view.slice(1, 11, 1)] == [1]
    assert [e.index for e in view.slice(1, 11, 299)] == [1, 2]
    assert [e.index for e in view.slice(4, 11, 300)] == [4, 5, 6]
    assert [e.index for e in view.slice(9, 11, 10**6)] == [9, 10]


def test_append_truncates_a_conflicting_suffix() -> None:
    """An append at an existing index replaces the rest of the log (Raft §5.3), also after a restart."""
    files = FaultyFileSystem()
    log = opened(files)
    append(log, 1, 6, term=1)
    append(log, 2, 3, term=1)
    view = log.group(1)
    view.append([entry(4, term=3), entry(5, term=3)])
    assert (view.last_index, view.term(3), view.term(4), view.term(6)) == (5, 1, 3, 0)
    log.close()
    view = opened(files).group(1)
    assert contents(view) == [entry(1), entry(2), entry(3), entry(4, 3), entry(5, 3)]


def test_append_with_a_gap_or_a_lower_term_is_a_bug() -> None:
    """Indexes have no gaps and terms never decrease.  Anything else is an assertion error."""
    log = opened(FaultyFileSystem())
    append(log, 1, 3, term=2)
    with pytest.raises(AssertionError, match="5 does not follow 3"):
        log.group(1).append([entry(5, term=2)])
    with pytest.raises(AssertionError, match="the term decreases"):
        log.group(1).append([entry(4, term=1)])
    log.group(2).save(HardState(3, 1))
    with pytest.raises(AssertionError, match="the term decreases"):
        log.group(2).save(HardState(2, 1))


def test_slice_below_the_first_index_is_compacted() -> None:
    """Entries below first_index are only in a snapshot."""
    log = opened(FaultyFileSystem())
    append(log, 1, 3)
    with pytest.raises(CompactedError):
        log.group(1).slice(0, 2, 100)


def test_close_and_open_restores_groups_terms_and_votes() -> None:
    """After a restart all entries and hard states are there, and the log continues."""
    files = FaultyFileSystem()
    log = opened(files)
    for group in (1, 2, 5):
        append(log, group, 3 * group, term=group)
        log.group(group).save(HardState(group + 1, group))
    log.close()
    log = opened(files)
    assert log.groups() == [1, 2, 5]
    for group in (1, 2, 5):
        view = log.group(group)
        assert contents(view) == [entry(index, group) for index in range(1, 3 * group + 1)]
        assert view.hard_state == HardState(group + 1, group)
    append(log, 5, 1, term=9)
    log.close()
    assert opened(files).group(5).last_index == 16


def test_entries_and_empty_data_keep_their_kind() -> None:
    """Also a NOOP without data, and unknown kinds."""
    files = FaultyFileSystem()
    log = opened(files)
    entries = [Entry(1, 1, 0, b""), Entry(1, 2, 200, b"x"), Entry(1, 3, 3, b"")]
    log.group(1).append(entries)
    log.close()
    assert contents(opened(files).group(1)) == entries


def test_log_uses_several_segments_and_extends_one_for_a_large_batch() -> None:
    """A batch larger than a segment extends it."""
    files = FaultyFileSystem()
    log = opened(files)
    expected = []
    for index in range(1, 41):
        size = 200_000 if index == 20 else 5000
        log.group(1).append([entry(index, size=size)])
        expected.append(entry(index, size=size))
        log.sync()
    log.close()
    assert len(files.names(DIRECTORY)) > 4
    assert contents(opened(files).group(1)) == expected


def test_batch_waits_for_the_next_segment_without_blocking_the_caller() -> None:
    """Without a spare segment, flush returns and entries are readable.  They become durable in order."""
    files = FaultyFileSystem()
    log = WriteAheadLog.open(DIRECTORY, SMALL, files)  # no step yet: no spare
    for _ in range(12):
        sequence = append(log, 1, size=5000)
    log._writer.step()
    assert log.take_durable() < sequence
    assert len(contents(log.group(1))) == 12
    log.step()
    log.take_durable()
    log.step()
    assert log.take_durable() == sequence
    log.close()
    assert len(contents(opened(files).group(1))) == 12


def test_a_batch_has_a_limit_of_records() -> None:
    """More records are split into several batches."""
    files = FaultyFileSystem()
    log = opened(files)
    before = log.flush()
    view = log.group(1)
    view.append([Entry(1, index, 1, b"") for index in range(1, BATCH_RECORDS_MAX + 100)])
    assert log.flush() == before + 2
    log.close()
    assert opened(files).group(1).last_index == BATCH_RECORDS_MAX + 99


def test_cache_evicts_only_durable_entries_and_reads_them_back() -> None:
    """Above its limit the cache evicts the oldest durable entries, which slices then read from disk."""
    files = FaultyFileSystem()
    log = opened(files, replace(SMALL, cache_bytes=5000))
    append(log, 1, 20)
    append(log, 2, 20)
    assert log._cache.bytes == 40 * 300
    log.step()
    log.take_durable()
    assert log._cache.bytes <= 5000
    append(log, 1, 30)
    assert log._cache.bytes >= 30 * 300
    log.take_durable()
    assert log._cache.bytes >= 30 * 300, "not durable, so not on disk"
    assert contents(log.group(1)) == [entry(index) for index in range(1, 51)]
    assert contents(log.group(2)) == [entry(index) for index in range(1, 21)]


def test_uncached_entries_are_freed_once_and_read_from_disk() -> None:
    log = opened(FaultyFileSystem(), replace(SMALL, cache_bytes=20 * 300))
    append(log, 1, 20)
    log.sync()
    log.uncache(1, 15)
    assert log._cache.bytes == 5 * 300
    append(log, 2, 20)
    log.sync()
    assert log._cache.bytes == 20 * 300
    assert contents(log.group(1)) == [entry(index) for index in range(1, 21)]


def test_damage_found_when_reading_an_entry_is_reported() -> None:
    """A damaged entry raises CorruptionError with file, offset and group."""
    files = FaultyFileSystem()
    log = opened(files, replace(SMALL, cache_bytes=0))
    append(log, 1)
    append(log, 3, 5)
    log.sync()
    name = files.names(DIRECTORY)[0]
    at = files.read_file(name).index(entry(4).data)
    files.flip(name, at + 30, 2)
    assert log.group(3).slice(1, 4, 10**6) == [entry(1), entry(2), entry(3)]
    with pytest.raises(
        CorruptionError, match=rf"{name} is damaged at offset {at - 40}, in an entry of group 3"
    ):
        log.group(3).slice(2, 6, 10**6)


@pytest.mark.parametrize("seed", seeds(3, 30))
def test_log_agrees_with_a_list(seed: int) -> None:
    """Random appends, truncations, votes, flushes, slices and restarts give the same result as a list."""
    print(f"seed {seed}")
    chance = random.Random(seed)
    files = FaultyFileSystem(seed)
    options = replace(SMALL, cache_bytes=chance.choice([0, 3000, 1 << 20]))
    log = opened(files, options)
    model: dict[int, list[Entry]] = {group: [] for group in (1, 2, 3)}
    votes = dict.fromkeys(model, HardState())
    term = 1
    for _ in range(300):
        group = chance.choice(list(model))
        entries, view = model[group], log.group(group)
        match chance.randrange(12):
            case 0:
                term += 1
                votes[group] = HardState(term, chance.randrange(4))
                view.save(votes[group])
            case 1 if entries:
                del entries[chance.randrange(len(entries)) :]
                entries.append(entry(len(entries) + 1, term, chance.randrange(3000)))
                view.append(entries[-1:])
            case 2:
                log.close()
                log = opened(files, options)
            case 3 | 4:
                log.step()
                log.take_durable()
            case 5:
                log.flush()
            case 6 | 7 if entries:
                low = chance.randrange(len(entries))
                high = chance.randrange(low, len(entries)) + 1
                limit = chance.randrange(8000)
                got = view.slice(low + 1, high + 1, limit)
                assert got == entries[low : low + len(got)]
                assert len(got) == high - low or sum(len(e.data) for e in entries[low:high]) > limit
            case _:
                first, count = len(entries) + 1, chance.randrange(1, 4)
                added = [entry(i, term, chance.randrange(2000)) for i in range(first, first + count)]
                view.append(added)
                entries += added
        for number, expected in model.items():
            view = log.group(number)
            assert (view.last_index, view.hard_state) == (len(expected), votes[number])
            asked = chance.randrange(len(expected) + 2)
            assert view.term(asked) == (expected[asked - 1].term if 0 < asked <= len(expected) else 0)
    log.close()
    log = opened(files, options)
    assert {group: contents(log.group(group)) for group in model} == model


def test_log_survives_restarts_with_real_files_and_threads(tmp_path: Path) -> None:
    """With the real disk, writer thread and segment allocator, several segments and restarts."""
    options = WalOptions(segment_bytes=256 << 10, first_segment_bytes=128 << 10, reserve_bytes=16 << 10)
    count = 0
    for _ in range(3):
        log = WriteAheadLog.open(tmp_path / "log", options)
        assert log.group(1).last_index == count
        for _ in range(100):
            append(log, 1, size=4000)
            append(log, 2, size=10)
            count += 1
        log.sync()
        assert contents(log.group(1)) == [entry(index, size=4000) for index in range(1, count + 1)]
        log.close()
        log.close()
    assert WriteAheadLog.exists(tmp_path / "log")
    assert not WriteAheadLog.exists(tmp_path)


def test_descriptors_are_closed_with_the_log(tmp_path: Path) -> None:
    """No descriptor is left open after close."""
    options = WalOptions(
        segment_bytes=64 << 10, first_segment_bytes=32 << 10, reserve_bytes=4 << 10, cache_bytes=0
    )
    before = len(os.listdir("/proc/self/fd"))
    log = WriteAheadLog.open(tmp_path, options)
    for _ in range(300):
        append(log, 1, size=4000)
        log.sync()
    assert len(contents(log.group(1))) == 300
    assert len(os.listdir("/proc/self/fd")) - before < 25
    log.close()
    assert len(os.listdir("/proc/self/fd")) == before


def test_options_that_leave_no_room_for_the_reserve_are_refused() -> None:
    """The error says what to do."""
    with pytest.raises(ConfigError, match="make them at least four and two times as large"):
        WalOptions(segment_bytes=1 << 20, reserve_bytes=1 << 20)
    with pytest.raises(ConfigError, match="multiple of 4096"):
        WalOptions(segment_bytes=(64 << 20) + 1)
