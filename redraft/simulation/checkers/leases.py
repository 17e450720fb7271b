"""Checks that a read under a lease would be safe, whether or not a client sends one.

A stale read needs a client at the right node, with the right key, in the right few milliseconds.  These
checks find the cause without one.

- A leader's lease and its grants end no later than the promises that a quorum has really made.
  A TimeoutNow voids those promises for the rest of the term.
- While a leader relies on its lease, no voter breaks a promise to it, and no leader of a later term exists.
- A node has saved the length of its promises before it makes one.
- A follower that holds a lease has all entries that a leader has committed.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from math import inf

from redraft.raft.configuration import Configuration
from redraft.raft.messages import Ping, Pong, RequestVote, TimeoutNow, VoteReply
from redraft.replica.replica import Replica
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.machine import Process
from redraft.simulation.world.violations import Checker

ROUNDING_MS = 0.001


class Leases:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._checked: dict[tuple[int, int], int] = {}
        """Maps (group, holder) to the last commit index that was counted."""
        self._pinged_ms: dict[tuple[int, int], float] = {}
        """Maps (node, round) to the time on the node's clock at which it first sent that round's Ping."""
        self._promised_ms: dict[tuple[int, int], float] = {}
        """Maps (node, peer) to the time on the node's clock until which it may rely on the peer's Pongs."""
        self._transferred: dict[Replica, int] = {}
        """Maps each leader to the latest term in which it has sent a TimeoutNow."""
        self.counts = Counter[str]()
        cluster.on_turn.append(self._turned)
        cluster.on_tick.append(self._check_lengths)
        cluster.on_message.append(self._sent)

    def promised_ms(self, leader: Replica) -> float:
        """Return the latest time, on its own clock, at which a leader's lease may end."""
        number = leader.raft.node_id
        promises = {} if self._transferred.get(leader) == leader.raft.term else self._promised_ms
        return reached_by_quorum(
            leader.raft.configuration,
            lambda voter: inf if voter == number else promises.get((number, voter), -inf),
        )

    def _sent(self, sender: int, receiver: int, group: int, message: object) -> None:
        cluster = self._cluster
        if type(message) is Ping:
            self._pinged_ms.setdefault((sender, message.round), cluster.machines[sender].clock.now_ms())
        elif type(message) is Pong and (leader := cluster.node(receiver)) and (peer := cluster.node(sender)):
            is_saved = cluster.machines[sender].metadata.promise_ms >= peer.context.config.timing.promise_ms
            Checker.LEASES.require(is_saved, f"node {sender} would forget its promise at a restart")
            drift = leader.context.config.clock_drift_percent_max / 100
            length_ms = peer.context.config.timing.promise_ms * (1 - drift) + ROUNDING_MS
            until_ms = self._pinged_ms.get((receiver, message.round), -inf) + length_ms
            self._promised_ms[receiver, sender] = max(until_ms, self._promised_ms.get((receiver, sender), 0))
        elif type(message) is TimeoutNow and (node := cluster.node(sender)) and group in node.replicas:
            self._transferred[node.replicas[group]] = message.term
        elif type(message) is RequestVote or (type(message) is VoteReply and message.granted):
            self._check_vote(sender, group, message)

    def _check_vote(self, voter: int, group: int, vote: RequestVote | VoteReply) -> None:
        if vote.pre_vote or self._cluster.machines[voter].clock.ahead_us:  # A long turn sends it only later.
            return
        term = vote.term
        for leader in self._cluster.processes:
            led, peer = leader.node.replicas.get(group), leader.node.liveness.peers.get(voter)
            if led and peer and peer.supporters.get(group, term) < term and _relies_on_lease(leader, led):
                Checker.LEASES.require(
                    peer.contact_ms + peer.lease_ms <= leader.node.context.now_ms()
                    or not led.raft.configuration.is_voter(voter),
                    f"node {voter} votes in term {term} of group {group}, although the lease of node"
                    f" {leader.number} counts on its promise",
                )

    def _check_lengths(self, leader: Process) -> None:
        node = leader.node
        for group, led in node.leaders.led.items():
            if _relies_on_lease(leader, led):
                grants = [grant.until_ms for grant in led.raft.grants.values() if not grant.is_revoked]
                excess_ms = max([node.heartbeat.lease_end_ms(led), *grants]) - self.promised_ms(led)
                Checker.LEASES.require(
                    not excess_ms > 0,  # For a sole voter, both times are infinite.
                    f"a lease of node {leader.number} in group {group} outlasts the promises of a quorum"
                    f" by {excess_ms:.1f} ms",
                )

    def _turned(self, leader: Process) -> None:
        for group, led in leader.node.leaders.led.items():
            if self._transferred.get(led) == led.raft.term:  # The term may end before the next tick.
                self._check_lengths(leader)
            for other in self._cluster.processes:
                replica = other.node.replicas.get(group)
                if replica is None or other is leader:
                    continue
                if replica.raft.lease is not None:
                    self._check_holder(leader, other, group, led.raft.commit_index)
                elif replica.raft.term < led.raft.term and led.leads:
                    Checker.LEASES.require(
                        not _relies_on_lease(other, replica),
                        f"node {other.number} has the leader's lease in group {group}, but node"
                        f" {leader.number} leads in a later term",
                    )

    def _check_holder(self, leader: Process, holder: Process, group: int, index: int) -> None:
        replica, clock = holder.node.replicas[group], holder.machine.clock
        if replica.raft.last_index >= index:
            self.counts["commit under a lease"] += self._checked.get((group, holder.number)) != index
            self._checked[group, holder.number] = index
            return
        # A long turn of the leader takes effect only at its end.
        clock.ahead_us = leader.machine.clock.ahead_us
        drift = holder.node.context.config.clock_drift_percent_max / 100
        leases = holder.node.gateways[group].reads.leases
        holds = clock.now_ms() < replica.raft.lease_end_ms(drift) or (leases and leases.view(replica))
        clock.ahead_us = 0
        Checker.LEASES.require(
            not holds,
            f"node {holder.number} holds a lease in group {group}, but lacks entry {index}, which node "
            f"{leader.number} has committed",
        )


def _relies_on_lease(process: Process, replica: Replica) -> bool:
    node = process.node
    serves = replica.leads and replica.can_propose
    return serves and node.context.config.read_mode != "index" and node.heartbeat.lease_holds(replica)


def reached_by_quorum(configuration: Configuration, value_of: Callable[[int], float]) -> float:
    """Return the highest value that a majority of the voters, and of any outgoing voters, has reached."""
    halves = filter(None, (configuration.voters, configuration.outgoing))
    return min(sorted(map(value_of, voters))[(len(voters) - 1) // 2] for voters in halves)
