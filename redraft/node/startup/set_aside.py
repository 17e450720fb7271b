"""Keeps the files of a data directory's earlier nodes in folders of their own, until nobody needs them.

A *damaged* node is set aside by `redraft rebuild`, and only an operator deletes its files.  A *former* node
has been replaced by a new one (`DataDirectory.retire`).  It can be reinstated while that waits to join, and
is deleted once the cluster has removed it.
"""

from __future__ import annotations

import logging
import shutil
from pathlib import Path

from redraft.base.errors import CorruptionError, DirectoryError
from redraft.base.files import fsync_path, is_volume
from redraft.node.startup.directory_layout import (
    DAMAGED,
    ENGINE,
    EXPORT,
    FIRST_STATES,
    FORMER,
    IDENTITY,
    LOG,
    NODE_FILES,
    SNAPSHOTS,
    contents,
    remove_path,
)
from redraft.node.startup.identity_file import Identity, last_identity, read_identity
from redraft.topology.records import Topology

log = logging.getLogger("redraft.node")


# ---- damaged nodes ----


def set_aside(path: Path, *, deletes_data: bool = False) -> Path:
    """Move all files of a locked node into a new `damaged` folder, and return that folder.

    The identity is moved last.  A crash therefore leaves a node without a log, which refuses to start, and a
    second call moves the rest.  Raises OSError.
    """
    for name in (LOG, SNAPSHOTS, ENGINE, EXPORT, FIRST_STATES) if deletes_data else ():
        for each in contents(path / name) if (path / name).is_dir() else ():
            remove_path(each)
    numbers = [each.name.partition("-")[2] or "1" for each in path.glob(f"{DAMAGED}*")]
    last = max((int(each) for each in numbers if each.isdecimal()), default=0)
    (kept := path / (f"{DAMAGED}-{last + 1}" if last else DAMAGED)).mkdir(mode=0o700)
    move_files(path, kept, (*NODE_FILES, IDENTITY))
    return kept


def check_room_to_set_aside(path: Path) -> None:
    """Raise DirectoryError if a node's files on other volumes don't fit in its directory."""
    volumes = [path / name for name in NODE_FILES if _is_elsewhere(path / name)]
    needed = sum(each.lstat().st_size for volume in volumes for each in volume.rglob("*"))
    if needed > (free := shutil.disk_usage(path).free):
        raise DirectoryError(
            f"The files in {' and '.join(map(str, volumes))} need {needed} bytes, but {path} has {free} "
            "free: make room, or add --delete if you don't need them."
        )


# ---- former nodes ----


def former_folder(path: Path, identity: Identity) -> Path:
    """Return the folder to which a directory's node is retired."""
    return path / f"{FORMER}{identity.hex_id[:12]}"


def reinstatable(path: Path, identity: Identity) -> list[Path]:
    """Return the folders of the retired members in a directory, newest first, if its node waits to join."""
    if not (identity.must_join and identity.stage == "new" and is_movable(path)):
        return []
    found = [
        each
        for each in path.glob(f"{FORMER}*")
        if last_identity(each).stage == "formed" and (each / LOG).is_dir() and is_movable(each)
    ]
    return sorted(found, key=lambda each: (each / IDENTITY).stat().st_mtime_ns, reverse=True)


def delete_former_nodes(path: Path, cluster_id: str, topology: Topology) -> None:
    """Delete the files of retired nodes that never were members, or that this cluster has removed.

    This loses nothing, because a cluster forgets a node only after all its replicas have moved elsewhere.
    """
    for kept in sorted(path.glob(f"{FORMER}*")):
        try:
            if not any(kept.iterdir()) or _is_dispensable(kept, cluster_id, topology):
                delete_node(kept)
                log.info("deleted %s: the cluster no longer needs that node's files", kept)
            else:
                log.warning("%s has the files of a former node: see `redraft purge`", kept)
        except (OSError, CorruptionError, DirectoryError) as error:
            log.warning("%s could not be deleted: %s", kept, error)


def _is_dispensable(kept: Path, cluster_id: str, topology: Topology) -> bool:
    if kept.is_symlink() or not (kept / IDENTITY).exists():
        return False
    former = read_identity(kept)
    is_ours = former.cluster_id == cluster_id
    return not former.cluster_id or (is_ours and topology.was_removed(former.member_id))


def delete_node(path: Path) -> None:
    """Delete a retired node's folder.  The identity goes last, so an interrupted call can be repeated."""
    for each in sorted(path.iterdir(), key=lambda each: each.name == IDENTITY):
        remove_path(each)
    path.rmdir()


# ---- moving files ----


def is_movable(path: Path) -> bool:
    """Return whether all of a node's files can be renamed, because no folder is a volume or a link to one."""
    return not any((path / name).is_symlink() or is_volume(path / name) for name in NODE_FILES)


def move_files(source: Path, target: Path, names: tuple[str, ...]) -> None:
    """Durably move the named files and folders that exist.  Of a volume or a link, only the contents move."""
    for name in names:
        if _is_elsewhere(source / name):
            (target / name).mkdir(exist_ok=True)
            for each in contents(source / name):
                shutil.move(each, target / name / each.name)
            fsync_path(source / name)
        elif (source / name).exists():
            (source / name).rename(target / name)
    fsync_path(target)
    fsync_path(source)


def _is_elsewhere(path: Path) -> bool:
    """Return whether a folder is a volume or a link, and so must stay in place for the next node."""
    return is_volume(path) or (path.is_symlink() and path.is_dir())
