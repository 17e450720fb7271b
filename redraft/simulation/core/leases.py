"""Checks that each lease which a node believes in would survive whatever the others might do next.

A broken promise does harm only if an election falls into the last moments of a lease.  Instead of waiting for
one, these checks put a copy of each core into the lease's last moment, and try to make it vote or campaign.
"""

from __future__ import annotations

from copy import copy
from math import inf

from redraft.raft.core import Role
from redraft.raft.messages import LeaseGrant, RequestVote, VoteReply
from redraft.simulation.checkers.leadership import check_lease
from redraft.simulation.core.driver import DRIFT, GROUP, Driver
from redraft.simulation.core.group import Group
from redraft.simulation.core.memory_log import MemoryLog
from redraft.simulation.world.raft_invariants import is_quorum
from redraft.simulation.world.violations import Checker, ViolationError

_STRANGER = 99


def check_leases(group: Group, *, probes: bool) -> None:
    """Check all leases.  Only with `probes` are the promises put to the test, which takes much longer."""
    for node in group.nodes:
        raft = node.raft
        for peer, grant in raft.grants.items():
            if not (raft.committed_in_term and (raft.is_settled or grant.index < raft.configuration_index)):
                what = f"node {node.number} could commit a configuration while node {peer} has a lease"
                raise ViolationError(Checker.LEASES, what)
        if raft.lease is not None and node.log.term(node.log.last_index) != raft.lease.term:
            what = f"node {node.number} has a lease, but its log may differ from that leader's"
            raise ViolationError(Checker.LEASES, what)
        if raft.committed_in_term and node.now_ms < (end_ms := node.lease_end_ms()):
            flaw = _leader_flaw(group, node, node.true_ms(end_ms) if probes else inf)
        elif raft.lease is not None and node.now_ms < (end_ms := raft.lease_end_ms(DRIFT)):
            flaw = _holder_flaw(group, node, raft.lease, node.true_ms(end_ms), probes=probes)
        else:
            continue
        if (GROUP, raft.term) in group.invariants.successors:
            flaw = "the leader has told another node to take over"
        if flaw:
            what = f"node {node.number} relies on a lease until {node.true_ms(end_ms):.2f}, but {flaw}"
            raise ViolationError(Checker.LEASES, what)


def _leader_flaw(group: Group, leader: Driver, end_ms: float) -> str:
    raft, liveness = leader.raft, leader.liveness
    promises = check_lease(GROUP, raft, liveness, leader.now_ms, [each.raft for each in group.nodes])
    if end_ms < inf:
        for number, until_ms in {leader.number: inf, **promises}.items():
            if _would_vote(group, group.nodes[number - 1], min(end_ms, leader.true_ms(until_ms))):
                return f"node {number} would vote or campaign before its promise ends"
    return ""


def _holder_flaw(group: Group, holder: Driver, lease: LeaseGrant, end_ms: float, *, probes: bool) -> str:
    log, index = holder.log, len(group.committed)
    leader = group.nodes[group.invariants.leader_of[GROUP, lease.term] - 1]
    if index >= log.first_index and log.term(index) != group.committed[-1]:
        return f"lacks entry {index}, which is committed"
    if lease.term < group.newest_term:
        return f"term {group.newest_term} has a leader"
    if leader.raft.role is Role.LEADER:
        grant = leader.raft.grants.get(holder.number)
        if grant is None or leader.true_ms(grant.until_ms) < end_ms:
            return "its leader doesn't wait for it that long"
        if grant.index > log.last_index:
            return f"lacks entry {grant.index}, which its leader may commit"
    if probes:
        bound = [each.number for each in group.nodes if not _would_vote(group, each, end_ms)]
        if leader.number not in bound or not is_quorum(group.configuration_at(index), bound):
            return f"only nodes {bound} would refuse to vote until then"
    return ""


def _would_vote(group: Group, node: Driver, true_ms: float) -> bool:
    """Return whether a node would vote for itself or for a perfect candidate at a time."""
    now_ms, term = node.own_ms(true_ms), node.raft.term + 1
    if node.raft.role is Role.LEADER:
        return not node.raft.is_sticky(now_ms)
    raft = copy(node.raft)
    raft.log, raft.votes, raft.messages, raft.messages_after_sync = MemoryLog(), {}, [], []
    if raft.leader_id and group.rng.random() < 0.5:  # The promise must outlast the term.
        raft.step(raft.leader_id, VoteReply(term, False, False), node.now_ms)
    raft.step(_STRANGER, RequestVote(term, False, 1, term, False), now_ms)
    raft.tick(now_ms)
    raft.campaign_early(now_ms)
    return raft.voted_for == _STRANGER or raft.role is not Role.FOLLOWER
