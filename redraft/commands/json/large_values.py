"""Splits large JSON values into stored pieces, reassembles their text, and frees them.

An *item* is the stored form of a value: its text, or a reference to its pieces (see `pieces`).

A large object or array is never parsed as a whole.  `LargeObject` and `LargeArray` read only the pieces that
are accessed, and can be modified like a dict and a list.  Their small children are plain Python values that
are parsed on every access, so a modified child must be assigned back.

Each large value has exactly one reference.  Code that drops a reference must free its pieces.
"""

from __future__ import annotations

from collections.abc import Container, Iterator, Sequence
from itertools import repeat
from typing import Final

from redraft.base.apply_format import (
    JSON_BATCH_SIZE,
    JSON_BYTES_PER_STEP,
    JSON_CALL_STEPS,
    JSON_DOUBLE_STEPS,
    JSON_EXPANDED_ENTRIES,
    JSON_MEASURED_MAX,
    JSON_PIECE_BYTES,
    JSON_PIECES_MAX,
    JSON_TOGETHER_MIN,
    Format,
)
from redraft.base.resp import CommandError
from redraft.commands.json import text
from redraft.commands.json.page_tree import PageTree, leaves
from redraft.commands.json.paths.values import LazyArray, LazyObject, Value
from redraft.commands.json.pieces import ARRAY_LEAF, REFERENCE, STRING_LEAF, Pieces, name_of, values_in

TOO_MANY_PIECES: Final = (
    b"ERR A JSON document is limited to %d pieces: pages, and entries of large objects" % JSON_PIECES_MAX
)

OBJECT, ARRAY, STRING = b"o", b"a", b"s"
_POSITION: Final = b"%010x"
ITEM_AT: Final[Format] = len(_POSITION % 0)
"""The offset of the value in a stored object entry, after the entry's position."""
_SEPARATOR: Final[Format] = 1 << 64


def _reference(kind: bytes, number: int) -> bytes:
    return b"\0%b%x\0" % (kind, number)


def target_of(reference: bytes) -> tuple[bytes, int]:
    """Parse a reference to a large value into its kind and number.  The NUL delimiters are optional."""
    bare = reference.strip(REFERENCE)
    return bare[:1], int(bare[1:], 16)


# ---- reading ----


def value_of(pieces: Pieces, item: bytes) -> Value:
    """Decode a stored value.  A large object or array is returned as a lazy container."""
    if not item.startswith(REFERENCE):
        pieces.work.spend(JSON_CALL_STEPS + values_in(item) // 2 + len(item) // JSON_BYTES_PER_STEP)
        return text.read(item)
    kind, number = target_of(item)
    if kind == STRING:
        return text.read(b"".join(expanded(pieces, item)))
    return LargeObject(pieces, number) if kind == OBJECT else LargeArray(pieces, number)


def _values_of(pieces: Pieces, rows: bytes) -> list[Value]:
    """Decode a newline-separated list of stored values."""
    if REFERENCE in rows:
        return [value_of(pieces, item) for item in rows.split(b"\n")]
    values: list[Value] = value_of(pieces, b"[%b]" % rows.replace(b"\n", b","))
    return values


def part_of_item(value: Value) -> bytes:
    """Return bytes that the stored form of any equal value must contain, or b"" if none are known."""
    # The sign is dropped because 0.0 equals -0.0.
    written = b"" if type(value) in {dict, list} else text.write(value).removeprefix(b"-")
    return written if len(written) <= JSON_PIECE_BYTES else b""


def outline(pieces: Pieces, value: Value) -> bytes:
    """Return the text of a value, or its reference if it is a large object or array."""
    if isinstance(value, LARGE):
        return value.reference
    written = text.write(value)
    values = values_in(written)
    doubles = min(values, written.count(b"."))
    pieces.work.spend(
        JSON_CALL_STEPS + values // 4 + JSON_DOUBLE_STEPS * doubles + len(written) // JSON_BYTES_PER_STEP
    )
    return written


def outline_all(pieces: Pieces, values: list[Value]) -> bytes:
    """Return the text of a JSON array of values, with references in place of large containers."""
    parts = []
    for start in range(0, len(values), JSON_BATCH_SIZE):
        batch = values[start : start + JSON_BATCH_SIZE]
        if set(map(type, batch)).isdisjoint(LARGE):
            parts.append(outline(pieces, batch)[1:-1])
        else:
            parts += [outline(pieces, value) for value in batch]
    return b"[%b]" % b",".join(parts)


def expanded(pieces: Pieces, outlined: bytes) -> Iterator[bytes]:
    """Yield JSON text in small fragments, replacing each reference with the large value's text."""
    for at, part in enumerate(outlined.split(REFERENCE)):
        if not at % 2:
            yield part
            continue
        kind, number = target_of(part)
        if kind == STRING:
            yield b'"'
            yield from (rows.replace(b"\n", b"") for rows in leaves(pieces, number))
            yield b'"'
            continue
        yield b"{" if kind == OBJECT else b"["
        for count, run in enumerate(_runs(pieces, kind, number)):
            yield from expanded(pieces, b"," + run if count else run)
        yield b"}" if kind == OBJECT else b"]"


def _runs(pieces: Pieces, kind: bytes, number: int) -> Iterator[bytes]:
    """Yield the children of an object or array, several at a time and separated by commas."""
    if kind == ARRAY:
        yield from (rows.replace(b"\n", b",") for rows in leaves(pieces, number))
        return
    name_at = len(name_of(number))
    for batch in _ordered_entries(pieces, number, JSON_EXPANDED_ENTRIES):
        yield b",".join([name[name_at:] + piece[ITEM_AT:] for piece, name in batch])


def _ordered_entries(pieces: Pieces, number: int, count: int) -> Iterator[Iterator[tuple[bytes, bytes]]]:
    """Yield a large object's entries as (piece, name) in insertion order, in batches of `count`."""
    names, found = pieces.entries(number)
    order = sorted(range(len(found)), key=found.__getitem__)
    for start in range(0, len(order), count):
        batch = order[start : start + count]
        yield zip(map(found.__getitem__, batch), map(names.__getitem__, batch), strict=True)


# ---- writing ----


def measure(value: Value, large: dict[int, int]) -> int:
    """Return the length of a value's JSON text.

    For each container that must be split, `large` maps its `id` to the minimum number of pieces it needs.
    """
    if type(value) is not dict and type(value) is not list:
        return len(repr(value) if value is None or isinstance(value, int) else text.write(value))
    parts = value if isinstance(value, list) else [*value, *value.values()]
    if len(parts) >= JSON_TOGETHER_MIN and {dict, list}.isdisjoint(map(type, parts)):
        size = len(text.write(value))
    else:
        size = max(2, 1 + len(parts)) + sum(map(measure, parts, repeat(large)))
    if size > JSON_PIECE_BYTES:
        large[id(value)] = 1 if type(value) is list else 1 + len(value)
    return size


def item_of(pieces: Pieces, value: Value, large: Container[int] = ()) -> bytes:
    """Return the stored form of a value: its text, or a reference after splitting it into pieces.

    Passing the `large` set from `measure` avoids trial serialization, so the work is linear at any depth.
    """
    if id(value) in large or (type(value) in {dict, list} and 2 * len(value) > JSON_PIECE_BYTES):
        return _cut(pieces, value, large)
    return _fitting(pieces, value, text.write(value)) or _cut(pieces, value)


def _fitting(pieces: Pieces, value: Value, written: bytes) -> bytes:
    """Return a value's stored form given its text, or b"" for a container that must be split."""
    if len(written) <= JSON_PIECE_BYTES or type(value) not in {dict, list, str}:
        return written
    if type(value) is str:
        return _reference(STRING, PageTree.new(pieces, STRING_LEAF, _parts(written[1:-1])).number)
    # Charge for the discarded text.
    pieces.work.spend(values_in(written) // 8 + len(written) // (2 * JSON_BYTES_PER_STEP))
    return b""


def _cut(pieces: Pieces, value: Value, large: Container[int] = ()) -> bytes:
    """Split a large object or array into pieces, and return the reference to them."""
    if type(value) is list:
        return _reference(ARRAY, PageTree.new(pieces, ARRAY_LEAF, _items_of(pieces, value, large)).number)
    pieces.entries_left -= len(value)
    if pieces.entries_left < 0:
        raise CommandError(TOO_MANY_PIECES)
    number = pieces.new_number()
    own = name_of(number)
    names = [b"%b%b:" % (own, name) for name in _write_each(list(value))]
    items = _items_of(pieces, list(value.values()), large)
    pieces.put_entries(number, zip(names, map((_POSITION + b"%b").__mod__, enumerate(items)), strict=True))
    pieces.put(number, b"%x %x" % (len(value), len(value)))
    return _reference(OBJECT, number)


def _must_be_cut(pieces: Pieces, value: Value) -> bool:
    """Return whether a partial scan proves that a container is too large for one piece."""
    if type(value) not in {dict, list}:
        return False
    size, seen, waiting = 0, 0, [value]
    while waiting:
        seen += 1
        if (kind := type(each := waiting.pop())) is str:
            size += len(each)
        elif (kind is dict or kind is list) and (size := size + 2 * len(each)) <= JSON_PIECE_BYTES:
            waiting += each.values() if kind is dict else each
        if size > JSON_PIECE_BYTES:
            pieces.work.spend(seen // 8)
            return True
    return False


def _items_of(pieces: Pieces, values: Sequence[Value], large: Container[int] = ()) -> list[bytes]:
    if large and not {dict, list}.isdisjoint(map(type, values)):
        others = iter(_items_of(pieces, [value for value in values if id(value) not in large]))
        return [_cut(pieces, value, large) if id(value) in large else next(others) for value in values]
    if len(values) <= JSON_MEASURED_MAX:
        stores = [_cut if _must_be_cut(pieces, value) else item_of for value in values]
        if len(values) < JSON_TOGETHER_MIN or _cut in stores:
            return [store(pieces, value) for store, value in zip(stores, values, strict=True)]
    items: list[bytes] = []
    for start in range(0, len(values), JSON_BATCH_SIZE):
        batch = values[start : start + JSON_BATCH_SIZE]
        written = _write_each(batch)
        if max(map(len, written)) > JSON_PIECE_BYTES:
            written = list(map(_fitting, repeat(pieces), batch, written))
            written = [item or _cut(pieces, value) for item, value in zip(written, batch, strict=True)]
        items += written
    return items


def _write_each(values: Sequence[Value]) -> list[bytes]:
    """Return the JSON text of each value.

    It is faster to serialize one array with an out-of-range integer between the values, and split that.
    """
    if {dict, list, str}.isdisjoint(map(type, values)):  # No value contains a comma.
        return text.write(values)[1:-1].split(b",") if values else []
    separated = [_SEPARATOR] * (2 * len(values) - 1)
    separated[::2] = values
    texts = text.write(separated)[1:-1].split(b",%d," % _SEPARATOR)
    # Fall back if a string contains the separator.
    return texts if len(texts) == len(values) else list(map(text.write, values))


def _parts(characters: bytes) -> list[bytes]:
    size = JSON_PIECE_BYTES - 1
    return [characters[at : at + size] for at in range(0, len(characters), size)]


def appended(pieces: Pieces, item: bytes, value: Value) -> bool:
    """If `value` extends the large string that `item` refers to, store only the suffix and return True."""
    if type(value) is not str or not item.startswith(REFERENCE + STRING):
        return False
    old, new = b"".join(expanded(pieces, item))[:-1], text.write(value)
    if not new.startswith(old):
        return False
    tree = PageTree(pieces, STRING_LEAF, target_of(item)[1])
    tree.splice(len(tree), len(tree), _parts(new[len(old) : -1]))
    tree.settle()
    return True


def _replaced(pieces: Pieces, item: bytes, value: Value) -> bytes:
    """Return the stored form of a value that replaces `item`, freeing the old value's pieces."""
    if item.startswith(REFERENCE):
        if appended(pieces, item, value):
            return item
        _free(pieces, item)
    pieces.work.spend(JSON_CALL_STEPS)
    return item_of(pieces, value)


def _free(pieces: Pieces, items: bytes) -> None:
    """Recursively delete the pieces of all large values that are referenced in `items`."""
    for kind, number in map(target_of, items.split(REFERENCE)[1::2]):
        if kind == OBJECT:
            names, found = pieces.entries(number)
            pieces.put_entries(number, zip(names, repeat(None)))
            pieces.put(number, None)
            _free(pieces, b"".join([piece for piece in found if piece.endswith(REFERENCE)]))
        else:
            for rows in leaves(pieces, number, deletes=True):
                _free(pieces, rows)


class LargeObject(LazyObject):
    """A JSON object that stores each entry as a separate piece.

    Assigning a lazy container to an entry does nothing, because the container was modified in place.
    """

    __slots__ = ("_number", "_pieces")

    def __init__(self, pieces: Pieces, number: int) -> None:
        self._pieces = pieces
        self._number = number

    @property
    def reference(self) -> bytes:
        """The reference that represents this object in its parent."""
        return _reference(OBJECT, self._number)

    def _counts(self) -> tuple[int, int]:
        """Return the object's number of entries and the position that the next new entry will get."""
        piece = self._pieces.get(self._number)
        assert piece is not None, "an object is missing"
        size, position = piece.split()
        return int(size, 16), int(position, 16)

    def _entry(self, name: str) -> tuple[bytes, bytes | None]:
        """Return an entry's name in `Pieces`, and its stored bytes or None."""
        entry = text.write(name) + b":"
        return entry, self._pieces.get(self._number, entry)

    def __len__(self) -> int:
        return self._counts()[0]

    def __contains__(self, name: str) -> bool:
        return self._entry(name)[1] is not None

    def get(self, name: str, default: Value = None) -> Value:
        _, piece = self._entry(name)
        return default if piece is None else value_of(self._pieces, piece[ITEM_AT:])

    def __getitem__(self, name: str) -> Value:
        _, piece = self._entry(name)
        if piece is None:
            raise KeyError(name)
        return value_of(self._pieces, piece[ITEM_AT:])

    def __iter__(self) -> Iterator[str]:
        for batch in _ordered_entries(self._pieces, self._number, JSON_BATCH_SIZE):
            yield from self._names([name for _, name in batch])

    def items(self) -> Iterator[tuple[str, Value]]:
        """Yield the object's names and values in insertion order."""
        for batch in _ordered_entries(self._pieces, self._number, JSON_BATCH_SIZE):
            found, names = zip(*batch, strict=True)
            values = _values_of(self._pieces, b"\n".join([piece[ITEM_AT:] for piece in found]))
            yield from zip(self._names(names), values, strict=True)

    def _names(self, whole_names: Sequence[bytes]) -> list[str]:
        at = len(name_of(self._number))
        return _values_of(self._pieces, b"\n".join([name[at:-1] for name in whole_names]))

    def __setitem__(self, name: str, value: Value) -> None:
        if isinstance(value, LARGE):
            return
        pieces, (entry, old) = self._pieces, self._entry(name)
        if old is None:
            size, position = self._counts()
            pieces.put(self._number, b"%x %x" % (size + 1, position + 1))
            old = _POSITION % position
        pieces.put(self._number, old[:ITEM_AT] + _replaced(pieces, old[ITEM_AT:], value), entry)

    def __delitem__(self, name: str) -> None:
        pieces, (entry, old), (size, position) = self._pieces, self._entry(name), self._counts()
        if old is None:
            raise KeyError(name)
        _free(pieces, old)
        pieces.put(self._number, None, entry)
        pieces.put(self._number, b"%x %x" % (size - 1, position))


class LargeArray(LazyArray):
    """A JSON array stored in a `PageTree`.  Indexes must be in range, and `settle` must follow changes."""

    __slots__ = ("_pieces", "_tree")

    def __init__(self, pieces: Pieces, number: int) -> None:
        self._pieces = pieces
        self._tree = PageTree(pieces, ARRAY_LEAF, number)

    @property
    def reference(self) -> bytes:
        """The reference that represents this array in its parent."""
        return _reference(ARRAY, self._tree.number)

    def __len__(self) -> int:
        return len(self._tree)

    def __getitem__(self, index: int) -> Value:
        return value_of(self._pieces, self._tree[index])

    def __iter__(self) -> Iterator[Value]:
        for rows in leaves(self._pieces, self._tree.number):
            yield from _values_of(self._pieces, rows)

    def candidates(self, start: int, part: bytes) -> Iterator[tuple[int, Value]]:
        """Yield (index, element) from the pages that reach index `start` and whose text contains `part`."""
        end = 0
        for rows in leaves(self._pieces, self._tree.number):
            first, end = end, end + rows.count(b"\n") + 1
            if end > start and part in rows:
                yield from enumerate(_values_of(self._pieces, rows), first)

    def __setitem__(self, where: int | slice, value: Value) -> None:
        pieces, tree = self._pieces, self._tree
        if isinstance(where, slice):
            _free(pieces, b"".join(tree.splice(where.start, where.stop, _items_of(pieces, value))))
        elif not isinstance(value, LARGE):
            tree.splice(where, where + 1, (_replaced(pieces, tree[where], value),))

    def __delitem__(self, where: int | slice) -> None:
        self[where if isinstance(where, slice) else slice(where, where + 1)] = ()

    def settle(self) -> None:
        """Write the array's buffered changes to the document's pieces."""
        self._tree.settle()


LARGE: Final = (LargeObject, LargeArray)
