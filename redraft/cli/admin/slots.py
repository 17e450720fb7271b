"""`redraft slots`: migrates slots between groups or spreads them over all nodes, and shows the progress."""

from __future__ import annotations

from contextlib import suppress

import click
import msgspec
import trio

from redraft.base.address import Address
from redraft.base.errors import ConfigError
from redraft.base.plurals import counted
from redraft.cli.client.node_client import POLL_S, NoAnswerError, fetch, send_command
from redraft.cli.client.options import at_option, stall_option, timeout_option, wait_option
from redraft.cli.client.program import runnable
from redraft.cli.client.progress import Progress
from redraft.cli.client.status_report import fetch_merged_report, fetch_report
from redraft.cli.client.status_view import migrations_table, stdout_console
from redraft.cli.client.topology_change import (
    WHY_CANCELLED,
    ChangeRefusedError,
    ChangeStalledError,
    submit,
    submit_for_slots,
    wait_for_migration,
)
from redraft.server.monitoring.vitals import Overview
from redraft.tools.status import MigrationRow, Report


@click.group()
def slots() -> None:
    """Move slots between groups, or spread them over all nodes."""


@slots.command()
@click.argument("ranges", metavar="SLOTS")
@click.option(
    "--to", required=True, type=click.IntRange(1), metavar="GROUP", help="The group to move them to."
)
@at_option
@timeout_option(10.0)
@wait_option("the migration has finished, and show its progress")
@stall_option
def move(ranges: str, to: int, address: Address, timeout_s: float, wait: bool, stall_s: float) -> None:
    """Move SLOTS and their keys to another group.

    The slots stay available to clients. The keys are copied first. Then writes to these slots wait for a few
    milliseconds while the last changes are copied. The migration continues if nodes fail, and can be
    cancelled until the other group owns the slots.

    \b
    redraft slots move 0-99,200 --to 2
    """
    number = trio.run(submit_for_slots, address, timeout_s, stall_s, "MOVE-SLOTS", ranges, str(to))
    click.echo(f"migration {number}: moving slots {ranges} to group {to}")
    if wait:
        report = trio.run(wait_for_migration, address, lambda report: find_migration(report, number), stall_s)
        if _owner(report, ranges) != to:
            raise ChangeRefusedError(
                f"Migration {number} was cancelled: the slots have not moved. {WHY_CANCELLED}"
            )
        click.echo(f"group {to} owns slots {ranges}")


@slots.command()
@click.argument("migration_id", type=click.IntRange(1), metavar="MIGRATION")
@at_option
@timeout_option(10.0)
def cancel(migration_id: int, address: Address, timeout_s: float) -> None:
    """Cancel a migration. The slots stay in their group, unless the target group already owns them."""
    trio.run(submit, address, timeout_s, "CANCEL-MOVE", str(migration_id))
    click.echo(f"cancelling migration {migration_id}")


@slots.command(name="list")
@at_option
@timeout_option(10.0)
def list_migrations(address: Address, timeout_s: float) -> None:
    """List the migrations in progress."""
    report = trio.run(fetch_merged_report, address, timeout_s)
    stdout_console().print(migrations_table(report) if report.migrations else "no migrations in progress")


@slots.command()
@at_option
@timeout_option(10.0)
@wait_option("the data is spread, and show the progress")
@stall_option
def spread(address: Address, timeout_s: float, wait: bool, stall_s: float) -> None:
    """Spread slots, replicas and leaders over all nodes now, and keep them spread.

    The keys stay available to clients. The controller does the work, and continues if you interrupt this
    command. Nodes that join later get their share too, until you run `redraft slots adapt`.
    """
    _require_controller(trio.run(_fetch_overview, address, timeout_s))
    trio.run(_set_layout, address, timeout_s, "spread")
    click.echo("spreading the data over all nodes; this continues in the background if you stop waiting")
    if not wait:
        return
    trio.run(_wait_until_spread, address, timeout_s, stall_s)
    report = trio.run(fetch_report, address, timeout_s)
    if report.why_together:
        raise ChangeRefusedError(report.why_together)
    groups = [each for each in report.groups if each.slots]
    hosts, leaders = {node for each in groups for node in each.voters}, {each.leader for each in groups}
    click.echo(
        f"the slots are spread over {counted(len(groups), 'group')}, with replicas on {len(hosts)} and "
        f"leaders on {len(leaders)} of {counted(len(report.nodes), 'node')}"
    )
    if len(groups) < sum(not row.draining for row in report.nodes):
        click.echo("--groups, controller-groups-max or leader-locality keeps the other nodes from leading")
    click.echo(runnable("they stay spread until you run `redraft slots adapt`"))


@slots.command()
@at_option
@timeout_option(10.0)
def adapt(address: Address, timeout_s: float) -> None:
    """Let the controller gather or spread the slots to suit the load.

    This hands the layout back after `redraft slots spread` or a manual change. It sets controller-layout to
    adaptive, which lets slots move even in a cluster that was created with --groups.
    """
    trio.run(_set_layout, address, timeout_s, "adaptive")
    controller = None
    with suppress(NoAnswerError):
        controller = trio.run(_fetch_overview, address, timeout_s).controller
    if controller is None:
        effect = "it applies while the controller is on"
    elif not controller.is_on:
        effect = f"the controller is off on node {controller.node}: turn it on with CONFIG SET controller yes"
    elif off := [kind for kind in ("gather", "spread", "follow") if kind in controller.switched_off]:
        effect = f"controller-off still disables {', '.join(off)} on node {controller.node}"
    else:
        effect = "the controller now adapts the layout to the data and the load"
    click.echo(f"controller-layout is adaptive; {effect}")


async def _set_layout(address: Address, timeout_s: float, layout: str) -> None:
    reply = await send_command(address, timeout_s, "CONFIG", "SET", "controller-layout", layout)
    if isinstance(reply, Exception):
        raise ChangeRefusedError(str(reply).removeprefix("ERR "))


async def _fetch_overview(address: Address, timeout_s: float) -> Overview:
    return msgspec.json.decode(await fetch(address, timeout_s, "REDRAFT", "OVERVIEW"), type=Overview)


def _require_controller(view: Overview) -> None:
    """Raise ChangeRefusedError if the active controller is known not to spread data."""
    if (controller := view.controller) is None:
        return
    if not controller.is_on:
        raise ChangeRefusedError(
            f"The controller is off on node {controller.node}: turn it on with CONFIG SET controller yes."
        )
    if off := [kind for kind in ("spread", "replicas", "leaders") if kind in controller.switched_off]:
        raise ChangeRefusedError(
            f"Spreading is off on node {controller.node}: remove {', '.join(off)} from controller-off."
        )


async def _wait_until_spread(address: Address, timeout_s: float, stall_s: float) -> None:
    """Print the controller's steps until it has checked the current topology and found it spread."""
    epoch, moved_s = (await fetch_report(address, timeout_s)).epoch, trio.current_time()
    printed: set[str] = set()
    last: object = None
    with Progress("migration") as progress:
        while True:
            await trio.sleep(POLL_S)
            try:
                view = await _fetch_overview(address, timeout_s)
                layout = await send_command(address, timeout_s, "CONFIG", "GET", "controller-layout")
            except NoAnswerError as error:
                raise NoAnswerError(
                    f"{error} Spreading continues: repeat the command to follow it."
                ) from None
            _require_controller(view)
            if isinstance(layout, list) and layout[-1] != b"spread":
                raise ChangeRefusedError("Spreading has stopped, because another command changed the layout.")
            planned, step = (view.controller and view.controller.spreading) or (0, "")
            if planned >= epoch and not step:
                return
            if step and step not in printed:
                printed.add(step)
                progress.say(step)
            for each in view.migrations[:1]:
                progress.update(each.keys, each.keys_to_do, each.phase)
            state = planned, [each.keys for each in view.migrations], [each.done for each in view.operations]
            if state != last:
                last, moved_s = state, trio.current_time()
            elif trio.current_time() - moved_s >= stall_s:
                raise ChangeStalledError(
                    f"Nothing has moved for {stall_s:g} s: {step or 'no controller is active'}. Spreading "
                    "continues in the background."
                )


def find_migration(report: Report, migration_id: int) -> MigrationRow | None:
    """Return a slot migration's status, or None once the migration has ended.

    Return an empty row if the reporting node doesn't know of the migration yet.
    """
    row = next((each for each in report.migrations if each.id == migration_id), None)
    # One log entry can start several migrations, so their IDs can exceed the topology's epoch.
    known = report.epoch >= migration_id or report.next_migration > migration_id
    return row or (None if known else MigrationRow(migration_id))


def _owner(report: Report, ranges: str) -> int:
    """Return the group that owns the first slot in a list of slot ranges, or 0 if there is no owner."""
    try:
        slot = int(ranges.replace("-", ",").partition(",")[0])
    except ValueError:
        raise ConfigError(f'"{ranges}" is not a list of slots: write them as in 0-99,200.') from None
    for group in report.groups:
        if any(low <= slot <= high for low, high in group.slots):
            return group.id
    return 0
