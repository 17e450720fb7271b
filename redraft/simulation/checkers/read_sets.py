"""Checks that an optimistic attempt fails if a key that it has read changed before it began to commit.

Clients notice a missed conflict only if the stale value also contradicts something else that they have seen.
The one exception is a read of a single group after a linearizable read, which shows that earlier instant.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager

from redraft.accel.scan import key_slot
from redraft.replica.apply import Applier
from redraft.simulation.world.first_applies import FirstApplies
from redraft.simulation.world.patching import wrapped
from redraft.simulation.world.violations import Checker
from redraft.transactions.jobs.attempt import Attempt
from redraft.transactions.workspace.read_set import ReadSet
from redraft.transactions.workspace.workspace import Workspace


class ReadSets:
    def __init__(self, applies: FirstApplies) -> None:
        self._newest: dict[int, Applier] = {}
        applies.observers.append(self._newest.__setitem__)

    def watching(self) -> AbstractContextManager[None]:
        return wrapped(Attempt, commit=self._commit)

    def _commit(
        self, commit: Callable[..., None], attempt: Attempt, workspace: Workspace, *rest: object
    ) -> None:
        reads = workspace.reads
        views = [view for view in reads.views.values() if view.records]
        changed = self._changed_keys(reads)
        if changed and len(views) == 1 and views[0].taken_ms is None and not workspace.engine.written():
            changed = []
        commit(attempt, workspace, *rest)
        Checker.SERIALIZABILITY.require(not changed, f"an attempt has missed changes of {changed}")

    def _changed_keys(self, reads: ReadSet) -> list[bytes]:
        return [
            key
            for group, view in reads.views.items()
            for key in reads.unlocked(view.records)
            if group in self._newest
            # A state that has forgotten its older writes takes all keys of their slots for changed.
            and self._newest[group].keyspace.recent_writes.forgotten_index <= view.index
            and self._newest[group].keyspace.has_changed(key_slot(key), key, view.index)
        ]
