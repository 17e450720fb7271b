"""Combines the reports of all nodes with this node's topology into an overview of the cluster.

The overview needs no quorum, and contains no key names apart from the prefix in `cross_slot`.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping
from heapq import nsmallest
from itertools import zip_longest
from operator import attrgetter
from typing import Final, NamedTuple

from msgspec import UNSET
from msgspec.structs import replace

from redraft.base.address import TlsPorts
from redraft.base.plurals import counted
from redraft.base.units import format_duration
from redraft.node.node import Node
from redraft.node.status import release_of
from redraft.raft.messages import DISK_FULL, OVER_MEMORY, SICK
from redraft.server.diagnostics.cross_slot import combined
from redraft.server.monitoring.activity import load_of, total_load
from redraft.server.monitoring.vitals import (
    HISTORY_SECONDS,
    CommandFigures,
    GroupFigures,
    GroupView,
    HotSlot,
    Load,
    MigrationView,
    NodeView,
    Overview,
    Vitals,
    describe_broken_links,
)
from redraft.server.sessions.refusals import FULL_DISK
from redraft.topology.machines import by_machine
from redraft.topology.records import GroupRecord, NodeRecord
from redraft.topology.slots import format_ranges
from redraft.topology.state import TOPOLOGY_GROUP

CURRENT_SECONDS: Final = 3.0
"""The age beyond which a node's report is used only for the history charts."""
GROUPS_SHOWN_MAX: Final = 32
"""The most groups that an overview lists.  Unhealthy groups are chosen first, then the busiest."""
ROWS_MAX: Final = 8
"""The most commands, hot slots and controller decisions that an overview lists, of each."""
HOT_SHARE_MIN: Final = 0.01
PROBLEMS_MAX: Final = 12
_FAILING: Final = DISK_FULL | OVER_MEMORY | SICK


class _Ranked(NamedTuple):
    """A group with its rank for display.  Only the top-ranked groups get a full `GroupView`."""

    rank: tuple[bool, bool, float]
    record: GroupRecord
    leader: int
    figures: GroupFigures | None


def overview_of(
    node: Node, aged: Mapping[int, tuple[float, Vitals]], tls_ports: Mapping[int, TlsPorts]
) -> Overview:
    """Build the cluster overview.  `aged` maps each node to (age in seconds, its last report)."""
    topology = node.topology.current
    down = {each.node_id for each in topology.nodes if node.reachability.is_down(each.node_id)}
    current = {
        peer: each for peer, (age_s, each) in aged.items() if age_s < CURRENT_SECONDS and peer not in down
    }
    vitals = list(current.values())
    reads = _added(each.reads_per_s for each in vitals)
    groups = [
        _ranked(node, record, current, down, reads.get(record.group_id, 0.0)) for record in topology.groups
    ]
    leaderless = sum(not each.leader for each in groups)
    problems = list(_problems(node, leaderless, down, current))
    if len(problems) > PROBLEMS_MAX:
        problems[PROBLEMS_MAX - 1 :] = [f"There are {len(problems) - PROBLEMS_MAX + 1} more problems."]
    keys = [each.figures.keys for each in groups if each.figures]
    shown = sorted(
        nsmallest(GROUPS_SHOWN_MAX, groups, key=attrgetter("rank")), key=lambda each: each.record.group_id
    )
    decisions = [
        replace(each, age_s=each.age_s + age_s) for age_s, one in aged.values() for each in one.decisions
    ]
    return Overview(
        cluster_id=node.topology.cluster.cluster_id,
        node=node.context.node_id,
        health="unavailable" if leaderless else "degraded" if problems else "healthy",
        problems=problems,
        load=total_load(command for each in vitals for command in each.commands.items()),
        history=_history(aged.values()),
        keys=sum(keys) if len(keys) == len(groups) else None,
        nodes=list(_nodes(node, groups, current, down, tls_ports)),
        group_count=len(groups),
        leaderless_count=leaderless,
        groups=[_group(node, each, down, reads[each.record.group_id]) for each in shown],
        commands=_commands(vitals),
        hot_slots=_hot_slots(node, vitals),
        migrations=list(_migrations(node, vitals)),
        controller=next((each.controller for each in vitals if each.controller), None),
        decisions=sorted(decisions, key=lambda each: each.age_s)[:ROWS_MAX],
        operations=[each for peer in sorted(current) for each in current[peer].operations],
        why_together=node.controller.why_together(),
        is_standby=node.context.role.is_standby,
        upgrade=_upgrade(node, current),
        cross_slot=combined([each.cross_slot for each in vitals]),
    )


def reachable_leader(node: Node, group: int) -> int:
    """Return the node to which a group's requests go, or 0 if there is none."""
    gateway = node.gateways.get(group)
    route = gateway.find_route() if gateway is not None else None
    # This node is transferring leadership, or has just been elected.
    if route is None and node.leaders.leads(group):
        return node.context.node_id
    return route.leader if route else 0


def _upgrade(node: Node, current: Mapping[int, Vitals]) -> str:
    """Describe an upgrade, if possible in the words of the topology group's leader, which keeps the time."""
    own, leader = node.semantics_upgrade.describe(), current.get(reachable_leader(node, TOPOLOGY_GROUP))
    return leader.upgrade if own and leader is not None and leader.upgrade else own


def _problems(node: Node, leaderless: int, down: set[int], current: Mapping[int, Vitals]) -> Iterator[str]:
    if leaderless:
        count = len(node.topology.current.groups)
        whose = "its" if leaderless == 1 else "their"
        yield f"No leader for {leaderless} of {counted(count, 'group')}: {whose} keys are unavailable."
    elif not reachable_leader(node, TOPOLOGY_GROUP):
        yield "The topology group has no leader: nodes, replicas and users can't be changed."
    if links := node.reachability.broken_links():
        yield describe_broken_links(links)
    for processes in by_machine(node.topology.current.nodes).values() if down else ():
        silent_s = {
            f"Node {each.node_id}": node.heartbeat.contact(each.node_id).silent_ms / 1000
            for each in processes
            if each.node_id in down
        }
        if len(silent_s) == len(processes) > 1:
            silent_s = {f"Machine {processes[0].address}": min(silent_s.values())}
        yield from (f"{who} has not answered for {format_duration(each)}." for who, each in silent_s.items())
    # Nodes that can't serve come before those that only have warnings.
    for peer in sorted(current, key=lambda peer: (not node.heartbeat.flags_of(peer) & _FAILING, peer)):
        yield from (f"Node {peer}: {problem}." for problem in current[peer].node.problems)


def _nodes(
    node: Node,
    groups: list[_Ranked],
    current: Mapping[int, Vitals],
    down: set[int],
    tls_ports: Mapping[int, TlsPorts],
) -> Iterator[NodeView]:
    leads = Counter(each.leader for each in groups)
    replicas = Counter(voter for each in groups for voter in each.record.voters)
    records = node.topology.current.nodes
    machines = by_machine(records)
    has_machines = len(machines) < len(records)
    for record in (each for processes in machines.values() for each in processes):
        peer = record.node_id
        yield NodeView(
            id=peer,
            address=record.address,
            tls_port=tls_ports[peer].port if peer in tls_ports else 0,
            locality=record.locality,
            release=release_of(node, peer),
            state="down" if peer in down else _state(node, record, current.get(peer)),
            leads=leads[peer],
            replicas=replicas[peer],
            figures=current[peer].node if peer in current else None,
            machine=machines[record.machine][0].address if has_machines else UNSET,
            process=record.process if has_machines else UNSET,
        )


def _state(node: Node, record: NodeRecord, vitals: Vitals | None) -> str:
    flags = node.heartbeat.flags_of(record.node_id)
    if flags & SICK:
        return "sick"
    if record.leaving or record.draining:
        return "leaving" if record.leaving else "drained"
    if flags & DISK_FULL:  # The flag also stands for a lack of open files or memory.
        return "disk full" if vitals is not None and FULL_DISK in vitals.node.problems else "can't write"
    return "over maxmemory" if flags & OVER_MEMORY else "up"


def _ranked(
    node: Node, record: GroupRecord, current: Mapping[int, Vitals], down: set[int], reads: float
) -> _Ranked:
    leader = reachable_leader(node, record.group_id)
    figures = current[leader].led.get(record.group_id) if leader in current else None
    is_calm = down.isdisjoint(record.voters) and not (record.reconfiguring or record.dropping)
    is_calm = is_calm and leader not in node.reachability.broken
    if figures is None:
        return _Ranked((bool(leader), is_calm, -reads), record, leader, None)
    is_calm = is_calm and down.issuperset(figures.lags)
    return _Ranked((True, is_calm, -figures.writes_per_s - reads), record, leader, figures)


def _group(node: Node, ranked: _Ranked, down: set[int], reads: float) -> GroupView:
    _, record, leader, figures = ranked
    group = record.group_id
    notes = [f"node {voter} down" for voter in sorted(down.intersection(record.voters))]
    cut_off = node.reachability.broken.get(leader, ())
    notes += [f"node {voter} cut off" for voter in sorted(record.voters) if voter in cut_off]
    if figures is not None:
        notes += [f"node {peer} lags by {lag:,}" for peer, lag in figures.lags.items() if peer not in down]
    if record.reconfiguring:
        notes.append("moving")
    if record.dropping:
        notes.append("being dropped")
    return GroupView(group, format_ranges(record.slots), leader, sorted(record.voters), notes, reads, figures)


def _history(aged: Iterable[tuple[float, Vitals]]) -> list[tuple[float, float]]:
    nothing = (0.0, 0.0)
    backwards = [[nothing] * int(min(age_s, HISTORY_SECONDS)) + each.history[::-1] for age_s, each in aged]
    seconds = list(zip_longest(*backwards, fillvalue=nothing))[:HISTORY_SECONDS]
    return [(round(sum(rate for rate, _ in each), 1), max(p99 for _, p99 in each)) for each in seconds[::-1]]


def _commands(vitals: list[Vitals]) -> dict[str, Load]:
    by_name: defaultdict[str, list[CommandFigures]] = defaultdict(list)
    for each in vitals:
        for name, figures in each.commands.items():
            by_name[name].append(figures)
    busiest = sorted(by_name, key=lambda name: (-sum(each.per_s for each in by_name[name]), name))
    return {name: load_of(by_name[name]) for name in busiest[:ROWS_MAX]}


def _hot_slots(node: Node, vitals: list[Vitals]) -> list[HotSlot]:
    total, uses = sum(each.key_uses_per_s for each in vitals), _added(each.slot_uses_per_s for each in vitals)
    return [
        HotSlot(slot, node.topology.group_of_slot[slot], uses[slot], uses[slot] / total)
        for slot in sorted(uses, key=uses.__getitem__, reverse=True)[:ROWS_MAX]
        if uses[slot] >= total * HOT_SHARE_MIN
    ]


def _migrations(node: Node, vitals: list[Vitals]) -> Iterator[MigrationView]:
    progress = {migration.id: migration for each in vitals for migration in each.migrations}
    for record in node.topology.current.migrations:
        known = progress.get(record.migration_id, MigrationView(record.migration_id))
        phase = "cancelled" if record.cancelled else known.phase
        yield replace(
            known, slots=format_ranges(record.slots), source=record.source, target=record.target, phase=phase
        )


def _added(parts: Iterable[Mapping[int, float]]) -> defaultdict[int, float]:
    total: defaultdict[int, float] = defaultdict(float)
    for part in parts:
        for key, rate in part.items():
            total[key] += rate
    return total
