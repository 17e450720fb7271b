"""Shared heartbeats: one small message per follower and round covers all groups that this node leads.

A leader announces each (group, term) that it leads once to each peer (LeaderClaims).  A peer that follows it
in that term sends Support once, and WithdrawSupport when it stops following.  From then on a Ping is a
heartbeat for every claimed group, and a Pong is the reply of every group that supports the claim.  ReadIndex,
leases and CheckQuorum count only supporters.

A Pong may count even if the Support arrived after it.  A peer's term in a group never decreases, so a peer
that follows this leader in a term now was not beyond that term when it sent the Pong.  Its promise not to
vote for another node starts at the last Ping that it received, no matter when its support began
(`leader_contact_ms`).  A Pong sent after WithdrawSupport does not count, because links keep the order of
messages.

The driver calls `update_support` as soon as the (leader, term) of a core changes, and sends `take_messages`
before any message of the cores.  Several rounds may share one Ping: a Pong answers all rounds before it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from math import inf

from redraft.raft.configuration import Configuration
from redraft.raft.messages import Busy, LeaderClaims, LivenessMessage, Ping, Pong, Support, WithdrawSupport
from redraft.raft.peer_liveness import PeerLiveness
from redraft.raft.state import NEVER_MS

__all__ = [
    "LeaderClaims",
    "Liveness",
    "LivenessMessage",
    "PeerLiveness",
    "Ping",
    "Pong",
    "Support",
    "WithdrawSupport",
]

BUSY_MS = 300.0
"""How long a peer counts as busy after its Busy message.  A busy node sends one every 100 ms."""
CLOCK_STEP_MS = 1000.0
"""A sudden change in a peer's clock offset beyond this threshold means that one of the clocks has jumped."""
ROUNDS_KEPT = 1024
"""The number of heartbeat rounds whose start time is remembered.

A reply to an older round confirms that round, but does not update the peer's contact time.
"""
INCARNATION_SHIFT = 32
"""Round numbers start with the node's incarnation, so that replies from before a restart never count."""


class Liveness:
    """Tracks heartbeats, leadership claims and their support between this node and its peers."""

    __slots__ = (
        "_busy",
        "_claimants",
        "_clock_stepped",
        "_led",
        "_opened",
        "_ping",
        "_ping_ms",
        "_round",
        "_supports",
        "change_count",
        "changed_groups",
        "claims_heard",
        "claims_version",
        "due",
        "node_id",
        "peers",
    )

    def __init__(
        self, node_id: int, supports: Callable[[int, int, int], bool], *, incarnation: int = 0
    ) -> None:
        """`supports(peer, group, term)` must return whether this node follows that peer in that term."""
        self.node_id = node_id
        self._supports = supports
        self.peers: dict[int, PeerLiveness] = {}
        self._claimants: dict[int, tuple[int, ...]] = {}
        """Maps each group to the peers that claim to lead it, to avoid searching all peers."""
        self._led: dict[int, int] = {}
        self.claims_version = 0
        self._round = incarnation << INCARNATION_SHIFT
        self._ping = (self._round, 0, 0)
        """The number of the latest round, and this node's wall clock and flags when it started."""
        self._ping_ms = NEVER_MS
        self._busy: set[int] = set()
        """The peers that have sent a Busy message, which may since have expired."""
        self._clock_stepped = False
        # This ring buffer holds (round, start time, wall clock at start), indexed by round number.
        self._opened: list[tuple[int, float, int]] = [(-1, NEVER_MS, 0)] * ROUNDS_KEPT
        self.due: set[int] = set()
        """The peers for which messages are waiting to be sent."""
        self.changed_groups: set[int] = set()
        """The groups whose leader may have changed.  The consumer clears the set."""
        self.change_count = 0
        """Counts changes to this node's leadership claims, to their support, and to the claims it supports.

        Callers may cache results while the count is unchanged, except that of `claimed_leader`.
        """
        self.claims_heard = 0
        """The number of LeaderClaims received.  In a large cluster, most concern no local replica."""

    # ---- links ----

    def link_up(self, peer: int, now_ms: float, lease_ms: float = 0.0) -> None:  # noqa: ARG002 - all inputs have a time
        """Reset a peer's state for a new link, even if the loss of the old link went unnoticed.

        Each of the peer's replies on this link supports a lease of `lease_ms`.
        """
        state = self.peer(peer)
        self._reset(peer, state)
        state.lease_ms = lease_ms
        self.change_count += 1
        self._send_all_claims(peer, state)

    def link_down(self, peer: int, now_ms: float) -> None:  # noqa: ARG002 - all inputs have a time
        """Forget a disconnected peer's claims, and end all support in both directions."""
        state = self.peer(peer)
        self._reset(peer, state)
        state.linked = False
        self.change_count += 1
        self.due.discard(peer)

    def _reset(self, peer: int, state: PeerLiveness) -> None:
        for group in state.claims:
            self._unclaim(peer, group)
        state.reset(self._round + 1)

    def _unclaim(self, peer: int, group: int) -> None:
        """Remove the peer's claim to lead the group, if any."""
        self.changed_groups.add(group)
        others = tuple(each for each in self._claimants.get(group, ()) if each != peer)
        if others:
            self._claimants[group] = others
        else:
            self._claimants.pop(group, None)

    def _send_all_claims(self, peer: int, state: PeerLiveness) -> None:
        state.claims_full = True
        state.claims_due = dict(self._led)
        self.due.add(peer)

    # ---- groups led by this node ----

    @property
    def led_count(self) -> int:
        """The number of groups that this node leads."""
        return len(self._led)

    def lead(self, group: int, term: int) -> None:
        """Claim leadership of (group, term).  Peers receive the claim before the next Ping."""
        if self._led.get(group) != term:
            self._led[group] = term
            self._claim_changed(group, term)

    def stop_leading(self, group: int) -> None:
        """Withdraw this node's claim to lead the group."""
        if self._led.pop(group, 0):
            self._claim_changed(group, 0)

    def _claim_changed(self, group: int, term: int) -> None:
        self.claims_version += 1
        self.change_count += 1
        for peer, state in self.peers.items():
            state.supporters.pop(group, None)
            state.withdrawn.discard(group)
            if state.linked:
                state.claims_due[group] = term
                self.due.add(peer)

    def open_round(
        self, now_ms: float, wall_ms: float, flags: int, peers: Iterable[int] | None = None
    ) -> int:
        """Start a heartbeat round with `peers`, or with all if None, and return its increasing number."""
        self._round = number = self._round + 1
        wall = int(wall_ms)
        self._opened[number % ROUNDS_KEPT] = (number, now_ms, wall)
        self._ping, self._ping_ms = (number, wall, flags), now_ms
        self.ping(self.peers if peers is None else peers)
        return number

    def ping(self, peers: Iterable[int]) -> None:
        """Send the latest round's Ping to each of `peers` that is connected."""
        for peer in peers:
            state = self.peers.get(peer)
            if state is not None and state.linked:
                if state.asked_round <= state.acked_round:
                    state.asked_ms = self._ping_ms
                state.asked_round = self._round
                state.ping_due = self._ping
                self.due.add(peer)

    def confirmed_round(self, group: int, configuration: Configuration) -> int:
        """Return the latest heartbeat round in which a quorum confirmed this node as leader, or 0."""
        term = self._led.get(group)
        if term is None:
            return 0

        # This inlines `self.acked_round`, to save a call per voter on every read.
        def acked_round(voter: int) -> int:
            if voter == self.node_id:
                return self._round
            state = self.peers.get(voter)
            return state.acked_round if state is not None and state.supporters.get(group) == term else 0

        return configuration.quorum_value(acked_round)

    def acked_round(self, peer: int, group: int, term: int) -> int:
        """Return the latest round that a peer answered, or 0 unless it follows this node in (group, term)."""
        state = self.peers.get(peer)
        return state.acked_round if state is not None and state.supporters.get(group) == term else 0

    def quorum_contact_ms(self, group: int, configuration: Configuration) -> float:
        """Return the start time of the latest round in which a quorum confirmed this leader, or NEVER_MS.

        The quorum consists of this node and the peers that support its term.  CheckQuorum is measured from
        this time.  It is infinite for the only voter of a group.
        """
        term = self._led.get(group)
        if term is None:
            return NEVER_MS
        return configuration.quorum_value(
            lambda voter: inf if voter == self.node_id else self._contact(voter, group, term)
        )

    def lease_end_ms(self, group: int, configuration: Configuration) -> float:
        """Return until when a quorum has promised to elect no other leader than this node, or NEVER_MS."""
        term = self._led.get(group)
        if term is None:
            return NEVER_MS

        def promised_ms(voter: int) -> float:
            if voter == self.node_id:
                return inf
            state = self.peers.get(voter)
            if state is None or state.supporters.get(group) != term:
                return NEVER_MS
            return state.contact_ms + state.lease_ms

        return configuration.quorum_value(promised_ms)

    def oldest_contact_ms(self) -> float:
        """Return the start time of the latest round that all supporters answered, or infinity if none exist.

        It is a lower bound of `quorum_contact_ms` for each group whose supporters were a quorum and have not
        changed since.
        """
        return min([state.contact_ms for state in self.peers.values() if state.supporters], default=inf)

    def _contact(self, peer: int, group: int, term: int) -> float:
        state = self.peers.get(peer)
        return state.contact_ms if state is not None and state.supporters.get(group) == term else NEVER_MS

    # ---- groups led by peers ----

    def update_support(self, group: int) -> None:
        """Support only the group's current leader, after the local replica's leader or term has changed."""
        for peer in self._claimants.get(group, ()):
            state = self.peers[peer]
            self._update_peer_support(peer, state, group, state.claims[group])

    def _update_peer_support(self, peer: int, state: PeerLiveness, group: int, term: int) -> None:
        followed = self._supports(peer, group, term)
        supported = state.supporting.get(group, 0)
        if supported and (supported != term or not followed):
            state.withdraw(group)
            self.due.add(peer)
        if followed and supported != term:
            state.support(group, term)
            self.due.add(peer)

    def on_busy(self, peer: int, message: Busy, now_ms: float) -> None:
        """Record that a peer is alive but occupied with a long operation."""
        state = self.peers.get(peer)
        if state is not None and state.linked:
            state.busy_ms = now_ms
            self._busy.add(peer)
            if message.set_version == state.known_version:
                state.heard_ms = now_ms

    def busy_peers(self, now_ms: float) -> set[int]:
        """Return the peers that have recently reported being busy."""
        if self._busy:
            self._busy = {peer for peer in self._busy if now_ms - self.peers[peer].busy_ms < BUSY_MS}
        return self._busy

    def quorum_alive_ms(self, group: int, configuration: Configuration) -> float:
        """Return when a quorum, counting this leader, last answered a heartbeat or reported being busy.

        Only CheckQuorum may use this, because a busy follower has confirmed nothing.  A voter may have become
        busy before it could support a new leader, so it counts unless it has withdrawn its support.
        """
        term = self._led.get(group)
        if term is None:
            return NEVER_MS

        def alive_ms(voter: int) -> float:
            if voter == self.node_id:
                return inf
            state = self.peers.get(voter)
            if state is None:
                return NEVER_MS
            if state.supporters.get(group) == term:
                return max(state.contact_ms, state.busy_ms)
            return NEVER_MS if group in state.withdrawn else state.busy_ms

        return configuration.quorum_value(alive_ms)

    def leader_contact_ms(self, leader: int, group: int, term: int) -> float:
        """Return when a leader's last heartbeat arrived, or NEVER_MS if it is not followed in `term`."""
        state = self.peers.get(leader)
        if state is None or state.supporting.get(group) != term:
            return NEVER_MS
        return state.heard_ms

    def claimed_leader(self, group: int, since_ms: float = NEVER_MS) -> tuple[int, int]:
        """Return the newest (leader, term) claimed by a peer heard from since `since_ms`, or (0, 0)."""
        best = (0, 0)
        for peer in self._claimants.get(group, ()):
            state = self.peers[peer]
            if state.heard_ms >= since_ms:
                best = max(best, (state.claims[group], peer))
        return best[1], best[0]

    # ---- messages ----

    def heard_ms(self, peer: int) -> float:
        """Return when the peer's last heartbeat arrived, or NEVER_MS if it is not connected."""
        return self.peer(peer).heard_ms

    def peer(self, peer: int) -> PeerLiveness:
        """Return a peer's state, in which `wall_offset_ms` is the peer's clock minus this node's."""
        state = self.peers.get(peer)
        if state is None:
            state = self.peers[peer] = PeerLiveness()
        return state

    def step(self, peer: int, message: LivenessMessage, now_ms: float, wall_ms: float, flags: int) -> None:
        """Handle a liveness message, using this node's `wall_ms` and `flags` in any reply.

        A message from a disconnected peer is stale, and is ignored.
        """
        state = self.peers.get(peer)
        if state is None or not state.linked:
            return
        if type(message) is Pong:
            self._on_pong(peer, state, message, now_ms)
        elif type(message) is Ping:
            state.flags = message.flags
            if message.set_version == state.known_version:
                # A different version means that claims were lost, which the peer learns from the Pong.
                state.heard_ms = now_ms
            state.pong_due = (message.round, int(wall_ms), flags)
            self.due.add(peer)
        elif isinstance(message, LeaderClaims):
            self._on_claims(peer, state, message)
        elif isinstance(message, Support):
            self.change_count += 1
            for group, term in message.pairs:
                if self._led.get(group) == term:
                    state.supporters[group] = term
        else:
            assert isinstance(message, WithdrawSupport)
            self.change_count += 1
            for group, term in message.pairs:
                if state.supporters.get(group) == term:
                    del state.supporters[group]
                    state.withdrawn.add(group)

    def _on_pong(self, peer: int, state: PeerLiveness, message: Pong, now_ms: float) -> None:
        number = message.round
        if not state.first_round <= number <= self._round or number <= state.acked_round:
            return  # The reply is stale, or was meant for an earlier process or link.
        state.flags = message.flags
        # Resend all leadership claims if the peer has missed any.
        if message.set_version != state.sent_version and number > state.claims_round:
            state.supporters.clear()
            self.change_count += 1
            self._send_all_claims(peer, state)
            return
        state.acked_round = number
        opened, sent_ms, sent_wall_ms = self._opened[number % ROUNDS_KEPT]
        if opened == number:
            rtt_ms = now_ms - sent_ms
            state.wall_range_ms = message.wall_ms - now_ms, message.wall_ms + 1 - sent_ms
            offset_ms = message.wall_ms - (sent_wall_ms + rtt_ms / 2)
            if state.add_sample(sent_ms, rtt_ms, offset_ms) > CLOCK_STEP_MS:
                self._clock_stepped = True

    def take_clock_step(self) -> bool:
        """Return whether this node's or a peer's wall clock was seen to jump since the last call."""
        stepped, self._clock_stepped = self._clock_stepped, False
        return stepped

    def _on_claims(self, peer: int, state: PeerLiveness, message: LeaderClaims) -> None:
        claimed = dict(message.groups)
        if message.full or not state.supporting.keys().isdisjoint(claimed):
            self.change_count += 1
        dropped = [group for group in state.claims if group not in claimed] if message.full else []
        for group in [*dropped, *(group for group, term in claimed.items() if not term)]:
            state.claims.pop(group, None)
            self._unclaim(peer, group)
            state.withdraw(group)
        state.known_version = message.version
        self.claims_heard += 1
        for group, term in claimed.items():
            if term:
                if group not in state.claims:
                    self._claimants[group] = (*self._claimants.get(group, ()), peer)
                state.claims[group] = term
                self.changed_groups.add(group)
                if message.full:
                    state.supporting.pop(group, None)  # The peer forgot our support, so send it again.
                self._update_peer_support(peer, state, group, term)
        self.due.add(peer)

    def take_messages(self) -> list[tuple[int, LivenessMessage]]:
        """Remove and return the pending (peer, message) pairs, which each link must send in order."""
        messages: list[tuple[int, LivenessMessage]] = []
        for peer in sorted(self.due) if len(self.due) > 1 else self.due:
            self.peers[peer].take_messages(peer, self.claims_version, self._round, messages)
        self.due.clear()
        return messages
