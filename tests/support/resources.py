"""What a process uses, as the kernel counts it, and its limit on open files."""

from __future__ import annotations

import os
import resource
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

TICKS = os.sysconf("SC_CLK_TCK")
MEBIBYTE = 1 << 20


@dataclass(frozen=True)
class Usage:
    """A process at a moment: CPU seconds, resident bytes, voluntary context switches (wake-ups)."""

    cpu_s: float
    resident_bytes: int
    switches: int


def usage(pid: int) -> Usage:
    """Read what the kernel counts for the process and its threads."""
    # The name in the second field may hold blanks; what follows the last bracket is fields 3 and up.
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    status = dict(
        line.split(":", 1) for line in Path(f"/proc/{pid}/status").read_text().splitlines() if ":" in line
    )
    switches = 0
    for task in Path(f"/proc/{pid}/task").iterdir():
        with suppress(FileNotFoundError, ProcessLookupError):  # The thread may have ended.
            switches += int(
                (task / "status").read_text().partition("\nvoluntary_ctxt_switches:")[2].split()[0]
            )
    return Usage(
        (int(fields[11]) + int(fields[12])) / TICKS, int(status["VmRSS"].split()[0]) * 1024, switches
    )


def raise_open_files() -> None:
    """Let this process and its children open as many files as the hard limit allows."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
