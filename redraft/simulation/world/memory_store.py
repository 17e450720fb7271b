"""A store for the engine on disk that is in memory; `file_store` puts it on the simulated disk."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

from redraft.storage.stores.disk_store import KeyRange, Page, PageRequest, Write, take_page


class MemoryStore:
    """Implements `storage.stores.disk_store.DiskStore`, and `StoreView` for the views that it returns."""

    __slots__ = ("_items", "copies")

    needs_refresh = False
    tells_waits = False
    copies_by_links = True
    wants_heads = True
    file_format = ""

    def __init__(
        self, items: dict[bytes, bytes] | None = None, copies: dict[Path, MemoryStore] | None = None
    ) -> None:
        self._items = items or {}
        """Replaced by each write, and never changed."""
        self.copies = {} if copies is None else copies
        """Stands for the file system: `copy_to` puts the copies here, and they share it."""

    def get(self, key: bytes) -> bytes | None:
        """See `DiskStore.get`."""
        return self._items.get(key)

    def range(self, low: bytes, high: bytes, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """See `DiskStore.range`."""
        return iter(sorted((item for item in self._items.items() if low <= item[0] < high), reverse=reverse))

    def get_many(self, keys: list[bytes], *, wait: bool = True) -> list[bytes | None]:  # noqa: ARG002
        """See `DiskStore.get_many`."""
        return list(map(self._items.get, keys))

    def read_page(self, request: PageRequest, *, wait: bool = True) -> Page:  # noqa: ARG002
        """See `DiskStore.read_page`."""
        return take_page(self.range(request.low, request.high, reverse=request.reverse), request.rows_max, [])

    def write(self, batch: Iterable[Write]) -> None:
        """See `DiskStore.write`."""
        self._items = {key: value for key, value in (self._items | dict(batch)).items() if value is not None}

    bulk_load = write

    def delete_ranges(self, ranges: Sequence[KeyRange]) -> int:
        """See `DiskStore.delete_ranges`."""
        keys = sorted(self._items)
        self.write(
            (key, None)
            for low, high in ranges
            for key in keys[bisect_left(keys, low) : bisect_left(keys, high)]
        )
        return len(ranges)

    def reclaim(self, *, anew: bool) -> bool:  # noqa: ARG002
        """See `DiskStore.reclaim`."""
        return True

    def copy_to(self, path: Path) -> None:
        """See `DiskStore.copy_to`."""
        self.copies[path] = MemoryStore(self._items, self.copies)

    def view(self) -> MemoryStore:
        """See `DiskStore.view`."""
        return MemoryStore(self._items)

    def recover(self, room_bytes: int = 0) -> None:
        """See `DiskStore.recover`: it never fails."""

    def finish_bulk_load(self) -> None:
        """See `DiskStore.finish_bulk_load`."""

    def refresh(self) -> None:
        """See `DiskStore.refresh`."""

    def close(self) -> None:
        """See `DiskStore.close`."""
