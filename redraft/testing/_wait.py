"""Polls for a condition with a timeout, so that no test has to sleep for a guessed time."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")

POLL_S = 0.02


class DeadlineError(AssertionError):
    """A condition didn't become true in time.  The message names it and the last error from polling."""


def wait_until(
    condition: Callable[[], T],
    *,
    timeout_s: float,
    what: str,
    poll_s: float = POLL_S,
    expected: tuple[type[Exception], ...] = (),
) -> T:
    """Poll `condition` until it is true, and return its value.  Exceptions in `expected` count as false."""
    deadline = time.monotonic() + timeout_s
    last: Exception | None = None
    while True:
        try:
            value = condition()
        except expected as error:
            last = error
        else:
            last = None
            if value:
                return value
        if time.monotonic() > deadline:
            raise DeadlineError(f"{what}: not within {timeout_s:g} s" + (f"; last: {last!r}" if last else ""))
        time.sleep(poll_s)
