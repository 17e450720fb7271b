"""The entry point for scripts, which run in batches on a workspace (`redraft.transactions.jobs.batch`)."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from itertools import groupby
from operator import attrgetter
from typing import Final, cast

from redraft.accel.words import slots_of_keys
from redraft.base.denial import Denial
from redraft.base.limits import TRANSACTION_BYTES_MAX
from redraft.base.resp import error
from redraft.commands.reply import OK
from redraft.node.runtime.scheduler import sleep
from redraft.node.transport.node_messages import Stamp
from redraft.server.diagnostics.audit_log import AuditLog
from redraft.server.diagnostics.cross_slot import CrossSlotMeter
from redraft.server.scripts.calls import FUNCTION_CALLS, Answer, Call, Job, ScriptedExec
from redraft.server.scripts.catalog import Catalog
from redraft.server.scripts.delegated_calls import CountReceivers, ScriptCosts, received_jobs, to_send
from redraft.server.scripts.host import LongScripts, ScriptHost
from redraft.server.scripts.interpreter_pool import Interpreters
from redraft.storage.engine.overlay import WRITE_BYTES
from redraft.transactions.coordinator import Coordinator
from redraft.transactions.requests.delegation import Delegation, Effect, SentJob
from redraft.transactions.requests.outcomes import Executed, Outcome, reply_to_failed_exec
from redraft.transactions.workspace.workspace import Workspace

_MAY_WRITE: Final = attrgetter("may_write")
_FAILURE: Final = attrgetter("failure")
_DELEGATION: Final = attrgetter("delegation")
_THEN: Final = attrgetter("then")


class ScriptRunner:
    """Queues a node's scripts, and is their `redraft.transactions.jobs.job.JobKind`."""

    too_large = error(f"ERR A script may read and write {TRANSACTION_BYTES_MAX} bytes. Not executed")
    member_bytes = WRITE_BYTES
    may_publish = True

    def __init__(
        self,
        coordinator: Coordinator,
        cross_slot: CrossSlotMeter,
        busy_changed: Callable[[], None] = lambda: None,
        audit: AuditLog | None = None,
    ) -> None:
        self.audit = audit or AuditLog()
        self.node = node = coordinator.node
        self.interpreters = Interpreters(node)
        self.catalog = Catalog(node, self.interpreters)
        self.long_scripts = LongScripts(node, busy_changed)
        self.costs = ScriptCosts()
        self.large_keys: set[int] = set()
        """The checksums of the keys of recent `PlainCommands` that were too large."""
        self._cross_slot = cross_slot
        self.allows_debug = False
        """Whether scripts may call DEBUG."""
        self.conflicts = 0
        """The number of times that a batch of scripts was rerun because of a conflict."""
        self._queues = coordinator.new_job_queues(self)

    def submit(self, jobs: Sequence[Job], then: Answer, size: int = 0) -> None:
        """Run one client's jobs, whose requests have `size` bytes, in the order given."""
        for job in jobs:
            job.then = then
        self._queues.add(jobs, 1, size)

    def submit_each(self, jobs: Sequence[Job], then: Answer) -> None:
        """Run script jobs that each come from a different client, and so need no particular order."""
        for job in jobs:
            job.then = then
        self._queues.add_each(jobs)

    def receive(self, count_receivers: CountReceivers, delegation: Delegation) -> None:
        """Run the script jobs that another node has sent, unless they would wait behind a long script."""
        self._queues.receive(delegation, partial(self._admit, count_receivers, delegation))

    def _admit(self, count_receivers: CountReceivers, delegation: Delegation) -> None:
        jobs = received_jobs(delegation, count_receivers)
        calls = _calls_of(jobs)
        if self.long_scripts.running or not self.catalog.resolve_cached(calls) or any(map(_FAILURE, calls)):
            self.node.scheduler.spawn(self._admit_later, delegation, jobs, calls, may_write=True)
        else:
            self._queues.add(jobs, 0, delegation.size)

    def _admit_later(self, delegation: Delegation, jobs: list[Job], calls: list[Call]) -> None:
        def is_occupied() -> bool:
            return not all(each.awaits_other_nodes for each in self.long_scripts.running)

        self.catalog.resolve(calls)
        if is_occupied() and delegation.payload.contended:
            sleep()  # The script may only have waited for a core, and declined jobs would compete.
        if is_occupied() or any(map(_FAILURE, calls)):
            delegation.decline()
        else:
            self._queues.add(jobs, 0, delegation.size)

    # ---- for the batches ----

    def prepare(self, jobs: list[Job]) -> bool:
        self.catalog.resolve(calls := _calls_of(jobs))
        return any(map(_MAY_WRITE, calls)) or _have_plain_write(jobs)

    def seem_to_read(self, jobs: list[Job]) -> bool:
        return all(
            self.costs.is_short_reader(job)
            if isinstance(job, Call)
            else job.has_fallback and not job.has_write
            for job in jobs
        )

    def new_host(self, jobs: list[Job], workspace: Workspace, denial: Denial) -> ScriptHost:
        for job in jobs if self.audit.pending else ():
            # Discard the audit entries of an earlier attempt, which had no effect.
            self.audit.pending.pop(job.caller, None)
        host = ScriptHost(self.interpreters, self.long_scripts, workspace, denial, self._cross_slot)
        host.sampled = self._cross_slot.draw_among(jobs)
        host.script.must_be_short = any(map(_DELEGATION, jobs))
        if not (workspace.reads.views and workspace.reads.leads(workspace.reads.views)):
            host.costs = self.costs
        return host

    def deliver(self, jobs: list[Job], outcomes: Sequence[Outcome]) -> None:
        for job, outcome in zip(jobs, outcomes, strict=True) if self.audit.pending else ():
            reply = OK if isinstance(outcome, Executed) else reply_to_failed_exec(outcome, 2)
            self.audit.finish(job.caller, reply)
        end = 0
        for then, together in groupby(jobs, _THEN):
            own = list(together)
            end += len(own)
            then(own, outcomes[end - len(own) : end])

    def favors_leader(self, jobs: list[Job], is_contended: bool, has_conflicted: bool) -> bool:
        calls = _calls_of(jobs)
        if not calls:
            blocks = cast("list[ScriptedExec]", jobs)
            may_go = all(job.has_fallback or job.has_message for job in blocks)
            return may_go and any(job.has_write for job in blocks)
        node, slots = self.node, slots_of_keys(jobs[0].keys)
        has_replicas = set(map(node.group_of_slot.__getitem__, slots)) <= node.replicas.keys()
        return self.costs.favor_leader(
            calls, has_replicas=has_replicas, is_contended=is_contended, has_conflicted=has_conflicted
        )

    def prepare_to_send(self, jobs: list[Job]) -> bool:
        """Look up scripts here, where a SCRIPT FLUSH is known first, but functions where they run."""
        return self.catalog.resolve([call for call in _calls_of(jobs) if call.name not in FUNCTION_CALLS])

    def to_send(self, job: Job) -> SentJob | None:
        self.audit.pending.pop(job.caller, None)
        return to_send(job)

    def take_effect(self, job: Job, effect: Effect, stamp: Stamp | None) -> None:
        if effect.is_message:
            job.caller.publish(effect.words, stamp, effect.rank)
        else:
            job.caller.executed(effect.words, effect.database)


def _have_plain_write(jobs: Sequence[Job]) -> bool:
    return any(
        isinstance(job, ScriptedExec) and (job.has_fallback or job.has_message) and job.has_write
        for job in jobs
    )


def _calls_of(jobs: Sequence[Job]) -> list[Call]:
    if set(map(type, jobs)) == {Call}:  # The usual batch needs no Python code per job.
        return list(jobs)  # type: ignore[arg-type]
    return [call for job in jobs for call in ((job,) if isinstance(job, Call) else job.calls)]
