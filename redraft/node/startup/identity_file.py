"""The contents and the format of the file that says who a node is, and to which cluster it belongs.

The file has one line of JSON, and then its CRC-32 as eight hex digits.  Only `data_directory` writes it.
"""

from __future__ import annotations

import secrets
import zlib
from pathlib import Path
from typing import Final

import msgspec

from redraft.base.errors import CorruptionError, DirectoryError
from redraft.node.startup.directory_layout import (
    DAMAGED,
    FORMER,
    IDENTITY,
    LOG,
    LOG_END,
    NODE_FILES,
    OWN,
    contents,
)
from redraft.replica.crash_marker import Incident
from redraft.topology.role import ClusterRole

FORMAT: Final = 1
GATHERED_FORMAT: Final = 2
"""The identity file's format version if the cluster started with nearly all slots in one group.

The fields are the same, but the initial topology is derived differently.
"""
LOCATED_FORMAT: Final = 3
LOCATED_GATHERED_FORMAT: Final = 4
"""The same two formats with the founders' `localities`."""
IDENTITY_BYTES_MAX: Final = 1024 * 1024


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
    """The contents of a node's identity file.

    - `stage` is its `BootstrapStage`.  `cluster_id` is empty while the stage is NEW.
    - `members` are the cluster's founders.  `node_id` is set only for a node that joined later.
    - `localities` are the founders' labels, if the first replicas were placed by them.
    - `dropped` lists the groups whose local replica was dropped and not recreated.  Its remains must not
      vote.
    - `discarded` lists the groups whose replica may have deleted its state to make room for a snapshot.
    - `is_older_copy` means that the node once had a later state, so the directory may lack votes and entries.
    - `saves` counts the versions of this file.  It is 0 in the files of releases before 0.7.
    - `groups_given` means that `groups` was set explicitly.
    - `protected` means that the cluster was founded by a release with protected mode.
    - `founded_with_users` means that no client may log in until the founders' users are in the topology.
    - `founding_semantics` is the newest semantics version that all founders supported (0 before release 0.3).
    - `incidents` are the log entries during which the node has died, with the requests that it must skip.
    - `role` is the cluster's role, and is set only if the cluster has ever been a standby.
    - `promise_ms` is how long a leader's lease may rely on this node not voting after it has stopped.
    - `restored` is the label of the backup from which the cluster was founded, if any.
    - `has_first_states` means that the node has begun to load a backup, and has never opened a replica.
    - `settings` are those of the last start that affect stored data.
    - `stored_bytes` is the size of the node's keys if it has stopped cleanly.
    - `secret` is what peers must know if no secret is configured (`redraft.node.control.cluster_users`).

    The other fields matter only until the stage is FORMED (`redraft.node.startup.stages`):

    - `has_waited` means that the node was once configured to wait for other nodes.
    - `awaited` lists the configured addresses that have not yet proved to be new nodes.
    - `must_join` means that the node knows of an existing cluster.
    - `withdrawn` means that the node no longer counts other founders' promises.
    - `abandoned` is the id of a promised cluster that will never be formed.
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
    localities: tuple[str, ...] = ()
    node_id: int = 0
    dropped: frozenset[int] = frozenset()
    discarded: frozenset[int] = frozenset()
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
    promise_ms: int | msgspec.UnsetType = msgspec.UNSET
    restored: str = ""
    has_first_states: bool = False
    saves: int = 0
    settings: dict[str, str] | msgspec.UnsetType = msgspec.UNSET
    stored_bytes: int | msgspec.UnsetType = msgspec.UNSET
    secret: str | msgspec.UnsetType = msgspec.UNSET

    @property
    def member_id(self) -> int:
        """The node's numeric id, whether it founded or joined the cluster, or 0 if it has none yet."""
        return next((each.node_id for each in self.members if each.hex_id == self.hex_id), self.node_id)


def new_identity(incarnation: int = 0) -> Identity:
    """Return an identity with a fresh random id and no cluster."""
    return Identity(FORMAT, secrets.token_hex(20), incarnation)


def encode_identity(identity: Identity) -> bytes:
    line = msgspec.json.encode(identity) + b"\n"
    return line + b"%08x\n" % zlib.crc32(line)


def read_identity(path: Path) -> Identity:
    """Return the identity in a data directory, or a new one if the directory is empty.

    Raises CorruptionError, DirectoryError and OSError.
    """
    try:
        with (path / IDENTITY).open("rb") as file:
            content = file.read(IDENTITY_BYTES_MAX)
    except FileNotFoundError:
        if (path / LOG).exists() and any(_has_data(path / name) for name in NODE_FILES):
            raise CorruptionError(
                f"Data directory {path} has a log but no file {IDENTITY}: restore that file, "
                "or run `redraft rebuild --offline` on the directory and join it as a new node."
            ) from None
        _check_empty(path)
        return new_identity()
    line, newline, checksum = content.partition(b"\n")
    if checksum != b"%08x\n" % zlib.crc32(line + newline):
        raise CorruptionError(
            f"{path / IDENTITY} is damaged (its checksum is wrong at offset {len(line) + 1}): restore "
            "that file, or run `redraft rebuild --offline` on the directory and join it as a new node."
        )
    try:
        identity = msgspec.json.decode(line, type=Identity)
    except msgspec.MsgspecError as error:
        raise DirectoryError(
            f"{path / IDENTITY} was written by another version of redraft: {error}."
        ) from None
    if identity.format not in (FORMAT, GATHERED_FORMAT, LOCATED_FORMAT, LOCATED_GATHERED_FORMAT):
        raise DirectoryError(
            f"{path / IDENTITY} has format {identity.format}, but this version reads up to "
            f"{LOCATED_GATHERED_FORMAT}: use the release that wrote it, or a newer one."
        )
    return identity


def last_identity(path: Path) -> Identity:
    """Return the identity in a data directory, or a new one if it can't be read."""
    try:
        return read_identity(path)
    except (OSError, CorruptionError, DirectoryError):
        return new_identity()


def _has_data(path: Path) -> bool:
    """Return whether a path exists, and is more than an empty folder or a new volume."""
    return bool(contents(path)) if path.is_dir() else path.exists()


def _check_empty(path: Path) -> None:
    """Refuse to create a node in a directory that contains other files, unless it has had a node before."""
    if any((each / name).exists() for each in path.glob(f"{DAMAGED}*") for name in (IDENTITY, LOG_END)):
        return
    foreign = sorted(
        each.name
        for each in contents(path)
        if each.name not in OWN and not each.name.startswith((DAMAGED, FORMER))
    )
    if foreign:
        raise DirectoryError(
            f"Data directory {path} holds other files ({foreign[0]}) but no redraft data: choose an empty "
            "directory with --dir."
        )
