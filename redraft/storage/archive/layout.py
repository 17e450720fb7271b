"""Names the files of the log archive, finds them, and deletes those that no backup needs.

    ARCHIVE/CLUSTER-ID/node-N/NUMBER-TIME-RANDOM.log

Each node has its own files, so nodes can share a directory without locks.  Names sort by their numbers, which
may have gaps or repeat.  A file begins with the node's *positions*: the last index of each group in its
earlier files.  A bucket can hold millions of files, so they are found by bisection.  Nothing here needs a
private key.
"""

from __future__ import annotations

import os
import re
import time
from bisect import bisect_left
from collections.abc import Callable, Iterator, Mapping
from itertools import count, islice, takewhile
from pathlib import Path
from typing import Final

import msgspec

from redraft.storage.archive.frames import intact_frames
from redraft.storage.archive.locations import Location, delete_files

CLOCK_ERROR_MS_MAX: Final = 3_600_000
"""The allowance for clock error when pruning archive files that mention a group that the backup lacks."""
DELETE_BATCH_FILES: Final = 1000

_NAME: Final = re.compile(r"(\d{8}|x\d{16})-.*\.log")


def file_name(number: int) -> str:
    """Return a name that is never used again, so an upload that arrives late can't replace another."""
    return f"{_show_number(number)}-{_show_time(time.time() * 1000)}-{os.urandom(4).hex()}.log"


def _show_number(number: int) -> str:
    """Format a file number with eight digits, as release 0.3 does.

    Larger numbers get a longer form that sorts after these.
    """
    return f"{number:08d}" if number < 10**8 else f"x{number:016d}"


def _show_time(unix_ms: float) -> str:
    return time.strftime("%Y%m%dT%H%M%SZ", time.gmtime(unix_ms / 1000))


def node_directories(archive: Location, cluster_id: str) -> list[Location]:
    """Return the directory of each node that has written to the archive."""
    found = (archive / cluster_id).iterdir() if (archive / cluster_id).is_dir() else ()
    return sorted((each for each in found if each.name.startswith("node-")), key=str)


def files_from(directory: Location, number: int) -> Iterator[Location]:
    """Yield a node's archive files in order, starting at file `number`."""
    start = _show_number(max(number, 0))
    found = sorted(directory.iterdir(), key=str) if isinstance(directory, Path) else directory.objects(start)
    return (each for each in found if each.name > start and _NAME.fullmatch(each.name))


def last_number(directory: Location, accepts: Callable[[Location], bool] = bool) -> int:
    """Bisect for the number of the last file that passes `accepts`, or return 0.

    If the accepted files do not all come first, the result is an accepted file but may not be the last.
    """

    def is_beyond(number: int) -> bool:
        return not any(map(accepts, islice(files_from(directory, number), 1)))

    end = next(filter(is_beyond, (16**power for power in count())))
    return bisect_left(range(end), 1, lo=end // 16 + 1, key=is_beyond) - 1


def first_needed(directory: Location, indexes: Mapping[int, int], unix_ms: int, *, margin_ms: int = 0) -> int:
    """Return the number of a node's first archive file that is needed to roll a backup forward.

    The backup's `indexes` decide which entries are needed.  Its time only keeps more files, for their
    watermarks.  A group without an index counts as newer than the backup.  With `margin_ms`, it counts as
    dropped in a file that is that much older than the backup and precedes it in all other groups, including
    the topology.
    """

    def precedes_backup(path: Location) -> bool:
        began = path.name.partition("-")[2]
        if began > _show_time(unix_ms) or (first := next(intact_frames(path), None)) is None:
            return False
        is_old = bool(margin_ms) and began < _show_time(unix_ms - margin_ms)
        return all(
            index <= indexes[group] if group in indexes else is_old
            for group, index in msgspec.msgpack.decode(first.read(), type=dict[int, int]).items()
        )

    return last_number(directory, precedes_backup)


def prune_archive(archive: Location, cluster_id: str, indexes: Mapping[int, int], unix_ms: int) -> int:
    """Delete the files that precede the oldest kept backup, and return their count; raises OSError.

    `indexes` and `unix_ms` come from that backup's manifest.  Each node's newest file always stays.
    """
    return sum(
        _delete_before(directory, first_needed(directory, indexes, unix_ms, margin_ms=CLOCK_ERROR_MS_MAX))
        for directory in node_directories(archive, cluster_id)
    )


def _delete_before(directory: Location, number: int) -> int:
    older, deleted = takewhile(lambda path: path.name < _show_number(number), files_from(directory, 0)), 0
    while batch := list(islice(older, DELETE_BATCH_FILES)):
        delete_files(batch)
        deleted += len(batch)
    return deleted
