"""The live display of `redraft top`: handles keys and scrolling, and restores the terminal on exit."""

from __future__ import annotations

import os
import re
import signal
import sys
import termios
import time
import tty
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

import trio
from rich.console import Console
from rich.control import Control
from rich.segment import Segment, Segments
from rich.text import Text

from redraft.base.errors import RedraftError
from redraft.cli.admin.top_view import TopView
from redraft.server.monitoring.screen import Cell, screen_of
from redraft.server.monitoring.vitals import Overview

_KEY: Final = re.compile(rb"\x1b[\[O]([0-9;]*[A-Z~])|(.)", re.DOTALL)
_LINES: Final = {b"j": 1, b"B": 1, b"k": -1, b"A": -1}
_PAGES: Final = {b" ": 1, b"6~": 1, b"b": -1, b"5~": -1}


class TopTerminal:
    """The interactive screen.  Data is fetched in a thread, so the keyboard works while a node hangs."""

    def __init__(self, console: Console, first: Overview, fetch: Callable[[], Overview]) -> None:
        self._console = console
        self._fetch = fetch
        self._screen = screen_of(first)
        self._fetched_at = time.strftime("%X")
        self._first_line = 0
        self._is_paused = False

    async def run(self, interval_s: float) -> None:
        """Show the cluster until the user quits."""
        handled = (signal.SIGWINCH, signal.SIGTSTP, signal.SIGINT, signal.SIGTERM)
        with trio.open_signal_receiver(*handled) as signals:
            while True:
                number = None
                with _single_keys(), self._console.screen():
                    async with trio.open_nursery() as nursery:
                        nursery.start_soon(self._refresh, interval_s)
                        if sys.stdin.isatty():
                            nursery.start_soon(self._read_keys, nursery.cancel_scope)
                        while (number := await anext(signals)) == signal.SIGWINCH:
                            self._draw()
                        nursery.cancel_scope.cancel()
                if number != signal.SIGTSTP:
                    return
                signal.raise_signal(signal.SIGSTOP)

    async def _refresh(self, interval_s: float) -> None:
        while True:
            self._draw()
            await trio.sleep(interval_s)
            if self._is_paused:
                continue
            try:
                self._screen = screen_of(await trio.to_thread.run_sync(self._fetch, abandon_on_cancel=True))
                self._fetched_at = time.strftime("%X")
            except RedraftError as error:
                self._screen.health = Cell("no contact", "bad")
                self._screen.problems = [f"{error} The figures are from {self._fetched_at}. Retrying."]

    async def _read_keys(self, scope: trio.CancelScope) -> None:
        while True:
            await trio.lowlevel.wait_readable(sys.stdin)
            for sequence, character in _KEY.findall(os.read(sys.stdin.fileno(), 1024) or b"q"):
                key = sequence or character.lower()
                if key == b"q":
                    scope.cancel()
                self._is_paused ^= key == b"p"
                self._first_line += _LINES.get(key, 0) + _PAGES.get(key, 0) * (self._console.height - 2)
            self._draw()

    def _draw(self) -> None:
        console, height = self._console, max(1, self._console.height - 1)
        lines = console.render_lines(TopView(console.options).draw(self._screen))
        self._first_line = first = max(0, min(self._first_line, len(lines) - height))
        words = ["q quit", "p resume (PAUSED)" if self._is_paused else "p pause"]
        if len(lines) > height:
            words.append(f"arrows scroll: lines {first + 1}-{first + height} of {len(lines)}")
        footer = Text(" " + "   ".join([*words, self._fetched_at]), "reverse dim")
        footer.truncate(console.width, overflow="crop", pad=True)
        shown = Segment.set_shape(lines[first : first + height], console.width, height)
        with console:  # Send the frame in one write to avoid flicker.
            console.control(Control.home())
            console.print(Segments(each for line in shown for each in (*line, Segment.line())), end="")
            console.print(footer, end="")


@contextmanager
def _single_keys() -> Iterator[None]:
    if not sys.stdin.isatty():
        yield
        return
    before = termios.tcgetattr(sys.stdin)
    tty.setcbreak(sys.stdin)
    try:
        yield
    finally:
        termios.tcsetattr(sys.stdin, termios.TCSAFLUSH, before)
