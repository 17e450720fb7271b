"""Thrifty messaging: a busy leader sends at once to a quorum only, and to the other replicas a little later.

Waking up, reading and syncing cost a follower about the same for one small entry as for ten.  So the *spare*
replicas, which the quorum does not need, get the entries of a tick together, and no read rounds.  If the
quorum has not answered within `thrifty_delay_ms`, they are asked too, and one of them takes the place of the
follower that has stalled.

A group that defers entries counts as busy for its read rounds too, even if these are rare.  They prefer the
followers that get the entries, which are awake anyway.

Always true: messages are only delayed or left out, as by a bad network, so safety does not depend on anything
here.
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
"""A delay that joins fewer messages saves less than it costs to do without the fastest answer."""
RACE_EVERY_MS: Final = 200.0
"""Once in this time nobody is spare: the followers that answer first are the next quorum."""


class Thrifty:
    """Chooses the spare replicas of one group, either for its entries or for its read rounds."""

    __slots__ = (
        "_ask_all", "_context", "_last_ms", "_spare", "_timers", "_until_ms", "_up_to_date", "preferred",
    )  # fmt: skip

    def __init__(
        self, context: NodeContext, timers: Timers, up_to_date: Callable[[Raft], list[int]], ask_all: Action
    ) -> None:
        """`up_to_date` returns the peers that the quorum may have; `ask_all` is called when it is late."""
        self._context = context
        self._timers = timers
        self._up_to_date = up_to_date
        self._ask_all = ask_all
        self._last_ms = self._until_ms = -RACE_EVERY_MS
        self._spare: Collection[int] = ()
        """The last choice, which stands until `_until_ms`: no longer than a quorum may be late."""
        self.preferred = 0
        """A peer that gets other messages anyway, so that little is saved if it is spare."""

    def spare(self, raft: Raft) -> Collection[int]:
        """Return the peers that may get a new entry or round later."""
        now_ms, delay_ms = self._context.now_ms(), self._context.config.thrifty_delay_ms
        if now_ms >= self._until_ms:
            race_ms = (self._last_ms // RACE_EVERY_MS + 1) * RACE_EVERY_MS
            is_busy = bool(raft.spare) or now_ms - self._last_ms < TICK_MS / JOINED_MIN
            self._spare = self._choose(raft) if is_busy and now_ms < race_ms and delay_ms > 0 else ()
            if self._spare:
                self._until_ms = min(now_ms + delay_ms, now_ms + TICK_MS / JOINED_MIN, race_ms)
        self._last_ms = now_ms
        if self._spare:
            self._timers.start(self._ask_all, now_ms + delay_ms)
        return self._spare

    def quorum_answered(self) -> None:
        """Nothing waits for the quorum any more."""
        self._timers.cancel(self._ask_all)

    def _choose(self, raft: Raft) -> Collection[int]:
        """Return all peers but some that are up to date, and a quorum together with the leader."""
        voters, outgoing, _learners = raft.configuration
        needed = majority(len(voters)) - (raft.node_id in voters)
        quorum = [peer for peer in self._up_to_date(raft) if peer in voters]
        if len(quorum) < needed or outgoing or raft.transferring_to:
            return ()
        if len(quorum) > needed:
            quorum = sorted(quorum, key=lambda peer: (peer != self.preferred, peer in raft.spare))[:needed]
        return raft.progress.keys() - quorum
