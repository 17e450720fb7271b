"""Splits, hashes and encodes many strings at once; the `_python` functions specify `native/words/`."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import cycle
from typing import TYPE_CHECKING
from zlib import crc32

from redraft.accel.native import NATIVE
from redraft.accel.scan import scan_args
from redraft.accel.twins.scan import key_slot


def split_request_python(data: bytes) -> list[bytes]:
    """Return the words of one complete, valid request."""
    spans = scan_args(data)[1]
    return [data[spans[at] : spans[at + 1]] for at in range(0, len(spans), 2)]


def slots_of_keys_python(keys: Sequence[bytes]) -> list[int]:
    return list(map(key_slot, keys))


def encode_bulks_python(values: Sequence[bytes], skips: tuple[int, ...], /) -> bytes:
    """Encode the values as RESP bulk strings, dropping the first `skips[i % len(skips)]` bytes of value i."""
    strings = (value[skip:] for value, skip in zip(values, cycle(skips), strict=False))
    return b"".join([b"$%d\r\n%b\r\n" % (len(string), string) for string in strings])


def split_packed_python(body: bytes, at: int, count: int, fixed: int, prefix: bytes, /) -> list[bytes]:
    """Decode `count` entries from offset `at`, each of `fixed` bytes, a length byte and a string.

    Each result has `prefix` in front, and lacks the length byte.
    """
    entries = []
    for _ in range(count):
        length_at = at + fixed
        end = length_at + 1 + body[length_at]
        entries.append(prefix + body[at:length_at] + body[length_at + 1 : end])
        at = end
    return entries


def hashed_names_python(members: Iterable[bytes], prefix: bytes = b"", skip: int = 0, /) -> list[bytes]:
    """Return each member without its first `skip` bytes, and with `prefix` and its CRC-32 in front."""
    return [prefix + crc32(member[skip:]).to_bytes(4, "big") + member[skip:] for member in members]


def numbered_names_python(first: int, count: int, /) -> list[bytes]:
    """Return `count` consecutive numbers, each in 8 big-endian bytes."""
    return [number.to_bytes(8) for number in range(first, first + count)]


if TYPE_CHECKING or NATIVE is None:
    hashed_names, split_packed = hashed_names_python, split_packed_python
    encode_bulks, numbered_names = encode_bulks_python, numbered_names_python
    split_request, slots_of_keys = split_request_python, slots_of_keys_python
else:
    from redraft.accel._words import (
        encode_bulks,
        hashed_names,
        numbered_names,
        slots_of_keys,
        split_packed,
        split_single,
    )

    def split_request(data: bytes) -> list[bytes]:
        """Return a request's words, falling back to Python unless `data` is exactly one request."""
        return split_single(data) or split_request_python(data)


__all__ = ["encode_bulks", "hashed_names", "numbered_names", "slots_of_keys", "split_packed", "split_request"]
