"""What the leader of the topology group knows of the cluster, as input for the balancer.

From the topology, from its own heartbeats (who is dead, and for how long), and from the load reports of all
nodes.  A report that is old, or of a node that does not answer, counts for nothing; of several nodes that
report to lead a group the one with the newest term is believed.

How long something has been so is counted from when this node began to watch, and again from zero after a gap:
a process that was suspended for ten minutes has not seen anybody dead for ten minutes.
"""

from __future__ import annotations

from collections import deque
from statistics import fmean, median_low
from typing import Final, NamedTuple

from msgspec.structs import astuple

from redraft.node.balancer.cluster_state import ClusterFacts, GroupFacts, NodeFacts
from redraft.node.balancer.load_reports import GroupReport, NodeReport, Traffic
from redraft.node.peers.heartbeat import Heartbeat
from redraft.node.startup.known_members import KnownMembers
from redraft.topology.records import Topology
from redraft.topology.slots import SlotRanges

STALE_MS: Final = 5000.0
"""A report older than this counts for nothing."""
GAP_MS: Final = 5000.0
"""With a longer gap between two calls of `facts` this node was not watching."""
TRAFFIC_REPORTS: Final = 5
"""A node's traffic is judged by its last reports, so many; it is unknown unless most of them have come."""
TRAFFIC_MS: Final = 8000.0
"""Older reports are not among them."""
IDLE_CPU: Final = 0.1
"""A node that uses less of its core, and whose groups are as before, reports nothing new."""


class _Received(NamedTuple):
    ms: float
    report: NodeReport


class _Steady(NamedTuple):
    """Since when a group has had these slots."""

    slots: SlotRanges
    since_ms: float


class ClusterStats:
    """The newest reports, and since when things are as they are."""

    __slots__ = (
        "_heartbeat",
        "_known_members",
        "_news",
        "_reports",
        "_steady",
        "_steady_as_of",
        "_traffic",
        "_watched_ms",
        "_watching_since_ms",
    )  # fmt: skip

    def __init__(self, known_members: KnownMembers, heartbeat: Heartbeat) -> None:
        self._known_members = known_members
        self._heartbeat = heartbeat
        self._reports: dict[int, _Received] = {}
        self._traffic: dict[int, deque[_Received]] = {}
        self._steady: dict[int, _Steady] = {}
        self._steady_as_of: Topology | None = None
        self._news = 0
        self._watching_since_ms = 0.0
        self._watched_ms = -GAP_MS - 1

    def add_report(self, node_id: int, report: NodeReport, now_ms: float) -> None:
        """A node reports its load."""
        before, self._reports[node_id] = self._reports.get(node_id), _Received(now_ms, report)
        self._news += before is None or _is_news(before.report, report)
        self._traffic.setdefault(node_id, deque(maxlen=TRAFFIC_REPORTS)).append(self._reports[node_id])

    def stop_watching(self) -> None:
        """This node does not lead the topology group: it counts from zero when it does again."""
        self._watched_ms = -GAP_MS - 1

    def news(self, now_ms: float) -> int:
        """Go on watching; return the same number as before if the cluster has been idle and whole since."""
        topology = self._known_members.topology
        self._watch(topology, now_ms)
        for record in topology.nodes:
            received = self._reports.get(record.node_id)
            is_current = received is not None and now_ms - received.ms <= STALE_MS
            self._news += not (is_current and self._heartbeat.contact(record.node_id).answers)
        return self._news

    def facts(self, now_ms: float) -> ClusterFacts:
        """Return what is known now."""
        topology = self._known_members.topology
        self._watch(topology, now_ms)
        nodes = self._nodes(topology, now_ms)
        reports = {
            node: self._reports[node].report
            for node, facts in nodes.items()
            if not facts.dead_ms and node in self._reports
        }
        return ClusterFacts(topology, nodes, self._groups(topology, reports, now_ms))

    def _watch(self, topology: Topology, now_ms: float) -> None:
        if now_ms - self._watched_ms > GAP_MS:
            self._watching_since_ms = now_ms
            self._steady, self._steady_as_of = {}, None
        self._watched_ms = now_ms
        if topology is self._steady_as_of:
            return
        self._news += 1
        self._steady_as_of, known = topology, self._steady
        self._steady = {
            group.group_id: before
            if (before := known.get(group.group_id)) is not None and before.slots == group.slots
            else _Steady(group.slots, now_ms)
            for group in topology.groups
        }

    def _nodes(self, topology: Topology, now_ms: float) -> dict[int, NodeFacts]:
        facts = {}
        for record in topology.nodes:
            node_id = record.node_id
            contact = self._heartbeat.contact(node_id)
            received = self._reports.get(node_id)
            if not contact.answers:
                dead_ms = max(1.0, min(contact.silent_ms, now_ms - self._watching_since_ms))
                facts[node_id] = NodeFacts(node_id, dead_ms)
            elif received is not None and now_ms - received.ms <= STALE_MS:
                facts[node_id] = self._node(node_id, received.report, now_ms)
        return facts

    def _node(self, node_id: int, report: NodeReport, now_ms: float) -> NodeFacts:
        recent = [each.report for each in self._traffic[node_id] if now_ms - each.ms <= TRAFFIC_MS]
        sent = [astuple(each.traffic) for each in recent if each.traffic is not None]
        columns = list(zip(*sent, strict=True)) if 2 * len(sent) > TRAFFIC_REPORTS else []
        return NodeFacts(
            node_id,
            cpu=report.cpu,
            memory_full=report.full,
            traffic=Traffic(*map(fmean, columns)) if columns else None,
            lasting=Traffic(*map(median_low, columns)) if columns else None,
            stored_bytes=report.stored_bytes,
            memory=report.memory,
            recent_cpu=median_low([each.recent_cpu for each in recent]),
            free_bytes=report.free_bytes,
            free_memory=report.free_memory,
        )

    def _groups(
        self, topology: Topology, reports: dict[int, NodeReport], now_ms: float
    ) -> dict[int, GroupFacts]:
        leaders: dict[int, tuple[int, GroupReport]] = {}
        reads: dict[int, float] = {}
        for node_id, report in reports.items():
            for group in report.groups:
                reads[group.group_id] = reads.get(group.group_id, 0.0) + group.reads
                known = leaders.get(group.group_id)
                if group.term and (known is None or group.term > known[1].term):
                    leaders[group.group_id] = (node_id, group)
        return {
            group_id: GroupFacts(
                group_id,
                known[0],
                float(known[1].keys),
                float(known[1].bytes),
                known[1].writes + reads[group_id],
                now_ms - self._steady[group_id].since_ms,
                configuration=known[1].voters,
                median_slot=known[1].median_slot,
                upper_share=known[1].upper_share,
                stalled=known[1].stalled,
            )
            for group_id in (record.group_id for record in topology.groups)
            if (known := leaders.get(group_id)) is not None
        }


def _is_news(before: NodeReport, report: NodeReport) -> bool:
    return report.cpu >= IDLE_CPU or report.full != before.full or report.groups != before.groups
