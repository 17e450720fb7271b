"""The names of the files in a node's data directory (`redraft.node.startup.data_directory`).

DIR/lock        locked (flock) by the running node; contains its process id
DIR/identity    the node's id and its cluster (`identity_file`); always replaced as a whole
DIR/revision    the newest version of the identity, in JSON, which reveals an older copy of that file
DIR/topology    the newest topology that the node has seen, with DIR/topology-changes (`topology_file`)
DIR/peers       the latest known incarnation and IP address of each other node, in JSON
DIR/clock       the steady time at a recent moment of this boot, in JSON
DIR/semantics   the semantics version that the cluster uses, in JSON; absent for the oldest version
DIR/password    the password of the node's local user, regenerated at each start
DIR/generated-secret  a copy of the identity's secret, for operators and for the next node in this directory
DIR/applied-users     the configured users as of when this machine last applied them (`control.acl_file`)
DIR/flags       in a container, the flags and configuration file of the last start, in JSON, for the CLI
DIR/duplicate   exists if the node was still connected at another address; only an operator removes it
DIR/witness     the log entry that is being applied (`crash_marker_file`)
DIR/reserve     space with which a full disk can update these files, delete keys and restart
DIR/log/        the write-ahead log (`redraft.storage.wal`)
DIR/log-end     how far the log was durable (`redraft.storage.wal.durable_mark`)
DIR/snapshots/  the newest snapshot of each group (`redraft.storage.snapshot`)
DIR/engine/     the stores of disk engines (`redraft.storage.engine`)
DIR/first-states/  exists while a new node loads a backup (`redraft.node.hosting.first_states`)
DIR/damaged/    the files of a damaged node, kept for inspection and never read (`set_aside`)
DIR/former-ID/  the files of the previous node here, until the cluster confirms its removal
DIR/processes/  the other processes of a machine (`machine_directory`)
"""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import Final

from redraft.base.configuration.process_config import PROCESSES
from redraft.base.local_login import FLAGS, LOCAL_LOGIN
from redraft.node.startup.topology_file import TOPOLOGY, TOPOLOGY_CHANGES

LOCK, IDENTITY, LOG, SNAPSHOTS = "lock", "identity", "log", "snapshots"
LOG_END: Final = "log-end"
REVISION: Final = "revision"
ENGINE: Final = "engine"
RESERVE: Final = "reserve"
FIRST_STATES: Final = "first-states"
PEERS: Final = "peers"
CLOCK: Final = "clock"
EXPORT: Final = "export"
SEMANTICS: Final = "semantics"
DUPLICATE: Final = "duplicate"
CRASH_MARKER: Final = "witness"
GENERATED_SECRET: Final = "generated-secret"  # noqa: S105
APPLIED_USERS: Final = "applied-users"
REPLACED: Final = (
    IDENTITY,
    REVISION,
    LOG_END,
    TOPOLOGY,
    TOPOLOGY_CHANGES,
    PEERS,
    CLOCK,
    SEMANTICS,
    LOCAL_LOGIN,
    FLAGS,
    DUPLICATE,
    GENERATED_SECRET,
    APPLIED_USERS,
)
"""The files that are updated by writing NAME.new and renaming it."""
OWN: Final = frozenset((LOCK, LOG, SNAPSHOTS, ENGINE, RESERVE, PROCESSES, CRASH_MARKER, *REPLACED)) | {
    f"{name}.new" for name in REPLACED
}
DAMAGED: Final = "damaged"
"""The folder to which `redraft rebuild` moves a damaged node's files.  Later folders are numbered."""
FORMER: Final = "former-"
"""The prefix of the folder that keeps a retired node's files.  The start of its hex id follows."""
STATE_FILES: Final = (
    *(LOG_END, REVISION, PEERS, CLOCK, SEMANTICS),
    *(TOPOLOGY, TOPOLOGY_CHANGES, DUPLICATE, CRASH_MARKER),
)
NODE_FILES: Final = (LOG, SNAPSHOTS, ENGINE, EXPORT, FIRST_STATES, *STATE_FILES)
"""The files and folders that are moved away together with a node's identity."""
MOUNT_POINT: Final = "lost+found"
"""The folder in the root of a new file system, which is ignored when checking for an empty directory."""


def contents(folder: Path) -> list[Path]:
    """Return what a folder holds, apart from what every new file system has."""
    return [each for each in folder.iterdir() if each.name != MOUNT_POINT]


def remove_path(path: Path) -> None:
    """Delete a file or a folder, without following a symbolic link, which may lead to another disk."""
    if path.is_dir() and not path.is_symlink():
        shutil.rmtree(path)
    else:
        path.unlink()
