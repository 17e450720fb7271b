"""A throwaway mirror of a data directory, which can be opened without changing the original.

Opening a directory repairs and tidies it in many places.  In the mirror, that hits copies of the small files
and links to the large ones.  The only write through a link would be the log's truncation, so the log must be
opened with `ShadowFiles`.  The caller keeps nodes out of the original.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from redraft.base.errors import DirectoryError, RedraftError
from redraft.base.files import default_work_directory
from redraft.base.limits import MIB
from redraft.node.startup.directory_layout import (
    ENGINE,
    FORMER,
    IDENTITY,
    LOG,
    MOUNT_POINT,
    SNAPSHOTS,
    STATE_FILES,
)
from redraft.node.startup.machine_directory import process_directories
from redraft.node.startup.set_aside import is_movable
from redraft.storage.stores.disk_store import IMMUTABLE_SUFFIXES
from redraft.storage.wal.file_system import OsFileSystem

COPIED_BYTES_MAX: Final = MIB
"""A store's larger files are only read, renamed or removed until it writes a checkpoint."""


class ShadowFiles(OsFileSystem):
    """The file system for the log of a mirror."""

    def truncate(self, path: Path, size: int) -> None:
        """Leave the file whole.  The next segment's header invalidates the bytes after the log's end."""


@contextmanager
def shadow(path: Path) -> Iterator[Path]:
    """Yield a mirror of a node's or machine's directory.  The block's errors name the original instead.

    Raises DirectoryError.
    """
    with ExitStack() as stack:
        try:
            mirror = Path(stack.enter_context(TemporaryDirectory("", "redraft-", default_work_directory())))
            for each in process_directories(path).values():
                _mirror_node(each.absolute(), mirror / each.relative_to(path))
        except OSError as error:
            raise DirectoryError(
                f"{path} can't be examined in a temporary directory, which TMPDIR chooses: {error}."
            ) from error
        try:
            yield mirror
        except RedraftError as error:
            error.args = (str(error).replace(str(mirror), str(path)),)
            raise


def _mirror_node(path: Path, mirror: Path) -> None:
    mirror.mkdir(parents=True, exist_ok=True)
    for name in (IDENTITY, *STATE_FILES):
        if (path / name).exists():
            shutil.copy2(path / name, mirror / name)
    for name in (LOG, SNAPSHOTS, ENGINE):
        _mirror_folder(path / name, mirror / name, links_all=name != ENGINE)
    for former in path.glob(f"{FORMER}*"):
        if is_movable(path) and is_movable(former):  # The mirror has neither volumes nor links to folders.
            _mirror_node(former, mirror / former.name)


def _mirror_folder(path: Path, mirror: Path, *, links_all: bool) -> None:
    if path.is_dir() and path.name != MOUNT_POINT:
        mirror.mkdir()
        for each in path.iterdir():
            if not each.is_file():
                _mirror_folder(each, mirror / each.name, links_all=links_all)
            elif links_all or each.suffix in IMMUTABLE_SUFFIXES or each.stat().st_size > COPIED_BYTES_MAX:
                (mirror / each.name).symlink_to(each)
            else:
                shutil.copyfile(each, mirror / each.name)
