"""Latches: the commands of one node take turns on a key, so that they don't meet its transactions' locks.

A transaction over several groups latches its keys in this node's memory before it reads or locks them.  Other
requests of this node that name such a key wait here, which costs no round and no entry:

    writes              until COMMIT is sent; they follow it in the same entry
    reads               until COMMIT is answered
    other transactions  likewise, in the order in which they came; so the keys are free in between

A latch only orders requests.  Safety comes from the groups' locks, and so does fairness to other nodes.

Always true: a latch holds for LATCHED_MS_MAX and a tick at most, and a request waits for one latch only.
Must not know: what a transaction does.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import TYPE_CHECKING, Final

from redraft.node.requests.batch_delay import BatchDelay, BatchWindow
from redraft.node.runtime.scheduler import Event, Scheduler, wait

if TYPE_CHECKING:
    from redraft.node.requests.group_gateway import GroupGateway
    from redraft.replica.request import Request

LATCHED_MS_MAX: Final = 40.0
"""After this time a transaction is in trouble, and those behind it go to the groups, which say why."""
SEARCHED_BYTES_MAX: Final = 64 * 1024
"""Keys are looked for only in the first bytes of a request."""

_INTERNAL: Final = b"\r\n$7\r\nREDRAFT\r\n"


def _words_of(request: Request) -> list[bytes]:
    """Return the lines of a request, among which are its keys, also those inside an EXEC.

    A value that looks like a key, or a key with a line break, only changes who waits.  The node's own
    requests have none: a transaction must not wait for itself.
    """
    data = request.data
    if data.find(_INTERNAL, 0, len(_INTERNAL) + 8) >= 0:
        return []
    return bytes(data[:SEARCHED_BYTES_MAX]).split(b"\r\n")


class Latches:
    """Knows which keys of a node are latched, and delays the requests that name them."""

    def __init__(
        self, gateways: Mapping[int, GroupGateway], window: BatchWindow, send: Callable[[Request], None]
    ) -> None:
        """`window` is that of the node's writes, and `send` takes a request that has waited."""
        self._gateways = gateways
        self.send = send
        self.writes_answered: Event[None] = Event()
        self.delay = BatchDelay(window, self.writes_answered.notify)
        self.by_key: dict[bytes, Latch] = {}

    def delays(self, request: Request) -> bool:
        """Return whether a request has to wait.  If so, it is sent in its turn."""
        latch = self.holder(_words_of(request))
        if latch is None or (request.write and latch.is_ending):
            return False
        latch.requests.append(request)
        return True

    def withdraw(self, request: Request) -> bool:
        """Forget a request, and return whether it was waiting here."""
        for latch in set(self.by_key.values()):
            if request in latch.requests:
                latch.requests.remove(request)
                return True
        return False

    def holder(self, keys: Iterable[bytes]) -> Latch | None:
        """Return the latch of the first key that has one."""
        return next(filter(None, map(self.by_key.get, keys)), None)

    def is_written(self, keys: set[bytes], groups: Iterable[int]) -> bool:
        """Whether this node awaits the reply to a write of one of the keys in one of the groups."""
        for gateway in filter(None, map(self._gateways.get, groups)):
            proposals = gateway.writes.proposals
            for requests in (proposals.pending, *[each.requests for each in proposals.inflight.values()]):
                if not all(map(keys.isdisjoint, map(_words_of, requests))):
                    proposals.after_answer = self.delay.retry_soon
                    return True
        return False


class Latch(Event[None]):
    """The keys that one task has latched.  Other tasks wait for its release, after which it can be reused."""

    __slots__ = ("_latches", "_scheduler", "_timer", "is_ending", "keys", "requests")

    def __init__(self, latches: Latches, scheduler: Scheduler) -> None:
        super().__init__()
        self._latches = latches
        self._scheduler = scheduler
        self.keys: set[bytes] = set()
        self.requests: list[Request] = []
        self.is_ending = False
        """Whether COMMIT is sent."""

    def acquire(self, keys: Collection[bytes]) -> None:
        """Latch keys, after this node's other transactions on them."""
        latches, now_ms = self._latches, self._scheduler.now_ms
        until_ms = now_ms() + LATCHED_MS_MAX
        while latches.by_key and (holder := latches.holder(keys)) is not None and now_ms() < until_ms:
            wait(holder)
        self.take(keys)

    def take(self, keys: Collection[bytes]) -> None:
        """Latch those of the keys that are free, without waiting."""
        free = set(keys).difference(self._latches.by_key)
        if free and not self.keys:
            self._timer = self._scheduler.call_later(self.release, LATCHED_MS_MAX)
            self.is_ending = False
        self.keys |= free
        self._latches.by_key.update(dict.fromkeys(free, self))

    def settle(self, groups: Collection[int], has_leader: Callable[[int], bool]) -> None:
        """Wait until earlier writes of the keys are answered, and their clients could send again."""
        latches = self._latches
        if not all(map(has_leader, groups)):  # Nobody should wait behind this transaction.
            self.release()
        elif latches.is_written(self.keys, groups):
            wait(latches.writes_answered, 0)
            while self.keys and (latches.is_written(self.keys, groups) or not latches.delay.is_over(0)):
                wait(latches.writes_answered, 0)

    def end(self) -> None:
        """Let the waiting writes follow the COMMIT that was just sent."""
        self.is_ending = True
        if requests := self.requests:
            self.requests = [request for request in requests if not request.write]
            for request in requests:
                if request.write:
                    self._latches.send(request)

    def release(self) -> None:
        """Free the keys, if it has any, and let everybody go on who waits for them."""
        if not self.keys:
            return
        self._scheduler.cancel_timer(self._timer)
        deque(map(self._latches.by_key.pop, self.keys), maxlen=0)
        self.keys.clear()
        requests, self.requests = self.requests, []
        for request in requests:
            self._latches.send(request)
        if self.waiters:
            self.notify()
