"""`redraft recover`: makes a surviving node a cluster of its own after the permanent loss of a quorum."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import click

from redraft.base.errors import CorruptionError, DirectoryError
from redraft.node.startup.bootstrap import initial_cluster_of, known_members_of
from redraft.node.startup.data_directory import IDENTITY, DataDirectory, check_owner
from redraft.node.storage.engine_conversion import find_checkpoints
from redraft.node.storage.quorum_recovery import RecoveryPlan, examine, recover
from redraft.snapshot.store import SnapshotStore
from redraft.snapshot.worker import Worker
from redraft.transport.handshake import BootstrapStage
from redraft.wal.file_system import OsFileSystem
from redraft.wal.write_ahead_log import WriteAheadLog

WARNING = """\
THIS IS THE LAST RESORT. It makes node {node} a cluster of its own, with the data on its disk:
  - Writes that only the lost nodes had are lost, even if clients got a success reply.
  - Writes that clients got no reply to may have been executed.
  - Other nodes of the old cluster can't be used with their old data directories; they are refused.
Do this only if a majority of the nodes can't be restarted, and on the node with the highest entries:
compare them with `redraft recover --dir DIR --show` on every surviving node."""


@click.command(name="recover")
@click.option(
    "--dir", "path", required=True, type=click.Path(path_type=Path), help="The node's data directory."
)
@click.option("--show", is_flag=True, help="Show the node's log entries and change nothing.")
@click.option(
    "--lose-groups", is_flag=True, help="Replace groups of which the node has no data by empty ones."
)
@click.option("--yes", is_flag=True, help="Don't ask for confirmation.")
def recover_command(path: Path, show: bool, lose_groups: bool, yes: bool) -> None:
    """Make one node the cluster after a quorum is lost for good.

    The node must be stopped. Start it as before afterwards, and add other nodes with --join and empty
    directories.
    """
    if not (path / IDENTITY).exists():
        raise DirectoryError(f"There is no node in {path}: name a node's data directory with --dir.")
    check_owner(path)
    with closing(DataDirectory.open(path)) as directory:
        if directory.identity.stage != BootstrapStage.FORMED.value or not WriteAheadLog.exists(
            directory.log_path
        ):
            raise DirectoryError(f"The node in {path} has never been part of a cluster: nothing to recover.")
        with (
            closing(WriteAheadLog.open(directory.log_path)) as log,
            closing(Worker(threaded=False)) as worker,
        ):
            store = SnapshotStore(directory.snapshots_path, OsFileSystem(), worker)
            first = initial_cluster_of(directory.identity)
            left = _checkpoints(directory)
            found = examine(directory, first, known_members_of(directory).topology, log, store, left)
            _show(found)
            if show:
                return
            _confirm(found, lose_groups=lose_groups, yes=yes)
            cluster_id = recover(directory, found, log)
    click.echo(f"node {found.node_id} is now cluster {cluster_id[:12]}: start it as before")


def _checkpoints(directory: DataDirectory) -> dict[int, bytes]:
    """Return the checkpoints of disk engines, by group."""
    try:
        return find_checkpoints(directory.engine_path)
    except CorruptionError as error:
        raise CorruptionError(f"{error} Recover another node of the cluster.") from error
    except OSError as error:
        raise DirectoryError(f"{directory.engine_path} can't be read: {error.strerror or error}.") from error


def _show(found: RecoveryPlan) -> None:
    click.echo(f"node {found.node_id} of cluster {found.cluster_id[:12]}")
    for group, index in sorted(found.present_groups.items()):
        click.echo(f"  group {group}: entries up to {index}")
    if found.missing_groups:
        click.echo(f"  no replica of: group {', '.join(map(str, found.missing_groups))}")


def _confirm(found: RecoveryPlan, *, lose_groups: bool, yes: bool) -> None:
    if found.missing_groups and not lose_groups:
        raise DirectoryError(
            f"This node has no data of group {', '.join(map(str, found.missing_groups))}: recover a node "
            "that has all groups, or use --lose-groups to replace these by empty ones."
        )
    click.secho(WARNING.format(node=found.node_id), fg="red", err=True)
    if not yes:
        click.confirm(f"Make node {found.node_id} the cluster?", abort=True, err=True)
