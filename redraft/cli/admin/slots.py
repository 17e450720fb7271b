"""`redraft slots`: migrates slots between groups, and shows the progress."""

from __future__ import annotations

import click
import trio

from redraft.base.address import Address
from redraft.base.errors import ConfigError
from redraft.cli.client.options import at_option, stall_option, timeout_option, wait_option
from redraft.cli.client.status_report import fetch_merged_report
from redraft.cli.client.status_view import migrations_table, stdout_console
from redraft.cli.client.topology_change import ChangeRefusedError, submit, wait_for_migration
from redraft.tools.status import MigrationRow, Report


@click.group()
def slots() -> None:
    """Move slots between groups."""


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
    number = trio.run(submit, address, timeout_s, "MOVE-SLOTS", ranges, str(to))
    click.echo(f"migration {number}: moving slots {ranges} to group {to}")
    if wait:
        report = trio.run(wait_for_migration, address, lambda report: find_migration(report, number), stall_s)
        if _owner(report, ranges) != to:
            raise ChangeRefusedError(f"Migration {number} was cancelled: the slots have not moved.")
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
