"""Thrifty messaging: a busy leader sends immediately only to a quorum, and to other replicas later.

Waking up, reading and syncing cost a follower about the same for one small entry as for ten.  The *spare*
replicas, which the quorum doesn't need, therefore receive a whole tick's entries together, and no read
rounds.  If the quorum hasn't answered within `thrifty_delay_ms`, the spare replicas are contacted too, and
one of them replaces the stalled follower.

A group that defers entries is also thrifty with its read rounds, even if they are rare.  Read rounds prefer
the followers that receive the entries, since those are awake anyway.

Messages are only delayed or omitted, as on a bad network, so safety doesn't depend on this module.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Final

from redraft.base.limits import TICK_MS
from redraft.node.runtime.context import NodeContext
from redraft.node.runtime.timers import Action, Timers
from redraft.raft.core import Raft
from redraft.raft.quorum import majority

JOINED_MIN: Final = 3
"""A leader defers messages only if that combines at least this many per tick.

With fewer, the savings don't make up for losing the fastest follower's reply.
"""
ENTRY_GAP_MS: Final = TICK_MS / JOINED_MIN
READ_GAP_MS: Final = 100.0
"""A leader is thrifty if its last entry or read round was this recent.  Every omitted Ping saves work."""
RACE_EVERY_MS: Final = 200.0
"""How often a leader sends to all followers at once, so that the fastest ones form the next quorum."""


class Thrifty:
    """Chooses the followers that a leader can leave out of its quorum, for entries or for read rounds."""

    __slots__ = (
        "_ask_all", "_context", "_gap_ms", "_last_ms", "_spare", "_timers", "_until_ms", "_up_to_date",
        "preferred",
    )  # fmt: skip

    def __init__(
        self,
        context: NodeContext,
        timers: Timers,
        up_to_date: Callable[[Raft], list[int]],
        ask_all: Action,
        gap_ms: float,
    ) -> None:
        """`up_to_date` returns the candidates for the quorum.  `ask_all` is called if the quorum is late."""
        self._context = context
        self._timers = timers
        self._up_to_date = up_to_date
        self._ask_all = ask_all
        self._gap_ms = gap_ms
        self._last_ms = self._until_ms = -RACE_EVERY_MS
        self._spare: Collection[int] = ()
        """The followers last left out of the quorum, reused for at most `thrifty_delay_ms`."""
        self.preferred = 0
        """A peer that is preferred for the quorum because it receives other messages anyway, or 0."""

    def spare(self, raft: Raft) -> Collection[int]:
        """Return the followers that needn't receive the next entry or read round immediately."""
        now_ms, delay_ms = self._context.now_ms(), self._context.config.thrifty_delay_ms
        if now_ms >= self._until_ms:
            race_ms = (self._last_ms // RACE_EVERY_MS + 1) * RACE_EVERY_MS
            is_busy = bool(raft.spare) or now_ms - self._last_ms < self._gap_ms
            self._spare = self._choose(raft) if is_busy and now_ms < race_ms and delay_ms > 0 else ()
            if self._spare:
                self._until_ms = min(now_ms + delay_ms, now_ms + ENTRY_GAP_MS, race_ms)
        self._last_ms = now_ms
        if self._spare:
            self._timers.start(self._ask_all, now_ms + delay_ms)
        return self._spare

    def quorum_answered(self) -> None:
        """Cancel the timer that would contact the remaining followers, since the quorum has answered."""
        self._timers.cancel(self._ask_all)

    def _choose(self, raft: Raft) -> Collection[int]:
        """Pick just enough up-to-date followers for a quorum, and return all other followers."""
        voters, outgoing, _learners = raft.configuration
        needed = majority(len(voters)) - (raft.node_id in voters)
        quorum = [peer for peer in self._up_to_date(raft) if peer in voters]
        if len(quorum) < needed or outgoing or raft.transferring_to:
            return ()
        if len(quorum) > needed:
            # The holders of read leases get every entry at once anyway.
            quorum.sort(
                key=lambda peer: (peer not in raft.grants, peer != self.preferred, peer in raft.spare)
            )
            del quorum[needed:]
        return raft.progress.keys() - quorum
