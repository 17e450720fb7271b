"""The layout of a Bloom filter: its layers, how they are sized, and the header that describes them.

    header = items(8) layers(4) options(4) expansion(4) layer*
    layer  = bytes(8) bits(8) items(8) error_rate(double) bits_per_item(double) hashes(4) capacity(8) power(1)

Numbers are little-endian.  The header is RedisBloom's, so it is also the first chunk of BF.SCANDUMP.

A layer is a plain Bloom filter.  When its last layer is full, a scalable filter adds a layer with half the
error rate, so that the sum of the rates stays below the requested rate.  Sizes are the same on every machine,
because they are computed with IEEE arithmetic and the correctly rounded logarithm of `decimal`.
"""

from __future__ import annotations

import decimal
import math
import struct
from functools import lru_cache
from typing import Final, NamedTuple

from redraft.base.apply_format import FILTER_BYTES_MAX, HASHES_MAX, LAYERS_MAX, Format, FormatFloat
from redraft.commands.rdb.payload import FormatError

COUNT_MAX: Final[Format] = 1 << 48
"""The maximum capacity and item count of a layer, chosen so that the totals fit in an integer reply."""

TIGHTENING: Final[FormatFloat] = 0.5
"""The ratio of a layer's error rate to the previous layer's."""

_EXACT_SIZES, LONG_HASHES, _NONSCALING = 1, 4, 8  # Format
"""The option bits of the header.  RedisBloom 1 did not set LONG_HASHES, and used another hash function."""
_LN2, _LN2_SQUARED = 0.693147180559945, 0.480453013918201  # Format
"""These constants are rounded exactly as in RedisBloom, so that filter sizes match."""
_DIGITS: Final = decimal.Context(prec=40, rounding=decimal.ROUND_HALF_EVEN, Emin=-999, Emax=999, traps=[])
_HEAD: Final = struct.Struct("<QIII")
_LAYER: Final = struct.Struct("<QQQddIQB")


class Layer(NamedTuple):
    """The header fields of one layer of a scalable Bloom filter."""

    size: int
    """The size of the layer's bit array, in bytes."""
    bits: int
    items: int
    error_rate: float
    bits_per_item: float
    hashes: int
    capacity: int
    power: int = 0
    """If `power` is nonzero, the layer uses only its first 2 ** `power` bits."""

    @classmethod
    def empty(cls, capacity: int, error_rate: float) -> Layer:
        """Return an empty layer of the optimal size, rounded up to 64-bit words."""
        bits_per_item = _bits_per_item(error_rate)
        size = 8 * -(-max(1, int(capacity * bits_per_item)) // 64)
        return cls(size, 8 * size, 0, error_rate, bits_per_item, math.ceil(_LN2 * bits_per_item), capacity)

    def is_valid(self) -> bool:
        """Return whether the layer's fields are consistent and within the limits."""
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
    """The metadata of a Bloom filter.  `layers` is modified in place."""

    options: int
    expansion: int
    """The ratio of a layer's capacity to the previous layer's."""
    layers: list[Layer]

    @classmethod
    def new(cls, capacity: int, error_rate: float, expansion: int, *, scales: bool) -> Layout | None:
        """Return the layout of an empty filter, or None if it would exceed a limit."""
        layout = cls(_EXACT_SIZES | LONG_HASHES | (0 if scales else _NONSCALING), expansion, [])
        return layout if layout._add(capacity, error_rate * TIGHTENING if scales else error_rate) else None

    @classmethod
    def of(cls, header: bytes) -> Layout:
        """Decode a header that is known to be valid."""
        _, _, options, expansion = _HEAD.unpack_from(header)
        return cls(options, expansion, list(map(Layer._make, _LAYER.iter_unpack(header[_HEAD.size :]))))

    @classmethod
    def parse(cls, header: bytes) -> Layout:
        """Decode and validate a header sent by a client.  Raises FormatError."""
        if len(header) < _HEAD.size:
            raise FormatError
        items, count, _, _ = _HEAD.unpack_from(header)
        if count > LAYERS_MAX or len(header) != _HEAD.size + count * _LAYER.size:
            raise FormatError
        return cls.of(header).checked(items)

    def checked(self, items: int) -> Layout:
        """Validate an untrusted layout against its declared item count, and return it.

        Raises FormatError.
        """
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
        head = _HEAD.pack(self.items, len(self.layers), self.options, self.expansion)
        return b"".join([head, *[_LAYER.pack(*layer) for layer in self.layers]])

    @property
    def scales(self) -> bool:
        """Whether the filter adds a layer when it is full."""
        return not self.options & _NONSCALING

    @property
    def size(self) -> int:
        """The total size of the layers' bit arrays, in bytes."""
        return sum([layer.size for layer in self.layers])

    @property
    def items(self) -> int:
        return sum([layer.items for layer in self.layers])

    @property
    def capacity(self) -> int:
        return sum([layer.capacity for layer in self.layers])

    @property
    def error_rate(self) -> float:
        """The error rate that was requested when the filter was created."""
        return self.layers[0].error_rate / (TIGHTENING if self.scales else 1)

    def grow(self) -> bool:
        """Add a layer, or return False if the filter does not scale or would exceed a limit."""
        last = self.layers[-1]
        return self.scales and self._add(last.capacity * self.expansion, last.error_rate * TIGHTENING)

    def largest_capacity(self) -> int:
        """Return the total capacity that the filter can reach by adding layers."""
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
