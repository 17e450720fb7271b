"""The engine `btree`: LMDB, a copy-on-write B+ tree.  A crash leaves the old tree or the new one.

LMDB does not check what it reads, so every value has a checksum of its key and itself.  LMDB's keys are short
(511 bytes).  A longer key is stored as its first bytes and a digest, and the whole key precedes the value;
keys with the same first bytes are sorted when they are read.  A read also checks the rows beside a missing
key and beyond both ends of a range (`_Checks`).  Only `check_rows` notices a page that has dropped rows.

    value         = crc u32 (of key and value), value
    of a long key = crc u32 (of key and the rest), key length u32, key, value

LMDB maps the whole tree, and a tree can't outgrow its map.  Address space is scarce on small machines and
with many groups, so the map grows with the tree: between writes, while there are no views
(`BTreeStore.recover`).

A write copies each page that it changes into memory.  LMDB keeps those copies in a *pool* for later writes,
and frees them only when the tree is closed.
"""

from __future__ import annotations

import errno
import shutil
import struct
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, suppress
from functools import partial
from hashlib import blake2b
from itertools import islice
from pathlib import Path
from typing import Any, BinaryIO, Final, NamedTuple
from zlib import crc32

import lmdb

from redraft.base.copy_on_write import overwrite_files_in_place
from redraft.base.errors import StorageFailedError
from redraft.base.files import NO_SPACE, fsync_path
from redraft.base.read_gate import ReadGate
from redraft.storage.stores.btree_end import check_end, forget_end, record_end
from redraft.storage.stores.disk_store import (
    KeyRange,
    Page,
    PageRequest,
    StoreCorruptionError,
    Usage,
    Write,
    allocate_file,
    lacks_space,
    new_directory,
    note_damage,
    os_error_of,
    read_failure,
    take_pages,
)

PLAIN_BYTES_MAX: Final = 480
"""The length of the longest key that LMDB stores verbatim.  Longer keys are shortened with a digest."""
_DIGEST_BYTES: Final = 16
_UNUSED_KEY: Final = bytes(PLAIN_BYTES_MAX + 1)
"""No row is stored under a key of this length."""
_CRC: Final = struct.Struct(">I")
_LENGTH: Final = struct.Struct(">I")
MAP_BYTES_MIN: Final = 64 << 20
"""The minimum size of LMDB's memory map."""
MAP_FACTOR: Final = 8
"""The size of a new memory map, as a multiple of the tree's size.

A single write may copy every page.  While a view is open, no page is reused and the map cannot grow.
"""
READERS_MAX: Final = 64
"""The limit on concurrent LMDB read transactions, shared by the main thread, views and prefetching."""
DELETED_KEYS_MAX: Final = 20_000
"""The maximum number of keys that one `delete_ranges` call deletes."""
LARGE_ROW_BYTES: Final = 16 << 10
LARGE_ROWS_MAX: Final = 4096
"""The number of large rows for which a store remembers that it has verified their keys."""

DATA: Final = "data.mdb"
NEW: Final = "new.mdb"
"""The file name of a new tree until it is durable, or of a compacted copy until it is used."""
LOCK: Final = "lock.mdb"
LOCK_BYTES: Final = 128 + 64 * READERS_MAX
"""The size of LMDB's lock file, which holds a header and one cache line per reader."""
SPARE_BYTES: Final = 16 << 20
"""The disk space that must remain free after writing a compacted copy of the tree."""
UNSYNCED: Final = "unsynced"
"""The name of the marker file that exists while a tree is bulk-loaded without syncs."""
GAPS: Final = "gaps"
"""The file that holds `_Pages.gaps` in decimal digits.  It is only a hint, so it is never synced."""
COPIED_FACTOR: Final = 40
"""The most pages that a write copies, as a multiple of the memtable's size: one for each short row."""
POOLED_BYTES_MAX: Final = 512 << 20
"""LMDB writes some of its copies out early once they take this much memory."""
WORKING_BYTES_MAX: Final = 256 << 20
"""The space for the pages that two small writes copy.  Only a third write can reuse those of the first."""


class _Pages(NamedTuple):
    """The rows of a tree, and the bytes of its pages."""

    rows: int
    inner: int
    """The leaves and branches."""
    overflow: int
    free: int
    gaps: int
    """The part of the leaves that deleted rows have left.  LMDB merges only leaves that are nearly empty."""


class BTreeStore:
    """Implements `redraft.storage.stores.disk_store.DiskStore`."""

    __slots__ = (
        "_checks", "_env", "_gate", "_has_aged", "_is_full", "_pages", "_path", "_pooled_bytes", "_read",
        "_synced",
    )  # fmt: skip

    needs_refresh = True
    tells_waits = False
    copies_by_links = False
    wants_heads = False
    file_format = ""

    def __init__(self, path: Path) -> None:
        """Open the tree in a directory, or create it; raises StoreCorruptionError and OSError."""
        path.mkdir(parents=True, exist_ok=True)
        self._path = path
        self._checks = _Checks(path)
        self._synced = True
        self._is_full = False
        """Whether the last write failed because the memory map was too small."""
        self._has_aged = False
        """Whether `_age_free_pages` has committed since the last `recover`."""
        # With copy-on-write, free pages would be no room, and the mapped lock file would cause a SIGBUS.
        if overwrite_files_in_place(path):
            (path / LOCK).unlink(missing_ok=True)
        if (path / UNSYNCED).exists() or not (path / DATA).exists():
            self._create()
        self.discard_copy()
        # LMDB would map a sparse file and write to it: on a full disk that is SIGBUS.
        allocate_file(self._path / LOCK, LOCK_BYTES)
        self._open()
        try:
            check_end(path / DATA, self._version())
        except BaseException:
            self.close()
            raise
        self._pages = self._count_pages()
        with suppress(OSError, ValueError):
            gaps = int((path / GAPS).read_bytes())
            self._pages = self._pages._replace(gaps=max(0, min(gaps, self._pages.inner)))

    def _create(self) -> None:
        """Create an empty tree, replacing any tree whose bulk load was interrupted.

        LMDB does not sync a new tree, so the tree gets its name once it is durable.
        """
        new = self._path / NEW
        new.unlink(missing_ok=True)
        with _errors(self._path):
            lmdb.open(str(new), subdir=False, lock=False, map_size=MAP_BYTES_MIN).close()
        fsync_path(new)
        new.rename(self._path / DATA)
        fsync_path(self._path)
        if (self._path / UNSYNCED).exists():
            (self._path / UNSYNCED).unlink()
            fsync_path(self._path)

    def _open(self, room_bytes: int = 0) -> None:
        """Open the tree with a map that fits `room_bytes` more, plus headroom if address space allows."""
        least = (self._path / DATA).stat().st_size + room_bytes
        map_bytes = max(MAP_BYTES_MIN, MAP_FACTOR * least)
        with _errors(self._path):
            while True:
                try:
                    self._env = lmdb.open(
                        str(self._path),
                        map_size=map_bytes,
                        meminit=False,
                        readahead=False,
                        max_readers=READERS_MAX,
                        sync=self._synced,
                    )
                    break
                except lmdb.MemoryError:
                    if map_bytes <= least:
                        raise
                    map_bytes = max(map_bytes // 2, least)
            self._read = self._env.begin()
        self._is_full = False
        self._pooled_bytes = 0
        self._gate = ReadGate()

    def _is_tight(self, room_bytes: int) -> bool:
        """Return whether the memory map may be too small for a write of `room_bytes`."""
        return self._is_full or self._env.info()["map_size"] < MAP_FACTOR // 2 * (
            self.file_bytes + room_bytes
        )

    def get(self, key: bytes) -> bytes | None:
        try:
            return _get(self._read, self._checks, key)
        except lmdb.Error as error:
            known = _translated(error, self._path)
            raise (read_failure(self._path, known) if isinstance(known, OSError) else known) from error

    def range(self, low: bytes, high: bytes, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        try:
            yield from _range(self._read, self._checks, low, high, reverse=reverse)
        except OSError as error:
            raise read_failure(self._path, error) from error

    def get_many(self, keys: list[bytes], *, wait: bool = True) -> list[bytes | None]:  # noqa: ARG002
        """Read keys from any thread.  py-lmdb faults in a value's pages without holding the GIL."""
        with self._gate, _errors(self._path), self._env.begin() as txn:
            return [_get(txn, self._checks, key) for key in keys]

    def read_pages(self, requests: Sequence[PageRequest], *, wait: bool = True) -> list[Page]:  # noqa: ARG002
        with self._gate, _errors(self._path), self._env.begin() as txn:
            return take_pages(partial(_range, txn, self._checks), requests)

    def write(self, batch: Iterable[Write]) -> None:
        forget_end(self._path / DATA)
        if self._synced:  # This also covers a `switch_to_copy`, which an earlier process may have run.
            try:
                fsync_path(self._path)
            except OSError as error:
                if error.filename is not None:  # The directory could not be opened, so no sync has failed.
                    raise
                # A second sync could succeed without writing anything.
                raise StorageFailedError(f"{self._path} can't be synced: {error}; this node stops") from error
        try:
            with _errors(self._path), self._env.begin(write=True) as txn:
                rows = _write(txn, batch)
        except OSError as error:
            self._is_full = isinstance(error.__cause__, lmdb.MapFullError)
            # LMDB reports a short write, which is how a disk fills up, as an I/O error.
            is_short = error.errno == errno.EIO and lacks_space(self._path, SPARE_BYTES)
            if is_short or error.errno in NO_SPACE:
                self._age_free_pages()
            if is_short:
                raise OSError(errno.ENOSPC, "No space left on device", error.filename) from error
            raise
        self._record_end()
        copied = min(rows * self._env.stat()["psize"], self._pages.inner, POOLED_BYTES_MAX)
        self._pooled_bytes = max(self._pooled_bytes, copied)

    def _age_free_pages(self) -> None:
        """Commit a transaction that changes no row, and give back the space that a failed write has taken.

        LMDB reuses a page only from the second commit after the one that freed it, and only once all readers
        have seen the first.  So however much the last commit has freed, a retry alone would fail forever.
        """
        if self._has_aged or not self._synced:
            return
        with suppress(lmdb.Error, OSError):
            with self._env.begin(write=True) as txn:
                txn.put(_UNUSED_KEY, b"")
                txn.delete(_UNUSED_KEY)
            self._has_aged = True
            with (self._path / DATA).open("r+b") as file:
                file.truncate(min(self.file_bytes, (self._path / DATA).stat().st_size))
            self._record_end()

    def _version(self) -> int:
        """Return a hash of the newest transaction.  Its id alone won't do, since a copy counts from 1."""
        info = self._env.info()
        return crc32(b"%d %d %d" % (info["last_txnid"], info["last_pgno"], self._env.stat()["entries"]))

    def _record_end(self) -> None:
        """Record the end of the file and the gaps in its leaves, after the tree has changed."""
        old, new = self._pages, self._count_pages()
        # New rows fill the gaps.  A new leaf shows that they did not fit, and a freed one is no longer a gap.
        gaps = old.gaps + old.inner * (old.rows - new.rows) // max(old.rows, 1) - abs(new.inner - old.inner)
        self._pages = new._replace(gaps=max(0, min(gaps, new.inner)))
        if self._synced:
            record_end(self._path / DATA, self._version())
            if self._pages.gaps != old.gaps:
                with suppress(OSError):
                    allocate_file(self._path / GAPS, 1)
                    with (self._path / GAPS).open("r+b") as file:  # Writing in place needs no free space.
                        file.write(b"%020d" % self._pages.gaps)

    def _count_pages(self) -> _Pages:
        with _errors(self._path):
            stat = self._env.stat()
        inner = (stat["branch_pages"] + stat["leaf_pages"]) * stat["psize"]
        overflow = stat["overflow_pages"] * stat["psize"]
        return _Pages(stat["entries"], inner, overflow, self.file_bytes - inner - overflow, 0)

    def usage(self, dirty_bytes: int) -> Usage:
        """Count the free pages toward those that writes copy, and only the rest as reusable."""
        _rows, inner, overflow, free, gaps = self._pages
        copied = min(inner, COPIED_FACTOR * dirty_bytes)
        working = max(min(2 * inner, WORKING_BYTES_MAX), copied)
        return Usage(
            live_bytes=inner + overflow - gaps,
            working_bytes=max(working - free, 0),
            reusable_bytes=max(free - working, 0),
            gap_bytes=gaps,
            copied_bytes=min(copied, POOLED_BYTES_MAX),
            pooled_bytes=self._pooled_bytes,
            keeps_working_bytes=True,
        )

    def delete_ranges(self, ranges: Sequence[KeyRange]) -> int:
        """Delete a bounded number of keys one by one, because LMDB has no range deletion."""
        keys: list[bytes] = []
        done = 0
        with closing(self.view()) as view:
            for low, high in ranges[:DELETED_KEYS_MAX]:
                keys += (key for key, _ in islice(view.range(low, high), DELETED_KEYS_MAX - len(keys)))
                if len(keys) == DELETED_KEYS_MAX:
                    break
                done += 1
        self.write((key, None) for key in keys)
        return done

    def check_files(self) -> None:
        (self._path / DATA).stat()

    def reclaim(self, *, anew: bool, only: Sequence[KeyRange] = ()) -> bool:  # noqa: ARG002
        """Do nothing: LMDB reuses free pages, and only `write_copy` shrinks its file."""
        return True

    def copy_to(self, path: Path) -> None:
        """Copy all pages in use.  Hard links would not work, because LMDB changes its file in place."""
        with new_directory(path) as unfinished:
            unfinished.mkdir()
            self._copy_pages(unfinished / DATA)

    def recover(self, room_bytes: int = 0, *, frees_pool: bool = False) -> None:
        """Reopen the tree if its map is too small, or if a failed root write has disabled LMDB."""
        try:
            self._env.begin().abort()
            reopen = frees_pool or self._is_tight(room_bytes)
        except lmdb.PanicError:
            reopen = True
        if reopen and (self._path / DATA).exists():  # Closing a deleted tree would lose it.
            self.close()
            try:
                self._open(room_bytes)
            except OSError as error:
                raise self._unusable(error) from error
        elif self._has_aged and not reopen:
            self.refresh()
        self._has_aged = False

    def _unusable(self, error: OSError) -> StorageFailedError:
        return StorageFailedError(f"{self._path} can't be reopened: {error}; this node stops")

    @property
    def file_bytes(self) -> int:
        """The size of the tree, with its free pages."""
        return (self._env.info()["last_pgno"] + 1) * self._env.stat()["psize"]

    @property
    def copy_bytes(self) -> int:
        """The free space that a copy needs, with some to spare for other writes."""
        size = self._pages.inner + self._pages.overflow
        return size + min(size // 8, SPARE_BYTES)

    def write_copy(self) -> None:
        """Write a durable copy without free pages.  Runs in a worker; raises OSError."""
        self.check_rows()
        self._copy_pages(self._path / NEW)

    def _copy_pages(self, target: Path) -> None:
        if shutil.disk_usage(self._path).free < (needed := self.copy_bytes):
            raise OSError(errno.ENOSPC, f"its copy needs {needed / 1e6:.1f} MB of free space")
        with target.open("wb") as file, _errors(self._path):
            shutil.copymode(self._path / DATA, target)
            self._env.copyfd(file.fileno(), compact=True)
        fsync_path(target)

    @property
    def leaf_bytes(self) -> int:
        """The size of the pages that `check_rows` reads."""
        pages = self._env.stat()
        return pages["leaf_pages"] * pages["psize"]

    def check_rows(self) -> None:
        """Verify the order of all keys, and their number in the tree's root.  No write may run meanwhile."""
        found, last = 0, b""
        with self._gate, _errors(self._path), self._env.begin() as txn:
            expected = txn.stat(self._env.open_db(txn=txn))["entries"]
            for stored in txn.cursor().iternext(values=False):
                if stored <= last:
                    raise self._checks.disorder(stored)
                found, last = found + 1, stored
        if found != expected:
            raise self.damaged(f"{DATA} has {found} rows instead of {expected}")

    def switch_to_copy(self) -> BinaryIO:
        """Replace the tree with its compacted copy.  A crash leaves one of the two intact.

        There must be no open views, and no writes since the copy began.  Returns the old file for a worker to
        close, because freeing it is slow.  Raises OSError if nothing has changed, and StorageFailedError
        otherwise.
        """
        old = (self._path / DATA).open("rb")
        self.close()
        try:
            forget_end(self._path / DATA)
            (self._path / NEW).replace(self._path / DATA)  # Both have the same keys until the next write.
            self._open()
            self._record_end()
        except OSError as error:
            old.close()
            raise self._unusable(error) from error
        return old

    def discard_copy(self) -> None:
        """Remove any compacted copy of the tree that was not put to use."""
        (self._path / NEW).unlink(missing_ok=True)

    def bulk_load(self, batch: Iterable[Write]) -> None:
        """Write without syncing, under a marker file that gets the tree discarded after a crash."""
        if self._synced:
            self.close()
            (self._path / UNSYNCED).touch()
            fsync_path(self._path)
            self._synced = False
            self._open()
        writes = list(batch)
        room_bytes = sum(len(key) + len(value or b"") for key, value in writes)
        if self._is_tight(room_bytes):
            self.close()
            self._open(room_bytes)
        self.write(writes)

    def finish_bulk_load(self) -> None:
        if not self._synced:
            with _errors(self._path):
                self._env.sync(True)
            (self._path / UNSYNCED).unlink()
            fsync_path(self._path)
            self.close()
            self._synced = True
            self._open()
            self._record_end()

    def refresh(self) -> None:
        self._read.abort()
        with _errors(self._path):
            self._read = self._env.begin()

    def damaged(self, why: str) -> StoreCorruptionError:
        return note_damage(self._path, why)

    def view(self) -> BTreeView:
        with _errors(self._path):
            return BTreeView(self._env.begin(), self._checks)

    def close(self) -> None:
        self._gate.close()
        self._read.abort()
        self._env.close()


class _Checks:
    """Verifies the rows that a read finds, and that a read has missed none.  Raises StoreCorruptionError."""

    __slots__ = ("_intact", "path")

    def __init__(self, path: Path) -> None:
        self.path = path
        self._intact: set[bytes] = set()
        """The keys of large rows that were verified as neighbors, so that small reads stay cheap."""

    def row(self, key: bytes, with_crc: bytes) -> tuple[bytes, bytes]:
        """Verify a stored row and return its full key and value."""
        rest = with_crc[_CRC.size :]
        if len(key) > PLAIN_BYTES_MAX:
            (length,) = _LENGTH.unpack_from(rest) if len(rest) >= _LENGTH.size else (0,)
            key, rest = rest[_LENGTH.size : _LENGTH.size + length], rest[_LENGTH.size + length :]
        if len(with_crc) < _CRC.size or crc32(rest, crc32(key)) != _CRC.unpack_from(with_crc)[0]:
            raise note_damage(self.path, f"wrong checksum of key {key[:40]!r} in {DATA}")
        return key, rest

    def neighbor(self, cursor: Any, stored: bytes) -> None:
        """Verify that the row at a cursor, which a read passes over, was written with this key."""
        if stored in self._intact:
            return
        key, value = self.row(stored, cursor.value())
        if len(stored) > PLAIN_BYTES_MAX and _stored_key(key) != stored:
            raise note_damage(self.path, f"wrong digest of key {key[:40]!r} in {DATA}")
        if len(value) > LARGE_ROW_BYTES:
            if len(self._intact) >= LARGE_ROWS_MAX:
                self._intact.clear()
            self._intact.add(stored)

    def miss(self, txn: Any, sought: bytes) -> None:
        """Verify that a key is absent.

        A damaged key or pointer misleads a binary search to a place beside it.  The two keys on each side
        are then out of order, unless one of them is the sought key with a few wrong bytes.
        """
        before, after = _cursors_around(txn, sought)
        if before is not None:
            self._beside(before, sought, forward=False)
        if after is not None:
            self._beside(after, sought, forward=True)

    def _beside(self, cursor: Any, sought: bytes, *, forward: bool) -> None:
        if _resemble(stored := cursor.key(), sought):
            self.neighbor(cursor, stored)
        if not self.step(cursor, stored, forward=forward):  # Any key is in order at an end of the tree.
            cursor.last() if forward else cursor.first()
            self.neighbor(cursor, stored)
        if stored <= sought if forward else stored >= sought:
            raise self.disorder(stored)

    def step(self, cursor: Any, stored: bytes, *, forward: bool) -> bool:
        """Move a cursor from the key `stored` to the next, verify their order, and return if there is one."""
        if not (cursor.next() if forward else cursor.prev()):
            return False
        if cursor.key() <= stored if forward else cursor.key() >= stored:
            raise self.disorder(stored)
        return True

    def bound(self, cursor: Any, *, forward: bool) -> None:
        """Verify the row at a cursor, which is the first beyond a range in one direction."""
        self.neighbor(cursor, stored := cursor.key())
        self.step(cursor, stored, forward=forward)

    def disorder(self, stored: bytes) -> StoreCorruptionError:
        return note_damage(self.path, f"key {stored[:40]!r} is out of order in {DATA}")


def _resemble(one: bytes, other: bytes) -> bool:
    """Return whether a wrong length, or up to four adjacent wrong bytes, can turn one key into the other."""
    if len(one) != len(other):
        return one.startswith(other) or other.startswith(one)
    bits = int.from_bytes(one) ^ int.from_bytes(other)
    return bits >> 32 < bits & -bits


class BTreeView:
    """Implements `redraft.storage.stores.disk_store.StoreView` with a read transaction."""

    __slots__ = ("_checks", "_txn")

    def __init__(self, txn: Any, checks: _Checks) -> None:
        self._txn = txn
        self._checks = checks

    def range(self, low: bytes, high: bytes, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        return _range(self._txn, self._checks, low, high, reverse=reverse)

    def damaged(self, why: str) -> StoreCorruptionError:
        return note_damage(self._checks.path, why)

    def close(self) -> None:
        self._txn.abort()


def _stored_key(key: bytes) -> bytes:
    return key[:PLAIN_BYTES_MAX] + b"\xff" + blake2b(key, digest_size=_DIGEST_BYTES).digest()


def _write(txn: Any, batch: Iterable[Write]) -> int:
    """Write a batch, and return its number of rows."""
    put, delete, rows = txn.put, txn.delete, 0
    for key, value in batch:
        rows += 1
        long = len(key) > PLAIN_BYTES_MAX
        stored = _stored_key(key) if long else key
        if value is None:
            delete(stored)
        else:
            crc = _CRC.pack(crc32(value, crc32(key)))
            put(stored, crc + _LENGTH.pack(len(key)) + key + value if long else crc + value)
    return rows


def _get(txn: Any, checks: _Checks, key: bytes) -> bytes | None:
    stored = key if len(key) <= PLAIN_BYTES_MAX else _stored_key(key)
    if (with_crc := txn.get(stored)) is not None:
        return checks.row(key, with_crc)[1]
    checks.miss(txn, stored)
    return None


def _range(
    txn: Any, checks: _Checks, low: bytes, high: bytes, *, reverse: bool
) -> Iterator[tuple[bytes, bytes]]:
    """Yield the keys in [low, high); long keys with the same first bytes are sorted here."""
    first = low[:PLAIN_BYTES_MAX]
    end = high if len(high) <= PLAIN_BYTES_MAX else high[:PLAIN_BYTES_MAX] + b"\xff" * (_DIGEST_BYTES + 2)
    alike: list[tuple[bytes, bytes]] = []  # This collects long keys with a common prefix.
    with _errors(checks.path):
        if (cursor := _first_row(txn, checks, end if reverse else first, reverse=reverse)) is None:
            return
        last = end if reverse else b""
        for stored, with_crc in cursor.iterprev() if reverse else cursor.iternext():
            if stored >= last if reverse else stored <= last:
                raise checks.disorder(stored)
            if stored < first if reverse else stored >= end:
                checks.bound(cursor, forward=not reverse)
                break
            row, is_long = checks.row(stored, with_crc), len(stored) > PLAIN_BYTES_MAX
            if alike and not (is_long and stored[:PLAIN_BYTES_MAX] == last[:PLAIN_BYTES_MAX]):
                yield from sorted(alike, reverse=reverse)
                alike = []
            last = stored
            if is_long:
                alike += [row] if low <= row[0] < high else []
            elif stored >= low:
                yield row
    yield from sorted(alike, reverse=reverse)


def _first_row(txn: Any, checks: _Checks, start: bytes, *, reverse: bool) -> Any:
    """Return a cursor at the first key from `start` on, or at the last before it, or None if there is none.

    The row on the other side of `start` is verified, because a wrong key may have moved it there.
    """
    before, after = _cursors_around(txn, start)
    if (after is not None and after.key() < start) or (before is not None and before.key() >= start):
        raise checks.disorder(start)
    inside, outside = (before, after) if reverse else (after, before)
    if outside is not None:
        checks.bound(outside, forward=reverse)
    return inside


def _cursors_around(txn: Any, key: bytes) -> tuple[Any, Any]:
    """Return cursors at the last row before a key and at the next row, each None if there is no such row.

    Both are new, because a used cursor may search by another path than `get` does.
    """
    before, after = txn.cursor(), txn.cursor()
    has_before = before.prev() if before.set_range(key) else before.last()
    return before if has_before else None, after if after.set_range(key) else None


class _errors:  # noqa: N801 - reads like a keyword
    """Translates LMDB's exceptions to those of the store interface."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def __enter__(self) -> None:
        pass

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        if isinstance(error, lmdb.Error):
            raise _translated(error, self._path) from error


def _translated(error: lmdb.Error, path: Path) -> Exception:
    if isinstance(
        error,
        lmdb.CorruptedError
        | lmdb.CursorFullError
        | lmdb.InvalidError
        | lmdb.PageNotFoundError
        | lmdb.VersionMismatchError,
    ):
        return note_damage(path, str(error))
    if isinstance(error, lmdb.MapFullError):
        return OSError(errno.ENOMEM, str(error), str(path))
    return os_error_of(str(error), path)
