"""Cursors, which keep the unread rows of finished aggregations at the node that computed them."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial

from msgspec import Struct, msgpack

from redraft.base.resp import CommandError
from redraft.node.runtime.scheduler import Scheduler
from redraft.search.model.limits import (
    CURSOR_BYTES_MAX,
    CURSOR_READ_BYTES_MAX,
    CURSOR_READ_ROWS_MAX,
    CURSORS_MAX,
)


class Page(Struct, array_like=True):
    """A page holds the rows of one reply, and may travel between nodes."""

    total: int
    rows: list[bytes]
    """Each row is a map in MessagePack, because the reader may use another protocol than the first client."""
    cursor_id: int | None = None
    """This is 0 on the last page of a cursor, and None without a cursor."""


class Cursor(Struct):
    """A cursor holds the unread rows of a result, with the next one last."""

    index_id: int
    total: int
    rows: list[bytes]
    size_bytes: int
    count: int
    idle_ms: int
    timer: int = 0


class Cursors:
    """Holds the open cursors of a node.  No other node or process may use any of the same `ids`."""

    def __init__(self, scheduler: Scheduler, ids: Iterator[int], room: Callable[[], int]) -> None:
        self._scheduler, self._ids, self._room = scheduler, ids, room
        self.open: dict[int, Cursor] = {}

    def add(self, cursor: Cursor) -> Page:
        """Return the first page of a result, and keep the rest."""
        cursor_id, bytes_max = next(self._ids), min(CURSOR_BYTES_MAX, self._room())
        page = self._next_page(cursor_id, cursor)
        if len(self.open) > CURSORS_MAX or sum(each.size_bytes for each in self.open.values()) > bytes_max:
            self._close(cursor_id)
            raise CommandError(
                f"ERR Too many cursors: a node keeps {CURSORS_MAX}, with {bytes_max} bytes in all"
            )
        return page

    def read(self, index_id: int, cursor_id: int, count: int | None) -> bytes:
        """Return the next page in MessagePack, or no bytes if the index has no such cursor here.

        A count of 0 stands for the cursor's last count, and None deletes the cursor.
        """
        if cursor_id not in self.open or self.open[cursor_id].index_id != index_id:
            return b""
        cursor = self._close(cursor_id)
        cursor.count = count or cursor.count
        return msgpack.encode(Page(0, []) if count is None else self._next_page(cursor_id, cursor))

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
