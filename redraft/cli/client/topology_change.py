"""Sends a topology change to a node, and waits until the change has taken effect.

A change may need a node that is down.  The cluster then waits indefinitely, or until the controller chooses
another node.  The CLI names the unresponsive node and eventually stops waiting (`StallCheck`).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from math import inf
from typing import Final

import click
import trio

from redraft.base.address import Address
from redraft.base.errors import RedraftError
from redraft.base.progress import BYTES, Countdown
from redraft.cli.client.node_client import POLL_S, NoAnswerError, NotRunningError, send_command
from redraft.cli.client.progress import Progress
from redraft.cli.client.status_report import fetch_report, merge_with_others
from redraft.tools.status import GroupRow, MigrationRow, Report

MERGE_S = 2.0
"""The interval at which all nodes are polled, because only leaders know the progress of their snapshots."""
REPORT_TIMEOUT_S = 5.0
SILENT_S = 15.0
"""The CLI stops waiting for a change when the polled node has been unresponsive for this many seconds."""
WHY_CANCELLED: Final = "If nobody asked for that, the keys don't fit on a disk: see the source leader's log."


class ChangeRefusedError(RedraftError):
    """A topology change was refused or cancelled.  The message gives the reason."""


class ChangeStalledError(RedraftError):
    """A topology change is stalled by an unresponsive node.  The cluster keeps trying in the background."""


class StallCheck:
    """Ends the wait for a topology change that makes no progress while a node is unresponsive."""

    def __init__(self, stall_s: float) -> None:
        self._stall_s = stall_s
        self._progress: object = None
        self._moved_s = trio.current_time()

    def check(self, report: Report, waits_for: str, progress: object) -> str:
        """Return the status text `waits_for`, extended with a list of any unresponsive nodes.

        Raises ChangeStalledError if `progress` stays the same for too long while a node is unresponsive.
        """
        silent = silent_nodes(report)
        now_s = trio.current_time()
        if not silent or progress != self._progress:
            self._progress, self._moved_s = progress, now_s
        if not silent:
            return waits_for
        numbers = ", ".join(map(str, silent))
        if len(silent) == 1:
            text, them = f"{waits_for} (node {numbers} does not answer)", "that node"
        else:
            text, them = f"{waits_for} (nodes {numbers} do not answer)", "those nodes"
        if now_s - self._moved_s >= self._stall_s:
            raise ChangeStalledError(
                f"Nothing has moved for {self._stall_s:g} s: {text}. The change continues in the "
                f"background: start {them}, or remove any node that is lost for good (`redraft node "
                "remove`)."
            )
        return text


def silent_nodes(report: Report) -> list[int]:
    """Return the nodes that are down, except those that are being removed."""
    return [row.id for row in report.nodes if not row.alive and not row.leaving]


async def submit(address: Address, timeout_s: float, *words: str) -> int:
    """Send `REDRAFT WORDS...` to a node and return the answer: an id, or the topology's epoch.

    Raises ChangeRefusedError or NoAnswerError.
    """
    reply = await send_command(address, timeout_s, "REDRAFT", *words)
    if isinstance(reply, Exception):
        raise ChangeRefusedError(str(reply).removeprefix("ERR "))
    return reply if isinstance(reply, int) else 0


async def submit_for_slots(address: Address, timeout_s: float, stall_s: float, *words: str) -> int:
    """Submit a change that may make the node spread gathered slots first, and show that if it happens.

    `timeout_s` doesn't include the time in which slots migrate.
    """
    home = 0
    with suppress(NoAnswerError):  # The user may have no permission to read the status.
        home = (await fetch_report(address, timeout_s)).home_group
    if not home:
        return await submit(address, timeout_s, *words)

    async def watch(limit: trio.CancelScope) -> None:
        while True:
            await trio.sleep(POLL_S)
            with suppress(NoAnswerError):
                if (await fetch_report(address, timeout_s)).migrations:
                    limit.deadline = inf
                    try:
                        await wait_for_migration(
                            address, lambda report: next(iter(report.migrations), None), stall_s
                        )
                    finally:
                        limit.deadline = trio.current_time() + timeout_s

    try:
        with trio.move_on_after(timeout_s) as limit:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(watch, limit)
                answer = await submit(address, inf, *words)
                nursery.cancel_scope.cancel()
    except BaseExceptionGroup as group:
        error: BaseException = group.subgroup(KeyboardInterrupt) or group
        while isinstance(error, BaseExceptionGroup):
            error = error.exceptions[0]
        if isinstance(error, ChangeStalledError):
            error = ChangeStalledError(f"{error} Then repeat the command, which waited for this migration.")
        raise error from None
    if limit.cancelled_caught:
        raise NoAnswerError(f"{address.client} has not completed the command: check `redraft status`.")
    with suppress(NoAnswerError):  # The command has been accepted, so only this note is lost.
        if not (await fetch_report(address, timeout_s)).home_group:
            note = f"the slots were gathered in group {home}, so they were spread over the groups first"
            click.echo(note, err=True)
    return answer


async def wait_for_change(
    address: Address,
    epoch: int,
    pending: Callable[[Report], str],
    *,
    stall_s: float,
    concerns: Callable[[GroupRow], bool] = lambda group: group.reconfiguring,
    removed: Collection[int] = (),
) -> None:
    """Poll a node until `pending` returns "", and print each new text from `pending` to standard error.

    A report older than `epoch` doesn't end the wait, because it predates the change.  If the polled node is
    in `removed`, it exits when the change is done, so no response means success.  When a whole machine is
    removed, its last process must have closed the port.  `concerns` selects the groups for the progress bar.

    Raises ChangeStalledError, or NoAnswerError if the polled node is unexpectedly silent for SILENT_S.
    """
    stall, countdown = StallCheck(stall_s), Countdown()
    printed, report, merged = "", Report(), Report()
    merged_s = trio.current_time()
    end_of_node = NoAnswerError if len(removed) == 1 else NotRunningError
    with Progress("moving", unit=BYTES) as progress:
        while next_report := await _next_report(address, (end_of_node,) if report.node in removed else ()):
            report = next_report
            if text := pending(report):
                if silent_nodes(report) or trio.current_time() - merged_s >= MERGE_S:
                    merged_s = trio.current_time()
                    merged = await merge_with_others(report)
                    done, total = countdown.count(bytes_to_move(filter(concerns, merged.groups)))
                    if total:
                        progress.update(done, total)
                text = stall.check(report, text, (text, [group.snapshot_sending for group in merged.groups]))
                if text != printed:
                    progress.say(f"waiting: {text}")
            elif report.epoch >= epoch:
                return
            printed = text
            await trio.sleep(POLL_S)


async def wait_for_migration(
    address: Address, find: Callable[[Report], MigrationRow | None], stall_s: float
) -> Report:
    """Show a migration's progress until `find` returns None, and return the node's report of that time.

    Raises NoAnswerError and ChangeStalledError.
    """
    stall = StallCheck(stall_s)
    with Progress("migration") as progress:
        while True:
            report = await _next_report(address, timeout_s=SILENT_S)
            assert report is not None
            # Nodes learn of a change at different times, so the others' reports only add the progress.
            if (row := find(report)) is None:
                return report
            row = find(await merge_with_others(report)) or row
            text = stall.check(report, row.phase or "waiting", (row.phase, row.keys, row.changed, row.bytes))
            progress.update(row.keys, row.keys_to_do, f"{row.bytes_per_s / 1e6:.1f} MB/s, {text}")
            await trio.sleep(POLL_S)


async def _next_report(
    address: Address, expected: tuple[type[Exception], ...] = (), timeout_s: float = REPORT_TIMEOUT_S
) -> Report | None:
    """Fetch a node's status, retrying for up to SILENT_S.  Return None after an `expected` error."""
    deadline_s = trio.current_time() + SILENT_S
    while True:
        try:
            return await fetch_report(address, timeout_s)
        except expected:
            return None
        except NoAnswerError:
            if trio.current_time() > deadline_s:
                raise
        await trio.sleep(POLL_S)


def bytes_to_move(groups: Iterable[GroupRow]) -> int:
    """Estimate the bytes left to copy for moving groups, based on each group's slowest new replica."""
    rest = 0.0
    for group in groups:
        shares = (done / total for done, total in group.snapshot_sending.values() if total)
        rest += group.stored_bytes * (1 - min(1.0, min(shares, default=0.0)))
    return round(rest)
