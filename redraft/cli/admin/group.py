"""`redraft group`: lists, creates, splits, merges, drops and moves groups, and ends their crash loops."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TypeVar

import click
import trio

from redraft.base.address import Address
from redraft.base.errors import ConfigError
from redraft.cli.admin.slots import find_migration
from redraft.cli.client.node_client import POLL_S, NoAnswerError
from redraft.cli.client.options import at_option, stall_option, timeout_option, wait_option
from redraft.cli.client.status_lags import with_lags
from redraft.cli.client.status_report import fetch_merged_report, fetch_report
from redraft.cli.client.status_view import groups_table, stdout_console
from redraft.cli.client.topology_change import (
    WHY_CANCELLED,
    ChangeRefusedError,
    ChangeStalledError,
    submit,
    submit_for_slots,
    wait_for_change,
    wait_for_migration,
)
from redraft.tools.status import MigrationRow, Report

FC = TypeVar("FC", bound=Callable[..., object])


@click.group()
def group() -> None:
    """List, create, split, merge, drop, move or repair groups."""


def nodes_option(default: str) -> Callable[[FC], FC]:
    """Return the option that names the nodes of a new group."""
    text = f"The nodes of the new group, with the preferred leader first.  [default: {default}]"
    return click.option("--on", default="", metavar="ID,ID,...", help=text)


@group.command(name="list")
@at_option
@timeout_option(10.0)
def list_groups(address: Address, timeout_s: float) -> None:
    """List the groups with their slots, leaders and lag."""
    report = trio.run(fetch_report, address, timeout_s)
    stdout_console().print(groups_table(trio.run(with_lags, report, address, timeout_s)))


@group.command()
@nodes_option("those with the fewest groups")
@at_option
@timeout_option(10.0)
def create(on: str, address: Address, timeout_s: float) -> None:
    """Create a group without slots. Then move slots to it, or let the controller do that."""
    number = trio.run(submit, address, timeout_s, "CREATE-GROUP", *_nodes(on))
    click.echo(f"group {number} created")


@group.command()
@click.argument("group_id", type=click.IntRange(1), metavar="GROUP")
@click.option(
    "--slots", "ranges", default="", metavar="SLOTS", help="The slots to move.  [default: half of them]"
)
@nodes_option("those of GROUP")
@at_option
@timeout_option(10.0)
@wait_option("the slots have moved, and show the progress")
@stall_option
def split(
    group_id: int, ranges: str, on: str, address: Address, timeout_s: float, wait: bool, stall_s: float
) -> None:
    """Move half of GROUP's slots to a new group.

    The slots stay available to clients. Use --slots to choose which ones move. Each replica divides its own
    data, so nothing is copied unless --on lists other nodes or a node uses the btree engine.

    \b
    redraft group split 2
    redraft group split 2 --slots 0-99 --on 3,4,5
    """
    words = ["SPLIT-GROUP", str(group_id), *(("SLOTS", ranges) if ranges else ()), *_nodes(on)]
    number = trio.run(submit_for_slots, address, timeout_s, stall_s, *words)
    click.echo(f"group {number} created, moving slots of group {group_id} to it")
    if wait:
        report = trio.run(wait_for_migration, address, lambda report: _migration_to(report, number), stall_s)
        created = report.group(number)
        if created is None or not created.slots:
            raise ChangeRefusedError(
                f"The migration was cancelled: group {number} exists, but has no slots. {WHY_CANCELLED}"
            )
        click.echo(f"group {number} owns its slots")
        if created.reconfiguring:
            pending = partial(_pending_move, group_id=number)
            trio.run(partial(wait_for_change, address, 0, pending, stall_s=stall_s))


@group.command()
@click.argument("group_id", type=click.IntRange(1), metavar="GROUP")
@click.option(
    "--into", required=True, type=click.IntRange(1), metavar="GROUP", help="The group to merge it into."
)
@at_option
@timeout_option(10.0)
@wait_option("the slots have moved, and show the progress")
@stall_option
def merge(group_id: int, into: int, address: Address, timeout_s: float, wait: bool, stall_s: float) -> None:
    """Move all slots of GROUP to another group and drop GROUP.

    The slots stay available to clients.

    \b
    redraft group merge 3 --into 2
    """
    number = trio.run(submit, address, timeout_s, "MERGE-GROUPS", str(group_id), str(into))
    click.echo(f"migration {number}: moving all slots of group {group_id} to group {into}")
    if wait:
        report = trio.run(wait_for_migration, address, lambda report: find_migration(report, number), stall_s)
        left = report.group(group_id)
        if left is not None and left.slots:
            raise ChangeRefusedError(
                f"Migration {number} was cancelled: group {group_id} is not dropped. {WHY_CANCELLED}"
            )
        click.echo(f"group {group_id} has no slots and will be dropped shortly")


@group.command()
@click.argument("group_id", type=click.IntRange(1), metavar="GROUP")
@at_option
@timeout_option(10.0)
def drop(group_id: int, address: Address, timeout_s: float) -> None:
    """Drop GROUP, which must have no slots. Its replicas are deleted a few seconds later."""
    trio.run(submit, address, timeout_s, "DROP-GROUP", str(group_id))
    click.echo(f"dropping group {group_id}")


@group.command()
@click.argument("group_id", type=click.IntRange(1), metavar="GROUP")
@click.option("--to", required=True, metavar="ID,ID,...", help="The nodes, with the preferred leader first.")
@click.option("--replace", is_flag=True, help="Replace an earlier move that is still in progress.")
@at_option
@timeout_option(10.0)
@wait_option("the replicas have moved")
@stall_option
def move(
    group_id: int, to: str, replace: bool, address: Address, timeout_s: float, wait: bool, stall_s: float
) -> None:
    """Move the replicas of GROUP to other nodes.

    The group stays available to clients. New replicas are copied first and don't vote. When they have
    caught up, all voters change in one step, so the group always has a majority.

    \b
    redraft group move 2 --to 3,4,5
    """
    voters = _ids(to)
    words = ["MOVE-GROUP", str(group_id), *voters, *(["REPLACE"] if replace else [])]
    epoch = trio.run(submit, address, timeout_s, *words)
    click.echo(f"moving group {group_id} to nodes {', '.join(voters)}")
    if wait:
        pending = partial(_pending_move, group_id=group_id)
        trio.run(partial(wait_for_change, address, epoch, pending, stall_s=stall_s))
        click.echo(f"group {group_id} is on nodes {', '.join(voters)}")


@group.command()
@click.argument("group_id", type=click.IntRange(1), metavar="GROUP")
@click.argument("entry", type=click.IntRange(1))
@at_option
@timeout_option(30.0)
def retry(group_id: int, entry: int, address: Address, timeout_s: float) -> None:
    """Let a GROUP that is set aside try ENTRY again.

    Use this after you have added memory or installed a fixed release. If the entry still crashes the nodes,
    they set the group aside again.
    """
    trio.run(_resume, address, timeout_s, group_id, entry, "RETRY")
    click.echo(f"group {group_id} has applied entry {entry}")


@group.command()
@click.argument("group_id", type=click.IntRange(1), metavar="GROUP")
@click.argument("entry", type=click.IntRange(1))
@click.option(
    "--accept-loss",
    is_flag=True,
    help="Skip it even if it may have been acknowledged, or is part of a transaction over several groups.",
)
@at_option
@timeout_option(30.0)
def skip(group_id: int, entry: int, accept_loss: bool, address: Address, timeout_s: float) -> None:
    """Let a GROUP that is set aside go on without the request in ENTRY that crashes it.

    All other requests are kept. Every replica of the group must be running, and set aside at that entry.
    `redraft status` shows the group and the entry.
    """
    trio.run(_resume, address, timeout_s, group_id, entry, "ACCEPT-LOSS" if accept_loss else "SKIP")
    click.echo(f"group {group_id} has applied entry {entry} without the request that crashed it")


async def _resume(address: Address, timeout_s: float, group_id: int, entry: int, how: str) -> None:
    """Tell a group to retry or skip the entry that crashes its nodes, and wait until the entry is applied."""
    await submit(address, timeout_s, "RESUME-GROUP", str(group_id), str(entry), how)
    with trio.move_on_after(timeout_s):
        while True:
            await trio.sleep(POLL_S)
            with suppress(NoAnswerError):  # This log entry or a later one may have crashed the node.
                report = await fetch_merged_report(address, timeout_s)
                row = report.group(group_id)
                is_listed = any((each.group, each.entry) == (group_id, entry) for each in report.set_aside)
                if row is not None and row.applied_index >= entry and not is_listed:
                    return
    raise ChangeStalledError(
        f"Group {group_id} has not applied entry {entry} within {timeout_s:g} s. The entry may have crashed "
        "its nodes again: check `redraft status`."
    )


def _ids(nodes: str) -> list[str]:
    ids = [each.strip() for each in nodes.split(",")]
    if not all(each.isdigit() for each in ids):
        raise ConfigError(f'"{nodes}" is not a list of nodes: write their ids as in 1,2,4.')
    return ids


def _nodes(nodes: str) -> list[str]:
    return ["NODES", *_ids(nodes)] if nodes else []


def _migration_to(report: Report, group_id: int) -> MigrationRow | None:
    """Return the slot migration into a new group, or None once the migration has ended."""
    if report.group(group_id) is None:
        return MigrationRow(0)  # The node doesn't know of the group yet.
    return next((each for each in report.migrations if each.target == group_id), None)


def _pending_move(report: Report, group_id: int) -> str:
    found = report.group(group_id)
    return f"group {group_id} moving" if found is not None and found.reconfiguring else ""
