"""Tracks this node's *publications*: the transactions in flight that may publish once they have committed.

Invariant: a publication begins before its transaction can take effect, and ends after its messages are sent.
A node that has waited for the open publications of all nodes thus has the messages of all earlier commits
(`redraft.server.pubsub.message_order`).  Nobody waits for a publication that is older than ORDER_WAIT_MS.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Iterable
from itertools import takewhile
from math import inf
from typing import Final
from zlib import crc32

from redraft.commands.transaction import Position
from redraft.node.peers.peer_questions import SILENT_MS_MAX
from redraft.node.transport.node_messages import Stamp, Topic

ORDER_WAIT_MS: Final = SILENT_MS_MAX
"""The longest that messages wait for one publication or one peer's answer."""


class Publications:
    def __init__(self, node_id: int, incarnation: int, now_ms: Callable[[], float]) -> None:
        self._process, self._now_ms = (node_id, incarnation), now_ms
        self._last_number = 0
        self._began_ms: dict[int, float] = {}
        """Maps the numbers of the open publications, in ascending order, to their starting times."""
        self._waiting: deque[tuple[int, Callable[[], None]]] = deque()
        self.overdue: set[int] = set()
        """The publications that are still open, but that nobody waits for."""
        # The front end sets these (`redraft.server.pubsub.confirmations` and `losses`).
        self.expect: Callable[[int], None] = lambda _origin: None
        """Call this with the node of the client before a commit that has messages."""
        self.lose: Callable[[Collection[Topic] | None], None] = lambda _topics: None
        """Call this if such a commit has an unknown outcome, with None if its topics are unknown too."""
        self.take_leave: Callable[[], bool] = lambda: True
        """Call this repeatedly once a stopping node has no transactions, until it returns True."""

    @property
    def are_ended(self) -> bool:
        return not (self._began_ms or self.overdue)

    def begin(self) -> int:
        """Begin a publication, and return its number for `end`."""
        self._last_number += 1
        self._began_ms[self._last_number] = self._now_ms()
        return self._last_number

    def end(self, number: int) -> None:
        """End a publication, unless it has already ended."""
        self.overdue.discard(number)
        self._stop_waiting(number)

    def _stop_waiting(self, number: int) -> None:
        self._began_ms.pop(number, None)
        while self._waiting and self._waiting[0][0] < next(iter(self._began_ms), inf):
            last, then = self._waiting.popleft()
            assert last not in self._began_ms, "a wait covers the newest open publication too"
            then()
        assert self._began_ms or not self._waiting

    def end_overdue(self) -> None:
        oldest_ms, began_ms = self._now_ms() - ORDER_WAIT_MS, self._began_ms
        for number in list(takewhile(lambda each: began_ms[each] < oldest_ms, began_ms)):
            self.overdue.add(number)
            self._stop_waiting(number)

    def after_open(self, then: Callable[[], None]) -> None:
        """Call a function once the publications that are open now have ended."""
        if self._began_ms:
            self._waiting.append((self._last_number, then))
        else:
            then()

    def new_name(self) -> tuple[int, int, int]:
        """Return a name for a commit that no other has in the cluster."""
        self._last_number += 1
        return *self._process, self._last_number


def stamp_of(name: tuple[int, int, int], used: Iterable[tuple[Position, Iterable[bytes]]]) -> Stamp | None:
    """Return the stamp of a commit that has used keys at these positions, or None if it has used none."""
    places = [(position, hashes) for position, keys in used if (hashes := list(map(crc32, keys)))]
    return Stamp(name, places) if places else None
