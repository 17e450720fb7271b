"""An in-memory store for disk engines.  `file_store` extends it with files on the simulated disk."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

from redraft.storage.stores.disk_store import (
    KeyRange,
    Page,
    PageRequest,
    StoreCorruptionError,
    Usage,
    Write,
    take_pages,
)


class MemoryStore:
    """A `storage.stores.disk_store.DiskStore` backed by a dict, which also serves as its own `StoreView`."""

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
        """The store's contents.  Each write replaces the dict, so views and copies can share it."""
        self.copies = {} if copies is None else copies
        """A stand-in for the file system, shared by all copies: maps each `copy_to` path to its store."""

    def get(self, key: bytes) -> bytes | None:
        return self._items.get(key)

    def range(self, low: bytes, high: bytes, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        return iter(sorted((item for item in self._items.items() if low <= item[0] < high), reverse=reverse))

    def get_many(self, keys: list[bytes], *, wait: bool = True) -> list[bytes | None]:  # noqa: ARG002
        return list(map(self._items.get, keys))

    def read_pages(self, requests: Sequence[PageRequest], *, wait: bool = True) -> list[Page]:  # noqa: ARG002
        return take_pages(self.range, requests)

    def write(self, batch: Iterable[Write]) -> None:
        self._items = {key: value for key, value in (self._items | dict(batch)).items() if value is not None}

    bulk_load = write

    def delete_ranges(self, ranges: Sequence[KeyRange]) -> int:
        keys = sorted(self._items)
        self.write(
            (key, None)
            for low, high in ranges
            for key in keys[bisect_left(keys, low) : bisect_left(keys, high)]
        )
        return len(ranges)

    def check_files(self) -> None:
        pass

    def reclaim(self, *, anew: bool, only: Sequence[KeyRange] = ()) -> bool:  # noqa: ARG002
        return True

    def usage(self, dirty_bytes: int) -> Usage:  # noqa: ARG002
        return Usage(0)

    def copy_to(self, path: Path) -> None:
        self.copies[path] = MemoryStore(self._items, self.copies)

    def view(self) -> MemoryStore:
        return MemoryStore(self._items)

    def damaged(self, why: str) -> StoreCorruptionError:
        return StoreCorruptionError(f"The store is damaged: {why}.")

    def recover(self, room_bytes: int = 0, *, frees_pool: bool = False) -> None:
        """Do nothing, because an in-memory store has no errors to recover from."""

    def finish_bulk_load(self) -> None:
        """Do nothing, because bulk loads are ordinary writes in this store."""

    def refresh(self) -> None:
        """Do nothing, because reads from an in-memory store are always current."""

    def close(self) -> None:
        """Do nothing, because an in-memory store holds no resources."""
