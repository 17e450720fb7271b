"""`redraft node`: lists, drains and removes nodes."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import click
import trio

from redraft.base.address import parse_address
from redraft.cli.controller import fetch_controller_report, why_not_drained
from redraft.cli.options import at_option, stall_option, timeout_option, wait_option
from redraft.cli.status_report import GroupRow, Report, fetch_report
from redraft.cli.status_view import format_numbers, nodes_table, stdout_console
from redraft.cli.topology_change import submit, wait_for_change


@click.group()
def node() -> None:
    """List the nodes of a cluster, drain or remove one.

    \b
    To add a node, start it with --join and an empty directory:
    redraft server --listen 10.0.0.4:6379 --join 10.0.0.1:6379 --dir /var/lib/redraft
    """


@node.command(name="list")
@at_option
@timeout_option(10.0)
def list_nodes(at: str, timeout_s: float) -> None:
    """List the nodes: address, state, groups they lead, ports."""
    report = trio.run(fetch_report, parse_address(at), timeout_s)
    stdout_console().print(nodes_table(report))


@node.command()
@click.argument("node_id", type=click.IntRange(1), metavar="ID")
@at_option
@timeout_option(10.0)
@wait_option("the node is no longer a member")
@stall_option
def remove(node_id: int, at: str, timeout_s: float, wait: bool, stall_s: float) -> None:
    """Remove node ID from the cluster, whether it is running or not.

    Its replicas move to the nodes with the fewest. A running node serves clients until they have moved, and
    then stops. Its id is never reused, and its data directory can't be used again.
    """
    address = parse_address(at)
    epoch = trio.run(submit, address, timeout_s, "REMOVE-NODE", str(node_id))
    click.echo(f"removing node {node_id}")
    if wait:
        pending = partial(pending_removal, node_id=node_id)
        trio.run(
            partial(
                wait_for_change,
                address,
                epoch,
                pending,
                stall_s=stall_s,
                concerns=_on(node_id),
                removed_node=node_id,
            )
        )
        click.echo(f"node {node_id} is removed")


@node.command()
@click.argument("node_id", type=click.IntRange(1), metavar="ID")
@at_option
@timeout_option(10.0)
@wait_option("the node has no replicas")
@stall_option
def drain(node_id: int, at: str, timeout_s: float, wait: bool, stall_s: float) -> None:
    """Move all replicas and leaders off node ID, a few at a time. It stays a member.

    Drain a node for maintenance, or before you remove it. It is given no replicas until `redraft node
    undrain`.
    """
    address = parse_address(at)
    epoch = trio.run(submit, address, timeout_s, "DRAIN-NODE", str(node_id))
    click.echo(f"draining node {node_id}")
    why = why_not_drained(trio.run(fetch_controller_report, address, timeout_s))
    if why:
        click.echo(why, err=True)
    elif wait:
        pending = partial(pending_drain, node_id=node_id)
        trio.run(partial(wait_for_change, address, epoch, pending, stall_s=stall_s, concerns=_on(node_id)))
        click.echo(f"node {node_id} has no replicas")


@node.command()
@click.argument("node_id", type=click.IntRange(1), metavar="ID")
@at_option
@timeout_option(10.0)
def undrain(node_id: int, at: str, timeout_s: float) -> None:
    """Let the drained node ID have replicas and lead groups again."""
    trio.run(submit, parse_address(at), timeout_s, "UNDRAIN-NODE", str(node_id))
    click.echo(f"node {node_id} is no longer drained")


def pending_drain(report: Report, node_id: int) -> str:
    """Return what a drain still has to move, "" if nothing."""
    left = sum(node_id in group.voters for group in report.groups)
    moving = _reconfiguring(report)
    if not left and not moving:
        return ""
    in_progress = f", group {moving} moving" if moving else ""
    return f"{left} replica{'s' * (left != 1)} left on node {node_id}{in_progress}"


def pending_removal(report: Report, node_id: int) -> str:
    """Return what a removal still waits for, "" if it is done."""
    if not any(row.id == node_id for row in report.nodes):
        return ""
    moving = _reconfiguring(report)
    return f"group {moving} moving" if moving else "the topology group removes the node"


def _reconfiguring(report: Report) -> str:
    return format_numbers([group.id for group in report.groups if group.reconfiguring])


def _on(node_id: int) -> Callable[[GroupRow], bool]:
    """Return whether a group is still to move off a node."""
    return lambda group: (
        node_id in group.voters
        or (group.reconfiguring and any(replica.node == node_id for replica in group.replicas))
    )
