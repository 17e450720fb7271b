"""Shows checkers each group's state after each entry, at the replica that is the first to apply it."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager

from redraft.raft.entry import Entry
from redraft.replica.apply import Applier
from redraft.replica.crash_guard import UNGUARDED
from redraft.simulation.world.patching import wrapped
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.topology.state import TOPOLOGY_GROUP


class FirstApplies:
    def __init__(self) -> None:
        self.observers: list[Callable[[int, Applier], None]] = []
        """Callbacks that receive a group and its state after a new entry."""
        self.kind = 0
        """The kind of that entry."""
        self._indexes: dict[int, int] = {}
        self._applier: Applier | None = None

    def group_of(self, keyspace: Keyspace) -> int:
        """Return the group if `keyspace` is applying a new entry, or else 0."""
        applier = self._applier
        return applier.guard.group if applier is not None and applier.keyspace is keyspace else 0

    def watching(self) -> AbstractContextManager[None]:
        return wrapped(Applier, apply_entries=self._apply)

    def _apply(self, apply: Callable[..., object], applier: Applier, entries: Iterable[Entry]) -> object:
        if applier.guard is UNGUARDED or applier.guard.group == TOPOLOGY_GROUP:
            return apply(applier, entries)
        results = apply(applier, self._watched(applier, entries))
        self._report(applier)  # The applier may have stopped before the end.
        return results

    def _watched(self, applier: Applier, entries: Iterable[Entry]) -> Iterator[Entry]:
        for entry in entries:
            self._applier = applier if entry.index > self._indexes.get(applier.guard.group, 0) else None
            self.kind = entry.kind
            yield entry
            self._report(applier)

    def _report(self, applier: Applier) -> None:
        group, is_new, self._applier = applier.guard.group, self._applier is applier, None
        if is_new:
            self._indexes[group] = applier.applied_index
            for observe in self.observers:
                observe(group, applier)
