"""A key's JSON document, opened for one command to read and change.

A small document is stored as text in the key's record, and a large one as a collection of pieces (see
`pieces`).  Handlers see no difference: they read values, and change them by location.  All writes go through
the keyspace's journal, so a command that fails or exceeds a limit changes nothing.  Writes preserve the key's
expiry time.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Sequence
from struct import Struct
from typing import Final, Self, TypeVar, cast

from redraft.base.apply_format import (
    JSON_BYTES_MAX,
    JSON_BYTES_PER_STEP,
    JSON_CHANGE_STEPS,
    JSON_DEPTH_MAX,
    JSON_PIECES_MAX,
    JSON_VALUES_MAX,
    MEMBER_BYTES,
    Format,
)
from redraft.base.resp import CommandError
from redraft.commands.collections.collection import Collection
from redraft.commands.context import Context
from redraft.commands.errors import WRONG_TYPE
from redraft.commands.json import text
from redraft.commands.json.large_values import (
    LARGE,
    TOO_MANY_PIECES,
    LargeArray,
    appended,
    expanded,
    item_of,
    outline,
    outline_all,
    value_of,
)
from redraft.commands.json.paths.values import ARRAYS, Location, Value, Work, parsed_bytes
from redraft.commands.json.pieces import REFERENCE, Pieces, values_in, values_in_pieces
from redraft.storage.engine.value_record import (
    EXPIRING,
    body_of,
    collection_size,
    packed_header,
    with_body_of,
)

JSON: Final[Format] = ord("j")
PACKED_JSON: Final[Format] = ord("J")
_PACKED: Final = packed_header(PACKED_JSON, 1)
_COUNTS: Final = Struct(">QQ")
"""The counters in a large document's record: the last piece number used, and the number of values."""

TOO_LARGE: Final = b"ERR A JSON document is limited to %d bytes and %d values" % (
    JSON_BYTES_MAX,
    JSON_VALUES_MAX,
)
TOO_DEEP: Final = b"ERR recursion limit exceeded"

DELETED: Final = object()
"""The sentinel that a change function returns to delete a value."""
T = TypeVar("T")
Change = Callable[[Value], tuple[Value, T]]
"""A function that receives a JSON value, may mutate it, and returns the new value and a result."""


class Argument:
    """A parsed JSON argument of a command."""

    __slots__ = ("_text", "value")

    def __init__(self, word: bytes, work: Work) -> None:
        if len(word) > JSON_BYTES_MAX:
            raise CommandError(TOO_LARGE)
        work.spend(values_in(word) // 4 + len(word) // JSON_BYTES_PER_STEP)
        work.hold(parsed_bytes(word))
        self._text = word
        self.value = text.parse(word)

    def check_places(self, locations: Sequence[Location], work: Work, *, below: int = 0) -> None:
        """Raise CommandError if copying the value to these locations would exceed the depth or work limit.

        `below` is the number of extra nesting levels under each location.
        """
        if len(locations) > 1:
            work.spend(
                (len(locations) - 1) * (values_in(self._text) + 4 * len(self._text) // JSON_BYTES_PER_STEP)
            )
            work.hold((len(locations) - 1) * parsed_bytes(self._text))
        room = JSON_DEPTH_MAX - below - max(map(len, locations), default=0)
        if len(self._text) > 2 * room and text.depth_of(self._text) > room:
            raise CommandError(TOO_DEEP)


def check_lengths(words: Sequence[memoryview]) -> None:
    """Reject a JSON command with an argument that exceeds the maximum document size."""
    if any(len(word) > JSON_BYTES_MAX for word in words[2:]):
        raise CommandError(TOO_LARGE)


def outermost(locations: Iterable[Location]) -> list[Location]:
    """Return the distinct locations that are not nested inside another of the locations."""
    found: list[Location] = []
    # Locations are comparable, because siblings are either all names or all indexes.
    for location in sorted(locations):
        if not found or location[: len(found[-1])] != found[-1]:
            found.append(location)
    return found


class Document:
    """A key's JSON document.  Create instances with `find` or `new`."""

    __slots__ = (
        "_ctx",
        "_is_limited",
        "_key",
        "_record",
        "_root",
        "_values",
        "collection",
        "item",
        "pieces",
        "work",
    )

    def __init__(self, ctx: Context, key: bytes, record: bytes | None, work: Work) -> None:
        self._ctx = ctx
        self._key = key
        self._record = record
        self._root: Value = DELETED
        self._values = 0
        self._is_limited = True
        self.work = work
        self.collection: Collection | None = None
        """The collection that stores a large document's pieces, or None for a small document."""
        self.item = b""
        """The stored form of the root value: its text, or a reference to its pieces."""
        body = b"" if record is None else body_of(record)
        if not body or body[0] == PACKED_JSON:
            self.item, self.pieces = body[len(_PACKED) :], Pieces(work)
            return
        self.collection = collection = Collection.find(ctx, key, JSON)
        assert collection is not None
        last_number, self._values = _COUNTS.unpack_from(collection.extra)
        self.item = collection.extra[_COUNTS.size :]
        self.pieces = Pieces(work, collection.members, last_number)

    @classmethod
    def find(cls, ctx: Context, key: bytes, work: Work) -> Self | None:
        """Return a key's document, None if the key does not exist; raises CommandError for another type."""
        record = ctx.keyspace.find(ctx.slot_of(key), key)
        if record is None:
            return None
        if body_of(record)[0] not in {JSON, PACKED_JSON}:
            raise CommandError(WRONG_TYPE)
        return cls(ctx, key, record, work)

    @classmethod
    def new(cls, ctx: Context, key: bytes, work: Work) -> Self:
        """Return a document with no value yet.  Calling `replace` overwrites the key."""
        return cls(ctx, key, None, work)

    # ---- reading ----

    @property
    def root(self) -> Value:
        """The document's root value, which is parsed on first use."""
        if self._root is DELETED:
            self._root = value_of(self.pieces, self.item)
        return self._root

    def outline(self, value: Value) -> bytes:
        """Return a value's JSON text, or a placeholder reference if it is a large container."""
        return outline(self.pieces, value)

    def outline_all(self, values: list[Value]) -> bytes:
        """Return the text of a JSON array of values, with placeholder references for large containers."""
        return outline_all(self.pieces, values)

    def expand(self, outlined: bytes) -> bytes:
        """Replace the references in JSON text with the text of the large values that they stand for."""
        return b"".join(expanded(self.pieces, outlined)) if REFERENCE in outlined else outlined

    def memory_bytes(self, value: Value) -> int:
        """Estimate the memory used by a value in the document."""
        if value is self._root and self._record is not None:
            count, size = collection_size(self._record)
            return size + (count * MEMBER_BYTES if self.collection is not None else 0)
        return sum(map(len, expanded(self.pieces, self.outline(value))))

    # ---- writing: a command makes at most one of these calls ----

    def delete(self) -> None:
        """Delete the document's key."""
        self._ctx.keyspace.remove(self._ctx.slot_of(self._key), self._key)

    def replace(self, value: Value) -> None:
        """Replace the whole document with a value that contains no lazy containers."""
        self.collection, self.pieces = None, Pieces(self.work)
        self._save(item_of(self.pieces, value))

    def load(self, value: Value, large: Container[int]) -> None:
        """Store a restored value as a new document, trusting `payload` to have checked its size."""
        self._is_limited = False
        self._save(item_of(self.pieces, value, large))

    def change(self, locations: Sequence[Location], change: Change[T]) -> list[T]:
        """Apply `change` at each location, save the document, and return the results.

        Nested values are changed before their parents, and later array elements before earlier ones, so that
        no change invalidates a pending location.
        """
        if not locations:
            return []
        self.work.spend(JSON_CHANGE_STEPS * len(locations) + sum(map(len, locations)))
        results: dict[int, T] = {}
        root = _changed(self.root, list(enumerate(locations)), 0, change, results)
        self._root = root
        if isinstance(root, LARGE) or appended(self.pieces, self.item, root):
            self._save(self.item)
        else:
            self.replace(root)
        return [results[number] for number in range(len(locations))]

    def _save(self, item: bytes) -> None:
        ctx, key, old = self._ctx, self._key, self._record
        keyspace, slot = ctx.keyspace, ctx.slot_of(key)
        if not item.startswith(REFERENCE):
            keyspace.put(slot, key, _PACKED + item if old is None else with_body_of(old, _PACKED + item))
        elif self.collection is not None:
            self._save_collection(self.collection, item, self._values + self._write_changes(self.collection))
            # The key counts as written even if nothing changed.
            keyspace.note_members(slot, key, cast("bytes", old))
        else:
            changes = {name: piece for name, piece in self.pieces.changes().items() if piece is not None}
            values = values_in_pieces(changes.values())
            size = sum(map(len, changes)) + sum(map(len, changes.values()))
            self._check_size(len(changes), size, values)
            collection = Collection.new(ctx, key, JSON)
            collection.fill(list(changes), list(changes.values()))
            self._save_collection(collection, item, values)
            if old is not None and old[0] == EXPIRING:
                keyspace.put(slot, key, with_body_of(old, cast("bytes", keyspace.engine.get(slot, key))))

    def _write_changes(self, collection: Collection) -> int:
        """Write the document's changed pieces, and return the change in its number of JSON values."""
        changes, stored = self.pieces.changes(), self.pieces.stored
        self.work.spend(2 * len(changes))
        self.pieces.load(changes)
        new = {name: piece for name, piece in changes.items() if piece and piece != stored[name]}
        old = {name: piece for name in changes if (piece := stored[name]) and piece != changes[name]}
        added = values_in_pieces(new.values()) - values_in_pieces(old.values())
        for name in [name for name in new if name in old]:
            collection.put_known(name, new.pop(name), old.pop(name))
        collection.delete_many(list(old), list(old.values()))
        collection.put_new_many(list(new), list(new.values()))
        return added

    def _save_collection(self, collection: Collection, item: bytes, values: int) -> None:
        collection.extra = _COUNTS.pack(self.pieces.last_number, values) + item
        collection.save()
        record = self._ctx.keyspace.engine.get(self._ctx.slot_of(self._key), self._key)
        self._check_size(*collection_size(cast("bytes", record)), values)

    def _check_size(self, pieces: int, size: int, values: int) -> None:
        if self._is_limited and (size > JSON_BYTES_MAX or values > JSON_VALUES_MAX):
            raise CommandError(TOO_LARGE)
        if self._is_limited and pieces > JSON_PIECES_MAX:
            raise CommandError(TOO_MANY_PIECES)


def _changed(
    value: Value, places: list[tuple[int, Location]], depth: int, change: Change[T], results: dict[int, T]
) -> Value:
    """Apply `change` recursively and return the new value.  `places` lists (result index, location)."""
    own: list[int] = []
    below: dict[str | int, list[tuple[int, Location]]] = {}
    for place in places:
        if len(place[1]) == depth:
            own.append(place[0])
        else:
            below.setdefault(place[1][depth], []).append(place)
    for step in sorted(below, reverse=True) if isinstance(value, ARRAYS) else below:
        if (child := _changed(value[step], below[step], depth + 1, change, results)) is DELETED:
            del value[step]
        else:
            value[step] = child
    _settle(value)
    for number in own:
        value, results[number] = change(value)
        _settle(value)
    return value


def _settle(value: Value) -> None:
    if type(value) is LargeArray:
        value.settle()
