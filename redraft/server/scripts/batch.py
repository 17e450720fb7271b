"""A batch: the scripts that wait at a node for the same groups, run in order on one workspace.

They are committed together, so scripts of one node do not conflict with each other, however hot their key.
After a conflict with anybody else all are run again, now with their keys locked.  A script that is aborted
gets its error, and the others are run again without it.

Always true: no reply and no message of a script leaves before the commit, not even its error: it may have
read what was never so at one instant.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from redraft.accel.words import split_request
from redraft.acl.categories import find_row
from redraft.base.errors import CorruptionError
from redraft.base.limits import (
    SCRIPT_BATCH_BYTES,
    SCRIPT_BATCH_MS,
    SCRIPT_TRIES_MIN,
    TRANSACTION_REPLIES_BYTES_MAX,
)
from redraft.commands.errors import INTERNAL_ERROR, KEYS_KEPT_CHANGING, OVER_MEMORY, CommandError, error
from redraft.commands.group_transactions import CHANGED
from redraft.commands.stored_reads import ConflictError
from redraft.commands.table.command import Command
from redraft.scripting.interpreter import AbortError
from redraft.server.key_division import ClientCommand, words_of
from redraft.server.scripts.attempt import Attempt
from redraft.server.scripts.calls import Call, Caller, ScriptHost
from redraft.server.scripts.fiber import Fiber
from redraft.server.scripts.read_set import ReadSet
from redraft.server.scripts.running import RunningScript
from redraft.server.scripts.workspace import TOO_LARGE, AllKeysNeededError, Workspace

if TYPE_CHECKING:
    from redraft.server.divided_writes import Then, WatchedKey
    from redraft.server.scripts.runner import ScriptRunner

log = logging.getLogger("redraft.scripts")

Result = list[bytes] | bytes


class Job:
    """What is atomic for a client: one script, or a transaction with scripts."""

    __slots__ = ("caller", "commands", "keys", "then", "watched")

    def __init__(
        self,
        caller: Caller,
        commands: Sequence[Call | ClientCommand],
        then: Then,
        watched: Sequence[WatchedKey] = (),
    ) -> None:
        self.caller = caller
        self.commands = commands
        self.then = then
        self.watched = watched
        self.keys = [each.key for each in watched]
        """Those that are known beforehand."""
        for command in commands:
            self.keys += command.keys if isinstance(command, Call) else words_of(command.request)[2]


class Batch:
    """Runs in a fiber of its own."""

    _workspace: Workspace

    def __init__(self, runner: ScriptRunner, jobs: list[Job], done: Callable[[], None]) -> None:
        self._runner = runner
        self._node = runner.node
        self._jobs = jobs
        """Those that are not answered."""
        self._done = done
        self._fiber = Fiber(runner.node)
        self._failures: dict[int, bytes] = {}
        self._is_over_memory = runner.node.is_over_memory
        self._jobs_max = len(jobs)
        self._reset()

    def _reset(self) -> None:
        self._to_lock: dict[bytes, None] | None = {}
        """For the next attempt, in a fixed order; None: all keys."""
        self._conflicts = 0
        self._since_ms = self._node.request_clock_ms()
        self._seed = self._runner.new_seed()
        """The same in each attempt, so that random keys are those that were locked."""

    def begin(self) -> None:
        """Run until all jobs are answered."""
        self._fiber.start(self._run)

    def _run(self) -> None:
        calls = [command for job in self._jobs for command in job.commands if isinstance(command, Call)]
        self._runner.catalog.resolve(self._fiber, calls)
        while self._jobs:
            attempt = Attempt(self._node, self._fiber)
            try:
                self._try(attempt)
            except AllKeysNeededError:
                self._to_lock = None
            except ConflictError:
                self._conflict()
            except AbortError as failure:
                self._answer(0, [failure.reply] * len(self._jobs))
            attempt.release()
        del self._workspace

    def _try(self, attempt: Attempt) -> None:
        """Run the first jobs, or all, and commit them."""
        reads = ReadSet(self._node, self._fiber, attempt.slot_map, self._to_lock, self._failures)
        self._workspace = workspace = Workspace(
            reads, self._node.semantics, self._seed, self._node.config.entry_settings
        )
        if self._to_lock is None or self._to_lock:
            attempt.lock(self._to_lock)
            reads.slot_map = attempt.slot_map
        jobs = self._jobs[: self._jobs_max]
        reads.prefetch([key for job in jobs for key in job.keys])
        results: list[Result] = []
        end_ms = self._node.now_ms() + SCRIPT_BATCH_MS
        self._reply_bytes = 0
        for job in jobs:
            try:
                results.append(self._run_job(job))
            except AbortError as failure:
                self._answer(len(results), [failure.reply])
                return
            if workspace.size + self._reply_bytes > SCRIPT_BATCH_BYTES or self._node.now_ms() > end_ms:
                break
        self._commit(attempt, results)

    def _commit(self, attempt: Attempt, results: list[Result]) -> None:
        workspace = self._workspace
        try:
            attempt.commit(
                workspace, workspace.write_sets(), self._jobs[0].caller.author if len(results) == 1 else 0
            )
        except AbortError as failure:
            if failure.reply == TOO_LARGE and len(results) > 1:  # find out whose fault it is
                self._jobs_max = 1
                return
            results = [failure.reply] * len(results)
        else:
            self._runner.committed(workspace)
            for action in workspace.deferred:
                action()
        self._reset()
        self._answer(0, results)

    def _conflict(self) -> None:
        self._conflicts += 1
        self._runner.conflicts += 1
        if self._to_lock is not None:
            declared = [key for job in self._jobs for key in job.keys]
            self._to_lock |= dict.fromkeys(declared + self._workspace.reads.wanted)
        waited_ms = self._node.request_clock_ms() - self._since_ms
        if self._conflicts >= SCRIPT_TRIES_MIN and waited_ms > self._node.config.leader_wait_ms:
            self._answer(0, [error(KEYS_KEPT_CHANGING)] * len(self._jobs))

    def _answer(self, first: int, results: Sequence[Result]) -> None:
        jobs = self._jobs[first : first + len(results)]
        del self._jobs[first : first + len(results)]
        if not self._jobs:
            self._done()
        for job, result in zip(jobs, results, strict=True):
            job.then(result)

    # ---- one job ----

    def _run_job(self, job: Job) -> Result:
        for command in job.commands:
            if isinstance(command, Call) and command.is_unavailable:  # no transaction goes on without it
                return command.failure
        if self._is_over_memory and any(map(_may_grow, job.commands)):
            return error(OVER_MEMORY)
        if job.watched and self._workspace.has_changed(job.watched):
            return CHANGED
        try:
            return [self._run_command(job.caller, command) for command in job.commands]
        except (AbortError, ConflictError, AllKeysNeededError, MemoryError, CorruptionError, OSError):
            raise
        except Exception as bug:  # as in `redraft.commands.execute`: it must not stop the node
            log.exception("a script had an internal error:")
            raise AbortError(error(INTERNAL_ERROR)) from bug

    def _run_command(self, caller: Caller, command: Call | ClientCommand) -> bytes:
        if isinstance(command, Call):
            reply = command.failure or self._run_script(caller, command)
        else:
            words = split_request(command.request)
            reply = self._workspace.execute(_row_of(words), words, command.proto, in_script=False)
        self._reply_bytes += len(reply)
        if self._reply_bytes > TRANSACTION_REPLIES_BYTES_MAX:
            raise AbortError(TOO_LARGE)
        if self._fiber.should_pause:
            self._fiber.pause()
        return reply

    def _run_script(self, caller: Caller, call: Call) -> bytes:
        assert call.program is not None
        runner, workspace = self._runner, self._workspace
        interpreter = runner.interpreters.take(self._fiber)
        script = RunningScript(runner.long_scripts, self._fiber, call, workspace.reads)
        try:
            host = ScriptHost(self._node, workspace, caller, call, script.checkpoint, self._is_over_memory)
            return interpreter.run(call.program, call.request, call.proto, host, script.computes)
        except CommandError as refused:
            return refused.reply
        finally:
            script.end()
            runner.interpreters.give_back(interpreter)
            script.check_killed()  # also after its last wait, and in place of a conflict


def _may_grow(command: Call | ClientCommand) -> bool:
    return not isinstance(command, Call) and _row_of(split_request(command.request)).denied_on_oom


def _row_of(words: list[bytes]) -> Command:
    command = find_row(words)
    assert command is not None, "it was checked when it was queued"
    return command
