"""Values as items (`pieces`): cuts large ones into pieces, joins their text, and frees them.

A large object or array is never parsed as a whole.  `LargeObject` and `LargeArray` stand for them: they read
only the pieces that are asked for, and can be changed like a dict and a list.  Their small children are plain
values, parsed anew for each access, so a changed child has to be assigned again.

Invariant: exactly one reference leads to each large value.  Whoever drops a reference frees its pieces.
"""

from __future__ import annotations

from collections.abc import Container, Iterator, Sequence
from itertools import repeat
from typing import Final

from redraft.base.limits import JSON_PIECES_MAX, SLICE_MEMBERS
from redraft.base.resp import CommandError
from redraft.commands.json import text
from redraft.commands.json.page_tree import PageTree, leaves
from redraft.commands.json.paths.values import LazyArray, LazyObject, Value
from redraft.commands.json.pieces import (
    ARRAY_LEAF,
    BYTES_PER_STEP,
    PIECE_BYTES,
    REFERENCE,
    STRING_LEAF,
    Pieces,
    name_of,
    values_in,
)

TOO_MANY_PIECES: Final = (
    b"ERR A JSON document is limited to %d pieces: pages, and entries of large objects" % JSON_PIECES_MAX
)

_OBJECT, _ARRAY, _STRING = b"o", b"a", b"s"
_POSITION: Final = b"%010x"
_ITEM_AT: Final = len(_POSITION % 0)
"""In the piece of an entry."""
_CALL_STEPS: Final = 6
"""To parse or write a text, however short."""
_DOUBLE_STEPS: Final = 3
"""To find the shortest digits of one."""
_BATCH: Final = 256
"""So many values are parsed or written together."""
_TOGETHER_MIN: Final = 8
_MEASURED_MAX: Final = 64
"""So few children are measured first, lest each level above a large value writes all its text in vain."""
_SEPARATOR: Final = 1 << 64


def _reference(kind: bytes, number: int) -> bytes:
    return b"\0%b%x\0" % (kind, number)


def _target(reference: bytes) -> tuple[bytes, int]:
    """Return the kind and the number of a reference, with or without its NULs."""
    bare = reference.strip(REFERENCE)
    return bare[:1], int(bare[1:], 16)


# ---- reading ----


def value_of(pieces: Pieces, item: bytes) -> Value:
    """Return the value of an item."""
    if not item.startswith(REFERENCE):
        pieces.work.spend(_CALL_STEPS + values_in(item) // 2 + len(item) // BYTES_PER_STEP)
        return text.read(item)
    kind, number = _target(item)
    if kind == _STRING:
        return text.read(b"".join(expanded(pieces, item)))
    return LargeObject(pieces, number) if kind == _OBJECT else LargeArray(pieces, number)


def _values_of(pieces: Pieces, rows: bytes) -> list[Value]:
    """Return the values of items that are separated by LF."""
    if REFERENCE in rows:
        return [value_of(pieces, item) for item in rows.split(b"\n")]
    values: list[Value] = value_of(pieces, b"[%b]" % rows.replace(b"\n", b","))
    return values


def part_of_item(value: Value) -> bytes:
    """Return what the item of every equal value has in it, if that is known."""
    written = b"" if type(value) in {dict, list} else text.write(value).removeprefix(b"-")  # 0.0 is -0.0
    return written if len(written) <= PIECE_BYTES else b""


def outline(pieces: Pieces, value: Value) -> bytes:
    """Return the text of a value, or its reference if it is a large object or array."""
    if isinstance(value, LARGE):
        return value.reference
    written = text.write(value)
    values = values_in(written)
    doubles = min(values, written.count(b"."))
    pieces.work.spend(_CALL_STEPS + values // 4 + _DOUBLE_STEPS * doubles + len(written) // BYTES_PER_STEP)
    return written


def outline_all(pieces: Pieces, values: list[Value]) -> bytes:
    """Do that for an array of values, which may be many."""
    parts = []
    for start in range(0, len(values), _BATCH):
        batch = values[start : start + _BATCH]
        if set(map(type, batch)).isdisjoint(LARGE):
            parts.append(outline(pieces, batch)[1:-1])
        else:
            parts += [outline(pieces, value) for value in batch]
    return b"[%b]" % b",".join(parts)


def expanded(pieces: Pieces, outlined: bytes) -> Iterator[bytes]:
    """Yield the parts of a text in which references stand for large values; none takes long."""
    for at, part in enumerate(outlined.split(REFERENCE)):
        if not at % 2:
            yield part
            continue
        kind, number = _target(part)
        if kind == _STRING:
            yield b'"'
            yield from (rows.replace(b"\n", b"") for rows in leaves(pieces, number))
            yield b'"'
            continue
        yield b"{" if kind == _OBJECT else b"["
        for count, run in enumerate(_runs(pieces, kind, number)):
            yield from expanded(pieces, b"," + run if count else run)
        yield b"}" if kind == _OBJECT else b"]"


def _runs(pieces: Pieces, kind: bytes, number: int) -> Iterator[bytes]:
    """Yield the children of an object or array, several at a time and separated by commas."""
    if kind == _ARRAY:
        yield from (rows.replace(b"\n", b",") for rows in leaves(pieces, number))
        return
    name_at = len(name_of(number))
    for batch in _ordered_entries(pieces, number, SLICE_MEMBERS):
        yield b",".join([name[name_at:] + piece[_ITEM_AT:] for piece, name in batch])


def _ordered_entries(pieces: Pieces, number: int, count: int) -> Iterator[Iterator[tuple[bytes, bytes]]]:
    """Yield the pieces and names of an object's entries in their order, `count` at a time."""
    names, found = pieces.entries(number)
    order = sorted(range(len(found)), key=found.__getitem__)
    for start in range(0, len(order), count):
        batch = order[start : start + count]
        yield zip(map(found.__getitem__, batch), map(names.__getitem__, batch), strict=True)


# ---- writing ----


def measure(value: Value, large: dict[int, int]) -> int:
    """Return the length of a plain value's text.

    The `id` of each container that has to be cut is added to `large`, with the fewest pieces that it needs.
    """
    if type(value) is not dict and type(value) is not list:
        return len(repr(value) if value is None or isinstance(value, int) else text.write(value))
    parts = value if isinstance(value, list) else [*value, *value.values()]
    if len(parts) >= _TOGETHER_MIN and {dict, list}.isdisjoint(map(type, parts)):
        size = len(text.write(value))
    else:
        size = max(2, 1 + len(parts)) + sum(map(measure, parts, repeat(large)))
    if size > PIECE_BYTES:
        large[id(value)] = 1 if type(value) is list else 1 + len(value)
    return size


def item_of(pieces: Pieces, value: Value, large: Container[int] = ()) -> bytes:
    """Return the item of a plain value; a large one is stored in pieces.

    With `large` from `measure` no text is written in vain, so the work is linear at any depth.
    """
    if id(value) in large or (type(value) in {dict, list} and 2 * len(value) > PIECE_BYTES):
        return _cut(pieces, value, large)
    return _fitting(pieces, value, text.write(value)) or _cut(pieces, value)


def _fitting(pieces: Pieces, value: Value, written: bytes) -> bytes:
    """Return the item of a value, given its text; nothing for an object or array that has to be cut."""
    if len(written) <= PIECE_BYTES or type(value) not in {dict, list, str}:
        return written
    if type(value) is str:
        return _reference(_STRING, PageTree.new(pieces, STRING_LEAF, _parts(written[1:-1])).number)
    pieces.work.spend(values_in(written) // 8 + len(written) // (2 * BYTES_PER_STEP))  # written in vain
    return b""


def _cut(pieces: Pieces, value: Value, large: Container[int] = ()) -> bytes:
    """Store a large object or array, and return its reference.  `large` is as for `item_of`."""
    if type(value) is list:
        return _reference(_ARRAY, PageTree.new(pieces, ARRAY_LEAF, _items_of(pieces, value, large)).number)
    pieces.entries_left -= len(value)
    if pieces.entries_left < 0:
        raise CommandError(TOO_MANY_PIECES)
    number = pieces.new_number()
    own = name_of(number)
    names = [b"%b%b:" % (own, name) for name in _write_each(list(value))]
    items = _items_of(pieces, list(value.values()), large)
    pieces.put_entries(number, zip(names, map((_POSITION + b"%b").__mod__, enumerate(items)), strict=True))
    pieces.put(number, b"%x %x" % (len(value), len(value)))
    return _reference(_OBJECT, number)


def _must_be_cut(pieces: Pieces, value: Value) -> bool:
    """Whether a value is an object or array that is certainly too long; this reads only a part of it."""
    if type(value) not in {dict, list}:
        return False
    size, seen, waiting = 0, 0, [value]
    while waiting:
        seen += 1
        if (kind := type(each := waiting.pop())) is str:
            size += len(each)
        elif (kind is dict or kind is list) and (size := size + 2 * len(each)) <= PIECE_BYTES:
            waiting += each.values() if kind is dict else each
        if size > PIECE_BYTES:
            pieces.work.spend(seen // 8)
            return True
    return False


def _items_of(pieces: Pieces, values: Sequence[Value], large: Container[int] = ()) -> list[bytes]:
    if large:
        others = iter(_items_of(pieces, [value for value in values if id(value) not in large]))
        return [_cut(pieces, value, large) if id(value) in large else next(others) for value in values]
    if len(values) <= _MEASURED_MAX:
        stores = [_cut if _must_be_cut(pieces, value) else item_of for value in values]
        if len(values) < _TOGETHER_MIN or _cut in stores:
            return [store(pieces, value) for store, value in zip(stores, values, strict=True)]
    items: list[bytes] = []
    for start in range(0, len(values), _BATCH):
        batch = values[start : start + _BATCH]
        written = _write_each(batch)
        if max(map(len, written)) > PIECE_BYTES:
            written = list(map(_fitting, repeat(pieces), batch, written))
            written = [item or _cut(pieces, value) for item, value in zip(written, batch, strict=True)]
        items += written
    return items


def _write_each(values: Sequence[Value]) -> list[bytes]:
    """Return the text of each value.  One text, with a number between them that is no value, is faster."""
    separated = [_SEPARATOR] * (2 * len(values) - 1)
    separated[::2] = values
    texts = text.write(separated)[1:-1].split(b",%d," % _SEPARATOR)
    return texts if len(texts) == len(values) else list(map(text.write, values))  # a string has it


def _parts(characters: bytes) -> list[bytes]:
    size = PIECE_BYTES - 1
    return [characters[at : at + size] for at in range(0, len(characters), size)]


def appended(pieces: Pieces, item: bytes, value: Value) -> bool:
    """If a value only continues the long string of an item, store what is new, and return True."""
    if type(value) is not str or not item.startswith(REFERENCE + _STRING):
        return False
    old, new = b"".join(expanded(pieces, item))[:-1], text.write(value)
    if not new.startswith(old):
        return False
    tree = PageTree(pieces, STRING_LEAF, _target(item)[1])
    tree.splice(len(tree), len(tree), _parts(new[len(old) : -1]))
    tree.settle()
    return True


def _replaced(pieces: Pieces, item: bytes, value: Value) -> bytes:
    """Return the item of a plain value that takes the place of another."""
    if item.startswith(REFERENCE):
        if appended(pieces, item, value):
            return item
        _free(pieces, item)
    pieces.work.spend(_CALL_STEPS)
    return item_of(pieces, value)


def _free(pieces: Pieces, items: bytes) -> None:
    """Delete the pieces of the large values among some items."""
    for kind, number in map(_target, items.split(REFERENCE)[1::2]):
        if kind == _OBJECT:
            names, found = pieces.entries(number)
            pieces.put_entries(number, zip(names, repeat(None)))
            pieces.put(number, None)
            _free(pieces, b"".join([piece for piece in found if piece.endswith(REFERENCE)]))
        else:
            for rows in leaves(pieces, number, deletes=True):
                _free(pieces, rows)


class LargeObject(LazyObject):
    """An object with a piece for each entry.  To assign a large value means that it was changed in place."""

    __slots__ = ("_number", "_pieces")

    def __init__(self, pieces: Pieces, number: int) -> None:
        self._pieces = pieces
        self._number = number

    @property
    def reference(self) -> bytes:
        """Its item."""
        return _reference(_OBJECT, self._number)

    def _counts(self) -> tuple[int, int]:
        """Return the size, and the position of the next entry."""
        piece = self._pieces.get(self._number)
        assert piece is not None, "an object is missing"
        size, position = piece.split()
        return int(size, 16), int(position, 16)

    def _entry(self, name: str) -> tuple[bytes, bytes | None]:
        """Return what an entry is called in `Pieces`, and its piece."""
        entry = text.write(name) + b":"
        return entry, self._pieces.get(self._number, entry)

    def __len__(self) -> int:
        return self._counts()[0]

    def __contains__(self, name: str) -> bool:
        return self._entry(name)[1] is not None

    def get(self, name: str, default: Value = None) -> Value:
        """Return the value of a name."""
        _, piece = self._entry(name)
        return default if piece is None else value_of(self._pieces, piece[_ITEM_AT:])

    def __getitem__(self, name: str) -> Value:
        _, piece = self._entry(name)
        if piece is None:
            raise KeyError(name)
        return value_of(self._pieces, piece[_ITEM_AT:])

    def __iter__(self) -> Iterator[str]:
        for batch in _ordered_entries(self._pieces, self._number, _BATCH):
            yield from self._names([name for _, name in batch])

    def items(self) -> Iterator[tuple[str, Value]]:
        """Yield the names and values in their order."""
        for batch in _ordered_entries(self._pieces, self._number, _BATCH):
            found, names = zip(*batch, strict=True)
            values = _values_of(self._pieces, b"\n".join([piece[_ITEM_AT:] for piece in found]))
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
        pieces.put(self._number, old[:_ITEM_AT] + _replaced(pieces, old[_ITEM_AT:], value), entry)

    def __delitem__(self, name: str) -> None:
        pieces, (entry, old), (size, position) = self._pieces, self._entry(name), self._counts()
        if old is None:
            raise KeyError(name)
        _free(pieces, old)
        pieces.put(self._number, None, entry)
        pieces.put(self._number, b"%x %x" % (size - 1, position))


class LargeArray(LazyArray):
    """An array in a `PageTree`; `settle` must follow its changes.  Indexes and slices must be within it."""

    __slots__ = ("_pieces", "_tree")

    def __init__(self, pieces: Pieces, number: int) -> None:
        self._pieces = pieces
        self._tree = PageTree(pieces, ARRAY_LEAF, number)

    @property
    def reference(self) -> bytes:
        """Its item."""
        return _reference(_ARRAY, self._tree.number)

    def __len__(self) -> int:
        return len(self._tree)

    def __getitem__(self, index: int) -> Value:
        return value_of(self._pieces, self._tree[index])

    def __iter__(self) -> Iterator[Value]:
        for rows in leaves(self._pieces, self._tree.number):
            yield from _values_of(self._pieces, rows)

    def candidates(self, start: int, part: bytes) -> Iterator[tuple[int, Value]]:
        """Yield elements with their indexes, among them all from `start` on whose item has a part."""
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
        """Write its changes to the pieces."""
        self._tree.settle()


LARGE: Final = (LargeObject, LargeArray)
