"""A group's snapshot in a backup, whole or as the difference from an earlier backup.

    file     = { KEYS | ADDED | REMOVED } CONTENTS      frames of `redraft.storage.archive.frames`
    KEYS     = msgpack of [[part, collection id, keys, records], ...]
    ADDED    = msgpack of [[part, fingerprints], ...]   of all that is in KEYS
    REMOVED  = the same                                 of what the base has, and this snapshot has not
    CONTENTS = msgpack of `Contents`

A *part* is the keys of a slot (2 * slot), or the members of its collections (2 * slot + 1).  `first` and
`last` of a frame are its lowest and its highest part.  A part is its *base*, less REMOVED, plus KEYS.  The
base is the same part in any one group of the earlier backup, so it does not matter where slots have moved.

A slot is a hash of a key's name.  An encrypted file therefore numbers its frames in `first` and `last`, and
keeps their parts in `Contents.spans`.
"""

from __future__ import annotations

import hashlib
import os
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator
from itertools import compress
from operator import itemgetter
from pathlib import Path
from typing import Any, Final, Protocol

import msgspec
import zstandard

from redraft.base.errors import CorruptionError
from redraft.base.limits import KIB, MIB
from redraft.storage.archive.encryption import NO_KEYS, Keys
from redraft.storage.archive.frames import HEADER_BYTES, Frame, Kind, StoredFrame, frames_of, open_to_append
from redraft.storage.archive.locations import Location
from redraft.storage.archive.upload import Upload
from redraft.storage.engine.interface import Chunk
from redraft.storage.snapshot.format import Encoder, Footer, Item
from redraft.tools.backup.fingerprints import FingerprintSet, fingerprints_of

FRAME_BYTES: Final = 256 * KIB
SYNC_BYTES: Final = 4 * MIB
"""One large sync at the end would delay a node on the same disk."""
NO_BASE: Final = -1

Rows = dict[int, list[list[Any]]]
"""Those of a frame by part, without the part."""


class Contents(msgspec.Struct, array_like=True, omit_defaults=True):
    """What a snapshot has, with all that its bases contribute."""

    counts: dict[int, int] = {}
    """By part that is not empty, its keys or members."""
    bases: dict[int, int] = {}
    """By part that has a base, the group of that."""
    size: int = 0
    """The bytes of all keys and records."""
    state: bytes = b""
    """The blocks of the snapshot (`storage.snapshot.format`) without keys, members and footer, compressed
    with those of the same group in the earlier backup as a dictionary: what WATCH needs has megabytes."""
    spans: list[tuple[int, int]] = []
    """An encrypted file has the lowest and the highest part of each frame here."""

    @property
    def keys(self) -> int:
        """Without members."""
        return sum(count for part, count in self.counts.items() if not part % 2)


class Earlier(Protocol):
    """The backup that a new one builds on."""

    def base_of(self, group: int, part: int) -> tuple[int, FingerprintSet]:
        """Return the group with the base for a part of `group`, or NO_BASE, and its fingerprints."""

    def state_of(self, group: int) -> bytes:
        """Return `Contents.state`, unpacked; b"" if it has no such group."""


class FrameFile:
    """Appends the frames of a snapshot to a new file, and syncs it in steps.  Methods raise OSError."""

    def __init__(self, path: Location, group: int, keys: Keys) -> None:
        self.path, self._group, self._encryption = path, group, keys
        self.headers = bytearray()
        self.keys = 0
        """A subclass counts the snapshot's keys here."""
        self._file = open_to_append(path) if isinstance(path, Path) else Upload(path)
        self._sha256 = hashlib.sha256()
        self._unsynced_bytes = 0

    def append(self, frame: Frame) -> None:
        """Write the next one."""
        data = frame.encode(self._encryption)
        self.headers += data[:HEADER_BYTES]
        self._file.write(data)
        self._sha256.update(data)
        self._unsynced_bytes += len(data)
        if self._unsynced_bytes >= SYNC_BYTES and not isinstance(self._file, Upload):
            self.sync()

    def sync(self) -> str:
        """Make it durable, which ends an upload; return its SHA-256."""
        if isinstance(self._file, Upload):
            self._file.finish()
        else:
            self._file.flush()
            os.fdatasync(self._file.fileno())
            os.posix_fadvise(self._file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)  # a node may share the cache
        self._unsynced_bytes = 0
        return self._sha256.hexdigest()

    finish = sync

    def close(self) -> None:
        """Close it."""
        self._file.close()


class PlainWriter(FrameFile):
    """Does what `GroupWriter` does in format 1, which 0.2 restores: the snapshot's bytes in frames."""

    _offset = 0

    def take(self, data: bytes, items: Iterable[Item]) -> None:
        """See `GroupWriter.take`."""
        self.keys += sum(len(item.keys) for item in items if isinstance(item, Chunk) and not item.id)
        self.append(Frame(Kind.SNAPSHOT, data, self._group, self._offset, self._offset + len(data)))
        self._offset += len(data)


class GroupWriter(FrameFile):
    """Takes the items of a snapshot as they arrive.  Methods raise OSError."""

    def __init__(
        self, path: Location, group: int, salt: bytes, earlier: Earlier | None, keys: Keys = NO_KEYS
    ) -> None:
        super().__init__(path, group, keys)
        self._salt, self._earlier = salt, earlier
        self._contents = Contents()
        self._state: list[Item] = []
        self._rows: dict[Kind, list[tuple[Any, ...]]] = {Kind.KEYS: [], Kind.ADDED: [], Kind.REMOVED: []}
        self._row_bytes = dict.fromkeys(self._rows, 0)
        self._part = -1
        self._unseen = FingerprintSet()
        """What the base of that part has, and has not arrived yet."""

    def take(self, _data: bytes, items: Iterable[Item]) -> None:
        """Take the next bytes of the snapshot, with the items that they complete."""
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
        """The rest of a part that comes a second time was taken for removed, and so is stored anew."""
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
        """Make the file durable after the last item; return its SHA-256."""
        self._end_part()
        for kind in self._rows:
            self._flush(kind)
        before = self._earlier.state_of(self._group) if self._earlier else b""
        self._contents.state = _pack_state(b"".join(Encoder().items(self._state)), before)
        self.append(Frame(Kind.CONTENTS, msgspec.msgpack.encode(self._contents), self._group))
        return self.sync()

    def close(self) -> None:
        """Close the files, finished or not."""
        self._unseen.close()
        super().close()


def _pack_state(state: bytes, before: bytes) -> bytes:
    window_log = min(max((len(state) + len(before)).bit_length(), 17), 27)
    tables = zstandard.ZstdCompressionParameters.from_level(
        3, window_log=window_log, hash_log=min(window_log - 1, 22), chain_log=min(window_log - 1, 22)
    )
    return zstandard.ZstdCompressor(dict_data=_dictionary(before), compression_params=tables).compress(state)


def unpack_state(packed: bytes, before: bytes) -> bytes:
    """Return the blocks of `Contents.state`, given those of the earlier backup."""
    return zstandard.ZstdDecompressor(dict_data=_dictionary(before)).decompress(packed)


def _dictionary(data: bytes) -> zstandard.ZstdCompressionDict | None:
    return zstandard.ZstdCompressionDict(data, zstandard.DICT_TYPE_RAWCONTENT) if data else None


def rows_of(frame: StoredFrame) -> Rows:
    """Read a frame other than CONTENTS."""
    rows: Rows = {}
    for part, *row in msgspec.msgpack.decode(frame.read()):
        rows.setdefault(part, []).append(row)
    return rows


class GroupFile:
    """Reads one, a part at a time.  Raises CorruptionError and OSError."""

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
        """By kind: frames whose parts ascend, each after its lowest and its highest part."""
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
        """Read the last frame."""
        return msgspec.msgpack.decode(self._last_frame.read(), type=Contents)

    def rows(self, kind: Kind, part: int) -> Iterator[list[Any]]:
        """Yield the rows of a part."""
        for run in self._runs.get(kind, ()):
            for at in range(bisect_left(run, part, key=itemgetter(1)), len(run)):
                first, last, frame = run[at]
                if first > part:
                    break
                read = rows_of if first == last else self._cached_rows_of
                yield from read(frame).get(part, ())
