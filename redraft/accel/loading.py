"""Turns small keys into the requests that create them, many at a time (`native/loading/`).

The specification is `redraft.tools.transfer.values.commands_for`, except for the spelling of scores and the
order of a sorted set's members.  C *declines* all that is unusual, and leaves it to that function: large or
damaged values, rare types and encodings, and names that redraft may have reserved.
"""

from __future__ import annotations

from typing import NamedTuple

from redraft.accel._loading import encode_rdb_items, encode_records


class ExpiryRule(NamedTuple):
    """A key is declined unless its expiry time lies between two times.  Its requests add `shift_ms`."""

    after_ms: int = 0
    before_ms: int = (1 << 63) - 1
    shift_ms: int = 0


__all__ = ["ExpiryRule", "encode_rdb_items", "encode_records"]
