"""Moves replicas and preferred leaders off drained nodes, and spreads them evenly over the rest.

In a small cluster, a replica moves only if the counts of two nodes differ by `replicas_apart`.  Every move
therefore makes the nodes more equal, and replicas never move back and forth.  No move undoes the work of
`redraft.node.balancer.localities` or fills a disk.  Large clusters are balanced by size instead
(`redraft.node.balancer.data_balance`).

A node with more replicas than another must host a group that the other lacks, so a direct move always exists.
Balancing leaders may need a chain of transfers through other nodes (`_leader_chain`).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from functools import cache, partial
from itertools import filterfalse
from typing import NamedTuple

from redraft.base.plurals import counted, listed
from redraft.node.balancer.cluster_state import ClusterState
from redraft.node.balancer.plan import Decision, DecisionKind, RuleResult
from redraft.node.balancer.repair import split_for_repair
from redraft.topology.records import GroupRecord
from redraft.topology.state import Place, Remove

# ---- draining ----


def drain(cluster: ClusterState) -> RuleResult:
    """Move replicas off drained nodes, or only the leadership if no other node can accept a replica.

    While such moves are queued, balancing is blocked, because draining could make its moves unnecessary.
    """
    decisions: list[Decision] = []
    held: list[str] = []
    waits = False
    for node in cluster.draining:
        stuck = 0
        for record in sorted(cluster.hosted.get(node, ()), key=lambda each: each.voters[0] != node):
            if cluster.is_stable(record) and (split := split_for_repair(cluster, record, node)).urgent:
                decisions += split.decisions
                waits = True
                continue
            # A cache is always full, so a drain that evicted nothing would never end.
            takers = cluster.takers_with_headroom(record, node) or cluster.takers(record, node)
            target = _target(cluster, record, node, takers) if cluster.is_stable(record) else 0
            if target and cluster.can_move(record, node, target):
                decisions.append(_move_drained(cluster, record, node, target))
            elif target:
                waits = True
            elif not takers:
                stuck += 1
                if len(decisions) < cluster.leader_changes_max:
                    decisions += _prefer_another(cluster, record, node)
        if stuck:
            held.append(
                f"Node {node} is drained, but keeps {counted(stuck, 'replica')} that no other node can take."
            )
    return RuleResult(decisions, held, urgent=waits)


def remove_drained(cluster: ClusterState) -> RuleResult:
    """Remove the nodes that were drained for that purpose.  The processes of a machine go together."""
    departing = {
        node.node_id for node in cluster.facts.topology.nodes if node.is_departing and not node.leaving
    }
    unfinished = cluster.domains.occupied(node for node in departing if cluster.replicas[node])
    if cluster.reconfiguring or not (going := sorted(departing - unfinished)):
        return RuleResult()
    reason = f"{listed('node', going)} can be removed, because no replicas are left there"
    return RuleResult([Decision(DecisionKind.DRAIN, Remove(going[0], together=tuple(going[1:])), reason)])


def _target(cluster: ClusterState, record: GroupRecord, source: int, takers: set[int]) -> int:
    """Return the emptiest suitable node for a replica, even if the move must wait, or 0 if there is none."""
    best = cluster.unloaded.intersection(cluster.domains.best(takers, set(record.voters) - {source}))

    def rank(node: int) -> tuple[int, int, bool, int]:
        machine, load = cluster.fullness(node)
        return machine, round(load), not cluster.can_receive(node), node

    return min(best, key=rank, default=0)


def _move_drained(cluster: ClusterState, record: GroupRecord, node: int, target: int) -> Decision:
    voters = cluster.replace_voter(record, node, target)
    reason = (
        f"group {record.group_id}: node {node} is drained and has {cluster.format_replicas(node)} left: move "
        f"this one to node {target} ({cluster.format_replicas(target)})"
    )
    cluster.set_placement(record, voters)
    return Decision(DecisionKind.DRAIN, Place(record.group_id, voters), reason)


def _prefer_another(cluster: ClusterState, record: GroupRecord, node: int) -> list[Decision]:
    """Move a group's preferred leadership from a drained node to a usable voter, if there is one."""
    others = cluster.usable.intersection(record.voters)
    if record.voters[0] != node or not others or not cluster.is_stable(record):
        return []
    leader = cluster.best_leader(others)
    voters = cluster.prefer(record.voters, leader)
    cluster.set_placement(record, voters)
    reason = f"group {record.group_id}: node {node} is drained: make node {leader} the leader"
    return [Decision(DecisionKind.DRAIN, Place(record.group_id, voters), reason)]


# ---- replicas ----


class ReplicaMove(NamedTuple):
    """A candidate move of a replica.  The fields are ordered so that the best candidate sorts first."""

    load: float
    """How full the target node is."""
    lightness: int
    """The replica's negated weight.  Moving large replicas first balances nodes in the fewest moves."""
    is_home: bool
    """Whether this is the home group, which owns nearly all slots and should stay near its clients."""
    leads: bool
    """Whether the source is the group's preferred leader and must remain so to keep leaders balanced."""
    shared: int
    """The number of groups that the target already shares with this group's other voters.

    The fewer groups any two nodes share, the more nodes take part in repairing the loss of either.
    """
    bytes: float
    group_id: int
    target: int


def spread_replicas(cluster: ClusterState) -> RuleResult:
    """Move a small cluster's replicas off nearly full disks, and from the fullest nodes to the emptiest."""
    decisions: list[Decision] = []
    alive = [node for node in cluster.regular if node in cluster.alive]
    exhausted: set[int] = set()
    while cluster.may_change and not cluster.is_large:
        found = _move_for_space(cluster) or _next_move(cluster, alive, exhausted)
        if found is None:
            break
        source, best = found
        record = cluster.by_id[best.group_id]
        has = f"node {source} has {cluster.format_replicas(source)}"
        if lacks_space(cluster, source):
            has += " on a disk that is nearly full,"
        reason = f"group {record.group_id}: {has} and node {best.target} has {cluster.replicas[best.target]}"
        voters = cluster.replace_voter(record, source, best.target)
        cluster.set_placement(record, voters)
        decisions.append(
            Decision(DecisionKind.REPLICAS, Place(record.group_id, voters), f"{reason}: move one")
        )
    return RuleResult(decisions)


def lacks_space(cluster: ClusterState, node: int) -> bool:
    """Return whether a node's disk is so full that it should give replicas away."""
    facts = cluster.facts.nodes[node]
    least = cluster.on_machine[node] * cluster.thresholds.disk_reserve / 2
    return facts.free_bytes is not None and facts.free_bytes < least


def _move_for_space(cluster: ClusterState) -> tuple[int, ReplicaMove] | None:
    """Return a node whose disk is nearly full and the best replica to move off it, or None.

    Replicas leave a machine one at a time, because the space that a move frees is known only afterward.
    """
    for source in cluster.regular:
        machine = cluster.domains.processes[source]
        if lacks_space(cluster, source) and machine.isdisjoint(cluster.changing_nodes):
            best = _best_move(cluster, source, [node for node in cluster.receivers() if node not in machine])
            if best is not None:
                return source, best
    return None


def _next_move(
    cluster: ClusterState, alive: list[int], exhausted: set[int]
) -> tuple[int, ReplicaMove] | None:
    """Return the next node that should give up a replica and its best move, or None.

    A node without a possible move is added to `exhausted`, since its options only shrink during a plan.
    """
    (sources, targets), load = _sources_and_targets(cluster, alive), cluster.load
    for source in sorted((node for node in sources if node not in exhausted), key=lambda node: -load[node]):
        fewer = [node for node in targets if load[source] - load[node] >= cluster.thresholds.replicas_apart]
        if not fewer:
            return None
        best = _best_move(cluster, source, fewer)
        if best is not None:
            return source, best
        exhausted.add(source)
    return None


def _sources_and_targets(cluster: ClusterState, alive: list[int]) -> tuple[list[int], list[int]]:
    """Return the nodes that should lose a replica and those that should gain one, for the fewest moves.

    The goal is for each node to have the mean, rounded up or down.  If the total surplus exceeds the total
    deficit, only nodes above the rounded-up mean are sources.  Otherwise only nodes below the rounded-down
    mean are targets.  If failure domains differ in size, the mean is meaningless and all nodes qualify.
    """
    if not cluster.domains.are_alike:
        return alive, cluster.receivers()
    counts = {node: round(cluster.load[node]) for node in alive}
    low, more = divmod(sum(counts[node] for node in cluster.usable), len(cluster.usable) or 1)
    high = low + (more > 0)
    surplus = sum(max(0, counts[node] - high) for node in alive)
    deficit = sum(max(0, low - counts[node]) for node in cluster.usable)
    give_above = high if surplus >= deficit else low
    get_below = low if deficit >= surplus else high
    sources = [node for node in alive if counts[node] > give_above]
    return sources, [node for node in cluster.receivers() if counts[node] < get_below]


def _best_move(cluster: ClusterState, source: int, targets: list[int]) -> ReplicaMove | None:
    moves = []
    for record in cluster.hosted.get(source, ()):
        nodes = suitable(cluster, record, source, targets) if cluster.may_send(record, source) else ()
        if target := next((node for node in nodes if cluster.fits(record, source, node)), 0):
            moves.append(move_of(cluster, record, source, target, cluster.load[target]))
    return first_possible(cluster, source, moves)


def suitable(
    cluster: ClusterState, record: GroupRecord, source: int, targets: Iterable[int]
) -> Iterator[int]:
    """Return the targets that can replace a voter without worsening the group's failure domains."""
    voters = cluster.voters_of(record)
    if cluster.domains.are_alike or source not in voters:
        return filterfalse(voters.__contains__, targets)
    return filter(cluster.domains.substitutes(voters, source, or_equal=True).__contains__, targets)


def move_of(cluster: ClusterState, record: GroupRecord, source: int, target: int, load: float) -> ReplicaMove:
    """Describe a possible move to a target that has this load."""
    group, partners = record.group_id, cluster.partners(target)
    keeps = record.voters[0] == source and cluster.leads[source] <= cluster.leads[target] + 1
    shared = sum([partners.get(voter, 0) for voter in record.voters if voter != source])
    is_home = cluster.is_gathered and group == cluster.layout.home
    lightness = -round(cluster.weights[group])
    return ReplicaMove(load, lightness, is_home, keeps, shared, cluster.sizes[group], group, target)


def first_possible(cluster: ClusterState, source: int, moves: Iterable[ReplicaMove]) -> ReplicaMove | None:
    """Return the best of the moves that the concurrency limits allow now, or None."""
    possible = (
        each for each in sorted(moves) if cluster.can_move(cluster.by_id[each.group_id], source, each.target)
    )
    return next(possible, None)


# ---- leaders ----


def spread_leaders(cluster: ClusterState) -> RuleResult:
    """Even out the number of groups that prefer each node as their leader.

    The rule waits for moves and splits in progress, because those can change the preferred leaders.
    """
    decisions: list[Decision] = []
    if cluster.is_changing:
        return RuleResult()
    limit = cluster.leader_changes_max
    while len(decisions) < limit:
        chain = _leader_chain(cluster)
        if not chain:
            break
        for record, leader in chain[-(limit - len(decisions)) :][::-1]:
            first = record.voters[0]
            reason = (
                f"group {record.group_id}: node {first} is the preferred leader of "
                f"{counted(cluster.leads[first], 'group')} and node {leader} of "
                f"{cluster.leads[leader] or 'none'}: make node {leader} the leader"
            )
            voters = cluster.prefer(record.voters, leader)
            cluster.set_placement(record, voters)
            decisions.append(Decision(DecisionKind.LEADERS, Place(record.group_id, voters), reason))
    return RuleResult(decisions)


def _leader_chain(cluster: ClusterState) -> list[tuple[GroupRecord, int]]:
    """Return the shortest chain of (group, new leader) that evens out two nodes' leader counts."""
    leads, apart = cluster.leads, cluster.thresholds.leaders_apart
    nodes = [node for node in cluster.regular if node in cluster.alive]
    targets = sorted(cluster.takes_leaders & cluster.unloaded, key=lambda node: (leads[node], node))
    if not targets:
        return []
    edges = cache(partial(_leader_edges, cluster))
    for source in sorted(nodes, key=lambda node: (-leads[node], node)):
        if leads[source] - leads[targets[0]] < apart:
            break
        ends = {node for node in targets if leads[source] - leads[node] >= apart}
        chain = _shortest_path(source, ends, edges, leads)
        if chain:
            return chain
    return []


def _leader_edges(cluster: ClusterState, leader: int) -> dict[int, GroupRecord]:
    """Map each node that could take over a group from `leader` to the first such group."""
    edges: dict[int, GroupRecord] = {}
    preferred = cluster.domains.preferred
    for record in cluster.hosted.get(leader, ()):
        if record.voters[0] == leader and cluster.is_stable(record):
            for voter in record.voters[1:]:
                leaves = leader in preferred and voter not in preferred
                if voter not in edges and voter in cluster.takes_leaders and not leaves:
                    edges[voter] = record
    return edges


def _shortest_path(
    source: int, ends: set[int], edges: Callable[[int], dict[int, GroupRecord]], leads: dict[int, int]
) -> list[tuple[GroupRecord, int]]:
    """Find a chain of leadership transfers by breadth-first search, trying nodes that lead least first."""
    paths: dict[int, list[tuple[GroupRecord, int]]] = {source: []}
    queue = deque([source])
    while queue:
        node = queue.popleft()
        for voter in sorted(edges(node).keys() - paths.keys(), key=lambda each: (leads[each], each)):
            paths[voter] = [*paths[node], (edges(node)[voter], voter)]
            if voter in ends:
                return paths[voter]
            queue.append(voter)
    return []
