"""`redraft standby`: keeps a second cluster up to date, and promotes it."""

from __future__ import annotations

import os
import signal
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import click
import msgspec

from redraft.base.address import Address
from redraft.base.errors import DirectoryError
from redraft.base.files import default_work_directory
from redraft.cli.client.local_path import LocalPath
from redraft.cli.client.node_client import node_endpoint
from redraft.cli.client.options import at_option, timeout_option
from redraft.cli.client.progress import Progress
from redraft.cli.data.renewable import renewable_endpoints
from redraft.cli.data.source_options import source_endpoint, source_options
from redraft.tools.backup.manifest import show_time
from redraft.tools.client import Client, Endpoint, OneCluster
from redraft.tools.standby.comparison import compare
from redraft.tools.standby.following import follow
from redraft.tools.standby.promotion import cancel_switch, promote_alone, switch
from redraft.tools.standby.role import role_of
from redraft.tools.transfer.reporter import Reporter
from redraft.topology.role import FENCED, RETIRED


@click.group()
def standby() -> None:
    """Keep a standby cluster up to date, and promote it.

    SOURCE is a node of the primary, as redis://[USER@]HOST[:PORT] (rediss:// for TLS). --at is a node of the
    standby.
    """


@standby.command("follow")
@click.argument("source")
@click.option(
    "--flush", is_flag=True, help="Replace the data of a cluster that is not yet a standby of SOURCE."
)
@click.option(
    "--confirm",
    metavar="NUMBER",
    help="Replace a cluster that was promoted or has another source. Without it, the command prints NUMBER.",
)
@click.option(
    "--work-dir",
    type=LocalPath(),
    metavar="DIR",
    help="Where to keep a copy of the source's data. Default: a directory in TMPDIR or /var/tmp.",
)
@source_options
@at_option
@timeout_option(20.0)
def follow_command(
    *,
    source: str,
    flush: bool,
    confirm: str | None,
    work_dir: Path | None,
    address: Address,
    timeout_s: float,
) -> None:
    """Make a cluster a standby of SOURCE, and keep it up to date until it is promoted."""
    endpoints = renewable_endpoints(source, address, timeout_s)
    path = work_dir / "redraft-standby" if work_dir else None
    signal.signal(signal.SIGTERM, _end_by_signal)
    with _explaining_directory():
        follow(*endpoints, path, Reporter(click.echo, Progress), flush=flush, confirmation=confirm)


def _end_by_signal(number: int, _frame: object) -> None:
    """End in the way that service managers count as a clean stop.  Exit code 0 would mean a promotion."""
    signal.signal(number, signal.SIG_DFL)
    signal.raise_signal(number)
    os._exit(128 + number)  # The first process of a container survives the signal.


@contextmanager
def _explaining_directory() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise DirectoryError(f"The work directory can't be used: {error}. See --work-dir.") from None


def _source(source: str, timeout_s: float) -> Endpoint:
    return replace(source_endpoint(source, timeout_s, source_options.given), cluster=OneCluster())


@standby.command("compare")
@click.argument("source")
@click.option(
    "--work-dir",
    type=LocalPath(),
    metavar="DIR",
    help="Where to unpack both clusters' data. Default: TMPDIR or /var/tmp.",
)
@source_options
@at_option
@timeout_option(20.0)
def compare_command(*, source: str, work_dir: Path | None, address: Address, timeout_s: float) -> None:
    """Check that the standby and SOURCE have the same data at one instant, while both keep running."""
    endpoints = _source(source, timeout_s), node_endpoint(address, timeout_s)
    signal.signal(signal.SIGTERM, lambda number, _frame: sys.exit(128 + number))
    with (
        _explaining_directory(),
        tempfile.TemporaryDirectory(dir=work_dir or default_work_directory()) as path,
    ):
        click.echo(compare(*endpoints, Path(path), Reporter(click.echo, Progress)))


@standby.command()
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@at_option
@timeout_option(10.0)
def status(*, as_json: bool, address: Address, timeout_s: float) -> None:
    """Show whether a cluster is a standby, and how far it is behind."""
    with Client(node_endpoint(address, timeout_s)) as client:
        role = role_of(client)
    if as_json:
        click.echo(msgspec.json.encode(role))
    elif role.follows and role.instant_ms and not role.loading:
        click.echo(
            f"Cluster {role.cluster_id} is a standby of {role.source}. It has all writes before "
            f"{show_time(role.instant_ms)} (lag: {max(0, time.time() - role.instant_ms / 1000):.1f} s)."
        )
    else:
        states = {"": "a primary", FENCED: "fenced by an unfinished switch", RETIRED: "retired by a switch"}
        click.echo(
            f"Cluster {role.cluster_id} is {states.get(role.owner, 'a standby that is being loaded')}."
        )


@standby.command()
@click.argument("source", required=False)
@click.option(
    "--cancel", is_flag=True, help="Undo an interrupted switch, so that SOURCE accepts writes again."
)
@click.option("--without-source", is_flag=True, help="Promote with the writes so far, if the source is lost.")
@click.option("--force", is_flag=True, help="With --without-source, promote even a half-loaded standby.")
@source_options
@at_option
@timeout_option(20.0)
def promote(
    *, source: str | None, cancel: bool, without_source: bool, force: bool, address: Address, timeout_s: float
) -> None:
    """Make the standby the primary. With SOURCE, stop the writes there first, so that none is lost."""
    if without_source == bool(source) or (cancel if without_source else force):
        raise click.UsageError("Give either SOURCE [--cancel], or --without-source [--force].")
    with Client(node_endpoint(address, timeout_s)) as node:
        if not source:
            click.echo(promote_alone(node, force=force))
        else:
            with Client(_source(source, timeout_s)) as old:
                click.echo(cancel_switch(old, node) if cancel else switch(old, node, click.echo))
