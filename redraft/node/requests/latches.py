"""Latches: in-memory marks that keep a node's commands from running into its own transactions' locks.

A transaction over several groups latches its keys on this node before it reads or locks them.  Other local
requests on a latched key wait here, which costs neither a round trip nor a log entry:

    writes              until COMMIT is sent, and then follow it in the same entry (peers' only at a barrier)
    reads               until COMMIT is answered
    other transactions  until COMMIT is answered, in arrival order, so the keys are unlocked in between

If its keys are uncontended, a transaction that has already answered its clients delays COMMIT until the
node's next write.  Another write over several groups may then follow COMMIT in the same entry.  A client that
sends one transaction after another thus needs one entry per group for each.  The delay ends at once if a
local read or workspace needs the keys.

A latch only orders requests.  Safety, and fairness to other nodes, come from the groups' locks.

A latch lasts at most `patience_ms` plus one tick.  A request waits for one latch, and for another only if a
task at a barrier overtakes it.  This module doesn't know what a transaction does.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Final

from redraft.commands.blocking import pop_runs
from redraft.node.requests.batch_delay import BatchDelay, BatchWindow
from redraft.node.requests.pending_work import GroupQueues
from redraft.node.runtime.scheduler import Event, Scheduler, wait
from redraft.node.runtime.timers import Timers
from redraft.replica.request import Request

LATCHED_MS_MAX: Final = 40.0
"""How long a transaction may hold up other local requests on its keys.

After that it is presumed stuck, and the waiting requests go to their groups, which report the cause.
"""
LATCHED_ROUNDS: Final = 4
"""The rounds of replication that a latch may last in addition."""
COMMIT_DELAY_MS_MAX: Final = 2.0
"""The longest time that a COMMIT waits for a write with which it can share a log entry."""
PAUSE_MS_MAX: Final = 200.0
"""The limit of the backoff during which COMMITs aren't delayed.  It doubles when a delay finds no write."""
SEARCHED_BYTES_MAX: Final = 64 * 1024
"""Only this many leading bytes of a request are searched for latched keys."""

_INTERNAL: Final = b"\r\n$7\r\nREDRAFT\r\n"


def _words_of(request: Request) -> list[bytes]:
    """Split a request into lines, as a cheap superset of its keys, including the keys inside an EXEC.

    A value that equals a key, or a key with a line break, only affects which requests wait.  Internal
    requests yield no lines, because a transaction must not wait for itself.
    """
    data = request.data
    if data.find(_INTERNAL, 0, len(_INTERNAL) + 8) >= 0 and not data.startswith(pop_runs.REQUEST):
        return []
    return bytes(data[:SEARCHED_BYTES_MAX]).split(b"\r\n")


class Latches:
    """Tracks the keys that local transactions have latched, and delays other local requests on them."""

    def __init__(
        self,
        gateways: Mapping[int, GroupQueues],
        window: BatchWindow,
        timers: Timers,
        send: Callable[[Request], None],
    ) -> None:
        """`window` batches the node's writes, and `send` submits a request once its wait is over."""
        self._gateways = gateways
        self.send = send
        self.writes_answered: Event[None] = Event()
        self.delay = BatchDelay(window, self.writes_answered.notify)
        self.by_key: dict[bytes, Latch] = {}
        self._timers, self._now_ms = timers, window.now_ms
        self.next_write: Event[None] = Event()
        """The event that transactions wait for while they delay their COMMIT until the next write."""
        self._pause_ms = self.paused_until_ms = 0.0
        self.round_ms = 0.0
        """The length of a round in the slowest group that has recently had requests."""

    def wait_for_write(self, more_ms: float = 0.0) -> None:
        """Block until just before the node's next write, for at most COMMIT_DELAY_MS_MAX plus `more_ms`."""
        self._timers.start(self.send_commits, self._now_ms() + COMMIT_DELAY_MS_MAX + more_ms)
        wait(self.next_write)

    def send_commits(self, *, with_write: bool = False) -> None:
        """Send all delayed COMMITs now.  `with_write` means that a write will share their entry."""
        if self.next_write.waiters:
            self._timers.cancel(self.send_commits)
            self.paused_until_ms = 0 if with_write else self._now_ms() + self._pause_ms
            self._pause_ms = 0 if with_write else min(2 * self._pause_ms + 1, PAUSE_MS_MAX)
            self.next_write.notify()

    def wait_for_commit(self, keys: Iterable[bytes]) -> None:
        """Delay a multi-group read until a committing local transaction has unlocked its keys.

        The groups would reject the read before then.
        """
        if self.by_key and (latch := self.holder(keys)) is not None:
            self.send_commits()
            if latch.is_ending and latch.keys:
                wait(latch)

    def delays(self, request: Request) -> bool:
        """Queue a request behind the latch on its keys.  Return False if the request needn't wait."""
        words = _words_of(request)
        if self.next_write.waiters and (request.write or not words or self.holder(words)):
            self.send_commits(with_write=request.write)
        latch = self.holder(words) if words else None
        if latch is None or (request.write and latch.is_ending):
            return False
        latch.requests.append(request)
        return True

    def after_commit(self, batch: bytes, resume: Callable[[], None]) -> bool:
        """Delay a peer's batch like a local write.  Return False if it needn't wait."""
        if not self.by_key or _INTERNAL in batch:  # The parts of uploads and migrations must stay in order.
            return False
        latch = self.holder(batch[:SEARCHED_BYTES_MAX].split(b"\r\n"))
        if latch is None or not latch.delays_peers:
            return False
        if latch.is_ending:
            resume()
        else:
            latch.batches.append(resume)
        return True

    def patience_ms(self) -> float:
        """Return how long a transaction may hold up other requests, given the rounds that it needs."""
        return LATCHED_MS_MAX + LATCHED_ROUNDS * self.round_ms

    def withdraw(self, request: Request) -> bool:
        """Remove a request that is waiting for a latch, and return whether it was found."""
        for latch in set(self.by_key.values()):
            if request in latch.requests:
                latch.requests.remove(request)
                return True
        return False

    def holder(self, keys: Iterable[bytes]) -> Latch | None:
        """Return the latch on the first of these keys that is latched, or None."""
        return next(filter(None, map(self.by_key.get, keys)), None)

    def is_written(self, keys: set[bytes], groups: Iterable[int]) -> bool:
        """Return whether this node has an unanswered write to any of these keys in these groups."""
        for gateway in filter(None, map(self._gateways.get, groups)):
            proposals = gateway.proposals
            for requests in (proposals.pending, *[each.requests for each in proposals.inflight.values()]):
                if not all(map(keys.isdisjoint, map(_words_of, requests))):
                    proposals.after_answer = self.delay.retry_soon
                    return True
        return False


class Latch(Event[None]):
    """One transaction's in-memory claim on keys, for which other local requests and tasks wait.

    The object can be reused after `release`.
    """

    __slots__ = (
        "_latches",
        "_scheduler",
        "_timer",
        "batches",
        "delays_peers",
        "is_ending",
        "is_uncontended",
        "keys",
        "requests",
    )

    def __init__(self, latches: Latches, scheduler: Scheduler) -> None:
        super().__init__()
        self._latches = latches
        self._scheduler = scheduler
        self.keys: set[bytes] = set()
        self.requests: list[Request] = []
        self.delays_peers = False
        """Whether peers' writes wait too, which is safe if the transaction needs nothing from those peers."""
        self.batches: list[Callable[[], None]] = []
        """The callbacks that resume the waiting batches of peers."""
        self.is_ending = False
        """Whether the transaction's COMMIT has been sent."""
        self.is_uncontended = False
        """Whether all of the transaction's votes are in, and no other node is known to want its keys."""
        self._timer = 0

    @property
    def is_unwanted(self) -> bool:
        """Whether nothing is waiting for the transaction's keys, so they can stay locked a little longer."""
        return self.is_uncontended and not (self.requests or self.batches or self.waiters)

    def acquire(self, keys: Collection[bytes], *, follows_commit: bool = False) -> None:
        """Latch keys, first waiting for this node's earlier transactions on them.

        Set `follows_commit` if the transaction reads nothing before its PREPARE.  It then needn't wait for
        the reply to the earlier transaction's COMMIT.
        """
        latches, now_ms = self._latches, self._scheduler.now_ms
        until_ms = now_ms() + latches.patience_ms()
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
        """Latch whichever of these keys are free, without waiting."""
        free = set(keys).difference(self._latches.by_key)
        if free and not self._timer:
            self._timer = self._scheduler.call_later(self.release, self._latches.patience_ms())
            self.is_ending = self.is_uncontended = False
        self.keys |= free
        self._latches.by_key.update(dict.fromkeys(free, self))
        assert self._timer or not self.keys, "every latch ends by itself"

    def settle(self, groups: Collection[int], has_leader: Callable[[int], bool]) -> None:
        """Wait until earlier writes to the latched keys are answered and their clients had time to resend.

        A workspace that read the keys any sooner would conflict with those writes.
        """
        latches = self._latches
        # The transaction will stall, so don't make other requests wait behind it.
        if not all(map(has_leader, groups)):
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
        while self.batches:
            self.batches.pop(0)()
        if self.waiters and self.is_uncontended:
            self.notify()

    def release(self) -> None:
        """Unlatch the keys, if any, and resume the requests and tasks that were waiting for them."""
        if not self._timer:
            return
        self._scheduler.cancel_timer(self._timer)
        self._timer, self.delays_peers = 0, False
        holders = set(map(self._latches.by_key.pop, self.keys))
        assert holders <= {self}, "a key has one latch"
        self.keys.clear()
        requests, self.requests = self.requests, []
        for request in requests:
            self._latches.send(request)
        while self.batches:
            self.batches.pop(0)()
        if self.waiters:
            self.notify()
