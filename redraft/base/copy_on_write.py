"""Switches copy-on-write off for the files that must be writable on a full disk."""

from __future__ import annotations

import fcntl
import os
import struct
from pathlib import Path
from typing import Final

from redraft.base.apply_format import Local

# These come from <linux/fs.h>.  The request codes encode the size of a long, although the flags are an int.
FS_IOC_GETFLAGS: Final[Local] = 0x8000_6601 | struct.calcsize("l") << 16
FS_IOC_SETFLAGS: Final[Local] = 0x4000_6602 | struct.calcsize("l") << 16
FS_NOCOW_FL: Final[Local] = 0x0080_0000


def overwrite_in_place(fd: int) -> bool:
    """Switch copy-on-write off for an empty file or a directory's new files, like `chattr +C`.

    Otherwise btrfs needs new space for each write, however much was allocated for the file.  Returns whether
    this has changed anything.
    """

    def flags() -> int:
        return int(struct.unpack("I", fcntl.ioctl(fd, FS_IOC_GETFLAGS, bytes(4)))[0])

    try:
        fcntl.ioctl(fd, FS_IOC_SETFLAGS, struct.pack("I", (before := flags()) | FS_NOCOW_FL))
        return flags() != before
    except OSError:  # Other file systems have no such flag.
        return False


def overwrite_files_in_place(directory: Path) -> bool:
    """Switch copy-on-write off for a directory's new files, and return whether it was on."""
    fd = os.open(directory, os.O_RDONLY | os.O_CLOEXEC)
    try:
        return overwrite_in_place(fd)
    finally:
        os.close(fd)
