"""Tells a node what all groups change, for its tracking clients and for keyspace notifications.

While any node listens, every replica records what it applies and keeps the last seconds of it.  A leader
sends that to the listeners before the replies of the same entries; a new one repeats what it has kept.  A
listener also uses its own replicas, whichever is first, and tells repetitions by their log indexes.

With keyspace notifications all nodes listen, but only those with subscribers or tracking clients *ask* for
the changes.  The others get them within a `BroadcastBudget`, and nothing is promised to them.

Always true: a listener that asks gets each change once, in the order of the group's log, and before this node
answers the write.  Or it is told that changes may be lost: after a gap, when a link breaks, when groups come
or go, and again and again while a group's leader is out of touch.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from math import inf
from typing import Final, Protocol

from redraft.base.changes import Author, KeyChange
from redraft.commands import semantics
from redraft.node.peers.broadcast_budget import BroadcastBudget
from redraft.node.peers.heartbeat import Heartbeat
from redraft.node.peers.peer_links import Links
from redraft.node.requests.group_gateway import GroupGateway
from redraft.node.runtime.context import NodeContext
from redraft.node.transport.keyspace_messages import KeysChanged, Listen
from redraft.node.transport.node_messages import NO_GROUP
from redraft.replica.change_backlog import ChangeBacklog
from redraft.replica.replica import Replica
from redraft.replica.state.change_recorder import change_bytes
from redraft.topology.state import TOPOLOGY_GROUP

KEPT_MS: Final = 5000.0
"""How long a replica keeps changes: longer than a failover takes."""


class ChangeListener(Protocol):
    """Who gets the changes at this node."""

    def changed(self, change: KeyChange, author: int) -> None:
        """Take a change; `author` is that of the request which made it (`Request.author`), or 0."""

    def missed(self, keys: list[bytes]) -> None:
        """Reads at this node have not found these keys."""

    def lost(self) -> None:
        """Any key may have changed without notice."""


class ChangeFeed:
    """Receives changes for this node's listener, and sends those of its replicas to other nodes."""

    def __init__(
        self, context: NodeContext, gateways: Mapping[int, GroupGateway], links: Links, heartbeat: Heartbeat
    ) -> None:
        self._context = context
        self._gateways = gateways
        self._links = links
        self._heartbeat = heartbeat
        self.listener: ChangeListener | None = None
        self.is_listening = self.is_recording = False
        self.has_room: Callable[[int], bool] = lambda peer: (
            links.queued_bytes(peer) < context.config.peer_queue_bytes_max // 2
        )
        """Whether the link to a peer takes changes now."""
        self._is_tracking = self._is_subscribed = self._asks = False
        self._asks_since_ms = 0.0
        self._budget = BroadcastBudget(context.now_ms)
        self._event_classes = ""
        """While there are any, all nodes listen."""
        self._peers: dict[int, float] = {}
        """Those that ask, and since when."""
        self._away: set[int] = set()
        """Those that have not said whether they ask since their link broke."""
        self._backlogs: dict[int, ChangeBacklog] = {}
        self._delivered: dict[int, int] = {}
        """By group, the index through which the listener knows."""
        self._groups: set[int] = set()
        self._in_touch_ms = 0.0

    # ---- who listens ----

    def set_tracking(self, *, on: bool) -> None:
        """Listen even without keyspace notifications, or no longer."""
        self._is_tracking = on
        self.refresh()

    def set_subscribed(self, is_subscribed: bool) -> None:
        """Whether a client may be subscribed to keyspace notifications; delivers nothing in this call."""
        self._is_subscribed = is_subscribed
        self._ask()

    @property
    def is_complete(self) -> bool:
        """Whether the listener gets all changes that follow a read which begins now."""
        return all(group in self._delivered for group in self._gateways if group != TOPOLOGY_GROUP)

    def refresh(self) -> None:
        """Follow the settings."""
        context = self._context
        is_upgraded = context.semantics >= semantics.RELEASE_0_2
        before, self._event_classes = (
            self._event_classes,
            context.config.entry_settings.event_classes * is_upgraded,
        )
        is_listening = bool(self._event_classes) or (self._is_tracking and is_upgraded)
        self.is_recording = is_listening or bool(self._peers)
        is_new = is_listening != self.is_listening or (is_listening and self._is_tracking and not self._asks)
        self.is_listening = is_listening
        self._ask()
        if is_new:
            self._delivered = {}
            self._begin_again(context.node_id)
        elif before != self._event_classes:
            self._publish_all()

    @property
    def _must_ask(self) -> bool:
        """Whether notifications go only to the nodes that ask; older releases expect them everywhere."""
        return self._context.semantics >= semantics.RELEASE_0_3

    def _ask(self) -> None:
        asks = self.is_listening and (self._is_tracking or self._is_subscribed or not self._must_ask)
        if asks != self._asks:
            self._asks, self._groups = asks, set(self._gateways)
            self._asks_since_ms = self._in_touch_ms = self._context.now_ms()
            for peer in self._links.by_peer:
                self._links.send(peer, NO_GROUP, Listen(asks))

    def on_listen(self, peer: int, _group: int, message: Listen) -> None:
        """A peer begins or ceases to ask."""
        self._away.discard(peer)
        if message.is_on:
            self._peers[peer] = self._heartbeat.sent_since_ms(peer) - message.for_ms
        else:
            self._peers.pop(peer, None)
        self.refresh()
        self._begin_again(peer)

    def link_up(self, peer: int) -> None:
        """A peer does not know yet whether this node asks."""
        if self._asks:
            self._links.send(peer, NO_GROUP, Listen(True, int(self._context.now_ms() - self._asks_since_ms)))
            self._lost()  # groups may have come and gone meanwhile
        elif self._event_classes:
            self._links.send(peer, NO_GROUP, Listen(False))

    def link_down(self, peer: int) -> None:
        """What was sent may be lost, both ways."""
        self.on_listen(peer, NO_GROUP, Listen(False))
        if self._event_classes:
            self._away.add(peer)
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

    def publish(self, replica: Replica) -> None:
        """Pass on what a replica has recorded, and let it record from now on."""
        group = replica.group.group_id
        if group == TOPOLOGY_GROUP:
            return
        backlog, through = self._backlogs.get(group), replica.applier.applied_index
        if backlog is None or not backlog.records(replica.applier):
            backlog = self._backlogs[group] = ChangeBacklog(replica.applier)
        previous, changes = backlog.collect(self._context.now_ms(), KEPT_MS)
        if (
            replica.leads
            and replica.raft.committed_in_term
            and (replica.clock or through == replica.raft.commit_index)
        ):
            self._send(replica, backlog, changes)
            if changes and self._event_classes and self._must_ask:
                self._broadcast(KeysChanged(group, previous, through, False, changes))
        elif changes and previous <= self._delivered.get(group, -1):
            self.on_changes(0, NO_GROUP, KeysChanged(group, previous, through, False, changes))
        missed, backlog.recorder.missed = backlog.recorder.missed, [] if "m" in self._event_classes else None
        if missed and self.listener is not None:
            self.listener.missed(missed)

    def _send(self, replica: Replica, backlog: ChangeBacklog, changes: list[KeyChange]) -> None:
        group, through, own = replica.group.group_id, replica.applier.applied_index, self._context.node_id
        if backlog.term != replica.raft.term:
            backlog.term, backlog.sent = replica.raft.term, {}
        sent, backlog.sent = backlog.sent, {}
        is_selective = self._must_ask
        for node in (
            *(self._links.by_peer if self._event_classes and not is_selective else self._peers),
            own,
        ):
            if node not in sent:
                # A subscriber is owed the events since its node has asked, and must get no earlier ones.
                is_owed = is_selective and node != own and bool(self._event_classes)
                after, kept = backlog.after(self._peers[node] if is_owed else -inf)
                message = KeysChanged(group, after, through, not is_owed, kept)
            elif changes:
                message = KeysChanged(group, sent[node], through, False, changes)
            else:
                backlog.sent[node] = sent[node]
                continue
            backlog.sent[node] = through
            if node == own:
                self.on_changes(own, NO_GROUP, message)
            elif self.has_room(node):
                self._links.send(node, NO_GROUP, message)
            else:  # a gap: groups need the link
                self._links.send(node, NO_GROUP, KeysChanged(group, through, through, False, []))

    def _broadcast(self, message: KeysChanged) -> None:
        """Send changes to the peers that don't ask: they may be about to.

        Not to those that were away: they may be owed earlier changes, which they would skip after these.
        """
        others = len(self._links.by_peer) - len(self._peers)
        if others > 0 and self._budget.take(message.group, others, sum(map(change_bytes, message.changes))):
            for peer in self._links.by_peer:
                if peer not in self._peers and peer not in self._away and self.has_room(peer):
                    self._links.send(peer, NO_GROUP, message)

    # ---- at a listener ----

    def on_changes(self, _peer: int, _group: int, message: KeysChanged) -> None:
        """Deliver what is new."""
        if not self.is_listening or self.listener is None:
            return
        group = message.group
        delivered = self._delivered.get(group)
        if delivered is None or delivered < message.after:
            self._lost()
        if delivered is None:
            delivered = message.through if message.is_first else message.after
        self._delivered[group] = max(delivered, message.through)
        for change in message.changes:
            if change.index > delivered:
                self.listener.changed(change, self._author(group, change.author) if change.author else 0)

    def _author(self, group: int, author: Author) -> int:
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
        """Follow new leaders, and find out whether changes may go unnoticed."""
        now_ms = self._context.now_ms()
        self.refresh()
        self._publish_all()
        if not self._asks:
            return
        if self._groups != self._gateways.keys():
            self._groups = set(self._gateways)
            self._lost()
        if self.is_complete and all(map(self._is_in_touch, self._gateways.values())):
            self._in_touch_ms = now_ms
        elif now_ms - self._in_touch_ms > self._context.config.election_timeout_ms:
            self._in_touch_ms = now_ms
            self._lost()

    def _is_in_touch(self, gateway: GroupGateway) -> bool:
        route = gateway.find_route()
        return route is not None and (route[0] == self._context.node_id or self._heartbeat.watch(route[0]))
