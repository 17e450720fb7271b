"""Where a simulated node keeps its files, and the small sizes with which it opens its log."""

from __future__ import annotations

from pathlib import Path

from redraft.simulation.world.disk import SimulatedFileSystem
from redraft.simulation.world.disk_tree import ENGINES
from redraft.storage.wal import WalOptions
from redraft.storage.wal.segment_format import SUFFIX

LOG = Path("/node/log")
LOG_END = Path("/node/log-end")
SNAPSHOTS = Path("/node/snapshots")
RESERVE = Path("/node/reserve")
STORES = ENGINES / "tables"
LOG_OPTIONS = WalOptions(
    segment_bytes=64 << 10,
    first_segment_bytes=32 << 10,
    reserve_bytes=8 << 10,
    bulk_sync_bytes=512,
    cache_bytes=16 << 10,
    read_bytes=64 << 10,
    threads=False,
)


def segments_on(files: SimulatedFileSystem) -> list[str]:
    """Return the paths of the log's segments, oldest first."""
    return [path for path in files.paths() if path.startswith(f"{LOG}/") and path.endswith(SUFFIX)]
