"""Runs the jobs of a batch (`redraft.transactions.optimistic`) on its workspace."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from redraft.base.denial import Denial
from redraft.base.limits import TRANSACTION_REPLIES_BYTES_MAX
from redraft.base.resp import error
from redraft.commands.errors import KEYS_KEPT_LOCKED, denied
from redraft.node.runtime.scheduler import pause_if_due
from redraft.transactions.delegation import DeclinedError
from redraft.transactions.outcomes import (
    Executed,
    Failed,
    Outcome,
    Refused,
    WatchedKeyChanged,
)
from redraft.transactions.plan import ClientCommand, WatchedKey
from redraft.transactions.scripting.interpreter import AbortError
from redraft.transactions.transaction import Transaction
from redraft.transactions.workspace import Workspace

UNWANTED: Final = Refused(error(KEYS_KEPT_LOCKED))


class Host:
    """Runs a batch's transactions on a workspace, one at a time.  A subclass adds support for scripts."""

    def __init__(self, workspace: Workspace, denial: Denial) -> None:
        self._workspace = workspace
        self._denial = denial
        self.reply_bytes = 0

    def run(self, job: Any, _now_ms: float) -> Outcome:
        """Run a job, and return the outcome that it will have if the workspace commits.

        The workspace's exceptions propagate.
        """
        if is_unwanted(job):
            if job.delegation is not None:
                raise DeclinedError
            return UNWANTED
        return self._run_commands(job.commands, job.watched)

    def _run_commands(self, commands: Sequence[Any], watched: Sequence[WatchedKey]) -> Outcome:
        if self._denial and any(_is_denied(self._denial, each) for each in commands):
            return Failed(error(denied(self._denial)))
        if watched and self._workspace.has_changed(watched):
            return WatchedKeyChanged()
        replies = []
        for command in commands:
            replies.append(self._counted(self._run_command(command)))
            pause_if_due()
        return Executed(replies)

    def _run_command(self, command: Any) -> bytes:
        row = command.row.resolve(command.words)
        return self._workspace.execute(row, command.words, command.proto, in_script=False)

    def _counted(self, reply: bytes) -> bytes:
        self.reply_bytes += len(reply)
        if self.reply_bytes > TRANSACTION_REPLIES_BYTES_MAX:
            raise AbortError(self._workspace.reads.too_large)
        return reply

    def close(self) -> None:
        """Release any resources after the last job has run."""


def is_unwanted(job: Transaction) -> bool:
    """Return whether a blocked client no longer wants its try."""
    return job.is_wanted is not None and not job.is_wanted()


def _is_denied(denial: Denial, command: object) -> bool:
    return isinstance(command, ClientCommand) and command.row.resolve(command.words).is_denied(
        denial, command.words
    )
