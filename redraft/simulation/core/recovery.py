"""Checks that a group serves again once timers run and messages arrive, even if a minority stays down."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from math import inf

from redraft.raft.core import LEADER
from redraft.raft.entry import EntryKind
from redraft.raft.membership import may_campaign
from redraft.simulation.core.driver import TIMEOUT_MS, Driver
from redraft.simulation.core.group import Group
from redraft.simulation.world.raft_invariants import is_quorum
from redraft.simulation.world.violations import Checker, ViolationError

HEARTBEAT_MS = TIMEOUT_MS / 3
HEARTBEATS_MAX = 600
ROUNDS_MAX = 2000
"""The number of exchanges after which nodes that go on talking, with no time passing, are in a loop."""


def recover(group: Group) -> None:
    """Run until all members have committed a new entry, and the leader has confirmed a read and is idle."""
    if not _serves(group, group.nodes, lambda: _is_at_rest(group)):
        raise ViolationError(Checker.CONVERGENCE, "the group doesn't come to rest after the last fault")


def survive(group: Group) -> None:
    """Take away as many nodes as the guarantees allow, and require the others to commit and to read."""
    up, rng = list(group.nodes), group.rng
    order = rng.sample(up, len(up))
    if rng.random() < 0.7:  # The best candidates are the hardest to do without.
        order.sort(key=lambda node: (may_campaign(node.raft), node.log_end), reverse=True)
    for node in order:
        if must_serve(group, rest := [each for each in up if each is not node]):
            node.trace("stays down")
            up = rest
    if must_serve(group, up) and not _serves(group, up, lambda: True):
        numbers = [node.number for node in up]
        raise ViolationError(Checker.CONVERGENCE, f"nodes {numbers} are a quorum, but don't serve")


def has_obstacle(group: Group) -> bool:
    """Return whether a node would deny its vote to a candidate without being able to campaign itself."""
    return any(
        candidate.raft.configuration.is_voter(node.number) and candidate.log_end < node.log_end
        for node in group.nodes
        if not (may_campaign(node.raft) or node.raft.abstains)
        for candidate in group.nodes
    )


def must_serve(group: Group, up: Sequence[Driver]) -> bool:
    """Return whether the voters among `up` are a quorum, and one of them has a state.

    That must hold in each configuration that is or may come into force.  A replica that has lost its log
    doesn't count, because it doesn't vote.
    """
    index = len(group.committed)
    later = (each for node in up for at, each in node.raft.configurations if at > index and each.voters)
    with_state = {node.number for node in up if not node.raft.is_uninitialized}
    voting = with_state | {node.number for node in up if node.has_discarded}
    return all(
        is_quorum(each, voting) and not with_state.isdisjoint(each.voters)
        for each in (group.configuration_at(index), *later)
    )


def _serves(group: Group, up: Sequence[Driver], is_done: Callable[[], bool]) -> bool:
    """Run only the nodes `up`, and return whether they commit an entry, confirm a read and get done."""
    group.has_heartbeats = True
    for node in up:
        node.raft.stall(0, wants_snapshot=False)
        for peer in group.nodes:
            if peer not in up or node.misses_claims:
                node.link_down(peer.number)
        node.misses_claims = False
    group.connect(up)
    committed, reads, proposed_in = len(group.committed), group.confirmed_reads, 0
    for _ in range(HEARTBEATS_MAX):
        _run_heartbeat(group, up)
        if len(group.committed) > committed and group.confirmed_reads > reads and is_done():
            return True
        for node in up:
            if node.raft.role is LEADER and node.raft.term > proposed_in and not node.raft.transferring_to:
                proposed_in = node.raft.term
                node.raft.propose(EntryKind.BATCHES, b"")
                node.stepped()
    return False


def _run_heartbeat(group: Group, up: Sequence[Driver]) -> None:
    """Run for one heartbeat interval without faults."""
    group.now_ms += HEARTBEAT_MS
    for node in up:
        if node.raft.role is LEADER:
            node.beat()
            group.read(node)
    members = group.configuration_at(len(group.committed)).nodes
    for node in up:
        if group.committed and node.number not in members:
            node.retire(len(group.committed), group.committed[-1])
    for node in group.rng.sample(up, len(up)):
        node.tick()
        _deliver_all(up)
    for node in up:
        if node.raft.role is LEADER:
            node.check_quorum()


def _deliver_all(up: Sequence[Driver]) -> None:
    for _ in range(ROUNDS_MAX):
        for node in up:
            for sender, inbox in node.inboxes.items():
                while inbox:
                    node.receive(sender, inbox.popleft())
            node.sync(len(node.awaiting_sync))
            node.install()
        if not any(node.awaiting_sync or any(node.inboxes.values()) for node in up):
            return
    raise ViolationError(Checker.CONVERGENCE, "the nodes exchange messages without end")


def _is_at_rest(group: Group) -> bool:
    if len(leaders := group.leaders()) != 1:
        return False
    leader, index = leaders[0].raft, len(group.committed)
    configuration = group.configuration_at(index)
    return (
        leader.is_settled
        and leader.node_id in configuration.voters
        and leader.next_deadline_ms() == inf
        and all(
            node.raft.configuration == configuration and node.raft.last_index == node.applied_index == index
            if node.number in configuration.nodes
            else node.raft.is_uninitialized
            for node in group.nodes
        )
    )
