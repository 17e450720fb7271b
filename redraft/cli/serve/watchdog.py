"""Decides when a supervisor's process is hung, as opposed to busy.

The kernel gives a hung process its share of the connections to the shared ports until it is killed.  The
supervisor therefore pings each serving process once per check.  A process that doesn't answer is hung when it
has also done no work for IDLE_CHECKS_MAX checks in a row, or after BUSY_CHECKS_MAX checks in any case.

Each kill doubles both limits, so work that a restart only repeats gets enough time in the end.  The limits
count checks instead of seconds, so a pause of the whole machine kills nothing.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final, NamedTuple

CHECK_S: Final = 1.0
IDLE_CHECKS_MAX: Final = 10
BUSY_CHECKS_MAX: Final = 300
STEADY_CHECKS: Final = 3600
"""The watchdog's doubled timeouts are reset once a process has answered this many pings since a kill."""
IDLE_TICKS_MAX: Final = 2
"""A process counts as idle if it uses at most this many 10 ms CPU ticks between two checks.

This allows for timers in a hung process's other threads.
"""


class Activity(NamedTuple):
    """A process's CPU usage and scheduling state, as reported by the kernel."""

    cpu_ticks: int
    is_held_up: bool
    """Whether the process is runnable, or waiting for a disk or a debugger.  A restart wouldn't help then."""


def activity_of(pid: int) -> Activity:
    """Read a process's activity from /proc.  If that fails, assume that the process is busy."""

    def fields(folder: Path) -> list[bytes]:
        return (folder / "stat").read_bytes().rpartition(b")")[2].split()

    process = Path(f"/proc/{pid}")
    try:
        main = fields(process)
        waits_for_disk = any(fields(thread)[0] == b"D" for thread in (process / "task").iterdir())
    except OSError:
        return Activity(0, is_held_up=True)
    state, user_ticks, system_ticks = main[0], int(main[11]), int(main[12])
    return Activity(user_ticks + system_ticks, waits_for_disk or state in {b"R", b"t"})


class Watchdog:
    """Counts the liveness checks that a process has missed.  The watchdog persists across restarts."""

    def __init__(self) -> None:
        self._patience = 1
        self._answers = self._silent_checks = self._idle_checks = self._cpu_ticks = 0

    def answered(self) -> None:
        """Record that the process has answered its last ping."""
        self._silent_checks = self._idle_checks = 0
        self._answers += 1
        if self._answers >= STEADY_CHECKS:
            self._patience = 1

    def missed(self, activity: Activity) -> bool:
        """Record an unanswered liveness check, and return whether the process is hung and must be killed."""
        is_busy = activity.is_held_up or activity.cpu_ticks - self._cpu_ticks > IDLE_TICKS_MAX
        self._cpu_ticks = activity.cpu_ticks
        self._silent_checks += 1
        self._idle_checks = 0 if is_busy else self._idle_checks + 1
        is_hung = (
            self._idle_checks >= IDLE_CHECKS_MAX * self._patience
            or self._silent_checks >= BUSY_CHECKS_MAX * self._patience
        )
        if is_hung:
            self._patience, self._answers = 2 * self._patience, 0
        return is_hung
