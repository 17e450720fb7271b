"""The bits of Bloom filters, in C or in Python; the `_python` functions specify `native/bloom/`.

An item has two hashes, as in RedisBloom.  Its bits in a layer are (start + n * step) mod 2**64 mod `modulus`,
for each n below the layer's number of hashes.  Bit 0 is the lowest of the first byte.  A layer's bytes are
cut into pieces of PIECE_BYTES, of which only the last may be shorter; a missing piece is all zeros.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from redraft.accel.native import NATIVE
from redraft.accel.twins.hyperloglog import murmur_hash_64a

PIECE_BYTES: Final = 1024
ABSENT, PRESENT, ADDED = range(3)
"""What is known of an item."""

Shape = tuple[int, int, int, int]
"""Of a layer: the number of its first piece, its bytes, its modulus, and its number of hashes."""
Load = Callable[[list[bytes]], list[bytes | None]]
"""Returns pieces by their names."""
Change = tuple[bytes, bytes, bytes | None]
"""A piece's name, its new bytes, and its old ones."""

piece_name: Final = struct.Struct(">I").pack

_SEED: Final = 0xC6A4A7935BD1E995
_HASH: Final = struct.Struct("<QQ")


def hash_items_python(items: list[bytes], /) -> bytes:
    """Return the hashes of items, for `probe`."""
    starts = ((item, murmur_hash_64a(item, _SEED)) for item in items)
    return b"".join([_HASH.pack(start, murmur_hash_64a(item, start)) for item, start in starts])


def probe_python(
    hashes: bytes, states: bytes, shape: Shape, room: int, load: Load, /
) -> tuple[bytes, list[Change]]:
    """Look for the ABSENT items in a layer, in order, and add up to `room` of those that it lacks.

    Returns the new states and the changed pieces.  `load` is called once, for all pieces of these items.
    """
    first, size, modulus, count = shape
    bits_by_item = {
        at: [divmod((start + nth * step) % 2**64 % modulus, 8 * PIECE_BYTES) for nth in range(count)]
        for at, (start, step) in enumerate(_HASH.iter_unpack(hashes))
        if states[at] == ABSENT
    }
    numbers = list(dict.fromkeys(number for bits in bits_by_item.values() for number, _ in bits))
    names = [piece_name(first + number) for number in numbers]
    loaded = load(names)
    pieces = {
        number: bytearray(old or min(PIECE_BYTES, size - number * PIECE_BYTES))
        for number, old in zip(numbers, loaded, strict=True)
    }
    found = bytearray(states)
    for at, bits in bits_by_item.items():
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

__all__ = ["ABSENT", "ADDED", "PIECE_BYTES", "PRESENT", "Shape", "hash_items", "piece_name", "probe"]
