"""The reactor: an epoll loop with synchronous callbacks and a flush at the end of each cycle.

It serves a node's client sockets, peer sockets and the eventfd of the log.  A **cycle** fetches events from
epoll and runs the callback of each ready descriptor, then the calls queued by `call_soon`, then every flush
hook once.  Callbacks collect work and hooks send it, which produces batches.

Invariants:
- Callbacks and hooks are synchronous and run in the Trio thread, never nested.
- A callback is not called for an event that was fetched before its descriptor was registered.
- A cycle costs one epoll_wait and no Trio task switch.  Other Trio tasks run every `YIELD_MS`, or every
  `TASK_YIELD_MS` inside `prioritize_tasks`.
- Without events and timer the reactor sleeps in Trio and uses no CPU.
- An exception in a callback or hook is a bug and ends `run`.  Callbacks handle the errors of their sockets.

The reactor blocks in epoll before it sleeps in Trio, because waking up through Trio is slower: a round trip
between two nodes took 100 µs instead of 21 µs, and the tick of an idle node 245 µs of CPU instead of 114 µs.
"""

from __future__ import annotations

import math
import os
import select
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from time import monotonic, sleep

import trio

EVENTS_MAX = 1024
"""The maximum number of epoll events handled per cycle.  The rest are reported in the next cycle."""
YIELD_MS = 20.0
"""The longest time that the reactor runs before it yields to other Trio tasks, plus one cycle."""
TASK_YIELD_MS = 2.0
"""The shorter interval at which the reactor yields to other Trio tasks inside `prioritize_tasks`."""

NAP_S = 0.00002
"""The duration of the reactor's sub-millisecond sleep (`nap`).  The kernel adds about 50 µs."""

LONG_CYCLE_S = 0.05
"""If a cycle's callbacks take longer than this, the sockets are polled again before the tick runs."""

Callback = Callable[[int], None]
Filter = Callable[[list[tuple[int, int]]], list[tuple[int, int]]]
Hook = Callable[[], None]


class Reactor:
    """Runs callbacks when descriptors are ready.  Masks are those of epoll, including EPOLLET."""

    __slots__ = (
        "_callbacks",
        "_epoll",
        "_filters",
        "_fresh",
        "_hooks",
        "_interval_s",
        "_napping",
        "_on_tick",
        "_parked",
        "_prioritized",
        "_soon",
        "_tick_at",
        "_tick_due_at",
        "_ticked_at",
        "_unfiltered",
        "_wake_at",
        "_wake_fd",
        "_woken",
        "cycles",
    )

    def __init__(self) -> None:
        self._epoll = select.epoll()
        self._callbacks: dict[int, Callback] = {}
        self._filters: list[Filter] = []
        self._unfiltered: set[int] = set()
        self._hooks: list[Hook] = []
        self._soon: list[Hook] = []
        # Descriptors that were registered during this cycle must ignore the events fetched before.
        self._fresh: set[int] = set()
        self._on_tick: Hook | None = None
        self._interval_s = 0.0
        self._tick_at = math.inf
        self._ticked_at = 0.0
        self._tick_due_at = math.inf
        self._wake_at = math.inf
        self._prioritized = 0
        self._woken = False
        self._napping = False
        self._parked = False
        self.cycles = 0
        # The eventfd is edge-triggered, so each write is a new event and the counter is never read.
        self._wake_fd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._epoll.register(self._wake_fd, select.EPOLLIN | select.EPOLLET)

    def register(self, fd: int, callback: Callback, mask: int, *, filtered: bool = True) -> None:
        """Call `callback(events)` whenever epoll reports `fd`.  ERR and HUP are always reported.

        Pass `filtered=False` if no filter ever handles this descriptor, so that filters can be skipped for
        it.
        """
        assert fd not in self._callbacks, f"descriptor {fd} is already registered"
        self._epoll.register(fd, mask)
        self._callbacks[fd] = callback
        self._fresh.add(fd)
        if not filtered:
            self._unfiltered.add(fd)

    def modify(self, fd: int, mask: int) -> None:
        """Replace the mask.  With EPOLLET this re-arms `fd`: pending events are reported again."""
        self._epoll.modify(fd, mask)

    def unregister(self, fd: int) -> None:
        """Remove `fd`, before it is closed.  Pending events of this cycle are dropped."""
        del self._callbacks[fd]
        self._unfiltered.discard(fd)
        self._epoll.unregister(fd)

    def add_filter(self, handle: Filter) -> None:
        """Pass each cycle's events to `handle` first.  Only the events that it returns reach callbacks."""
        self._filters.append(handle)

    def add_flush(self, hook: Hook) -> None:
        """Run `hook()` at the end of each cycle.  Hooks run in the order in which they were added."""
        self._hooks.append(hook)

    def start_ticker(self, interval_s: float, on_tick: Hook) -> None:
        """Run `on_tick()` every `interval_s` while `run` is active.  Missed ticks are skipped."""
        assert self._on_tick is None, "the reactor has a ticker already"
        self._on_tick = on_tick
        self._interval_s = interval_s
        self._tick_at = monotonic() + interval_s

    @property
    def tick_delay_s(self) -> float:
        """How late the current tick is, which approximates how long a request waits for the event loop."""
        return max(0.0, monotonic() - self._tick_due_at)

    def set_interval(self, interval_s: float) -> None:
        """Change the interval of the ticker after its next tick."""
        self._interval_s = interval_s

    def tick_in(self, delay_s: float) -> None:
        """Reschedule the next tick.  Call this only from a tick or a flush hook."""
        self._tick_at = monotonic() + delay_s

    @contextmanager
    def prioritize_tasks(self) -> Iterator[None]:
        """Inside this context other Trio tasks, such as a handshake, run more often, at some cost."""
        self._prioritized += 1
        try:
            yield
        finally:
            self._prioritized -= 1

    def call_soon(self, call: Hook) -> None:
        """Run `call()` once, after the callbacks of this cycle or the next, which starts at once."""
        self._soon.append(call)
        self.wake()

    def after_callbacks(self, call: Hook) -> None:
        """Run `call()` once after this cycle's callbacks, without forcing a new cycle.  Filters use this."""
        self._soon.append(call)

    def wake(self) -> None:
        """Start a cycle even if no descriptor is ready.  Call it from the Trio thread only."""
        if not self._woken:
            self._woken = True
            if self._parked:
                os.eventfd_write(self._wake_fd, 1)

    def wake_within(self, delay_s: float) -> None:
        """Start the next cycle within `delay_s`, at millisecond resolution.  Call this from a flush hook."""
        self._wake_at = monotonic() + delay_s

    def nap(self) -> None:
        """Start the next cycle now if events are ready, or else after NAP_S, which epoll can't time."""
        self._napping = True
        self.wake()

    def cycle(self, timeout_s: float = 0.0) -> bool:
        """Run one cycle, waiting up to `timeout_s` for an event.  Return False if there was no work."""
        events = self._epoll.poll(0 if self._woken else timeout_s, EVENTS_MAX)
        if self._napping:
            self._napping = False
            if not events:
                sleep(NAP_S)
                events = self._epoll.poll(0, EVENTS_MAX)
        if not events and not self._woken:
            return False
        self._woken = False
        self._wake_at = math.inf
        self.cycles += 1
        # This shortcut covers most cycles of a lone request.
        if len(events) == 1 and events[0][0] in self._unfiltered:
            fd, mask = events[0]
            self._callbacks[fd](mask)
        elif events:
            callbacks, fresh = self._callbacks, self._fresh
            fresh.clear()
            for handle in self._filters:
                events = handle(events)
            for fd, mask in events:
                callback = callbacks.get(fd)
                if callback is not None and fd not in fresh:
                    callback(mask)
        if self._soon:
            soon, self._soon = self._soon, []
            for call in soon:
                call()
        for hook in self._hooks:
            hook()
        return True

    async def run(self) -> None:
        """Run cycles until cancelled."""
        yielded_at = 0.0
        while True:
            now = monotonic()
            if now >= self._tick_at:
                self._tick_due_at, self._tick_at = self._tick_at, now + self._interval_s
                self._ticked_at = now
                self.call_soon(self._tick)
            yield_s = (TASK_YIELD_MS if self._prioritized else YIELD_MS) / 1000
            due_at = self._tick_at
            if self._wake_at < due_at:
                due_at = self._wake_at
                if now >= due_at:
                    self._woken = True
            if not self.cycle(due_at - now if due_at - now < yield_s else yield_s) and monotonic() < due_at:
                await self._park(due_at)
                yielded_at = monotonic()
            elif now - yielded_at >= yield_s:
                await trio.lowlevel.checkpoint()
                yielded_at = monotonic()

    def _tick(self) -> None:
        """Run `on_tick` now, or after one more poll if this cycle's callbacks took a long time.

        Peers may have sent heartbeats in the meantime, and the tick must not conclude that they are silent.
        """
        assert self._on_tick is not None
        if monotonic() - self._ticked_at > LONG_CYCLE_S:
            self.call_soon(self._on_tick)
        else:
            self._on_tick()

    async def _park(self, due_at: float) -> None:
        """Sleep in Trio until a descriptor is ready, `wake` is called, or a cycle is due."""
        self._parked = True
        try:
            with trio.CancelScope(deadline=trio.current_time() + due_at - monotonic()):
                await trio.lowlevel.wait_readable(self._epoll.fileno())
        finally:
            self._parked = False

    def close(self) -> None:
        """Close the reactor.  Registered descriptors belong to their owners and stay open."""
        self._callbacks.clear()
        self._filters.clear()
        self._hooks.clear()
        self._epoll.close()
        os.close(self._wake_fd)
