"""The heartbeats between this node and its peers, and what follows from their answers.

A liveness round (`redraft.raft.liveness`) stands for a heartbeat of every group that is led from here.  By
the answers a leader knows that it still leads (CheckQuorum, thesis §6.2; read indexes and leases, §6.4), and
the node which peers answer.  The median of all wall clocks is the time that group clocks follow.

Most peers of a large cluster are seldom asked (`ping_schedule`).  Such a peer counts as answering until it
leaves a Ping unanswered.  The topology's leader asks all nodes, and tells all when it begins to miss one;
each then asks that one itself.  So nobody is taken for silent on another node's word.

A thousand groups need not be counted at each heartbeat: as long as nothing changed that could cost one its
supporters, the oldest of the peers' last answers is good enough for all.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from typing import Any, Final, NamedTuple

from redraft.commands.semantics import RELEASE_0_3
from redraft.node.peers.group_leaders import GroupLeaders
from redraft.node.peers.peer_links import Links
from redraft.node.peers.ping_schedule import PingSchedule
from redraft.node.runtime.context import NodeContext
from redraft.node.runtime.health import Health
from redraft.node.transport.node_messages import NO_GROUP, Missed
from redraft.raft.core import NEVER_MS, Role
from redraft.raft.messages import LAGGING, OVER_MEMORY, Busy, LeaderClaims
from redraft.replica.replica import Replica
from redraft.topology.cluster_map import Group
from redraft.topology.state import TOPOLOGY_GROUP

MISSED_MAX: Final = 2
"""A peer that left more heartbeats unanswered is not counted on."""
FRESH_HEARTBEATS: Final = 2
"""With a peer whose last answer is older, groups are counted one by one: most may do without it."""


class Contact(NamedTuple):
    """How well this node reaches a peer; itself it always reaches."""

    linked_ms: float
    """For how long the link has been up; 0 without one."""
    silent_ms: float
    """For how long it has not answered: a heartbeat at most if it owes no answer, or since this node runs."""
    queued_bytes: int
    """What waits to be sent to it."""
    answers: bool
    """Whether there is a link, and heartbeats are answered on it."""


class Heartbeat:
    """Exchanges liveness messages with the peers, for all groups at once."""

    def __init__(
        self,
        context: NodeContext,
        links: Links,
        leaders: GroupLeaders,
        health: Health,
        stepped: Callable[[Replica], None],
    ) -> None:
        self._context = context
        self._links = links
        self._leaders = leaders
        self._liveness = leaders.liveness
        self._health = health
        self._stepped = stepped
        self._flags = health.flags
        """As of the last tick or heartbeat; read rounds are too many to measure for each."""
        self._answered_ms: dict[int, float] = {}
        """By peer: until when it answered on earlier links."""
        self._schedule = PingSchedule(context, links, leaders)
        leaders.on_elected = self.open_read_round  # their links may have been quiet
        self._missed: set[int] = set()
        """At the topology's leader: the nodes that did not answer as of the last heartbeat."""
        self._vouched = (-1, NEVER_MS)
        """The liveness changes and the oldest answer at the last heartbeat that was good enough for all."""
        self._resumed_ms = NEVER_MS
        self._excused_ms: dict[int, tuple[tuple[int, float], float]] = {}
        """By group: the term and the last contact before a pause of this node, and when that ended."""
        self.on_claims: Callable[[int], None] = lambda _version: None
        """Called with the version of LeaderClaims as they are sent: the keepalives of a busy node have it.

        A new leader may be busy at once, with an entry that its predecessor has not finished.
        """
        self.wall_offset_ms = 0.0
        """The median of the linked nodes' wall clocks minus this node's own."""

    # ---- rounds ----

    def open_round(self, peers: Iterable[int] | None = None) -> int:
        """Open a round for these peers or all, which leaves with the next `flush`; returns its number."""
        self.note_health()
        context = self._context
        return self._liveness.open_round(context.now_ms(), context.clock.wall_ms(), self._flags, peers)

    def open_read_round(self, peers: Collection[int]) -> int:
        """The same without a look at this node's health."""
        context = self._context
        return self._liveness.open_round(context.now_ms(), context.clock.wall_ms(), self._flags, peers)

    def note_health(self) -> None:
        """Take note of what the peers are to hear of this node.

        A change is news even if it is undone before the next heartbeat: a quiet peer may have heard of it.
        """
        before, self._flags = self._flags, self._health.flags
        if (before ^ self._flags) & ~LAGGING:  # that one changes often, and concerns only this node's leaders
            self._schedule.has_news = True

    def on_busy(self, peer: int, message: Busy) -> None:
        """A peer is alive, although it does not answer."""
        self._liveness.on_busy(peer, message, self._context.now_ms())

    def on_missed(self, _peer: int, _group: int, message: Missed) -> None:
        """The topology's leader misses these nodes: see whether they answer here."""
        self._schedule.watched.update(message.nodes)

    def link_down(self, peer: int, now_ms: float) -> None:
        """The link to a peer broke."""
        self._answered_ms[peer] = self._alive_ms(peer, now_ms)
        self._liveness.link_down(peer, now_ms)

    def step(self, peer: int, _group: int, message: Any) -> None:
        """Take a peer's liveness message."""
        context = self._context
        self._liveness.step(peer, message, context.now_ms(), context.clock.wall_ms(), self._flags)

    def flush(self) -> None:
        """Send what is due to peers."""
        for peer, message in self._liveness.take_messages():
            self._links.send(peer, NO_GROUP, message)
            if type(message) is LeaderClaims:
                self.on_claims(message.version)

    def beat(self, now_ms: float) -> None:
        """Open a round; tell the groups led from here when their quorum last answered, and set the clock."""
        self.note_health()
        self.open_read_round(self._schedule.take(now_ms))
        self._check_quorums(now_ms)
        offsets = [state.wall_offset_ms for state in self._liveness.peers.values() if state.linked]
        self.wall_offset_ms = sorted([0.0, *offsets])[len(offsets) // 2]
        self._report_missed(now_ms)

    def _report_missed(self, now_ms: float) -> None:
        """At the topology's leader: tell all peers of the nodes that have just stopped answering."""
        replica = self._leaders.led.get(TOPOLOGY_GROUP)
        if replica is None or self._context.semantics < RELEASE_0_3:
            self._missed.clear()
            return
        state_of, since_ms = self._liveness.peer, now_ms - self._patience_ms()
        late = [peer for peer in replica.raft.progress if state_of(peer).contact_ms < since_ms]
        before, self._missed = self._missed, {peer for peer in late if not self.answers(peer)}
        if new := sorted(self._missed - before):
            for peer in sorted(self._links.by_peer.keys() - self._missed):
                self._links.send(peer, NO_GROUP, Missed(new))

    def _check_quorums(self, now_ms: float) -> None:
        """Tell leaders when their quorum last answered; those that rest only if it may be in doubt."""
        liveness, awake = self._liveness, self._context.awake
        floor_ms, changes = min(liveness.oldest_contact_ms(), now_ms), liveness.change_count
        fresh = now_ms - floor_ms <= FRESH_HEARTBEATS * self._context.config.heartbeat_ms
        vouched_changes, vouched_ms = self._vouched
        if fresh:
            self._vouched = changes, floor_ms
        replicas = awake.replicas if fresh and changes == vouched_changes else self._leaders.led
        for group, replica in list(replicas.items()):
            raft = replica.raft
            if raft.role is not Role.LEADER:
                continue
            known = (changes, raft.configuration_index)
            is_vouched = replica.quorum_checked == (vouched_changes, raft.configuration_index)
            if fresh and replica.quorum_checked == known:
                contact_ms = floor_ms
            else:
                contact_ms = liveness.quorum_alive_ms(group, raft.configuration)
                is_supported = liveness.quorum_contact_ms(group, raft.configuration) > NEVER_MS
                replica.quorum_checked = known if is_supported else None
                if not is_supported:
                    awake.wake(replica)
            contact_ms = self._excuse(replica, contact_ms)
            raft.quorum_contact(max(contact_ms, vouched_ms) if is_vouched else contact_ms, now_ms)
            if not replica.leads:
                self._stepped(replica)

    # ---- pauses of this node ----

    def resume(self, replicas: Iterable[Replica], now_ms: float) -> None:
        """This node was busy or stopped for a while: its peers' messages wait, so it judges nobody yet."""
        self._resumed_ms = now_ms
        for replica in replicas:
            raft = replica.raft
            if raft.role is Role.FOLLOWER and raft.leader_id:
                group = replica.group.group_id
                contact_ms = self._liveness.leader_contact_ms(raft.leader_id, group, raft.term)
                raft.leader_heard(self._excuse(replica, contact_ms))

    def sent_since_ms(self, peer: int) -> float:
        """Return since when this node may have acted without knowing of what a peer has just told it."""
        context = self._context
        return context.request_clock.attentive_ms() - self._liveness.peer(peer).rtt_ms

    def _excuse(self, replica: Replica, contact_ms: float) -> float:
        """Return the last contact, or the end of a pause after it; once for each contact.

        Otherwise a node that is cut off and pauses again and again would never act.  A contact that goes
        back, as when support is withdrawn, is no new one.
        """
        if contact_ms >= self._resumed_ms:
            return contact_ms
        group, contact = replica.group.group_id, (replica.raft.term, contact_ms)
        excused = self._excused_ms.get(group)
        if excused is None or excused[0] < contact:
            excused = self._excused_ms[group] = (contact, self._resumed_ms)
        return max(contact_ms, excused[1])

    # ---- what a leader may claim ----

    def lease_holds(self, replica: Replica) -> bool:
        """Whether a quorum promised, within the lease, to elect nobody else."""
        raft, context = replica.raft, self._context
        if raft.transferred_in_term:
            return False
        contact_ms = self._liveness.quorum_contact_ms(replica.group.group_id, raft.configuration)
        return context.now_ms() < contact_ms + context.config.lease_ms

    def wall_ms(self) -> float:
        """Return the median wall clock of the linked nodes."""
        return self._context.clock.wall_ms() + self.wall_offset_ms

    def group_clock_ms(self, replica: Replica) -> int:
        """Return the time of a group that is led from here."""
        assert replica.clock is not None
        context = self._context
        if context.role.is_standby:
            return replica.clock.jump_to(context.role.group_time_ms(self.wall_ms()), context.now_ms())
        return replica.clock.read(context.clock.wall_ms() + self.wall_offset_ms, context.now_ms())

    # ---- what is known of peers ----

    def is_over_memory(self, group: Group) -> bool:
        """Whether a voter of a group is over its memory limit, so that growing commands must be refused."""
        return self.is_any_over_memory(group.voters)

    def is_any_over_memory(self, nodes: Iterable[int]) -> bool:
        """Whether this node or one of those is over its memory limit."""
        peers = self._liveness.peers
        for node in nodes:  # for every entry: cheaper than a generator
            if node in peers and peers[node].flags & OVER_MEMORY:  # without a link it has no flags
                return True
        return self._health.over_memory

    def _patience_ms(self) -> float:
        return self._context.config.heartbeat_ms * (MISSED_MAX + 1)

    def _alive_ms(self, peer: int, now_ms: float) -> float:
        """Return until when a peer counts as having answered, on this link or an earlier one."""
        context = self._context
        alive_ms = self._liveness.peer(peer).alive_ms(now_ms, context.config.heartbeat_ms)
        return alive_ms if alive_ms > NEVER_MS else self._answered_ms.get(peer, context.started_ms)

    def in_touch(self, peer: int) -> bool:
        """Whether a peer has just answered.  For replicas of groups led here: others are seldom asked."""
        return self._context.now_ms() - self._liveness.peer(peer).contact_ms <= self._patience_ms()

    def answers(self, peer: int) -> bool:
        """Whether a peer answers when it is asked: a link may look up long after the network has failed."""
        now_ms, interval_ms = self._context.now_ms(), self._context.config.heartbeat_ms
        return now_ms - self._liveness.peer(peer).alive_ms(now_ms, interval_ms) <= self._patience_ms()

    def watch(self, peer: int) -> bool:
        """Return `answers`, and let the next heartbeat go to the peer.  Call it while waiting for one."""
        self._schedule.watched.add(peer)
        return self.answers(peer)

    def contact(self, peer: int) -> Contact:
        """Return how well this node reaches a peer.  This does not wake a quiet link."""
        context = self._context
        now_ms = context.now_ms()
        if peer == context.node_id:
            return Contact(now_ms - context.started_ms, 0.0, 0, True)
        silent_ms = now_ms - self._alive_ms(peer, now_ms)
        link = self._links.by_peer.get(peer)
        if link is None:
            return Contact(0.0, silent_ms, 0, False)
        return Contact(self._links.age_ms(peer), silent_ms, link.queued_bytes, self.answers(peer))
