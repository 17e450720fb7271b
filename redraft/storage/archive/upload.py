"""Streams a new object to a bucket.

obstore aborts a failed multipart upload only if it pulls the data itself.  A thread therefore runs its `put`,
and a pipe feeds that thread and holds back a writer that is faster than the store.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from concurrent.futures import wait
from contextlib import suppress
from itertools import chain
from typing import BinaryIO, Final

from redraft.base.limits import MIB
from redraft.storage.archive.buckets import bucket_for
from redraft.storage.archive.locations import ObjectPath, in_background

PART_BYTES: Final = 8 * MIB
PARTS_MAX: Final = 10_000
"""S3 takes this many parts, of which all but the last must have 5 MiB or more."""
PARTS_AT_ONCE: Final = 3
ABORT_S_MAX: Final = 5.0


class Upload:
    """The object appears only when `finish` is called.  Methods raise OSError."""

    def __init__(self, path: ObjectPath, expected_bytes: int = 0) -> None:
        reader, writer = os.pipe()
        self._pipe, self._is_whole = os.fdopen(writer, "wb"), False
        self._sent = in_background(
            lambda: self._send(path, reader, max(PART_BYTES, expected_bytes // PARTS_MAX + 1))
        )

    def write(self, data: bytes) -> None:
        """Append bytes."""
        try:
            self._pipe.write(data)
            self._pipe.flush()
        except BrokenPipeError:
            self._sent.result()

    def finish(self) -> None:
        """Return when the store has the whole object."""
        self._is_whole = True
        self.close()
        self._sent.result()

    def close(self) -> None:
        """Abort the upload, unless it is finished."""
        with suppress(BrokenPipeError):
            self._pipe.close()
        wait([self._sent], ABORT_S_MAX)

    def _send(self, path: ObjectPath, reader: int, part_bytes: int) -> None:
        with os.fdopen(reader, "rb") as pipe, bucket_for(path.root, path.key, path.retry_s) as bucket:
            first = next(parts := self._parts(pipe, part_bytes), b"")
            bucket.put(
                path.key,
                chain([first], parts),
                use_multipart=len(first) == part_bytes,
                chunk_size=part_bytes,
                max_concurrency=PARTS_AT_ONCE,
            )

    def _parts(self, pipe: BinaryIO, part_bytes: int) -> Iterator[bytes]:
        yield from iter(lambda: pipe.read(part_bytes), b"")
        if not self._is_whole:
            raise OSError("The upload was aborted")
