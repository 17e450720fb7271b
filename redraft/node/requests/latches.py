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
from redraft.node.runtime.scheduler import Event, wait

if TYPE_CHECKING:
    from redraft.node.requests.group_gateway import GroupGateway
    from redraft.replica.request import Request

LATCHED_MS_MAX: Final = 40.0
"""After this time a transaction is in trouble, and those behind it go to the groups, which say why."""
SEARCHED_BYTES_MAX: Final = 64 * 1024
"""Keys are looked for in so many bytes of a request."""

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


class Latch:
    """The keys that one transaction has latched, and who waits for them; it can be used again."""

    __slots__ = ("is_ending", "keys", "released", "requests", "since_ms")

    def __init__(self) -> None:
        self.keys: set[bytes] = set()
        self.since_ms = 0.0
        self.is_ending = False
        """Whether COMMIT is sent."""
        self.requests: list[Request] = []
        self.released: Event[None] = Event()


class Latches:
    """One node's."""

    __slots__ = ("_delay", "_gateways", "_held", "_now_ms", "_send", "_settling", "by_key")

    def __init__(
        self, gateways: Mapping[int, GroupGateway], window: BatchWindow, send: Callable[[Request], None]
    ) -> None:
        """`window` is that of the node's writes; `send` takes a request that has waited."""
        self._gateways = gateways
        self._now_ms = window.now_ms
        self._send = send
        self._delay = BatchDelay(window, self._settle)
        self._held: dict[Latch, None] = {}
        self._settling: list[tuple[Latch, Collection[int], Event[None]]] = []
        self.by_key: dict[bytes, Latch] = {}

    # ---- requests ----

    def delays(self, request: Request) -> bool:
        """Whether a request has to wait; if so, it is sent in its turn."""
        latch = self.holder(_words_of(request))
        if latch is None or (request.write and latch.is_ending):
            return False
        latch.requests.append(request)
        return True

    def withdraw(self, request: Request) -> bool:
        """Forget a request that waits; False if it does not."""
        for latch in self._held:
            if request in latch.requests:
                latch.requests.remove(request)
                return True
        return False

    # ---- transactions ----

    def holder(self, keys: Iterable[bytes]) -> Latch | None:
        """Return the latch of the first key that has one."""
        return next(filter(None, map(self.by_key.get, keys)), None)

    def take(self, latch: Latch, keys: Collection[bytes]) -> None:
        """Add those of some keys to a latch that no other one has."""
        if latch not in self._held:
            self._held[latch] = None
            latch.since_ms, latch.is_ending = self._now_ms(), False
        free = set(keys).difference(self.by_key)
        latch.keys |= free
        self.by_key.update(dict.fromkeys(free, latch))

    def acquire(self, latch: Latch, keys: Collection[bytes]) -> None:
        """Latch keys, after this node's other transactions on them."""
        until_ms = self._now_ms() + LATCHED_MS_MAX
        while self.by_key and (holder := self.holder(keys)) is not None and self._now_ms() < until_ms:
            wait(holder.released)
        self.take(latch, keys)

    def settle(self, latch: Latch, groups: Collection[int], has_leader: Callable[[int], bool]) -> None:
        """Wait until earlier writes of the keys are answered, and their clients could send again."""
        if not all(map(has_leader, groups)):  # Nobody should wait behind it.
            self.release(latch)
        elif self.is_written(latch, groups):
            settled: Event[None] = Event()
            self._settling.append((latch, groups, settled))
            wait(settled)

    def is_written(self, latch: Latch, groups: Iterable[int]) -> bool:
        """Whether this node has sent a write of a latched key to one of the groups, and awaits the reply."""
        for group in groups:
            if (gateway := self._gateways.get(group)) is None:
                continue
            proposals = gateway.writes.proposals
            for requests in (proposals.pending, *[each.requests for each in proposals.inflight.values()]):
                if not all(map(latch.keys.isdisjoint, map(_words_of, requests))):
                    proposals.after_answer = self._delay.retry_soon
                    return True
        return False

    def _settle(self) -> None:
        settling, self._settling = self._settling, []
        for latch, groups, then in settling:
            if latch in self._held and (self.is_written(latch, groups) or not self._delay.is_over(0)):
                self._settling.append((latch, groups, then))
            else:
                then.set(None)

    def end(self, latch: Latch) -> None:
        """COMMIT is sent: let the writes follow it."""
        latch.is_ending = True
        if requests := latch.requests:
            latch.requests = [request for request in requests if not request.write]
            for request in requests:
                if request.write:
                    self._send(request)

    def answered(self, clients: int) -> None:
        """Clients have their replies before COMMIT has left: it waits for their next writes."""
        self._delay.answered(clients)

    def release(self, latch: Latch) -> None:
        """Let all go on that wait for a latch; it need not be held."""
        if latch not in self._held:
            return
        del self._held[latch]
        deque(map(self.by_key.pop, latch.keys), maxlen=0)
        requests = latch.requests
        latch.keys, latch.requests = set(), []
        for request in requests:
            self._send(request)
        latch.released.notify()

    # ---- the node ----

    def tick(self) -> None:
        """End the latches that were held for too long."""
        before_ms = self._now_ms() - LATCHED_MS_MAX
        for latch in list(self._held):
            if latch.since_ms < before_ms:
                self.release(latch)
        if self._settling:
            self._settle()

    @property
    def is_idle(self) -> bool:
        """Whether nothing is latched."""
        return not self._held
