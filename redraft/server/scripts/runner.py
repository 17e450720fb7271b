"""Where the scripts of a node begin: they run in batches on a workspace (`redraft.transactions.optimistic`).

Scripts share a batch if their declared keys are in the same groups.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from itertools import groupby
from operator import attrgetter
from typing import TYPE_CHECKING, Final

from redraft.accel.scan import key_slot
from redraft.base.limits import TRANSACTION_BYTES_MAX
from redraft.base.resp import error
from redraft.server.scripts.calls import Answer, Call, Job
from redraft.server.scripts.catalog import Catalog
from redraft.server.scripts.host import ScriptHost
from redraft.server.scripts.interpreter_pool import Interpreters
from redraft.server.scripts.running import LongScripts
from redraft.storage.engine.overlay import WRITE_BYTES
from redraft.transactions.optimistic import Batch

if TYPE_CHECKING:
    from redraft.transactions.batches import RunningBatch
    from redraft.transactions.coordinator import Coordinator
    from redraft.transactions.outcomes import Outcome

_THEN: Final = attrgetter("then")


class ScriptRunner:
    """Runs the scripts of a node's clients."""

    def __init__(self, coordinator: Coordinator, busy_changed: Callable[[], None] = lambda: None) -> None:
        self.node = node = coordinator.node
        self.interpreters = Interpreters(node)
        self.catalog = Catalog(node, self.interpreters)
        self.long_scripts = LongScripts(node, busy_changed)
        self.allows_debug = False
        """Whether scripts may call DEBUG."""
        self.conflicts = 0
        """How often a batch had to be run again."""
        self._batches = coordinator.new_batches(self._run)

    def submit(self, jobs: Sequence[Job], then: Answer) -> None:
        """Run the jobs of one client in this order."""
        slot_map = self.node.group_of_slot
        for job in jobs:
            job.then = then
        self._batches.add(frozenset([slot_map[key_slot(key)] for job in jobs for key in job.keys]), jobs)

    def submit_each(self, jobs: Sequence[Job], then: Answer) -> None:
        """Run jobs of which each has another client."""
        group_of = self.node.group_of_slot.__getitem__
        by_groups: defaultdict[frozenset[int], list[Job]] = defaultdict(list)
        for job in jobs:
            job.then = then
            by_groups[frozenset(map(group_of, map(key_slot, job.keys)))].append(job)
        for groups, own in by_groups.items():
            self._batches.add(groups, own, len(own))

    def _run(self, coordinator: Coordinator, jobs: list[Job], done: RunningBatch[Job]) -> None:
        batch = _ScriptBatch(coordinator, jobs, done)
        batch.runner = self
        batch.run()


class _ScriptBatch(Batch[Job]):
    too_large = error(f"ERR A script may read and write {TRANSACTION_BYTES_MAX} bytes. Not executed")
    member_bytes = WRITE_BYTES
    runner: ScriptRunner

    def _prepare(self) -> None:
        calls = [call for job in self._jobs for call in ((job,) if isinstance(job, Call) else job.calls)]
        self.runner.catalog.resolve(calls)
        self.expects_writes = any(call.may_write for call in calls)

    def _new_host(self) -> ScriptHost:
        return ScriptHost(self.runner, self._workspace, self._is_over_memory)

    def _deliver(self, jobs: list[Job], outcomes: Sequence[Outcome]) -> None:
        self.runner.conflicts += self.conflicts
        self.conflicts = end = 0
        for then, together in groupby(jobs, _THEN):
            own = list(together)
            end += len(own)
            then(own, outcomes[end - len(own) : end])
