"""The entry point for scripts, which run in batches on a workspace (`redraft.transactions.optimistic`).

Scripts share a batch if their declared keys are in the same groups.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from itertools import groupby
from operator import attrgetter
from typing import Final

from redraft.accel.scan import key_slot
from redraft.base.limits import TRANSACTION_BYTES_MAX
from redraft.base.resp import error
from redraft.commands.reply import OK
from redraft.replica.state.stored_reads import ConflictError
from redraft.server.diagnostics.audit_log import AuditLog
from redraft.server.scripts.calls import Answer, Call, Job
from redraft.server.scripts.catalog import Catalog
from redraft.server.scripts.host import LongScripts, ScriptHost
from redraft.server.scripts.interpreter_pool import Interpreters
from redraft.storage.engine.overlay import WRITE_BYTES
from redraft.transactions.batches import RunningBatch
from redraft.transactions.coordinator import Coordinator
from redraft.transactions.optimistic import Batch
from redraft.transactions.outcomes import Executed, Outcome, reply_to_failed_exec
from redraft.transactions.workspace import Workspace

_MAY_WRITE: Final = attrgetter("may_write")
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
        self.allows_debug = False
        """Whether scripts may call DEBUG."""
        self.conflicts = 0
        """The number of times that a batch of scripts was rerun because of a conflict."""
        self._batches = coordinator.new_batches(
            lambda jobs, running: _ScriptBatch(self, coordinator, jobs, running).run()
        )

    def submit(self, jobs: Sequence[Job], then: Answer) -> None:
        """Run one client's script jobs in the order given."""
        slot_map = self.node.group_of_slot
        for job in jobs:
            job.then = then
        self._batches.add(frozenset([slot_map[key_slot(key)] for job in jobs for key in job.keys]), jobs)

    def submit_each(self, jobs: Sequence[Job], then: Answer) -> None:
        """Run script jobs that each come from a different client, and so need no particular order."""
        group_of = self.node.group_of_slot.__getitem__
        by_groups: defaultdict[frozenset[int], list[Job]] = defaultdict(list)
        for job in jobs:
            job.then = then
            by_groups[frozenset(map(group_of, map(key_slot, job.keys)))].append(job)
        for groups, own in by_groups.items():
            self._batches.add(groups, own, len(own))


class _ScriptBatch(Batch):
    too_large = error(f"ERR A script may read and write {TRANSACTION_BYTES_MAX} bytes. Not executed")
    member_bytes = WRITE_BYTES

    def __init__(
        self, runner: ScriptRunner, coordinator: Coordinator, jobs: list[Job], running: RunningBatch[Job]
    ) -> None:
        super().__init__(coordinator.steps, coordinator.count_workspace, jobs, running)
        self._runner = runner

    def _prepare(self) -> None:
        calls = [call for job in self._jobs for call in ((job,) if isinstance(job, Call) else job.calls)]
        self._runner.catalog.resolve(calls)
        self.expects_writes = any(map(_MAY_WRITE, calls))

    def _new_host(self, workspace: Workspace) -> ScriptHost:
        for job in self._jobs if self._runner.audit.pending else ():
            # Discard the audit entries of an earlier attempt, which had no effect.
            self._runner.audit.pending.pop(job.caller, None)
        return ScriptHost(
            self._runner.interpreters, self._runner.long_scripts, workspace, self._is_over_memory
        )

    def _conflict(self, conflict: ConflictError) -> None:
        self._runner.conflicts += 1
        super()._conflict(conflict)

    def _deliver(self, jobs: list[Job], outcomes: Sequence[Outcome]) -> None:
        for job, outcome in zip(jobs, outcomes, strict=True) if self._runner.audit.pending else ():
            reply = OK if isinstance(outcome, Executed) else reply_to_failed_exec(outcome, 2)
            self._runner.audit.finish(job.caller, reply)
        end = 0
        for then, together in groupby(jobs, _THEN):
            own = list(together)
            end += len(own)
            then(own, outcomes[end - len(own) : end])
