"""Checks that a group recovers and comes to rest once its timers run and all messages arrive."""

from __future__ import annotations

from math import inf

from redraft.raft.entry import EntryKind
from redraft.simulation.core.driver import TIMEOUT_MS
from redraft.simulation.core.group import Group
from redraft.simulation.world.violations import Checker, ViolationError

HEARTBEAT_MS = TIMEOUT_MS / 3
HEARTBEATS_MAX = 600
ROUNDS_MAX = 2000
"""The number of exchanges after which nodes that go on talking, with no time passing, are in a loop."""


def recover(group: Group) -> None:
    """Run until all members have committed a new entry, and the leader has confirmed a read and is idle."""
    group.connect(group.nodes)
    for node in group.nodes:
        node.raft.stall(0, wants_snapshot=False)
    committed, reads, proposed_in = len(group.committed), group.confirmed_reads, 0
    for _ in range(HEARTBEATS_MAX):
        _run_heartbeat(group)
        if len(group.committed) > committed and group.confirmed_reads > reads and _is_at_rest(group):
            return
        for leader in group.leaders():
            if leader.raft.term > proposed_in and not leader.raft.transferring_to:
                proposed_in = leader.raft.term
                leader.raft.propose(EntryKind.BATCHES, b"")
                leader.stepped()
    raise ViolationError(Checker.CONVERGENCE, "the group doesn't come to rest after the faults have ended")


def _run_heartbeat(group: Group) -> None:
    """Run for one heartbeat interval without faults."""
    group.now_ms += HEARTBEAT_MS
    for leader in group.leaders():
        leader.beat()
        group.read(leader)
    members = group.configuration_at(len(group.committed)).nodes
    for node in group.nodes:
        if group.committed and node.number not in members:
            node.retire(len(group.committed), group.committed[-1])
    for node in group.rng.sample(group.nodes, len(group.nodes)):
        node.tick()
        _deliver_all(group)
    for leader in group.leaders():
        leader.check_quorum()


def _deliver_all(group: Group) -> None:
    for _ in range(ROUNDS_MAX):
        for node in group.nodes:
            for sender, inbox in node.inboxes.items():
                while inbox:
                    node.receive(sender, inbox.popleft())
            node.sync(len(node.awaiting_sync))
            node.install()
        if not any(node.awaiting_sync or any(node.inboxes.values()) for node in group.nodes):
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
