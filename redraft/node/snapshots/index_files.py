"""The files of saved search indexes, which lie beside the snapshots and are only ever a cache.

    file = { length u32, checksum u32, block }

A checksum is the CRC-32 of all blocks so far.  `redraft.search.cluster.saved_index` defines the blocks.  The
worker does all I/O, and this module imports no search library.
"""

from __future__ import annotations

import errno
import re
import struct
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from pathlib import Path
from typing import Final
from zlib import crc32

from redraft.base.errors import CorruptionError
from redraft.node.hosting.jobs import run_job
from redraft.node.runtime.scheduler import Event, defer
from redraft.storage.snapshot.file_tree import opened
from redraft.storage.snapshot.file_writer import FileWriter
from redraft.storage.snapshot.store import SYNC_BYTES, SnapshotStore
from redraft.storage.snapshot.worker import Lane, ignore

FREE_FACTOR: Final = 4
"""An index is saved only if the disk has this many times its size free, because the log needs it more."""
UNWRITTEN_BYTES_MAX: Final = 16 << 20
_HEAD: Final = struct.Struct("<II")
_NAME: Final = re.compile(r"(\d+)-(\d+)\.index")

Place = tuple[int, int]
"""A group and the id of an index definition."""


class IndexFiles:
    """Call `read` and `write` from a task.  They raise OSError."""

    def __init__(self, store: SnapshotStore) -> None:
        self._directory, self._files = store.directory, store.files
        self._submit = partial(store.worker.submit, lane=Lane.SENDING)
        self.places = {
            (int(each[1]), int(each[2])) for each in map(_NAME.fullmatch, store.other_names) if each
        }

    def _path(self, place: Place) -> Path:
        return self._directory / f"{place[0]:05d}-{place[1]}.index"

    def write(self, place: Place, blocks: Iterable[bytes], expected_bytes: int) -> None:
        """Replace a file atomically.  An unfinished file is removed when the calling task ends."""
        if (
            run_job(self._submit, partial(self._files.free_bytes, self._directory))
            < FREE_FACTOR * expected_bytes
        ):
            raise OSError(errno.ENOSPC, "The disk has too little free space")
        writer, checksum = FileWriter(self._files, self._submit, SYNC_BYTES), 0
        writer.begin(self._path(place))
        defer(writer.abort)
        for block in blocks:
            checksum = crc32(block, checksum)
            written: Event[OSError | None] = Event()
            writer.write(_HEAD.pack(len(block), checksum), block, then=written.set)
            if writer.unwritten_bytes > UNWRITTEN_BYTES_MAX and written.result():
                break
        self.places.add(place)
        written = Event()
        writer.write(is_last=True, then=written.set)
        if error := written.result():
            raise error

    def read(self, place: Place) -> Iterator[bytes]:
        """Yield a file's blocks.  Raises CorruptionError at a damaged block, and after the last one."""
        offset = checksum = 0
        while True:
            block, checksum = run_job(self._submit, partial(self._read_block, place, offset, checksum))
            offset += _HEAD.size + len(block)
            yield block

    def _read_block(self, place: Place, offset: int, before: int) -> tuple[bytes, int]:
        files = self._files
        with opened(files, self._path(place)) as fd:
            if (left := files.size(fd) - offset - _HEAD.size) > 0:
                length, checksum = _HEAD.unpack(files.read(fd, _HEAD.size, offset))
                if (
                    length <= left
                    and crc32(block := files.read(fd, length, offset + _HEAD.size), before) == checksum
                ):
                    return block, checksum
        raise CorruptionError(f"{self._path(place)} is damaged at byte {offset}")

    def remove(self, place: Place) -> None:
        self.places.discard(place)
        self._submit(partial(self._files.remove, self._path(place)), ignore)

    def keep_only(self, is_wanted: Callable[[int, int], bool]) -> None:
        for place in sorted(self.places):
            if not is_wanted(*place):
                self.remove(place)
