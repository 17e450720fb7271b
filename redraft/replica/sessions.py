"""Per-node sessions, with which a group executes each request batch only once (Raft thesis §6.3).

Sessions are replicated state, and part of every snapshot.  A session belongs to one incarnation (one run) of
an origin node.  It caches the replies of executed batches until that node acknowledges them, and a sequence
number below `acknowledged_below` is never executed again.

A session never times out.  Only a log entry ends it: a batch from a newer incarnation, or the node's removal.
A removed node's session remains forever as a tombstone, because a duplicate of an executed batch may still be
in flight, even of the first batch, which would otherwise register a new session.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

from redraft.base.apply_format import Format
from redraft.base.long_reply import Reply, whole
from redraft.base.rare_states import reached
from redraft.replica.request_batch import RequestBatch
from redraft.storage.snapshot.format import SessionState

ENDED: Final[Format] = (1 << 64) - 1
"""The incarnation number that marks a removed node's session.  It is higher than that of any batch."""


@dataclass(slots=True)
class Session:
    """The cached replies to the unacknowledged batches of one incarnation of a node."""

    incarnation: int
    acknowledged_below: int = 1
    replies: dict[int, list[Reply]] = field(default_factory=dict)

    def whole_replies(self) -> dict[int, list[bytes]]:
        """Return a copy of the cached replies, with each `LongReply` joined into bytes."""
        return {sequence: list(map(whole, replies)) for sequence, replies in self.replies.items()}

    def acknowledge(self, below: int) -> None:
        """Discard the cached replies of all batches whose sequence number is less than `below`."""
        if below > self.acknowledged_below:
            self.acknowledged_below = below
            for number in tuple(self.replies):
                if number < below:
                    del self.replies[number]


class Sessions:
    """The sessions of one group, by origin node."""

    __slots__ = ("_by_origin",)

    def __init__(self) -> None:
        self._by_origin: dict[int, Session] = {}

    def admit(self, batch: RequestBatch) -> Session | None:
        """Return the session that a batch belongs to, or None if the batch must be ignored.

        A batch is ignored if it comes from an older or unregistered incarnation, or if it is a late duplicate
        whose replies were already acknowledged.
        """
        session = self._by_origin.get(batch.origin)
        if session is None or batch.incarnation > session.incarnation:
            if not batch.registers:
                return None
            session = self._by_origin[batch.origin] = Session(batch.incarnation)
        elif batch.incarnation < session.incarnation:
            reached("a batch arrives after its session has ended")
            return None
        assert session.incarnation == batch.incarnation, "a session serves one run of its node"
        session.acknowledge(batch.acknowledged_below)
        return session if batch.sequence >= session.acknowledged_below else None

    def replies_to(self, origin: int, incarnation: int, sequence: int) -> list[Reply] | None:
        """Return the replies to a batch, if it was executed and they are still kept."""
        session = self._by_origin.get(origin)
        if session is None or session.incarnation != incarnation:
            return None
        return session.replies.get(sequence)

    def awaiting(self, origin: int, incarnation: int, sequence: int) -> Session | None:
        """Return a batch's session, unless that has ended or has acknowledged the batch."""
        session = self._by_origin.get(origin)
        if session is None or session.incarnation != incarnation or sequence < session.acknowledged_below:
            return None
        return session

    def has_ended(self, origin: int, incarnation: int) -> bool:
        """Return whether a node's incarnation has been superseded, so its batches can no longer execute."""
        session = self._by_origin.get(origin)
        return session is not None and session.incarnation > incarnation

    def end(self, origin: int) -> None:
        """End a removed node's session: discard its cached replies and reject all its future batches."""
        reached("the session of a removed node ends")
        self._by_origin[origin] = Session(ENDED)

    @property
    def reply_bytes(self) -> int:
        """The size of all cached replies."""
        return sum(sum(map(len, each)) for own in self._by_origin.values() for each in own.replies.values())

    def open_origins(self) -> list[int]:
        """Return the sorted ids of the nodes whose sessions have not ended."""
        return sorted(origin for origin, each in self._by_origin.items() if each.incarnation != ENDED)

    def copy_states(self) -> list[SessionState]:
        """Return a copy of all sessions for a snapshot."""
        return [
            SessionState(origin, session.incarnation, session.acknowledged_below, session.whole_replies())
            for origin, session in sorted(self._by_origin.items())
        ]

    def load(self, state: SessionState) -> None:
        """Load a session from a snapshot, or add more replies to a session that is partly loaded."""
        session = self._by_origin.get(state.origin)
        if session is None:
            session = self._by_origin[state.origin] = Session(state.incarnation, state.acknowledged_below)
        session.replies.update({sequence: [*replies] for sequence, replies in state.replies.items()})

    def __len__(self) -> int:
        return len(self._by_origin)
