"""Separates replicas that share a failure domain, and moves leaders to their preferred locality.

The rule terminates, because each move lowers the cost of a placement (`redraft.topology.failure_domains`) and
balancing never raises it.  The rule runs even under high load: until it finishes, the loss of one domain
could make a group unavailable.
"""

from __future__ import annotations

from redraft.base.locality import tiers_of
from redraft.base.plurals import listed
from redraft.node.balancer.cluster_state import ClusterState
from redraft.node.balancer.plan import Decision, DecisionKind, RuleResult
from redraft.node.balancer.split import split_to_fit
from redraft.topology.records import GroupRecord
from redraft.topology.state import Place


def follow_localities(cluster: ClusterState) -> RuleResult:
    """Move replicas to better failure domains or, if none can move, change preferred leaders."""
    decisions = (_move_replicas(cluster) or _move_leaders(cluster)) if cluster.domains.has_localities else []
    return RuleResult(decisions, _mistakes(cluster) + ([] if decisions else _blocked(cluster)))


def _blocked(cluster: ClusterState) -> list[str]:
    """Say why groups that could be in better failure domains don't move there."""
    groups: dict[str, list[int]] = {}
    for record in cluster.groups if cluster.domains.has_localities else ():
        if not cluster.domains.is_cheapest(record.voters) and (why := _why_blocked(cluster, record)):
            groups.setdefault(why, []).append(record.group_id)
    return [
        f"{listed('group', ids)} can't move to better failure domains: {why}." for why, ids in groups.items()
    ]


def _why_blocked(cluster: ClusterState, record: GroupRecord) -> str:
    better = {voter: cluster.domains.substitutes(record.voters, voter) for voter in record.voters}
    if not (nodes := frozenset[int]().union(*better.values())):
        return ""
    if not (running := nodes.intersection(cluster.alive, cluster.regular)):
        return "the nodes there are down, drained or leaving"
    if record.group_id not in cluster.changing_groups and not cluster.is_stable(record):
        return "a voter is down, or no leader reports"
    if not cluster.is_stable(record) or any(
        each & cluster.takers_with_headroom(record, voter) for voter, each in better.items() if each
    ):
        return "other changes must finish first"
    return f"there is no room under maxmemory or on the disk of {listed('node', sorted(running))}"


def _move_replicas(cluster: ClusterState) -> list[Decision]:
    decisions = []
    where = {node.node_id: node.locality or "no locality" for node in cluster.facts.topology.nodes}
    for record in cluster.groups:
        if cluster.domains.is_cheapest(record.voters) or not cluster.can_reconfigure(record):
            continue
        if move := _best_move(cluster, record):
            source, target = move
            voters = cluster.replace_voter(record, source, target)
            reason = (
                f"group {record.group_id} has its replicas in "
                f"{'; '.join(where[voter] for voter in record.voters)}: "
                f"move the replica of node {source} to node {target} ({where[target]})"
            )
            decisions.append(_place(cluster, record, voters, reason))
        elif cluster.may_split:
            for voter in record.voters:
                better = cluster.domains.substitutes(record.voters, voter) & cluster.usable
                if (split := split_to_fit(cluster, record, better)).urgent:
                    decisions += split.decisions
                    break
    return decisions


def _best_move(cluster: ClusterState, record: GroupRecord) -> tuple[int, int] | None:
    """Return a (source, target) move that improves a group's failure domains, or None.

    Moves from full nodes to empty nodes are preferred.
    """
    domains, counts = cluster.domains, cluster.load
    moves = [
        (source, target)
        for source in record.voters
        if cluster.may_send(record, source)
        and (better := domains.substitutes(record.voters, source))
        and (better := better & cluster.takers_with_headroom(record, source))
        for target in domains.best(better, set(record.voters) - {source})
        if cluster.can_receive(target)
    ]
    moves.sort(key=lambda move: (counts[move[1]] - counts[move[0]], move))
    return next((move for move in moves if cluster.can_move(record, *move)), None)


def _move_leaders(cluster: ClusterState) -> list[Decision]:
    """Put every voter in `leader_locality` ahead of the others, so that fallback leaders are there too."""
    decisions: list[Decision] = []
    for record in cluster.groups if cluster.domains.preferred else ():
        if len(decisions) == cluster.leader_changes_max:
            break
        voters = tuple(sorted(record.voters, key=lambda voter: voter not in cluster.domains.preferred))
        if voters != record.voters and cluster.is_stable(record):
            reason = (
                f"group {record.group_id}: leaders should be in {cluster.facts.leader_locality}: "
                f"prefer nodes {', '.join(map(str, voters))} in this order"
            )
            decisions.append(_place(cluster, record, voters, reason))
    return decisions


def _place(cluster: ClusterState, record: GroupRecord, voters: tuple[int, ...], reason: str) -> Decision:
    cluster.set_placement(record, voters)
    return Decision(DecisionKind.LOCALITIES, Place(record.group_id, voters), reason)


def _mistakes(cluster: ClusterState) -> list[str]:
    """Return warnings about locality settings that are probably mistakes."""
    found = []
    if cluster.facts.leader_locality and not cluster.domains.preferred:
        found.append(f"no node that can lead is in {cluster.facts.leader_locality}, so any node may lead.")
    keys = {
        ",".join(tier.partition("=")[0] for tier in tiers_of(node.locality)) or "none"
        for node in cluster.facts.topology.nodes
    }
    if len(keys) > 1:
        found.append(
            f"localities use different keys ({'; '.join(sorted(keys))}), so they are separate domains."
        )
    return found
