"""Keeps the results of a node's queries within `request_memory`, however many queries run at once.

Large queries stand in a line.  The first one may always grow to the limit.  Any other one that finds no room
frees what it has, and starts again when it is first.  So no query waits with memory or runs more than twice.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, TypeVar

from redraft.base.resp import CommandError, error
from redraft.node.node_api import NodeApi
from redraft.node.runtime.scheduler import Task, current_task, wait_until

COPIES: Final = 3
"""A result exists this many times while it is encoded or decoded."""
SMALL_BYTES: Final = 128 << 10
"""A query with smaller results never waits."""
CROWDED: Final = b"TRYAGAIN Too many large queries are running"
_TOO_LARGE: Final = b"OOM The results exceed %d bytes (see request_memory): use LIMIT, or load fewer fields"

_Result = TypeVar("_Result")


class QueryMemory:
    """Limits either whole queries or their parts in groups.  In one line, they would wait for each other."""

    def __init__(self, node: NodeApi, bytes_max: int) -> None:
        self._node, self._bytes_max = node, bytes_max
        self._line: dict[Task, int] = {}

    @property
    def bytes_max(self) -> int:
        """The limit of one query.  The others grow only while all together have less than half of it."""
        return min(self._bytes_max, self._node.request_memory // COPIES)

    def run(self, query: Callable[[Callable[[int], None]], _Result], until_ms: float) -> _Result:
        """Call `query` with a function to which it reports the size of its results, and which may raise."""
        node, line, task = self._node, self._line, current_task()

        def need(size: int) -> None:
            if size <= line.get(task, 0) + SMALL_BYTES:
                return
            if size > self.bytes_max:
                raise CommandError(_TOO_LARGE % self.bytes_max)
            is_first = next(iter(line), None) is task
            line[task] = size
            is_crowded = len(line) > 1 and 2 * sum(line.values()) > self.bytes_max
            if not is_first and (is_crowded or node.clients.over_memory):
                raise CommandError(CROWDED)

        try:
            try:
                return query(need)
            except CommandError as failure:
                if failure.reply != error(CROWDED) or task not in line:
                    raise
            line[task] = 0
            if not wait_until(
                lambda: next(iter(line)) is task and not node.clients.over_memory, until_ms - node.now_ms()
            ):
                raise CommandError(CROWDED)
            return query(need)
        finally:
            line.pop(task, None)
