"""The words of requests, in C or in Python; the `_python` functions specify `native/words/`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from redraft.accel.native import NATIVE
from redraft.accel.pyscan import key_slot
from redraft.accel.scan import scan_args
from redraft.base.resp import encode_request


def split_request_python(data: bytes) -> list[bytes]:
    """Return the words of one complete, valid request."""
    spans = scan_args(data)[1]
    return [data[spans[at] : spans[at + 1]] for at in range(0, len(spans), 2)]


def slots_of_keys_python(keys: Sequence[bytes]) -> list[int]:
    """Return the slot of each key."""
    return list(map(key_slot, keys))


def encode_each_python(name: bytes, words: list[bytes], step: int) -> list[bytes]:
    """Return a request of the command `name` for every `step` words."""
    return [encode_request([name, *words[at : at + step]]) for at in range(0, len(words), step)]


if TYPE_CHECKING or NATIVE is None:
    split_request, slots_of_keys, encode_each = split_request_python, slots_of_keys_python, encode_each_python
else:
    from redraft.accel._words import encode_each, slots_of_keys, split_single

    def split_request(data: bytes) -> list[bytes]:
        """See `split_request_python`, to which C leaves all but a single request."""
        return split_single(data) or split_request_python(data)


__all__ = ["encode_each", "slots_of_keys", "split_request"]
