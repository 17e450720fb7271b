"""`redraft node`: lists, drains and removes single nodes, or all nodes of a machine."""

from __future__ import annotations

from collections.abc import Callable, Collection
from functools import partial

import click
import trio

from redraft.base.address import Address, parse_address
from redraft.base.plurals import counted, format_numbers, plural
from redraft.cli.admin.controller import fetch_controller_report, why_not_drained
from redraft.cli.client.options import at_option, stall_option, timeout_option, wait_option
from redraft.cli.client.status_report import fetch_report
from redraft.cli.client.status_view import nodes_table, stdout_console
from redraft.cli.client.topology_change import ChangeRefusedError, submit, wait_for_change
from redraft.tools.status import GroupRow, Report


def _parse_target(context: click.Context, parameter: click.Parameter, text: str) -> int | Address:
    if ":" in text:
        return parse_address(text)
    if not (text.isascii() and text.isdigit() and int(text)):
        raise click.BadParameter(
            f"{text!r} is neither a node's id nor a machine's HOST:PORT", context, parameter
        )
    return int(text)


_target_argument = click.argument("target", callback=_parse_target, metavar="ID|HOST:PORT")


@click.group()
def node() -> None:
    """List the nodes of a cluster, or drain or remove a node or a whole machine.

    \b
    To add a node, start it with --join and an empty directory:
    redraft server --listen 10.0.0.4:6379 --join 10.0.0.1:6379 --dir /var/lib/redraft
    """


@node.command(name="list")
@at_option
@timeout_option(10.0)
def list_nodes(address: Address, timeout_s: float) -> None:
    """List the nodes: address, state, groups they lead, ports."""
    report = trio.run(fetch_report, address, timeout_s)
    stdout_console().print(nodes_table(report))


@node.command()
@_target_argument
@at_option
@timeout_option(10.0)
@wait_option("the node is no longer a member")
@stall_option
@click.option(
    "--force", is_flag=True, help="Remove it even if the other nodes have no room for its replicas."
)
def remove(
    *, target: int | Address, address: Address, timeout_s: float, wait: bool, stall_s: float, force: bool
) -> None:
    """Remove node ID, or all nodes of the machine at HOST:PORT, whether they are running or not.

    The node's replicas move to the nodes that have the fewest. A running node serves clients until the move
    is complete, and then stops. Its ID is never reused, and its data directory can't be used again.
    """
    name, nodes = _resolve(target, address, timeout_s)
    words = [*nodes, "FORCE"] if force else nodes
    epoch = trio.run(submit, address, timeout_s, "REMOVE-NODE", *map(str, words))
    click.echo(f"removing {name}")
    if wait:
        pending = partial(pending_removal, nodes=nodes)
        trio.run(
            partial(
                wait_for_change, address, epoch, pending, stall_s=stall_s, concerns=_on(nodes), removed=nodes
            )
        )
        click.echo(f"{name} is removed")


@node.command()
@_target_argument
@at_option
@timeout_option(10.0)
@wait_option("the node has no replicas")
@stall_option
def drain(target: int | Address, address: Address, timeout_s: float, wait: bool, stall_s: float) -> None:
    """Move all replicas and leaders off node ID, or off the machine at HOST:PORT, a few at a time.

    Drain a node for maintenance, or before you remove it. It stays a member, and is given no replicas until
    `redraft node undrain`.
    """
    name, nodes = _resolve(target, address, timeout_s)
    epoch = trio.run(submit, address, timeout_s, "DRAIN-NODE", *map(str, nodes))
    click.echo(f"draining {name}")
    why = why_not_drained(trio.run(fetch_controller_report, address, timeout_s))
    if why:
        click.echo(why, err=True)
    elif wait:
        pending = partial(pending_drain, nodes=nodes)
        trio.run(partial(wait_for_change, address, epoch, pending, stall_s=stall_s, concerns=_on(nodes)))
        click.echo(f"{name} has no replicas")


@node.command()
@_target_argument
@at_option
@timeout_option(10.0)
def undrain(target: int | Address, address: Address, timeout_s: float) -> None:
    """Let the drained node ID, or the machine at HOST:PORT, have replicas and lead groups again."""
    name, nodes = _resolve(target, address, timeout_s)
    trio.run(submit, address, timeout_s, "UNDRAIN-NODE", *map(str, nodes))
    click.echo(f"{name} is no longer drained")


def _resolve(target: int | Address, address: Address, timeout_s: float) -> tuple[str, list[int]]:
    """Return the display name of a node or machine, and the IDs of its nodes."""
    if isinstance(target, int):
        return f"node {target}", [target]
    for rows in trio.run(fetch_report, address, timeout_s).machines():
        if rows[0].address == target.client:
            return f"machine {target.client}", [row.id for row in rows]
    raise ChangeRefusedError(
        f"There is no machine at {target.client}: `redraft node list` shows the addresses."
    )


def pending_drain(report: Report, nodes: Collection[int]) -> str:
    """Describe the replicas that a drain still has to move, or return "" if the drain is complete."""
    left = sum(voter in nodes for group in report.groups for voter in group.voters)
    moving = _reconfiguring(report)
    if not left and not moving:
        return ""
    in_progress = f", group {moving} moving" if moving else ""
    where = f"{plural(len(nodes), 'node')} {format_numbers(list(nodes))}"
    stuck = (
        "" if moving or not _is_drain_stuck(report, nodes) else "; no other node can take more: add a node"
    )
    return f"{counted(left, 'replica')} left on {where}{in_progress}{stuck}"


def _is_drain_stuck(report: Report, nodes: Collection[int]) -> bool:
    """Return whether a drain is stuck because all eligible nodes already host each group left to move."""
    staying = {row.id for row in report.nodes if not (row.id in nodes or row.draining or row.leaving)}
    left = [group for group in report.groups if any(voter in nodes for voter in group.voters)]
    return bool(report.nodes) and all(staying.issubset(group.voters) for group in left)


def pending_removal(report: Report, nodes: Collection[int]) -> str:
    """Describe what a node removal is waiting for, or return "" if the removal is complete."""
    if not any(row.id in nodes for row in report.nodes):
        return ""
    if any(row.id in nodes and row.draining and not row.leaving for row in report.nodes) and (
        drain := pending_drain(report, nodes)
    ):
        return drain
    moving = _reconfiguring(report)
    return f"group {moving} moving" if moving else "the topology group removes the node"


def _reconfiguring(report: Report) -> str:
    return format_numbers([group.id for group in report.groups if group.reconfiguring])


def _on(nodes: Collection[int]) -> Callable[[GroupRow], bool]:
    """Return a predicate that tests whether a group still has a replica on any of the given nodes."""
    return lambda group: (
        any(voter in nodes for voter in group.voters)
        or (group.reconfiguring and any(replica.node in nodes for replica in group.replicas))
    )
