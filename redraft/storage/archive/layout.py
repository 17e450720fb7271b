"""Names the files of the log archive, finds them, and deletes those that no backup needs.

    ARCHIVE/CLUSTER-ID/node-N/NUMBER-TIME-WRITER.log

Each node has its own files, so nodes can share a directory without locks.  Names sort by their numbers, which
may have gaps or repeat.  A file begins with the node's *positions*: the last index of each group in its
earlier files.  A bucket can hold millions of files, so they are found by bisection.  Nothing here needs a
private key.

WRITER is a random ID of the process.  Before release 0.5, it was shorter and differed from file to file.
"""

from __future__ import annotations

import hashlib
import os
import re
import secrets
import time
from bisect import bisect_left
from collections.abc import Callable, Iterator, Mapping
from itertools import count, islice, takewhile
from pathlib import Path
from typing import Final

import msgspec

from redraft.raft.history import History
from redraft.storage.archive.frames import Kind, Provenance, StoredFrame, intact_frames
from redraft.storage.archive.locations import Location, delete_files

CLOCK_ERROR_MS_MAX: Final = 3_600_000
"""The allowance for clock error when pruning archive files that mention a group that the backup lacks."""
DELETE_BATCH_FILES: Final = 1000

_NAME: Final = re.compile(r"(\d{8}|x\d{16})-.*\.log")
_WRITER: Final = re.compile(r"-([0-9a-f]{16})\.log")


def new_writer_id() -> str:
    return secrets.token_hex(8)


def file_name(number: int, writer_id: str) -> str:
    """Return a name that no other process uses, so an upload that arrives late can't replace another."""
    return f"{_show_number(number)}-{_show_time(time.time() * 1000)}-{writer_id}.log"


def number_of(path: Location) -> int:
    return int(path.name.partition("-")[0].removeprefix("x"))


def writer_of(path: Location) -> str:
    """Return the ID of the process that wrote a file, or "" if its release had none."""
    return found[1] if (found := _WRITER.search(path.name)) else ""


def add_to_fingerprint(fingerprint: str, path: Location) -> str:
    """Extend a hash of the names, sizes and times of some files, all of which a listing shows."""
    stat = path.stat()
    return hashlib.sha256(f"{fingerprint} {path.name} {stat.st_size} {stat.st_mtime}".encode()).hexdigest()[
        :32
    ]


def _show_number(number: int) -> str:
    """Format a file number with eight digits, as release 0.3 does.

    Larger numbers get a longer form that sorts after these.
    """
    return f"{number:08d}" if number < 10**8 else f"x{number:016d}"


def _show_time(unix_ms: float) -> str:
    return time.strftime("%Y%m%dT%H%M%SZ", time.gmtime(unix_ms / 1000))


def node_directories(archive: Location, cluster_id: str) -> list[Location]:
    """Return the directory of each node that has written to the archive."""
    try:
        found: list[Location] = list((archive / cluster_id).iterdir())
    except (FileNotFoundError, NotADirectoryError):
        if isinstance(archive, Path):
            return []
        raise  # An empty prefix can be listed, so the bucket is missing.
    return sorted((each for each in found if each.name.startswith("node-")), key=str)


def files_from(directory: Location, number: int) -> Iterator[Location]:
    """Yield a node's archive files in order, starting at file `number`."""
    start = _show_number(max(number, 0))
    found: Iterator[Location]
    if isinstance(directory, Path):  # Most callers take few files, so the paths are made as needed.
        found = (directory / name for name in sorted(os.listdir(directory)) if name > start)
    else:
        found = directory.objects(start)
    return (each for each in found if each.name > start and _NAME.fullmatch(each.name))


def last_number(directory: Location, accepts: Callable[[Location], bool] = bool) -> int:
    """Bisect for the number of the last file that passes `accepts`, or return 0.

    If the accepted files do not all come first, the result is an accepted file but may not be the last.
    """

    def is_beyond(number: int) -> bool:
        return not any(map(accepts, islice(files_from(directory, number), 1)))

    end = next(filter(is_beyond, (16**power for power in count())))
    return bisect_left(range(end), 1, lo=end // 16 + 1, key=is_beyond) - 1


def first_needed(
    directory: Location,
    indexes: Mapping[int, int],
    unix_ms: int,
    *,
    margin_ms: int = 0,
    histories: Mapping[int, History] | None = None,
) -> int:
    """Return the number of a node's first archive file that is needed to roll a backup forward.

    The backup's `indexes` decide which entries are needed.  Its time only keeps more files, for their
    watermarks.  A group without an index counts as newer than the backup.  With `margin_ms`, it counts as
    dropped in a file that is that much older than the backup and precedes it in all other groups, including
    the topology.  A file from outside the backup's `histories` says nothing about the files before it.
    """

    def precedes_backup(path: Location) -> bool:
        began = path.name.partition("-")[2]
        if began > _show_time(unix_ms) or not (frames := list(islice(intact_frames(path), 2))):
            return False
        positions = msgspec.msgpack.decode(frames[0].read(), type=dict[int, int])
        if histories and _is_foreign(positions, frames[-1], histories):
            return False
        is_old = bool(margin_ms) and began < _show_time(unix_ms - margin_ms)
        return all(
            index <= indexes[group] if group in indexes else is_old for group, index in positions.items()
        )

    return last_number(directory, precedes_backup)


def _is_foreign(positions: Mapping[int, int], frame: StoredFrame, histories: Mapping[int, History]) -> bool:
    if frame.kind != Kind.PROVENANCE:
        return False
    timelines = msgspec.msgpack.decode(frame.read(), type=Provenance).archived
    return any(
        histories[group].timeline_at(positions[group]) not in (None, timelines[group])
        for group in timelines.keys() & histories.keys()
    )


def prune_archive(archive: Location, cluster_id: str, indexes: Mapping[int, int], unix_ms: int) -> int:
    """Delete the files that precede the oldest kept backup, and return their count; raises OSError.

    `indexes` and `unix_ms` come from that backup's manifest.  Each node's newest file always stays.  Nothing
    is deleted until the files of all nodes have been searched.
    """
    firsts = {
        directory: first_needed(directory, indexes, unix_ms, margin_ms=CLOCK_ERROR_MS_MAX)
        for directory in node_directories(archive, cluster_id)
    }
    return sum(_delete_before(directory, number, unix_ms) for directory, number in firsts.items() if number)


def _is_written_after(path: Location, unix_ms: int) -> bool:
    if isinstance(path, Path):
        return path.stat().st_mtime * 1000 > unix_ms
    return path.name.partition("-")[2] > _show_time(unix_ms)


def _delete_before(directory: Location, number: int, unix_ms: int) -> int:
    """Delete the files before a number, except recent ones of a clone, which counts at its own pace."""
    own = set(map(writer_of, islice(files_from(directory, number), 1)))
    before = takewhile(lambda path: number_of(path) < number, files_from(directory, 0))
    older = (path for path in before if writer_of(path) in own or not _is_written_after(path, unix_ms))
    deleted = 0
    while batch := list(islice(older, DELETE_BATCH_FILES)):
        delete_files(batch)
        deleted += len(batch)
    return deleted
