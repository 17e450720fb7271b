"""Tests and sets the bits of Bloom filters (`native/bloom/`).

As in RedisBloom, an item has two hashes, `start` and `step`.  Its bits in a layer are (start + n * step) mod
2**64 mod `modulus`, for each n below the layer's number of hashes.  Bit 0 is the lowest bit of the first
byte.  A layer is stored in chunks of BLOOM_PIECE_BYTES, called pieces.  Only the last piece may be shorter,
and a missing piece is all zeros.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from typing import Final

from redraft.accel._bloom import hash_items, probe
from redraft.base.apply_format import Format

ABSENT, PRESENT, ADDED = range(3)  # Local
"""An item's state during a Bloom filter lookup: not found so far, found, or newly added."""

Shape = tuple[int, int, int, int]
"""A filter layer's first piece number, size in bytes, modulus, and number of hash functions."""
Load = Callable[[list[bytes]], list[bytes | None]]
"""A callback that loads chunks of the bit array by name, returning None for those not stored."""
Change = tuple[bytes, bytes, bytes | None]
"""A changed chunk of the bit array: its name, its new bytes, and its old bytes or None."""

piece_name: Final = struct.Struct(">I").pack

SEED: Final[Format] = 0xC6A4A7935BD1E995
"""The seed of MurmurHash64A for an item's `start`, which in turn is the seed for its `step`."""


__all__ = [
    "ABSENT",
    "ADDED",
    "PRESENT",
    "SEED",
    "Change",
    "Load",
    "Shape",
    "hash_items",
    "piece_name",
    "probe",
]
