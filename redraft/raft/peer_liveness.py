"""Leadership claims and their support between this node and one peer, for the lifetime of a link.

The state covers both directions: which of this node's groups the peer supports, and which groups the peer
claims to lead and this node supports.  All of it is reset with the link, so messages to or from an earlier
process never count (docs/internals/rules.md, "Reads and leases").

Invariant: on a link, WithdrawSupport is sent before Support and both before Pong, LeaderClaims before Ping.
Pending messages are kept as state instead of a queue, so their number is bounded by the number of groups.
"""

from __future__ import annotations

from redraft.raft.messages import LeaderClaims, LivenessMessage, Ping, Pong, Support, WithdrawSupport
from redraft.raft.state import NEVER_MS

SMOOTHING = 0.125
"""The weight of a new sample in the moving average of the round-trip time."""
RTT_AVERAGE_AGE_MS_MAX = 1000.0
"""The age at which a new sample replaces the average round-trip time.

The average of a rarely pinged peer would otherwise take minutes to adapt.
"""


class PeerLiveness:
    """The heartbeat state of one peer, which is reset whenever its link goes up or down."""

    __slots__ = (
        "acked_round",
        "asked_ms",
        "asked_round",
        "busy_ms",
        "claims",
        "claims_due",
        "claims_full",
        "claims_round",
        "contact_ms",
        "first_round",
        "flags",
        "heard_ms",
        "known_version",
        "lease_ms",
        "linked",
        "ping_due",
        "pong_due",
        "rtt_ms",
        "sent_version",
        "support_due",
        "supporters",
        "supporting",
        "wall_offset_ms",
        "wall_range_ms",
        "withdraw_due",
        "withdrawn",
    )

    def __init__(self) -> None:
        self.reset(first_round=0)
        self.linked = False

    def reset(self, first_round: int) -> None:
        """Reset for a new link.  Replies to rounds below first_round are ignored."""
        self.linked = True
        self.first_round = first_round
        # ---- groups led by this node ----
        self.supporters: dict[int, int] = {}
        """Maps each group in which the peer follows this node to the term."""
        self.withdrawn: set[int] = set()
        """The groups in which the peer has stopped following this node during the current term."""
        self.acked_round = 0
        self.contact_ms = NEVER_MS
        """The start time of the latest heartbeat round that the peer answered."""
        self.lease_ms = 0.0
        """For how long after `contact_ms` the peer is certain to vote for no other node."""
        self.asked_round = 0
        """The latest round sent to the peer.  A reply is outstanding while `acked_round` is lower."""
        self.asked_ms = NEVER_MS
        """The start time of the latest round that was sent while no reply was outstanding."""
        self.sent_version = 0
        self.claims_round = 0
        """The round that was current when LeaderClaims was last sent.

        Replies to later rounds must carry the version of those claims.
        """
        # ---- groups led by the peer ----
        self.claims: dict[int, int] = {}
        """Maps each group that the peer claims to lead to the term."""
        self.supporting: dict[int, int] = {}
        """The part of `claims` in which this node follows the peer."""
        self.known_version = 0
        self.heard_ms = NEVER_MS
        """The arrival time of the last heartbeat that matched the peer's known claims."""
        # ---- the peer itself ----
        self.flags = 0
        self.rtt_ms = 0.0
        self.wall_offset_ms = 0.0
        self.wall_range_ms: tuple[float, float] | None = None
        """The bounds of the peer's wall clock minus this node's monotonic clock, as of its last reply."""
        self.busy_ms = NEVER_MS
        """The arrival time of the peer's last Busy message."""
        # ---- pending messages ----
        self.claims_full = False
        self.claims_due: dict[int, int] = {}
        self.withdraw_due: dict[int, int] = {}
        self.support_due: dict[int, int] = {}
        self.ping_due: tuple[int, int, int] | None = None
        self.pong_due: tuple[int, int, int] | None = None

    def support(self, group: int, term: int) -> None:
        """Queue the announcement that this node follows the peer in (group, term)."""
        self.supporting[group] = term
        self.support_due[group] = term

    def withdraw(self, group: int) -> None:
        """Queue the announcement that this node no longer follows the peer in the group."""
        term = self.supporting.pop(group, 0)
        if term:
            self.support_due.pop(group, None)
            self.withdraw_due[group] = term

    def add_sample(self, sent_ms: float, rtt_ms: float, wall_offset_ms: float) -> float:
        """Record a reply to the round sent at `sent_ms`, and return the change in the peer's clock offset.

        The true offset is within half a round trip of the sample, and the estimate moves just far enough to
        lie in that range.  One fast reply thus reveals a clock jump in full, and a slow reply does no harm.
        """
        last_ms, self.contact_ms = self.contact_ms, sent_ms
        self.rtt_ms += (SMOOTHING if sent_ms - last_ms < RTT_AVERAGE_AGE_MS_MAX else 1.0) * (
            rtt_ms - self.rtt_ms
        )
        if last_ms == NEVER_MS:
            self.wall_offset_ms = wall_offset_ms
            return 0.0
        error_ms = wall_offset_ms - self.wall_offset_ms
        moved_ms = abs(error_ms) - rtt_ms / 2
        if moved_ms <= 0:
            return 0.0
        self.wall_offset_ms += moved_ms if error_ms > 0 else -moved_ms
        return moved_ms

    def alive_ms(self, now_ms: float, interval_ms: float) -> float:
        """Return the latest time at which the peer counts as responsive, or NEVER_MS before its first reply.

        A rarely pinged peer must not look dead.  It is treated as if it had been pinged every `interval_ms`,
        and had answered everything before its first outstanding Ping.
        """
        if self.contact_ms == NEVER_MS:
            return NEVER_MS
        owed_ms = self.asked_ms if self.asked_round > self.acked_round else now_ms
        return max(self.contact_ms, owed_ms - interval_ms)

    def take_messages(
        self, peer: int, version: int, round_: int, messages: list[tuple[int, LivenessMessage]]
    ) -> None:
        """Move the pending messages to `messages`, given the current claims version and heartbeat round."""
        if self.withdraw_due:
            messages.append((peer, WithdrawSupport(tuple(sorted(self.withdraw_due.items())))))
            self.withdraw_due = {}
        if self.support_due:
            messages.append((peer, Support(tuple(sorted(self.support_due.items())))))
            self.support_due = {}
        if self.claims_full or self.claims_due:
            messages.append(
                (peer, LeaderClaims(version, self.claims_full, tuple(sorted(self.claims_due.items()))))
            )
            self.claims_full, self.claims_due = False, {}
            self.sent_version = version
            self.claims_round = round_
        if self.ping_due is not None:
            number, wall_ms, flags = self.ping_due
            messages.append((peer, Ping(number, self.sent_version, wall_ms, flags)))
            self.ping_due = None
        if self.pong_due is not None:
            number, wall_ms, flags = self.pong_due
            messages.append((peer, Pong(number, self.known_version, wall_ms, flags)))
            self.pong_due = None
