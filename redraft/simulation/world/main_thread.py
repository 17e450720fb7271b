"""The main thread of a simulated process, which may be busy for seconds, and its keepalive thread.

A long command executes in the middle of a turn.  The simulator runs the whole turn at once, but advances the
process's clock (`work`), and defers every externally visible action to the time on that clock
(`at_own_time`).  The difference is unobservable, because a busy process handles no inputs.  If the process
dies meanwhile, its deferred actions never happen.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from functools import partial

from redraft.accel import keepalive
from redraft.simulation.world.clock import SimulatedClock
from redraft.simulation.world.event_queue import MS, EventQueue

HANG_US = 3_600_000 * MS
"""How long a hung thread stays hung unless its process is killed, which is effectively forever."""
INTERVAL_US = int(keepalive.INTERVAL_S * 1000) * MS


class MainThread:
    """The simulated main thread of one process.  `say_busy` sends a keepalive to all peers."""

    __slots__ = (
        "_claims_version",
        "_clock",
        "_ended",
        "_events",
        "_held",
        "_keepalive_scheduled",
        "_rng",
        "_say_busy",
        "busy_max_s",
        "busy_since_us",
        "busy_until_us",
        "hangs_from_us",
        "stopped",
        "ticked_us",
    )

    def __init__(
        self,
        events: EventQueue,
        clock: SimulatedClock,
        rng: random.Random,
        say_busy: Callable[[int], None],
        *,
        busy_max_s: float,
    ) -> None:
        self._events = events
        self._clock = clock
        self._rng = rng
        self._say_busy = say_busy
        self._claims_version = 0
        self.ticked_us = events.now_us
        """The time of the last tick."""
        self._keepalive_scheduled = False
        self._ended = False
        self._held: list[Callable[[], None]] = []
        """The deferred actions that became due while the process was stopped."""
        self.stopped = False
        """Whether all threads of the process are stopped (SIGSTOP)."""
        self.busy_since_us = 0
        self.busy_until_us = 0
        self.hangs_from_us = HANG_US * 2
        """The time from which the thread hangs in a system call, using no CPU."""
        self.busy_max_s = busy_max_s

    @property
    def now_us(self) -> int:
        """The current time as the thread sees it, including the work done so far in this turn."""
        return self._events.now_us + self._clock.ahead_us

    @property
    def is_busy(self) -> bool:
        """Whether the thread is still occupied with a long turn, and so isn't handling inputs."""
        return self._events.now_us < self.busy_until_us

    @property
    def hangs(self) -> bool:
        """Whether the thread is stuck in a system call that never returns."""
        return self._events.now_us >= self.hangs_from_us

    # ---- in a turn ----

    def work(self, duration_us: int) -> None:
        """Make the current turn take `duration_us` longer."""
        self._clock.ahead_us += duration_us

    def hang(self) -> None:
        """Block the thread in a system call that never returns."""
        self.hangs_from_us = self.now_us
        self.work(HANG_US)

    def at_own_time(self, effect: Callable[[], None]) -> None:
        """Defer a visible action to the virtual time at which a long turn would really perform it."""
        if self._clock.ahead_us:
            self._events.after(self._clock.ahead_us, partial(self._release, effect))
        else:
            effect()

    def _release(self, effect: Callable[[], None]) -> None:
        if self.stopped:
            self._held.append(effect)
        elif not self._ended:
            effect()

    def end_turn(self) -> int:
        """Finish a turn, and return the microseconds for which its work keeps the thread busy."""
        ahead_us, self._clock.ahead_us = self._clock.ahead_us, 0
        if ahead_us:
            now_us = self._events.now_us
            self.busy_since_us, self.busy_until_us = now_us, now_us + ahead_us
            if not self._keepalive_scheduled:
                self._keepalive_scheduled = True
                self._events.after(self._rng.randrange(INTERVAL_US), self._keepalive_step)
        return ahead_us

    # ---- the process ----

    def resume(self) -> None:
        """Continue a stopped process (SIGCONT), and perform the actions that became due meanwhile."""
        self.stopped = False
        held, self._held = self._held, []
        for effect in held:
            self._release(effect)

    def end(self) -> None:
        """Mark the process as dead, which cancels its deferred actions."""
        self._ended = True
        self._clock.ahead_us = 0

    # ---- the keepalive thread ----

    def tick(self, claims_version: int) -> None:
        """Record a tick, and the version of the leadership claims that later keepalives will carry."""
        self.at_own_time(partial(self._ticked, claims_version))

    def _ticked(self, claims_version: int) -> None:
        self.ticked_us, self._claims_version = self._events.now_us, claims_version

    def _keepalive_step(self) -> None:
        if self._ended or not self.is_busy:
            self._keepalive_scheduled = False
            return
        silent_s = (self._events.now_us - self.ticked_us) / MS / 1000
        used_s = 0.0 if self.hangs else keepalive.INTERVAL_S
        if not self.stopped and keepalive.is_busy(silent_s, used_s, self.busy_max_s):
            self._say_busy(self._claims_version)
        self._events.after(INTERVAL_US, self._keepalive_step)
