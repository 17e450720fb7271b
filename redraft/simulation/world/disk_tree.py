"""Directories on the simulated disk, for the engines: they can be renamed, and files can have several names.

A directory is an entry in its parent, which a power cut may undo like any other, with all that is below it.
Its own entries are kept under a key that a rename does not change.
"""

from __future__ import annotations

import errno
import os
import random
from pathlib import Path

from redraft.simulation.world.disk import SimulatedFileSystem, _File, _Names

ENGINES = Path("/node/engine")
"""Paths below it are in real directories; the others are just names."""
_KEYS = "/directories/"


class _Directory(_File):
    __slots__ = ("key",)

    def __init__(self, key: Path) -> None:
        super().__init__()
        self.key = key


class SimulatedFileTree(SimulatedFileSystem):
    """Implements `redraft.storage.snapshot.file_tree.FileTree`."""

    def __init__(self, rng: random.Random) -> None:
        super().__init__(rng)
        self._made = 0

    def _key(self, directory: Path) -> Path:
        """Return the key of a directory; raises FileNotFoundError."""
        if directory == ENGINES or not directory.is_relative_to(ENGINES):
            return directory
        found = self._names.get(str(self._entry(directory)))
        if not isinstance(found, _Directory):
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), str(directory))
        return found.key

    def _entry(self, path: Path) -> Path:
        return self._key(path.parent) / path.name if ENGINES.name in path.parts else path

    def _entries(self, key: Path) -> list[tuple[str, _File]]:
        prefix = f"{key}/"
        return sorted(
            (name[len(prefix) :], file) for name, file in self._names.items() if name.startswith(prefix)
        )

    def walk(self, directory: Path = ENGINES) -> dict[Path, str | None]:
        """Return all below a directory: for a file the name that faults use, for a directory None."""
        key, found = self._key(directory), dict[Path, str | None]()
        for name, file in self._entries(key):
            if isinstance(file, _Directory):
                found |= {directory / name: None, **self.walk(directory / name)}
            else:
                found[directory / name] = f"{key}/{name}"
        return found

    def crash(self, *, power: bool) -> int:
        """See `SimulatedFileSystem.crash`; what was in a lost directory is gone."""
        reverted = super().crash(power=power)
        if power:
            reachable = {str(self._entry(path)) for path in self.walk()}
            for name in [name for name in self._names if name.startswith(_KEYS) and name not in reachable]:
                del self._names[name], self._durable[name]
        return reverted

    # ---- what every file system has ----

    def create(self, path: Path) -> int:
        """Create a file."""
        return super().create(self._entry(path))

    def open(self, path: Path) -> int:
        """Open for reading."""
        return super().open(self._entry(path))

    def sync_directory(self, directory: Path) -> None:
        """Make the directory's names durable."""
        super().sync_directory(self._key(directory))

    def rename(self, old: Path, new: Path) -> None:
        """Rename a file within one directory."""
        super().rename(self._entry(old), self._entry(new))

    def remove(self, path: Path) -> None:
        """Remove a file."""
        super().remove(self._entry(path))

    # ---- directories ----

    def children(self, directory: Path) -> list[str]:
        """See `FileTree.children`."""
        try:
            return self.names(self._key(directory))
        except FileNotFoundError:
            return []

    def make_tree(self, directory: Path) -> None:
        """See `FileTree.make_tree`."""
        if directory == ENGINES:
            return
        self.make_tree(directory.parent)
        if str(self._entry(directory)) not in self._names:
            self._made += 1
            self._add("make_directory", self._entry(directory), _Directory(Path(f"{_KEYS}{self._made}")))

    def link(self, old: Path, new: Path) -> None:
        """Give a file another name."""
        self._add("create", self._entry(new), self._names[str(self._entry(old))])

    def _add(self, call: str, entry: Path, file: _File) -> None:
        self.begin(call)
        self.effect()
        self._change(entry.parent, lambda names: names.__setitem__(str(entry), file))

    def move_tree(self, old: Path, new: Path) -> None:
        """See `FileTree.move_tree`."""
        self.begin("rename")
        self._key(old)
        self.effect()
        before, after = self._entry(old), self._entry(new)
        directory = self._names[str(before)]
        assert str(after) not in self._names, f"{new} exists"
        if before.parent != after.parent:  # a journal keeps it after the changes that came before
            for earlier in self._journal.pop(str(before.parent), []):
                earlier(self._durable)

        def change(names: _Names) -> None:
            if names.get(str(before)) is directory:
                del names[str(before)]
            names[str(after)] = directory

        self._change(after.parent, change)

    def remove_tree(self, directory: Path) -> None:
        """See `FileTree.remove_tree`."""
        try:
            below = self.walk(directory)
        except FileNotFoundError:
            return
        for path in (*reversed(below), directory):
            self.remove(path)

    def read_uncached(self, path: Path, length: int, offset: int) -> bytes:
        """See `FileTree.read_uncached`."""
        fd = self.open(path)
        try:
            return self.read(fd, length, offset)
        finally:
            self.close(fd)

    def uncache(self, fd: int) -> None:
        """The simulated cache has no limit."""
