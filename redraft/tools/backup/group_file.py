"""A group's snapshot file in a backup, either full or as the difference from the parent backup.

    file     = { KEYS | ADDED | REMOVED } CONTENTS      frames of `redraft.storage.archive.frames`
    KEYS     = msgpack of [[part, collection id, keys, records], ...]
    ADDED    = msgpack of [[part, fingerprints], ...]   for everything in KEYS
    REMOVED  = msgpack of [[part, fingerprints], ...]   for what is in the base but not in this snapshot
    CONTENTS = msgpack of `Contents`

A *part* is either the keys of a slot (2 * slot) or the members of its collections (2 * slot + 1).  A frame's
`first` and `last` are its lowest and highest part.  A part's data is its *base*, minus REMOVED, plus KEYS.
The base is the same part in any one group of the parent, so it doesn't matter where slots have moved.

Slot numbers leak hashes of key names.  An encrypted file therefore puts a sequence number in each frame's
`first` and `last`, and keeps the real range in `Contents.spans`.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator
from itertools import compress
from operator import itemgetter
from typing import Any, Final, Protocol

import msgspec
import zstandard

from redraft.base.errors import CorruptionError
from redraft.base.limits import KIB
from redraft.storage.archive.encryption import NO_KEYS, Keys
from redraft.storage.archive.frame_file import FrameFile
from redraft.storage.archive.frames import Frame, Kind, StoredFrame, frames_of
from redraft.storage.archive.locations import Location
from redraft.storage.engine.interface import Chunk
from redraft.storage.snapshot.format import Encoder, Footer, Item
from redraft.tools.backup.fingerprints import FingerprintSet, fingerprints_of

FRAME_BYTES: Final = 256 * KIB
NO_BASE: Final = -1

Rows = dict[int, list[list[Any]]]
"""A decoded frame: maps each part number (a slot's keys or members) to its rows."""


class Contents(msgspec.Struct, array_like=True, omit_defaults=True):
    """The summary at the end of a snapshot file.  Its totals include data inherited from parent backups."""

    counts: dict[int, int] = {}
    """Maps each non-empty part (a slot's keys or members) to its number of items."""
    bases: dict[int, int] = {}
    """Maps each part (a slot's keys or members) to the group in the parent backup that it builds on."""
    size: int = 0
    """The total size of the snapshot's keys and records, in bytes."""
    state: bytes = b""
    """The snapshot's blocks (`storage.snapshot.format`) other than keys, members and the footer.

    They are compressed with the parent backup's blocks for the same group as a dictionary, because the state
    needed for WATCH can take megabytes.
    """
    spans: list[tuple[int, int]] = []
    """The range of part numbers in each frame of an encrypted file, whose headers must not reveal slots."""

    @property
    def keys(self) -> int:
        """The number of keys in the snapshot, not counting collection members."""
        return sum(count for part, count in self.counts.items() if not part % 2)


class Earlier(Protocol):
    """The parent that an incremental backup is compared with."""

    def base_of(self, group: int, part: int) -> tuple[int, FingerprintSet]:
        """Look up a part (a slot's keys or members) in the parent backup.

        Return the group that holds the part, or NO_BASE, and the part's fingerprints.
        """

    def state_of(self, group: int) -> bytes:
        """Return a group's uncompressed non-key state in the parent backup, or b"" if the group is absent."""


class GroupWriter(FrameFile):
    """Writes a snapshot as it arrives, omitting what the parent backup contains.  Methods raise OSError."""

    def __init__(
        self,
        path: Location,
        group: int,
        salt: bytes,
        earlier: Earlier | None,
        keys: Keys = NO_KEYS,
        *,
        bytes_max: int = 0,
    ) -> None:
        super().__init__(path, group, keys, bytes_max)
        self.keys = 0
        """The number of keys received so far."""
        self._salt, self._earlier = salt, earlier
        self._contents = Contents()
        self._state: list[Item] = []
        self._rows: dict[Kind, list[tuple[Any, ...]]] = {Kind.KEYS: [], Kind.ADDED: [], Kind.REMOVED: []}
        self._row_bytes = dict.fromkeys(self._rows, 0)
        self._part = -1
        self._unseen = FingerprintSet()
        """The parent backup's fingerprints for the current slot that the new snapshot has not matched yet."""

    def take(self, items: Iterable[Item]) -> None:
        """Add the next decoded snapshot items."""
        for item in items:
            if not isinstance(item, Chunk | Footer):
                self._state.append(item)
            elif isinstance(item, Chunk) and item.keys:
                self._take_chunk(item)

    def _take_chunk(self, chunk: Chunk) -> None:
        part, contents = 2 * chunk.slot + bool(chunk.id), self._contents
        if part != self._part:
            self._begin_part(part)
        keys, records, fingerprints = chunk.keys, chunk.records, fingerprints_of(chunk, self._salt)
        size = sum(map(len, keys), sum(map(len, records)))
        contents.counts[part] = contents.counts.get(part, 0) + len(keys)
        contents.size += size
        self.keys += 0 if chunk.id else len(keys)
        if self._unseen:
            is_new = self._unseen.lacks(fingerprints)
            self._unseen.remove(fingerprints)
            keys, records, fingerprints = (
                list(compress(each, is_new)) for each in (keys, records, fingerprints)
            )
            size = sum(map(len, keys), sum(map(len, records)))
        if keys:
            self._add_row(Kind.KEYS, (part, chunk.id, keys, records), size + 4 * len(keys))
            self._add_fingerprints(Kind.ADDED, fingerprints)

    def _begin_part(self, part: int) -> None:
        """Start comparing a new part (a slot's keys or members) with the parent backup.

        If the part has appeared before, its remaining items were recorded as removed, so they are stored
        again.
        """
        self._end_part()
        self._part = part
        if self._earlier is not None and part not in self._contents.counts:
            base, self._unseen = self._earlier.base_of(self._group, part)
            if base != NO_BASE:
                self._contents.bases[part] = base

    def _end_part(self) -> None:
        if self._unseen:
            for piece in self._unseen.pieces():
                self._add_fingerprints(Kind.REMOVED, piece)
            self._unseen.close()
            self._unseen = FingerprintSet()

    def _add_fingerprints(self, kind: Kind, fingerprints: list[bytes]) -> None:
        joined = b"".join(fingerprints)
        self._add_row(kind, (self._part, joined), len(joined))

    def _add_row(self, kind: Kind, row: tuple[Any, ...], size: int) -> None:
        if self._rows[kind] and self._rows[kind][-1][0] > row[0]:
            self._flush(kind)
        self._rows[kind].append(row)
        self._row_bytes[kind] += size
        if self._row_bytes[kind] >= FRAME_BYTES:
            self._flush(kind)

    def _flush(self, kind: Kind) -> None:
        if rows := self._rows[kind]:
            first, last = rows[0][0], rows[-1][0]
            if self._encryption.recipients:
                self._contents.spans.append((first, last))
                first = last = len(self._contents.spans)
            self.append(Frame(kind, msgspec.msgpack.encode(rows), self._group, first, last))
            self._rows[kind], self._row_bytes[kind] = [], 0

    def finish(self) -> str:
        """Write the remaining frames, make the file durable and return its SHA-256."""
        self._end_part()
        for kind in self._rows:
            self._flush(kind)
        before = self._earlier.state_of(self._group) if self._earlier else b""
        self._contents.state = _pack_state(b"".join(Encoder().items(self._state)), before)
        self.append(Frame(Kind.CONTENTS, msgspec.msgpack.encode(self._contents), self._group))
        return self.sync()

    def close(self) -> None:
        self._unseen.close()
        super().close()


def _pack_state(state: bytes, before: bytes) -> bytes:
    window_log = min(max((len(state) + len(before)).bit_length(), 17), 27)
    tables = zstandard.ZstdCompressionParameters.from_level(
        3, window_log=window_log, hash_log=min(window_log - 1, 22), chain_log=min(window_log - 1, 22)
    )
    return zstandard.ZstdCompressor(dict_data=_dictionary(before), compression_params=tables).compress(state)


def unpack_state(packed: bytes, before: bytes) -> bytes:
    """Decompress a snapshot's non-key state, using the parent backup's state as the dictionary."""
    return zstandard.ZstdDecompressor(dict_data=_dictionary(before)).decompress(packed)


def _dictionary(data: bytes) -> zstandard.ZstdCompressionDict | None:
    return zstandard.ZstdCompressionDict(data, zstandard.DICT_TYPE_RAWCONTENT) if data else None


def rows_of(frame: StoredFrame) -> Rows:
    """Decode a KEYS, ADDED or REMOVED frame into its rows, grouped by part number."""
    rows: Rows = {}
    for part, *row in msgspec.msgpack.decode(frame.read()):
        rows.setdefault(part, []).append(row)
    return rows


class GroupFile:
    """Reads a group's snapshot file in a backup, one slot at a time.  Raises CorruptionError and OSError."""

    def __init__(
        self,
        path: Location,
        cached_rows_of: Callable[[StoredFrame], Rows],
        keys: Keys,
        headers: Location | None = None,
    ) -> None:
        self.path = path
        self._cached_rows_of = cached_rows_of
        self._runs: dict[int, list[list[tuple[int, int, StoredFrame]]]] = {}
        """The index of the file: maps each frame kind to sorted runs of (first part, last part, frame)."""
        frames = list(frames_of(path, keys=keys, headers=headers))
        if not frames or frames[-1].kind != Kind.CONTENTS:
            raise CorruptionError(f"{path} is damaged: it ends too early.")
        self._last_frame = frames.pop()
        contents = self.contents()
        self.bases = contents.bases
        for frame in frames:
            first, last = contents.spans[frame.first - 1] if contents.spans else (frame.first, frame.last)
            runs = self._runs.setdefault(frame.kind, [])
            if not runs or runs[-1][-1][1] > first:
                runs.append([])
            runs[-1].append((first, last, frame))

    def contents(self) -> Contents:
        """Read the summary from the file's last frame."""
        return msgspec.msgpack.decode(self._last_frame.read(), type=Contents)

    def rows(self, kind: Kind, part: int) -> Iterator[list[Any]]:
        """Yield the rows for one part (a slot's keys or members) from the frames of the given kind."""
        for run in self._runs.get(kind, ()):
            for at in range(bisect_left(run, part, key=itemgetter(1)), len(run)):
                first, last, frame = run[at]
                if first > part:
                    break
                read = rows_of if first == last else self._cached_rows_of
                yield from read(frame).get(part, ())
