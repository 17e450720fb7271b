"""Finds, verifies and reads a chain of backups: a full backup and the incremental ones built on it.

A backup identifies its parent by the checksum of the parent's manifest, so backups can be renamed and moved.
Only the parents' snapshots are used, not their logs.  A later backup never modifies an existing file.
"""

from __future__ import annotations

import os
from collections import ChainMap
from collections.abc import Container, Iterator, Sequence
from contextlib import closing, suppress
from functools import cached_property, lru_cache
from itertools import compress, takewhile
from typing import Final, NamedTuple

from redraft.base.errors import CorruptionError, RedraftError
from redraft.base.progress import BYTES
from redraft.storage.archive.encryption import NO_KEYS, Keys
from redraft.storage.archive.frames import Kind, frames_of
from redraft.storage.archive.locations import Location, location_of
from redraft.storage.engine.interface import Chunk
from redraft.storage.snapshot.format import Decoder, Footer, Item, SnapshotCorruptionError
from redraft.tools.backup.fingerprints import FingerprintSet, fingerprints_of, split_fingerprints
from redraft.tools.backup.group_file import NO_BASE, GroupFile, rows_of, unpack_state
from redraft.tools.backup.manifest import (
    BackupError,
    Manifest,
    Parent,
    check_files,
    files_of,
    read_manifest,
    show_time,
)
from redraft.tools.backup.saved_stores import SavedStores
from redraft.tools.transfer.reporter import SILENT, Reporter
from redraft.topology.slots import SLOTS
from redraft.topology.state import TOPOLOGY_GROUP

OPEN_GROUPS_MAX: Final = 12
"""The number of group files whose frame index is cached, per backup in a chain.

Twice as many decoded frames are cached.
"""
ITEM_BYTES: Final = 100
"""The estimated memory overhead of a key or collection member, in bytes."""
EXPANSION: Final = 4
"""The assumed ratio of size in memory to size on disk, for data whose file size is all that is known."""


class Link(NamedTuple):
    """A backup in a chain of full and incremental backups."""

    directory: Location
    manifest: Manifest


class Extent(NamedTuple):
    """The key count and estimated memory use of a group in a backup.  The count ignores the group's log."""

    keys: int
    memory_bytes: int


class Chain:
    """A backup and all the parents that it builds on.  Methods raise CorruptionError and OSError."""

    def __init__(
        self,
        directory: Location,
        places: Sequence[Location] = (),
        reporter: Reporter = SILENT,
        keys: Keys = NO_KEYS,
    ) -> None:
        """Find the backup's parents, searching `places` too, and verify the checksums of all files.

        Also raises BackupError and DecryptionError.
        """
        self.directory, self.manifest = directory, read_manifest(directory)
        self.keys = keys
        self.initial_topology = self.manifest.read_topology(keys, str(directory))
        self.links = [Link(directory, self.manifest)]
        """The backups in the chain, newest first."""
        while parent := self.links[-1].manifest.parent:
            self.links.append(find_parent(self.links[-1].directory, parent, places))
        self._checksums = [files_of(*link) for link in self.links]
        with reporter.phase("checksums", None, BYTES) as meter:
            check_files(ChainMap(*reversed(self._checksums)), meter.update)
        self.stores = SavedStores(directory, self.manifest, places, keys) if self.manifest.stores else None
        """The data groups of a backup of files, which `items` and `chunks` can't read."""
        size = OPEN_GROUPS_MAX * len(self.links)
        self._rows_of = lru_cache(2 * size)(rows_of)
        self._file = lru_cache(size)(self._open)

    def files(self, group: int, kind: str, level: int = 0) -> list[Location]:
        """Return a group's files of the kind "snapshot", "headers" or "log", in order."""
        return [path for path in self._checksums[level] if path.name.startswith(f"group-{group}.{kind}")]

    def _open(self, level: int, group: int) -> GroupFile:
        return GroupFile(
            self.files(group, "snapshot", level)[0],
            self._rows_of,
            self.keys,
            *self.files(group, "headers", level),
        )

    def _lineage(self, group: int, part: int) -> Iterator[GroupFile]:
        """Yield the files that contribute to a part (a slot's keys or members), newest backup first."""
        for level in range(len(self.links)):
            yield (file := self._file(level, group))
            if (group := file.bases.get(part, NO_BASE)) == NO_BASE:
                return

    # ---- for a later backup ----

    @cached_property
    def _groups_by_part(self) -> dict[int, int]:
        """Maps each part (a slot's keys or members) to the group whose snapshot contains it.

        A slot that was migrating or being split off may be in two snapshots, and the larger copy is used.
        """
        best: dict[int, tuple[int, int]] = {}
        for group in self.manifest.indexes.keys() - {TOPOLOGY_GROUP}:
            for part, count in self._file(0, group).contents().counts.items():
                best[part] = max(best.get(part, (0, 0)), (count, group))
        return {part: group for part, (_count, group) in best.items()}

    def base_of(self, group: int, part: int) -> tuple[int, FingerprintSet]:
        """Return the group in this backup to compare a slot's data with, and the data's fingerprints.

        The topology group is compared only with itself, because its internal keys may be in any slot.
        """
        base = group if group == TOPOLOGY_GROUP else self._groups_by_part.get(part, NO_BASE)
        fingerprints = FingerprintSet()
        for file in reversed(list(self._lineage(base, part))) if base != NO_BASE else ():
            for (joined,) in file.rows(Kind.REMOVED, part):
                fingerprints.remove(split_fingerprints(joined))
            for (joined,) in file.rows(Kind.ADDED, part):
                fingerprints.add(split_fingerprints(joined))
        return base, fingerprints

    def state_of(self, group: int) -> bytes:
        links, state = list(takewhile(lambda link: group in link.manifest.indexes, self.links)), b""
        for level in reversed(range(len(links))):
            state = unpack_state(self._file(level, group).contents().state, state)
        return state

    # ---- for a restore ----

    def extent(self, group: int) -> Extent:
        """Estimate a group's size without reading its keys.  The key count is 0 for backups in format 1."""
        logged = EXPANSION * sum(path.stat().st_size for path in self.files(group, "log"))
        if self.manifest.stores:
            store = self.manifest.stores[group]
            return Extent(store.keys, EXPANSION * sum(each.size for each in store.files.values()) + logged)
        if not self.manifest.salt:
            size = max((frame.last for frame in frames_of(self.files(group, "snapshot")[0])), default=0)
            return Extent(0, EXPANSION * size + logged)
        contents = self._file(0, group).contents()
        size = contents.size + ITEM_BYTES * sum(contents.counts.values())
        return Extent(contents.keys, size + logged)

    def items(self, group: int, slots: Container[int] = range(SLOTS)) -> Iterator[Item]:
        """Yield the items of a group's snapshot, with the keys of at least the given slots."""
        if not self.manifest.salt:
            yield from _items_of_format_1(self.files(group, "snapshot")[0], self.keys)
            return
        yield from Decoder().feed(self.state_of(group))
        yield from self.chunks(group, slots)
        yield Footer(0, 0)

    def key_counts(self, group: int) -> dict[int, int]:
        """Return the number of keys in each slot of a group's snapshot, if the backup's format has them."""
        counts = self._file(0, group).contents().counts if self.manifest.salt and not self.stores else {}
        return {part // 2: count for part, count in counts.items() if not part % 2}

    def chunks(self, group: int, slots: Container[int]) -> Iterator[Chunk]:
        """Yield the keys of some slots in order, each slot's before its members.  Format 1 lacks this."""
        assert self.manifest.salt
        for part, count in sorted(self._file(0, group).contents().counts.items()):
            if part // 2 not in slots:
                continue
            found = 0
            for chunk in self._chunks(group, part, self.manifest.salt):
                found += len(chunk.keys)
                yield chunk
            if found != count:
                raise CorruptionError(
                    f"{self._file(0, group).path} and its parents have {found} keys or members "
                    f"of slot {part // 2}, instead of {count}."
                )

    def _chunks(self, group: int, part: int, salt: bytes) -> Iterator[Chunk]:
        with closing(FingerprintSet()) as removed:
            for file in self._lineage(group, part):
                for number, keys, records in file.rows(Kind.KEYS, part):
                    chunk = Chunk(part // 2, keys, records, number)
                    if removed:
                        kept = removed.lacks(fingerprints_of(chunk, salt))
                        chunk = Chunk(chunk.slot, [*compress(keys, kept)], [*compress(records, kept)], number)
                    if chunk.keys:
                        yield chunk
                for (joined,) in file.rows(Kind.REMOVED, part):
                    removed.add(split_fingerprints(joined))


def parent_of(directory: Location, earlier: Chain) -> Parent:
    """Return the parent reference to `earlier` for the manifest of a new backup in `directory`."""
    here, there = directory.resolve(), earlier.directory.resolve()
    path = os.path.relpath(str(there), str(here)) if here.root == there.root else str(there)
    return Parent(earlier.manifest.checksum, earlier.manifest.unix_ms, path)


def find_parent(directory: Location, parent: Parent, places: Sequence[Location]) -> Link:
    """Find a parent backup at its recorded path, or else under any name in `places` or beside its child."""
    is_relative = "://" not in parent.path and not parent.path.startswith("/")
    expected = (directory.resolve() / parent.path).resolve() if is_relative else location_of(parent.path)
    candidates = [expected, *places]
    for place in (*places, directory.resolve().parent):
        with suppress(OSError):
            candidates += sorted(place.iterdir(), key=str)
    why = f"{expected} does not exist."
    failure: OSError | None = None
    for candidate in candidates:
        try:
            manifest = read_manifest(candidate)
        except (RedraftError, OSError) as error:
            if isinstance(error, OSError) and candidate is expected:
                failure = error
            if isinstance(error, OSError) and candidate in (expected, *places):
                why = f"{candidate}: {error.strerror}."
            elif candidate is expected and expected.is_dir():
                why = str(error)
            continue
        if manifest.checksum == parent.checksum:
            return Link(candidate, manifest)
        if candidate is expected:
            why = f"{expected} contains a different backup, from {show_time(manifest.unix_ms)}."
    raise BackupError(
        f"The backup in {directory} has only the changes since the backup of {show_time(parent.unix_ms)}, "
        f"which was not found: {why} Put that backup next to this one, or pass its directory with --parents."
    ) from failure


def _items_of_format_1(path: Location, keys: Keys) -> Iterator[Item]:
    decoder = Decoder()
    try:
        for frame in frames_of(path, keys=keys):
            yield from decoder.feed(frame.read())
        if not decoder.ended:
            raise SnapshotCorruptionError("it ends too early")
    except SnapshotCorruptionError as error:
        raise CorruptionError(f"The snapshot in {path} is damaged: {error}.") from None
