"""Predicts which entries take long to apply, so that followers can apply them together with their leader.

Followers normally learn that an entry is committed after the leader has applied it, and a slow entry would
stall its group twice.  Telling them earlier wakes each of them, so it must remain the exception.  Commands
such as DEL and LREM can be slow, but job queues send them all the time.  A command that comes that often is
quick, so each command is suspected only once per `SUSPECTED_EVERY_MS`.
"""

from __future__ import annotations

import re
from typing import Final

from redraft.base.limits import APPLY_SLICE_BYTES
from redraft.commands.table.all_commands import COMMANDS
from redraft.replica.replica import SMALL_ENTRY_BYTES, Replica

SUSPECTED_EVERY_MS: Final = 100.0
SLOW_BYTES_MIN: Final = 1024 * 1024
"""An entry of this size is slow, whatever its commands are."""
SEARCHED_BYTES_MAX: Final = 4096
SEARCHED_LINES_MAX: Final = 256
"""An entry of more than `SEARCHED_BYTES_MAX` is searched for slow commands only if it has few lines."""
_SLOW_NAME: Final = re.compile(
    rb"\n(?=[a-z._]+\r)(?:uploaded|%b)\r"
    % b"|".join(re.escape(command.name) for command in COMMANDS if command.may_be_slow),
)
"""The data is lowercased first, which is several times faster than IGNORECASE.

UPLOADED stands for a command whose long arguments came in earlier entries.
"""


class SlowEntries:
    """Remembers which commands a node has recently suspected in each group."""

    def __init__(self) -> None:
        self._suspected: set[tuple[int, bytes]] = set()
        self._forget_ms = 0.0

    def is_next(self, replica: Replica, now_ms: float) -> bool:
        """Whether the next slice to apply has a slow entry.  A new leader may commit several at once."""
        if now_ms >= self._forget_ms:
            self._suspected.clear()
            self._forget_ms = now_ms + SUSPECTED_EVERY_MS
        raft, known = replica.raft, len(self._suspected)
        first = replica.applier.applied_index + 1
        if first > raft.commit_index or not raft.progress:
            return False
        for entry in raft.log.slice(first, raft.commit_index + 1, APPLY_SLICE_BYTES):
            data, size = entry.data, len(entry.data)
            if size >= SLOW_BYTES_MIN:
                return True
            if size <= SEARCHED_BYTES_MAX or (
                size <= SMALL_ENTRY_BYTES and data.count(b"\n") <= SEARCHED_LINES_MAX
            ):
                for name in _SLOW_NAME.findall(data.lower()):
                    self._suspected.add((replica.group.group_id, name))
        return len(self._suspected) > known
