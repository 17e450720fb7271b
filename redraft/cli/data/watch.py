"""`redraft watch`: prints the changes of keys with a prefix as JSON lines."""

from __future__ import annotations

import json
import os
import re
import select
import threading
from concurrent.futures import Future, wait
from functools import partial
from typing import Final

import click

from redraft.base.address import Address
from redraft.cli.client.options import at_option, timeout_option
from redraft.cli.client.watcher import Event, Position, Selection, Watcher
from redraft.cli.data.renewable import renewable_node
from redraft.tools.client import TransferError
from redraft.tools.standby.patient_client import PatientClient

KEEP_SECONDS_MAX: Final = 7 * 86_400
_STDOUT: Final = 1
_say: Final = partial(click.echo, err=True)


def _position(_context: click.Context, _option: click.Parameter, text: str | None) -> Position | None:
    if text is None:
        return None
    if not re.fullmatch(r"0|[0-9]{1,19}-[0-9]{1,19}", text):
        raise click.BadParameter("give the id of a printed line, such as 1798835609830-42, or 0")
    return Position.parse(text.encode())


@click.command()
@click.argument("prefix")
@click.option("--db", type=click.IntRange(0), default=0, metavar="N", help="The database of the keys.")
@click.option("--values", is_flag=True, help="Print the new values of strings, hashes and JSON documents.")
@click.option(
    "--from",
    "start",
    callback=_position,
    metavar="ID",
    help="Resume after the line with this id. With 0, start at the oldest recorded change.",
)
@click.option(
    "--keep",
    "keep_s",
    type=click.IntRange(1, KEEP_SECONDS_MAX),
    default=60,
    show_default=True,
    metavar="SECONDS",
    help="How long a rule that this command adds lasts without being renewed.",
)
@at_option
@timeout_option(10.0)
def watch(
    prefix: str,
    db: int,
    values: bool,
    start: Position | None,
    keep_s: int,
    address: Address,
    timeout_s: float,
) -> None:
    """Print the changes of keys with a prefix, as JSON lines.

    PREFIX is not a pattern, and "" means all keys. If no rule records these keys, the command adds one that
    expires after it has ended. When its node fails, it continues on another. A line with the event "gap"
    means that changes may be missing.
    """
    reported: set[str] = set()

    def report_outage(error: Exception) -> None:
        _exit_without_reader()
        if str(error) not in reported:
            reported.add(str(error))
            _say(f"{error} Trying again.")

    _exit_without_reader()
    with PatientClient(renewable_node(address, timeout_s), report_outage) as client:
        watcher = Watcher(client, Selection(os.fsencode(prefix), db, values), start, keep_s, _say)
        while True:
            if events := watcher.read():
                _print(events, watcher)
            if reported:
                reported.clear()
                _say(f"Continuing with the {client.endpoint}.")
            _exit_without_reader()


def _exit_without_reader() -> None:
    """End the command if its output is closed, as after `| head -1`, without waiting for another change."""
    poller = select.poll()
    poller.register(_STDOUT, 0)  # Errors and hangups are always reported.
    if poller.poll(0):
        raise click.exceptions.Exit


def _print(events: list[Event], watcher: Watcher) -> None:
    """Print in a thread, so that the rule is renewed while a slow reader blocks the output."""
    done: Future[None] = Future()
    threading.Thread(target=_write, args=(events, done), daemon=True).start()
    while wait([done], watcher.wait_s).not_done:
        watcher.keep_alive()
    try:
        done.result()
    except BrokenPipeError:
        raise click.exceptions.Exit from None
    except OSError as error:
        raise TransferError(f"The output can't be written: {error.strerror}.") from None


def _write(events: list[Event], done: Future[None]) -> None:
    """Bypass `sys.stdout`, whose lock a blocked thread would hold when Ctrl-C ends the process."""
    try:
        for event in events:
            line = f"{json.dumps(event)}\n".encode()
            while line:
                line = line[os.write(_STDOUT, line) :]
    except OSError as error:
        done.set_exception(error)
    else:
        done.set_result(None)
