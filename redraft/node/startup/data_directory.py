"""A node's data directory: its lock, the node's identity, and the last known topology.

`directory_layout` lists the files, and `set_aside` keeps those of earlier nodes.

Invariants:
- Only one process at a time uses the directory.
- The hex id is generated at the first start.  A log never changes its id, and a member never changes its log.
- The incarnation increases at each start, and is on disk before another node learns of it.
- A directory with a log but no identity is damaged, not new: a node that lost its identity must not vote.
- Only the node's user can read its data and secrets, even if others may list the directory.
"""

from __future__ import annotations

import contextlib
import errno
import logging
import os
import pwd
import secrets
import shlex
import sys
import threading
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final, Self

import msgspec

from redraft.accel.clock import boot_clocks_ms, now_ms
from redraft.base.address import Address, parse_address
from redraft.base.errors import CorruptionError, DirectoryError
from redraft.base.files import NO_SPACE, fsync_path, lock_descriptor, take_lock
from redraft.base.local_login import FLAGS, LOCAL_LOGIN
from redraft.commands import semantics
from redraft.node.runtime.reserve_file import ReserveFile
from redraft.node.startup.directory_layout import (
    CLOCK,
    DUPLICATE,
    ENGINE,
    GENERATED_SECRET,
    IDENTITY,
    LOCK,
    LOG,
    LOG_END,
    NODE_FILES,
    PEERS,
    RESERVE,
    REVISION,
    SEMANTICS,
    SNAPSHOTS,
    remove_path,
)
from redraft.node.startup.identity_file import Identity, encode_identity, new_identity, read_identity
from redraft.node.startup.set_aside import delete_node, former_folder, move_files
from redraft.node.startup.topology_file import TopologyFile
from redraft.storage.wal.file_system import OsFileSystem
from redraft.topology.records import Topology
from redraft.topology.role import ClusterRole

RESERVE_BYTES: Final = 1024 * 1024
BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")
ROOT_UID: Final = 0
DRIFT_MAX: Final = 0.001
"""The largest fraction by which a machine's clock runs fast or slow if nothing corrects it."""

log = logging.getLogger("redraft.node")


def other_owner(path: Path) -> str:
    """Return the owner of a data directory if root is accessing another user's node, and otherwise ""."""
    try:
        owner = (path / IDENTITY).stat().st_uid
    except OSError:
        return ""
    if os.geteuid() != 0 or owner == 0:
        return ""
    try:
        return pwd.getpwuid(owner).pw_name
    except KeyError:
        return f"#{owner}"


def check_owner(path: Path) -> None:
    """Raise DirectoryError if running as root would create files that the directory's node can't use."""
    if owner := other_owner(path):
        raise DirectoryError(
            f"{path} belongs to the user {owner}, who could not use the files that root writes: "
            f"run this command with `sudo -u {shlex.quote(owner)}`."
        )


def check_readable(path: Path, top: Path) -> None:
    """Raise DirectoryError if root has left a data directory that this user can't read.

    Every start replaces the identity file, so its owner is the last user who ran the node.  `top` is the
    directory that holds everything that such a start has written.
    """
    for each in (path, path / IDENTITY):
        if os.path.exists(each) and not os.access(each, os.R_OK) and each.stat().st_uid == ROOT_UID:
            raise DirectoryError(
                f"{each} belongs to root, and this user can't read it. If redraft was started as root there, "
                f"run `sudo chown -R {os.geteuid()} {shlex.quote(str(top.resolve()))}`. Otherwise choose "
                "another directory with --dir."
            )


class PeerStart(msgspec.Struct, frozen=True):
    """Identifies one run of another node by its start counter and a random id."""

    incarnation: int
    start_id: str
    ip: str = ""
    """Where this node has last reached it."""


class Revision(msgspec.Struct, frozen=True, order=True):
    """Identifies one version of a node's identity file.  A later version of the same node is greater."""

    hex_id: str
    incarnation: int
    saves: int

    @classmethod
    def of(cls, identity: Identity) -> Self:
        return cls(identity.hex_id, identity.incarnation, identity.saves)


class ClockRecord(msgspec.Struct, frozen=True):
    """The steady time at one moment of the boot `boot_id`, in terms of clocks that all processes share."""

    boot_id: str
    wall_offset_ms: float
    """The steady time minus CLOCK_BOOTTIME."""
    moment_ms: tuple[float, float] | None = None
    """The result of `boot_clocks_ms`.  The files of releases before 0.9 lack it."""

    def steady_ms(self, boot_ms: float, unslewed_ms: float) -> float:
        """Return the steady time at a later moment.  It follows a correction of drift, but no faster slew."""
        if self.moment_ms is None:
            return boot_ms + self.wall_offset_ms
        then_ms, passed_ms = self.moment_ms[0], unslewed_ms - self.moment_ms[1]
        least_ms, most_ms = then_ms + passed_ms * (1 - DRIFT_MAX), then_ms + passed_ms * (1 + DRIFT_MAX)
        return min(max(boot_ms, least_ms), most_ms) + self.wall_offset_ms


class DataDirectory:
    """An open, locked data directory.  `identity` mirrors the file, and `start_id` is random per run."""

    def __init__(self, path: Path, lock: int, identity: Identity) -> None:
        self.path = path
        self.log_path = path / LOG
        self.log_end_path = path / LOG_END
        self.snapshots_path = path / SNAPSHOTS
        self.engine_path = path / ENGINE
        self.identity = identity
        self.start_id = secrets.token_hex(8)
        self._lock = lock
        self._updating = threading.Lock()
        """Both the worker and the node's thread change fields of the identity."""
        self._topology_file = TopologyFile(path, _replace)

    @classmethod
    def open(cls, path: Path) -> Self:
        """Lock the data directory, creating it if needed, and increment the node's incarnation.

        Raises DirectoryError or CorruptionError.  The caller must close the log before the directory.
        """
        with explaining_errors(path), contextlib.ExitStack() as on_failure:
            path.mkdir(mode=0o700, parents=True, exist_ok=True)
            fsync_path(path.absolute().parent)
            with _naming_holder(path):
                lock = take_lock(path / LOCK, 0o600)
            on_failure.callback(os.close, lock)
            directory = cls(path, lock, read_identity(path))
            for name in (LOG, SNAPSHOTS, ENGINE):
                with contextlib.suppress(OSError):  # It may be missing, or a volume of another owner.
                    (path / name).chmod((path / name).stat().st_mode & ~0o077)
            _reserve_in(path).release(sys.maxsize)  # The start may need all of it.  The node takes it back.
            if former_folder(path, directory.identity).exists():
                directory.retire()
            directory._begin_incarnation()
            on_failure.pop_all()
        return directory

    def reserve_path(self, folder: str) -> Path | None:
        """Return the reserve file, or None if the `folder` with the keys is on another volume.

        There is none either on a file system that reports no size, as some shared folders do.
        """
        keys = self.path / folder
        is_apart = keys.exists() and keys.stat().st_dev != self.path.stat().st_dev
        return None if is_apart or not os.statvfs(self.path).f_blocks else self.path / RESERVE

    def _begin_incarnation(self) -> None:
        """Save an incarnation that the node has never had, and whether its identity is an older copy."""
        newest = own = Revision.of(self.identity)
        with contextlib.suppress(OSError, msgspec.MsgspecError):
            saved = msgspec.json.decode((self.path / REVISION).read_bytes(), type=Revision)
            if saved.hex_id == own.hex_id:
                newest = max(own, saved)
            elif not own.saves:  # A release before 0.7 has replaced the node, and left its mark behind.
                self.log_end_path.unlink()
        is_older_copy = self.identity.is_older_copy or own < newest
        self.update(incarnation=newest.incarnation + 1, is_older_copy=is_older_copy)

    def save(self, identity: Identity) -> None:
        """Replace the identity file atomically and durably."""
        identity = msgspec.structs.replace(identity, saves=self.identity.saves + 1)
        _replace(self.path, IDENTITY, encode_identity(identity))
        self.identity = identity
        self._save_hint(REVISION, Revision.of(identity))

    def update(self, **fields: object) -> None:
        """Durably change fields of the identity, skipping the write if nothing changes."""
        with self._updating:
            if (changed := msgspec.structs.replace(self.identity, **fields)) != self.identity:
                self.save(changed)

    def mark_duplicate(self) -> None:
        """Durably record that this directory may be a copy of a node that is still running."""
        _replace(self.path, DUPLICATE, b"")

    @property
    def dropped(self) -> frozenset[int]:
        """The groups whose local replica was dropped and has not been recreated."""
        return self.identity.dropped

    def mark_dropped(self, group: int) -> None:
        """Durably record that a group's replica is about to be dropped."""
        with self._updating:
            self.save(msgspec.structs.replace(self.identity, dropped=self.dropped | {group}))

    @property
    def discarded(self) -> frozenset[int]:
        """The groups whose local replica may have discarded its state to make room for a snapshot."""
        return self.identity.discarded

    def mark_discarded(self, group: int) -> None:
        """Durably record that a group's replica is about to discard its state."""
        self.update(discarded=self.discarded | {group})

    def clear_dropped(self, group: int) -> None:
        """Durably clear both marks of a group, which has a state here again, created from a snapshot."""
        self.update(dropped=self.dropped - {group}, discarded=self.discarded - {group})

    @property
    def topology(self) -> Topology | None:
        """The newest saved topology, or None if it is missing or corrupt."""
        return self._topology_file.read()

    def save_topology(self, topology: Topology) -> None:
        """Durably save a topology for the next start."""
        self._topology_file.save(topology)

    @property
    def role(self) -> ClusterRole:
        """The last saved role of the cluster, primary or standby."""
        return self.identity.role or ClusterRole()

    def save_role(self, role: ClusterRole) -> None:
        """Durably save whether the cluster is a primary or a standby."""
        self.update(role=role)

    @property
    def promise_ms(self) -> int:
        """The saved length of the node's promises not to vote."""
        return self.identity.promise_ms or 0

    def save_promise(self, promise_ms: int) -> None:
        """Durably save the length of the node's promises not to vote."""
        self.update(promise_ms=promise_ms)

    @property
    def last_secret(self) -> bytes:
        """The generated secret of the last node in this directory, or b""."""
        try:
            return (self.path / GENERATED_SECRET).read_bytes().strip()
        except OSError:
            return b""

    def save_secret(self, secret: str) -> None:
        """Durably save the cluster's generated secret, which peers must know from now on."""
        if self.last_secret != secret.encode():
            _replace(self.path, GENERATED_SECRET, secret.encode() + b"\n")
        self.update(secret=secret)

    @property
    def peer_starts(self) -> dict[str, PeerStart]:
        """The latest known incarnation of each other node, keyed by hex id."""
        try:
            return msgspec.json.decode((self.path / PEERS).read_bytes(), type=dict[str, PeerStart])
        except (OSError, msgspec.MsgspecError):
            return {}

    def save_peer_starts(self, starts: dict[str, PeerStart]) -> None:
        """Save the latest incarnations of other nodes.  A full disk or a power failure may lose them."""
        self._save_hint(PEERS, starts)

    @property
    def wall_offset_ms(self) -> float | None:
        """The saved steady time minus this process's monotonic clock, or None if it predates this boot."""
        try:
            record = msgspec.json.decode((self.path / CLOCK).read_bytes(), type=ClockRecord)
            return record.steady_ms(*boot_clocks_ms()) - now_ms() if record.boot_id == _boot_id() else None
        except (OSError, msgspec.MsgspecError):
            return None

    def save_wall_offset(self, offset_ms: float) -> None:
        """Save the steady time's offset from the monotonic clock, unsynced because a reboot voids it."""
        steady_ms, moment_ms = now_ms() + offset_ms, boot_clocks_ms()
        with contextlib.suppress(OSError):  # The system may not provide a boot id.
            self._save_hint(CLOCK, ClockRecord(_boot_id(), steady_ms - moment_ms[0], moment_ms))

    @property
    def semantics(self) -> int:
        """The cluster's last saved semantics version, or the oldest version if none is saved."""
        try:
            return msgspec.json.decode((self.path / SEMANTICS).read_bytes(), type=int)
        except (OSError, msgspec.MsgspecError):
            return semantics.OLDEST

    def save_semantics(self, version: int) -> None:
        """Save the semantics version that the cluster uses.  A full disk or a power cut may lose it."""
        self._save_hint(SEMANTICS, version)

    def save_flags(self, flags: dict[str, str]) -> None:
        """Save this start's flags, keyed by setting name, with the configuration file under `config`."""
        self._save_hint(FLAGS, flags)

    def new_local_password(self, given: str = "") -> bytes:
        """Save and return the local user's password, random unless given.  Returns b"" if saving fails."""
        password = (given or secrets.token_hex(32)).encode()
        try:
            _replace(self.path, LOCAL_LOGIN, password + b"\n")
        except OSError as error:
            log.warning("%s can't be written: %s", self.path / LOCAL_LOGIN, error.strerror or error)
            return b""
        return password

    def _save_hint(self, name: str, value: object) -> None:
        """Replace an advisory JSON file without syncing it.  A failure is only logged."""
        fresh = self.path / f"{name}.new"
        try:
            fresh.write_bytes(msgspec.json.encode(value))
            fresh.replace(self.path / name)
        except OSError as error:
            log.warning("%s can't be written: %s", self.path / name, error.strerror or error)

    def retire(self) -> Path:
        """Move the node's files into a folder, and replace it with a new node that must join a cluster.

        Returns the folder, and raises OSError.  The folder is created first and the identity is replaced
        last, so `open` can finish the job after a crash.  The old id thus never runs without its log, and the
        new id never bootstraps a cluster.
        """
        kept = former_folder(self.path, self.identity)
        kept.mkdir(mode=0o700, exist_ok=True)
        fsync_path(self.path)
        _write(kept / IDENTITY, encode_identity(self.identity))
        move_files(self.path, kept, NODE_FILES)
        self.save(msgspec.structs.replace(new_identity(), must_join=True))
        return kept

    def reinstate(self, kept: Path) -> None:
        """Undo `retire` for a `reinstatable` folder, and drop the node that waits to join.  Raises OSError.

        The old identity returns first and its folder goes last, so after a crash `open` retires it again.
        """
        for name in NODE_FILES:
            if (self.path / name).exists():
                remove_path(self.path / name)
        fsync_path(self.path)
        _replace(self.path, IDENTITY, (kept / IDENTITY).read_bytes())
        move_files(kept, self.path, NODE_FILES)
        delete_node(kept)
        fsync_path(self.path)
        self.identity = read_identity(self.path)
        self._begin_incarnation()

    def close(self) -> None:
        """Release the lock on the data directory."""
        if self._lock >= 0:
            os.close(self._lock)
            self._lock = -1


def may_be_member(path: Path) -> bool:
    """Return whether a directory's node has agreed to form or has joined a cluster, or is unreadable."""
    try:
        return (
            path.exists()
            and (own := read_identity(path)).stage != "new"
            and not former_folder(path, own).exists()
        )
    except (OSError, CorruptionError, DirectoryError):
        return True


def is_formed(path: Path) -> bool:
    """Return whether a directory's node is a member of a formed cluster, or is too damaged to tell."""
    try:
        return may_be_member(path) and read_identity(path).stage == "formed"
    except (OSError, CorruptionError, DirectoryError):
        return True


def saved_topology(path: Path) -> Topology | None:
    """Return the topology last saved in a data directory, or None if it can't be read."""
    try:
        return TopologyFile(path, _replace).read()
    except OSError:
        return None


def cluster_of(path: Path) -> str:
    """Return the cluster id in a data directory, or "" if it is missing or unreadable."""
    try:
        return read_identity(path).cluster_id if may_be_member(path) else ""
    except (OSError, CorruptionError, DirectoryError):
        return ""


def address_of(path: Path) -> Address | None:
    """Return the node's address in a data directory, or None if it is missing or unreadable."""
    try:
        address = read_identity(path).address
    except (OSError, CorruptionError, DirectoryError):
        return None
    return parse_address(address) if address else None


@contextlib.contextmanager
def locked(paths: Iterable[Path]) -> Iterator[None]:
    """Keep nodes out of these data directories, without changing them.  Raises DirectoryError and OSError."""
    with contextlib.ExitStack() as stack:
        for path in paths:
            with contextlib.suppress(FileNotFoundError), _naming_holder(path):
                lock_descriptor(stack.enter_context((path / LOCK).open("rb")).fileno())
        yield


def _boot_id() -> str:
    """Return the kernel's random id for the current boot."""
    return BOOT_ID.read_text(encoding="ascii").strip()


@contextlib.contextmanager
def _naming_holder(path: Path) -> Iterator[None]:
    try:
        yield
    except BlockingIOError:
        holder = (path / LOCK).read_text(errors="replace").strip()
        process = f" (process {holder})" if holder.isdigit() else ""
        raise DirectoryError(
            f"Data directory {path} is in use by a running node{process}: "
            "stop that node, or choose another directory with --dir."
        ) from None


def _replace(path: Path, name: str, content: bytes) -> None:
    """Replace a file atomically and durably, using the reserved space if the disk is full.

    Raises OSError.
    """
    fresh, reserve, size = path / (name + ".new"), _reserve_in(path), max(RESERVE_BYTES, 2 * len(content))
    try:
        _write(fresh, content)
    except OSError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT) or not reserve.held_bytes():
            raise
        reserve.release(size)
        _write(fresh, content)
    fresh.replace(path / name)
    fsync_path(path)
    reserve.hold_at_least(size)


def _write(path: Path, content: bytes) -> None:
    """Write and sync a file that only its owner can read.  A partial file is removed on failure."""
    try:
        path.touch(mode=0o600)
        with path.open("wb") as file:
            file.write(content)
            file.flush()
            os.fsync(file.fileno())
    except OSError:
        path.unlink(missing_ok=True)
        raise


def _reserve_in(path: Path) -> ReserveFile:
    return ReserveFile(OsFileSystem(), path / RESERVE)


@contextlib.contextmanager
def explaining_errors(path: Path) -> Iterator[None]:
    """Turn an OSError into a DirectoryError that says why a data directory can't be used, and what to do."""
    try:
        yield
    except (NotADirectoryError, FileExistsError) as error:
        raise DirectoryError(
            f"Data directory {path} can't be created, because something in that path is a file: choose "
            "another with --dir."
        ) from error
    except PermissionError as error:
        raise DirectoryError(
            f"Data directory {path} is not writable: make it writable for the user that runs the node, or "
            "choose another with --dir."
        ) from error
    except BlockingIOError:
        raise DirectoryError(
            f"Data directory {path} is in use by a running server: stop it, or choose another directory with "
            "--dir."
        ) from None
    except OSError as error:
        remedy = "free space" if error.errno in NO_SPACE else "repair it"
        raise DirectoryError(
            f"Data directory {path} can't be used ({error.strerror or error}): {remedy}, or "
            "choose another with --dir."
        ) from error
