"""Runs script calls one after another on a workspace, and checks the commands that they issue.

A long-running script yields to the node from time to time, can be killed, and eventually makes the node
answer other clients with -BUSY.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache, partial
from math import inf
from typing import Final

from redraft.base.databases import MARK
from redraft.base.denial import NO_DISK_ROOM, Denial, denies_all
from redraft.base.limits import AUDIT_ENTRY_BYTES, SCRIPT_BATCH_BYTES, SCRIPT_SLICE_MS
from redraft.base.resp import CommandError, error
from redraft.commands.command import Command, CommandKind
from redraft.commands.errors import DISKS_WITHOUT_ROOM, FULL_INDEXES, READ_ONLY, denied
from redraft.commands.generic.database_commands import flushes_database_0
from redraft.commands.reply import OK, ONE, ZERO, bulk_array
from redraft.commands.table import version_gate
from redraft.commands.table.all_commands import COMMANDS, COMMANDS_BY_NAME, ROWS, find_row
from redraft.commands.table.unsupported import with_reason
from redraft.node.node_api import NodeApi
from redraft.node.runtime.overload import STARVED_SLOWDOWN
from redraft.node.runtime.scheduler import current_task, pause_if_due
from redraft.server.diagnostics.cross_slot import CrossSlotMeter
from redraft.server.protocol.selected_database import ALWAYS_REWRITTEN, stored_words
from redraft.server.scripts.calls import FIRST_KEY, READ_ONLY_CALLS, Call, Caller, Job
from redraft.server.scripts.delegated_calls import ScriptCosts
from redraft.server.scripts.interpreter_pool import Interpreters
from redraft.transactions.commit.lock_waits import LOCK_WAIT_MS_MAX
from redraft.transactions.jobs.job import UNWANTED, Host
from redraft.transactions.requests.delegation import DeclinedError
from redraft.transactions.requests.outcomes import AbortError, Executed, Failed, Outcome
from redraft.transactions.requests.plan import ClientCommand
from redraft.transactions.scripting.interpreter import Interpreter
from redraft.transactions.scripting.programs import ALLOW_OOM, NO_CLUSTER, NO_WRITES
from redraft.transactions.workspace.guesses import GuessingReads
from redraft.transactions.workspace.workspace import Unchecked, Workspace, unchecked

_PUBLISHING: Final = frozenset(row.name for row in COMMANDS if row.channels and row.may_replicate)
_ALLOWED: Final = frozenset(
    name
    for name, row in ROWS.items()
    if "noscript" not in row.flags and (row.kind is not CommandKind.LOCAL or row.in_scripts)
)
"""The commands that scripts may call.

A script may be rerun, so node-local commands are included only if they have no immediate side effects.
"""
REJECTED: Final = None

_Rules = tuple[dict[bytes, Command], Unchecked]
_CHECKED: Final[_Rules] = {}, unchecked(())


@cache
def _plain(version: int, may_write: bool) -> _Rules:
    """Return the commands that an unrestricted script may run without checks, for Python and for C.

    The table for C may include commands with options newer than `version`, because C leaves those options to
    Python.
    """
    rows = [
        row
        for row in COMMANDS
        if row.name in _ALLOWED - ALWAYS_REWRITTEN
        and (row.kind is CommandKind.READ or (may_write and row.kind is CommandKind.WRITE))
        and row.semantics <= version
        and not row.subcommands
    ]
    known = (row for row in rows if row.newer_options is None or row.newer_options.semantics <= version)
    return {row.name: row for row in known}, unchecked(rows)


class ScriptHost(Host[Job]):
    """Implements `redraft.transactions.scripting.interpreter.Host`.

    It holds an interpreter until `close`.
    """

    # These attributes describe the call that is currently running.
    _caller: Caller
    _is_delegated: bool
    _database: int
    _deny_oom: Denial
    _may_write: bool
    _time: bytes
    _unchecked: dict[bytes, Command]
    """The commands that the running script may execute in Python without any checks."""
    _in_c: Unchecked
    """The commands that the running script may execute in C, subject only to its user's permissions."""

    def __init__(
        self,
        interpreters: Interpreters,
        long_scripts: LongScripts,
        workspace: Workspace,
        denial: Denial,
        cross_slot: CrossSlotMeter,
    ) -> None:
        super().__init__(workspace, denial)
        self._cross_slot = cross_slot
        self.sampled: dict[Job, float] = {}
        """Maps the jobs whose keys go to the meter to their weights."""
        self._node = long_scripts.node
        self._semantics = self._node.semantics
        self._is_overdrawn = denial == NO_DISK_ROOM and (
            self._node.health.room.is_overdrawn or not self._node.may_rewrite
        )
        """Whether even a script that has begun to write may not add data, as it would use up the reserve."""
        self._interpreters = interpreters
        self._interpreter: Interpreter | None = None
        self.script = RunningScript(long_scripts, workspace.reads)
        self._notes: list[tuple[Call, float, bool, bool]] = []
        self.trace = workspace.reads.trace
        self._misled: dict[bytes, bytes] = {}
        """The libraries whose variables may hold a guess."""
        self.costs: ScriptCosts | None = None
        """Where to note what the calls cost, or None if no other node could run them."""

    @property
    def call(self) -> Callable[[int, list[bytes]], bytes]:
        """The function behind `redis.call`."""
        return self._workspace.shortcut(self._call)

    def run(self, job: Job, now_ms: float) -> Outcome:
        """Run a script call or a transaction, and return the outcome that holds if the workspace commits."""
        if job.is_withdrawn:
            return UNWANTED
        if job in self.sampled and (isinstance(job, Call) or job.calls):
            return self._run_sampled(job, now_ms, self.sampled.pop(job))
        self._is_delegated = job.delegation is not None
        if isinstance(job, Call):
            executed = Executed([self._counted(job.failure or self.run_call(job, now_ms))])
            if job.has_flushed:
                self._drop_indexes_later(job, executed, 0)
            return executed
        for call in job.calls:
            if call.is_unavailable:  # A transaction must not run without a script that couldn't be fetched.
                return Failed(call.failure)
        self._caller = job.caller
        run = self._run_plain if job.has_fallback else self._run_queued
        outcome = self._run_commands(run, job.commands, job.watched)
        if job.calls and job.drops_indexes and isinstance(outcome, Executed):
            for at, command in enumerate(job.commands):
                if isinstance(command, Call) and command.has_flushed:
                    self._drop_indexes_later(command, outcome, at)
        return outcome

    def _drop_indexes_later(self, call: Call, outcome: Executed, at: int) -> None:
        """Follow up a call's flush after the commit.  A failure replaces the call's reply, which is `at`."""

        def drop() -> None:
            if (reply := call.caller.drop_indexes()) != OK:
                outcome.replies[at] = reply

        self._workspace.after_commit(drop, 0)

    def _run_sampled(self, job: Job, now_ms: float, weight: float) -> Outcome:
        workspace = self._workspace
        uses, writes = dict(workspace.usage.uses), workspace.count_writes()
        outcome = self.run(job, now_ms)
        keys = job.keys + [key for key, count in workspace.usage.uses.items() if count != uses.get(key)]
        name, queued = (job.name, ()) if isinstance(job, Call) else (b"multi", job.commands)
        is_write = workspace.count_writes() > writes or any(
            isinstance(each, ClientCommand) and each.row.kind is CommandKind.WRITE for each in queued
        )
        commands = weight * (1 + len(queued))
        workspace.deferred.append(partial(self._cross_slot.add, name, keys, commands, is_write=is_write))
        return outcome

    def _run_queued(self, command: Call | ClientCommand) -> bytes:
        if isinstance(command, Call):
            return command.failure or self.run_call(command, self._node.now_ms())
        if command.row.channels:
            return self._publish(command.words, command.proto)
        if command.row.name == b"time":
            return self._read_time()
        self._count_uses(command.row.resolve(command.words), command.words)
        return self._run_command(command)

    def _run_plain(self, command: Call | ClientCommand) -> bytes:
        """Run a command whose connection has already counted its keys as used."""
        assert isinstance(command, ClientCommand)
        if command.row.channels:
            return self._publish(command.words, command.proto)
        return self._workspace.execute_small(command)

    def _publish(self, words: list[bytes], proto: int) -> bytes:
        messages, publish = self._workspace.messages, self._caller.publish
        rank = messages.count = messages.count + 1
        messages.topics[words[0].lower() == b"spublish", words[1]] = None
        self._after_commit(lambda: publish(words, messages.stamp, rank), words)
        return self._caller.execute_local(words, proto)

    def _count_uses(self, command: Command, words: list[bytes]) -> None:
        if command.always_touches or not (command.no_touch or self._caller.no_touch):
            uses = self._workspace.usage.uses
            for at in command.key_positions(words):
                uses[words[at]] += 1

    def run_call(self, call: Call, now_ms: float) -> bytes:
        """Run a call whose program has been resolved, and return its reply.  Workspace errors propagate."""
        interpreter, script, program = self._interpreter, self.script, call.program
        assert program is not None
        if interpreter is None:
            interpreter = self._interpreter = self._interpreters.take()
            interpreter.serve(self, script.computes)
            now_ms = self._node.now_ms()
        script.begin(call, now_ms)
        reads, costs = self._workspace.reads, None if self._is_delegated else self.costs
        written, fetches = self._workspace.engine.written_bytes if costs else 0, reads.fetches
        try:
            self._set_rules(call, program.flags)
            return interpreter.run(
                program, call.words[FIRST_KEY:], len(call.keys), call.proto, len(call.request)
            )
        except CommandError as refused:
            return refused.reply
        finally:
            if reads.has_guessed and program.function is not None:
                self._misled[program.sha] = program.source
            if costs:
                has_written = self._workspace.engine.written_bytes != written
                has_fetched = reads.has_guessed or reads.fetches != fetches
                self._notes.append((call, script.cost_ms, has_written, has_fetched))
            if not interpreter.is_reusable:
                self._give_back()
            if script.is_long:
                script.end()
                # A kill also counts after the script's last wait, and it overrides a conflict.
                script.check_killed()

    def discard(self) -> None:
        self._notes.clear()
        self._forget_guesses()

    def _forget_guesses(self) -> None:
        if self._interpreter is not None:
            self._interpreter.reload_libraries(self._misled, pause_if_due)

    def close(self) -> None:
        """Note the calls' costs, and return the interpreter to the pool."""
        if self.script.is_killed:  # Its guesses were not verified.
            self._forget_guesses()
        if self.costs:
            for call, cost_ms, has_written, has_fetched in self._notes:
                self.costs.note(call, cost_ms, has_written=has_written, has_fetched=has_fetched)
        self._give_back()

    def _give_back(self) -> None:
        if self._interpreter is not None:
            self._interpreters.give_back(self._interpreter)
            self._interpreter = None

    def _set_rules(self, call: Call, flags: tuple[bytes, ...] | None) -> None:
        """Determine what a call may do.  Raises CommandError if its script's flags forbid the call."""
        self._caller = caller = call.caller
        self._database, self._time, call.has_flushed = call.database, b"", False
        self._deny_oom, self._may_write = self._denial, call.name not in READ_ONLY_CALLS
        if flags is not None:
            if NO_CLUSTER in flags and caller.is_on_cluster_port:
                raise CommandError("ERR Can not run script on cluster, 'no-cluster' flag is set.")
            if NO_WRITES not in flags and call.is_read_only:
                raise CommandError("ERR Can not execute a script with write flag using *_ro command.")
            self._deny_oom = ALLOW_OOM not in flags and self._deny_oom
            self._may_write &= NO_WRITES not in flags
            if self._may_write and denies_all(self._deny_oom):
                raise CommandError(denied(self._deny_oom))
        is_checked = caller.is_checked or self._deny_oom or self._is_overdrawn
        plain, self._in_c = _CHECKED if is_checked else _plain(self._semantics, self._may_write)
        self._unchecked = plain if caller.permits is None else {}
        self._workspace.allow(self._in_c, caller.permits and caller.permits(call.database), self._database)

    # ---- what a script calls ----

    def _call(self, proto: int, words: list[bytes]) -> bytes:
        """Check and execute a `redis.call` that the workspace's native shortcut has declined."""
        command = self._unchecked.get(words[0].lower())
        self.script.checkpoint()
        if command is None or not command.accepts(len(words)):
            command = find_row(words)
            if command is None:
                return error(with_reason(b"ERR Unknown Redis command called from script", words[0]))
            if complaint := self._objection(command, words):
                self._workspace.calls[command.name, REJECTED] += 1
                return self._audited(words, error(complaint)) if command.audit else error(complaint)
            if self._caller.is_observed:
                self._observe(command, words)
        try:
            reply = self._execute(command, words, proto)
        except AbortError as failure:
            if command.audit:
                self._audited(words, failure.reply)
            raise
        self._workspace.calls[command.name, reply.startswith(b"-")] += 1
        return self._audited(words, reply) if command.audit else reply

    def _audited(self, words: list[bytes], reply: bytes) -> bytes:
        self.script.must_stay = True
        if self._caller.audit(words, self._database, reply):
            # The empty callback only accounts for the audit entry's memory.
            self._workspace.after_commit(lambda: None, AUDIT_ENTRY_BYTES)
        return reply

    def _execute(self, command: Command, words: list[bytes], proto: int) -> bytes:
        if command.kind is CommandKind.WRITE and denies_all(self._deny_oom):
            self._deny_oom = False  # As in Redis, a script that has begun to write may finish.
        try:
            if command.name == b"select":
                self._database = self._caller.databases.select(words[1])
                permits = self._caller.permits
                self._workspace.allow(self._in_c, permits and permits(self._database), self._database)
                return OK
            if self._database or command.name in ALWAYS_REWRITTEN or MARK in b"".join(words):
                words = stored_words(command, words, self._database, self._caller.databases)
                command = find_row(words) or command
        except CommandError as refused:
            return refused.reply
        if command.kind is not CommandKind.LOCAL:
            self._count_uses(command, words)
            reply = self._workspace.execute(command, words, proto, in_script=True)
            if command.all_groups and reply == OK and flushes_database_0(command, words):
                if self._is_delegated:
                    raise DeclinedError
                self.script.call.has_flushed = self.script.must_stay = True
            return reply
        if command.name == b"time":
            self._time = self._time or self._read_time()
            return self._time
        if command.name in _PUBLISHING:
            return self._publish(words, proto)
        self.script.must_stay = True
        return self._caller.execute_local(words, proto)

    def _read_time(self) -> bytes:
        microseconds = int(self._workspace.reads.wall_ms() * 1000)
        return bulk_array([b"%d" % part for part in divmod(microseconds, 1_000_000)])

    def _observe(self, command: Command, words: list[bytes]) -> None:
        """Arrange to report a script's command to MONITOR and CLIENT TRACKING after the commit.

        MONITOR must not make a long script fail, so it misses commands once the workspace is half full.
        """
        is_tracked = self._caller.author and command.key_specs
        if is_tracked or self._workspace.size < SCRIPT_BATCH_BYTES // 2:
            executed = partial(self._caller.executed, words, self._database)
            self._after_commit(executed, words)

    def _after_commit(self, effect: Callable[[], None], words: list[bytes]) -> None:
        if self._is_delegated:  # The caller only collects the effect, which is committed with the results.
            effect()
        self._workspace.after_commit((lambda: None) if self._is_delegated else effect, sum(map(len, words)))

    def _objection(self, command: Command, words: list[bytes]) -> bytes | str | None:
        name = command.name
        if not command.accepts(len(words)):
            return "ERR Wrong number of args calling Redis command from script"
        if name not in _ALLOWED and not (name == b"debug" and self._caller.may_debug):
            return "ERR This Redis command is not allowed from script"
        if denial := self._caller.denial(words, self._database, record=self._is_delegated):
            self.trace(partial(self._caller.denial, words, self._database, record=True), sum(map(len, words)))
            self.script.must_stay = True
            return denial
        if not self._may_write and (command.kind is CommandKind.WRITE or name in _PUBLISHING):
            return "ERR Write commands are not allowed from read-only scripts."
        if command.kind is CommandKind.WRITE and self._caller.is_read_only:
            return READ_ONLY
        if self._deny_oom and command.is_denied(self._deny_oom, words):
            if denies_all(self._deny_oom):
                return denied(self._deny_oom)
            if not self._database:  # Full indexes can refuse any write, so the earlier ones are discarded.
                raise AbortError(error(FULL_INDEXES))
        if self._is_overdrawn and (
            command.denied_on_oom or (command.rewrites and not self._node.may_rewrite)
        ):
            raise AbortError(error(DISKS_WITHOUT_ROOM))
        return version_gate.refusal(COMMANDS_BY_NAME[words[0].lower()], words, self._node.semantics)

    def seed(self) -> int:
        """Return a 32-bit seed for the script's random number generator."""
        return self._workspace.random.below(1 << 32)

    def is_allowed(self, words: list[bytes]) -> bytes:
        """Return the reply to `redis.acl_check_cmd`."""
        command = find_row(words)
        if command is None:
            return error("ERR Invalid command passed to redis.acl_check_cmd()")
        if not command.accepts(len(words)):
            return error("ERR Wrong number of args for redis.acl_check_cmd()")
        return ZERO if self._caller.denial(words, self._database, record=False) else ONE


class LongScripts:
    """The node's scripts that have been running for longer than SCRIPT_SLICE_MS, oldest first."""

    def __init__(self, node: NodeApi, busy_changed: Callable[[], None]) -> None:
        self.node = node
        self.running: list[RunningScript] = []
        self.is_busy = False
        """Whether any script has been running for longer than `busy_reply_threshold`."""
        self._busy_changed = busy_changed

    def refresh(self) -> None:
        """Recompute whether a script makes the node busy, and call `busy_changed` if that has changed."""
        is_busy = (
            bool(self.running) and 0 < self.node.config.busy_reply_threshold < self.running[0].duration_ms
        )
        if is_busy != self.is_busy:
            self.is_busy = is_busy
            self._busy_changed()

    def busy_error(self) -> CommandError:
        """Return the BUSY error that other clients get while a long script runs."""
        kind = self.running[0].kind
        return CommandError(f"BUSY Redis is busy running a script. You can only call {kind} KILL.")

    def kill(self, kind: str) -> None:
        """Kill the oldest long-running SCRIPT or FUNCTION.  Raises CommandError if there is none."""
        script = next((each for each in self.running if each.kind == kind), None)
        if script is None:
            raise (
                self.busy_error()
                if self.is_busy
                else CommandError("NOTBUSY No scripts in execution right now.")
            )
        script.is_killed = True
        script.end()


class RunningScript:
    """Times the script that a batch is currently running, so that it can yield and be killed."""

    def __init__(self, long_scripts: LongScripts, reads: GuessingReads) -> None:
        self._long = long_scripts
        self._now_ms = long_scripts.node.now_ms
        self._task = current_task()
        self._reads = reads
        self.must_be_short = False
        """Whether the batch has jobs of other nodes, which must neither be slow nor wait for a slow job."""
        self.is_killed = False
        """Whether the script was killed.

        It is never reset, because no other call follows on the workspace.
        """

    def begin(self, call: Call, now_ms: float) -> None:
        """Start timing the batch's next call."""
        self.call = call
        self._since_ms = now_ms
        self._validate_ms: float = SCRIPT_SLICE_MS
        self.must_stay = False
        """Whether a leader would decline the call."""
        self.is_long = False
        """Whether the call was ever registered in `LongScripts`, in which case `end` must be called."""

    @property
    def kind(self) -> str:
        """SCRIPT or FUNCTION: the command whose KILL subcommand stops this call."""
        return "FUNCTION" if self.call.is_function else "SCRIPT"

    @property
    def awaits_other_nodes(self) -> bool:
        """Whether the call waits for an answer, and has used only groups that this node doesn't host."""
        return self._task.event is not None and self._long.node.replicas.keys().isdisjoint(self._reads.views)

    @property
    def duration_ms(self) -> float:
        return self._now_ms() - self._since_ms

    @property
    def cost_ms(self) -> float:
        """The time for which the call has computed since it last waited, or infinity if it must stay."""
        resumed_ms = self._task.slice_end_ms - SCRIPT_SLICE_MS
        passed_ms = self._now_ms() - max(self._since_ms, resumed_ms)
        return inf if self.must_stay else passed_ms / self._long.node.overload.slowdown

    def mark_slow(self) -> None:
        """Mark the call as too slow for a leader to run for others.  May raise DeclinedError."""
        self.must_stay = True
        if self.must_be_short:
            raise DeclinedError

    def computes(self) -> None:
        """Yield from a script that is only computing, if its time slice has ended.

        Real CPU time triggers this hook, but only the node's clock decides, which keeps simulations
        deterministic.
        """
        if self._now_ms() > self._task.slice_end_ms:
            self.checkpoint()

    def checkpoint(self) -> None:
        """Yield to the node if the time slice has ended, and periodically validate a long script's reads.

        Raises AbortError if the script was killed.  Errors from the `ReadSet` propagate.
        """
        slowdown = self._long.node.overload.slowdown
        duration_ms = self._now_ms() - self._since_ms
        if duration_ms <= SCRIPT_SLICE_MS * min(slowdown, STARVED_SLOWDOWN) and not self.is_long:
            return  # Only a long script can have been killed.
        is_slow = self.cost_ms > SCRIPT_SLICE_MS or duration_ms > LOCK_WAIT_MS_MAX * slowdown
        if self.must_be_short and not is_slow:
            return  # Yielding would end the batch's barrier.
        if self._reads.may_settle_later and not self.must_be_short:
            self._long.refresh()
            pause_if_due()
            self.check_killed()
            return
        if self._reads.is_guessing:  # The script may be looping only because of a wrong guess.
            self._reads.settle()
        if is_slow:
            self.mark_slow()
        if not self.is_killed:
            if not self.is_long:
                self.is_long = True
                self._long.running.append(self)
            self._long.refresh()
        pause_if_due()
        if duration_ms > self._validate_ms and not self.is_killed:
            # The script may be looping only because it read two groups at different times.
            self._validate_ms = 2 * duration_ms
            self._reads.validate()
        self.check_killed()
        self._reads.resume_in_loop()

    def check_killed(self) -> None:
        """Raise AbortError if the script was killed."""
        if self.is_killed:
            self._reads.drop_guesses()
            raise AbortError(error(f"ERR Script killed by user with {self.kind} KILL. Not executed"))

    def end(self) -> None:
        """Remove the script from the node's list of long-running scripts."""
        if self in self._long.running:
            self._long.running.remove(self)
            self._long.refresh()
