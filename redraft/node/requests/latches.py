"""Latches: the commands of one node take turns on a key, so that they don't meet its transactions' locks.

A transaction over several groups latches its keys in this node's memory before it reads or locks them.  Other
requests of this node that name such a key wait here, which costs no round and no entry:

    writes              until COMMIT is sent; they follow it in the same entry
    reads               until COMMIT is answered
    other transactions  likewise, in the order in which they came; so the keys are free in between

While nobody else wants its keys, a transaction that has answered its clients delays COMMIT until the node's
next write, and a divided write may follow COMMIT in the same entry.

A latch only orders requests.  Safety comes from the groups' locks, and so does fairness to other nodes.

Always true: a latch holds for LATCHED_MS_MAX and a tick at most, and a request waits for one latch only.
Must not know: what a transaction does.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Final

from redraft.node.requests.batch_delay import BatchDelay, BatchWindow
from redraft.node.requests.group_gateway import GroupGateway
from redraft.node.runtime.scheduler import Event, Scheduler, wait
from redraft.node.runtime.timers import Timers
from redraft.replica.request import Request

LATCHED_MS_MAX: Final = 40.0
"""After this time a transaction is in trouble, and those behind it go to the groups, which say why."""
COMMIT_DELAY_MS_MAX: Final = 2.0
"""COMMIT waits this long for a write whose entry it can share."""
PAUSE_MS_MAX: Final = 200.0
"""Each delay that finds no write doubles the time for which no COMMIT is delayed, up to this."""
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
        self,
        gateways: Mapping[int, GroupGateway],
        window: BatchWindow,
        timers: Timers,
        send: Callable[[Request], None],
    ) -> None:
        """`window` is that of the node's writes, and `send` takes a request that has waited."""
        self._gateways = gateways
        self.send = send
        self.writes_answered: Event[None] = Event()
        self.delay = BatchDelay(window, self.writes_answered.notify)
        self.by_key: dict[bytes, Latch] = {}
        self._timers, self._now_ms = timers, window.now_ms
        self.next_write: Event[None] = Event()
        """The transactions that delay their COMMIT wait for this."""
        self._pause_ms = self.paused_until_ms = 0.0

    def wait_for_write(self) -> None:
        """Return just before the node's next write is submitted, or when waiting for that has to end."""
        self._timers.start(self.send_commits, self._now_ms() + COMMIT_DELAY_MS_MAX)
        wait(self.next_write)

    def send_commits(self, *, with_write: bool = False) -> None:
        """Let every delayed COMMIT leave now."""
        if self.next_write.waiters:
            self._timers.cancel(self.send_commits)
            self.paused_until_ms = 0 if with_write else self._now_ms() + self._pause_ms
            self._pause_ms = 0 if with_write else min(2 * self._pause_ms + 1, PAUSE_MS_MAX)
            self.next_write.notify()

    def wait_for_commit(self, keys: Iterable[bytes]) -> None:
        """Let a read over several groups wait for a transaction that has voted; until then it would fail."""
        if self.by_key and (latch := self.holder(keys)) is not None:
            self.send_commits()
            if latch.is_ending and latch.keys:
                wait(latch)

    def delays(self, request: Request) -> bool:
        """Return whether a request has to wait.  If so, it is sent in its turn."""
        words = _words_of(request)
        if self.next_write.waiters and (request.write or not words or self.holder(words)):
            self.send_commits(with_write=request.write)
        latch = self.holder(words) if words else None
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

    __slots__ = ("_latches", "_scheduler", "_timer", "is_ending", "is_uncontended", "keys", "requests")

    def __init__(self, latches: Latches, scheduler: Scheduler) -> None:
        super().__init__()
        self._latches = latches
        self._scheduler = scheduler
        self.keys: set[bytes] = set()
        self.requests: list[Request] = []
        self.is_ending = False
        """Whether COMMIT is sent."""
        self.is_uncontended = False
        """Whether all votes are in, and no other node is known to want the keys."""
        self._timer = 0

    @property
    def is_unwanted(self) -> bool:
        """Whether nobody waits for the keys, so that they may stay locked a little longer."""
        return self.is_uncontended and not (self.requests or self.waiters)

    def acquire(self, keys: Collection[bytes], *, follows_commit: bool = False) -> None:
        """Latch keys, after this node's other transactions on them.

        A transaction that reads nothing before its PREPARE `follows_commit`: it needs no answer to that.
        """
        latches, now_ms = self._latches, self._scheduler.now_ms
        until_ms = now_ms() + LATCHED_MS_MAX
        while latches.by_key and (holder := latches.holder(keys)) is not None and now_ms() < until_ms:
            if latches.next_write.waiters:
                latches.send_commits(with_write=follows_commit)
            elif follows_commit and holder.is_ending and holder.is_unwanted:
                deque(map(latches.by_key.pop, holder.keys.intersection(keys)), maxlen=0)
                holder.keys.difference_update(keys)
            else:
                wait(holder)
        self.take(keys)

    def take(self, keys: Collection[bytes]) -> None:
        """Latch those of the keys that are free, without waiting."""
        free = set(keys).difference(self._latches.by_key)
        if free and not self._timer:
            self._timer = self._scheduler.call_later(self.release, LATCHED_MS_MAX)
            self.is_ending = self.is_uncontended = False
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
        if self.waiters and self.is_uncontended:
            self.notify()

    def release(self) -> None:
        """Free the keys, if it has any, and let everybody go on who waits for them."""
        if not self._timer:
            return
        self._scheduler.cancel_timer(self._timer)
        self._timer = 0
        deque(map(self._latches.by_key.pop, self.keys), maxlen=0)
        self.keys.clear()
        requests, self.requests = self.requests, []
        for request in requests:
            self._latches.send(request)
        if self.waiters:
            self.notify()
