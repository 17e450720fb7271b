"""`redraft upgrade`: holds or finishes the switch that ends a rolling upgrade."""

from __future__ import annotations

import click
import trio

from redraft import __version__
from redraft.base.address import Address
from redraft.cli.client.options import at_option, timeout_option
from redraft.cli.client.status_report import address_of, fetch_merged_report
from redraft.cli.client.topology_change import ChangeRefusedError, submit
from redraft.cli.program import runnable

OUTCOMES = {
    "hold": "The upgrade is on hold, and you can roll back until you run `redraft upgrade finish`.",
    "finish": "The cluster has switched to the new release.",
}


@click.command()
@click.argument("action", type=click.Choice(list(OUTCOMES)))
@at_option
@timeout_option(20.0)
def upgrade(action: str, address: Address, timeout_s: float) -> None:
    """Hold or finish the switch to a new release.

    Ten minutes (upgrade_delay_ms) after its last node is upgraded, a cluster switches to the new release for
    good. `hold` postpones that, so that you can still roll back, until `finish` switches at once. `redraft
    status` shows each node's release and the time that is left.
    """
    report = trio.run(fetch_merged_report, address, timeout_s)
    upgraded = [row for row in report.nodes if row.release]
    if not upgraded:
        raise ChangeRefusedError(f"No node runs {__version__} yet. Upgrade one node first.")
    row = next((row for row in upgraded if row.id == report.node), upgraded[0])
    trio.run(submit, address_of(report, row, address), timeout_s, "UPGRADE", action)
    click.echo(runnable(OUTCOMES[action]))
