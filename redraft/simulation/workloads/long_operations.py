"""Snapshots and migrations that outlast several log compactions, run in sequence while clients write.

The groups have enough data, and the rate limit is low enough, for each operation to take seconds.  Meanwhile
the logs are compacted twice a second.  There are no other faults, so these rules must hold:

- Every operation ends within ENDED_MS.
- No operation starts over, unless a group changes its leader.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final

from redraft.base.limits import KIB
from redraft.commands.reply import OK
from redraft.node.control import migration_driver
from redraft.node.snapshots import outgoing_snapshot, received_files, snapshot_scheduler, snapshot_sources
from redraft.simulation.faults.administration import Administration
from redraft.simulation.workloads.single_commands import names_in_each_group, send
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.patching import replaced
from redraft.simulation.world.violations import Checker
from redraft.topology.group_changes import SplitGroup
from redraft.topology.records import Topology
from redraft.topology.state import Place

SETTINGS: Final[dict[str, Any]] = {
    "snapshot_bytes_per_s": 64 * KIB,
    "engine_memory_bytes": 64 * KIB,
    "snapshot_log_bytes": 4 * KIB,
    "log_tail_bytes": 2 * KIB,
    "request_timeout_ms": 1500,
}
KEYS: Final = 100
VALUE_BYTES: Final = 1000
WRITE_MS: Final = 40
"""The interval between writes to a group, which makes the write rate 40% of the snapshot rate limit."""
FILL_MS: Final = 8
"""The interval between writes to a group while its keys are first being created."""
CHECKPOINT_MS: Final = 500
"""The interval at which disk engines are made to checkpoint, as if their memtables were full."""
OPERATIONS: Final = ("replace_node", "move_replica", "split_group")
ENDED_MS: Final = 30_000


@contextmanager
def small_steps() -> Iterator[None]:
    """Shrink batch sizes, so that snapshots and migrations take many steps even with little data."""
    with (
        replaced(snapshot_scheduler, STEP_KEYS=2),
        replaced(snapshot_sources, STEP_KEYS=2, READ_BYTES=4 * KIB),
        replaced(received_files, WRITE_BYTES=3 * KIB, SYNC_BYTES=8 * KIB),
        replaced(outgoing_snapshot, CHUNK_BYTES=2 * KIB),
        replaced(migration_driver, IMPORT_KEYS=1),
    ):
        yield


class LongOperations:
    """An operator who runs slow operations in sequence, and a client that keeps overwriting large values."""

    def __init__(
        self, cluster: Cluster, administration: Administration, rng: random.Random, names: Sequence[str]
    ) -> None:
        self._cluster = cluster
        self._administration = administration
        self._rng = rng
        self._keys = names_in_each_group(cluster, b"large", KEYS)
        self._unwritten = set(self._keys)
        self._waiting: list[Callable[[Topology], bool]] = [getattr(self, f"_{name}") for name in names]
        self._running = ""
        self._began_us = 0
        self._before = (0, 0)
        """The counts of elections and of restarted transfers when the current operation began."""
        self.counts = Counter[str]()
        cluster.events.after(0, self._step)
        cluster.events.after(0, self._request_checkpoints)

    @property
    def done(self) -> bool:
        return not self._waiting and not self._running

    def _step(self) -> None:
        events, topology = self._cluster.events, self._cluster.topology()
        assert topology is not None
        self._write()
        if self._running:
            self._check(topology)
        elif not self._unwritten and self._waiting[0](topology):
            self._running = self._waiting.pop(0).__name__.lstrip("_")
            self._began_us, self._before = events.now_us, self._elections_and_restarts()
        if not self.done:
            events.after(
                (FILL_MS if self._unwritten else WRITE_MS) * MS // len(self._cluster.map.groups), self._step
            )

    def _request_checkpoints(self) -> None:
        for process in self._cluster.processes:
            for group, replica in process.node.replicas.items():
                if replica.applier.keyspace.engine.on_disk:
                    process.node.snapshots.checkpoints.request(group)
        self._cluster.events.after(CHECKPOINT_MS * MS, self._request_checkpoints)

    def _write(self) -> None:
        key = self._rng.choice(sorted(self._unwritten) or self._keys)

        def written(reply: bytes) -> None:
            if reply == OK:
                self._unwritten.discard(key)

        process = self._rng.choice(self._cluster.processes)
        send(process, [b"SET", key, self._rng.randbytes(VALUE_BYTES)], written, write=True)

    def _check(self, topology: Topology) -> None:
        took_ms = (self._cluster.events.now_us - self._began_us) // MS
        Checker.LONG_OPERATIONS.require(
            took_ms <= ENDED_MS, f"{self._running} has not ended after {took_ms} ms of writes"
        )
        elections, restarts = self._elections_and_restarts()
        Checker.LONG_OPERATIONS.require(
            restarts <= self._before[1] or elections > self._before[0],
            f"{self._running} has started over, although no leader has changed",
        )
        is_moving = topology.migrations or any(group.reconfiguring for group in topology.groups)
        if self._administration.done and not is_moving:
            self.counts[self._running] += 1
            self._running = ""

    def _elections_and_restarts(self) -> tuple[int, int]:
        counted = (process.node.context.measurements.restarts for process in self._cluster.processes)
        return len(self._cluster.invariants.leader_of), sum(sum(each.values()) for each in counted)

    # ---- operations, which return whether they could start ----

    def _replace_node(self, topology: Topology) -> bool:
        number = self._rng.choice(topology.groups[0].voters)
        if not self._administration.reserve_loss(number):
            return False
        self._administration.replace_machine(number)
        return True

    def _move_replica(self, topology: Topology) -> bool:
        group = self._rng.choice(topology.groups)
        others = [
            node.node_id for node in topology.nodes if node.node_id not in group.voters and not node.leaving
        ]
        self._administration.submit(Place(group.group_id, (*group.voters[:-1], self._rng.choice(others))))
        return True

    def _split_group(self, topology: Topology) -> bool:
        self._administration.submit(SplitGroup(self._rng.choice(topology.groups).group_id))
        return True
