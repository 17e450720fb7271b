"""A directory of full backups, to which each run adds one and from which it deletes the oldest.

A backup has its final name only while it is whole: it is written, and deleted, under the name `SCRATCH`.
Nothing is deleted before a new backup is whole, and only what an earlier run made of the same cluster.  So an
empty cluster that has replaced a lost one never pushes out the backups from which it is to be restored.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from redraft.base.errors import RedraftError
from redraft.base.files import fsync_path
from redraft.tools.backup.download import locked
from redraft.tools.backup.manifest import MANIFEST, Manifest, read_manifest

SCRATCH: Final = ".redraft-incomplete"


def rotate_backups(directory: Path, keep: int, take: Callable[[Path], None]) -> tuple[Path, list[Path]]:
    """Return the new backup and the deleted ones; raises a RedraftError or OSError.

    `take` writes a backup to the directory that it is given, and verifies it.
    """
    assert keep >= 1
    scratch = directory / SCRATCH
    with locked(directory):
        if scratch.exists():
            shutil.rmtree(scratch)
        take(scratch)
        manifest = read_manifest(scratch)
        added = scratch.rename(directory / _name_of(manifest))
        fsync_path(directory)
        surplus = _surplus(_backups_in(directory), added, keep)
        for each in surplus:
            shutil.rmtree(each.rename(scratch))
    return added, surplus


def _name_of(manifest: Manifest) -> str:
    """ISO 8601 without colons, which some file systems refuse."""
    seconds, milliseconds = divmod(manifest.unix_ms, 1000)
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%dT%H%M%S}.{milliseconds:03}Z"


def _backups_in(directory: Path) -> dict[Path, Manifest]:
    backups = {}
    for each in directory.iterdir():
        with suppress(RedraftError, OSError):
            backups[each] = read_manifest(each)
    return backups


def _surplus(backups: dict[Path, Manifest], added: Path, keep: int) -> list[Path]:
    """The new backup stays even if the clock was set back, and so does one to which files were added."""
    parents = {manifest.parent.checksum for manifest in backups.values() if manifest.parent}
    earlier = sorted(
        path
        for path, manifest in backups.items()
        if path != added
        and manifest.cluster_id == backups[added].cluster_id
        and path.name == _name_of(manifest)
        and not path.is_symlink()
        and {each.name for each in path.iterdir()} <= {MANIFEST, *manifest.files}
    )
    oldest = earlier[: max(0, len(earlier) + 1 - keep)]
    return [path for path in oldest if backups[path].checksum not in parents]
