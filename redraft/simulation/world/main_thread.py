"""The main thread of a simulated process, which may be busy for seconds, and the keepalive thread beside it.

A long command is executed in the middle of a turn.  The simulator runs the whole turn at its beginning, but
lets its clock advance (`work`), and holds back everything that others can see until that time
(`at_own_time`).  Nobody can tell the difference, for a busy process takes no inputs.  If it dies meanwhile,
what it was about to do never happens.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from functools import partial

from redraft.accel import keepalive
from redraft.simulation.world.clock import SimulatedClock
from redraft.simulation.world.event_queue import MS, EventQueue

FOR_GOOD_US = 3_600_000 * MS
"""How long a thread hangs if nobody ends the process."""
INTERVAL_US = int(keepalive.INTERVAL_S * 1000) * MS


class MainThread:
    """One process's; `say_busy` sends a message of the keepalive thread to all peers."""

    __slots__ = (
        "_claims_version",
        "_clock",
        "_ended",
        "_events",
        "_held",
        "_rng",
        "_say_busy",
        "_vouches",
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
        self._vouches = False
        self._ended = False
        self._held: list[Callable[[], None]] = []
        """Effects that are due since the process was stopped."""
        self.stopped = False
        """Whether all threads of the process are stopped (SIGSTOP)."""
        self.busy_since_us = 0
        self.busy_until_us = 0
        self.hangs_from_us = FOR_GOOD_US * 2
        """From then on it hangs in a system call, and uses no processor."""
        self.busy_max_s = busy_max_s

    @property
    def now_us(self) -> int:
        """The time in the current turn."""
        return self._events.now_us + self._clock.ahead_us

    @property
    def is_busy(self) -> bool:
        """Whether it handles no inputs at present."""
        return self._events.now_us < self.busy_until_us

    @property
    def hangs(self) -> bool:
        """Whether it is in a system call that never returns."""
        return self._events.now_us >= self.hangs_from_us

    # ---- in a turn ----

    def work(self, duration_us: int) -> None:
        """Be busy for a while."""
        self._clock.ahead_us += duration_us

    def hang(self) -> None:
        """Never return from a system call."""
        self.hangs_from_us = self.now_us
        self.work(FOR_GOOD_US)

    def at_own_time(self, effect: Callable[[], None]) -> None:
        """Let others see an effect when this turn has come to it."""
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
        """Return for how long the thread is busy with the turn that ends now."""
        ahead_us, self._clock.ahead_us = self._clock.ahead_us, 0
        if ahead_us:
            now_us = self._events.now_us
            self.busy_since_us, self.busy_until_us = now_us, now_us + ahead_us
            if not self._vouches:
                self._vouches = True
                self._events.after(self._rng.randrange(INTERVAL_US), self._vouch)
        return ahead_us

    # ---- the process ----

    def resume(self) -> None:
        """All threads continue."""
        self.stopped = False
        held, self._held = self._held, []
        for effect in held:
            self._release(effect)

    def end(self) -> None:
        """The process has ended."""
        self._ended = True
        self._clock.ahead_us = 0

    # ---- the keepalive thread ----

    def tick(self, claims_version: int) -> None:
        """The node has ticked; `claims_version` is what peers hear while it is busy."""
        self.at_own_time(partial(self._ticked, claims_version))

    def _ticked(self, claims_version: int) -> None:
        self.ticked_us, self._claims_version = self._events.now_us, claims_version

    def _vouch(self) -> None:
        if self._ended or not self.is_busy:
            self._vouches = False
            return
        silent_s = (self._events.now_us - self.ticked_us) / MS / 1000
        used_s = 0.0 if self.hangs else keepalive.INTERVAL_S
        if not self.stopped and keepalive.is_busy(silent_s, used_s, self.busy_max_s):
            self._say_busy(self._claims_version)
        self._events.after(INTERVAL_US, self._vouch)
