"""Keeps this process's recent log messages, with user data redacted, for `redraft debug`.

A message's format string is a constant (ruff's G rules enforce that), so it is safe to keep.  Its arguments
may contain anything, such as a key in an error or a script's log output.  They are redacted unless known to
be harmless, which makes new log messages safe by default.
"""

from __future__ import annotations

import errno
import logging
import os
import traceback
from collections import deque
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

MESSAGES_KEPT: Final = 2000
MESSAGE_CHARACTERS_MAX: Final = 4000
REDACTED: Final = "(redacted)"
_PEERS: Final = "redraft.peers"
_CLUSTER_TEMPLATES: Final = (
    "controller: ", "group %d: changing to voters", "redraft %s, pid", "node %s, initial cluster",
    "node %d of cluster", "this node has moved", "serving %s on port",
    '%s is "%s", the cluster-wide value',
)  # fmt: skip
"""The prefixes of log messages that need no redaction.

Like the messages of the `_PEERS` logger, they mention only nodes, groups and public settings.
"""
_SYSTEM_ERRORS: Final = frozenset(map(os.strerror, errno.errorcode))


class RecentLog(logging.Handler):
    """Keeps redacted messages in memory."""

    def __init__(self) -> None:
        super().__init__()
        self.lines: deque[str] = deque(maxlen=MESSAGES_KEPT)

    def emit(self, record: logging.LogRecord) -> None:
        """Store a redacted message.  For an exception, keep the stack locations but not its text."""
        text = str(record.msg)
        is_harmless = record.name == _PEERS or text.startswith(_CLUSTER_TEMPLATES)
        # The main log handler already reports arguments that don't match the format.
        with suppress(TypeError, ValueError):
            text %= record.args if is_harmless else tuple(map(_redacted, record.args or ()))
        if record.exc_info:
            text += f" {_redacted(record.exc_info[1])}"
            for frame, line in traceback.walk_tb(record.exc_info[2]):
                text += f"\n  {frame.f_code.co_filename}:{line} in {frame.f_code.co_name}"
        source = record.name.removeprefix("redraft.")
        self.lines.append(
            f"{time_of(record)} {record.levelname.lower():<7} {source}: {text[:MESSAGE_CHARACTERS_MAX]}"
        )


def time_of(record: logging.LogRecord) -> str:
    """Format a log record's time in UTC, as in `2026-01-31T12:00:00.123Z`."""
    return (
        datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
    )


def _redacted(value: object) -> object:
    if isinstance(value, int | float | Path) or (isinstance(value, str) and value in _SYSTEM_ERRORS):
        return value
    if isinstance(value, OSError) and isinstance(value.errno, int):
        return os.strerror(value.errno)
    return type(value).__name__ if isinstance(value, BaseException) else REDACTED


RECENT_LOG: Final = RecentLog()
