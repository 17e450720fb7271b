"""A log with small segments on the simulated disk, and entries with recognisable data."""

from __future__ import annotations

import os
from pathlib import Path

from redraft.raft.entry import Entry
from redraft.storage.wal import WalOptions, WriteAheadLog
from tests.support.storage.faulty_file_system import FaultyFileSystem

DIRECTORY = Path("/log")
SMALL = WalOptions(
    segment_bytes=64 << 10,
    first_segment_bytes=32 << 10,
    reserve_bytes=8 << 10,
    bulk_sync_bytes=4 << 10,
    cache_bytes=1 << 20,
    read_bytes=16 << 10,
    threads=False,
)
THREADED = WalOptions(segment_bytes=1 << 20, first_segment_bytes=256 << 10, reserve_bytes=64 << 10)
"""The options of a log on a real disk."""


def entry(index: int, term: int = 1, size: int = 100) -> Entry:
    """Return an entry whose data contains its term and index."""
    return Entry(term, index, 1, f"{term}/{index}/{size};".encode().ljust(size, b".")[:size])


def opened(files: FaultyFileSystem, options: WalOptions = SMALL) -> WriteAheadLog:
    """Open the log on a simulated disk."""
    log = WriteAheadLog.open(DIRECTORY, options, files)
    log.step()  # the spare is made
    return log


def append(log: WriteAheadLog, group: int, count: int = 1, term: int = 1, size: int = 100) -> int:
    """Append entries to a group and flush.  Returns their sequence number."""
    view = log.group(group)
    first = view.last_index + 1
    view.append([entry(index, term, size) for index in range(first, first + count)])
    return log.flush()


def let_go(log: WriteAheadLog) -> None:
    """Close the eventfd of a log that "crashed"."""
    os.close(log._event_fd)
