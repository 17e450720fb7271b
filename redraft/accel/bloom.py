"""Tests and sets the bits of Bloom filters; the `_python` functions specify `native/bloom/`.

As in RedisBloom, an item has two hashes, `start` and `step`.  Its bits in a layer are (start + n * step) mod
2**64 mod `modulus`, for each n below the layer's number of hashes.  Bit 0 is the lowest bit of the first
byte.  A layer is stored in chunks of BLOOM_PIECE_BYTES, called pieces.  Only the last piece may be shorter,
and a missing piece is all zeros.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator
from itertools import takewhile
from typing import TYPE_CHECKING, Final

from redraft.accel.native import NATIVE
from redraft.accel.twins.hyperloglog import murmur_hash_64a
from redraft.base.apply_format import BLOOM_PIECE_BYTES, BLOOM_PIECES_MAX, Format

ABSENT, PRESENT, ADDED = range(3)  # Local
"""An item's state during a Bloom filter lookup: not found so far, found, or newly added."""

Shape = tuple[int, int, int, int]
"""A filter layer's first piece number, size in bytes, modulus, and number of hash functions."""
Load = Callable[[list[bytes]], list[bytes | None]]
"""A callback that loads chunks of the bit array by name, returning None for those not stored."""
Change = tuple[bytes, bytes, bytes | None]
"""A changed chunk of the bit array: its name, its new bytes, and its old bytes or None."""

piece_name: Final = struct.Struct(">I").pack

_SEED: Final[Format] = 0xC6A4A7935BD1E995
_HASH: Final = struct.Struct("<QQ")


def hash_items_python(items: list[bytes], /) -> bytes:
    """Return each item's two 64-bit hashes, packed for `probe`."""
    starts = ((item, murmur_hash_64a(item, _SEED)) for item in items)
    return b"".join([_HASH.pack(start, murmur_hash_64a(item, start)) for item, start in starts])


def probe_python(
    hashes: bytes, states: bytes, shape: Shape, room: int, load: Load, /
) -> tuple[bytes, list[Change]]:
    """Test the ABSENT items against a filter layer, in order, and add up to `room` of those not found.

    Return the new states and the changed pieces.  `load` is called once, with all the pieces needed.  If
    those exceed BLOOM_PIECES_MAX, it gets only one too many, and must raise.
    """
    first, size, modulus, count = shape

    def bits_by_item() -> Iterator[tuple[int, list[tuple[int, int]]]]:
        for at, (start, step) in enumerate(_HASH.iter_unpack(hashes)):
            if states[at] == ABSENT:
                bits = ((start + nth * step) % 2**64 % modulus for nth in range(count))
                yield at, [divmod(bit, 8 * BLOOM_PIECE_BYTES) for bit in bits]

    numbers: dict[int, int] = {}
    for _, bits in takewhile(lambda _: len(numbers) <= BLOOM_PIECES_MAX, bits_by_item()):
        numbers.update(bits)
    names = [piece_name(first + number) for number in numbers]
    loaded = load(names[: BLOOM_PIECES_MAX + 1])
    pieces = {
        number: bytearray(old or min(BLOOM_PIECE_BYTES, size - number * BLOOM_PIECE_BYTES))
        for number, old in zip(numbers, loaded, strict=True)
    }
    found = bytearray(states)
    for at, bits in bits_by_item():
        if all(pieces[number][bit // 8] >> bit % 8 & 1 for number, bit in bits):
            found[at] = PRESENT
        elif room > 0:
            for number, bit in bits:
                pieces[number][bit // 8] |= 1 << bit % 8
            found[at] = ADDED
            room -= 1
    each = zip(names, map(bytes, pieces.values()), loaded, strict=True)
    return bytes(found), [(name, new, old) for name, new, old in each if new != (old or bytes(len(new)))]


if TYPE_CHECKING or NATIVE is None:
    hash_items, probe = hash_items_python, probe_python
else:
    from redraft.accel._bloom import hash_items, probe

__all__ = ["ABSENT", "ADDED", "PRESENT", "Shape", "hash_items", "piece_name", "probe"]
