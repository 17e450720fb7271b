"""The words of requests and replies, in C or in Python; the `_python` functions specify `native/words/`."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import cycle
from typing import TYPE_CHECKING

from redraft.accel.native import NATIVE
from redraft.accel.scan import scan_args
from redraft.accel.twins.scan import key_slot


def split_request_python(data: bytes) -> list[bytes]:
    """Return the words of one complete, valid request."""
    spans = scan_args(data)[1]
    return [data[spans[at] : spans[at + 1]] for at in range(0, len(spans), 2)]


def slots_of_keys_python(keys: Sequence[bytes]) -> list[int]:
    """Return the slot of each key."""
    return list(map(key_slot, keys))


def encode_bulks_python(values: Sequence[bytes], skips: tuple[int, ...], /) -> bytes:
    """Return the values as bulk strings.

    The beginning of each value is left out: `skips` has the numbers of bytes, and starts again at its end.
    """
    strings = (value[skip:] for value, skip in zip(values, cycle(skips), strict=False))
    return b"".join([b"$%d\r\n%b\r\n" % (len(string), string) for string in strings])


if TYPE_CHECKING or NATIVE is None:
    encode_bulks = encode_bulks_python
    split_request, slots_of_keys = split_request_python, slots_of_keys_python
else:
    from redraft.accel._words import encode_bulks, slots_of_keys, split_single

    def split_request(data: bytes) -> list[bytes]:
        """See `split_request_python`, to which C leaves all but a single request."""
        return split_single(data) or split_request_python(data)


__all__ = ["encode_bulks", "slots_of_keys", "split_request"]
