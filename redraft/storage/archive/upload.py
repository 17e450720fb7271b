"""Streams a new object to a bucket.

obstore aborts a failed multipart upload only if it pulls the data itself.  A thread therefore runs its `put`,
and takes whole parts from a queue.  The writer fills the next part while obstore signs one, and waits only
if the store is slower than it is.  obstore can't be told to send one part again, so after a
TransientStoreError the caller has to start over.
"""

from __future__ import annotations

import io
import shutil
import threading
from collections.abc import Iterator
from concurrent.futures import wait
from contextlib import closing
from itertools import chain
from pathlib import Path
from queue import SimpleQueue
from typing import Final

from redraft.base.limits import MIB
from redraft.storage.archive.buckets import bucket_for, with_retries
from redraft.storage.archive.locations import ObjectPath, in_background

PART_BYTES: Final = 8 * MIB
PARTS_MAX: Final = 10_000
"""S3's limit on the parts of an upload.  All parts but the last must be at least 5 MiB."""
PARTS_AT_ONCE: Final = 3
ABORT_S_MAX: Final = 5.0


class Upload:
    """A streaming upload, whose object appears only when `finish` is called.  Methods raise OSError."""

    def __init__(self, path: ObjectPath, expected_bytes: int = 0) -> None:
        self._part_bytes = max(PART_BYTES, expected_bytes // PARTS_MAX + 1)
        self._part, self._is_whole = io.BytesIO(), False
        self._queue: SimpleQueue[bytes | None] = SimpleQueue()
        self._room = threading.Semaphore()
        self._sent = in_background(lambda: self._send(path))
        self._sent.add_done_callback(lambda _sent: self._room.release())

    def write(self, data: bytes) -> None:
        if self._sent.done():
            self._sent.result()
        self._part.write(data)
        if self._part.tell() >= self._part_bytes:
            self._room.acquire()
            self._queue.put(self._part.getvalue())
            self._part = io.BytesIO()

    def finish(self) -> None:
        """Complete the upload, and wait until the object is stored."""
        self._queue.put(self._part.getvalue())
        self._is_whole = True
        self.close()
        self._sent.result()

    def close(self) -> None:
        """Abort the upload, unless it is finished."""
        self._part.close()
        self._queue.put(None)
        wait([self._sent], ABORT_S_MAX)

    def _send(self, path: ObjectPath) -> None:
        first = next(parts := self._parts())
        if len(first) < self._part_bytes:
            path.write_bytes(b"".join((first, *parts)))
            return
        with bucket_for(path.root, path.key, path.retry_s) as bucket:
            bucket.put(
                path.key,
                chain([first], parts),
                use_multipart=True,
                chunk_size=self._part_bytes,
                max_concurrency=PARTS_AT_ONCE,
            )

    def _parts(self) -> Iterator[bytes]:
        while (part := self._queue.get()) is not None:
            self._room.release()
            yield part
        if not self._is_whole:
            raise OSError("The upload was aborted")


def upload_file(source: Path, target: ObjectPath) -> None:
    """Copy a local file to a bucket; raises OSError."""

    def copy() -> None:
        with source.open("rb") as file, closing(Upload(target, source.stat().st_size)) as upload:
            shutil.copyfileobj(file, upload)
            upload.finish()

    with_retries(copy, target.retry_s)
