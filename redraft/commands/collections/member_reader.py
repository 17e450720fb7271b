"""Reads a point-in-time view of a collection in slices, while other commands write to it.

The reader observes every write and saves the overwritten values, so it needs no copy of the collection and
writes do not restart it.  The read fails with `MembersGoneError` only if the key is deleted, renamed or
replaced, or if a large write has discarded its old values (`Keyspace.commit_members`).
"""

from __future__ import annotations

from collections import abc
from functools import partial
from itertools import repeat
from types import TracebackType
from typing import Self

from sortedcontainers import SortedDict

from redraft.accel.scan import key_slot
from redraft.base.limits import SLICE_BYTES, SLICE_MEMBERS
from redraft.commands.collections.collection import Collection
from redraft.commands.context import Context
from redraft.storage.engine.interface import Bounds
from redraft.storage.engine.value_record import collection_id
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.keyspace.observers import Journal

Rows = tuple[list[bytes], list[bytes]]
"""Parallel lists of member names, in order, and their values."""


class MembersGoneError(Exception):
    """The data disappeared during a sliced read, so the command must be restarted."""


class SlicedReader:
    """The base class of readers that observe writes to `slots` for the duration of a `with` block."""

    __slots__ = ("_emptied", "_keyspace", "_owned", "slots")

    def __init__(self, keyspace: Keyspace, slots: abc.Collection[int]) -> None:
        self._keyspace = keyspace
        self._owned, self._emptied = keyspace.slots, keyspace.emptied
        self.slots = slots

    def __enter__(self) -> Self:
        self._keyspace.readers.append(self)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._keyspace.readers.remove(self)

    def on_write(self, journal: Journal) -> None:
        """Save the old values that a command has overwritten, as recorded in its journal."""
        raise NotImplementedError

    def _check_slots(self) -> None:
        """Raise MembersGoneError if slots have been flushed or have changed owner since the read began."""
        keyspace = self._keyspace
        if keyspace.emptied != self._emptied or (
            keyspace.slots is not self._owned and keyspace.slots != self._owned
        ):
            raise MembersGoneError
        self._owned = keyspace.slots


class MemberReader(SlicedReader):
    """A sliced reader for a range of one collection's members."""

    __slots__ = ("_key", "_members", "_old", "_rest", "_reverse", "_with_values", "slot")

    def __init__(
        self,
        ctx: Context,
        key: bytes,
        collection: Collection,
        bounds: Bounds = (b"", None),
        *,
        reverse: bool = False,
        with_values: bool = True,
    ) -> None:
        self.slot = key_slot(key)  # In later slices, `ctx.slot` belongs to another command.
        super().__init__(ctx.keyspace, (self.slot,))
        self._key = key
        self._members = collection.members
        self._rest: Bounds | None = bounds
        self._reverse = reverse
        self._with_values = with_values
        self._old: SortedDict[bytes, bytes | None] | None = None
        """The original value of each member written since the read began, or None if the member is new."""

    def on_write(self, journal: Journal) -> None:
        for target, name, old in journal:
            if type(target) is int or target.id != self._members.id or target.slot != self.slot:
                continue
            if self._old is None:
                self._old = SortedDict()
            keep = self._old.setdefault
            if type(name) is list:
                for each, value in zip(name, old if old is not None else repeat(None), strict=False):
                    keep(each, value)
            else:
                keep(name, old)

    @property
    def finished(self) -> bool:
        return self._rest is None

    def skip(self, count: int) -> int:
        """Skip up to `count` members; return how many are left to be skipped."""
        if self._rest is None:
            return 0
        if self._old or not self._members.has_ranks():
            return count - len(self.read(count)[0])
        (low, high), reverse = self._rest, self._reverse
        following = self._members.names(low, high, offset=count, limit=1, reverse=reverse)
        self._rest = self._from(following[0], self._rest) if following else None
        return 0

    def read(self, limit: int = SLICE_MEMBERS) -> Rows:
        """Return up to `limit` more members.  The result may be empty before the end.

        Raises MembersGoneError.
        """
        return self._keyspace.engine.read_slice(partial(self._read, limit)) or ([], [])

    def _read(self, limit: int) -> Rows:
        bounds = self._rest
        assert bounds is not None
        self._check()
        names, values, self._rest = self._members.slice(
            bounds,
            min(limit, SLICE_MEMBERS),
            SLICE_BYTES,
            reverse=self._reverse,
            with_values=self._with_values,
        )
        return self._restore(self._old, names, values, bounds, limit) if self._old else (names, values)

    def contains(self, names: list[bytes]) -> list[bool]:
        """Return whether each member existed when the read began.  Raises MembersGoneError."""
        return [value is not None for value in self.values(names)]

    def values(self, names: list[bytes]) -> list[bytes | None]:
        """Return the values that members had when the read began.  Raises MembersGoneError."""
        self._check()
        values = self._members.get_many(names)
        if self._old:
            values = [self._old.get(name, value) for name, value in zip(names, values, strict=True)]
        return values

    def _check(self) -> None:
        record = self._keyspace.engine.get(self.slot, self._key)
        if record is None or collection_id(record) != self._members.id:
            raise MembersGoneError
        if self._keyspace.emptied != self._emptied:
            raise MembersGoneError

    def _restore(
        self,
        before: SortedDict[bytes, bytes | None],
        names: list[bytes],
        values: list[bytes],
        bounds: Bounds,
        limit: int,
    ) -> Rows:
        """Return a slice of members with all writes since the start of the read reverted."""
        low, high = bounds
        if self._rest is not None:
            low, high = (self._rest[1] or b"", high) if self._reverse else (low, self._rest[0])
        written = list(before.irange(low, high, inclusive=(True, False)))
        if not written:
            return names, values
        rows = dict(zip(names, values if self._with_values else repeat(b""), strict=False))
        for name in written:
            old = before[name]
            if old is None:
                rows.pop(name, None)
            else:
                rows[name] = old
        names = sorted(rows, reverse=self._reverse)
        if len(names) > limit:
            self._rest = self._from(names[limit], bounds)
            del names[limit:]
        return names, [rows[name] for name in names] if self._with_values else []

    def _from(self, name: bytes, bounds: Bounds) -> Bounds:
        """Narrow the bounds so that the read resumes at `name`."""
        low, high = bounds
        return (low, name + b"\0") if self._reverse else (name, high)
