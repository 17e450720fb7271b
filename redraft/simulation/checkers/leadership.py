"""Checks what a leader concludes from heartbeats, whether or not a client is reading.

- A leader takes a round as confirmed only if a quorum has answered it before leaving the leader's term.
- While a leader believes in its lease, the promises of a quorum back it, no node whose promise it counts has
  voted in a later term, and no later leader exists.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from redraft.raft.core import LEADER, Raft
from redraft.raft.liveness import Liveness, Pong
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.machine import Process
from redraft.simulation.world.raft_invariants import RaftInvariants, is_quorum
from redraft.simulation.world.violations import Checker, ViolationError


class Confirmations:
    def __init__(self, invariants: RaftInvariants) -> None:
        self._invariants = invariants
        self._answered: dict[tuple[int, int], int] = {}
        """Maps (sender, receiver) to the latest round that a Pong has answered."""
        self._led: dict[int, dict[int, int]] = {}
        """Maps each node and group to the last term in which the node was seen to lead."""
        self._left_after: dict[tuple[int, int, int], int] = {}
        """Maps (group, term, node) to the last round that the node answered before it left the term."""

    def sent(self, number: int, peer: int, _group: int, message: Any) -> None:
        if type(message) is not Pong:
            return
        before = self._answered.get((number, peer), 0)
        self._answered[number, peer] = max(before, message.round)
        for group, term in self._led.get(peer, {}).items():
            if self._invariants.term_of(number, group) > term:
                self._left_after.setdefault((group, term, number), before)
            else:  # A crash may have undone a term that was not synced.
                self._left_after.pop((group, term, number), None)

    def check(self, group: int, raft: Raft, liveness: Liveness) -> int:
        """Check and return the latest round that a leader takes as confirmed."""
        number, term, configuration = raft.node_id, raft.term, raft.configuration
        self._led.setdefault(number, {})[group] = term
        if confirmed := liveness.confirmed_round(group, configuration):
            answered = [
                peer
                for peer in raft.progress
                if self._left_after.get((group, term, peer), self._answered.get((peer, number), 0))
                >= confirmed
            ]
            if not is_quorum(configuration, [number, *answered]):
                raise ViolationError(
                    Checker.LEASES,
                    f"node {number} confirms round {confirmed} in group {group}, but only {answered}"
                    f" answered it in term {term}, under {configuration}",
                )
        return confirmed


def check_lease(
    group: int, raft: Raft, liveness: Liveness, now_ms: float, others: Iterable[Raft]
) -> dict[int, float]:
    """Check a leader that believes in its lease against other cores, and return when each promise ends."""
    promised = {
        peer: until_ms
        for peer, state in liveness.peers.items()
        if state.supporters.get(group) == raft.term
        and (until_ms := state.contact_ms + state.lease_ms) > now_ms
    }
    who = f"node {raft.node_id} holds a lease on group {group} in term {raft.term}"
    if not is_quorum(raft.configuration, [raft.node_id, *promised]):
        raise ViolationError(Checker.LEASES, f"{who} with promises of {promised} under {raft.configuration}")
    for other in others:
        if other.term > raft.term and other.voted_for and (other.role is LEADER or other.node_id in promised):
            what = "leads" if other.role is LEADER else "has broken its promise and voted"
            raise ViolationError(
                Checker.LEASES, f"{who}, but node {other.node_id} {what} in term {other.term}"
            )
    return promised


class Leadership:
    """Checks a cluster's confirmations whenever a leader has new answers.  `leases` checks its leases."""

    def __init__(self, cluster: Cluster) -> None:
        self._confirmations = Confirmations(cluster.invariants)
        self._rounds: dict[int, tuple[int, ...]] = {}
        """A fingerprint of the answers that each node had when it was last checked."""
        cluster.on_message.append(self._confirmations.sent)
        cluster.on_turn.append(self._turned)

    def _turned(self, process: Process) -> None:
        if led := process.node.leaders.led:
            liveness = process.node.liveness
            rounds = (liveness.change_count, *[state.acked_round for state in liveness.peers.values()])
            if rounds != self._rounds.get(process.number):
                self._rounds[process.number] = rounds
                for group, replica in led.items():
                    if replica.raft.role is LEADER:
                        self._confirmations.check(group, replica.raft, liveness)
