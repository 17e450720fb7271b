"""Former names of the disk engine, until their last users have moved."""

from __future__ import annotations

from redraft.storage.engine.disk_engine import DiskEngine

CachedDiskEngine = DiskEngine
open_disk_engine = DiskEngine
