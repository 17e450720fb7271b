"""Predicts which entries are slow to apply, so that followers can apply them in parallel with the leader.

Followers normally learn of a commit after the leader has applied the entry, so a slow entry would stall the
group twice.  Notifying them earlier costs each follower a wakeup, and must remain the exception.  Commands
such as DEL and LREM can be slow, but job queues send them constantly.  A command that arrives that often must
be fast, so each command counts as slow only once per `SUSPECTED_EVERY_MS`.
"""

from __future__ import annotations

import re
from typing import Final

from redraft.base.limits import APPLY_SLICE_BYTES
from redraft.commands.table.all_commands import COMMANDS
from redraft.replica.replica import SMALL_ENTRY_BYTES, Replica

SUSPECTED_EVERY_MS: Final = 100.0
SLOW_BYTES_MIN: Final = 1024 * 1024
"""The size from which an entry counts as slow to apply, whatever its commands are."""
SEARCHED_ENTRIES_MAX: Final = 64
"""Only the start of a backlog is searched, or each turn would search the same entries again."""
SEARCHED_BYTES_MAX: Final = 4096
SEARCHED_LINES_MAX: Final = 256
"""The most lines that an entry above `SEARCHED_BYTES_MAX` may have to be searched for slow commands."""
_SLOW_NAME: Final = re.compile(
    rb"\n(?=[a-z._]+\r)(?:uploaded|%b)\r"
    % b"|".join(re.escape(command.name) for command in COMMANDS if command.may_be_slow),
)
"""Matches the names of potentially slow commands in lowercased RESP.

Lowercasing the data is several times faster than IGNORECASE.  UPLOADED wraps a command whose long arguments
arrived in earlier entries.
"""


class SlowEntries:
    """Remembers which potentially slow commands a node has recently seen in each group."""

    def __init__(self) -> None:
        self._suspected: set[tuple[int, bytes]] = set()
        self._forget_ms = 0.0

    def is_next(self, replica: Replica, now_ms: float) -> bool:
        """Return whether any of the committed entries that will be applied next is likely to be slow.

        A new leader may commit several entries at once, so checking the first is not enough.
        """
        if now_ms >= self._forget_ms:
            self._suspected.clear()
            self._forget_ms = now_ms + SUSPECTED_EVERY_MS
        raft, known = replica.raft, len(self._suspected)
        first = replica.applier.applied_index + 1
        if first > raft.commit_index or not raft.progress:
            return False
        for entry in raft.log.slice(
            first, min(raft.commit_index + 1, first + SEARCHED_ENTRIES_MAX), APPLY_SLICE_BYTES
        ):
            data, size = entry.data, len(entry.data)
            if size >= SLOW_BYTES_MIN:
                return True
            if size <= SEARCHED_BYTES_MAX or (
                size <= SMALL_ENTRY_BYTES and data.count(b"\n") <= SEARCHED_LINES_MAX
            ):
                for name in _SLOW_NAME.findall(data.lower()):
                    self._suspected.add((replica.group.group_id, name))
        return len(self._suspected) > known
