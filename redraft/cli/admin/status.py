"""`redraft status`: the nodes and groups of a cluster, as tables or as JSON."""

from __future__ import annotations

import sys

import click
import trio

from redraft.base.address import Address
from redraft.cli.client.node_client import NoAnswerError, NotRunningError, fetch
from redraft.cli.client.options import at_option, timeout_option
from redraft.cli.client.status_lags import with_lags
from redraft.cli.client.status_report import read_report
from redraft.cli.client.status_view import print_report, stdout_console


@click.command()
@at_option
@click.option("--json", "as_json", is_flag=True, help="Print the report of the node at --at as JSON.")
@click.option(
    "--all", "in_full", is_flag=True, help="List every machine, node and group, even in a large cluster."
)
@timeout_option(3.0)
def status(address: Address, as_json: bool, in_full: bool, timeout_s: float) -> None:
    """Show the machines, nodes and groups of a cluster.

    For each group, it shows the leader, term, commit and applied index, keys, and each follower's lag.
    """
    try:
        reply = trio.run(fetch, address, timeout_s, "REDRAFT", "STATUS")
    except NotRunningError as error:
        hint = "Is it running? `redraft local` starts a cluster; --at HOST:PORT selects another node."
        raise NoAnswerError(f"{error} {hint}") from None
    if as_json:
        sys.stdout.write(reply.decode() + "\n")
        return
    report = trio.run(with_lags, read_report(reply, address), address, timeout_s)
    print_report(report, address, stdout_console(), in_full=in_full)
