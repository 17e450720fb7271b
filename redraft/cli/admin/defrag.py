"""`redraft defrag`: gives the free pages of LMDB's files back to the file system."""

from __future__ import annotations

import click
import msgspec
import trio

from redraft.base.address import Address
from redraft.base.errors import RedraftError
from redraft.cli.client.node_client import POLL_S, send_command
from redraft.cli.client.options import at_option, timeout_option
from redraft.cli.client.status_report import address_of, fetch_report
from redraft.node.hosting.defrag import DefragProgress


@click.command()
@at_option
@click.option("--cluster", "all_nodes", is_flag=True, help="Defragment all nodes, one after another.")
@timeout_option(10.0)
def defrag(address: Address, all_nodes: bool, timeout_s: float) -> int:
    """Shrink the files of a running node that uses the btree engine.

    The node copies one group at a time, and needs free space for that group's data. It continues if this
    command is interrupted. The processes of a machine are defragmented one after another.
    """
    report = trio.run(fetch_report, address, timeout_s)
    failed = False
    for row in report.nodes if all_nodes else report.machine_of(report.node):
        failed |= not trio.run(_defragment, address_of(report, row, address), timeout_s)
    return int(failed)


async def _defragment(address: Address, timeout_s: float) -> bool:
    """Defragment a node and print each group's result.  Return whether all groups succeeded."""
    progress, shown = await _ask(address, timeout_s), 0
    if not progress.waiting:
        click.echo(f"{address}: nothing to do: none of its replicas uses the btree engine")
    while progress.waiting:
        await trio.sleep(POLL_S)
        progress = await _ask(address, timeout_s, "STATUS")
        for group, (before, after) in list(progress.sizes.items())[shown:]:
            click.echo(f"{address}: group {group}: {before / 1e6:.1f} MB -> {after / 1e6:.1f} MB")
        shown = len(progress.sizes)
    for group, why in progress.failures.items():
        click.echo(f"{address}: group {group} is unchanged: {why}", err=True)
    return not progress.failures


async def _ask(address: Address, timeout_s: float, *words: str) -> DefragProgress:
    reply = await send_command(address, timeout_s, "REDRAFT", "DEFRAG", *words)
    if not isinstance(reply, bytes):
        raise RedraftError(f"The server at {address} can't defragment: it answered {reply}")
    progress = msgspec.json.decode(reply, type=DefragProgress)
    if not progress.is_begun:
        raise RedraftError(f"The node at {address} has restarted: run the command again.")
    return progress
