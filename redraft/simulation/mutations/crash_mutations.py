"""Mutations of the rules that end a crash loop."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager
from typing import Any

from msgspec.structs import replace

from redraft.node.control.crash_loops import CrashLoops
from redraft.raft.core import Raft
from redraft.replica.crash_marker import DIED, CrashMarker, Incident
from redraft.simulation.mutations.registry import mutation
from redraft.simulation.world.patching import replaced


def _reports_with(**fields: Any) -> AbstractContextManager[None]:
    report = CrashLoops._report
    return replaced(CrashLoops, _report=lambda *arguments: replace(report(*arguments), **fields))


@mutation("a request is skipped only when every replica is set aside")
def skip_without_all_replicas() -> Iterator[None]:
    with _reports_with(members=[]):
        yield


@mutation("a request that was applied once is not skipped")
def earlier_apply_forgotten() -> Iterator[None]:
    with _reports_with(has_doubt=False):
        yield


@mutation("kills never set a replica aside")
def kill_counts_as_crash() -> Iterator[None]:
    take_last_death = CrashMarker.take_last_death

    def count_any(self: CrashMarker) -> Incident | None:
        self.words[DIED] = True
        return take_last_death(self)

    with replaced(CrashMarker, take_last_death=count_any):
        yield


@mutation("a replica that is set aside is rebuilt from one that has applied the entry")
def set_aside_replica_not_rebuilt() -> Iterator[None]:
    with replaced(Raft, stall=lambda *_arguments, **_options: None):
        yield
