"""Encodes MessagePack of a size that a client chooses.

`msgspec.msgpack.encode` crashes the process if it can't grow its result.  Encoding into a bytearray doesn't.
"""

from __future__ import annotations

from typing import Final

from msgspec import msgpack

_encode_into: Final = msgpack.Encoder().encode_into


def pack(value: object) -> bytes:
    """Return the same bytes as `msgpack.encode`, or raise MemoryError."""
    buffer = bytearray()
    _encode_into(value, buffer)
    del value  # A temporary value is freed before the copy is made.
    return bytes(buffer)
