"""Compares a start's settings with those of the last start, so that a slip changes no stored data.

Everything here happens before the node opens its directory.  A start that is refused changes nothing.
"""

from __future__ import annotations

import logging
import shutil
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Any, Final

from redraft.base.configuration.config import Config
from redraft.base.configuration.settings import SETTING_BY_NAME
from redraft.base.errors import DirectoryError, RedraftError
from redraft.base.system_memory import system_memory
from redraft.base.units import format_size
from redraft.node.hosting.engine_conversion import engine_with_stores, snapshot_bytes, stored_sizes
from redraft.node.hosting.quorum_recovery import replayed_bytes
from redraft.node.memory.memory_budget import PROCESS_BYTES
from redraft.node.startup.data_directory import (
    DataDirectory,
    explaining_errors,
    is_formed,
    locked,
    may_be_member,
)
from redraft.node.startup.directory_layout import DAMAGED, ENGINE, FORMER, LOG, SNAPSHOTS
from redraft.node.startup.identity_file import last_identity
from redraft.node.startup.initial_cluster import known_members_of
from redraft.node.startup.machine_directory import process_directories
from redraft.node.startup.shadow import ShadowFiles, shadow
from redraft.storage.snapshot.store import SUFFIX, SnapshotStore
from redraft.storage.snapshot.worker import Worker
from redraft.storage.wal.write_ahead_log import WriteAheadLog

_IF_LEFT_OUT: Final = {
    "archive_dir": "this node no longer archives its log",
    "archive_recipients": "the archive stays encrypted for them, until a TOML file sets the list to []",
    "databases": "the keys in higher databases stay, but clients can't select them",
    "locality": "this node loses its label, and replicas may move",
}
"""Maps the settings whose absence deserves a warning to its consequence."""
_KEPT: Final = ("engine", *_IF_LEFT_OUT)

log = logging.getLogger("redraft.server")


def kept_settings(config: Config) -> dict[str, str]:
    """Return the settings that the next start compares with its own, except those at their defaults."""
    return {
        name: SETTING_BY_NAME[name].show(value)
        for name in _KEPT
        if (value := getattr(config, name)) != SETTING_BY_NAME[name].default
    }


def stored_engine(path: Path) -> str:
    """Return the disk engine that any process of a data directory last used, or else `hash`."""
    paths = [*process_directories(path).values(), *_predecessors(path)]
    return next((each for each in map(_engine_of, paths) if each != "hash"), "hash")


def stored_recipients(path: Path) -> str:
    """Return the `archive_recipients` of the last start, as the text of a flag."""
    return _inherited_settings(path).get("archive_recipients", "")


def _predecessors(path: Path) -> list[Path]:
    """Return the directories of the damaged or removed nodes that this node has yet to replace."""
    if any(map(is_formed, process_directories(path).values())):
        return []
    with explaining_errors(path):
        return sorted([*path.glob(f"{DAMAGED}*"), *path.glob(f"{FORMER}*")], reverse=True)


def _inherited_settings(path: Path) -> dict[str, str]:
    return next(filter(None, map(_last_settings, (path, *_predecessors(path)))), {})


def _last_settings(path: Path) -> dict[str, str]:
    return last_identity(path).settings or {}


def _engine_of(path: Path) -> str:
    with explaining_errors(path):
        return _last_settings(path).get("engine") or engine_with_stores(path / ENGINE) or "hash"


def check_left_out(config: Config, named: Mapping[str, Any]) -> None:
    """Warn of settings that the last start had and `named` lacks."""
    left_out = {name: value for name, value in _inherited_settings(config.dir).items() if name not in named}
    if not config.archive_dir:
        left_out.pop("archive_recipients", None)
    for name, consequence in _IF_LEFT_OUT.items():
        if name in left_out:
            log.warning("%s was %s, and is not set now: %s", name, left_out[name], consequence)


def check_conversion(config: Config) -> None:
    """Raise DirectoryError if the data is of another engine, and the configured one has no room for it."""
    members = filter(may_be_member, process_directories(config.dir).values())
    if not (engines := {path: old for path in members if (old := _engine_of(path)) != config.engine}):
        return
    with explaining_errors(config.dir), locked(engines):
        shortage = next(_shortages(config, list(engines)), "")
    if shortage:
        old = max(engines.values())
        raise DirectoryError(
            f"The data in {config.dir} can't be converted from {old} to {config.engine}, and is unchanged. "
            f"{shortage}, or start with --engine {old}."
        )


def _shortages(config: Config, paths: list[Path]) -> Iterator[str]:
    """Yield a sentence for each resource that is too small to convert these nodes of one machine."""
    # The keys of `hash` are in its snapshots and its log, which also has keys that are gone.
    present = sum(_file_bytes(path / SNAPSHOTS, f"*{SUFFIX}") for path in paths)
    logged = sum(_file_bytes(path / LOG, "*") for path in paths)
    if all(_engine_of(path) == "hash" for path in paths) and not any(
        _disk_shortages(config, paths, 0, present + logged)
    ):
        return  # Measuring the keys might load them, although a lack of memory may be why the engine changes.
    stored = sum(map(_stored_bytes, paths))
    if config.engine == "hash":
        need, memory = f"Its keys need {format_size(stored)} of memory", min(system_memory())
        # Under an eviction policy, the limit applies to every engine alike.
        if 0 < config.maxmemory < stored and config.maxmemory_policy == "noeviction":
            yield f"{need}, but maxmemory is {format_size(config.maxmemory)}: raise that"
        if stored > (room := max(0, memory - len(paths) * PROCESS_BYTES)):
            yield f"{need}, but {format_size(memory)} leave room for {format_size(room)}: add memory"
    # The size in memory exceeds that of the snapshots, which takes a pass over all keys to find out.
    if any(_disk_shortages(config, paths, stored, stored)) or not stored:
        written = sum(snapshot_bytes(path / ENGINE) for path in paths)
        loaded = written or max(present, min(stored, present + logged))
        yield from _disk_shortages(config, paths, written, loaded)


def _stored_bytes(path: Path) -> int:
    """Return the size of a node's keys.  After a crash, that takes a replay of its log."""
    if isinstance(recorded := last_identity(path).stored_bytes, int):
        return recorded
    # The start itself reports or repairs whatever keeps the log from being read.
    with suppress(RedraftError, OSError), shadow(path) as mirror, ExitStack() as stack:
        directory = stack.enter_context(closing(DataDirectory.open(mirror)))
        if directory.identity.stage == "formed" and WriteAheadLog.exists(directory.log_path):
            wal = stack.enter_context(closing(WriteAheadLog.open(directory.log_path, files=ShadowFiles())))
            worker = stack.enter_context(closing(Worker(threaded=False)))
            store = SnapshotStore(directory.snapshots_path, ShadowFiles(), worker)
            return replayed_bytes(directory, known_members_of(directory).topology, wal, store)
    return sum(stored_sizes(path / ENGINE))


def _disk_shortages(config: Config, paths: list[Path], written: int, loaded: int) -> Iterator[str]:
    """Yield what the disks lack for `written` bytes of snapshots, and for new stores of `loaded` bytes."""
    freed = sum(_file_bytes(path / ENGINE, "*") for path in paths)
    needs = {SNAPSHOTS: written, ENGINE: 0 if config.engine == "hash" else max(0, loaded - freed)}
    places = {name: path if (path := paths[0] / name).exists() else paths[0] for name in needs}
    for place in places.values():
        need = sum(needs[name] for name in needs if places[name].stat().st_dev == place.stat().st_dev)
        if need > (free := shutil.disk_usage(place).free):
            yield f"That needs {format_size(need)} of disk, but {place} has {format_size(free)}: free space"


def _file_bytes(folder: Path, pattern: str) -> int:
    """Return the disk space of the matching files, some of which may be sparse."""
    return sum(each.lstat().st_blocks * 512 for each in folder.rglob(pattern))
