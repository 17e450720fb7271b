"""Checks that leadership is stable and fails over promptly when nodes are busy on a reliable network.

- A busy leader keeps its groups as long as it can reach a quorum.  No other node is elected.
- A leader that is killed, stopped, hung, partitioned or busy for longer than its keepalives last is replaced
  within REPLACED_MS, counted while a quorum of other nodes isn't busy.
- A partitioned leader steps down, even if it is repeatedly busy.
- All replicas execute a long entry concurrently rather than in sequence, if flow control allows and
  the leader has not just seen the same command (`redraft.replica.slow_entries`).
- No leader transfers its group to a busy node.

The checker inspects the nodes every WATCH_MS and at each election.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, NamedTuple

from redraft.raft.configuration import Configuration
from redraft.raft.core import Role
from redraft.raft.messages import Pong, RequestVote
from redraft.raft.progress import ProgressState
from redraft.replica.replica import Replica
from redraft.replica.slow_entries import SUSPECTED_EVERY_MS
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.machine import Process
from redraft.simulation.world.timed_applier import LONG_WRITE
from redraft.simulation.world.violations import Checker

WATCH_MS = 20
SETTLED_MS = 2000
"""The grace period after a leader regains its quorum, during which another node may still be elected."""
REPLACED_MS = 3000
"""How long a group with an available quorum may lack a leader.  It allows two elections, for split votes."""
START_SKEW_MS_MAX = 250
"""The longest delay between the first and the last replica starting to execute a long entry."""
PAUSE_MS = 150
"""The gap between two ticks above which a process is considered to have been busy."""
NEVER_US = -(1 << 60)


class _LongEntry(NamedTuple):
    """When, and on which node, the execution of a slow log entry first began."""

    began_us: int
    first: int
    behind: frozenset[int]
    """The followers to which the leader couldn't yet send the entry because of flow control."""
    is_repeated: bool
    """Whether the leader has just applied the same command, and so expects this one to be fast."""


@dataclass
class _Node:
    """The observed tick history of one node's process."""

    process: Process
    started_us: int
    ticked_us: int
    pauses_us: list[int] = field(default_factory=list)
    """The times at which the process's busy periods ended."""


class Availability:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._connected: dict[tuple[int, int], tuple[int, int]] = {}
        """Maps each connected pair of nodes to their link's id and the time since which it has been up."""
        self._nodes: dict[int, _Node] = {}
        self._leaders: dict[int, Process] = {}
        self._terms: dict[int, int] = {}
        """Maps each group to the term of its latest leader."""
        self._reached_us: dict[int, int] = {}
        """Maps each group to the last time at which its leader could reach a quorum."""
        self._vacant_us: dict[int, int] = {}
        """Maps each leaderless group to the time since which an election has been possible."""
        self._transfers: dict[int, tuple[int, int, Process]] = {}
        """Maps each group to its last leadership transfer, as (target, time last seen, old leader)."""
        self._objections: dict[tuple[int, int, int], str] = {}
        """Maps (group, term, candidate) to why the campaign was unjustified, or "" if it was justified."""
        self._entries: dict[tuple[int, int], _LongEntry] = {}
        self._applied: dict[int, int] = {}
        """Maps each group to the last entry that a leader has applied."""
        self._long_write_us: dict[tuple[int, int], int] = {}
        """Maps (node, group) to the last turn in which the node, as leader, has applied a `LONG_WRITE`."""
        cluster.on_tick.append(self._ticked)
        cluster.on_turn.append(self._turned)
        cluster.on_message.append(self._sent)
        cluster.on_long_entry = self._begins
        cluster.invariants.on_elected.append(self._elected)
        cluster.events.after(0, self._watch)

    # ---- observations ----

    def _watch(self) -> None:
        cluster, now_us = self._cluster, self._cluster.events.now_us
        numbers = sorted(cluster.machines)
        for one in numbers:
            for other in numbers:
                if one < other:
                    self._observe_pair(one, other)
        for group in (0, *(each.group_id for each in cluster.map.groups)):
            self._observe_group(group, now_us)
            if cluster.network.half_blocked:  # Keepalives may still reach a partitioned leader.
                self._reached_us[group] = now_us
        cluster.events.after(WATCH_MS * MS, self._watch)

    def _observe_pair(self, one: int, other: int) -> None:
        network, pair = self._cluster.network, (one, other)
        link = network.links.get(pair)
        back = network.links.get((other, one))
        if (
            link is None
            or back is None
            or link.closed
            or back.closed
            or not (link.is_up and back.is_up)
            or not network.can_connect(one, other)
            or not (_is_live(link.here) and _is_live(link.there))
        ):
            self._connected.pop(pair, None)
        elif self._connected.get(pair, (0, 0))[0] != link.link_id:
            self._connected[pair] = link.link_id, self._cluster.events.now_us

    def _since_us(self, one: int, other: int) -> int:
        """Return the time since which two nodes have been connected, or the far future if they aren't."""
        if one == other:
            return NEVER_US
        self._observe_pair(min(one, other), max(one, other))
        return self._connected.get((min(one, other), max(one, other)), (0, -NEVER_US))[1]

    def _quorum_since_us(self, leader: Process, group: int, *, or_busy: bool = False) -> int:
        """Return the time since which a leader has had contact with a quorum, or else the far future.

        With `or_busy`, busy voters count even if they haven't heard of the leader yet.
        """
        replica = leader.node.replicas[group]

        def since_us(voter: int) -> int:
            process = self._cluster.machines[voter].process
            follower = process.node.replicas.get(group) if process is not None else None
            is_excused = or_busy and process is not None and process.main_thread.is_busy
            if follower is None or (follower.raft.leader_id != leader.number and not is_excused):
                return -NEVER_US
            return self._since_us(leader.number, voter)

        return -replica.raft.configuration.quorum_value(
            lambda voter: -(NEVER_US if voter == leader.number else since_us(voter))
        )

    def _observe_group(self, group: int, now_us: int) -> None:
        leader = self._leaders.get(group)
        replica = _led(leader, group) if leader is not None else None
        if (
            leader is not None
            and replica is not None
            and _is_live(leader)
            and (
                self._quorum_since_us(leader, group, or_busy=True) <= now_us
                or (leader.main_thread.is_busy and self._cluster.network.half_blocked)
            )
        ):
            self._reached_us[group] = now_us
            self._vacant_us.pop(group, None)
            return
        configuration = self._configuration(group)
        if configuration is None or not self._can_elect(configuration):
            self._vacant_us.pop(group, None)
            return
        vacant_us = now_us - self._vacant_us.setdefault(group, now_us)
        Checker.AVAILABILITY.require(
            vacant_us <= REPLACED_MS * MS,
            f"group {group} has had no leader for {vacant_us // MS} ms, although a quorum is free",
        )

    def _configuration(self, group: int) -> Configuration | None:
        replicas = [
            process.node.replicas[group]
            for process in self._cluster.processes
            if group in process.node.replicas
        ]
        newest = max(replicas, key=lambda replica: replica.raft.configuration_index, default=None)
        return newest.raft.configuration if newest is not None else None

    def _can_elect(self, configuration: Configuration) -> bool:
        """Return whether a majority of the voters are running, not busy, and connected to each other."""
        free = [process.number for process in self._cluster.processes if not process.is_away]
        free = [number for number in free if number in configuration.voters]
        reached = [
            number
            for number in free
            if all(self._since_us(number, other) <= self._cluster.events.now_us for other in free)
        ]
        return 2 * len(reached) > len(configuration.voters)

    # ---- event hooks ----

    def _sent(self, number: int, peer: int, group: int, message: Any) -> None:
        """On a vote request, record whether the campaign disrupts a leader that still has its quorum."""
        if isinstance(message, Pong):  # Its sender may hang before the next observation.
            self._answered(peer)
        if not isinstance(message, RequestVote) or message.pre_vote:
            return
        campaign = (group, message.term, number)
        if campaign in self._objections:
            return
        self._objections[campaign] = ""
        leader = self._leaders.get(group)
        if leader is None or not _is_live(leader):
            return
        reached_ms = self._reached_ms(leader, group)
        if reached_ms > SETTLED_MS and not self._is_given_to(number, leader, group):
            state = "busy" if leader.main_thread.is_busy else "idle"
            self._objections[campaign] = (
                f"node {number} campaigns in group {group}, although the leader, the {state} node"
                f" {leader.number}, has reached a quorum for {reached_ms} ms"
            )

    def _answered(self, number: int) -> None:
        """Note the groups in which a leader that has just been answered has a quorum."""
        now_us = self._cluster.events.now_us
        for group, leader in self._leaders.items():
            is_led = leader.number == number and _led(leader, group) is not None
            if is_led and self._quorum_since_us(leader, group) <= now_us:
                self._reached_us[group] = now_us

    def _reached_ms(self, leader: Process, group: int) -> int:
        """Return how long a leader has had contact with a quorum, or a negative number if it has none."""
        return (self._cluster.events.now_us - self._quorum_since_us(leader, group)) // MS

    def _is_given_to(self, number: int | None, leader: Process, group: int) -> bool:
        """Return whether `leader` just transferred a group to node `number`, or to any node if None."""
        target, seen_us, giver = self._transfers.get(group, (0, NEVER_US, leader))
        is_recent = self._cluster.events.now_us - seen_us < 2 * WATCH_MS * MS
        return is_recent and giver is leader and number in (None, target)

    def _elected(self, number: int, group: int) -> None:
        """Record a new leader, and fail if its campaign was unjustified."""
        process = self._cluster.machines[number].process
        assert process is not None
        term = self._terms[group] = process.node.replicas[group].raft.term
        self._leaders[group] = process
        self._vacant_us.pop(group, None)
        self._reached_us[group] = self._cluster.events.now_us
        objection = self._objections.get((group, term, number), "")
        Checker.AVAILABILITY.require(not objection, objection)

    def _check_resignation(self, process: Process, group: int) -> None:
        """Check that a leader that steps down has lost its quorum, or that another node had to campaign."""
        raft, led_term = process.node.replicas[group].raft, self._terms[group]
        if raft.term > led_term:
            for (of, term, _candidate), objection in self._objections.items():
                Checker.AVAILABILITY.require(
                    of != group or not led_term < term <= raft.term or not objection, objection
                )
            return
        reached_ms = self._reached_ms(process, group)
        Checker.AVAILABILITY.require(
            reached_ms <= SETTLED_MS or self._is_given_to(None, process, group),
            f"node {process.number} steps down in group {group}, although it has reached a quorum for"
            f" {reached_ms} ms",
        )

    def _ticked(self, process: Process) -> None:
        now_us = self._cluster.events.now_us
        node = self._nodes.get(process.number)
        if node is None or node.process is not process:
            node = self._nodes[process.number] = _Node(process, now_us, now_us)
        if now_us - node.ticked_us > PAUSE_MS * MS:
            node.pauses_us.append(now_us)
        node.ticked_us = now_us
        for group in process.node.leaders.led:
            if self._leaders.get(group) is process:
                self._check_contact(node, group, now_us)

    def _check_contact(self, node: _Node, group: int, now_us: int) -> None:
        """Check that a leader without a quorum steps down in time, allowing for its first busy periods.

        A keepalive that a partition delayed counts as contact, even if its sender has since hung.
        """
        if self._quorum_since_us(node.process, group, or_busy=True) <= now_us:
            return
        late_us = self._cluster.network.late_keepalive_us.get(node.process.number, 0)
        reached_us = max(self._reached_us.get(group, now_us), late_us)
        pauses_us = [ended_us for ended_us in node.pauses_us if ended_us > reached_us]
        # One busy period is excused, plus one per follower in a quorum, whose old keepalive counts as
        # contact.
        counted = 1 + max(1, len(node.process.node.replicas[group].raft.configuration.voters) // 2)
        since_us = pauses_us[:counted][-1] if pauses_us else reached_us
        config = self._cluster.config
        allowed_ms = 1.05 * config.election_timeout_ms + 2 * config.heartbeat_ms + 3 * WATCH_MS
        Checker.AVAILABILITY.require(
            now_us - since_us <= allowed_ms * MS,
            f"node {node.process.number} still leads group {group},"
            f" {(now_us - reached_us) // MS} ms after it last reached a quorum",
        )

    def _turned(self, process: Process) -> None:
        now_us = self._cluster.events.now_us
        for group, leader in list(self._leaders.items()):
            if leader is process and _led(process, group) is None:
                del self._leaders[group]
                self._check_resignation(process, group)
        for group, replica in process.node.leaders.led.items():
            self._note_long_writes(process, group, replica)
            target = replica.raft.transferring_to
            if not target:
                continue
            known = self._transfers.get(group)
            self._transfers[group] = target, process.main_thread.now_us, process
            other = self._cluster.machines[target].process
            if (known is not None and known[0] == target and known[2] is process) or other is None:
                continue
            busy_us = now_us - other.main_thread.busy_since_us if other.main_thread.is_busy else 0
            Checker.AVAILABILITY.require(
                busy_us <= (5 * self._cluster.config.heartbeat_ms + WATCH_MS) * MS,
                f"node {process.number} hands group {group} to node {target}, which is busy",
            )

    def _note_long_writes(self, process: Process, group: int, replica: Replica) -> None:
        """Look at the entries of a leader's turn, including those whose commands were not executed."""
        log, applied = replica.raft.log, replica.applier.applied_index
        first = max(self._applied.get(group, 0) + 1, log.first_index)
        self._applied[group] = max(first - 1, applied)  # A stale leader must not move it back.
        if first <= applied and any(
            LONG_WRITE in each.data for each in log.slice(first, applied + 1, 1 << 60)
        ):
            self._long_write_us[process.number, group] = self._cluster.events.now_us

    def _begins(self, process: Process, group: int, index: int) -> None:
        """Check that an idle replica starts a long entry at about the same time as the first replica."""
        now_us = process.main_thread.now_us
        quiet_us = self._cluster.events.now_us - self._long_write_us.get((process.number, group), NEVER_US)
        behind = _held_back(process.node.replicas.get(group), index)
        begun = _LongEntry(now_us, process.number, behind, is_repeated=quiet_us < SUSPECTED_EVERY_MS * MS)
        first = self._entries.setdefault((group, index), begun)
        late_us = now_us - first.began_us
        node = self._nodes.get(process.number)
        was_free = (
            node is not None
            and node.process is process
            and process.number not in first.behind
            and node.started_us < first.began_us
            and process.main_thread.busy_until_us < first.began_us
            and now_us == self._cluster.events.now_us
            and first.began_us - self._since_us(process.number, first.first) > START_SKEW_MS_MAX * MS
        )
        Checker.AVAILABILITY.require(
            not was_free or first.is_repeated or late_us <= START_SKEW_MS_MAX * MS,
            f"node {process.number} executes entry {index} of group {group} {late_us // MS} ms after node"
            f" {first.first}, and was free",
        )


def _held_back(replica: Replica | None, index: int) -> frozenset[int]:
    """Return the followers that can't be sent entry `index` yet: probed, in a snapshot, or throttled.

    A follower that was told to campaign counts too, because a candidate doesn't hear of the entry's commit.
    """
    if replica is None:
        return frozenset()
    return frozenset(
        peer
        for peer, progress in replica.raft.progress.items()
        if progress.state is not ProgressState.REPLICATE
        or (peer == replica.raft.transferring_to and progress.match_index == replica.raft.log.last_index)
        or (
            progress.next_index <= index
            and len(progress.inflight) >= replica.raft.options.inflight_appends_max
        )
    )


def _is_live(process: object) -> bool:
    """Return whether a process is alive and isn't paused, hung, or busy beyond its keepalive limit."""
    assert isinstance(process, Process)
    thread = process.main_thread
    over = thread.is_busy and thread.now_us - thread.ticked_us > thread.busy_max_s * 1000 * MS
    return process.alive and not (process.paused or thread.hangs or over)


def _led(process: Process, group: int) -> Replica | None:
    """Return a process's replica of a group if that replica is the leader, and otherwise None."""
    replica = process.node.replicas.get(group)
    return replica if replica is not None and replica.raft.role is Role.LEADER else None
