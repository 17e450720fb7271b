"""`redraft upgrade`: holds or finishes the switch that ends a rolling upgrade."""

from __future__ import annotations

from contextlib import closing
from typing import Final

import click
import trio

from redraft.base.address import Address
from redraft.cli.client.node_client import node_endpoint
from redraft.cli.client.options import at_option, timeout_option
from redraft.cli.client.program import runnable
from redraft.cli.client.status_report import client_address, fetch_merged_report, read_report
from redraft.cli.client.topology_change import ChangeRefusedError
from redraft.tools.client import Client, OtherClusterError, UnavailableError, release_numbers
from redraft.tools.status import NodeRow, Report

ATTEMPTS_PER_NODE: Final = 8
"""With this many connections, a random load balancer misses the one upgraded node once in 3,000 times."""
OUTCOMES = {
    "hold": "The upgrade is on hold, and you can roll back until you run `redraft upgrade finish`.",
    "finish": "The cluster has switched to the new release.",
}


@click.command()
@click.argument("action", type=click.Choice(list(OUTCOMES)), metavar="ACTION")
@at_option
@timeout_option(20.0)
def upgrade(action: str, address: Address, timeout_s: float) -> None:
    """Hold or finish the switch to a new release.

    ACTION is `hold` or `finish`.

    Ten minutes (upgrade_delay_ms) after its last node is upgraded, a cluster switches to the new release for
    good. `hold` postpones that, so that you can still roll back, until `finish` switches at once. `redraft
    status` shows each node's release and the time that is left.
    """
    report = trio.run(fetch_merged_report, address, timeout_s)
    newest = newest_node(report)
    # The given address may be a load balancer's, and the nodes' own addresses may be out of reach.
    addresses = [address, client_address(newest), *[address] * (ATTEMPTS_PER_NODE * len(report.nodes))]
    if not any(_order(action, each, newest.release, timeout_s) for each in addresses):
        raise ChangeRefusedError("No upgraded node has answered. Upgrade one, and run this command there.")
    click.echo(runnable(OUTCOMES[action]))


def _order(action: str, address: Address, release: str, timeout_s: float) -> bool:
    """Give the order if a new connection leads to a node of at least this release.  Return whether it did."""
    with closing(Client(node_endpoint(address, timeout_s))) as client:
        try:
            report = read_report(client.call("REDRAFT", "STATUS"), address)
        except (UnavailableError, OtherClusterError):
            return False
        row = newest_node(report)
        if row.id != report.node or release_numbers(row.release) < release_numbers(release):
            return False
        [reply] = client.pipeline([("REDRAFT", "UPGRADE", action)])
        if str(reply).startswith("ERR "):
            raise ChangeRefusedError(str(reply).removeprefix("ERR "))
        client.checked(reply)
    return True


def newest_node(report: Report) -> NodeRow:
    """Return a node of the newest release, if possible the reporting one."""
    return max(report.nodes, key=lambda row: (release_numbers(row.release), row.id == report.node))
