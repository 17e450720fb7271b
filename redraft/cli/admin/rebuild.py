"""`redraft rebuild`: removes a node with corrupt files from its cluster, so that it can join again."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import click
import trio

from redraft.base.address import Address
from redraft.base.errors import DirectoryError
from redraft.base.plurals import format_numbers
from redraft.cli.admin.node import pending_removal
from redraft.cli.admin.stopped_processes import open_processes
from redraft.cli.client.local_path import LocalPath
from redraft.cli.client.options import at_option, stall_option, timeout_option
from redraft.cli.client.status_report import fetch_report
from redraft.cli.client.topology_change import submit, wait_for_change


@click.command()
@click.option("--dir", "path", required=True, type=LocalPath(), help="The node's data directory.")
@at_option
@timeout_option(10.0)
@stall_option
def rebuild(path: Path, address: Address, timeout_s: float, stall_s: float) -> None:
    """Prepare a node with corrupt files to rejoin the cluster.

    Stop the node first, and point --at to another, running node. The command removes the node from the
    cluster, so that other nodes take over its replicas, and moves its files to DIR/damaged. Then start the
    node as before, with --join. It joins as a new node and copies its data from the others.

    If DIR belongs to a machine, all its processes are rebuilt. Use DIR/processes/K to rebuild only process K.
    """
    with open_processes(path, "pass the data directory of the damaged node with --dir") as directories:
        report = trio.run(fetch_report, address, timeout_s)
        for directory in directories:
            if report.cluster_id != (cluster_id := directory.identity.cluster_id) and (
                cluster_id or directory.path == path
            ):
                raise DirectoryError(
                    f"The node in {directory.path} is in cluster {cluster_id[:12] or 'none'}, but {address} "
                    f"is in cluster {report.cluster_id[:12]}: point --at to a node of the same cluster."
                )
            directory.check_room_to_set_aside()
        hex_ids = {each.identity.hex_id for each in directories}
        if nodes := [row.id for row in report.nodes if row.hex_id in hex_ids]:
            epoch = trio.run(submit, address, timeout_s, "REMOVE-NODE", *map(str, nodes))
            click.echo(f"removing node {format_numbers(nodes)}")
            pending = partial(pending_removal, nodes=nodes)
            trio.run(partial(wait_for_change, address, epoch, pending, stall_s=stall_s))
        for directory in reversed(directories):
            kept = directory.set_aside()
            click.echo(
                f"moved the files in {directory.path} to {kept}; delete them when they are no longer needed"
            )
    click.echo(f"start the node as before, with --join {address} unless it has --auto-join")
