"""What the log asks of the operating system's file system."""

from __future__ import annotations

import fcntl
import os
import struct
from pathlib import Path

import pytest

from redraft.base.copy_on_write import FS_IOC_SETFLAGS, FS_NOCOW_FL
from redraft.storage.wal.file_system import OsFileSystem
from redraft.storage.wal.segment_index import Segment, SegmentIndex

OTHER_FLAG = 0x80


def test_reserved_space_is_overwritten_in_place(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Or a full btrfs fails writes to it; btrfs takes the flag only while a file is empty."""
    flags = struct.pack("I", OTHER_FLAG)

    def btrfs(fd: int, request: int, argument: bytes) -> bytes:
        nonlocal flags
        if request == FS_IOC_SETFLAGS and not os.fstat(fd).st_size:
            flags = argument
        return flags

    monkeypatch.setattr(fcntl, "ioctl", btrfs)
    with (tmp_path / "segment").open("wb") as file:
        OsFileSystem().reserve(file.fileno(), 4096)
    assert flags == struct.pack("I", OTHER_FLAG | FS_NOCOW_FL)


def test_written_bytes_need_no_prefetch(tmp_path: Path) -> None:
    """They are in the page cache; where a file system can't tell, the log just reads them."""
    index = SegmentIndex(OsFileSystem(), tmp_path)
    segment = Segment(1, 1, 0, 4096, 1)
    index.path(segment).write_bytes(bytes(4096))
    assert index.prefetch(segment, 100, 1000)
    index.close()
