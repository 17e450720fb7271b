"""Turns small keys into the requests that create them, many at a time (`native/loading/`).

The specification is `redraft.tools.transfer.values.commands_for`, except for the spelling of scores and the
order of a sorted set's members.  C *declines* all that is unusual, and leaves it to that function: large or
damaged values, rare types and encodings, and names that redraft may have reserved.  Without the C extension,
every key is declined.
"""

from __future__ import annotations

from mmap import mmap
from typing import TYPE_CHECKING, NamedTuple

from redraft.accel.native import NATIVE


class ExpiryRule(NamedTuple):
    """A key is declined unless its expiry time lies between two times.  Its requests add `shift_ms`."""

    after_ms: int = 0
    before_ms: int = (1 << 63) - 1
    shift_ms: int = 0


if TYPE_CHECKING or NATIVE is None:

    def encode_records(names: list[bytes], _records: list[bytes], _rule: ExpiryRule, /) -> list[bytes]:
        """Return the requests for each stored record, or b"" if it is declined."""
        return [b""] * len(names)

    def encode_rdb_items(
        _data: bytes | mmap, offset: int, _keys_max: int, _bytes_max: int, _rule: ExpiryRule, /
    ) -> tuple[list[bytes], int]:
        """Return the requests for each key of an RDB file until an item is declined, and the next offset."""
        return [], offset

else:
    from redraft.accel._loading import encode_rdb_items, encode_records

__all__ = ["ExpiryRule", "encode_rdb_items", "encode_records"]
