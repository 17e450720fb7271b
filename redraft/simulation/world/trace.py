"""The trace of a run: a line per event, with the virtual time first.

The trace depends on the seed only, so every replay has the same one: it contains no addresses, hashes, set
orders or real times.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from redraft.base.long_reply import LongReply
from redraft.raft.messages import AppendEntries
from redraft.simulation.world.event_queue import EventQueue

BYTES_SHOWN = 40


class Trace:
    """The writer of trace lines.  An untraced run has no instance, and so skips all formatting."""

    __slots__ = ("_events", "_write")

    def __init__(self, events: EventQueue, write: Callable[[str], None]) -> None:
        self._events = events
        self._write = write

    def line(self, subject: str, event: str) -> None:
        """Write what happened to a node or client at the current time."""
        seconds, rest = divmod(self._events.now_us, 1_000_000)
        self._write(f"{seconds:4d}.{rest:06d}  {subject:<10} {event}")


def format_message(message: Any) -> str:
    """Format a message for the trace: its fields, long ones shortened."""
    name = type(message).__name__
    if isinstance(message, AppendEntries):
        entries = message.entries
        span = f" entries {entries[0].index}..{entries[-1].index}" if entries else ""
        last = f"{message.prev_log_index}/{message.prev_log_term}"
        return f"{name} term {message.term} after {last} commit {message.commit_index}{span}"
    fields = [f"{field} {format_value(getattr(message, field))}" for field in message.__struct_fields__]
    return f"{name} {' '.join(fields)}"


def format_value(value: object) -> str:
    """Format a value; show only the length of long or binary bytes, which may encode a set in any order."""
    if isinstance(value, bytes | bytearray):
        return (
            f"<{len(value)} bytes>" if len(value) > BYTES_SHOWN or not value.isascii() else repr(bytes(value))
        )
    if isinstance(value, LongReply):
        return f"<{len(value)} bytes>"
    if isinstance(value, list | tuple):
        return f"[{', '.join(map(format_value, value))}]"
    return repr(value)
