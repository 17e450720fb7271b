"""Node-level heartbeats, which provide failure detection, CheckQuorum, leases and a common clock.

One liveness round (`redraft.raft.liveness`) is a heartbeat for every group that this node leads.  The replies
show which peers are alive, and confirm leadership (CheckQuorum, thesis §6.2; read indexes and leases, §6.4).
They also carry the peers' wall clocks, which limit the cluster time (`clock_sync`).

In a large cluster, most peers are rarely pinged (`ping_schedule`).  A peer is considered alive until it
leaves a Ping unanswered for MISSED_MAX heartbeats, and its silence is counted from one heartbeat before that
Ping.  The topology's leader pings all nodes, and broadcasts Missed when a node stops answering.  Each
receiver then pings that node itself, so no node is considered silent on another node's word.

A heartbeat doesn't have to recount the quorum of every group.  As long as nothing has changed that could cost
a leader its supporters, the oldest of the peers' latest replies is a valid contact time for all groups.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from math import inf
from typing import Any, Final, NamedTuple

from redraft.base.denial import NO_DISK_ROOM, Denial
from redraft.base.wiring import unwired
from redraft.node.peers.clock_sync import ClockSync
from redraft.node.peers.group_leaders import GroupLeaders
from redraft.node.peers.peer_links import Links
from redraft.node.peers.ping_schedule import PingSchedule
from redraft.node.runtime.context import NodeContext
from redraft.node.runtime.disk_room import room_of
from redraft.node.runtime.health import Health
from redraft.node.transport.node_messages import NO_GROUP, Missed
from redraft.raft.configuration import Configuration
from redraft.raft.core import NEVER_MS, Role
from redraft.raft.messages import (
    DISK_FULL,
    DISK_SHORT,
    LAGGING,
    LOADING,
    OVER_MEMORY,
    RESERVE_LOW,
    ROOM_BITS,
    SICK,
    Busy,
    LeaderClaims,
)
from redraft.replica.replica import Replica
from redraft.storage.keyspace.budget import UNLIMITED
from redraft.topology.cluster_map import Group
from redraft.topology.state import TOPOLOGY_GROUP

MISSED_MAX: Final = 2
"""A peer is considered unresponsive once it has missed more than this many heartbeats."""
SILENT_MS_MAX: Final = 2000.0
"""How long a connected peer may be silent before it is reported as down."""
FRESH_HEARTBEATS: Final = 2
"""If any peer's last reply is older than this many heartbeats, each group's quorum is checked separately.

Most groups may still have a quorum without that peer.
"""


class Contact(NamedTuple):
    """The state of this node's connection to a peer.  A node always counts as connected to itself."""

    linked_ms: float
    """How long the link has been up, or 0 if there is no link."""
    silent_ms: float
    """How long the peer has been silent.

    This is at most one heartbeat if no Ping is outstanding.  If the peer has never answered, it is this
    node's uptime.
    """
    queued_bytes: int
    """The number of bytes waiting to be sent to the peer."""
    answers: bool
    """Whether the peer is connected and answers heartbeats."""


class Heartbeat:
    """Exchanges liveness messages with the peers, for all groups at once."""

    def __init__(
        self,
        context: NodeContext,
        links: Links,
        leaders: GroupLeaders,
        health: Health,
        stepped: Callable[[Replica], None],
        *,
        clock_sync: ClockSync,
    ) -> None:
        self._clock_sync = clock_sync
        self.group_clock_ms = clock_sync.group_clock_ms
        self._context = context
        self._links = links
        self._leaders = leaders
        self._liveness = leaders.liveness
        self._health = health
        self._stepped = stepped
        self._flags = health.flags
        """This node's health flags, cached at each tick because read rounds are too frequent to recompute."""
        self._answered_ms: dict[int, float] = {}
        """Maps each peer to the last time that it was known to be alive on a previous link."""
        self._schedule = PingSchedule(context, links, leaders)
        # A new leader pings its followers immediately, because it may not have pinged them recently.
        leaders.on_elected = self.open_read_round
        self._missed: set[int] = set()
        """The nodes that were unresponsive at the last heartbeat.  Only the topology's leader tracks them."""
        self._vouched = (-1, NEVER_MS)
        """The liveness change count and the oldest reply's time, as of when all replies were last recent."""
        self._resumed_ms = NEVER_MS
        self._excused_ms: dict[int, tuple[tuple[int, float], float]] = {}
        """Maps each group to the last pause of this node that extended the group's election timer.

        The value is ((term, last contact time), end of the pause).
        """
        self.on_claims: Callable[[int], None] = unwired
        """Called with the version of each LeaderClaims message as it is sent, for use in keepalives.

        This can't wait for a tick, because a new leader may immediately be busy with its predecessor's entry.
        """
        self.interval_ms: float = context.config.heartbeat_ms
        """The shortest `heartbeat_ms` of this node and its peers, so that no follower times out."""

    # ---- rounds ----

    def open_round(self, peers: Iterable[int] | None = None) -> int:
        """Start a heartbeat round to `peers` (by default all), and return its number.  `flush` sends it."""
        self.note_health()
        context = self._context
        return self._liveness.open_round(context.now_ms(), context.clock.wall_ms(), self._flags, peers)

    def open_read_round(self, peers: Collection[int]) -> int:
        """Start a heartbeat round to `peers` using the cached health flags, and return its number."""
        context = self._context
        return self._liveness.open_round(context.now_ms(), context.clock.wall_ms(), self._flags, peers)

    def note_health(self) -> None:
        """Refresh the health flags that heartbeats carry, and schedule a Ping to all peers on a change.

        That Ping is needed even if the change is undone before the next heartbeat, because a rarely pinged
        peer may already have seen the change.
        """
        before, self._flags = self._flags, self._health.flags
        # LAGGING changes often, and matters only to the leaders that this node follows.  The room also
        # changes often, and a peer that needs it can `watch` this node.
        if (before ^ self._flags) & ~(LAGGING | ROOM_BITS):
            self._schedule.has_news = True

    def on_busy(self, peer: int, message: Busy) -> None:
        """Handle a keepalive from a peer that is too busy to answer heartbeats."""
        self._liveness.on_busy(peer, message, self._context.now_ms())

    def on_missed(self, _peer: int, _group: int, message: Missed) -> None:
        """Schedule a Ping to each node that the topology's leader reports as unresponsive."""
        self._schedule.watched.update(message.nodes)

    def link_up(self, peer: int) -> None:
        """Adopt the timing of a newly linked peer, and send it a heartbeat."""
        context = self._context
        lease_ms = context.config.lease_ms(self._links.by_peer[peer].timing)
        self._liveness.link_up(peer, context.now_ms(), lease_ms)
        self._choose_interval()
        self.open_round((peer,))
        self._clock_sync.link_up(peer)

    def _choose_interval(self) -> None:
        wanted = [link.timing.heartbeat_ms or inf for link in self._links.by_peer.values()]
        self.interval_ms = min([self._context.config.heartbeat_ms, *wanted])

    def link_down(self, peer: int, now_ms: float) -> None:
        """Remember when a disconnected peer was last alive, and reset its liveness state."""
        self._answered_ms[peer] = self._alive_ms(peer, now_ms)
        self._liveness.link_down(peer, now_ms)
        self._choose_interval()

    def step(self, peer: int, _group: int, message: Any) -> None:
        """Handle a liveness message from a peer."""
        context = self._context
        self._liveness.step(peer, message, context.now_ms(), context.clock.wall_ms(), self._flags)

    def flush(self) -> bool:
        """Queue the pending liveness messages on their links, and return whether they include new claims."""
        has_claims = False
        for peer, message in self._liveness.take_messages():
            self._links.send(peer, NO_GROUP, message)
            if type(message) is LeaderClaims:
                self.on_claims(message.version)
                has_claims = True
        return has_claims

    def beat(self, now_ms: float) -> None:
        """Start the periodic heartbeat round, run CheckQuorum, and update the cluster time."""
        self.note_health()
        self.open_read_round(pinged := self._schedule.take(now_ms))
        self._check_quorums(now_ms)
        self._clock_sync.beat(pinged)
        self._report_missed(now_ms)

    def _report_missed(self, now_ms: float) -> None:
        """If this node leads the topology, tell all peers which nodes have just stopped answering."""
        replica = self._leaders.led.get(TOPOLOGY_GROUP)
        if replica is None:
            self._missed.clear()
            return
        state_of, since_ms = self._liveness.peer, now_ms - self._patience_ms()
        late = [peer for peer in replica.raft.progress if state_of(peer).contact_ms < since_ms]
        before, self._missed = self._missed, {peer for peer in late if not self.answers(peer)}
        if new := sorted(self._missed - before):
            for peer in sorted(self._links.by_peer.keys() - self._missed):
                self._links.send(peer, NO_GROUP, Missed(new))

    def _check_quorums(self, now_ms: float) -> None:
        """Tell each local leader when its quorum last answered.  Skip idle leaders if nothing changed."""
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
        """Extend the election timers after this node was paused, since heartbeats may still be unread."""
        self._resumed_ms = now_ms
        for replica in replicas:
            raft = replica.raft
            if raft.role is Role.FOLLOWER and raft.leader_id:
                group = replica.group.group_id
                contact_ms = self._liveness.leader_contact_ms(raft.leader_id, group, raft.term)
                raft.leader_heard(self._excuse(replica, contact_ms))

    def sent_since_ms(self, peer: int) -> float:
        """Estimate the earliest time at which a peer may have sent the message that was just received."""
        context = self._context
        return context.request_clock.unread_since_ms() - self._liveness.peer(peer).rtt_ms

    def _excuse(self, replica: Replica, contact_ms: float) -> float:
        """Return a replica's last contact time, moved forward to the end of a later pause of this node.

        Only one pause is excused per contact, or a partitioned node that keeps pausing would never time out.
        A contact time that moves backward, as when support is withdrawn, doesn't count as a new contact.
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
        """Return whether a leader's lease is valid: a quorum recently promised to elect no other node."""
        return self.lease_end_ms(replica) > self._context.now_ms()

    def lease_end_ms(self, replica: Replica) -> float:
        """Return when a leader's lease ends, or NEVER_MS if it has none."""
        raft = replica.raft
        if raft.transferred_in_term:
            return NEVER_MS
        return self._liveness.lease_end_ms(replica.group.group_id, raft.configuration)

    @property
    def wall_offset_ms(self) -> float:
        """The time of most wall clocks minus that of this node's."""
        context = self._context
        return round(context.now_ms() + context.cluster_time.clocks_ms - context.clock.wall_ms(), 1)

    # ---- what is known of peers ----

    def denial(self, group: Group) -> Denial:
        """Return why no data of a group may grow, or False.

        One voter over `maxmemory` is enough, and so is this node.  Disks count only if those with room are no
        quorum, because a node whose disk is full merely falls behind.
        """
        peers, flags = self._liveness.peers, self._flags & DISK_SHORT
        for node in group.voters:  # This runs for every entry, and a loop is cheaper than a generator.
            if node in peers:
                flags |= peers[node].flags  # A disconnected peer has no flags.
        if flags & OVER_MEMORY or self._health.over_memory:
            return True
        return NO_DISK_ROOM if flags & DISK_SHORT and not self.room_of(group) else False

    def room_of(self, group: Group) -> int:
        """Return the room that a quorum of a group has, or else the least of the voters that answer."""
        if group.group_id == TOPOLOGY_GROUP:  # It has no keys, and its commands are not RESP.
            return UNLIMITED
        # While a replica moves, the topology already has the new voters, but the old ones still commit.
        replica = self._leaders.replicas.get(group.group_id)
        voters = Configuration(group.voters)
        if replica is not None and replica.raft.configuration.voters:
            voters = replica.raft.configuration
        answering = [each for each in (*voters.voters, *voters.outgoing) if self.contact(each).answers]
        rooms = {each: room_of(self.flags_of(each)) for each in answering}
        writing = {each: room for each, room in rooms.items() if not self.flags_of(each) & DISK_FULL}
        return voters.quorum_value(lambda each: writing.get(each, 0)) or min(
            rooms.values(), default=UNLIMITED
        )

    def may_rewrite(self, group: Group) -> bool:
        """Return whether this node and a quorum of a group can spare some of their reserves for RENAME."""
        sparing = {each for each in group.voters if not self.flags_of(each) & RESERVE_LOW}
        return self._health.room.may_rewrite and Configuration(group.voters).is_quorum(sparing)

    def shortages(self) -> int:
        """Return OVER_MEMORY and DISK_SHORT, each if this node or any connected peer has that flag."""
        flags = OVER_MEMORY * self._health.over_memory | DISK_SHORT * self._health.room.is_short
        for peer in self._liveness.peers.values():
            flags |= peer.flags
        return flags & (OVER_MEMORY | DISK_SHORT)

    def is_any_over_memory(self, nodes: Iterable[int]) -> bool:
        """Return whether this node or any of `nodes` is over `maxmemory`."""
        return self._health.over_memory or any(self.flags_of(each) & OVER_MEMORY for each in nodes)

    def flags_of(self, node: int) -> int:
        """Return the health flags of this node or a peer.  A disconnected peer has none."""
        return self._health.flags if node == self._context.node_id else self._liveness.peer(node).flags

    def sick_nodes(self) -> set[int]:
        """Return the nodes that report being sick, which may include this one."""
        sick = {peer for peer, state in self._liveness.peers.items() if state.flags & SICK}
        return sick | {self._context.node_id} if self._health.sickness else sick

    def is_loading(self, node: int) -> bool:
        """Return whether a node leads a group but still applies its log.  A silent node's flag is stale."""
        is_own = node == self._context.node_id
        return bool(self.flags_of(node) & LOADING) and (is_own or not self.is_silent(node))

    def loading_nodes(self) -> set[int]:
        """Return the nodes that are loading, which may include this one."""
        return set(filter(self.is_loading, (self._context.node_id, *self._liveness.peers)))

    def is_silent(self, peer: int) -> bool:
        """Return whether a peer has no link, or has for a while neither answered nor reported being busy."""
        contact = self.contact(peer)
        if contact.answers or peer not in self._links.by_peer:
            return not contact.answers
        quiet_ms = self._context.now_ms() - self._liveness.peer(peer).busy_ms
        return min(contact.silent_ms, contact.linked_ms, quiet_ms) > SILENT_MS_MAX

    def is_busy(self, peer: int) -> bool:
        """Return whether a peer has just said that a long operation keeps it from answering."""
        return peer in self._liveness.busy_peers(self._context.now_ms())

    def _patience_ms(self) -> float:
        return self._context.config.heartbeat_ms * (MISSED_MAX + 1)

    def _alive_ms(self, peer: int, now_ms: float) -> float:
        """Return the last time at which a peer was considered alive, on any link."""
        context = self._context
        alive_ms = self._liveness.peer(peer).alive_ms(now_ms, context.config.heartbeat_ms)
        return alive_ms if alive_ms > NEVER_MS else self._answered_ms.get(peer, context.started_ms)

    def in_touch(self, peer: int) -> bool:
        """Return whether a peer has recently answered a Ping.

        Use this only for replicas of the groups that this node leads, because other peers are rarely pinged.
        """
        return self._context.now_ms() - self._liveness.peer(peer).contact_ms <= self._patience_ms()

    def has_answered_since(self, peer: int, since_ms: float) -> bool:
        """Return whether a peer has answered a Ping that was sent at this time or later."""
        return self._liveness.peer(peer).contact_ms >= since_ms

    def answers(self, peer: int) -> bool:
        """Return whether a peer answers its Pings.  A link can look healthy long after the network fails."""
        now_ms, interval_ms = self._context.now_ms(), self._context.config.heartbeat_ms
        return now_ms - self._liveness.peer(peer).alive_ms(now_ms, interval_ms) <= self._patience_ms()

    def watch(self, peer: int) -> bool:
        """Include a peer in the next heartbeat, and return whether it is responsive.

        Call this repeatedly while waiting for the peer.
        """
        self._schedule.watched.add(peer)
        return self.answers(peer)

    def contact(self, peer: int) -> Contact:
        """Return the state of the connection to a peer, without causing a Ping to it."""
        context = self._context
        now_ms = context.now_ms()
        if peer == context.node_id:
            return Contact(now_ms - context.started_ms, 0.0, 0, True)
        silent_ms = now_ms - self._alive_ms(peer, now_ms)
        link = self._links.by_peer.get(peer)
        if link is None:
            return Contact(0.0, silent_ms, 0, False)
        return Contact(self._links.age_ms(peer), silent_ms, link.queued_bytes, self.answers(peer))
