"""Replays a real store's recorded calls on the simulator's disk, and computes what a power cut may leave.

The page cache and the directories are the simulator's.  A power cut differs, because real stores rely on more
than redraft's own files do, and use more kinds of calls:

- Writes go to the page cache.  After a power cut each sector (512 or 4096 bytes) has any version since the
  last sync of its file.  The file has any of its sizes since then, with the data appended up to it, because
  ext4 (`data=ordered`), xfs and btrfs write data before sizes.  Otherwise RocksDB would take the end of its
  manifest for damaged.
- A name is durable after a sync of its directory.  A power cut keeps the changes of names since then up to
  some moment (as ext4 and xfs do), or any of them together with the names of files that were synced since (as
  btrfs does; POSIX does not promise that, but RocksDB relies on one of them).  A rename is atomic.
- Memory-mapped files that may be written to have unknown contents.

`cut` does not change the disk, so a test can cut the power several times at one moment.
"""

from __future__ import annotations

import os
import random
from bisect import bisect_right
from collections import defaultdict
from dataclasses import dataclass
from itertools import groupby
from pathlib import Path

from redraft.simulation.world.disk import SECTOR, _Change, _File, _Names
from redraft.simulation.world.disk_tree import ENGINES, SimulatedFileTree
from tests.support.storage.syscall_recorder import Call

PAGE = 4096


def _sectors(offset: int, end: int) -> range:
    return range(offset // SECTOR, -(-end // SECTOR))


class File(_File):
    """A file that also knows the order of its unsynced changes, which are numbered from 1."""

    def __init__(self, data: bytes = b"") -> None:
        super().__init__()
        self.cache, self.size = bytearray(data), len(data)
        self.mapped = False
        self._now = 0
        self._sizes: list[tuple[int, int]] = []
        """(change, size) since the last sync."""
        self._written: defaultdict[int, list[int]] = defaultdict(list)
        """By sector: the change that ended each of its `versions`."""

    def write(self, data: bytes, offset: int) -> None:
        self._now += 1
        if offset + len(data) > len(self.cache):
            self._sizes.append((self._now, offset + len(data)))
        for sector in _sectors(offset, offset + len(data)):
            self._written[sector].append(self._now)
        super().write(data, offset)

    def resize(self, size: int) -> None:
        if size < len(self.cache):
            self.write(bytes(len(self.cache) - size), size)
            self._sizes.append((self._now, size))
            del self.cache[size:]
        elif size > len(self.cache):
            self._now += 1
            self._sizes.append((self._now, size))
            self.cache += bytes(size - len(self.cache))

    def sync(self) -> None:
        super().sync()
        self._sizes.clear()
        self._written.clear()

    def sync_part(self, offset: int, length: int) -> None:
        """Make one write durable, and the size of the file up to it."""
        for sector in self.versions.keys() & _sectors(offset, offset + length):
            del self.versions[sector], self._written[sector]
            self.size = max(self.size, min((sector + 1) * SECTOR, len(self.cache)))
        self._sizes = [(now, size) for now, size in self._sizes if size > self.size]

    def left(self, unit: int, rng: random.Random) -> bytes:
        """Return the data after a power cut; `unit` sectors are written atomically."""
        if self.mapped:
            return rng.randbytes(len(self.cache))
        # The file keeps none of its unsynced data, all of it, or random parts.
        choose = rng.choice((lambda each: each[0], lambda each: each[-1], rng.choice, rng.choice))
        sized, size = choose([(0, self.size), *self._sizes])
        found, appended = self.cache.ljust(size, b"\0"), _sectors(self.size, size)
        for _unit, same in groupby(sorted(self.versions), lambda sector: sector // unit):
            sectors = list(same)
            kept = choose(sorted({0}.union(*(self._written[sector] for sector in sectors))))
            for sector in sectors:
                until = max(kept, sized) if sector in appended else kept
                version = bisect_right(self._written[sector], until)
                if version < len(self.versions[sector]):
                    old = self.versions[sector][version]
                    found[sector * SECTOR : (sector + 1) * SECTOR] = old.ljust(SECTOR, b"\0")
        return bytes(found[:size])


@dataclass(eq=False)
class NameChanges:
    """The names that one call has given to files, or has removed (None)."""

    files: dict[str, _File | None]
    followed: bool = False
    """Whether one of the named files was synced later."""

    def carry_out(self, names: _Names) -> None:
        for name, file in self.files.items():
            if file is None:
                names.pop(name, None)
            else:
                names[name] = file


class Disk(SimulatedFileTree):
    """Files and directories below a durable root directory."""

    def __init__(self, root: Path) -> None:
        """Start with the current files, all of them durable."""
        super().__init__(random.Random(0))
        self.root = root
        self._opened: dict[int, File | Path] = {}
        """By recorded descriptor: a file, or the key of a directory."""
        self._pending: list[NameChanges] = []
        for path, data in sorted(on_disk(root).items()):
            if data is None:
                self.make_tree(ENGINES / path)
            else:
                self._add("create", self._entry(ENGINES / path), File(data))
        self._durable, self._pending = dict(self._names), []

    def take(self, call: Call) -> None:
        """Replay a recorded call."""
        file = self._opened.get(call.descriptor)
        match call.op:
            case "o":
                self._opened[call.descriptor] = self._open_path(self._inside(call.data), call.first)
            case "c":
                del self._opened[call.descriptor]
            case "w":
                file.write(call.data, call.first if call.first >= 0 else len(file.cache))
            case "y":
                file.sync_part(call.first, call.second)
            case "t":
                file.resize(call.first)
            case "s":
                self._sync(file)
            case "p":
                file.mapped = True
            case "m":
                self.make_tree(self._inside(call.data))
            case "u" | "d":
                self.remove(self._inside(call.data))
            case "l":
                self.link(self._inside(call.data), self._inside(call.other))
            case "r":
                old, new = (str(self._entry(self._inside(path))) for path in (call.data, call.other))
                self._change(ENGINES, lambda names: names.update({new: names.pop(old)}))
            case _:
                assert call.op == "k", call.op

    def _inside(self, path: bytes) -> Path:
        return ENGINES / Path(os.path.normpath(path.decode())).relative_to(self.root)

    def _open_path(self, path: Path, flags: int) -> File | Path:
        if path != ENGINES and str(self._entry(path)) not in self._names:
            assert flags & os.O_CREAT
            self._add("create", self._entry(path), File())
        if not isinstance(file := self._names.get(str(self._entry(path))), File):
            return self._key(path)
        if flags & os.O_TRUNC:
            file.resize(0)
        return file

    def _change(self, _directory: Path, change: _Change) -> None:
        """Keep one journal for all directories, whose changes can also be carried out singly."""
        before = dict(self._names)
        change(self._names)
        changed = {name for name, _file in before.items() ^ self._names.items()}
        self._pending.append(NameChanges({name: self._names.get(name) for name in changed}))

    def _sync(self, synced: File | Path) -> None:
        if isinstance(synced, File):
            synced.sync()
        for changes in list(self._pending):
            changes.followed |= synced in changes.files.values()
            if any(Path(name).parent == synced for name in changes.files):
                changes.carry_out(self._durable)
                self._pending.remove(changes)

    def files(self, names: _Names | None = None) -> dict[str, File | None]:
        """Return the current files by path, or those that have these names; None is a directory."""
        tree = SimulatedFileTree(self._rng)
        tree._names = self._names if names is None else names
        return {str(path.relative_to(ENGINES)): tree._names.get(name) for path, name in tree.walk().items()}

    def cut(self, rng: random.Random, target: Path) -> str:
        """Write what a power cut may leave now to a new directory; return a description of the choices."""
        manner, count = rng.choice(("nothing", "all", "in order", "any", "any")), len(self._pending)
        names = dict(self._durable)
        for changes in self._pending[: {"nothing": 0, "in order": rng.randint(0, count)}.get(manner, count)]:
            if manner != "any" or changes.followed or rng.random() < 0.5:
                changes.carry_out(names)
        unit = rng.choice((1, PAGE // SECTOR))
        target.mkdir()
        for path, file in self.files(names).items():
            if file is None:
                (target / path).mkdir()
            else:
                (target / path).write_bytes(file.left(unit, rng))
        return f"names: {manner}, unit: {unit}"


def on_disk(path: Path) -> dict[str, bytes | None]:
    """Return the contents of the actual files by path; None is a directory."""
    return {
        str(each.relative_to(path)): None if each.is_dir() else each.read_bytes() for each in path.rglob("*")
    }
