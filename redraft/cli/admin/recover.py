"""`redraft recover`: makes a surviving node or machine a cluster of its own after a quorum is lost."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack, closing
from pathlib import Path
from typing import NamedTuple

import click
import msgspec

from redraft.base.errors import CorruptionError, DirectoryError, LogEndLostError
from redraft.base.plurals import format_numbers
from redraft.cli.admin.stopped_processes import lock_processes, open_processes
from redraft.cli.client.local_path import LocalPath
from redraft.cli.client.program import runnable
from redraft.node.hosting.engine_conversion import find_checkpoints
from redraft.node.hosting.quorum_recovery import (
    Survivor,
    check_topology,
    examine,
    lost_slots,
    missing_groups,
    recover,
    restore_topology,
)
from redraft.node.startup.data_directory import DataDirectory, explaining_errors
from redraft.node.startup.identity_file import last_identity
from redraft.node.startup.initial_cluster import initial_cluster_of, known_members_of
from redraft.node.startup.machine_directory import machine_around
from redraft.node.startup.set_aside import reinstatable
from redraft.node.startup.shadow import ShadowFiles, shadow
from redraft.node.transport.handshake import BootstrapStage
from redraft.storage.snapshot.store import SnapshotStore
from redraft.storage.snapshot.worker import Worker
from redraft.storage.wal.file_system import OsFileSystem
from redraft.storage.wal.write_ahead_log import WriteAheadLog
from redraft.topology.records import Topology
from redraft.topology.slots import format_ranges, ranges_of
from redraft.topology.state import TOPOLOGY_GROUP

WARNING = """\
THIS IS THE LAST RESORT. It makes {who} a cluster of its own, with the data on its disk:
  - Writes that only the lost nodes had are lost, even if clients got a success reply.
  - Writes that clients got no reply to may have been executed.
  - Other nodes of the old cluster can't be used with their old data directories; they are refused.
Do this only if a majority of the nodes can't be restarted, and on the node with the newest entries:
compare `redraft recover --dir DIR --show` on all surviving nodes, first by term and then by entry."""
_ADVICE = "pass a node's data directory with --dir"


@click.command(name="recover")
@click.option("--dir", "path", required=True, type=LocalPath(), help="The node's data directory.")
@click.option("--show", is_flag=True, help="Only show how far the node's logs reach, and change nothing.")
@click.option(
    "--lose-groups",
    is_flag=True,
    help="Replace the groups and slots that the node has no data for with empty ones.",
)
@click.option("--accept-loss", is_flag=True, help="Use a log that has lost its end, without those writes.")
@click.option("--yes", is_flag=True, help="Don't ask for confirmation.")
def recover_command(path: Path, show: bool, lose_groups: bool, accept_loss: bool, yes: bool) -> None:
    """Turn one node into a new cluster after a permanent loss of quorum.

    Stop the node first. Afterward, start it as before, and add other nodes with --join and empty
    directories. If DIR belongs to a machine, its processes become the new cluster together.
    """
    if not show and (machine := machine_around(path)):
        raise DirectoryError(
            f"{path} is one of a machine's processes, which are recovered together: use --dir {machine}."
        )
    with lock_processes(path, _ADVICE), shadow(path) as mirror, ExitStack() as stack:

        def warn(text: str) -> None:
            click.secho(text.replace(str(mirror), str(path)), fg="red", err=True)

        directories = stack.enter_context(open_processes(mirror, _ADVICE))
        survivors = _Examination(ShadowFiles(), warn, accept_loss).run(path, directories, stack)
        _show(survivors)
        if show:
            return
        _check_losses(survivors, lose_groups=lose_groups)
        who = f"node {format_numbers([each.plan.node_id for each in survivors])}"
        click.secho(runnable(WARNING.format(who=who)), fg="red", err=True)
        if not yes:
            click.confirm(f"Make {who} the cluster?", abort=True, err=True)
    with open_processes(path, _ADVICE) as directories, ExitStack() as stack:
        survivors = _Examination(OsFileSystem(), lambda _said: None, accept_loss).run(
            path, directories, stack
        )
        _check_losses(survivors, lose_groups=lose_groups)
        cluster_id = recover(survivors)
        # Excluded processes get the new cluster ID too, because a node learns of its removal only from its
        # own cluster.
        for each in directories:
            if each.identity.cluster_id not in {"", cluster_id}:
                each.save(msgspec.structs.replace(each.identity, cluster_id=cluster_id))
    click.echo(f"{who} is now cluster {cluster_id[:12]}: start it as before")


class _Examination(NamedTuple):
    """One pass over the data directories, which changes them as a start would."""

    files: OsFileSystem
    warn: Callable[[str], None]
    accept_loss: bool

    def run(self, path: Path, directories: list[DataDirectory], stack: ExitStack) -> list[Survivor]:
        """Return the nodes that can form the new cluster.  `stack` closes their logs."""
        self._reinstate(directories)
        members = [each for each in directories if _is_member(each)]
        if not members:
            raise DirectoryError(f"The node in {path} has never been part of a cluster: nothing to recover.")
        topology, survivors = self._examine_all(members, stack)
        if not survivors:
            raise DirectoryError(f"The nodes in {path} were removed from their cluster: nothing to recover.")
        check_topology(survivors, topology)
        return survivors

    def _reinstate(self, directories: list[DataDirectory]) -> None:
        """Take back the files that nodes have set aside to rejoin, as long as all are of one cluster."""
        clusters = {each.identity.cluster_id for each in directories if _is_member(each)}
        for directory in directories:
            with explaining_errors(directory.path):
                for kept in reinstatable(directory.path, directory.identity):
                    if not clusters or last_identity(kept).cluster_id in clusters:
                        self.warn(f"The node in {directory.path} waits to join: using its files in {kept}.")
                        directory.reinstate(kept)
                        clusters.add(directory.identity.cluster_id)
                        break

    def _examine_all(self, members: list[DataDirectory], stack: ExitStack) -> tuple[Topology, list[Survivor]]:
        """Return the newest topology known to a machine's processes, and the processes that are members.

        A process with corrupt files is skipped.  Raises CorruptionError if no other process remains.
        """
        with ExitStack() as opened:
            worker = opened.enter_context(closing(Worker(threaded=False)))
            known, survivors = [], []
            directory = members[0]
            try:
                for directory in members:
                    known.append(known_members_of(directory).topology)  # noqa: PERF401 - names the damaged one
                topology = max(known, key=lambda each: each.epoch)
                for directory in members:
                    first = initial_cluster_of(directory.identity)
                    if len(members) > 1 and topology.was_removed(first.node_id):
                        continue
                    log = opened.enter_context(closing(self._open_log(directory)))
                    store = SnapshotStore(directory.snapshots_path, OsFileSystem(), worker)
                    if self.accept_loss and directory.identity.is_older_copy:
                        with explaining_errors(directory.path):
                            restore_topology(directory, first, topology, log.group(TOPOLOGY_GROUP), store)
                    plan = examine(directory, first, topology, log, store, _checkpoints(directory))
                    survivors.append(Survivor(directory, plan, log))
            except CorruptionError as error:
                if len(members) == 1:
                    raise
                self.warn(f"The process in {directory.path} is damaged and left out: {error}")
            else:
                stack.push(opened.pop_all())
                return topology, survivors
        return self._examine_all([each for each in members if each is not directory], stack)

    def _open_log(self, directory: DataDirectory) -> WriteAheadLog:
        try:
            return WriteAheadLog.open(directory.log_path, files=self.files, mark=directory.log_end_path)
        except LogEndLostError as error:
            if not self.accept_loss:  # Leaving the process out, like a damaged one, could lose whole groups.
                raise DirectoryError(f"{error}. Recover another node, or add --accept-loss.") from error
            self.warn(f"{error}.")
        with explaining_errors(directory.path):
            # Opening the log erases the evidence, and the node must stay barred unless it is recovered.
            directory.update(is_older_copy=True)
            directory.log_end_path.unlink()
        return WriteAheadLog.open(directory.log_path, files=self.files, mark=directory.log_end_path)


def _is_member(directory: DataDirectory) -> bool:
    return directory.identity.stage == BootstrapStage.FORMED.value and WriteAheadLog.exists(
        directory.log_path
    )


def _checkpoints(directory: DataDirectory) -> dict[int, bytes]:
    """Return the checkpoints of disk engines, by group."""
    try:
        return find_checkpoints(directory.engine_path)
    except CorruptionError as error:
        raise CorruptionError(f"{error} Recover another node of the cluster.") from error
    except OSError as error:
        raise DirectoryError(f"{directory.engine_path} can't be read: {error.strerror or error}.") from error


def _show(survivors: list[Survivor]) -> None:
    for _directory, plan, log in survivors:
        click.echo(f"node {plan.node_id} of cluster {plan.cluster_id[:12]}")
        for group in (TOPOLOGY_GROUP, *sorted(plan.present_groups)):
            # A deposed leader's log can be the longest, and still lack acknowledged writes (Raft §5.4.1).
            name, view = "topology group" if group == TOPOLOGY_GROUP else f"group {group}", log.group(group)
            click.echo(f"  {name}: entries up to {view.last_index} (term {view.term(view.last_index)})")
    if missing := missing_groups(survivors):
        click.echo(f"  no replica of: group {', '.join(map(str, missing))}")
    if lost := _lost_slots(survivors):
        click.echo(f"  no keys of: slots {lost}")


def _lost_slots(survivors: list[Survivor]) -> str:
    return format_ranges(ranges_of(sorted(lost_slots(survivors))))


def _check_losses(survivors: list[Survivor], *, lose_groups: bool) -> None:
    missing, lost = missing_groups(survivors), _lost_slots(survivors)
    if missing and not lose_groups:
        raise DirectoryError(
            f"This node has no data of group {', '.join(map(str, missing))}: recover a node that has all "
            "groups, or use --lose-groups to replace the missing groups with empty ones."
        )
    if lost and not lose_groups:
        raise DirectoryError(
            f"This node has missed the migration of slots {lost}, and has no complete copy of their keys: "
            "recover another node, or use --lose-groups to continue with these slots empty."
        )
