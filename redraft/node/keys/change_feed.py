"""The change feed: delivers all groups' key changes for client tracking and keyspace notifications.

While any node listens, every replica records the keys that it changes, and keeps a few seconds of history.  A
leader sends an entry's changes to the listeners before it sends the entry's replies, and a new leader resends
its history once it has caught up.  Until then, it answers no writes of other nodes.  A listener also takes
changes from its own replicas if they are faster, and drops duplicates by log index.

When keyspace notifications are enabled, all nodes listen, but only nodes with matching subscribers or
tracking clients *ask* for the changes.  The others receive them on a best-effort basis, within a
`BroadcastBudget`.

A listener that asks receives each change exactly once and in log order.  Tracking clients get it before their
node answers the write.  Otherwise the listener is notified that changes may have been lost.  That happens
after a gap, when a link breaks, when groups are added or removed, when a replica can't continue the leader's
reports, when a leader answers before it reports, and repeatedly while a leader is unreachable.

Most of these lose nothing in the end, so `on_gap` separately reports the changes that will never arrive.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from math import inf
from typing import Final, Protocol

from redraft.base.changes import DROPPED, Author, KeyChange
from redraft.node.peers.broadcast_budget import BroadcastBudget
from redraft.node.peers.heartbeat import Heartbeat
from redraft.node.peers.peer_links import Links
from redraft.node.requests.group_gateway import GroupGateway
from redraft.node.runtime.context import NodeContext
from redraft.node.transport.keyspace_messages import KeysChanged, Listen
from redraft.node.transport.node_messages import NO_GROUP
from redraft.replica.change_backlog import ChangeBacklog
from redraft.replica.replica import Replica
from redraft.replica.request import Authorship
from redraft.replica.state.change_recorder import change_bytes
from redraft.topology.state import TOPOLOGY_GROUP

KEPT_MS: Final = 5000.0
"""How long a replica keeps its history of key changes.  This must outlast a failover."""


class ChangeListener(Protocol):
    """The local consumer of key changes."""

    def changed(self, group: int, change: KeyChange, author: Authorship) -> None:
        """Handle a key change.  `author` is `Request.author` of the local request that made it, or 0."""

    def missed(self, keys: list[bytes]) -> None:
        """Handle key misses: reads at this node didn't find these keys."""

    def lost(self) -> None:
        """Handle a gap in the change feed, during which any key may have changed."""


class ChangeFeed:
    """Receives key changes for the local listener, and sends local replicas' changes to other nodes."""

    def __init__(
        self, context: NodeContext, gateways: Mapping[int, GroupGateway], links: Links, heartbeat: Heartbeat
    ) -> None:
        self._context = context
        self._gateways = gateways
        self._links = links
        self._heartbeat = heartbeat
        self.listener: ChangeListener | None = None
        self.on_gap: Callable[[], None] = lambda: None
        """The callback for when keyspace events may have been skipped for good."""
        self.dropped_events = 0
        """The events that this node didn't send over a congested link, or got only the number of."""
        self.is_listening = self.is_recording = False
        self.has_room: Callable[[int], bool] = lambda peer: (
            links.queued_bytes(peer) < context.config.peer_queue_bytes_max // 2
        )
        """Returns whether a peer's send queue has room for more key changes."""
        self._is_tracking = self._is_subscribed = self._asks = False
        self._asks_since_ms, self._epoch = 0.0, 0
        self._budget = BroadcastBudget(context.now_ms)
        self._event_classes = ""
        """The enabled classes of keyspace events.  If there are any, all nodes listen for changes."""
        self._peers: dict[int, float] = {}
        """Maps each peer that has asked for key changes to the time from which it is owed them."""
        self._peer_epochs: dict[int, int] = {}
        self._away: set[int] = set()
        """The peers whose link broke and that haven't yet said whether they want key changes."""
        self._backlogs: dict[int, ChangeBacklog] = {}
        self._delivered: dict[int, int] = {}
        """Maps each group to the last log index whose changes were delivered to the local listener."""
        self._heard: set[int] = set()
        """The groups whose leader has reported since this node began to listen, or to ask for tracking."""
        self._reporters: dict[int, int] = {}
        """Maps each group to the node that sent its last report, if that node knows what this one asks for.

        A broadcast, or a report for an earlier request, doesn't show that the next changes will be reported.
        """
        self._groups: set[int] = set()
        self._in_touch_ms = self._warned_ms = 0.0
        self._cut_off_ms = -inf
        """The last time at which some leader had been out of reach for longer than it keeps its history."""

    # ---- who listens ----

    def set_tracking(self, *, on: bool) -> None:
        """Record whether this node has tracking clients, which need changes even without notifications."""
        self._is_tracking = on
        self.refresh()

    def set_subscribed(self, is_subscribed: bool) -> None:
        """Record whether a client may be subscribed to keyspace notifications.  Never calls the listener."""
        self._is_subscribed = is_subscribed
        self._ask()

    @property
    def is_complete(self) -> bool:
        """Whether the listener will receive every key change that follows a read started now."""
        return all(group in self._heard for group in self._gateways if group != TOPOLOGY_GROUP)

    def refresh(self) -> None:
        """Start or stop listening for and recording key changes, according to the current settings."""
        context = self._context
        before, self._event_classes = self._event_classes, context.config.entry_settings.event_classes
        is_listening = bool(self._event_classes) or self._is_tracking
        self.is_recording = is_listening or bool(self._peers)
        is_new = is_listening != self.is_listening or (is_listening and self._is_tracking and not self._asks)
        self.is_listening = is_listening
        self._ask()
        if is_new:
            self._heard.clear()
            if not is_listening:
                self._delivered.clear()
            self._begin_again(context.node_id)
        elif before != self._event_classes:
            self._publish_all()

    def _ask(self) -> None:
        asks = self.is_listening and (self._is_tracking or self._is_subscribed)
        if asks != self._asks:
            self._asks, self._groups = asks, set(self._gateways)
            self._asks_since_ms = self._in_touch_ms = self._context.now_ms()
            self._epoch, self._reporters = self._epoch + 1, {}
            for peer in self._links.by_peer:
                self._links.send(peer, NO_GROUP, Listen(asks, 0, self._epoch))

    def on_listen(self, peer: int, _group: int, message: Listen) -> None:
        """Start or stop sending key changes to a peer, as it requests."""
        self._away.discard(peer)
        self._peer_epochs[peer] = message.epoch
        if message.is_on:
            self._peers[peer] = self._heartbeat.sent_since_ms(peer) - message.for_ms
        else:
            self._peers.pop(peer, None)
        self.refresh()
        self._begin_again(peer)

    def link_up(self, peer: int) -> None:
        """Tell a newly connected peer whether this node wants key changes."""
        if self._asks:
            for_ms = int(self._context.now_ms() - self._asks_since_ms)
            self._links.send(peer, NO_GROUP, Listen(True, for_ms, self._epoch))
            self._lost()  # Groups may have been created and removed while the link was down.
        elif self._event_classes:
            self._links.send(peer, NO_GROUP, Listen(False))

    def link_down(self, peer: int) -> None:
        """Stop sending changes to a disconnected peer, and warn the local listener of a possible gap."""
        self.on_listen(peer, NO_GROUP, Listen(False))
        if self._event_classes:
            self._away.add(peer)
        self._reporters = {group: each for group, each in self._reporters.items() if each != peer}
        self._lost()

    def _begin_again(self, node: int) -> None:
        for backlog in self._backlogs.values():
            backlog.sent.pop(node, None)
        self._publish_all()

    # ---- at the replicas ----

    def _publish_all(self) -> None:
        for group in list(self._backlogs):
            if not self.is_recording or group not in self._gateways or self._gateways[group].replica is None:
                self._backlogs.pop(group).close()
        for gateway in self._gateways.values() if self.is_recording else ():
            if gateway.replica is not None:
                self.publish(gateway.replica)

    def publish(self, replica: Replica, *, has_replies: bool = False) -> None:
        """Deliver the key changes that a replica has recorded, and start its recording if necessary.

        Replies can come without changes, if they repeat those of a batch that was part of a snapshot.
        """
        group = replica.group.group_id
        if group == TOPOLOGY_GROUP:
            return
        backlog, through = self._backlogs.get(group), replica.applier.applied_index
        if backlog is None or not backlog.records(replica.applier):
            backlog = self._backlogs[group] = ChangeBacklog(replica.applier)
        previous, changes = backlog.collect(self._context.now_ms(), KEPT_MS)
        assert not changes or changes[-1].index <= through, "a listener would get the change twice"
        if replica.reports_changes:
            self._send(replica, backlog, changes)
            if changes and self._event_classes:
                self._broadcast(KeysChanged(group, previous, through, False, changes))
        elif (changes or has_replies) and group in self._heard:
            if previous <= self._delivered[group]:
                if changes:
                    self.on_changes(0, NO_GROUP, KeysChanged(group, previous, through, False, changes))
            elif self._is_tracking:
                # The leader has yet to report earlier entries, but this node is about to answer these writes.
                self._lost()
                if not self._is_subscribed:  # Nobody needs those reports now, and one warning is enough.
                    self._delivered[group] = through
        elif has_replies:  # CLIENT TRACKING doesn't wait long for the first report.
            self.before_unreported_reply()
        missed, backlog.recorder.missed = backlog.recorder.missed, [] if "m" in self._event_classes else None
        if missed and self.listener is not None:
            self.listener.missed(missed)

    def _send(self, replica: Replica, backlog: ChangeBacklog, changes: list[KeyChange]) -> None:
        group, through, own = replica.group.group_id, replica.applier.applied_index, self._context.node_id
        if backlog.term != replica.raft.term:
            backlog.term, backlog.sent = replica.raft.term, {}
        sent, backlog.sent = backlog.sent, {}
        for node in (*self._peers, own):
            if node not in sent:
                # A subscriber must get all events since its node asked for them, and no earlier events.
                is_owed = node != own and bool(self._event_classes)
                after, kept = backlog.after(self._peers[node] if is_owed else -inf)
                message = KeysChanged(group, after, through, not is_owed, kept)
            # After entries without changes, the next leader's history could otherwise seem to begin too late.
            elif changes or (self._event_classes and through > sent[node]):
                message = KeysChanged(group, sent[node], through, False, changes)
            else:
                backlog.sent[node] = sent[node]
                continue
            assert message.after <= through, "only applied changes are reported"
            backlog.sent[node], message.epoch = through, self._peer_epochs.get(node, 0)
            if node == own:
                self.on_changes(own, NO_GROUP, message)
            elif not message.changes or self.has_room(node):
                self._links.send(node, NO_GROUP, message)
            else:  # Report a gap instead, to leave room on the link for Raft.
                self.dropped_events += sum(len(each.events) for each in changes) * bool(self._event_classes)
                self._links.send(
                    node, NO_GROUP, KeysChanged(group, through, through, False, [], message.epoch)
                )

    def _broadcast(self, message: KeysChanged) -> None:
        """Send key changes to the peers that haven't asked for them, in case they are about to.

        Peers that have just reconnected are skipped.  They may be owed earlier changes, which they would drop
        as duplicates after receiving these.
        """
        others = len(self._links.by_peer) - len(self._peers)
        if others > 0 and self._budget.take(message.group, others, sum(map(change_bytes, message.changes))):
            for peer in self._links.by_peer:
                if peer not in self._peers and peer not in self._away and self.has_room(peer):
                    self._links.send(peer, NO_GROUP, message)

    # ---- at a listener ----

    def on_changes(self, peer: int, _group: int, message: KeysChanged) -> None:
        """Pass key changes to the local listener, dropping duplicates and reporting gaps."""
        if not self.is_listening or self.listener is None:
            return
        group = message.group
        delivered = self._delivered.get(group, 0)
        if peer:
            self._reporters[group] = peer if message.epoch == self._epoch else 0
        if group not in self._heard:
            self._lost()
            self._heard.add(group)
            delivered = max(delivered, message.through if message.is_first else message.after)
        elif delivered < message.after:
            self._lost()
            self.on_gap()
        self._delivered[group] = max(delivered, message.through)
        for change in message.changes:
            if change.index > delivered:
                if self._is_subscribed and change.events and change.events[0][0] == DROPPED:
                    self.dropped_events += int(change.events[0][1])
                    self.on_gap()
                author = self._author(group, change.author) if change.author else 0
                self.listener.changed(group, change, author)

    def before_reply(self, peer: int, group: int) -> None:
        """Warn tracking clients if a leader answers a write before it has begun or resumed its reports."""
        if group != TOPOLOGY_GROUP and self._reporters.get(group) != peer:
            self.before_unreported_reply()

    def before_unreported_reply(self) -> None:
        """Warn tracking clients that a write is about to be answered before its changes have arrived."""
        if self._is_tracking:
            self._lost()

    def _author(self, group: int, author: Author) -> Authorship:
        origin, incarnation, sequence, position = author
        gateway = self._gateways.get(group)
        if gateway is None or (origin, incarnation) != (self._context.node_id, self._context.incarnation):
            return 0
        batch = gateway.writes.proposals.inflight.get(sequence)
        return batch.requests[position].author if batch is not None else 0

    def _lost(self) -> None:
        if self.is_listening and self.listener is not None:
            self.listener.lost()

    def check_leaders(self) -> None:
        """Publish for newly elected leaders, and warn the listener if key changes may be going unreported."""
        now_ms = self._context.now_ms()
        self.refresh()
        self._publish_all()
        if not self._asks:
            return
        if now_ms - self._in_touch_ms > KEPT_MS:
            self._cut_off_ms = now_ms
        if self._groups != self._gateways.keys():
            self._groups = set(self._gateways)
            self._lost()
            if now_ms - self._cut_off_ms < KEPT_MS:  # No index reveals a group's missed first or last events.
                self.on_gap()
        if self.is_complete and all(map(self._is_in_touch, self._gateways.values())):
            self._in_touch_ms = now_ms
        elif now_ms - max(self._in_touch_ms, self._warned_ms) > self._context.config.election_timeout_ms:
            self._warned_ms = now_ms
            self._lost()

    def _is_in_touch(self, gateway: GroupGateway) -> bool:
        route = gateway.find_route()
        return route is not None and (
            route.leader == self._context.node_id or self._heartbeat.watch(route.leader)
        )
