"""Opens, fills and inspects the stores on disk."""

from __future__ import annotations

import random
from collections.abc import Callable
from pathlib import Path

from redraft.storage.stores import registry
from redraft.storage.stores.disk_store import DiskStore


def is_paused(path: Path) -> bool:
    """Whether RocksDB has last noted that it makes no compactions by itself."""
    return "disable_auto_compactions=true" in max(path.glob("OPTIONS-*")).read_text()


STORES: dict[str, Callable[[Path], DiskStore]] = {kind: registry.opener(kind) for kind in registry.STORES}
END = b"\xff" * 600


def value_of(number: int) -> bytes:
    """Return a value that can't be compressed."""
    return random.Random(number).randbytes(200)
