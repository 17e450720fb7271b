"""Shows checkers each group's state after each entry, at the replica that is the first to apply it."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager

from redraft.raft.entry import Entry
from redraft.replica.apply import Applier, BatchResult
from redraft.replica.crash_guard import UNGUARDED
from redraft.simulation.world.patching import replaced
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.topology.state import TOPOLOGY_GROUP


class FirstApplies:
    def __init__(self, is_watched: Callable[[], bool] = lambda: True) -> None:
        """Watch the entries applied while `is_watched` says so.  A scenario may run other clusters."""
        self._is_watched = is_watched
        self.observers: list[Callable[[int, Applier], None]] = []
        """Callbacks that receive a group and its state after a new entry."""
        self._indexes: dict[int, int] = {}
        self._applier: Applier | None = None

    def group_of(self, keyspace: Keyspace) -> int:
        """Return the group if `keyspace` is applying a new entry, or else 0."""
        applier = self._applier
        return applier.guard.group if applier is not None and applier.keyspace is keyspace else 0

    @contextmanager
    def watching(self) -> Iterator[None]:
        original = Applier.apply_entries

        def apply_entries(applier: Applier, entries: Iterable[Entry]) -> list[BatchResult]:
            if applier.guard is UNGUARDED or applier.guard.group == TOPOLOGY_GROUP or not self._is_watched():
                return original(applier, entries)
            results = original(applier, self._watched(applier, entries))
            self._report(applier)  # The applier may have stopped before the end.
            return results

        with replaced(Applier, apply_entries=apply_entries):
            yield

    def _watched(self, applier: Applier, entries: Iterable[Entry]) -> Iterator[Entry]:
        for entry in entries:
            self._applier = applier if entry.index > self._indexes.get(applier.guard.group, 0) else None
            yield entry
            self._report(applier)

    def _report(self, applier: Applier) -> None:
        group, is_new, self._applier = applier.guard.group, self._applier is applier, None
        if is_new:
            self._indexes[group] = applier.applied_index
            for observe in self.observers:
                observe(group, applier)
