"""Adds nested directories, directory renames and hard links to the simulated disk, for disk engines.

A directory is an entry in its parent.  A power cut may undo that entry like any other, which loses the whole
subtree.  A directory's own entries are stored under a key that, like an inode number, survives a rename.
"""

from __future__ import annotations

import errno
import os
import random
from pathlib import Path
from typing import Self

from redraft.simulation.world.disk import BOUNDLESS, SimulatedFileSystem, _File, _Names

ENGINES = Path("/node/engine")
"""The root below which directories are modeled.  Elsewhere, a path is just a file's name."""
_KEYS = "/directories/"


class _Directory(_File):
    __slots__ = ("key",)

    def __init__(self, key: Path) -> None:
        super().__init__()
        self.key = key

    def copy(self) -> _File:
        return self


class SimulatedFileTree(SimulatedFileSystem):
    """One machine's simulated `redraft.storage.snapshot.file_tree.FileTree`."""

    def __init__(self, rng: random.Random) -> None:
        super().__init__(rng)
        self._made = 0
        self.store_quota = BOUNDLESS
        """The room that the disk reports for stores, however large the log is.  Writes may exceed it."""

    @property
    def store_bytes(self) -> int:
        """The total length of the stores' files, in which hard links count once."""
        files = {id(self._names[name]): self._names[name] for name in self.walk().values() if name}
        return sum(len(file.cache) for file in files.values())

    def free_bytes(self, directory: Path) -> int:
        free = super().free_bytes(directory)
        if self.store_quota < BOUNDLESS and directory.is_relative_to(ENGINES):
            return max(0, min(free, self.store_quota - self.store_bytes))
        return free

    def _key(self, directory: Path) -> Path:
        """Return the stable key under which a directory's entries are stored, or raise FileNotFoundError."""
        if not str(directory).startswith(f"{ENGINES}/"):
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
        """Map each path in a subtree to the file's internal name, or to None for a directory."""
        key, found = self._key(directory), dict[Path, str | None]()
        for name, file in self._entries(key):
            if isinstance(file, _Directory):
                found |= {directory / name: None, **self.walk(directory / name)}
            else:
                found[directory / name] = f"{key}/{name}"
        return found

    def copy(self, rng: random.Random, *, power: bool = False) -> Self:
        copy = super().copy(rng, power=power)
        copy._made = self._made
        return copy

    def crash(self, *, power: bool) -> int:
        """Simulate a crash, and discard the contents of any directory that a power cut has undone."""
        reverted = super().crash(power=power)
        if power:
            reachable = {str(self._entry(path)) for path in self.walk()}
            for name in [name for name in self._names if name.startswith(_KEYS) and name not in reachable]:
                del self._names[name], self._durable[name]
        return reverted

    # ---- files ----

    def create(self, path: Path) -> int:
        return super().create(self._entry(path))

    def open(self, path: Path) -> int:
        return super().open(self._entry(path))

    def sync_directory(self, directory: Path) -> None:
        super().sync_directory(self._key(directory))

    def rename(self, old: Path, new: Path) -> None:
        super().rename(self._entry(old), self._entry(new))

    def remove(self, path: Path) -> None:
        super().remove(self._entry(path))

    # ---- directories ----

    def children(self, directory: Path) -> list[str]:
        try:
            return self.names(self._key(directory))
        except FileNotFoundError:
            return []

    def make_tree(self, directory: Path) -> None:
        if directory == ENGINES:
            return
        self.make_tree(directory.parent)
        if str(self._entry(directory)) not in self._names:
            self._made += 1
            self._add("make_directory", self._entry(directory), _Directory(Path(f"{_KEYS}{self._made}")))

    def link(self, old: Path, new: Path) -> None:
        """Create a hard link."""
        self._add("create", self._entry(new), self._names[str(self._entry(old))])

    def _add(self, call: str, entry: Path, file: _File) -> None:
        self.begin(call)
        self.effect()
        self._change(entry.parent, lambda names: names.__setitem__(str(entry), file))

    def move_tree(self, old: Path, new: Path) -> None:
        self.begin("rename")
        self._key(old)
        self.effect()
        before, after = self._entry(old), self._entry(new)
        directory = self._names[str(before)]
        assert str(after) not in self._names, f"{new} exists"
        if before.parent != after.parent:  # A journal commits the source's earlier changes first.
            self._commit(str(before.parent))

        def change(names: _Names) -> None:
            if names.get(str(before)) is directory:
                del names[str(before)]
            names[str(after)] = directory

        self._change(after.parent, change)
        self.on_name_change("move of a directory", str(after.parent))

    def remove_tree(self, directory: Path) -> None:
        try:
            below = self.walk(directory)
        except FileNotFoundError:
            return
        for path in (*reversed(below), directory):
            self.remove(path)

    def read_uncached(self, path: Path, length: int, offset: int) -> bytes:
        fd = self.open(path)
        try:
            return self.read(fd, length, offset)
        finally:
            self.close(fd)

    def uncache(self, fd: int) -> None:
        """Do nothing, because the simulated page cache is unlimited."""
