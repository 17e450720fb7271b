"""`redraft upgrade`: holds or finishes the switch that ends a rolling upgrade."""

from __future__ import annotations

import re

import click
import trio

from redraft.base.address import Address
from redraft.cli.client.options import at_option, timeout_option
from redraft.cli.client.program import runnable
from redraft.cli.client.status_report import client_address, fetch_merged_report
from redraft.cli.client.topology_change import ChangeRefusedError, submit
from redraft.tools.status import NodeRow, Report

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
    row = newest_node(report)
    if not row.release:
        raise ChangeRefusedError("No upgraded node has answered. Upgrade one, and run this command there.")
    trio.run(submit, address if row.id == report.node else client_address(row), timeout_s, "UPGRADE", action)
    click.echo(runnable(OUTCOMES[action]))


def newest_node(report: Report) -> NodeRow:
    """Return a node of the newest release, if possible the reporting one.  Older ones know of no upgrade."""

    def rank(row: NodeRow) -> tuple[list[int], bool]:
        return list(map(int, re.findall(r"\d+", row.release))), row.id == report.node

    return max(report.nodes, key=rank)
