"""Replaces the replicas of dead nodes, and adds replicas to groups that have too few.

The groups closest to losing their majority go first, and each gets one replica at a time.  Repairs run
concurrently up to the nodes' send and receive limits, so a larger cluster recovers faster.  A group without a
majority is skipped, because its configuration can't change and its remaining replicas must be preserved.  If
no node can accept a replica, the placement is kept in case the dead node returns.

A replica is rebuilt whole if it fits, since the halves of a split are slower to send until their stores have
shrunk.  Otherwise the group is split, so that several nodes share it.

A reconfiguration in progress is allowed to finish, unless it adds a replica on a dead node and so never
would.  The group's slot migrations are canceled first, because a group undergoes one change at a time.
"""

from __future__ import annotations

from collections.abc import Collection
from itertools import pairwise
from typing import NamedTuple

from redraft.node.balancer.cluster_state import ClusterState
from redraft.node.balancer.plan import Decision, DecisionKind, RuleResult
from redraft.node.balancer.split import split_to_fit
from redraft.topology.records import GroupRecord, MigrationRecord
from redraft.topology.slot_migrations import CancelMigration
from redraft.topology.state import Place


class LostReplica(NamedTuple):
    """A group's missing replica.  `dead` is the node that hosted it, or 0 if it never existed."""

    spare: int
    """The number of further voters that the group can lose and still have a majority."""
    record: GroupRecord
    dead: int


def restore(cluster: ClusterState) -> RuleResult:
    """Plan replacements for lost replicas.  Other rules are blocked while any replacement is queued."""
    decisions: list[Decision] = []
    waiting = without_target = 0
    reconfiguring = len(cluster.reconfiguring)
    for lost in _lost_replicas(cluster):
        record = lost.record
        if not record.reconfiguring and (split := split_for_repair(cluster, record, lost.dead)).urgent:
            decisions += [each._replace(kind=DecisionKind.RESTORE) for each in split.decisions]
            decisions += _cancellations(cluster, lost)
            waiting += 1
            continue
        takers = cluster.takers(record, lost.dead)
        if not takers:
            without_target += lost.dead > 0
            continue
        migrations = cluster.migrations_of.get(record.group_id, ())
        decisions += _cancellations(cluster, lost)
        counted = record.group_id in cluster.reconfiguring
        is_over_limit = 0 < cluster.thresholds.restores_at_once <= reconfiguring and not counted
        target = 0 if migrations or is_over_limit else _target(cluster, lost, takers)
        if not target:
            waiting += 1
            continue
        decisions.append(_replace(cluster, lost, target))
        reconfiguring += not counted
    held = [f"groups waiting for their turn to be restored: {waiting}."] if waiting else []
    if without_target:
        held.append(
            f"groups with a replica on a dead node and no spare node to rebuild it on: {without_target}."
        )
    return RuleResult(list(dict.fromkeys(decisions)), held, urgent=waiting > 0)


def split_for_repair(cluster: ClusterState, record: GroupRecord, source: int) -> RuleResult:
    """Split a group whose replica on `source` must be replaced, if that gives it a place or a better one."""
    if not cluster.may_split:
        return RuleResult()
    nodes = cluster.eligible(record, source)
    split = split_to_fit(cluster, record, cluster.domains.best(nodes, set(record.voters) - {source}))
    return split if split.urgent else split_to_fit(cluster, record, nodes, or_partly=True)


def fits_in_parts(cluster: ClusterState, going: Collection[int]) -> bool:
    """Return whether the other nodes have room for the replicas of these, given that groups may be split."""
    staying, processes = cluster.usable.difference(going), cluster.domains.processes
    rooms = {processes[node]: max(0.0, cluster.room(node)) for node in sorted(staying, key=cluster.room)}
    for source in going:
        for record in cluster.hosted.get(source, ()):
            left, others = cluster.sizes[record.group_id], set(record.voters).difference(going)
            best = cluster.domains.best(sorted(staying), others)
            if not best or left * _largest_piece(cluster, record) > max(map(cluster.room, best)):
                return False
            # Without localities, the group's other voters can make room by taking other data.
            for machine in map(processes.__getitem__, best if cluster.domains.has_localities else staying):
                taken = min(left, rooms[machine])
                rooms[machine], left = rooms[machine] - taken, left - taken
            if left:
                return False
    return cluster.may_split


def _largest_piece(cluster: ClusterState, record: GroupRecord) -> float:
    """Return the largest fraction of a group that lies between two cuts, and may be a single slot."""
    known = cluster.facts.groups.get(record.group_id)
    shares = (1.0, *(share for _slot, share in (known.cuts if known else ())), 0.0)
    return max(more - less for more, less in pairwise(shares))


def _lost_replicas(cluster: ClusterState) -> list[LostReplica]:
    found = []
    dead = cluster.dead
    for record in cluster.groups:
        voters = record.voters
        lost = 0 if dead.isdisjoint(voters) else next(voter for voter in voters if voter in dead)
        if not lost and len(voters) >= cluster.replication_factor:
            continue
        present = voters
        if record.reconfiguring:
            known = cluster.facts.groups.get(record.group_id)
            present = known.configuration if known is not None else ()
            lost = next((voter for voter in voters if voter in dead and voter not in present), 0)
            rest = [voter for voter in voters if voter != lost]
            if not lost or not present or 2 * (cluster.count_alive(rest) + 1) <= len(voters):
                continue
        if cluster.has_majority(present):
            found.append(LostReplica(cluster.count_alive(present) - len(present) // 2 - 1, record, lost))
    return sorted(found, key=lambda lost: (lost.spare, lost.record.group_id))


def _target(cluster: ClusterState, lost: LostReplica, takers: set[int]) -> int:
    """Choose the node on which to rebuild a replica, or return 0 if the repair must wait.

    The emptiest node in the best failure domains wins.  Busy nodes rank lower, and nodes with a stalled
    transfer rank last.
    """
    record, limits = lost.record, cluster.thresholds
    if not limits.restores_at_once and not cluster.may_send(record, lost.dead):
        return 0
    best = cluster.domains.best(takers, set(record.voters) - {lost.dead})

    def rank(node: int) -> tuple[bool, bool, tuple[int, float], int]:
        return node in cluster.stalled, node not in cluster.unloaded, cluster.fullness(node), node

    if limits.restores_at_once:
        return min(best, key=rank)
    node = min(
        (each for each in best if cluster.receiving[each] < limits.receives_per_node), key=rank, default=0
    )
    return node if node and cluster.can_send(record, _new_voters(cluster, lost, node)) else 0


def _new_voters(cluster: ClusterState, lost: LostReplica, target: int) -> tuple[int, ...]:
    record = lost.record
    return cluster.replace_voter(record, lost.dead, target) if lost.dead else (*record.voters, target)


def _replace(cluster: ClusterState, lost: LostReplica, target: int) -> Decision:
    record, dead = lost.record, lost.dead
    has = cluster.format_replicas(target)
    voters = _new_voters(cluster, lost, target)
    if dead:
        dead_s = cluster.facts.nodes[dead].dead_ms / 1000
        reason = (
            f"group {record.group_id}: node {dead} has been dead for {dead_s:.0f} s: rebuild its replica on "
            f"node {target}, which has {has}"
        )
    else:
        reason = (
            f"group {record.group_id} has {len(record.voters)} of {cluster.replication_factor} replicas: "
            f"add one on node {target}, which has {has}"
        )
    assert cluster.has_majority(voters), "a group must be able to commit with its new voters"
    cluster.set_placement(record, voters)
    action = Place(record.group_id, voters, replacing=record.reconfiguring)
    return Decision(DecisionKind.RESTORE, action, reason)


def _cancellations(cluster: ClusterState, lost: LostReplica) -> list[Decision]:
    """Cancel a group's migrations, except for a split in place, which the repair itself may have begun."""
    return [
        _cancel(lost.record, lost.dead, each)
        for each in cluster.migrations_of.get(lost.record.group_id, ())
        if not (each.cancelled or each.accepted or (each.in_place and cluster.splits_on_demand))
    ]


def _cancel(record: GroupRecord, dead: int, migration: MigrationRecord) -> Decision:
    lacks = f"the replica of node {dead}" if dead else "a replica"
    reason = f"group {record.group_id} lacks {lacks}: cancel migration {migration.migration_id} of its slots"
    return Decision(DecisionKind.RESTORE, CancelMigration(migration.migration_id), reason)
