"""Compares a start's settings with those of the last start, so that a slip changes no stored data.

The checks happen before the node opens its directory.  A start that is refused changes nothing.
"""

from __future__ import annotations

import json
import logging
import os
import shlex
import shutil
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, closing, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

import msgspec

from redraft.base.configuration.config import Config
from redraft.base.configuration.settings import SETTING_BY_NAME, SETTINGS
from redraft.base.errors import DirectoryError, RedraftError
from redraft.base.system_memory import system_memory
from redraft.base.units import format_size
from redraft.node.hosting.engine_conversion import engine_with_stores, snapshot_bytes, stored_sizes
from redraft.node.hosting.quorum_recovery import replayed_bytes
from redraft.node.memory.memory_budget import PROCESS_BYTES
from redraft.node.node import Node
from redraft.node.runtime.questions import ask
from redraft.node.runtime.scheduler import sleep
from redraft.node.startup.data_directory import (
    DataDirectory,
    explaining_errors,
    is_formed,
    locked,
    may_be_member,
)
from redraft.node.startup.directory_layout import DAMAGED, ENGINE, FORMER, IDENTITY, LOG, SNAPSHOTS
from redraft.node.startup.identity_file import last_identity
from redraft.node.startup.initial_cluster import known_members_of
from redraft.node.startup.machine_directory import process_directories
from redraft.node.startup.shadow import ShadowFiles, shadow
from redraft.replica.topology_applier import topology_request
from redraft.storage.snapshot.store import SUFFIX, SnapshotStore
from redraft.storage.snapshot.worker import Worker, ignore
from redraft.storage.wal.write_ahead_log import WriteAheadLog
from redraft.topology.records import Topology
from redraft.topology.state import TOPOLOGY_GROUP, ChangeSettings

_IF_LEFT_OUT: Final = {
    "archive_dir": "this node no longer archives its log",
    "archive_recipients": "the archive stays encrypted for them, until a TOML file sets the list to []",
    "databases": "the keys in higher databases stay, but clients can't select them",
    "locality": "this node loses its label, and replicas may move",
}
"""Maps the settings whose absence deserves a warning to its consequence."""
_KEPT: Final = ("engine", *_IF_LEFT_OUT)
_CLUSTER_WIDE: Final = "cluster_wide"
"""The entry of the kept settings that has the configured values of the cluster-wide ones, as JSON."""

log = logging.getLogger("redraft.server")


def kept_settings(config: Config) -> dict[str, str]:
    """Return the settings that the next start compares with its own, except those at their defaults."""
    cluster_wide = _unless_default(config, (each.name for each in SETTINGS if each.cluster_wide))
    return _unless_default(config, _KEPT) | {_CLUSTER_WIDE: json.dumps(cluster_wide)}


def _unless_default(config: Config, names: Iterable[str]) -> dict[str, str]:
    return {
        name: SETTING_BY_NAME[name].show(value)
        for name in names
        if (value := getattr(config, name)) != SETTING_BY_NAME[name].default
    }


def record_settings(config: Config, directory: DataDirectory, topology: Topology) -> dict[str, str]:
    """Save a start's settings, and return the changed ones that a value from CONFIG SET would override.

    Those count as changed at every start, until `store_changed` has replaced the cluster's values.
    """
    kept, last = kept_settings(config), (directory.identity.settings or {}).get(_CLUSTER_WIDE)
    before, now = json.loads(last or kept[_CLUSTER_WIDE]), json.loads(kept[_CLUSTER_WIDE])
    changed = {
        name: setting.show(getattr(config, name))
        for name, text in (topology.settings or {}).items()
        if before.get(name) != now.get(name)
        and (setting := SETTING_BY_NAME.get(name)) is not None
        and setting.read(text) != getattr(config, name)
    }
    if changed:
        kept[_CLUSTER_WIDE] = json.dumps(before)
    directory.update(settings=kept, stored_bytes=msgspec.UNSET)
    return changed


def store_changed(node: Node, config: Config, directory: DataDirectory, changed: dict[str, str]) -> None:
    """Make the settings from `record_settings` the cluster's, as CONFIG SET does.  Run it as a task.

    An accepted change is never sent again, because that would undo a CONFIG SET that has followed it.
    """
    request = topology_request(ChangeSettings(tuple(changed.items())))
    while not changed.items() <= (node.topology.current.settings or {}).items():
        if ask(node.requests.submit, TOPOLOGY_GROUP, request, write=True).is_done:
            break
        sleep()
    log.info("the configuration has changed %s for the whole cluster", ", ".join(changed))
    node.submit_save(partial(directory.update, settings=kept_settings(config)), ignore)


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


def check_redis_data(config: Config) -> None:
    """Raise DirectoryError if the node would found an empty cluster where Redis would load its data."""
    files = [each for each in config.redis_files if os.path.isfile(each) and os.path.getsize(each)]
    if not files or config.start_empty or config.join is not None or config.restore_from is not None:
        return
    if any(map(_has_member, process_directories(config.dir).values())) or _predecessors(config.dir):
        return
    newest, *others = sorted(dict.fromkeys(map(Path.absolute, files)), key=_written_at, reverse=True)
    also = f" (and a copy that seems older in {others[0]})" if others else ""
    again = "REDRAFT_START_EMPTY=yes" if config.container else "--start-empty yes"
    if any(each.is_relative_to(config.dir) for each in files):  # A data directory can't hold other files.
        own = shlex.quote(str(config.dir.absolute() / SETTING_BY_NAME["dir"].default))
        again += f" and, from now on, with {'REDRAFT_DIR=' if config.container else '--dir '}{own}"
    at = config.own_address.client
    if not config.plain_ports and config.tls_port:
        at = f"{config.own_address._replace(port=config.tls_port).client} --tls"
    raise DirectoryError(
        f"Redis has data in {newest}{also}. A node doesn't load it, and would serve an empty database. To "
        "copy the data, keep the applications away, and:\n"
        f"1. Start the node again with {again}\n"
        f"2. While it runs, run {'in its container' if config.container else 'on its machine'}: "
        f"redraft import {shlex.quote(str(newest))} --at {at}\n"
        "Redis's files stay as they are. If you don't need their data, leave out step 2."
    )


def _has_member(path: Path) -> bool:
    """Return whether a directory is a member's.  `may_be_member` says so too if it only has other files."""
    return may_be_member(path) and (os.path.exists(path / IDENTITY) or os.path.isdir(path / LOG))


def _written_at(path: Path) -> float:
    """Return when Redis last wrote to a file, or to one of the append-only files that a manifest lists."""
    parts = path.parent.glob(f"{path.stem}.*") if path.suffix == ".manifest" else ()
    return max(map(os.path.getmtime, (path, *parts)))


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
