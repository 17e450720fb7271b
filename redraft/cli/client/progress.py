"""Shows a long job's progress on standard error: a bar on a terminal, and periodic lines otherwise."""

from __future__ import annotations

import sys
import time
from typing import Final, Self

import click

from redraft.base.progress import TimeLeft, format_progress

LINE_INTERVAL_SECONDS: Final = 5.0


class Progress:
    """A context manager that displays a job's progress.  `unit` is "bytes" or another plural noun."""

    def __init__(self, title: str, total: int | None = None, unit: str = "keys") -> None:
        from rich import console, progress  # noqa: PLC0415 - nodes do not need it

        self._title, self._total, self._unit = title, total, unit
        self._line_at = time.monotonic() + LINE_INTERVAL_SECONDS
        self._time_left = TimeLeft()
        self._on_terminal = sys.stderr.isatty()
        self._bar = progress.Progress(
            progress.TextColumn("{task.description}", markup=False),
            progress.BarColumn(),
            progress.TextColumn("{task.fields[amount]}", markup=False),
            console=console.Console(stderr=True),
            transient=True,
            redirect_stdout=False,
        )
        self._task = self._bar.add_task(title, total=total, amount="")

    def __enter__(self) -> Self:
        if self._on_terminal:
            self._bar.start()
        return self

    def __exit__(self, *_: object) -> None:
        if self._on_terminal:
            self._bar.stop()

    def say(self, line: str) -> None:
        """Print a line above the progress bar."""
        if self._on_terminal:
            self._bar.console.print(line, markup=False, highlight=False)
        else:
            click.echo(line, err=True)

    def update(self, done: int, total: int | None = None, note: str = "") -> None:
        """Update the progress display with the amount done, and optionally a new total."""
        self._total = self._total if total is None else total
        left_s = self._time_left.estimate(time.monotonic(), done, self._total)
        amount = format_progress(done, self._total, self._unit, left_s) + (f", {note}" if note else "")
        if self._on_terminal:
            self._bar.update(self._task, completed=done, total=self._total, amount=amount)
        elif time.monotonic() >= self._line_at:
            self._line_at = time.monotonic() + LINE_INTERVAL_SECONDS
            click.echo(f"{self._title}: {amount}", err=True)
