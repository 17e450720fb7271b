"""Cursors, which keep the unread rows of finished aggregations at the node that computed them."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial

from msgspec import Struct

from redraft.base.packing import pack
from redraft.base.resp import CommandError
from redraft.node.runtime.scheduler import Scheduler
from redraft.search.model.limits import (
    CURSOR_BYTES_MAX,
    CURSOR_READ_BYTES_MAX,
    CURSOR_READ_ROWS_MAX,
    CURSORS_MAX,
)


class Page(Struct, array_like=True):
    """The rows of one FT.AGGREGATE or FT.CURSOR reply, in a form that can be sent between nodes."""

    total: int
    rows: list[bytes]
    """The rows as MessagePack maps.

    They aren't RESP yet, because a cursor's readers may differ in protocol.
    """
    cursor_id: int | None = None
    """The id of the cursor to read next: 0 on the last page, and None if no cursor was requested."""


class Cursor(Struct):
    """The unread rows of an aggregation, stored in reverse so that the next row can be popped."""

    index_id: int
    total: int
    rows: list[bytes]
    size_bytes: int
    count: int
    idle_ms: int
    timer: int = 0


class Cursors:
    """A node's open cursors.  The cursor ids drawn from `ids` must be unique across nodes and restarts."""

    def __init__(self, scheduler: Scheduler, ids: Iterator[int], room: Callable[[], int]) -> None:
        self._scheduler, self._ids, self._room = scheduler, ids, room
        self.open: dict[int, Cursor] = {}

    def add(self, cursor: Cursor) -> Page:
        """Return the first page of a result, and keep the cursor open if rows remain."""
        cursor_id, bytes_max = next(self._ids), min(CURSOR_BYTES_MAX, self._room())
        page = self._next_page(cursor_id, cursor)
        if len(self.open) > CURSORS_MAX or sum(each.size_bytes for each in self.open.values()) > bytes_max:
            self._close(cursor_id)
            raise CommandError(
                f"ERR Too many cursors: a node keeps {CURSORS_MAX}, with {bytes_max} bytes in all"
            )
        return page

    def read(self, index_id: int, cursor_id: int, count: int | None) -> bytes:
        """Return a cursor's next page as MessagePack, or b"" if this node has no such cursor for the index.

        A `count` of 0 reuses the cursor's previous page size, and None deletes the cursor.
        """
        if cursor_id not in self.open or self.open[cursor_id].index_id != index_id:
            return b""
        cursor = self._close(cursor_id)
        cursor.count = count or cursor.count
        return pack(Page(0, []) if count is None else self._next_page(cursor_id, cursor))

    def _next_page(self, cursor_id: int, cursor: Cursor) -> Page:
        page, size_bytes = Page(cursor.total, [], 0), 0
        count = min(cursor.count, len(cursor.rows), CURSOR_READ_ROWS_MAX)
        while len(page.rows) < count and size_bytes < CURSOR_READ_BYTES_MAX:
            page.rows.append(cursor.rows.pop())
            size_bytes += len(page.rows[-1])
        if cursor.rows:
            page.cursor_id = cursor_id
            self.open[cursor_id] = cursor
            cursor.timer = self._scheduler.call_later(partial(self._close, cursor_id), cursor.idle_ms)
        return page

    def _close(self, cursor_id: int) -> Cursor:
        self._scheduler.cancel_timer(self.open[cursor_id].timer)
        return self.open.pop(cursor_id)
