"""Recovers the log at startup: complete batches are replayed, a torn tail is truncated, damage is refused.

The rules, with their reasons (docs/internals/log.md):
- A power failure may keep batch N+1 and lose batch N, if neither was synced.  So an invalid batch is a *torn
  tail*, unless something written later records it as durable: the `durable` field of a batch, or the `base`
  of a later segment.  Then it is *damage*, and CorruptionError names file, offset and group.
- A log that was cut short has lost these records too.  So it must also reach its mark (`durable_mark`).
- Batches that were not recorded as durable may only be in the page cache, after kill -9 or a failed
  fdatasync.  A second fdatasync of the same file could succeed without writing them.  So they are copied to a
  new segment, which gets its name only when it is synced.  Its `base` invalidates the originals.
- A file is never appended to after a restart.  The new segment has its own seed, so old bytes after the end
  of the log cannot become valid again.
- Segments after the end of the log are removed before the new segment takes their number.
- The log starts at the highest position that a segment header or an OLDEST record gives.  Older segments are
  removed.  A crash may have kept some of the files that were being removed.  So the log is the uninterrupted
  sequence of segment numbers up to the newest, and something in it must show that no earlier segment is
  needed.
- The new segment's header repeats where the log starts.  The segment that an OLDEST record names may have
  only batches that were never synced, and then can't show its first sequence number after a power failure.
"""

from __future__ import annotations

import errno
from collections import deque
from pathlib import Path
from typing import NamedTuple

from msgspec import Struct

from redraft.accel.record import (
    ALIGNMENT,
    BATCH_HEADER,
    BATCH_HEADER_BYTES,
    MAGIC,
    RECORD_HEADER_BYTES,
    TYPE_COMPACT,
    TYPE_COPY,
    TYPE_ENTRY,
    TYPE_HARD_STATE,
    TYPE_OLDEST,
    TYPE_RESTORE,
    ScanCursor,
    Scanned,
    ScanStatus,
    batch_scan,
    batch_seal,
    claim_find,
    crc32c,
)
from redraft.base.errors import CorruptionError, DirectoryError, LogEndLostError
from redraft.base.rare_states import reached
from redraft.raft.entry import HardState
from redraft.storage.wal.durable_mark import read_mark
from redraft.storage.wal.file_system import FileSystem
from redraft.storage.wal.options import WalOptions
from redraft.storage.wal.pending_batch import encode_batch
from redraft.storage.wal.replay import GroupReplay, InvalidRecordError
from redraft.storage.wal.segment_format import (
    DATA_START,
    SUFFIX,
    SUFFIX_NEW,
    SegmentHeader,
    create_segment,
    publish_segment,
    segment_name,
)
from redraft.storage.wal.segment_index import Segment, SegmentIndex

_OLDEST = TYPE_OLDEST << 8  # A scan's `types` column has the record type in its high byte.


class Recovered(NamedTuple):
    """The recovered log, with the new segment in which it continues."""

    header: SegmentHeader
    fd: int
    sequence: int  # This is the number of the last batch, which is durable.
    chain: int
    groups: dict[int, GroupReplay]


class _UnconfirmedBatch(NamedTuple):
    """A batch that no record read so far shows to be durable."""

    sequence: int
    records: bytes
    # Each row is a record's (offset in the batch, length, group, type, term, index).
    rows: list[tuple[int, int, int, int, int, int]]
    address: int


class _LogEnd(Struct):
    """The end of the valid log."""

    position: int  # This is the segment's position in the list of headers.
    offset: int
    failed_offset: int
    failed_group: int


class Recovery:
    """The recovery of the log in a directory; call `run` once."""

    def __init__(
        self,
        files: FileSystem,
        directory: Path,
        options: WalOptions,
        segments: SegmentIndex,
    ) -> None:
        self._files = files
        self._directory = directory
        self._options = options
        self._segments = segments
        self._groups: dict[int, GroupReplay] = {}
        self._headers: list[SegmentHeader] = []
        self._unconfirmed: deque[_UnconfirmedBatch] = deque()
        self._durable = 0
        self._sequence = 1  # The next batch must have this sequence number.
        self._address = 0
        self._oldest_in_headers = 1
        self._oldest_in_records = 0
        self._old_segments: list[int] = []  # These segments precede the start of the log.

    def run(self, mark_path: Path | None) -> Recovered:
        """Replay the log and create the segment in which it continues.

        Raises CorruptionError, or DirectoryError if the segment cannot be created.
        """
        self._read_headers()
        end = self._replay()
        if end is not None:
            self._check_damage(end)
            self._check_missing()
            if mark_path is not None:
                self._check_mark(end, mark_path)
            self._truncate_after(end)
        recovered = self._start_new_segment()
        self._remove_old_segments()
        return recovered

    # ---- segments ----

    def _read_headers(self) -> None:
        files, directory = self._files, self._directory
        headers = []
        for name in files.names(directory):
            path = directory / name
            if name.endswith(SUFFIX_NEW):
                files.remove(path)
            elif name.endswith(SUFFIX):
                fd = files.open(path)
                try:
                    headers.append(SegmentHeader.decode(files.read(fd, DATA_START, 0), path))
                finally:
                    files.close(fd)
        if not headers:
            return
        headers.sort()
        newest = headers[-1]
        for header in headers:
            if header.log_id != newest.log_id:
                path = directory / segment_name(header.number)
                raise CorruptionError(f"{path} belongs to a different log than {segment_name(newest.number)}")
        oldest = max(headers, key=lambda header: header.oldest)
        self._oldest_in_headers = oldest.oldest
        first = len(headers) - 1
        while first and headers[first - 1].number == headers[first].number - 1 >= oldest.oldest:
            first -= 1
        sequence = oldest.oldest_sequence
        if headers[first].number != oldest.oldest:
            # Earlier segments were removed, and the first remaining one may have been about to follow.  Skip
            # segments without batches, left by a run that wrote nothing, since the log cannot start there.
            # `_check_missing` verifies the result.
            while (sequence := self._first_sequence(headers[first])) == 0 and first + 1 < len(headers):
                first += 1
            if not sequence:
                number = headers[first].number
                raise CorruptionError(
                    f"{directory / segment_name(number)} is damaged at offset {DATA_START},"
                    f" or {segment_name(number - 1)} is missing"
                )
        self._headers = headers[first:]
        self._old_segments = [header.number for header in headers[:first]]
        self._sequence, self._durable = sequence, sequence - 1

    def _first_sequence(self, header: SegmentHeader) -> int:
        """Return the sequence number of a segment's first batch; 0 if it is missing or invalid."""
        fd = self._files.open(self._directory / segment_name(header.number))
        try:
            batch = self._files.read(fd, BATCH_HEADER_BYTES, DATA_START)
        finally:
            self._files.close(fd)
        if len(batch) == BATCH_HEADER_BYTES:
            crc, _, sequence, _, _, _, magic = BATCH_HEADER.unpack(batch)
            if magic == MAGIC and crc == crc32c(batch[4:], header.seed):
                return int(sequence)
        return 0

    def _bound(self, position: int) -> int:
        """Return the sequence number from which later segments supersede the one at `position`, or 0."""
        return min((header.base for header in self._headers[position + 1 :] if header.base), default=0)

    # ---- replay ----

    def _replay(self) -> _LogEnd | None:
        """Replay all segments.  Returns the end of the valid log, or None without segments."""
        end: _LogEnd | None = None
        for position, header in enumerate(self._headers):
            before = self._sequence
            stopped = self._replay_segment(position, header)
            if end is None or self._sequence > before or 0 < header.base <= self._sequence:
                end = stopped
        return end

    def _replay_segment(self, position: int, header: SegmentHeader) -> _LogEnd:
        files, path = self._files, self._directory / segment_name(header.number)
        bound = self._bound(position)
        cursor = ScanCursor(header.seed, header.seed, self._sequence, bound)
        start, offset, step = self._address, DATA_START, self._options.read_bytes
        self._segments.add(Segment(header.number, header.seed, start, DATA_START, self._sequence))
        if bound:
            self._durable = max(self._durable, bound - 1)
        fd = files.open(path)
        try:
            size = files.size(fd)
            need = step
            while True:
                cursor.position = 0
                window = files.read(fd, min(max(need, step), size - offset), offset)
                first = cursor.sequence
                found = batch_scan(window, cursor)
                self._replay_found(window, found, first, start + offset - DATA_START)
                offset += cursor.position
                need = found.needed
                at_end = found.status is ScanStatus.MORE and offset + need > size
                if at_end or found.status in (ScanStatus.END, ScanStatus.BOUND, ScanStatus.INVALID):
                    break
        finally:
            files.close(fd)
        self._segments.replace_newest(self._segments.newest._replace(size=size))
        self._sequence = cursor.sequence
        self._address = start + offset - DATA_START
        failed = found.failed_offset - cursor.position if found.status is ScanStatus.INVALID else 0
        return _LogEnd(position, offset, offset + failed, found.failed_group)

    def _replay_found(self, window: bytes, found: Scanned, first: int, address: int) -> None:
        """Replay the batches found that are known to be durable, and keep the others until they are."""
        if not found.batch_offsets:
            return
        self._durable = max(self._durable, found.batch_durables[-1])
        while self._unconfirmed and self._unconfirmed[0].sequence <= self._durable:
            batch = self._unconfirmed.popleft()
            self._replay_rows(batch.rows, batch.address)
        rows = list(
            zip(
                found.offsets,
                found.lengths,
                found.groups,
                found.types,
                found.terms,
                found.indexes,
                strict=True,
            )
        )
        if _OLDEST in found.types:
            # The segment numbers in OLDEST records never decrease.
            self._oldest_in_records = max(row[4] for row in rows if row[3] == _OLDEST)
        durable_count = min(max(self._durable - first + 1, 0), len(found.batch_offsets))
        begin = 0
        if durable_count:
            begin = found.batch_records[durable_count - 1]
            self._replay_rows(rows[:begin], address)
        for position in range(durable_count, len(found.batch_offsets)):
            at, end = found.batch_offsets[position], found.batch_records[position]
            length = BATCH_HEADER.unpack_from(window, at)[4]
            records = window[at + BATCH_HEADER_BYTES : at + BATCH_HEADER_BYTES + length]
            own = [(row[0] - at, *row[1:]) for row in rows[begin:end]]
            self._unconfirmed.append(_UnconfirmedBatch(first + position, records, own, address + at))
            begin = end

    def _replay_rows(self, rows: list[tuple[int, int, int, int, int, int]], address: int) -> None:
        groups = self._groups
        group = -1
        try:
            for offset, length, group, types, term, index in rows:
                if types == _OLDEST:
                    continue
                replayed = groups.get(group)
                if replayed is None:
                    replayed = groups[group] = GroupReplay()
                of_type = types >> 8
                if of_type == TYPE_ENTRY:
                    replayed.entry(address + offset, length, types & 0xFF, term, index)
                elif of_type == TYPE_HARD_STATE:
                    replayed.save(address + offset, HardState(term, index))
                elif of_type == TYPE_COMPACT:
                    replayed.compact(address + offset, term, index)
                elif of_type == TYPE_RESTORE:
                    replayed.restore(address + offset, term, index)
                elif of_type == TYPE_COPY:
                    replayed.copy(address + offset, length, types & 0xFF, term, index)
                else:
                    raise DirectoryError(
                        f"the log has records of type {of_type}: a newer version of redraft wrote it"
                    )
        except InvalidRecordError as error:
            raise self._damaged(group, error) from None

    def _damaged(self, group: int, error: InvalidRecordError) -> CorruptionError:
        return CorruptionError(f"the log of group {group} in {self._directory} is damaged: {error}")

    # ---- torn tail or damage ----

    def _check_damage(self, end: _LogEnd) -> None:
        """Raise CorruptionError if anything after the end shows that the missing batch was durable."""
        lost = self._sequence
        latest = max(self._headers, key=lambda header: header.base)
        witness = segment_name(latest.number) if latest.base > lost else ""
        for position in range(end.position, len(self._headers)):
            if not witness:
                witness = self._find_witness(position, end.offset if position == end.position else DATA_START)
        if witness:
            reached("a synced batch of the log is damaged")
            path = self._directory / segment_name(self._headers[end.position].number)
            of_group = f", in a record of group {end.failed_group}" if end.failed_group >= 0 else ""
            raise CorruptionError(
                f"{path} is damaged at offset {end.failed_offset}{of_group}: {witness} shows"
                " that it was synced"
            )

    def _check_missing(self) -> None:
        """Raise CorruptionError unless the oldest segment present is known to be the start of the log."""
        first = self._headers[0].number
        if first > max(self._oldest_in_headers, self._oldest_in_records):
            path = self._directory / segment_name(first - 1)
            raise CorruptionError(f"{path} is missing or damaged: it is part of the log")

    def _check_mark(self, end: _LogEnd, mark_path: Path) -> None:
        """Raise LogEndLostError if the log ends before its mark, or DirectoryError if it is another log."""
        mark, header = read_mark(self._files, mark_path), self._headers[end.position]
        if mark is None:
            return
        if mark.log_id != header.log_id:
            raise DirectoryError(
                f"{self._directory} is not the log that {mark_path} describes: put this node's own log "
                f"back. If you are sure that this is it, delete {mark_path}."
            )
        if mark.sequence >= self._sequence:
            reached("a log has lost its end")
            raise LogEndLostError(
                f"The log has lost its end: it stops after batch {self._sequence - 1}, at offset "
                f"{end.offset} of {self._directory / segment_name(header.number)}, but {mark_path} shows "
                f"that {mark.sequence} batches of writes were synced"
            )

    def _remove_old_segments(self) -> None:
        """Remove segments before the start of the log, whose removal a crash interrupted or undid."""
        self._old_segments += self._segments.drop_before(self._oldest_in_records)
        for number in reversed(self._old_segments):
            reached("recovery finishes the removal of a segment")
            self._files.remove(self._directory / segment_name(number))

    def _find_witness(self, position: int, offset: int) -> str:
        """Return the location of a batch header that proves the first missing batch durable, or ""."""
        header, step = self._headers[position], self._options.read_bytes
        name, bound = segment_name(header.number), self._bound(position)
        fd = self._files.open(self._directory / name)
        try:
            while window := self._files.read(fd, step, offset):
                at = claim_find(window, 0, header.seed, self._sequence, bound)
                if at >= 0:
                    return f"{name} at offset {offset + at}"
                if len(window) < step:
                    break
                offset += step - BATCH_HEADER_BYTES
        finally:
            self._files.close(fd)
        return ""

    def _truncate_after(self, end: _LogEnd) -> None:
        """Remove everything after the end of the log, which was never durable.  Its space may be needed."""
        for header in self._headers[: end.position : -1]:
            self._files.remove(self._directory / segment_name(header.number))
        if len(self._headers) > end.position + 1:
            self._files.sync_directory(self._directory)
        del self._headers[end.position + 1 :]
        self._segments.drop_after(self._headers[-1].number)
        self._files.truncate(self._directory / segment_name(self._headers[-1].number), end.offset)
        self._segments.replace_newest(self._segments.newest._replace(size=end.offset))

    # ---- the new segment ----

    def _start_new_segment(self) -> Recovered:
        """Create the segment in which the log continues: copy the tail, sync it, and record it as durable."""
        files = self._files
        seed, log_id = (int.from_bytes(files.random_bytes(4), "little") or 1 for _ in range(2))
        header = SegmentHeader(1, 1, 1, 1, log_id, seed)
        if self._headers:
            newest, known = self._headers[-1], (*self._segments.closed, self._segments.newest)
            oldest = next(each for each in known if each.number >= self._oldest_in_records)
            header = SegmentHeader(
                newest.number + 1,
                oldest.number,
                min(oldest.first_sequence, self._durable + 1),
                self._durable + 1,
                newest.log_id,
                seed,
            )
        content, chain = bytearray(), seed
        address = self._address
        self._segments.add(Segment(header.number, seed, address, 0, self._durable + 1))
        for unconfirmed in self._unconfirmed:
            count = len(unconfirmed.rows)
            batch = encode_batch(unconfirmed.sequence, unconfirmed.records, count)
            chain = batch_seal(batch, seed, chain, self._durable)
            self._replay_rows(unconfirmed.rows, address + len(content))
            content += batch
        self._finish_groups()
        sequence = self._sequence - 1
        fd, size = self._create_segment(header, content)
        if content:
            reached("recovery copies the unconfirmed end of the log")
            sequence += 1
            seal = encode_batch(sequence, b"", 0)
            chain = batch_seal(seal, seed, chain, sequence - 1)
            files.write(fd, seal, DATA_START + len(content))
            files.sync(fd)
            content += seal
        publish_segment(files, self._directory, header.number)
        self._segments.replace_newest(Segment(header.number, seed, address, size, self._durable + 1))
        self._address = address + len(content)
        return Recovered(header, fd, sequence, chain, self._groups)

    def _finish_groups(self) -> None:
        for group, replayed in self._groups.items():
            try:
                replayed.finish()
            except InvalidRecordError as error:
                raise self._damaged(group, error) from None

    def _create_segment(self, header: SegmentHeader, content: bytearray) -> tuple[int, int]:
        options = self._options
        used = DATA_START + -(-(len(content) + BATCH_HEADER_BYTES) // 4096) * 4096
        sizes = (used + options.first_segment_bytes, used + 2 * options.reserve_bytes)
        for size in sizes:
            try:
                return create_segment(self._files, self._directory, header, size, bytes(content)), size
            except OSError as error:
                if error.errno not in (errno.ENOSPC, errno.EDQUOT):
                    raise DirectoryError(f"{self._directory} can't be written: {error.strerror}") from error
        raise DirectoryError(
            f"{self._directory} has no room for the {sizes[-1]} bytes that are needed to start: "
            "free some space"
        )

    @property
    def address(self) -> int:
        """The address at which the log continues."""
        return self._address


assert RECORD_HEADER_BYTES % ALIGNMENT == 0
