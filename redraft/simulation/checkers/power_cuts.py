"""Checks that a node would survive a power cut now, by loading its replicas from a copy of its disk.

Such a *trial* may follow a restart, a compaction, or a change to the names of snapshots and stores.  The more
often a run has had one kind of occasion, the less likely is a trial.  The node itself is not disturbed.
`redraft.simulation.runs.log_run` does the same for the log's own files.
"""

from __future__ import annotations

import random
from collections import Counter
from contextlib import closing
from functools import partial
from types import SimpleNamespace
from typing import Any

from redraft.base.errors import CorruptionError
from redraft.node.hosting.replica_loader import ReplicaLoader
from redraft.node.runtime.scheduler import Scheduler
from redraft.replica.replica import Replica
from redraft.simulation.checkers.states import States, migration_phase
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.disk_tree import SimulatedFileTree
from redraft.simulation.world.machine import Process
from redraft.simulation.world.node_files import LOG, LOG_END, LOG_OPTIONS, SNAPSHOTS
from redraft.simulation.world.patching import unobserved
from redraft.simulation.world.violations import Checker, ViolationError
from redraft.storage.snapshot.store import SUFFIX_DAMAGED, SnapshotStore
from redraft.storage.snapshot.worker import Worker
from redraft.storage.wal import WriteAheadLog

TRIAL_RATE = 1.0
"""The nth occasion of a kind gets a trial with the probability TRIAL_RATE / n."""


class PowerCuts:
    def __init__(self, cluster: Cluster, states: States, rng: random.Random) -> None:
        self._cluster = cluster
        self._states = states
        self._rng = rng
        self._occasions = Counter[object]()
        self._seen: dict[int, tuple[int, int, int]] = {}
        """Each node's incarnation, installed snapshots and compacted entries at its last write of the log."""
        cluster.on_start.append(self._started)
        cluster.on_log_write.append(self._log_written)

    def _started(self, process: Process) -> None:
        process.machine.files.on_name_change = partial(self._name_changed, process)

    def _name_changed(self, process: Process, call: str, _directory: str) -> None:
        if process.disk.runs_job:
            replicas = process.node.replicas.values() if call == "sync of a directory" else ()
            phases = frozenset(
                (migration_phase(each.applier), each.applier.keyspace.emptied) for each in replicas
            )
            self._maybe_try(process, call, phases)

    def _log_written(self, process: Process) -> None:
        compacted = sum(view.first_index - 1 for _group, view in process._views())
        now = process.incarnation, process.node.hosted.installed_count, compacted
        before = self._seen.get(process.number, (1, 0, 0))
        if now != before and not process.log._batch:  # A compaction may wait for the next flush.
            self._seen[process.number] = now
            kinds = zip(("restart", "installation", "compaction"), now, before, strict=True)
            self._maybe_try(process, next(kind for kind, new, old in kinds if new != old))

    def _maybe_try(self, process: Process, occasion: str, detail: object = None) -> None:
        kind = occasion, detail, process.machine.has_disk_engine
        self._occasions[kind] += 1
        if process.machine.corrupted or self._rng.random() * self._occasions[kind] >= TRIAL_RATE:
            return
        who = f"if node {process.number} loses power after this {occasion}, it"
        files = process.machine.files.copy(self._rng, power=True)
        try:
            with unobserved(), closing(Worker(threaded=False)) as worker:
                self._check(who, process, files, worker)
        except CorruptionError as error:
            raise ViolationError(Checker.RECOVERY, f"{who} finds that {error}") from error
        finally:
            files.close_event_fds()

    def _check(self, who: str, process: Process, files: SimulatedFileTree, worker: Worker) -> None:
        log = WriteAheadLog.open(LOG, LOG_OPTIONS, files, mark=LOG_END)
        running = {
            group: each for group, each in process.node.replicas.items() if not each.raft.is_uninitialized
        }
        written = {group for group in running if log.group(group).last_index}
        node, startup = process.node, process.startup_state()
        with closing(Scheduler(node.context.now_ms)) as scheduler:
            shared = {
                name: getattr(node.context, name) for name in ("config", "node_id", "now_ms", "semantics")
            }
            context: Any = SimpleNamespace(scheduler=scheduler, **shared)
            loader = ReplicaLoader(
                context,
                startup,
                node_log=log,
                snapshots=SnapshotStore(SNAPSHOTS, files, worker),
                storage=process.storage_on(files, worker),
                liveness=node.liveness,
                rng=self._rng,
                promised_until_ms=0.0,
            )
            loaded = {group: loader.open(each.group, first_start=False) for group, each in running.items()}
        is_whole = not any(path.endswith(SUFFIX_DAMAGED) for path in files.paths())
        Checker.RECOVERY.require(is_whole, f"{who} gives up a snapshot")
        for group, replica in loaded.items():
            if replica is not None and not replica.raft.is_uninitialized:
                self._states.check(who, replica)
            elif group in written:
                is_kept = group in loader.stateless and _can_divide(process, group, loaded)
                Checker.RECOVERY.require(is_kept, f"{who} loses the state of group {group}")


def _can_divide(process: Process, child: int, loaded: dict[int, Replica | None]) -> bool:
    """Return whether a split's child can get its first state from its parent again."""
    record = process.node.topology.records.get(child)
    if record is None or record.birth is None:
        return True  # The group is being deleted.
    parent = loaded.get(record.birth.parent)
    return record.birth.parent in loaded and (parent is None or not parent.has_ended(record.birth.migration))
