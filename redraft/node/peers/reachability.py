"""Finds broken links between running nodes, and decides which nodes are healthy and can serve a group.

A node can't tell a dead peer from a broken link, so it asks a few other peers to ping the silent one (the
indirect probe of SWIM).  If one of them gets an answer and this node still gets none, the link is *broken*.
That peer also relays which groups the silent one leads.  Both ends report a broken link to all nodes, whereas
a dead node causes no broadcast.  A link that fails in one direction is broken too, because a Ping and its
Pong need both.  The peers also say at which IP address they reach the silent one, as DNS may be out of date.

Everything here is repeated and expires.  It decides only where leaders, clients and scripts should go, so
safety doesn't depend on it.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from math import ceil, inf
from typing import Final

from redraft.base.limits import SIGN_OF_LIFE_MS_MAX
from redraft.base.wiring import unwired
from redraft.node.peers.group_leaders import GroupLeaders
from redraft.node.peers.heartbeat import Heartbeat
from redraft.node.peers.peer_links import Links
from redraft.node.runtime.context import NodeContext
from redraft.node.runtime.scheduler import wait_until
from redraft.node.transport.node_messages import NO_GROUP, BrokenLinks, PeerHosts, ProbeReply, ProbeRequest
from redraft.raft.liveness import BUSY_MS
from redraft.topology.cluster_map import Member

REPEAT_HEARTBEATS: Final = 5
"""Probes and reports are repeated after this many heartbeats."""
KEPT_HEARTBEATS: Final = 50
"""A link counts as broken for this many heartbeats after the last evidence, so that leaders don't flap."""
UP_HEARTBEATS: Final = 15
"""A peer behind a broken link counts as up for this many heartbeats after it has answered a probe."""
GRACE_HEARTBEATS: Final = 3
"""A peer that was only busy answers its links in any order, so it gets this long after answering a probe."""
PROBERS_MAX: Final = 3
"""The number of peers that are asked to probe at a time.  They take turns."""
CONNECTING_MS: Final = 2000.0
"""How long a node that has just started may need to connect to all of its peers, plus a time per peer."""
CONNECTING_MS_PER_PEER: Final = 20.0

log = logging.getLogger("redraft.node")


class Reachability:
    """This node's knowledge of the broken links in the whole cluster."""

    def __init__(
        self, context: NodeContext, links: Links, leaders: GroupLeaders, heartbeat: Heartbeat
    ) -> None:
        self._context = context
        self._links = links
        self._leaders = leaders
        self._heartbeat = heartbeat
        self._beats = 0
        self._probed: dict[int, tuple[float, dict[int, int]]] = {}
        """Maps each peer behind a broken link to the time of the last ProbeReply, and to its claims."""
        self._up: set[int] = set()
        """The peers in `_probed` whose last ProbeReply is recent."""
        self._reports: dict[int, tuple[float, list[int]]] = {}
        """Maps each peer to the time and the content of its last BrokenLinks."""
        self._closed_busy_ms: dict[int, float] = {}
        """Maps each peer to the last time that it was busy, and then silent until its link closed."""
        self.checked: set[frozenset[int]] = set()
        """The pairs of nodes whose link has carried a probe since `check_link` was last called for it."""
        self.broken: Mapping[int, set[int]] = {}
        """Maps both ends of each broken link to the nodes that they can't reach."""
        self.sick: set[int] = set()
        """The nodes that answer but stall (`redraft.node.peers.sickness`)."""
        self.impaired: set[int] = set()
        """The nodes that are sick or have a broken link."""
        self.version = 0
        """A counter that changes with the sick nodes, the broken links, and what is behind those links."""
        self.on_change: Callable[[], None] = unwired
        self.suggest_ips: Callable[[int, Mapping[int, str]], None] = lambda _sender, _ips: None
        """Tells the transport where a peer reaches other nodes."""

    # ---- what is known ----

    def can_serve(self, node: int, group: int) -> bool:
        """Return whether a node can serve a group's clients: it is healthy, and reaches the leader.

        A sick node counts as long as it leads the group, since every request must pass it anyway.
        """
        if node in self.sick:
            return self.is_up(node) and self.leader_of(group) == node
        return self.is_up(node) and not (node in self.broken and self.leader_of(group) in self.broken[node])

    def is_down(self, node: int) -> bool:
        """Return whether to report a node as down.  A few missed heartbeats may only mean that it is busy."""
        return node not in self._up and self._heartbeat.is_silent(node)

    def is_up(self, node: int) -> bool:
        """Return whether a node answers this node, or answers others behind a broken link."""
        return node in self._up or self._heartbeat.contact(node).answers

    def leader_of(self, group: int) -> int:
        """Return a group's leader, even if it is behind a broken link, or 0 if it is unknown."""
        leader = self._leaders.leader_of(group)
        if not self._up or (leader and self._heartbeat.contact(leader).answers):
            return leader
        relayed = [(claims[group], peer) for peer in self._up if group in (claims := self._probed[peer][1])]
        return max(relayed)[1] if relayed else leader

    def broken_links(self) -> list[tuple[int, int]]:
        """Return each broken link once, as a pair of node IDs."""
        return sorted((one, other) for one, others in self.broken.items() for other in others if one < other)

    # ---- finding out ----

    def may_have_hung(self, peer: int, since_ms: float) -> bool:
        """Return whether a peer may have hung in work that it was sent at `since_ms`.  This may wait.

        A node that computes for long says so on its keepalive connection, whereas one that loses its power or
        its network just goes silent.  So a peer has hung if such a message is the last that it has sent.
        """
        heartbeat, state = self._heartbeat, self._leaders.liveness.peer(peer)
        number, overdue_ms = heartbeat.open_read_round((peer,)), BUSY_MS + self._context.config.heartbeat_ms

        def is_known() -> bool:
            is_silent = state.busy_ms < since_ms and heartbeat.contact(peer).silent_ms > overdue_ms
            return is_silent or state.acked_round >= number or not self._links.link_id(peer)

        wait_until(is_known, SIGN_OF_LIFE_MS_MAX)
        return max(self._closed_busy_ms.get(peer, -inf), self._still_busy_ms(peer)) >= since_ms

    def _still_busy_ms(self, peer: int) -> float:
        """Return when a peer last said that it was busy, or -inf if it has answered a later Ping."""
        state = self._leaders.liveness.peer(peer)
        return state.busy_ms if state.busy_ms > state.contact_ms else -inf

    def link_down(self, peer: int) -> None:
        """Note whether a watchdog may have killed a hung peer.  Call this before its liveness is reset.

        A node in a script soon stops saying that it is busy.  If it still did, it had some other work.
        """
        if -inf < (busy_ms := self._still_busy_ms(peer)) < self._context.now_ms() - BUSY_MS:
            self._closed_busy_ms[peer] = busy_ms

    def check_link(self, one: int, other: int) -> None:
        """Have one of two peers that answer this node ping the other.  If it can, they get into `checked`."""
        self.checked.discard(frozenset((one, other)))
        self._links.send(other, NO_GROUP, ProbeRequest([one], is_check=True))

    def beat(self, members: Iterable[Member]) -> None:
        """Have silent members probed, and repeat this node's report.  Call this once per heartbeat."""
        self._beats += 1
        rotation, rest = divmod(self._beats, REPEAT_HEARTBEATS)
        if rest:
            return
        if silent := [each.node_id for each in members if self._is_silent(each.node_id)]:
            peers = sorted(self._links.by_peer.keys() - silent)
            stride = ceil(len(peers) / PROBERS_MAX) or 1
            for peer in peers[(rotation + self._context.node_id) % stride :: stride]:
                self._links.send(peer, NO_GROUP, ProbeRequest(silent))
        now_ms, beat_ms = self._context.now_ms(), self._context.config.heartbeat_ms
        if gone := {peer for peer in self._up if now_ms - self._probed[peer][0] >= UP_HEARTBEATS * beat_ms}:
            self._up -= gone
            self.version += 1
        since_ms = now_ms - KEPT_HEARTBEATS * beat_ms
        self._reports = {peer: each for peer, each in self._reports.items() if each[0] > since_ms}
        if self._probed:
            for peer in [peer for peer, each in self._probed.items() if each[0] <= since_ms]:
                log.info("the link to node %d no longer counts as broken", peer)
                del self._probed[peer]
                self.version += 1
            self._report()
        self._update()

    def on_probe_request(self, peer: int, _group: int, message: ProbeRequest) -> None:
        links, answers = self._links, self._heartbeat.answers
        connecting_ms = CONNECTING_MS + CONNECTING_MS_PER_PEER * len(links.by_peer)
        for node in message.nodes:
            is_settled = min(links.age_ms(peer), links.age_ms(node)) >= connecting_ms
            if message.is_check or (is_settled and answers(node)):
                self._context.scheduler.spawn(self._probe, peer, node)
        hosts = {
            each: links.by_peer[each].ip for each in message.nodes if links.link_id(each) and answers(each)
        }
        if hosts and not message.is_check:
            links.send(peer, NO_GROUP, PeerHosts(hosts))

    def on_peer_hosts(self, peer: int, _group: int, message: PeerHosts) -> None:
        self.suggest_ips(peer, message.hosts)

    def _probe(self, asker: int, node: int) -> None:
        """Ping a node for a peer.  Only a new answer counts, since the node may have died a moment ago."""
        patience_ms = self._context.config.election_timeout_ms
        if not wait_until(lambda: node in self._links.by_peer, patience_ms):
            return
        state, number = self._leaders.liveness.peer(node), self._heartbeat.open_read_round((node,))
        if wait_until(lambda: state.acked_round >= number, patience_ms):
            self._links.send(asker, NO_GROUP, ProbeReply(node, dict(state.claims)))

    def on_probe_reply(self, peer: int, _group: int, message: ProbeReply) -> None:
        self.checked.add(frozenset((peer, message.node)))
        self._context.scheduler.spawn(self._judge_link, peer, message)

    def _judge_link(self, peer: int, message: ProbeReply) -> None:
        """Count the link to a node that has answered a peer as broken, unless it soon answers here too."""
        grace_ms = 0 if message.node in self._probed else GRACE_HEARTBEATS * self._context.config.heartbeat_ms
        if wait_until(lambda: not self._is_silent(message.node), grace_ms):
            return
        _, before = self._probed.get(message.node, (-inf, None))
        self._probed[message.node] = self._context.now_ms(), message.claims
        self.version += before != message.claims or message.node not in self._up
        self._up.add(message.node)
        if before is None:
            log.warning(
                "the link to node %d is broken: it answers node %d, but not this node", message.node, peer
            )
            self._report()
            self._update()

    def on_broken_links(self, peer: int, _group: int, message: BrokenLinks) -> None:
        _, before = self._reports.get(peer, (-inf, None))
        self._reports[peer] = self._context.now_ms(), message.nodes
        if before != message.nodes:
            self._update()

    def _is_silent(self, node: int) -> bool:
        contact = self._heartbeat.contact(node)
        return not contact.answers and contact.silent_ms >= self._context.config.election_timeout_ms

    def _report(self) -> None:
        message = BrokenLinks(sorted(self._probed))
        # A report that waits in a broken link would be out of date when it arrives.
        for peer in filter(self._heartbeat.answers, sorted(self._links.by_peer)):
            self._links.send(peer, NO_GROUP, message)

    def _update(self) -> None:
        reports = {peer: nodes for peer, (_, nodes) in self._reports.items()}
        broken: defaultdict[int, set[int]] = defaultdict(set)
        for one, others in (reports | {self._context.node_id: list(self._probed)}).items():
            for other in others:
                broken[one].add(other)
                broken[other].add(one)
        sick = self._heartbeat.sick_nodes()
        if broken != self.broken or sick != self.sick:
            self.broken, self.sick, self.impaired = dict(broken), sick, sick | broken.keys()
            self.version += 1
            self.on_change()
