"""The entry point for scripts, which run in batches on a workspace (`redraft.transactions.optimistic`).

Scripts share a batch if their declared keys are in the same group, or in several that have the same quorums.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Hashable, Sequence
from itertools import groupby
from operator import attrgetter
from typing import Final

from redraft.accel.words import slots_of_keys
from redraft.base.limits import TRANSACTION_BYTES_MAX
from redraft.base.resp import error
from redraft.commands.reply import OK
from redraft.replica.state.stored_reads import ConflictError
from redraft.server.diagnostics.audit_log import AuditLog
from redraft.server.scripts.calls import FUNCTION_CALLS, Answer, Call, Job
from redraft.server.scripts.catalog import Catalog
from redraft.server.scripts.delegated_calls import CountReceivers, ScriptCosts, received_jobs, to_send
from redraft.server.scripts.host import LongScripts, ScriptHost
from redraft.server.scripts.interpreter_pool import Interpreters
from redraft.storage.engine.overlay import WRITE_BYTES
from redraft.transactions.batches import RunningBatch
from redraft.transactions.coordinator import Coordinator
from redraft.transactions.delegation import Delegation, Effect, SentJob
from redraft.transactions.optimistic import Batch
from redraft.transactions.outcomes import Executed, Outcome, reply_to_failed_exec
from redraft.transactions.workspace import Workspace

_MAY_WRITE: Final = attrgetter("may_write")
_FAILURE: Final = attrgetter("failure")
_THEN: Final = attrgetter("then")


class ScriptRunner:
    def __init__(
        self,
        coordinator: Coordinator,
        busy_changed: Callable[[], None] = lambda: None,
        audit: AuditLog | None = None,
    ) -> None:
        self.audit = audit or AuditLog()
        self.node = node = coordinator.node
        self.interpreters = Interpreters(node)
        self.catalog = Catalog(node, self.interpreters)
        self.long_scripts = LongScripts(node, busy_changed)
        self.costs = ScriptCosts()
        self._quorums_of = coordinator.quorums_of
        self.allows_debug = False
        """Whether scripts may call DEBUG."""
        self.conflicts = 0
        """The number of times that a batch of scripts was rerun because of a conflict."""
        self._batches = coordinator.new_batches(
            lambda jobs, running: _ScriptBatch(self, coordinator, jobs, running).run()
        )

    def submit(self, jobs: Sequence[Job], then: Answer) -> None:
        """Run one client's script jobs in the order given."""
        for job in jobs:
            job.then = then
        self._batches.add(self._queue_of([key for job in jobs for key in job.keys]), jobs)

    def submit_each(self, jobs: Sequence[Job], then: Answer) -> None:
        """Run script jobs that each come from a different client, and so need no particular order."""
        by_queue: defaultdict[Hashable, list[Job]] = defaultdict(list)
        for job in jobs:
            job.then = then
            by_queue[self._queue_of(job.keys)].append(job)
        for queue, own in by_queue.items():
            self._batches.add(queue, own, len(own))

    def receive(self, count_receivers: CountReceivers, delegation: Delegation) -> None:
        """Run the script jobs that another node has sent, unless they would wait behind a long script."""

        def admit() -> None:
            jobs = received_jobs(delegation, count_receivers)
            self.catalog.resolve(calls := _calls_of(jobs))
            if self.long_scripts.running or any(map(_FAILURE, calls)):
                delegation.decline()
            else:
                queue = self._queue_of([key for job in jobs for key in job.keys])
                self._batches.add(queue, jobs, 0, delegation.size)

        self.node.scheduler.spawn(admit, may_write=True)

    def _queue_of(self, keys: list[bytes]) -> Hashable:
        groups = frozenset(map(self.node.group_of_slot.__getitem__, slots_of_keys(keys)))
        return groups if len(groups) <= 1 else self._quorums_of(groups)


def _calls_of(jobs: Sequence[Job]) -> list[Call]:
    return [call for job in jobs for call in ((job,) if isinstance(job, Call) else job.calls)]


class _ScriptBatch(Batch):
    too_large = error(f"ERR A script may read and write {TRANSACTION_BYTES_MAX} bytes. Not executed")
    member_bytes = WRITE_BYTES
    _has_conflicted = False

    def __init__(
        self, runner: ScriptRunner, coordinator: Coordinator, jobs: list[Job], running: RunningBatch[Job]
    ) -> None:
        super().__init__(coordinator.steps, coordinator.count_workspace, jobs, running)
        self._runner = runner

    def _prepare_to_send(self) -> None:
        """Look up scripts here, where a SCRIPT FLUSH is known first, but functions where they run."""
        calls = _calls_of(self._jobs)
        self._runner.catalog.resolve([call for call in calls if call.name not in FUNCTION_CALLS])

    def _prepare(self, jobs: list[Job]) -> None:
        self._runner.catalog.resolve(calls := _calls_of(jobs))
        self.expects_writes |= any(map(_MAY_WRITE, calls))

    def _favors_leader(self, *, is_contended: bool) -> bool:
        return self._runner.costs.favor_leader(
            _calls_of(self._jobs), is_contended=is_contended, has_conflicted=self._has_conflicted
        )

    def _to_send(self, job: Job) -> SentJob | None:
        self._runner.audit.pending.pop(job.caller, None)
        return to_send(job)

    def _take_effect(self, effect: Effect) -> None:
        caller = self._jobs[effect.position].caller
        if effect.is_message:
            caller.publish(effect.words)
        else:
            caller.executed(effect.words, effect.database)

    def _new_host(self, workspace: Workspace) -> ScriptHost:
        for job in self._jobs if self._runner.audit.pending else ():
            # Discard the audit entries of an earlier attempt, which had no effect.
            self._runner.audit.pending.pop(job.caller, None)
        runner = self._runner
        host = ScriptHost(runner.interpreters, runner.long_scripts, workspace, self._denial)
        host.script.must_be_short = bool(self._delegations())
        if not (workspace.reads.views and self._leads(workspace.reads.views)):
            host.costs = runner.costs
        return host

    def _conflict(self, conflict: ConflictError, read: list[bytes]) -> None:
        self._runner.conflicts += 1
        self._has_conflicted = True
        super()._conflict(conflict, read)

    def _deliver(self, jobs: list[Job], outcomes: Sequence[Outcome]) -> None:
        for job, outcome in zip(jobs, outcomes, strict=True) if self._runner.audit.pending else ():
            reply = OK if isinstance(outcome, Executed) else reply_to_failed_exec(outcome, 2)
            self._runner.audit.finish(job.caller, reply)
        end = 0
        for then, together in groupby(jobs, _THEN):
            own = list(together)
            end += len(own)
            then(own, outcomes[end - len(own) : end])
