"""Stores a Bloom filter as a collection whose members are fixed-size pieces of its bit arrays.

The key's record ends with the filter's header (`redraft.commands.bloom.layout`).  Pieces are numbered
consecutively across all layers, and each is named by its number (`redraft.accel.bloom`).  A piece that is all
zeros is not stored, so a new filter of any capacity is just a record of about 100 bytes.  Adding an item
reads and writes one piece per hash function: 8 at an error rate of 1%, and 11 at 0.1%.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from math import inf
from typing import Final, Self

from redraft.accel.bloom import ABSENT, ADDED, Shape, hash_items, piece_name, probe
from redraft.base.apply_format import (
    BLOOM_FORECAST_HASHES,
    BLOOM_PIECE_BYTES,
    BLOOM_PIECE_STEPS,
    BLOOM_PIECES_MAX,
    BYTES_PER_STEP,
    LAYERS_MAX,
    PROBES_MAX,
    Format,
)
from redraft.base.resp import CommandError
from redraft.commands.bloom.layout import Layer, Layout
from redraft.commands.collections.collection import Collection
from redraft.commands.context import Context
from redraft.storage.engine.value_record import HEADER_BYTES, body_of, type_of

BLOOM: Final[Format] = ord("f")


_TOO_MUCH: Final = b"ERR That is too much work for one command on this filter; send less at a time"
_ZEROS: Final = bytes(BLOOM_PIECE_BYTES)


def layout_of(record: bytes) -> Layout:
    return Layout.of(body_of(record)[HEADER_BYTES:])


def estimate(words: Sequence[bytes], size: float, record: bytes | None) -> float:
    """Estimate the memory needed to add or look up items, at one stored piece per hash of each item."""
    if size == inf:  # The key may contain a different filter by the time the command runs.
        return size
    return (len(words) - 2) * max(BLOOM_FORECAST_HASHES, sum(_outline(record)[0])) * 2 * BLOOM_PIECE_BYTES


def edit(words: Sequence[bytes], estimate: float, kept: float, record: bytes | None) -> tuple[float, float]:
    """Bound the steps and the lasting memory of adding items, which read all layers but write only one.

    A filter whose layers don't get larger may gain many of them, each with one more hash than the last.
    """
    items, (by_layer, layer_items) = len(words) - 2, _outline(record)
    hashes = max([BLOOM_FORECAST_HASHES, *by_layer])
    item_bytes = hashes * 2 * BLOOM_PIECE_BYTES
    gained = min(LAYERS_MAX, (kept / item_bytes + items) // layer_items) if layer_items else 0
    pieces = estimate / BLOOM_PIECE_BYTES + items * gained * (hashes + gained)
    return pieces * BLOOM_PIECE_STEPS + items * item_bytes / BYTES_PER_STEP, items * item_bytes


def _outline(record: bytes | None) -> tuple[tuple[int, ...], int]:
    """Return the hashes of each layer, and the capacity of all further layers, or 0 if that varies."""
    return _outline_of_filter(record) if record is not None and type_of(record) == BLOOM else ((), 0)


@lru_cache(maxsize=16)
def _outline_of_filter(record: bytes) -> tuple[tuple[int, ...], int]:
    layout = layout_of(record)
    is_linear = layout.scales and layout.expansion == 1
    return tuple(layer.hashes for layer in layout.layers), layout.layers[-1].capacity * is_linear


def check_chunk(words: Sequence[memoryview]) -> None:
    """Reject a BF.LOADCHUNK whose chunk is larger than one command may write."""
    if len(words[3]) > BLOOM_PIECES_MAX * BLOOM_PIECE_BYTES:
        raise CommandError(_TOO_MUCH)


def _pieces_in(layer: Layer) -> int:
    return -(-layer.size // BLOOM_PIECE_BYTES)


class BloomFilter:
    """A Bloom filter that is open for one command.  Call `save` after changing it."""

    __slots__ = ("_budget", "_pieces", "_pieces_left", "layout")

    def __init__(self, ctx: Context, pieces: Collection, layout: Layout) -> None:
        self._budget = ctx.keyspace.budget
        self._pieces = pieces
        self._pieces_left = BLOOM_PIECES_MAX
        self.layout = layout

    @classmethod
    def find(cls, ctx: Context, key: bytes) -> Self | None:
        """Return a key's filter, None if the key does not exist; raises CommandError for another type."""
        pieces = Collection.find(ctx, key, BLOOM)
        return None if pieces is None else cls(ctx, pieces, Layout.of(pieces.extra))

    @classmethod
    def new(cls, ctx: Context, key: bytes, layout: Layout, pieces: dict[bytes, bytes] | None = None) -> Self:
        """Replace a key's value with a new filter.  `pieces` maps member names to the initial bits."""
        made = cls(ctx, Collection.new(ctx, key, BLOOM), layout)
        if pieces:
            made._pieces.fill(list(pieces), list(pieces.values()))
        made.save()
        return made

    def save(self) -> None:
        self._pieces.extra = self.layout.header
        self._pieces.save(even_if_empty=True)

    # ---- items ----

    def look_up(self, items: list[bytes], *, adds: bool) -> bytes:
        """Return ABSENT, PRESENT or ADDED for each item.  With `adds`, ABSENT means that the filter is full.

        All items are processed together, one layer at a time.  This is equivalent to processing one item at a
        time, because only the newest layer ever changes.
        """
        layout, layers = self.layout, self.layout.layers
        hashes, states = hash_items(items), bytes([ABSENT]) * len(items)
        number = first = probes = 0
        while (absent := states.count(ABSENT)) and (number < len(layers) or (adds and layout.grow())):
            layer = layers[number]
            probes += absent * layer.hashes
            if probes > PROBES_MAX:
                raise CommandError(_TOO_MUCH)
            self._budget.spend(BLOOM_PIECE_STEPS + absent * layer.hashes // 2)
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
        self._budget.spend(len(names) * BLOOM_PIECE_STEPS)
        self._budget.need(2 * BLOOM_PIECE_BYTES * (BLOOM_PIECES_MAX - self._pieces_left))
        return self._pieces.members.get_many(names)

    def _store(self, name: bytes, new: bytes, old: bytes | None) -> None:
        if old is None:
            self._pieces.put_new(name, new)
        else:
            self._pieces.put_known(name, new, old)

    # ---- raw bytes, addressed as if the layers were concatenated ----

    def rest_of_layer(self, at: int) -> int:
        """Return the number of bytes from an offset to the end of its layer, or 0 outside the filter."""
        layer, _, offset = self._locate(at)
        return layer.size - offset if layer is not None else 0

    def read(self, at: int, size: int) -> bytes:
        """Read `size` bytes of the filter at an offset.  The range must lie within one layer."""
        names, sizes, skipped = self._pieces_with(at, size)
        found = zip(self._pieces.members.get_many(names), sizes, strict=True)
        return b"".join([piece or _ZEROS[:length] for piece, length in found])[skipped : skipped + size]

    def stored_parts(self, at: int) -> list[tuple[int, bytes]]:
        """Return (offset in the layer, bytes) for each stored piece of the layer that contains `at`."""
        layer, first, _ = self._locate(at)
        assert layer is not None
        names, pieces = self._pieces.members.columns(piece_name(first), piece_name(first + _pieces_in(layer)))
        offsets = [(int.from_bytes(name) - first) * BLOOM_PIECE_BYTES for name in names]
        return list(zip(offsets, pieces, strict=True))

    @property
    def is_sparse(self) -> bool:
        """Whether less than a quarter of the filter's bit array is allocated."""
        return 4 * self._pieces.size < sum(map(_pieces_in, self.layout.layers))

    def write(self, at: int, data: bytes) -> None:
        """Overwrite the filter's bytes at an offset.  The range must lie within one layer."""
        names, sizes, skipped = self._pieces_with(at, len(data))
        for nth, (name, size, old) in enumerate(zip(names, sizes, self._load(names), strict=True)):
            before, begin = old or _ZEROS[:size], nth * BLOOM_PIECE_BYTES - skipped
            part = data[max(begin, 0) : begin + size]
            head = before[: max(-begin, 0)]
            new = head + part + before[len(head) + len(part) :]
            if old is not None and new == _ZEROS[:size]:
                self._pieces.delete_known(name, old)
            elif new != before:
                self._store(name, new, old)

    def _locate(self, at: int) -> tuple[Layer | None, int, int]:
        """Return the layer that contains byte `at`, its first piece's number, and the offset in the layer."""
        first = 0
        for layer in self.layout.layers:
            if 0 <= at < layer.size:
                return layer, first, at
            at, first = at - layer.size, first + _pieces_in(layer)
        return None, first, at

    def _pieces_with(self, at: int, size: int) -> tuple[list[bytes], list[int], int]:
        """Return the names and sizes of the pieces that cover a byte range, and its offset in the first."""
        layer, first, offset = self._locate(at)
        assert layer is not None
        assert offset + size <= layer.size
        numbers = range(offset // BLOOM_PIECE_BYTES, -(-(offset + size) // BLOOM_PIECE_BYTES))
        sizes = [min(BLOOM_PIECE_BYTES, layer.size - number * BLOOM_PIECE_BYTES) for number in numbers]
        return [piece_name(first + number) for number in numbers], sizes, offset % BLOOM_PIECE_BYTES
