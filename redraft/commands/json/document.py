"""A key's JSON document, as one command reads and changes it.

A small document is the text in its record, a large one is a collection of pieces (`pieces`).  Commands see
neither: they get values, and change them by location.  All writes go through the keyspace's journal,
so a command that fails, also at a limit, changes nothing.  The key keeps its deadline.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Sequence
from struct import Struct
from typing import Final, Self, TypeVar, cast

from redraft.base.limits import JSON_BYTES_MAX, JSON_DEPTH_MAX, JSON_PIECES_MAX, JSON_VALUES_MAX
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
from redraft.commands.json.pieces import BYTES_PER_STEP, REFERENCE, Pieces, values_in, values_in_pieces
from redraft.storage.engine.value_record import (
    EXPIRING,
    MEMBER_BYTES,
    body_of,
    collection_size,
    packed_header,
    with_body_of,
)

JSON: Final = ord("j")
PACKED_JSON: Final = ord("J")
_PACKED: Final = packed_header(PACKED_JSON, 1)
_COUNTS: Final = Struct(">QQ")
"""What a large document's record has before its item."""

TOO_LARGE: Final = b"ERR A JSON document is limited to %d bytes and %d values" % (
    JSON_BYTES_MAX,
    JSON_VALUES_MAX,
)
TOO_DEEP: Final = b"ERR recursion limit exceeded"
_CHANGE_STEPS: Final = 6

DELETED: Final = object()
"""In place of a new value."""
T = TypeVar("T")
Change = Callable[[Value], tuple[Value, T]]
"""Takes a value, which it may change in place; returns the new value, and a result."""


class Argument:
    """JSON that a client has sent, to be put into a document."""

    __slots__ = ("_text", "value")

    def __init__(self, word: bytes, work: Work) -> None:
        if len(word) > JSON_BYTES_MAX:
            raise CommandError(TOO_LARGE)
        work.spend(values_in(word) // 4 + len(word) // BYTES_PER_STEP)
        work.hold(parsed_bytes(word))
        self._text = word
        self.value = text.parse(word)

    def check_places(self, locations: Sequence[Location], work: Work, *, below: int = 0) -> None:
        """Raise CommandError unless it fits at these locations, or so many levels below them."""
        if len(locations) > 1:
            work.spend((len(locations) - 1) * (values_in(self._text) + 4 * len(self._text) // BYTES_PER_STEP))
            work.hold((len(locations) - 1) * parsed_bytes(self._text))
        room = JSON_DEPTH_MAX - below - max(map(len, locations), default=0)
        if len(self._text) > 2 * room and text.depth_of(self._text) > room:
            raise CommandError(TOO_DEEP)


def check_lengths(words: Sequence[memoryview]) -> None:
    """Refuse a write with a text that no document can take."""
    if any(len(word) > JSON_BYTES_MAX for word in words[2:]):
        raise CommandError(TOO_LARGE)


def outermost(locations: Iterable[Location]) -> list[Location]:
    """Return each location once, without those that are inside another."""
    found: list[Location] = []
    for location in sorted(locations):  # steps in the same place are both names, or both indexes
        if not found or location[: len(found[-1])] != found[-1]:
            found.append(location)
    return found


class Document:
    """Use `find` or `new`."""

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
        """Has the pieces that are stored."""
        self.item = b""
        """That of the root."""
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
        """Return a document without a value; `replace` gives it one, in place of whatever the key has."""
        return cls(ctx, key, None, work)

    # ---- reading ----

    @property
    def root(self) -> Value:
        """The value."""
        if self._root is DELETED:
            self._root = value_of(self.pieces, self.item)
        return self._root

    def outline(self, value: Value) -> bytes:
        """Return the text of one of its values, in which a reference stands for a large one."""
        return outline(self.pieces, value)

    def outline_all(self, values: list[Value]) -> bytes:
        """Do that for an array of its values."""
        return outline_all(self.pieces, values)

    def expand(self, outlined: bytes) -> bytes:
        """Return a text with the values that its references stand for."""
        return b"".join(expanded(self.pieces, outlined)) if REFERENCE in outlined else outlined

    def memory_bytes(self, value: Value) -> int:
        """Return about how much memory one of its values takes."""
        if value is self._root and self._record is not None:
            count, size = collection_size(self._record)
            return size + (count * MEMBER_BYTES if self.collection is not None else 0)
        return sum(map(len, expanded(self.pieces, self.outline(value))))

    # ---- writing: a command calls one of these, once ----

    def delete(self) -> None:
        """Delete the key."""
        self._ctx.keyspace.remove(self._ctx.slot_of(self._key), self._key)

    def replace(self, value: Value) -> None:
        """Store a plain value as the whole document."""
        self.collection, self.pieces = None, Pieces(self.work)
        self._save(item_of(self.pieces, value))

    def load(self, value: Value, large: Container[int]) -> None:
        """Store a payload's value in a new document; `redraft.commands.json.payload` has checked its size."""
        self._is_limited = False
        self._save(item_of(self.pieces, value, large))

    def change(self, locations: Sequence[Location], change: Change[T]) -> list[T]:
        """Change the values at some locations, and save the document; return the result for each.

        Values inside another are changed before it, and later elements of an array before earlier ones.  So
        every location still means what it meant before.
        """
        if not locations:
            return []
        self.work.spend(_CHANGE_STEPS * len(locations) + sum(map(len, locations)))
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
            keyspace.note_members(slot, key, cast("bytes", old))  # it is written even if nothing differs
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
        """Write the pieces that differ; return how many values they have more."""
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
    """Return a value after the changes at and below it; each place has the number of its result."""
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
