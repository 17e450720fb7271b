"""The interface through which long jobs report messages and progress, which `redraft.cli` displays."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from typing import Final, NamedTuple, Protocol

PROGRESS_INTERVAL_S: Final = 0.1
"""How often a tool reports its progress while it waits for threads or child processes."""


class Meter(Protocol):
    """The progress display for one phase of a long job."""

    def update(self, done: int, total: int | None = None, note: str = "") -> None:
        """Show how much is done so far."""


class Reporter(NamedTuple):
    """A job's output callbacks: `say` prints a message, and `phase(title, total, unit)` shows progress."""

    say: Callable[[str], None]
    phase: Callable[[str, int | None, str], AbstractContextManager[Meter]]


class _NoMeter:
    def update(self, done: int, total: int | None = None, note: str = "") -> None:
        """Discard the progress update."""


SILENT = Reporter(lambda _sentence: None, lambda *_phase: nullcontext(_NoMeter()))
