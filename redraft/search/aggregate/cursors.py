"""Cursors, which keep the unread part of an aggregation at the node that computed it.

A cursor holds finished rows if they fit.  Otherwise it holds hits without values, and a read starts a task
that loads the next page.  The reader asks again until that page is ready, so no question between nodes waits.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final, Protocol

from msgspec import Struct

from redraft.base.packing import pack
from redraft.base.resp import CommandError, error
from redraft.commands.errors import INTERNAL_ERROR
from redraft.node.runtime.scheduler import Event, Scheduler
from redraft.search.model.limits import (
    CURSOR_BYTES_MAX,
    CURSOR_READ_BYTES_MAX,
    CURSOR_READ_ROWS_MAX,
    CURSORS_MAX,
)

LOADING: Final = b"?"
"""The answer to a read whose page is not ready yet."""
LOADING_IDLE_MS: Final = 5000
"""The least time that a reader then has to ask again."""


class NoRoomError(CommandError):
    """A cursor does not fit beside the node's other cursors."""


class Unloaded(Protocol):
    """The hits of a cursor that have not become rows yet.  It is false once none are left."""

    def __bool__(self) -> bool: ...

    def load(self, count: int) -> list[bytes]:
        """Turn the next hits into a page of rows.  After a CommandError, the same hits are still next."""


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
    unloaded: Unloaded | None = None
    timer: int = 0
    answer: bytes = b""
    """LOADING or an error line, if the next read gets that instead of a page."""


class Cursors:
    """A node's open cursors.  The cursor ids drawn from `ids` must be unique across nodes and restarts."""

    def __init__(self, scheduler: Scheduler, ids: Iterator[int], room: Callable[[], int]) -> None:
        self._scheduler, self._ids, self._room = scheduler, ids, room
        self.open: dict[int, Cursor] = {}
        self.loaded: Event[None] = Event()

    def add(self, cursor: Cursor) -> Page:
        """Return the first page of a result, and keep the cursor open if rows remain."""
        cursor_id, bytes_max = next(self._ids), min(CURSOR_BYTES_MAX, self._room())
        page = self._next_page(cursor_id, cursor)
        if len(self.open) > CURSORS_MAX or sum(each.size_bytes for each in self.open.values()) > bytes_max:
            self._close(cursor_id)
            raise NoRoomError(
                f"ERR Too many cursors: a node keeps {CURSORS_MAX}, with {bytes_max} bytes in all"
            )
        return page

    def read(self, index_id: int, cursor_id: int, count: int | None) -> bytes:
        """Return a cursor's next page as MessagePack, or b"" if this node has no such cursor for the index.

        A `count` of 0 reuses the cursor's previous page size, and None deletes the cursor.  The answer may
        also be LOADING, or an error line, which leaves the cursor where it was.
        """
        if cursor_id not in self.open or self.open[cursor_id].index_id != index_id:
            return b""
        cursor = self._close(cursor_id)
        cursor.count = count or cursor.count
        if count is None:
            return pack(Page(0, []))
        if not cursor.answer and (cursor.rows or not cursor.unloaded):
            return pack(self._next_page(cursor_id, cursor))
        if (answer := cursor.answer).startswith(b"-"):
            cursor.answer = b""
        elif not answer:
            answer = cursor.answer = LOADING
            self._scheduler.spawn(self._load, cursor)
        self._keep(cursor_id, cursor)
        return answer

    def _load(self, cursor: Cursor) -> None:
        assert cursor.unloaded
        try:
            cursor.rows, cursor.answer = cursor.unloaded.load(cursor.count)[::-1], b""
        except CommandError as failure:
            cursor.answer = failure.reply
        except Exception:
            logging.getLogger("redraft.search").exception("internal error in a cursor:")
            cursor.answer = error(INTERNAL_ERROR)
        self.loaded.notify()

    def _next_page(self, cursor_id: int, cursor: Cursor) -> Page:
        page, size_bytes = Page(cursor.total, [], 0), 0
        count = min(cursor.count, len(cursor.rows), CURSOR_READ_ROWS_MAX)
        while len(page.rows) < count and size_bytes < CURSOR_READ_BYTES_MAX:
            page.rows.append(cursor.rows.pop())
            size_bytes += len(page.rows[-1])
        if cursor.rows or cursor.unloaded:
            page.cursor_id = cursor_id
            self._keep(cursor_id, cursor)
        return page

    def _keep(self, cursor_id: int, cursor: Cursor) -> None:
        self.open[cursor_id] = cursor
        idle_ms = max(cursor.idle_ms, LOADING_IDLE_MS) if cursor.answer else cursor.idle_ms
        cursor.timer = self._scheduler.call_later(partial(self._close, cursor_id), idle_ms)

    def _close(self, cursor_id: int) -> Cursor:
        self._scheduler.cancel_timer(self.open[cursor_id].timer)
        return self.open.pop(cursor_id)
