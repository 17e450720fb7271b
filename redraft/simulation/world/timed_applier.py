"""Simulates slow commands, with a state machine in which commands on special keys take virtual time.

The key's name sets the duration: `work500{tag}` takes 500 ms, scaled by a random factor on each replica.
"""

from __future__ import annotations

import re
from collections.abc import Callable

from redraft.base.limits import REPLIES_BYTES_MAX
from redraft.base.long_reply import Reply
from redraft.raft.log_view import LogView
from redraft.replica.apply import Applier
from redraft.replica.request_batch import RequestBatch
from redraft.storage.keyspace.keyspace import Keyspace

LONG_WRITE = b"SUNIONSTORE"
_DURATION = re.compile(rb"\bwork(\d+)")


def long_command(duration_ms: int, neighbour: bytes, *, write: bool) -> list[bytes]:
    """Return a command that takes about `duration_ms`, on a key in the same slot as `neighbour`."""
    tag = neighbour.partition(b"{")[2].partition(b"}")[0] or neighbour
    key = b"work%d{%s}" % (duration_ms, tag)
    return [LONG_WRITE, key, key] if write else [b"SMEMBERS", key]


class TimedApplier(Applier):
    """An `Applier` that reports how long commands take."""

    __slots__ = ("_execute_for",)

    def __init__(self, keyspace: Keyspace, log: LogView, execute_for: Callable[[int, int], None]) -> None:
        """`execute_for` gets the index of the entry, or 0 for a read, and the duration in milliseconds."""
        super().__init__(keyspace, log)
        self._execute_for = execute_for

    def read(
        self,
        data: bytes,
        marks: list[tuple[int, int]],
        clock_ms: int,
        *,
        reply_bytes_max: int = REPLIES_BYTES_MAX,
        in_pieces: bool = False,
    ) -> list[Reply]:
        replies = super().read(data, marks, clock_ms, reply_bytes_max=reply_bytes_max, in_pieces=in_pieces)
        self._take_time(data, 0)
        return replies

    def _execute(self, batch: RequestBatch) -> list[Reply]:
        replies = super()._execute(batch)
        self._take_time(batch.commands, self.applied_index + 1)
        return replies

    def _take_time(self, commands: bytes, index: int) -> None:
        if b"work" in commands:
            durations = {int(duration) for duration in _DURATION.findall(commands)}
            self._execute_for(index, sum(durations))
