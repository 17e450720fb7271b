"""Cursors over results that are too large to keep, which hold their keys and load a page at a time.

The documents, their order, scores and distances are fixed when the cursor opens.  Each page shows the values
of its documents as of its own read, and leaves out those that no longer match the query.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from msgspec import msgpack
from msgspec.structs import replace

from redraft.base.packing import pack
from redraft.base.resp import CommandError
from redraft.search.aggregate.cursors import Cursor, NoRoomError
from redraft.search.aggregate.execution import Select, cursor_of, narrowed, row_of
from redraft.search.aggregate.plan import Plan
from redraft.search.aggregate.steps import Apply, Arrange, Filter
from redraft.search.cluster.query_memory import is_too_large
from redraft.search.expressions.values import AggregationMemory, TooManyRowsError
from redraft.search.model.limits import CURSOR_READ_BYTES_MAX, CURSOR_READ_ROWS_MAX
from redraft.search.model.selection import Hit

Run = Callable[[Callable[[Select, AggregationMemory], Any]], Any]
"""Runs a function as one query, with its own timeout and memory limit."""

_decode_hit = msgpack.Decoder(Hit).decode


def can_replace(plan: Plan, failure: CommandError) -> bool:
    """Return whether a cursor of keys may succeed where an aggregation has failed."""
    loads = bool(plan.selection.loads) or plan.selection.loads_all
    lacks_room = loads and (isinstance(failure, NoRoomError) or is_too_large(failure))
    if plan.cursor is None or not (lacks_room or isinstance(failure, TooManyRowsError)):
        return False
    needing_all_rows = [step for step in plan.steps if not isinstance(step, Apply | Filter)]
    is_pushed_down = narrowed(plan) is not plan.selection
    return len(needing_all_rows) == int(is_pushed_down)


class KeyCursor:
    """The unread hits of an aggregation whose steps look at one row at a time."""

    def __init__(self, plan: Plan, run: Run) -> None:
        self._plan, self._run = plan, run
        self._hits: list[bytes] = []
        """The encoded hits in reverse order."""
        self._count_max = CURSOR_READ_ROWS_MAX
        """The number of documents that are likely to fit into a page."""

    def __bool__(self) -> bool:
        return bool(self._hits)

    def open(self) -> Cursor:
        """Select the keys, and return a cursor whose first page is loaded."""
        total = self._run(self._select_keys)
        cursor = cursor_of(self._plan, total, self._hits)
        cursor.rows, cursor.unloaded = self.load(cursor.count)[::-1], self
        return cursor

    def _select_keys(self, select: Select, budget: AggregationMemory) -> int:
        selection = narrowed(self._plan)
        found = select(replace(selection, loads=(), loads_all=False))
        self._hits = [pack(replace(hit, sort_value=None)) for hit in budget.drain(found.hits)]
        del self._hits[: selection.offset]
        self._hits.reverse()
        return found.total

    def load(self, count: int) -> list[bytes]:
        """Return up to `count` rows.  Only the last page can be empty."""
        rows: list[bytes] = self._run(partial(self._next_rows, count))
        return rows

    def _next_rows(self, count: int, select: Select, budget: AggregationMemory) -> list[bytes]:
        rows: list[bytes] = []
        while self._hits and not rows:
            tried, budget.used_bytes = min(count, self._count_max, len(self._hits)), 0
            try:
                rows = self._take(tried, select, budget)
            except CommandError as failure:
                if tried == 1 or not is_too_large(failure):
                    raise
                self._count_max = tried // 2
        return rows

    def _take(self, count: int, select: Select, budget: AggregationMemory) -> list[bytes]:
        """Load the next `count` hits, and consume as many of them as fit into a page."""
        plan, hits = self._plan, list(map(_decode_hit, budget.each(reversed(self._hits[-count:]))))
        query, keys = replace(plan.selection.query, nearest=None), tuple(hit.key for hit in hits)
        found = select(
            replace(plan.selection, query=query, keys=keys, limit=count, sort_by=None, scorer=None)
        )
        values = {hit.key: hit.values for hit in budget.drain(found.hits)}
        page, size_bytes, taken = [], 0, 0
        while taken < count and size_bytes < CURSOR_READ_BYTES_MAX:
            hit, taken = hits[taken], taken + 1
            rows = (
                [row_of(plan, replace(hit, values=values.pop(hit.key)), budget)] if hit.key in values else []
            )
            for step in plan.steps:
                rows = rows if isinstance(step, Arrange) else step.run(rows, budget)
            for row in rows:
                page.append(pack(row))
                size_bytes += len(page[-1])
            budget.pause()
        del self._hits[-taken:]
        self._count_max = min(CURSOR_READ_ROWS_MAX, (self._count_max if taken == count else taken) + 1)
        return page
