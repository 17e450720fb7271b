"""The layout of a Bloom filter: its layers, how they are sized, and the header that describes them.

    header = items(8) layers(4) options(4) expansion(4) layer*
    layer  = bytes(8) bits(8) items(8) error_rate(double) bits_per_item(double) hashes(4) capacity(8) power(1)

Numbers are little endian.  The header is RedisBloom's, so it is also the first chunk of BF.SCANDUMP.

A layer is a plain Bloom filter.  When the last one is full, a scalable filter adds one with half its error
rate, so that all rates together stay below the one that was asked for.  Sizes come from IEEE arithmetic and
the correctly rounded logarithm of `decimal`: they are the same on every machine.  Nothing here knows bits.
"""

from __future__ import annotations

import decimal
import math
import struct
from functools import lru_cache
from typing import Final, NamedTuple

from redraft.base.limits import GIB
from redraft.commands.rdb.payload import FormatError

FILTER_BYTES_MAX: Final = 4 * GIB
"""The bits of all layers: two billion items at an error rate of 0.1%."""
LAYERS_MAX: Final = 256
"""Each item is looked for in all of them."""
HASHES_MAX: Final = 1100
"""The smallest double, as an error rate, needs 1075."""
COUNT_MAX: Final = 1 << 48
"""For the capacity and the items of a layer, so that their sums fit in a reply."""

TIGHTENING: Final = 0.5
"""A layer's error rate over that of the one before."""

_EXACT_SIZES, LONG_HASHES, _NONSCALING = 1, 4, 8
"""The options.  Filters of RedisBloom 1 lack the second, and have another hash function."""
_LN2, _LN2_SQUARED = 0.693147180559945, 0.480453013918201
"""With RedisBloom's digits, so that the sizes are its own."""
_DIGITS: Final = decimal.Context(prec=40, rounding=decimal.ROUND_HALF_EVEN, Emin=-999, Emax=999, traps=[])
_HEAD: Final = struct.Struct("<QIII")
_LAYER: Final = struct.Struct("<QQQddIQB")


class Layer(NamedTuple):
    """One plain filter, as the header has it."""

    size: int
    """In bytes."""
    bits: int
    items: int
    error_rate: float
    bits_per_item: float
    hashes: int
    capacity: int
    power: int = 0
    """Unless it is 0, only 2 ** `power` of the bits are used."""

    @classmethod
    def empty(cls, capacity: int, error_rate: float) -> Layer:
        """Return a layer of the optimal size, in whole words of 64 bits."""
        bits_per_item = _bits_per_item(error_rate)
        size = 8 * -(-max(1, int(capacity * bits_per_item)) // 64)
        return cls(size, 8 * size, 0, error_rate, bits_per_item, math.ceil(_LN2 * bits_per_item), capacity)

    def is_valid(self) -> bool:
        """Whether the fields agree with each other, and are within the limits."""
        return (
            self.bits == 8 * self.size
            and self.power < self.bits.bit_length()
            and 0 < self.error_rate < 1
            and 0 < self.hashes <= HASHES_MAX
            and self.hashes - 1 < _LN2 * self.bits_per_item <= self.hashes
            and 0 < self.capacity <= COUNT_MAX
            and self.items <= COUNT_MAX
        )


@lru_cache(maxsize=2 * LAYERS_MAX)
def _bits_per_item(error_rate: float) -> float:
    return -float(_DIGITS.ln(decimal.Decimal.from_float(error_rate))) / _LN2_SQUARED


class Layout(NamedTuple):
    """All that is known of a filter besides its bits; `layers` is changed in place."""

    options: int
    expansion: int
    """A layer's capacity over that of the one before."""
    layers: list[Layer]

    @classmethod
    def new(cls, capacity: int, error_rate: float, expansion: int, *, scales: bool) -> Layout | None:
        """Return that of an empty filter; None if it would pass a limit."""
        layout = cls(_EXACT_SIZES | LONG_HASHES | (0 if scales else _NONSCALING), expansion, [])
        return layout if layout._add(capacity, error_rate * TIGHTENING if scales else error_rate) else None

    @classmethod
    def of(cls, header: bytes) -> Layout:
        """Return that of a header which is known to be valid."""
        _, _, options, expansion = _HEAD.unpack_from(header)
        return cls(options, expansion, list(map(Layer._make, _LAYER.iter_unpack(header[_HEAD.size :]))))

    @classmethod
    def parse(cls, header: bytes) -> Layout:
        """Return that of a client's header; raises FormatError."""
        if len(header) < _HEAD.size:
            raise FormatError
        items, count, _, _ = _HEAD.unpack_from(header)
        if count > LAYERS_MAX or len(header) != _HEAD.size + count * _LAYER.size:
            raise FormatError
        return cls.of(header).checked(items)

    def checked(self, items: int) -> Layout:
        """Return a layout that came from outside with its number of items; raises FormatError."""
        if not (
            self.options & ~(_EXACT_SIZES | _NONSCALING) == LONG_HASHES
            and self.expansion < 1 << 32
            and self.layers
            and all(map(Layer.is_valid, self.layers))
            and self.size <= FILTER_BYTES_MAX
            and self.items == items
        ):
            raise FormatError
        return self

    @property
    def header(self) -> bytes:
        """Its bytes."""
        head = _HEAD.pack(self.items, len(self.layers), self.options, self.expansion)
        return b"".join([head, *[_LAYER.pack(*layer) for layer in self.layers]])

    @property
    def scales(self) -> bool:
        """Whether it may get more layers."""
        return not self.options & _NONSCALING

    @property
    def size(self) -> int:
        """The bytes of all layers."""
        return sum([layer.size for layer in self.layers])

    @property
    def items(self) -> int:
        """How many were added."""
        return sum([layer.items for layer in self.layers])

    @property
    def capacity(self) -> int:
        """That of all layers."""
        return sum([layer.capacity for layer in self.layers])

    @property
    def error_rate(self) -> float:
        """The one that was asked for."""
        return self.layers[0].error_rate / (TIGHTENING if self.scales else 1)

    def grow(self) -> bool:
        """Add a layer; False if it does not scale, or would pass a limit."""
        last = self.layers[-1]
        return self.scales and self._add(last.capacity * self.expansion, last.error_rate * TIGHTENING)

    def largest_capacity(self) -> int:
        """Return the capacity to which it can grow."""
        grown = self._replace(layers=self.layers.copy())
        while grown.grow():
            pass
        return grown.capacity

    def _add(self, capacity: int, error_rate: float) -> bool:
        if not (0 < capacity <= COUNT_MAX and error_rate) or len(self.layers) == LAYERS_MAX:
            return False
        layer = Layer.empty(capacity, error_rate)
        if self.size + layer.size > FILTER_BYTES_MAX:
            return False
        self.layers.append(layer)
        return True
