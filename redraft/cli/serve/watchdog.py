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
"""The limits return to their first values when a process has answered this often since its last kill."""
IDLE_TICKS_MAX: Final = 2
"""The timers of a hung process's other threads may use this many CPU ticks (of 10 ms) between two checks."""


class Activity(NamedTuple):
    """What the kernel reports about a process."""

    cpu_ticks: int
    is_held_up: bool
    """Whether it needs a core, or waits for a disk or a debugger.  A restart would not help with those."""


def activity_of(pid: int) -> Activity:
    """Read /proc.  A process counts as held up if that fails."""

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
    """Counts the unanswered checks of one process, over all its starts."""

    def __init__(self) -> None:
        self._patience = 1
        self._answers = self._silent_checks = self._idle_checks = self._cpu_ticks = 0

    def answered(self) -> None:
        """Record a check at which the process has no ping left to answer."""
        self._silent_checks = self._idle_checks = 0
        self._answers += 1
        if self._answers >= STEADY_CHECKS:
            self._patience = 1

    def missed(self, activity: Activity) -> bool:
        """Record a check without an answer, and return whether the process must be killed."""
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
