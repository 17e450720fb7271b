"""Holds every record and member that a run of jobs has read against a replica that has them.

A value may have been guessed, fetched ahead or kept from an earlier run.  Clients notice a wrong one only if
it reaches a reply.  Keys that have changed since the run's view are left to `read_sets`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any
from weakref import WeakKeyDictionary

from msgspec import msgpack

from redraft.accel.scan import key_slot
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.patching import wrapped
from redraft.simulation.world.violations import Checker
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.transactions.jobs.job_runs import Run
from redraft.transactions.workspace.read_set import ReadSet


class ReadValues:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._members = WeakKeyDictionary[ReadSet, list[tuple[Any, bytes]]]()
        """The queries of each running read set about members, and their encoded answers."""

    @contextmanager
    def watching(self) -> Iterator[None]:
        with wrapped(Run, execute=self._execute), wrapped(ReadSet, _read_members=self._read_members):
            yield

    def _read_members(self, read: Callable[..., Any], reads: ReadSet, *arguments: Any) -> Any:
        found, query = read(reads, *arguments), reads._query(*arguments)
        query.is_own = True
        self._members.get(reads, []).append((query, msgpack.encode(found)))
        return found

    def _execute(self, execute: Callable[..., None], run: Run[Any], *arguments: Any, **options: Any) -> None:
        reads = run._workspace.reads
        self._members[reads] = []
        execute(run, *arguments, **options)
        for key, record in [each for view in reads.views.values() for each in view.records.items()]:
            if (truth := self._truth(reads, key)) is not None:
                is_true = truth.engine.get(key_slot(key), key) == record
                Checker.SERIALIZABILITY.require(is_true, f"a job has read {key!r} as {record!r}")
        for query, found in self._members.pop(reads):
            if (truth := self._truth(reads, query.key)) is not None:
                is_true = msgpack.encode(query.read(truth, 0)) == found
                Checker.SERIALIZABILITY.require(is_true, f"a job has got {found!r} for {query}")

    def _truth(self, reads: ReadSet, key: bytes) -> Keyspace | None:
        """Return a state in which a key is as in its view.  Reading a disk engine would change its cache."""
        group = reads.slot_map[slot := key_slot(key)]
        index = reads.views[group].index
        replicas = filter(None, (each.node.replicas.get(group) for each in self._cluster.processes))
        states = [each.applier.keyspace for each in replicas if each.applier.keyspace.index >= index]
        if any(each.has_changed(slot, key, index) or not each.serves(slot) for each in states):
            return None
        return next((each for each in states if not each.engine.on_disk), None)
