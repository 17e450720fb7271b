"""The file that holds all writes of a load before it begins, so that any process can finish the load.

file = { length u64, MessagePack of (database, words) }        big-endian
"""

from __future__ import annotations

import os
import signal
import threading
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import msgspec

from redraft.base.files import fsync_path
from redraft.tools.backup.manifest import sha256_of
from redraft.tools.client import Command
from redraft.tools.standby.position import Load

STOP_DELAY_S_MAX: Final = 60.0
"""How long a load may go on after SIGTERM."""
_LENGTH_BYTES: Final = 8

Write = tuple[int, Command]
"""A database number and a command to run in that database."""


def stage(path: Path, writes: Iterable[Write]) -> int:
    """Store writes in a file, and return its size."""
    with path.open("wb") as file:
        for data in map(msgspec.msgpack.encode, writes):
            file.writelines((len(data).to_bytes(_LENGTH_BYTES), data))
        return file.tell()


def staged(path: Path) -> Iterator[Write]:
    with path.open("rb") as file:
        while length := int.from_bytes(file.read(_LENGTH_BYTES)):
            yield msgspec.msgpack.decode(file.read(length))


def seal(path: Path, instant_ms: int) -> Load:
    """Make a staged file durable, and return the description by which it is found and checked."""
    fsync_path(path)
    fsync_path(path.parent)
    return Load(str(path.absolute()), sha256_of(path), instant_ms)


def is_intact(load: Load, path: Path) -> bool:
    """Return whether a file has exactly the writes of a load."""
    try:
        return path.is_file() and sha256_of(path) == load.sha256
    except OSError:
        return False


@contextmanager
def delaying_sigterm() -> Iterator[None]:
    """Delay a SIGTERM until the block ends, a second one arrives, or `STOP_DELAY_S_MAX` has passed."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    timer = threading.Timer(STOP_DELAY_S_MAX, os.kill, (os.getpid(), signal.SIGTERM))
    previous = signal.getsignal(signal.SIGTERM)

    def delay(*_: object) -> None:
        signal.signal(signal.SIGTERM, previous)
        timer.start()

    signal.signal(signal.SIGTERM, delay)
    try:
        yield
    finally:
        signal.signal(signal.SIGTERM, previous)
        if timer.is_alive():
            timer.cancel()
            signal.raise_signal(signal.SIGTERM)
