"""Measures this node's load for its reports to the controller.

Every replica tracks its command rates, so that a new leader knows them immediately.  Rates are exponential
moving averages, since a single second says little about a load.  Only client traffic and `recent_cpu` cover
just the last second, because the controller must react quickly to them.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Final, NamedTuple

from msgspec.structs import astuple

from redraft.node.balancer.load_reports import Cut, GroupReport, NodeReport, Traffic
from redraft.node.balancer.slot_choice import cuts_of
from redraft.node.control.fills import Fills
from redraft.node.runtime.context import NodeContext
from redraft.node.runtime.health import Health
from redraft.replica import statistics
from redraft.replica.apply import Applier
from redraft.replica.replica import Replica
from redraft.topology.slots import SlotRanges
from redraft.topology.state import TOPOLOGY_GROUP

DECAY_MS: Final = 15_000.0
"""The time constant of the moving averages: a sample this old has 1/e of its original weight."""
CUTS_MS: Final = 10_000.0
"""How often a group's cuts are recomputed while its slots are unchanged."""
NEARLY_FULL: Final = 0.9
"""The fraction of `maxmemory` above which a node reports that it is full."""


class ReplicaLoad(NamedTuple):
    """A replica's command counters at the last measurement, and its smoothed rates."""

    applier: Applier
    writes: int
    reads: int
    writes_per_s: float = 0.0
    reads_per_s: float = 0.0


class _Cuts(NamedTuple):
    """The cached cuts of a group's data, valid while the group owns `slots`."""

    slots: SlotRanges
    measured_ms: float
    cuts: tuple[Cut, ...]


class LoadReporter:
    __slots__ = (
        "_busy_ms", "_context", "_cpu", "_cpu_ms", "_cuts", "_fills", "_health", "_loads", "_measured_ms",
        "_replicas", "_reports", "_stored_bytes", "_unsettled",
    )  # fmt: skip

    def __init__(
        self, context: NodeContext, replicas: Mapping[int, Replica], health: Health, fills: Fills
    ) -> None:
        self._context = context
        self._replicas = replicas
        self._health = health
        self._fills = fills
        self._measured_ms, self._cpu_ms = context.now_ms(), context.clock.cpu_ms()
        self._cpu, self._busy_ms = 0.0, context.clock.busy_ms()
        self._loads: dict[int, ReplicaLoad] = {}
        self._cuts: dict[int, _Cuts] = {}
        self._reports: dict[int, GroupReport] = {}
        self._unsettled: dict[int, float] = {}
        """Maps each group whose report may still change to the time when its replica was last awake."""
        self._stored_bytes = context.awake.total(_stored_bytes)
        context.awake.on_remove.append(self._forget)

    def _forget(self, group: int) -> None:
        for by_group in (self._loads, self._cuts, self._reports, self._unsettled):
            by_group.pop(group, None)

    def measure(self, now_ms: float, sent: Traffic, *, copies: bool = False) -> NodeReport:
        """Return a load report for the time since the last call.  `sent` counts the clients' commands.

        While the node `copies` replicas, its reported CPU use doesn't rise.  Copying already yields to
        clients, and counting it would delay the next move.
        """
        passed_ms, self._measured_ms = max(1.0, now_ms - self._measured_ms), now_ms
        cpu_ms = self._context.clock.cpu_ms()
        used, self._cpu_ms = (cpu_ms - self._cpu_ms) / passed_ms, cpu_ms
        keep = math.exp(-passed_ms / DECAY_MS)
        self._cpu = self._cpu * keep + min(self._cpu if copies else 1.0, used) * (1 - keep)
        self._measure_groups(now_ms, passed_ms / 1000, keep)
        limit = self._context.share.maxmemory
        memory = self._health.counted_bytes() / limit if limit else 0.0
        is_full = memory > NEARLY_FULL or self._health.is_full
        rates = (round(each * 1000 / passed_ms, 1) for each in astuple(sent))
        stored = self._stored_bytes()
        before_ms, self._busy_ms = self._busy_ms, self._context.clock.busy_ms()
        recent = round(min(1.0, (self._busy_ms - before_ms) / passed_ms), 4)
        evicts, room = limit and self._context.evicts, self._health.room
        return NodeReport(
            round(self._cpu, 4),
            is_full,
            tuple(self._reports.values()),
            Traffic(*rates),
            stored,
            round(memory, 4),
            recent,
            self._health.free_bytes(),
            self._free_memory(),
            max(0, limit - self._health.counted_bytes()) if evicts else None,
            self._context.measurements.slot_uses.take_hottest(),
            self.splits_by_copying or None,
            room.largest_replica() if room else None,
            room.all_file_bytes if room else None,
            self._context.share.machine_bytes if self._context.config.engine == "hash" else None,
        )

    @property
    def splits_by_copying(self) -> bool:
        """Whether this node has a replica whose engine can't split in place."""
        replicas = self._replicas.values() if self._context.config.engine != "hash" else ()
        engine = next((each.disk for each in replicas if each.disk is not None), None)
        return engine is not None and not engine.copies_by_links

    def _free_memory(self) -> int | None:
        """Return the bytes left under `maxmemory`, or None if memory doesn't limit this node's data.

        A node that evicts keys, or keeps them on disk, has enough memory for any repair.
        """
        context, limit = self._context, self._context.share.maxmemory
        if not limit or context.evicts or context.config.engine != "hash":
            return None
        return max(0, limit - self._health.used_bytes())

    def _measure_groups(self, now_ms: float, passed_s: float, keep: float) -> None:
        """Update the groups' reports, skipping idle replicas whose rates and cuts have settled."""
        self._unsettled |= dict.fromkeys(self._context.awake.replicas, now_ms)
        self._unsettled.pop(TOPOLOGY_GROUP, None)
        for group, awake_ms in list(self._unsettled.items()):
            load = _measured(self._loads.get(group), self._replicas[group].applier, passed_s, keep)
            self._loads[group] = load
            report = self._group_report(group, load, now_ms)
            if report is None:
                self._reports.pop(group, None)
            else:
                self._reports[group] = report
            cuts = self._cuts.get(group) if report is not None and report.keys else None
            has_rates = report is not None and (report.writes or report.reads)
            if not has_rates and (cuts is None or cuts.measured_ms >= awake_ms):
                del self._unsettled[group]

    def _group_report(self, group: int, load: ReplicaLoad, now_ms: float) -> GroupReport | None:
        replica, reads = self._replicas[group], round(load.reads_per_s, 1)
        if not replica.can_propose:
            return GroupReport(group, 0, reads=reads) if reads else None
        configuration = replica.raft.configuration
        return GroupReport(
            group,
            replica.raft.term,
            replica.key_count,
            replica.stored_bytes,
            round(load.writes_per_s, 1),
            reads,
            tuple(sorted({*configuration.voters, *configuration.outgoing})),
            stalled=tuple(self._fills.stalled.get(group, ())),
            cuts=self._cuts_of(replica, now_ms),
        )

    def _cuts_of(self, replica: Replica, now_ms: float) -> tuple[Cut, ...]:
        """Return the places that divide a group's data into equal parts.

        Slots are weighed by bytes if known, and otherwise by keys.  The result is cached, because weighing
        all 16,384 slots takes about 5 ms.
        """
        group = replica.group
        if not replica.key_count:
            return ()
        known = self._cuts.get(group.group_id)
        if known is None or known.slots != group.slots or now_ms - known.measured_ms >= CUTS_MS:
            slots = [slot for first, last in group.slots for slot in range(first, last + 1)]
            cuts = cuts_of(slots, statistics.slot_sizes(replica, slots))
            known = self._cuts[group.group_id] = _Cuts(group.slots, now_ms, cuts)
        return known.cuts


def _stored_bytes(replica: Replica) -> int:
    return replica.stored_bytes if replica.group.group_id != TOPOLOGY_GROUP else 0


def _measured(known: ReplicaLoad | None, applier: Applier, passed_s: float, keep: float) -> ReplicaLoad:
    writes, reads = applier.writes, applier.reads
    if known is None or known.applier is not applier:  # A replaced state machine restarts its counters at 0.
        rates = (known.writes_per_s, known.reads_per_s) if known is not None else (0.0, 0.0)
        return ReplicaLoad(applier, writes, reads, *rates)
    return ReplicaLoad(
        applier,
        writes,
        reads,
        known.writes_per_s * keep + (writes - known.writes) / passed_s * (1 - keep),
        known.reads_per_s * keep + (reads - known.reads) / passed_s * (1 - keep),
    )
