"""`redraft rebuild` sets a node's files aside so that it can join again, and `redraft purge` deletes them."""

from __future__ import annotations

import re
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import click
import trio

from redraft.base.address import Address
from redraft.base.errors import DirectoryError
from redraft.base.plurals import counted, format_numbers
from redraft.base.units import format_size
from redraft.cli.admin.node import pending_removal
from redraft.cli.admin.stopped_processes import lock_processes, open_processes
from redraft.cli.client.local_path import LocalPath
from redraft.cli.client.options import at_option, stall_option, timeout_option
from redraft.cli.client.status_report import fetch_report
from redraft.cli.client.topology_change import submit, wait_for_change
from redraft.node.startup.data_directory import (
    DataDirectory,
    check_readable,
    cluster_of,
    explaining_errors,
    saved_topology,
)
from redraft.node.startup.directory_layout import DAMAGED, FORMER, LOCK, remove_path
from redraft.node.startup.identity_file import last_identity
from redraft.node.startup.machine_directory import process_directories
from redraft.node.startup.set_aside import check_room_to_set_aside, set_aside

_SET_ASIDE = re.compile(rf"{DAMAGED}(-[0-9]+)?|{FORMER}[0-9a-f]+")
_ADVICE = "pass the node's data directory with --dir"
_dir_option = click.option(
    "--dir", "path", required=True, type=LocalPath(), help="The node's data directory."
)
_yes_option = click.option("--yes", is_flag=True, help="Don't ask for confirmation before deleting data.")


@click.command()
@_dir_option
@click.option(
    "--offline",
    is_flag=True,
    help="Only set the files aside, without contacting a cluster. DIR then counts as empty.",
)
@click.option("--delete", "deletes", is_flag=True, help="Delete the node's data instead of keeping it.")
@_yes_option
@at_option
@timeout_option(10.0)
@stall_option
def rebuild(
    *, path: Path, offline: bool, deletes: bool, yes: bool, address: Address, timeout_s: float, stall_s: float
) -> None:
    """Prepare a node with corrupt files to rejoin the cluster.

    Stop the node first, and point --at to another, running node. The command removes the node from the
    cluster, so that other nodes take over its replicas, and moves its files to DIR/damaged. Then start the
    node as before, with --join. It joins as a new node and copies its data from the others.

    If DIR belongs to a machine, all its processes are rebuilt. Use DIR/processes/K to rebuild only process K.
    """
    with ExitStack() as stack:
        if offline:
            directories, paths = [], stack.enter_context(lock_processes(path, _ADVICE))
        else:
            directories = stack.enter_context(open_processes(path, _ADVICE))
            paths = [each.path for each in directories]
        if deletes and not yes:
            click.confirm(f"Delete the keys and the log in {path} for good?", abort=True, err=True)
        for each in () if deletes else paths:
            check_room_to_set_aside(each)
        if directories:
            _remove(path, directories, address, timeout_s, stall_s)
        for each in reversed(paths):
            with explaining_errors(each):
                kept = set_aside(each, deletes_data=deletes)
            click.echo(f"moved the files in {each} to {kept}; `redraft purge` deletes them")
    if not offline:
        click.echo(f"start the node as before, with --join {address} unless it has --auto-join")


def _remove(
    path: Path, directories: list[DataDirectory], address: Address, timeout_s: float, stall_s: float
) -> None:
    """Remove the nodes of these directories from their cluster, and wait until their replicas have moved."""
    report = trio.run(fetch_report, address, timeout_s)
    for directory in directories:
        if report.cluster_id != (cluster_id := directory.identity.cluster_id) and (
            cluster_id or directory.path == path
        ):
            raise DirectoryError(
                f"The node in {directory.path} is in cluster {cluster_id[:12] or 'none'}, but {address} "
                f"is in cluster {report.cluster_id[:12]}: point --at to a node of the same cluster."
            )
    hex_ids = {each.identity.hex_id for each in directories}
    if nodes := [row.id for row in report.nodes if row.hex_id in hex_ids]:
        epoch = trio.run(submit, address, timeout_s, "REMOVE-NODE", *map(str, nodes))
        click.echo(f"removing node {format_numbers(nodes)}")
        pending = partial(pending_removal, nodes=nodes)
        trio.run(partial(wait_for_change, address, epoch, pending, stall_s=stall_s))


@click.command()
@_dir_option
@click.option("--force", is_flag=True, help="Delete them even if they may be the last copy of some data.")
@_yes_option
def purge(path: Path, force: bool, yes: bool) -> None:
    """Delete the files of earlier nodes that were set aside in a data directory.

    These are the folders `damaged` and `former-ID`. The node may keep running, and its own files stay.
    """
    check_readable(path, path)
    if not (path / LOCK).exists():
        raise DirectoryError(f"There is no node in {path}: {_ADVICE}.")
    found = []
    with explaining_errors(path):
        for node in process_directories(path).values():
            own = [each for each in sorted(node.glob("*")) if _SET_ASIDE.fullmatch(each.name)]
            for folder in () if force else own:
                _check_replaced(folder, node)
            found += own
        for folder in found:
            size = sum(each.lstat().st_size for each in folder.rglob("*"))
            click.echo(f"{folder}: {format_size(size)}")
        if found and not yes:
            click.confirm("Delete these folders for good?", abort=True, err=True)
        for folder in found:
            remove_path(folder)
    click.echo(f"deleted {counted(len(found), 'folder')}")


def _check_replaced(folder: Path, node: Path) -> None:
    """Raise DirectoryError unless a node is in the cluster of an earlier node, and that one has left it."""
    cluster, old = cluster_of(node) if last_identity(node).stage == "formed" else "", last_identity(folder)
    if not cluster or old.cluster_id not in {"", cluster}:
        reason = f"the node in {node} is not a member of the same cluster"
    elif (topology := saved_topology(node)) and topology.node(old.member_id):
        reason = f"its node {old.member_id} has not been removed from the cluster"
    else:
        return
    raise DirectoryError(
        f"{folder} may have the last copy of your data, because {reason}. If you no longer need that data, "
        "add --force."
    )
