"""Recovery: each rule of docs/internals/log.md, tested with crashes, damage and random runs."""

from __future__ import annotations

import contextlib
import os
import random
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

from redraft.accel.record import BATCH_HEADER, BATCH_HEADER_BYTES, batch_seal, crc32c
from redraft.base.errors import CorruptionError, DirectoryError, StorageFailedError
from redraft.raft.entry import Entry, HardState
from redraft.simulation.checkers.group_log_model import contents
from redraft.simulation.world.disk import SECTOR
from redraft.storage.wal import WriteAheadLog
from redraft.storage.wal.pending_batch import encode_batch
from redraft.storage.wal.segment_format import DATA_START, SegmentHeader, segment_name
from tests.rules import checks, storage_rules
from tests.storage.wal.small_log import DIRECTORY, SMALL, append, entry, opened
from tests.support.campaign import runs, seeds, stride
from tests.support.storage.faulty_file_system import FaultyFileSystem

FIRST = segment_name(1)


def batches(files: FaultyFileSystem, name: str) -> list[int]:
    """Return the offsets of the batches in a segment."""
    content, at, found = files.read_file(name), DATA_START, []
    while at + BATCH_HEADER_BYTES <= len(content) and any(content[at : at + BATCH_HEADER_BYTES]):
        found.append(at)
        at += BATCH_HEADER_BYTES + BATCH_HEADER.unpack_from(content, at)[4]
    return found


def written(count: int, size: int = 300) -> FaultyFileSystem:
    """Return a disk after a power failure, with `count` synced batches of one entry."""
    files = FaultyFileSystem()
    log = opened(files)
    for index in range(count):
        append(log, 1 + index % 2, size=size)
        log.sync()
    files.cut_power("nothing")
    return files


def test_first_start_creates_an_empty_log() -> None:
    """The first segment is durable when open returns."""
    files = FaultyFileSystem()
    WriteAheadLog.open(DIRECTORY, SMALL, files)
    files.cut_power("nothing")
    assert files.names(DIRECTORY) == [FIRST]
    assert opened(files).groups() == []


@checks(storage_rules.DURABLE_ONLY_AFTER_SYNC)
def test_durable_entries_survive_a_crash() -> None:
    """Everything covered by take_durable is found, even if all unsynced data is lost."""
    files = written(10)
    log = opened(files)
    assert [log.group(group).last_index for group in (1, 2)] == [5, 5]


def test_unsynced_batch_is_truncated_at_every_length() -> None:
    """A partially written last batch is truncated, and everything before it stays."""
    size = len(encode_batch(1, b"", 0)) + 40 + 304
    for length in range(0, size, 7):
        files = written(3)
        content = files.read_file(FIRST)
        last = batches(files, FIRST)[-1]
        assert BATCH_HEADER_BYTES + BATCH_HEADER.unpack_from(content, last)[4] == size
        files.damage(FIRST, last + length, bytes(size - length))
        whole = not any(content[last + length : last + size])
        log = opened(files)
        assert [log.group(group).last_index for group in (1, 2)] == [2 if whole else 1, 1]


@checks(storage_rules.ONLY_TORN_TAIL_TRUNCATED)
def test_unsynced_batch_with_random_bytes_is_truncated() -> None:
    """A torn last batch is never valid, whatever bytes it contains."""
    for position in range(0, BATCH_HEADER_BYTES + 40 + 300, stride(7)):
        files = written(3)
        files.flip(FIRST, batches(files, FIRST)[-1] + position, position % 8)
        log = opened(files)
        assert [log.group(group).last_index for group in (1, 2)] == [1, 1]


def test_file_that_ends_in_a_batch_is_truncated() -> None:
    """A file that ends inside its last batch has a torn tail too."""
    files = written(3)
    files.truncate(DIRECTORY / FIRST, batches(files, FIRST)[-1] + 100)
    assert opened(files).group(1).last_index == 1


@checks(storage_rules.ONLY_TORN_TAIL_TRUNCATED)
def test_batch_after_a_lost_one_is_truncated() -> None:
    """A power failure may keep batch N+1 and lose batch N.  Neither was synced, so both are truncated."""
    files = FaultyFileSystem()
    log = opened(files)
    append(log, 1, size=SECTOR)
    log.sync()
    for _ in range(3):
        append(log, 1, size=3 * SECTOR)
    log.step()  # three batches in one sync ...
    files.cut_power("all")
    second = batches(files, FIRST)[1]
    files.damage(FIRST, second, bytes(SECTOR))  # ... of which the first sector was lost
    log = opened(files)
    assert contents(log.group(1)) == [entry(1, size=SECTOR)]


@checks(storage_rules.ONLY_TORN_TAIL_TRUNCATED)
def test_damage_of_a_durable_record_is_refused_by_name() -> None:
    """A damaged record that a later batch shows to be durable is refused with file, offset and group."""
    files = written(4)
    third = batches(files, FIRST)[1]
    record = third + BATCH_HEADER_BYTES
    files.flip(FIRST, record + 40 + 17, 3)
    with pytest.raises(CorruptionError) as caught:
        opened(files)
    assert f"{DIRECTORY / FIRST} is damaged at offset {record}, in a record of group 2" in str(caught.value)
    assert "shows that it was synced" in str(caught.value)


def test_damage_of_a_durable_batch_header_is_refused() -> None:
    """The search for later batches does not depend on the damaged length."""
    for position in range(BATCH_HEADER_BYTES):
        files = written(4)
        second = batches(files, FIRST)[1]
        files.flip(FIRST, second + position, 5)
        with pytest.raises(CorruptionError, match=f"offset {second}:"):
            opened(files)


@checks(storage_rules.CHECKSUMS_CHAINED)
def test_zeros_in_place_of_durable_batches_are_refused() -> None:
    """Zeros from a lost extent are not taken for the end of the log if later batches follow."""
    files = written(12)
    places = batches(files, FIRST)
    files.damage(FIRST, places[3], bytes(places[-1] - places[3]))
    with pytest.raises(CorruptionError, match=f"offset {places[3]}:"):
        opened(files)


def test_damage_of_an_earlier_segment_is_refused() -> None:
    """A later segment shows that an earlier one was durable."""
    files = written(150, size=2000)
    assert len(files.names(DIRECTORY)) > 4
    name = files.names(DIRECTORY)[1]
    last = batches(files, name)[-1]
    files.damage(name, last, bytes(100))
    with pytest.raises(CorruptionError, match=f"{name} is damaged at offset {last}.* shows"):
        opened(files)


@checks(storage_rules.ONLY_TORN_TAIL_TRUNCATED)
def test_damage_of_the_last_batch_is_refused_after_a_clean_stop() -> None:
    """A clean stop seals the log, so synced data is never taken for a torn tail."""
    files = FaultyFileSystem()
    log = opened(files)
    append(log, 1, 3)
    log.close()
    files.flip(FIRST, DATA_START + 100, 1)
    with pytest.raises(CorruptionError):
        opened(files)


def test_damage_of_the_last_batch_is_refused_after_a_seal() -> None:
    """seal() records what is durable.  A second call writes nothing."""
    files = FaultyFileSystem()
    log = opened(files)
    append(log, 1, 3)
    log.sync()
    assert log.seal() == log.seal() == log.sync()
    files.cut_power("nothing")
    files.flip(FIRST, DATA_START + 100, 1)
    with pytest.raises(CorruptionError):
        opened(files)


def test_damage_of_a_segment_header_is_refused() -> None:
    """A segment gets its name when its header is durable, so an invalid header is damage."""
    for position in range(56):
        files = written(2)
        files.flip(FIRST, position, 0)
        with pytest.raises(CorruptionError, match=FIRST):
            opened(files)


def test_missing_segment_is_refused() -> None:
    """The error names the missing segment, in the middle or at the start."""
    for missing in (0, 2):
        files = written(150, size=2000)
        names = files.names(DIRECTORY)
        files.remove(DIRECTORY / names[missing])
        with pytest.raises(CorruptionError, match=f"{names[missing]} is missing"):
            opened(files)


def test_segment_of_another_log_is_refused() -> None:
    """A file of another node is detected by its log id, a renamed one by its number."""
    files, other = written(2), written(2)
    header = SegmentHeader.decode(other.read_file(FIRST), Path(FIRST))
    foreign = header._replace(number=2, log_id=header.log_id ^ 1)
    fd = files.create(DIRECTORY / segment_name(2))
    files.write(fd, foreign.encode(), 0)
    with pytest.raises(CorruptionError, match="belongs to a different log"):
        opened(files)
    files.write(fd, header._replace(number=3).encode(), 0)
    with pytest.raises(CorruptionError, match="renamed or copied"):
        opened(files)


def test_newer_format_is_refused_without_touching_it() -> None:
    """An unknown format version is named, and the file stays unchanged."""
    files = written(2)
    block = bytearray(files.read_file(FIRST)[:DATA_START])
    block[12] = 2
    block[8:12] = crc32c(bytes(block[12:56])).to_bytes(4, "little")
    files.damage(FIRST, 0, bytes(block))
    before = files.read_file(FIRST)
    with pytest.raises(DirectoryError, match="log format 2"):
        opened(files)
    assert files.read_file(FIRST) == before


@checks(storage_rules.ONLY_TORN_TAIL_TRUNCATED)
def test_flipped_bits_are_refused_or_harmless() -> None:
    """A flipped bit anywhere in a cleanly closed log is refused, or was outside the log."""
    seed = 20
    print(f"seed {seed}")
    chance = random.Random(seed)
    refused = harmless = 0
    flips = runs(60, 300)
    for _ in range(flips):
        files = FaultyFileSystem(seed)
        log = opened(files)
        for index in range(30):
            append(log, 1 + index % 3, size=chance.randrange(1500))
            log.group(1).save(HardState(index, 1))
            log.sync()
        expected = [contents(log.group(group)) for group in (1, 2, 3)]
        log.close()
        name = chance.choice(files.names(DIRECTORY))
        files.flip(name, chance.randrange(len(files.read_file(name))), chance.randrange(8))
        try:
            log = opened(files)
        except CorruptionError as error:
            refused += name in str(error)
        else:
            harmless += 1
            assert [contents(log.group(group)) for group in (1, 2, 3)] == expected
            assert log.group(1).hard_state == HardState(29, 1)
    assert refused + harmless == flips, "each refusal names the file"
    assert refused > flips // 10


@checks(storage_rules.CHECKSUMS_CHAINED)
def test_stale_records_after_the_end_do_not_become_valid_again() -> None:
    """After truncation the same entries are written again.  Old records after them stay invalid."""
    files = FaultyFileSystem()
    log = opened(files)
    append(log, 1, size=SECTOR)
    log.sync()
    for _ in range(3):
        append(log, 1, size=SECTOR)  # 2, 3, 4 in one sync
    log.step()
    files.cut_power("all")
    places = batches(files, FIRST)
    files.damage(FIRST, places[1], bytes(places[2] - places[1]))  # 2 is lost, 3 and 4 are stale
    log = opened(files)
    assert log.group(1).last_index == 1
    append(log, 1, size=SECTOR)  # the same 2 again: 3 would fit behind it
    log.sync()
    files.cut_power("all")
    log = opened(files)
    assert log.group(1).last_index == 2
    files.kill()
    assert opened(files).group(1).last_index == 2


@checks(storage_rules.CHECKSUMS_CHAINED)
def test_a_batch_is_valid_only_after_its_original_predecessor() -> None:
    """The checksum chain detects a batch with another predecessor, despite equal seed and sequence."""
    files = written(3)
    header = SegmentHeader.decode(files.read_file(FIRST), DIRECTORY / FIRST)
    places = batches(files, FIRST)
    second = bytearray(files.read_file(FIRST)[places[1] : places[2]])
    chain = int.from_bytes(second[4:8], "little")
    batch_seal(second, header.seed, chain ^ 1, 1)  # valid by itself
    files.damage(FIRST, places[1], bytes(second))
    files.damage(FIRST, places[2], bytes(1000))
    log = opened(files)
    assert (log.group(1).last_index, log.group(2).last_index) == (1, 0)


@checks(storage_rules.RECOVERY_SYNCS_TAIL)
def test_recovery_makes_the_log_durable_before_it_returns() -> None:
    """After kill -9 the tail may only be in the page cache.  Once open has returned, it is durable."""
    files = FaultyFileSystem()
    log = opened(files)
    append(log, 1)
    log.sync()
    files.before_sync = lambda: (_ for _ in ()).throw(
        InterruptedError("killed in fdatasync")
    )  # written, unsynced
    append(log, 1)
    log.group(1).save(HardState(4, 2))
    log.flush()
    log._writer.step()
    files.before_sync = lambda: None
    files.kill()
    log = WriteAheadLog.open(DIRECTORY, SMALL, files)
    assert (log.group(1).last_index, log.group(1).hard_state) == (2, HardState(4, 2))
    files.cut_power("nothing")
    log = opened(files)
    assert (log.group(1).last_index, log.group(1).hard_state) == (2, HardState(4, 2))


@checks(storage_rules.RECOVERY_SYNCS_TAIL)
def test_recovery_after_a_failed_fdatasync_rewrites_the_tail() -> None:
    """A failed fdatasync leaves pages marked clean but unwritten, so recovery must copy them."""
    files = FaultyFileSystem()
    log = opened(files)
    append(log, 1)
    log.sync()
    files.sync_fails_in = 1
    append(log, 1)
    log.step()
    with pytest.raises(StorageFailedError):
        log.take_durable()
    files.kill()
    log = WriteAheadLog.open(DIRECTORY, SMALL, files)
    assert contents(log.group(1)) == [entry(1), entry(2)]
    files.cut_power("nothing")
    assert contents(opened(files).group(1)) == [entry(1), entry(2)]


def test_repeated_restarts_use_little_disk() -> None:
    """Each start truncates the last segment and removes the unused spare one."""
    files = written(3)
    for _ in range(10):
        log = opened(files)
        assert log.group(1).last_index == 2
        files.kill()
    sizes = [len(files.read_file(name)) for name in files.names(DIRECTORY)]
    assert sum(sizes[:-2]) < 20 * 4096
    assert len(sizes) == 12


def test_damage_of_a_copied_tail_names_the_new_segment() -> None:
    """The copied tail was synced, so its damage is refused."""
    files = written(3)
    opened(files)
    files.kill()
    files.flip(segment_name(2), DATA_START + 60, 1)
    with pytest.raises(CorruptionError, match=f"{segment_name(2)} is damaged at offset {DATA_START + 40}"):
        opened(files)


def test_header_of_a_new_segment_shows_damage_of_earlier_ones() -> None:
    """The header tells how far earlier segments were durable, even if the segment's data is lost."""
    files = written(3)
    opened(files)
    files.kill()
    files.flip(FIRST, DATA_START + 60, 1)
    files.damage(segment_name(2), DATA_START, bytes(2000))
    with pytest.raises(CorruptionError, match=f"{FIRST} is damaged at offset .*: {segment_name(2)} shows"):
        opened(files)


def test_copied_tail_is_sealed_before_open_returns() -> None:
    """Otherwise a later batch could survive that records the lost seal as durable."""
    files = written(3)
    opened(files)
    files.cut_power("nothing")
    assert len(batches(files, segment_name(2))) == 2


def test_later_batch_is_found_across_reads() -> None:
    """Also if the header of that batch is split between two reads."""
    for read_bytes in range(48, 300, 8):
        files = written(3)
        files.flip(FIRST, batches(files, FIRST)[1], 1)
        with pytest.raises(CorruptionError):
            opened(files, replace(SMALL, read_bytes=read_bytes))


def test_damage_before_a_copied_tail_is_still_found() -> None:
    """Damage in an old segment is refused, except in the part that recovery copied."""
    for target, refused in ((0, True), (2, False)):
        files = written(3)
        places = batches(files, FIRST)
        files.kill()
        log = opened(files)
        append(log, 1)
        log.close()
        files.flip(FIRST, places[target] + 60, 1)
        if refused:
            with pytest.raises(CorruptionError, match=FIRST):
                opened(files)
        else:
            assert opened(files).group(1).last_index == 3


def state_of(log: WriteAheadLog) -> list[tuple[list[Entry], HardState]]:
    """Return the state of all groups."""
    return [(contents(log.group(group)), log.group(group).hard_state) for group in (1, 2, 3)]


@pytest.mark.parametrize("seed", seeds(4, 60))
def test_random_crashes_leave_a_state_after_some_flush(seed: int) -> None:
    """After any crash the log has the state after some flush, the last durable one or a later one."""
    print(f"seed {seed}")
    chance = random.Random(seed)
    files = FaultyFileSystem(seed)
    for _ in range(8):
        log = opened(files)
        durable = log.flush()
        history = {durable: state_of(log)}
        for _ in range(chance.randrange(60)):
            view = log.group(chance.randrange(1, 4))
            match chance.randrange(10):
                case 0 if view.last_index:
                    term = view.hard_state.term + 5
                    view.save(HardState(term, chance.randrange(4)))
                    index = chance.randrange(1, view.last_index + 1)
                    view.append([entry(index, term, chance.randrange(900))])
                case 1:
                    view.save(HardState(view.hard_state.term + 1, chance.randrange(4)))
                case 2 | 3:
                    log._allocator.step()
                    log._writer.step()
                    durable = log.take_durable()
                case _:
                    size = chance.choice([0, 10, 300, 3000])
                    term = max(view.hard_state.term, 1)
                    view.append([entry(view.last_index + 1, term, size)])
            if chance.random() < 0.7:
                sequence = log.flush()
                history[sequence] = state_of(log)
        if chance.random() < 0.3:
            # ... in the middle of the writer's work.
            files.before_sync = _raise_at(chance.randrange(1, 4))
            with contextlib.suppress(KeyboardInterrupt):
                log.step()
            files.before_sync = lambda: None
        elif chance.random() < 0.2:
            durable = log.flush()
            history[durable] = state_of(log)
            log.close()
        chance.choice([files.cut_power, files.cut_power, files.kill])()
        if not log._closed:
            os.close(log.fileno())
        if chance.random() < 0.4:
            # A start that is itself cut short by a power cut, at any of its syncs.
            files.before_sync = _raise_at(chance.randrange(1, 6))
            with contextlib.suppress(KeyboardInterrupt):
                os.close(WriteAheadLog.open(DIRECTORY, SMALL, files).fileno())
            files.before_sync = lambda: None
            files.cut_power()
        log = opened(files)
        allowed = [after for sequence, after in history.items() if sequence >= durable]
        assert state_of(log) in allowed, f"not a state since batch {durable}"
        files.kill()
        os.close(log.fileno())


def _raise_at(count: int) -> Callable[[], None]:
    left = count

    def before_sync() -> None:
        nonlocal left
        left -= 1
        if left == 0:
            raise KeyboardInterrupt

    return before_sync
