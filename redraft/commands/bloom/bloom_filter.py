"""A key's Bloom filter: a collection whose members are the pieces of its layers.

The record ends with the header (`redraft.commands.bloom.layout`).  The pieces of all layers are numbered
through, and named by their numbers (`redraft.accel.bloom`).  A piece without a set bit is not stored.  So a
new filter of any size is only a record, and an item reads and writes one piece for each of its hashes.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import inf
from typing import Final, Self

from redraft.accel.bloom import ABSENT, ADDED, PIECE_BYTES, Shape, hash_items, piece_name, probe
from redraft.base.resp import CommandError
from redraft.commands.bloom.layout import Layer, Layout
from redraft.commands.collections.collection import Collection
from redraft.commands.context import Context
from redraft.storage.engine.value_record import HEADER_BYTES, body_of, type_of

BLOOM: Final = ord("f")

PIECES_MAX: Final = 128 * 1024
"""That one command reads or writes: 16,000 items in a filter far above 128 MB, at an error rate of 1%."""
PROBES_MAX: Final = 20_000_000
"""The items of one command times the hashes of all layers: about 0.3 s."""

_PIECE_STEPS: Final = 32
_DEFAULT_HASHES: Final = 8
_TOO_MUCH: Final = b"ERR That is too much work for one command on this filter; send less at a time"
_ZEROS: Final = bytes(PIECE_BYTES)


def layout_of(record: bytes) -> Layout:
    """Return the layout in a filter's record."""
    return Layout.of(body_of(record)[HEADER_BYTES:])


def estimate(words: Sequence[bytes], size: float, record: bytes | None) -> float:
    """Return the memory that a command on items handles: a piece for each hash of each item."""
    if size == inf:  # the key may have another filter by then
        return size
    layers = layout_of(record).layers if record is not None and type_of(record) == BLOOM else ()
    hashes = max(_DEFAULT_HASHES, sum(layer.hashes for layer in layers))
    return (len(words) - 2) * hashes * 2 * PIECE_BYTES


def check_chunk(words: Sequence[memoryview]) -> None:
    """Refuse a BF.LOADCHUNK with more than one command may write."""
    if len(words[3]) > PIECES_MAX * PIECE_BYTES:
        raise CommandError(_TOO_MUCH)


def _pieces_in(layer: Layer) -> int:
    return -(-layer.size // PIECE_BYTES)


class BloomFilter:
    """One command's view of a filter; after a change, call `save`."""

    __slots__ = ("_budget", "_pieces", "_pieces_left", "layout")

    def __init__(self, ctx: Context, pieces: Collection, layout: Layout) -> None:
        self._budget = ctx.keyspace.budget
        self._pieces = pieces
        self._pieces_left = PIECES_MAX
        self.layout = layout

    @classmethod
    def find(cls, ctx: Context, key: bytes) -> Self | None:
        """Return a key's filter, None if the key does not exist; raises CommandError for another type."""
        pieces = Collection.find(ctx, key, BLOOM)
        return None if pieces is None else cls(ctx, pieces, Layout.of(pieces.extra))

    @classmethod
    def new(cls, ctx: Context, key: bytes, layout: Layout, pieces: dict[bytes, bytes] | None = None) -> Self:
        """Store a filter in place of a key's value; `pieces` are by name."""
        made = cls(ctx, Collection.new(ctx, key, BLOOM), layout)
        if pieces:
            made._pieces.fill(list(pieces), list(pieces.values()))
        made.save()
        return made

    def save(self) -> None:
        """Write the record."""
        self._pieces.extra = self.layout.header
        self._pieces.save(even_if_empty=True)

    # ---- items ----

    def look_up(self, items: list[bytes], *, adds: bool) -> bytes:
        """Return ABSENT, PRESENT or ADDED for each item; with `adds`, only those without room stay ABSENT.

        It takes all items through one layer after the other.  That has the result of taking one item after
        the other, as a layer does not change once there is a newer one.
        """
        layout, layers = self.layout, self.layout.layers
        hashes, states = hash_items(items), bytes([ABSENT]) * len(items)
        number = first = probes = 0
        while (absent := states.count(ABSENT)) and (number < len(layers) or (adds and layout.grow())):
            layer = layers[number]
            probes += absent * layer.hashes
            if probes > PROBES_MAX:
                raise CommandError(_TOO_MUCH)
            self._budget.spend(_PIECE_STEPS + absent * layer.hashes // 2)
            room = layer.capacity - layer.items if adds and number == len(layers) - 1 else 0
            shape: Shape = first, layer.size, 1 << layer.power if layer.power else layer.bits, layer.hashes
            before = states
            states, changes = probe(hashes, before, shape, room, self._load)
            if changes:
                layers[number] = layer._replace(items=layer.items + states.count(ADDED) - before.count(ADDED))
                for name, new, old in changes:
                    self._store(name, new, old)
            number, first = number + 1, first + _pieces_in(layer)
        return states

    def _load(self, names: list[bytes]) -> list[bytes | None]:
        self._pieces_left -= len(names)
        if self._pieces_left < 0:
            raise CommandError(_TOO_MUCH)
        self._budget.spend(len(names) * _PIECE_STEPS)
        self._budget.need(2 * PIECE_BYTES * (PIECES_MAX - self._pieces_left))
        return self._pieces.members.get_many(names)

    def _store(self, name: bytes, new: bytes, old: bytes | None) -> None:
        if old is None:
            self._pieces.put_new(name, new)
        else:
            self._pieces.put_known(name, new, old)

    # ---- bytes: the layers follow each other ----

    def rest_of_layer(self, at: int) -> int:
        """Return the bytes from an offset to the end of its layer; 0 if it is outside the filter."""
        layer, _, offset = self._locate(at)
        return layer.size - offset if layer is not None else 0

    def read(self, at: int, size: int) -> bytes:
        """Return bytes of one layer."""
        names, sizes, skipped = self._pieces_with(at, size)
        found = zip(self._pieces.members.get_many(names), sizes, strict=True)
        return b"".join([piece or _ZEROS[:length] for piece, length in found])[skipped : skipped + size]

    def stored_parts(self, at: int) -> list[tuple[int, bytes]]:
        """Return the stored pieces of the layer with an offset, each with its own offset in that layer."""
        layer, first, _ = self._locate(at)
        assert layer is not None
        names, pieces = self._pieces.members.columns(piece_name(first), piece_name(first + _pieces_in(layer)))
        offsets = [(int.from_bytes(name) - first) * PIECE_BYTES for name in names]
        return list(zip(offsets, pieces, strict=True))

    @property
    def is_sparse(self) -> bool:
        """Whether less than a quarter of its pieces are stored."""
        return 4 * self._pieces.size < sum(map(_pieces_in, self.layout.layers))

    def write(self, at: int, data: bytes) -> None:
        """Replace bytes of one layer."""
        names, sizes, skipped = self._pieces_with(at, len(data))
        for nth, (name, size, old) in enumerate(zip(names, sizes, self._load(names), strict=True)):
            before, begin = old or _ZEROS[:size], nth * PIECE_BYTES - skipped
            part = data[max(begin, 0) : begin + size]
            head = before[: max(-begin, 0)]
            new = head + part + before[len(head) + len(part) :]
            if old is not None and new == _ZEROS[:size]:
                self._pieces.delete_known(name, old)
            elif new != before:
                self._store(name, new, old)

    def _locate(self, at: int) -> tuple[Layer | None, int, int]:
        """Return the layer with an offset, the number of its first piece, and the offset in it."""
        first = 0
        for layer in self.layout.layers:
            if 0 <= at < layer.size:
                return layer, first, at
            at, first = at - layer.size, first + _pieces_in(layer)
        return None, first, at

    def _pieces_with(self, at: int, size: int) -> tuple[list[bytes], list[int], int]:
        """Return the names and sizes of the pieces with some bytes of a layer, and where these begin."""
        layer, first, offset = self._locate(at)
        assert layer is not None
        assert offset + size <= layer.size
        numbers = range(offset // PIECE_BYTES, -(-(offset + size) // PIECE_BYTES))
        sizes = [min(PIECE_BYTES, layer.size - number * PIECE_BYTES) for number in numbers]
        return [piece_name(first + number) for number in numbers], sizes, offset % PIECE_BYTES
