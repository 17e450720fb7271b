"""Keeps the results of a node's queries within `request_memory`, however many queries run at once.

Large queries form a queue, and the oldest may always grow to the limit.  Any other query that runs out of
room frees its results and restarts once it is the oldest.  No query therefore holds memory while it waits, or
runs more than twice.

`request_memory` is only an estimate, so a query also fails once the kernel's limits leave no room for it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, TypeVar

from redraft.base.resp import CommandError, error
from redraft.node.node_api import NodeApi
from redraft.node.runtime.scheduler import Task, current_task, wait_until

COPIES: Final = 3
"""The number of copies of a result that exist while it is being encoded or decoded."""
SMALL_BYTES: Final = 128 << 10
"""The result size up to which a query is exempt from memory accounting and never waits."""
CROWDED: Final = b"TRYAGAIN Too many large queries are running"
_NO_ROOM: Final = b"OOM The node has no memory left for the results: use LIMIT, or load fewer fields"
_TOO_LARGE: Final = b"OOM The results exceed %d bytes (see request_memory): use LIMIT, or load fewer fields"

_Result = TypeVar("_Result")


def is_too_large(failure: CommandError) -> bool:
    """Return whether a query has failed for the size of its results, at this node or another."""
    return failure.reply.startswith((b"-" + _TOO_LARGE.partition(b"%")[0], b"-" + _NO_ROOM))


class QueryMemory:
    """A memory limit shared by a queue of queries.

    Whole queries and their per-group parts use separate instances, because they would deadlock in one queue.
    """

    def __init__(self, node: NodeApi, bytes_max: int) -> None:
        self._node, self._bytes_max = node, bytes_max
        self._line: dict[Task, int] = {}

    @property
    def bytes_max(self) -> int:
        """The memory limit of the oldest query.

        Younger queries may grow only while the total is within half of this limit.
        """
        return min(self._bytes_max, self._node.request_memory // COPIES)

    def require(self, size: int) -> None:
        """Raise CommandError unless the process can allocate `size` more bytes."""
        if size > SMALL_BYTES and not self._node.memory.has_room(size):
            raise CommandError(_NO_ROOM)

    def run(self, query: Callable[[Callable[[int], None]], _Result], until_ms: float) -> _Result:
        """Run `query` within the memory limit.

        It is passed a callback for reporting the size of its results, which raises CommandError if they don't
        fit.
        """
        node, line, task = self._node, self._line, current_task()

        def need(size: int) -> None:
            if size <= line.get(task, 0) + SMALL_BYTES:
                return
            if size > self.bytes_max:
                raise CommandError(_TOO_LARGE % self.bytes_max)
            is_first = next(iter(line), None) is task
            grown, line[task] = size - line.get(task, 0), size
            is_crowded = len(line) > 1 and 2 * sum(line.values()) > self.bytes_max
            if not is_first and (is_crowded or node.clients.over_memory):
                raise CommandError(CROWDED)
            self.require(grown)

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
        except MemoryError:
            raise CommandError(_NO_ROOM) from None
        finally:
            line.pop(task, None)
