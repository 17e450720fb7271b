"""A node's data directory: its lock, the node's identity, and the last known topology.

    DIR/lock        locked (flock) by the running node; contains its process id
    DIR/identity    one line of JSON, then its CRC-32 as eight hex digits; always replaced as a whole
    DIR/topology    the newest topology that the node has seen, with DIR/topology-changes (`topology_file`)
    DIR/peers       the last start of each other node that this one has seen, in JSON
    DIR/clock       the wall clock minus the monotonic one, since the machine started, in JSON
    DIR/semantics   the semantics version that the cluster uses, in JSON; missing for the oldest
    DIR/password    the password of the node's local user; a new one at each start
    DIR/flags       in a container, the flags and the file of the last start, in JSON; for commands there
    DIR/duplicate   exists if the node was still linked at another address; only an operator removes it
    DIR/witness     which log entry is being applied (`witness_file`)
    DIR/reserve     space for a new version of these files on a full disk; unused otherwise
    DIR/log/        the write-ahead log (`redraft.storage.wal`)
    DIR/snapshots/  the newest snapshot of each group (`redraft.storage.snapshot`)
    DIR/engine/     the keys of engines on disk (`redraft.storage.engine`)
    DIR/damaged/    files of a damaged node, kept for inspection and never read
    DIR/former-ID/  files of the node that was here before, until the cluster confirms that it was removed
    DIR/processes/  the other processes of a machine (`machine_directory`)

Invariants:
- Only one process at a time uses the directory.
- The hex id is generated at the first start.  A log never gets another one, nor a member another log.
- The incarnation increases at each start, and is on disk before another node learns of it.
- A directory with a log but without an identity is damaged, not new: a node that lost its identity must not
  vote.
"""

from __future__ import annotations

import contextlib
import errno
import logging
import os
import pwd
import secrets
import shlex
import shutil
import zlib
from collections.abc import Iterator
from pathlib import Path
from typing import Final, Self

import msgspec

from redraft.base.address import Address, parse_address
from redraft.base.configuration.process_config import PROCESSES
from redraft.base.errors import CorruptionError, DirectoryError
from redraft.base.files import fsync_path, take_lock
from redraft.base.local_login import FLAGS, LOCAL_LOGIN
from redraft.commands import semantics
from redraft.node.startup.topology_file import TOPOLOGY, TOPOLOGY_CHANGES, TopologyFile
from redraft.replica.witness import Incident
from redraft.topology.records import Topology
from redraft.topology.role import ClusterRole

FORMAT: Final = 1
GATHERED_FORMAT: Final = 2
"""The format of an identity whose cluster began with its slots gathered.  It has the same fields, but
releases before 0.4 must refuse it, because they would compute another initial topology."""
LOCK, IDENTITY, LOG, SNAPSHOTS = "lock", "identity", "log", "snapshots"
ENGINE: Final = "engine"
RESERVE: Final = "reserve"
RESERVE_BYTES: Final = 1024 * 1024
PEERS: Final = "peers"
CLOCK: Final = "clock"
EXPORT: Final = "export"
SEMANTICS: Final = "semantics"
DUPLICATE: Final = "duplicate"
WITNESS: Final = "witness"
REPLACED: Final = (
    IDENTITY,
    TOPOLOGY,
    TOPOLOGY_CHANGES,
    PEERS,
    CLOCK,
    SEMANTICS,
    LOCAL_LOGIN,
    FLAGS,
    DUPLICATE,
)
"""Files that are replaced as a whole, by way of NAME.new."""
OWN: Final = frozenset((LOCK, LOG, SNAPSHOTS, ENGINE, RESERVE, PROCESSES, WITNESS, *REPLACED)) | {
    f"{name}.new" for name in REPLACED
}
DAMAGED: Final = "damaged"
"""Name of the folder to which `redraft rebuild` moves a damaged node; later ones get a number."""
FORMER: Final = "former-"
"""With the beginning of a hex id: the folder to which `retire` moves that node."""
NODE_FILES: Final = (
    *(LOG, SNAPSHOTS, ENGINE, EXPORT),
    *(PEERS, CLOCK, SEMANTICS, TOPOLOGY, TOPOLOGY_CHANGES, DUPLICATE, WITNESS),
)
"""What goes with a node's identity when it is set aside."""
BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")
MOUNT_POINT: Final = "lost+found"
"""Present in the root of a new file system."""
IDENTITY_BYTES_MAX: Final = 1024 * 1024

log = logging.getLogger("redraft.node")


def other_owner(path: Path) -> str:
    """If root runs this and the node in a directory belongs to somebody else, return that user, else ""."""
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
    """Raise DirectoryError if a command would leave files in a directory that its node can't write."""
    if owner := other_owner(path):
        raise DirectoryError(
            f"{path} belongs to the user {owner}, who could not use the files that root writes: "
            f"run this command with `sudo -u {shlex.quote(owner)}`."
        )


class MemberRecord(msgspec.Struct, frozen=True):
    """A member of the initial cluster, with its current ports."""

    node_id: int
    hex_id: str
    host: str
    client_port: int
    primary_port: int
    replica_port: int
    peer_port: int


class Identity(msgspec.Struct, frozen=True):
    """The identity of a node.  `stage` is its `BootstrapStage`; `cluster_id` is empty while that is NEW.

    `members` is the initial cluster.  `node_id` is 0 except for a node that joined later.  `dropped` are the
    groups whose replica was dropped here and not created again: what remains of it must not vote.
    `is_older_copy`: another node has seen a later start, so the directory lacks votes and entries.
    `groups_given`: `groups` was chosen, not left at its default.
    `protected`: the cluster was founded by a release with protected mode.  `founded_with_users`: nobody gets
    in until the topology has the users of the founders' settings.
    `founding_semantics`: the newest semantics version that all founders knew; 0 before release 0.3.
    `incidents` are the log entries during which the node has died, with the requests that it must skip.
    `role` is the cluster's, if that has ever been a standby.

    The rest matters only until the stage is FORMED (`redraft.node.startup.stages`).  `has_waited`: it was
    started with other nodes.  `awaited` are the addresses that it was given and has not found to be new.
    `must_join`: it knows of a cluster.  `withdrawn`: it counts no more promises.  `abandoned` is the id of a
    cluster that will never be formed.
    """

    format: int
    hex_id: str
    incarnation: int
    stage: str = "new"
    cluster_id: str = ""
    groups: int = 0
    replication_factor: int = 0
    address: str = ""
    members: tuple[MemberRecord, ...] = ()
    node_id: int = 0
    dropped: frozenset[int] = frozenset()
    is_older_copy: bool = False
    groups_given: bool = False
    protected: bool = False
    founded_with_users: bool = False
    founding_semantics: int = 0
    has_waited: bool = False
    awaited: tuple[str, ...] = ()
    must_join: bool = False
    withdrawn: bool = False
    abandoned: str = ""
    incidents: tuple[Incident, ...] = ()
    role: ClusterRole | msgspec.UnsetType = msgspec.UNSET

    @property
    def member_id(self) -> int:
        """The node's numeric id, whether it is a founder or has joined; 0 if it has none yet."""
        return next((each.node_id for each in self.members if each.hex_id == self.hex_id), self.node_id)


def new_identity(incarnation: int = 0) -> Identity:
    """Return the identity of a node that nobody knows."""
    return Identity(FORMAT, secrets.token_hex(20), incarnation)


class PeerStart(msgspec.Struct, frozen=True):
    """A start of another node."""

    incarnation: int
    start_id: str


class ClockRecord(msgspec.Struct, frozen=True):
    """The difference of two clocks; `boot_id` tells whether the machine has started since."""

    boot_id: str
    wall_offset_ms: float


class DataDirectory:
    """An open and locked data directory; `identity` is the one on disk, `start_id` is random."""

    def __init__(self, path: Path, lock: int, identity: Identity) -> None:
        self.path = path
        self.log_path = path / LOG
        self.snapshots_path = path / SNAPSHOTS
        self.engine_path = path / ENGINE
        self.identity = identity
        self.start_id = secrets.token_hex(8)
        self._lock = lock
        self._topology_file = TopologyFile(path, _replace)

    @classmethod
    def open(cls, path: Path) -> Self:
        """Lock the directory, creating it if needed, and start a new incarnation.

        Raises DirectoryError or CorruptionError.  Close it after the log.
        """
        with explaining_errors(path), contextlib.ExitStack() as on_failure:
            path.mkdir(mode=0o700, parents=True, exist_ok=True)
            fsync_path(path.absolute().parent)
            lock = _take_lock(path)
            on_failure.callback(os.close, lock)
            directory = cls(path, lock, _read(path))
            if _former(path, directory.identity).exists():
                directory.retire()
            directory.update(incarnation=directory.identity.incarnation + 1)
            on_failure.pop_all()
        return directory

    def save(self, identity: Identity) -> None:
        """Replace the identity.  It is durable when this returns."""
        _replace(self.path, IDENTITY, _encode(identity))
        self.identity = identity

    def update(self, **fields: object) -> None:
        """Save the identity with these fields, unless it has them already."""
        if (changed := msgspec.structs.replace(self.identity, **fields)) != self.identity:
            self.save(changed)

    def mark_duplicate(self) -> None:
        """Record that this may be a copy of a running node's directory.  Durable when this returns."""
        _replace(self.path, DUPLICATE, b"")

    @property
    def dropped(self) -> frozenset[int]:
        """Groups whose replica was dropped here and not created again."""
        return self.identity.dropped

    def mark_dropped(self, group: int) -> None:
        """Record that a group's replica is about to be dropped.  Durable when this returns."""
        self.save(msgspec.structs.replace(self.identity, dropped=self.dropped | {group}))

    def clear_dropped(self, group: int) -> None:
        """Record that a group has a new replica, made from a snapshot.  Durable when this returns."""
        self.update(dropped=self.dropped - {group})

    @property
    def topology(self) -> Topology | None:
        """The newest saved topology; None if there is none, or if it is damaged."""
        return self._topology_file.read()

    def save_topology(self, topology: Topology) -> None:
        """Save a topology for the next start.  It is durable when this returns."""
        self._topology_file.save(topology, may_append=self.semantics >= semantics.RELEASE_0_3)

    @property
    def role(self) -> ClusterRole:
        """The cluster's role, as last saved."""
        return self.identity.role or ClusterRole()

    def save_role(self, role: ClusterRole) -> None:
        """Save the cluster's role.  It is durable when this returns."""
        self.update(role=role)

    @property
    def peer_starts(self) -> dict[str, PeerStart]:
        """The last start of each other node that this one has seen, by hex id."""
        try:
            return msgspec.json.decode((self.path / PEERS).read_bytes(), type=dict[str, PeerStart])
        except (OSError, msgspec.MsgspecError):
            return {}

    def save_peer_starts(self, starts: dict[str, PeerStart]) -> None:
        """Save the last starts of other nodes.  A full disk or a power cut may lose them."""
        self._save_hint(PEERS, starts)

    @property
    def wall_offset_ms(self) -> float | None:
        """The wall clock minus the monotonic one as last saved; None if not since the machine started."""
        try:
            record = msgspec.json.decode((self.path / CLOCK).read_bytes(), type=ClockRecord)
            return record.wall_offset_ms if record.boot_id == _boot_id() else None
        except (OSError, msgspec.MsgspecError):
            return None

    def save_wall_offset(self, offset_ms: float) -> None:
        """Save the difference of the clocks.  A power cut may lose it, and makes it worthless."""
        with contextlib.suppress(OSError):  # a machine that does not tell its starts
            self._save_hint(CLOCK, ClockRecord(_boot_id(), offset_ms))

    @property
    def semantics(self) -> int:
        """The semantics version that the cluster used, as last saved."""
        try:
            return msgspec.json.decode((self.path / SEMANTICS).read_bytes(), type=int)
        except (OSError, msgspec.MsgspecError):
            return semantics.OLDEST

    def save_semantics(self, version: int) -> None:
        """Save the semantics version that the cluster uses.  A full disk or a power cut may lose it."""
        self._save_hint(SEMANTICS, version)

    def save_flags(self, flags: dict[str, str]) -> None:
        """Save the flags of this start by their settings' names, and the configuration file as `config`."""
        self._save_hint(FLAGS, flags)

    def new_local_password(self, given: str = "") -> bytes:
        """Save the password of the local user, a random one unless given; empty if it can't be saved."""
        password = (given or secrets.token_hex(32)).encode()
        try:
            _replace(self.path, LOCAL_LOGIN, password + b"\n")
        except OSError as error:
            log.warning("%s can't be written: %s", self.path / LOCAL_LOGIN, error.strerror or error)
            return b""
        return password

    def _save_hint(self, name: str, value: object) -> None:
        """Replace a file that only adds safety, so nothing waits for the disk."""
        fresh = self.path / f"{name}.new"
        try:
            fresh.write_bytes(msgspec.json.encode(value))
            fresh.replace(self.path / name)
        except OSError as error:
            log.warning("%s can't be written: %s", self.path / name, error.strerror or error)

    def set_aside(self) -> Path:
        """Move all files of the node into a new folder, so that the directory is empty.  Returns its path.

        The identity is moved last.  So a crash leaves a node without a log, which does not start, and a
        second call moves the rest.
        """
        count = sum(each.name.startswith(DAMAGED) for each in self.path.iterdir())
        kept = self.path / (DAMAGED if not count else f"{DAMAGED}-{count + 1}")
        kept.mkdir(mode=0o700)
        self._move(kept, (*NODE_FILES, IDENTITY))
        return kept

    def retire(self) -> Path:
        """Set the node aside, and leave a new one that must join.  Returns the folder; raises OSError.

        The folder is made first and the identity is replaced last.  After a crash in between, `open` finds
        the folder and goes on.  So the old id never runs without its log, and the new one never bootstraps.
        """
        kept = _former(self.path, self.identity)
        kept.mkdir(mode=0o700, exist_ok=True)
        fsync_path(self.path)
        _write(kept / IDENTITY, _encode(self.identity))
        self._move(kept, NODE_FILES)
        self.save(msgspec.structs.replace(new_identity(), must_join=True))
        return kept

    def _move(self, kept: Path, names: tuple[str, ...]) -> None:
        for name in names:
            if (self.path / name).exists():
                (self.path / name).rename(kept / name)
        fsync_path(kept)
        fsync_path(self.path)

    def delete_former_nodes(self, topology: Topology) -> None:
        """Delete the retired nodes that never were members, or that this node's cluster has removed.

        A cluster forgets a node only after all groups have settled without it, so nothing is lost.
        """
        for kept in sorted(self.path.glob(f"{FORMER}*")):
            try:
                if not any(kept.iterdir()) or self._is_dispensable(kept, topology):
                    _delete_node(kept)
                    log.info("deleted %s: the cluster no longer needs that node's files", kept)
                else:
                    log.warning("%s has the files of a former node: delete it if they are not needed", kept)
            except (OSError, CorruptionError, DirectoryError) as error:
                log.warning("%s could not be deleted: %s", kept, error)

    def _is_dispensable(self, kept: Path, topology: Topology) -> bool:
        if kept.is_symlink() or not (kept / IDENTITY).exists():
            return False
        former = _read(kept)
        is_ours = former.cluster_id == self.identity.cluster_id
        return not former.cluster_id or (is_ours and topology.was_removed(former.member_id))

    def close(self) -> None:
        """Release the lock."""
        if self._lock >= 0:
            os.close(self._lock)
            self._lock = -1


def may_be_member(path: Path) -> bool:
    """Whether the node in a directory has promised a cluster or joined one, or is too damaged to tell."""
    try:
        return path.exists() and (own := _read(path)).stage != "new" and not _former(path, own).exists()
    except (OSError, CorruptionError, DirectoryError):
        return True


def is_formed(path: Path) -> bool:
    """Whether the node in a directory has become a member of a cluster, or is too damaged to tell."""
    try:
        return may_be_member(path) and _read(path).stage == "formed"
    except (OSError, CorruptionError, DirectoryError):
        return True


def saved_topology(path: Path) -> Topology | None:
    """Return the topology that the node in a directory has last saved; None if it can't be read."""
    try:
        return TopologyFile(path, _replace).read()
    except OSError:
        return None


def cluster_of(path: Path) -> str:
    """Return the id of the cluster of the node in a directory; "" if it has none, or it can't be read."""
    try:
        return _read(path).cluster_id if may_be_member(path) else ""
    except (OSError, CorruptionError, DirectoryError):
        return ""


def address_of(path: Path) -> Address | None:
    """Return the address of the node in a directory; None if it has none, or it can't be read."""
    try:
        address = _read(path).address
    except (OSError, CorruptionError, DirectoryError):
        return None
    return parse_address(address) if address else None


def _boot_id() -> str:
    """Return what identifies the time since the machine started."""
    return BOOT_ID.read_text(encoding="ascii").strip()


def _take_lock(path: Path) -> int:
    try:
        return take_lock(path / LOCK, 0o600)
    except BlockingIOError:
        holder = (path / LOCK).read_text(errors="replace").strip()
        process = f" (process {holder})" if holder.isdigit() else ""
        raise DirectoryError(
            f"Data directory {path} is in use by a running node{process}: "
            "stop that node, or choose another directory with --dir."
        ) from None


def _former(path: Path, identity: Identity) -> Path:
    return path / f"{FORMER}{identity.hex_id[:12]}"


def _delete_node(path: Path) -> None:
    """Delete a folder with a node.  Its identity goes last, so that an interrupted call can be repeated."""
    for each in sorted(path.iterdir(), key=lambda each: each.name == IDENTITY):
        remove_path(each)
    path.rmdir()


def remove_path(path: Path) -> None:
    """Delete a file or a folder.  The target of a link, which may be on another disk, stays."""
    if path.is_dir() and not path.is_symlink():
        shutil.rmtree(path)
    else:
        path.unlink()


def _encode(identity: Identity) -> bytes:
    line = msgspec.json.encode(identity) + b"\n"
    return line + b"%08x\n" % zlib.crc32(line)


def _read(path: Path) -> Identity:
    try:
        with (path / IDENTITY).open("rb") as file:
            content = file.read(IDENTITY_BYTES_MAX)
    except FileNotFoundError:
        if (path / LOG).exists():
            raise CorruptionError(
                f"Data directory {path} has a log but no file {IDENTITY}: restore that file, "
                "or start the node in an empty directory and join it as a new node."
            ) from None
        _check_empty(path)
        return new_identity()
    line, newline, checksum = content.partition(b"\n")
    if checksum != b"%08x\n" % zlib.crc32(line + newline):
        raise CorruptionError(
            f"{path / IDENTITY} is damaged (its checksum is wrong at offset {len(line) + 1}): restore "
            "that file, or start the node in an empty directory and join it as a new node."
        )
    try:
        identity = msgspec.json.decode(line, type=Identity)
    except msgspec.MsgspecError as error:
        raise DirectoryError(
            f"{path / IDENTITY} was written by another version of redraft: {error}."
        ) from None
    if identity.format not in (FORMAT, GATHERED_FORMAT):
        raise DirectoryError(
            f"{path / IDENTITY} has format {identity.format}, but this version reads up to "
            f"{GATHERED_FORMAT}: use the release that wrote it, or a newer one."
        )
    return identity


def _check_empty(path: Path) -> None:
    """Refuse to create a node in a directory that contains other files."""
    foreign = sorted(
        each.name
        for each in path.iterdir()
        if each.name not in OWN and each.name != MOUNT_POINT and not each.name.startswith((DAMAGED, FORMER))
    )
    if foreign:
        raise DirectoryError(
            f"Data directory {path} holds other files ({foreign[0]}) but no redraft data: choose an empty "
            "directory with --dir."
        )


def _replace(path: Path, name: str, content: bytes) -> None:
    """Replace a file atomically and durably; raises OSError.  On a full disk it uses the reserve."""
    fresh = path / (name + ".new")
    try:
        _write(fresh, content)
    except OSError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT) or not (path / RESERVE).exists():
            raise
        (path / RESERVE).unlink()
        _write(fresh, content)
    fresh.replace(path / name)
    fsync_path(path)
    _reserve(path, max(RESERVE_BYTES, 2 * len(content)))


def _write(path: Path, content: bytes) -> None:
    """Write a file durably, for its owner only, or remove what there is of it."""
    try:
        path.touch(mode=0o600)
        with path.open("wb") as file:
            file.write(content)
            file.flush()
            os.fsync(file.fileno())
    except OSError:
        path.unlink(missing_ok=True)
        raise


def _reserve(path: Path, size: int) -> None:
    """Reserve space for the next change, if there is any."""
    reserve = path / RESERVE
    present = reserve.stat().st_size if reserve.exists() else 0
    if 2 * present > size:
        return
    try:
        # Where the file system can't allocate, glibc reads and writes the blocks, and refuses O_APPEND.
        with reserve.open("r+b" if present else "w+b") as file:
            os.posix_fallocate(file.fileno(), 0, size)
    except OSError:
        if not present:
            reserve.unlink(missing_ok=True)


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
        raise DirectoryError(
            f"Data directory {path} can't be used ({error.strerror or error}): free space, repair it, or "
            "choose another with --dir."
        ) from error
