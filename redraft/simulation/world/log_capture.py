"""Captures what nodes log: log lines go to the trace, and a logged exception fails the run."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager

from redraft.simulation.world.trace import Trace
from redraft.simulation.world.violations import Checker, ViolationError

LOGGER = "redraft"


class _Handler(logging.Handler):
    def __init__(self, trace: Trace | None) -> None:
        super().__init__()
        self._trace = trace

    def emit(self, record: logging.LogRecord) -> None:
        """Trace a log record.  Raise ViolationError if it has a traceback, which means a swallowed bug."""
        message = record.getMessage()
        if record.exc_info and record.exc_info[1] is not None:
            raise ViolationError(Checker.ASSERTIONS, message) from record.exc_info[1]
        if self._trace is not None:
            self._trace.line("log", f"{record.levelname.lower()}: {message}")


@contextmanager
def capture_logs(trace: Trace | None) -> Iterator[None]:
    """Capture the nodes' log records within the context: all if there is a trace, or else only errors."""
    logger = logging.getLogger(LOGGER)
    before = logger.level, logger.propagate
    handler = _Handler(trace)
    logger.setLevel(logging.DEBUG if trace is not None else logging.ERROR)
    logger.propagate = False
    logger.addHandler(handler)
    try:
        yield
    finally:
        logger.removeHandler(handler)
        logger.setLevel(before[0])
        logger.propagate = before[1]
