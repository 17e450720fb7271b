"""Collects the facts from which the controller plans.

The sources are the topology, this node's heartbeats, and the load reports of all nodes.  Stale reports and
those of unresponsive nodes are ignored.  If several nodes claim to lead a group, the highest term wins.

A group for which no leader reports is omitted, which holds up balancing for as long as an election may take.
After `STALE_MS` it counts with its last size and load, so that the others can be balanced.  If these are
unknown or its slots have changed, it counts as an average group after `UNREPORTED_MS`.

Durations count only from when this node began to observe the cluster, and restart after a gap.  A process
that was suspended for ten minutes must not conclude that its peers were dead for ten minutes.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from itertools import pairwise
from statistics import fmean, median, median_low
from typing import Final, NamedTuple

from msgspec import Struct
from msgspec.structs import astuple

from redraft.node.balancer.facts import ClusterFacts, GroupFacts, NodeFacts
from redraft.node.balancer.load_reports import GroupReport, NodeReport, Traffic
from redraft.node.peers.heartbeat import Heartbeat
from redraft.node.startup.known_members import KnownMembers
from redraft.topology.records import Topology
from redraft.topology.slots import SlotRanges

STALE_MS: Final = 5000.0
"""The age at which a load report is ignored."""
UNREPORTED_MS: Final = 30_000.0
"""How long balancing waits for a group's first report, since a move on a guess might have to be undone."""
GAP_MS: Final = 5000.0
"""A pause in observing the cluster that is longer than this resets all measured durations."""
TRAFFIC_REPORTS: Final = 5
"""The number of recent reports over which a node's traffic is averaged.

The traffic counts as unknown unless more than half of them are available.
"""
TRAFFIC_MS: Final = 8000.0
"""The maximum age of a report that contributes to a node's traffic."""
IDLE_CPU: Final = 0.1
"""The fraction of a core below which a node with unchanged groups gives no reason to plan again."""


class _Received(NamedTuple):
    ms: float
    report: NodeReport


class _Steady(Struct):
    """A group's slots, the time since which they have been unchanged, and its last facts since then."""

    slots: SlotRanges
    since_ms: float
    facts: GroupFacts | None = None
    reported_ms: float = 0.0


class ClusterStats:
    __slots__ = (
        "_heartbeat",
        "_is_up",
        "_known_members",
        "_members_ms",
        "_news",
        "_reports",
        "_steady",
        "_steady_as_of",
        "_traffic",
        "_up_ms",
        "_watched_ms",
        "_watching_since_ms",
    )  # fmt: skip

    def __init__(
        self, known_members: KnownMembers, heartbeat: Heartbeat, is_up: Callable[[int], bool]
    ) -> None:
        self._known_members = known_members
        self._heartbeat = heartbeat
        self._is_up = is_up
        self._up_ms: dict[int, float] = {}
        """Maps nodes to the last time at which they were known to run behind a broken link."""
        self._reports: dict[int, _Received] = {}
        self._traffic: dict[int, deque[_Received]] = {}
        self._steady: dict[int, _Steady] = {}
        self._steady_as_of: Topology | None = None
        self._news = 0
        self._watching_since_ms = self._members_ms = 0.0
        self._watched_ms = -GAP_MS - 1

    def add_report(self, node_id: int, report: NodeReport, now_ms: float) -> None:
        before, self._reports[node_id] = self._reports.get(node_id), _Received(now_ms, report)
        self._news += before is None or _is_news(before.report, report)
        self._traffic.setdefault(node_id, deque(maxlen=TRAFFIC_REPORTS)).append(self._reports[node_id])

    def stop_watching(self) -> None:
        """Restart all measured durations, because this node is not the leader of the topology group."""
        self._watched_ms = -GAP_MS - 1

    def news(self, now_ms: float) -> int:
        """Return a counter that stays the same as long as the cluster is idle, healthy and unchanged.

        A call also counts as observing the cluster, so that durations keep accumulating.
        """
        topology = self._known_members.topology
        self._watch(topology, now_ms)
        for record in topology.nodes:
            received = self._reports.get(record.node_id)
            is_current = received is not None and now_ms - received.ms <= STALE_MS
            self._news += not (is_current and self._heartbeat.contact(record.node_id).answers)
        return self._news

    def facts(self, now_ms: float) -> ClusterFacts:
        """Return the current facts about nodes and groups, omitting nodes with only stale reports."""
        topology = self._known_members.topology
        self._watch(topology, now_ms)
        nodes = self._nodes(topology, now_ms)
        reports = {
            node: self._reports[node].report
            for node, facts in nodes.items()
            if not facts.dead_ms and node in self._reports
        }
        groups = self._groups(topology, reports, now_ms)
        # An unresponsive node counts with its last report, since its engine is no reason to change the rule.
        last = (
            self._reports[node.node_id].report for node in topology.nodes if node.node_id in self._reports
        )
        return ClusterFacts(
            topology,
            nodes,
            groups,
            splits_by_size=any(each.splits_by_copying for each in last),
            members_ms=now_ms - self._members_ms,
        )

    def _watch(self, topology: Topology, now_ms: float) -> None:
        if now_ms - self._watched_ms > GAP_MS:
            self._watching_since_ms = now_ms
            self._steady, self._steady_as_of = {}, None
        self._watched_ms = now_ms
        if topology is self._steady_as_of:
            return
        self._news += 1
        last = self._steady_as_of
        if last is None or _members_of(last) != _members_of(topology):
            self._members_ms = now_ms
        # The source of a migration reports its old size until the migration has ended.
        for ended in last.migrations if last is not None else ():
            if (
                ended.accepted
                and topology.migration(ended.migration_id) is None
                and ended.source in self._steady
            ):
                self._steady[ended.source].since_ms = now_ms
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
                if self._is_up(node_id):
                    self._up_ms[node_id] = now_ms
                since_ms = max(self._watching_since_ms, self._up_ms.get(node_id, 0.0))
                dead_ms = max(1.0, min(contact.silent_ms, now_ms - since_ms))
                facts[node_id] = NodeFacts(node_id, dead_ms)
            elif received is not None and now_ms - received.ms <= STALE_MS:
                facts[node_id] = self._node(node_id, received.report, now_ms)
        return facts

    def _node(self, node_id: int, report: NodeReport, now_ms: float) -> NodeFacts:
        received = [each for each in self._traffic[node_id] if now_ms - each.ms <= TRAFFIC_MS]
        recent = [each.report for each in received]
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
            evicts_after=report.evicts_after,
            hot_slot=report.hot_slot,
            replica_room=report.replica_room,
            file_bytes=report.file_bytes,
            machine_memory=report.machine_memory,
            growth=_growth(received),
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
        reported = {
            group_id: GroupFacts(
                group_id,
                known[0],
                float(known[1].keys),
                float(known[1].bytes),
                known[1].writes + reads[group_id],
                now_ms - self._steady[group_id].since_ms,
                configuration=known[1].voters,
                stalled=known[1].stalled,
                cuts=known[1].cuts,
            )
            for group_id in (record.group_id for record in topology.groups)
            if (known := leaders.get(group_id)) is not None
        }
        return self._with_leaderless(reported, now_ms)

    def _with_leaderless(self, reported: dict[int, GroupFacts], now_ms: float) -> dict[int, GroupFacts]:
        """Remember the reported facts, and return them together with estimates for the other groups."""
        amounts = [(each.keys, each.bytes, each.requests) for each in reported.values()]
        keys, size, requests = map(fmean, zip(*amounts or [(0, 0, 0)], strict=True))
        groups = dict(reported)
        for group, steady in self._steady.items():
            if group in reported:
                steady.facts, steady.reported_ms = reported[group], now_ms
            elif (last := steady.facts) is not None:
                if now_ms - steady.reported_ms > STALE_MS:
                    groups[group] = GroupFacts(group, 0, last.keys, last.bytes, last.requests)
            elif now_ms - steady.since_ms > UNREPORTED_MS:
                groups[group] = GroupFacts(group, 0, keys, size, requests)
        return groups


def _growth(received: list[_Received]) -> float:
    """Return the bytes per second by which a node's data grows.  A single jump doesn't count."""
    if len(received) < TRAFFIC_REPORTS - 1:
        return 0.0
    gains = [later.report.stored_bytes - earlier.report.stored_bytes for earlier, later in pairwise(received)]
    return max(0.0, median(gains)) * len(gains) * 1000 / max(1.0, received[-1].ms - received[0].ms)


def _members_of(topology: Topology) -> list[tuple[int, str, bool, bool]]:
    return [(node.node_id, node.locality, node.draining, node.leaving) for node in topology.nodes]


def _is_news(before: NodeReport, report: NodeReport) -> bool:
    return report.cpu >= IDLE_CPU or report.full != before.full or report.groups != before.groups
