"""Sessions: what a group remembers of each origin node so that a request batch executes once (thesis §6.3).

They belong to apply: they are the same on every replica at the same index, and part of every snapshot.  A
session is of one (origin, incarnation); it keeps the replies of executed batches until the origin has
acknowledged them.  Always true: a sequence below `acknowledged_below` never executes again, and a session
ends only by an entry (a batch of a newer incarnation, or the removal of the node), never by a timer.  The
session of a removed node stays as a mark for ever: one of its batches may still be under way, even its first
one, and may have executed already.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from redraft.base.long_reply import whole
from redraft.replica.request_batch import RequestBatch
from redraft.storage.snapshot.format import SessionState

ENDED = (1 << 64) - 1
"""The incarnation of a session that has ended for good: no batch is as new."""


@dataclass(slots=True)
class Session:
    """The executed batches of one incarnation of one node whose replies are still kept."""

    incarnation: int
    acknowledged_below: int = 1
    replies: dict[int, list[bytes]] = field(default_factory=dict)

    def whole_replies(self) -> dict[int, list[bytes]]:
        """Return a copy of the replies, none of them in pieces."""
        return {sequence: list(map(whole, replies)) for sequence, replies in self.replies.items()}

    def acknowledge(self, below: int) -> None:
        """Forget the replies of all sequences under `below`."""
        while self.acknowledged_below < below:
            self.replies.pop(self.acknowledged_below, None)
            self.acknowledged_below += 1


class Sessions:
    """The sessions of one group, by origin node."""

    __slots__ = ("_by_origin",)

    def __init__(self) -> None:
        self._by_origin: dict[int, Session] = {}

    def admit(self, batch: RequestBatch) -> Session | None:
        """Return the session in which a batch may execute or has executed; None if it must never execute.

        Refused are batches of an older incarnation, of one that never registered, and those whose replies
        were acknowledged (late duplicates).
        """
        session = self._by_origin.get(batch.origin)
        if session is None or batch.incarnation > session.incarnation:
            if not batch.registers:
                return None
            session = self._by_origin[batch.origin] = Session(batch.incarnation)
        elif batch.incarnation < session.incarnation:
            return None
        if batch.acknowledged_below > session.acknowledged_below:
            session.acknowledge(batch.acknowledged_below)
        return session if batch.sequence >= session.acknowledged_below else None

    def replies_to(self, origin: int, incarnation: int, sequence: int) -> list[bytes] | None:
        """Return the replies to a batch, if it was executed and they are still kept."""
        session = self._by_origin.get(origin)
        if session is None or session.incarnation != incarnation:
            return None
        return session.replies.get(sequence)

    def has_ended(self, origin: int, incarnation: int) -> bool:
        """Whether no batch of this incarnation of a node will ever execute, as a newer one is known."""
        session = self._by_origin.get(origin)
        return session is not None and session.incarnation > incarnation

    def end(self, origin: int) -> None:
        """The node was removed: forget its replies, and never execute anything of it again."""
        self._by_origin[origin] = Session(ENDED)

    def open_origins(self) -> list[int]:
        """The nodes whose sessions have not ended, in order."""
        return sorted(origin for origin, each in self._by_origin.items() if each.incarnation != ENDED)

    def copy_states(self) -> list[SessionState]:
        """Return all sessions as of now, for a snapshot."""
        return [
            SessionState(origin, session.incarnation, session.acknowledged_below, session.whole_replies())
            for origin, session in sorted(self._by_origin.items())
        ]

    def load(self, state: SessionState) -> None:
        """Take a session, or some more of its replies, from a snapshot."""
        session = self._by_origin.get(state.origin)
        if session is None:
            session = self._by_origin[state.origin] = Session(state.incarnation, state.acknowledged_below)
        session.replies.update(state.replies)

    def __len__(self) -> int:
        return len(self._by_origin)
