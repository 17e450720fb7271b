"""How a long job talks to its operator; `redraft.cli` shows it."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from typing import NamedTuple, Protocol


class Meter(Protocol):
    """The progress of one phase."""

    def update(self, done: int, total: int | None = None, note: str = "") -> None:
        """Show how much is done so far."""


class Reporter(NamedTuple):
    """Takes sentences, and begins phases by their title, total and unit."""

    say: Callable[[str], None]
    phase: Callable[[str, int | None, str], AbstractContextManager[Meter]]


class _NoMeter:
    def update(self, done: int, total: int | None = None, note: str = "") -> None:
        """Show nothing."""


SILENT = Reporter(lambda _sentence: None, lambda *_phase: nullcontext(_NoMeter()))
