"""The kinds of files in a data directory, and the ways in which a disk or a person damages them."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

from redraft.node.startup.directory_layout import remove_path
from redraft.storage.wal.segment_format import DATA_START

OLDEST_SEGMENT, NEWEST_SEGMENT = "oldest segment", "newest segment"
FOLDERS = ("log", "snapshots", "engine")
METADATA = (
    *("identity", "revision", "topology", "topology-changes", "peers", "clock", "semantics"),
    *("witness", "password", "applied-users", "lock", "reserve"),
)
"""These files say nothing about the keys, and are the same with every engine."""
COMMON = (*METADATA, "log-end", "log", OLDEST_SEGMENT, NEWEST_SEGMENT, "snapshots", "*.snap", "*.index")
KINDS = {
    "hash": COMMON,
    "btree": (*COMMON, "engine", "data.mdb", "data-end", "gaps", "lock.mdb"),
    "rocksdb": (
        *(*COMMON, "engine", "*.sst", "*.blob", "MANIFEST-*", "CURRENT", "OPTIONS-*", "??????.log"),
        *("IDENTITY", "LOCK", "LOG*", "rocksdict-config.json"),
    ),
}
"""Each kind but the two segments is a pattern of names."""
DAMAGES = ("cut", "zeroed", "deleted", "older")


def files_of(kind: str, directory: Path) -> list[Path]:
    if kind not in (OLDEST_SEGMENT, NEWEST_SEGMENT):
        return sorted(directory.rglob(kind))
    segments = sorted(directory.glob("log/*.log"))
    newest = max(each for each in segments if _used_bytes(each) > DATA_START)
    # The spare segment goes with the newest one, or the gap in their numbers would give the loss away.
    return segments[:1] if kind == OLDEST_SEGMENT else segments[segments.index(newest) :]


def damage(kind: str, how: str, directory: Path, copies: list[Path]) -> None:
    """Damage all files of a kind.  `copies` are earlier states of the directory, newest first."""
    paths = files_of(kind, directory)
    assert paths, f"{directory} has no {kind}"
    if how == "older":
        now = _contents(paths)
        older = next((each for each in copies if _contents(files_of(kind, each)) != now), copies[-1])
        damage(kind, "deleted", directory, [])
        for path in files_of(kind, older):
            (shutil.copytree if path.is_dir() else shutil.copy)(path, directory / path.relative_to(older))
        return
    for path in paths:
        if how == "deleted":
            remove_path(path)
        elif kind != NEWEST_SEGMENT or path == paths[0]:
            size, used = path.stat().st_size, _used_bytes(path)
            os.truncate(path, used - min((used + 1) // 2, 8000 if kind == NEWEST_SEGMENT else used))
            if how == "zeroed":
                os.truncate(path, size)


def _used_bytes(path: Path) -> int:
    return len(path.read_bytes().rstrip(b"\0"))


def _contents(paths: list[Path]) -> list[bytes]:
    return [
        each.read_bytes() for path in paths for each in (path, *sorted(path.rglob("*"))) if each.is_file()
    ]
