"""Maps the values of the `engine` setting to the stores on disk.

To add an engine: implement `redraft.storage.stores.disk_store.DiskStore` in a module beside `btree`, add a
row here, and add the name to the choices of the setting.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Final

from redraft.storage.stores.btree import BTreeStore
from redraft.storage.stores.disk_store import DiskStore

Pause = Callable[[], None]
"""A callback that briefly releases the GIL, called between library calls that hold it for a long time."""


def _no_pause() -> None:
    pass


def _btree(_pause: Pause) -> Callable[[Path], DiskStore]:
    return BTreeStore


def _rocksdb(pause: Pause) -> Callable[[Path], DiskStore]:
    from redraft.storage.stores.rocksdb import RocksDBStore  # noqa: PLC0415 - other engines start sooner without it

    return lambda path: RocksDBStore(path, pause)


STORES: Final = {"btree": _btree, "rocksdb": _rocksdb}


def opener(kind: str, pause: Pause = _no_pause) -> Callable[[Path], DiskStore]:
    """Load an engine's library, and return a function that opens a store of this kind in a directory.

    That function raises StoreCorruptionError and OSError.
    """
    return STORES[kind](pause)
