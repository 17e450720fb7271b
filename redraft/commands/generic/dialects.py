"""Converts DUMP payloads to the formats that other servers can read.

DUMP produces the format of Redis 8.8.  Redis and Valkey have mutually incompatible formats for hashes with
expiring fields.  Streams are sent in the format of Redis 7.0, because Redis does not announce its version.
The exception is a stream with an ambiguous listpack, which would crash a server that expects the other form.
It goes only to a server whose form is known, or with an RDB version that the older servers reject.
"""

from __future__ import annotations

import math
from enum import StrEnum

from redraft.commands.hashes import hash_payload
from redraft.commands.rdb.payload import FOOTER_BYTES, PayloadReader, add_footer
from redraft.commands.streams import stream_payload


class Dialect(StrEnum):
    """A family of servers that read the same RDB formats."""

    REDIS_7 = "redis-7"
    """Servers that are not known to support expiring hash fields, and that expect the older listpacks."""
    REDIS = "redis"
    VALKEY = "valkey"
    """A Valkey of unknown version."""
    VALKEY_9_0 = "valkey-9.0"
    VALKEY_9_1 = "valkey-9.1"
    """Valkey 9.1 or later."""

    @property
    def is_valkey(self) -> bool:
        return self.startswith(Dialect.VALKEY)


def is_ambiguous_stream(payload: bytes) -> bool:
    return payload[0] in stream_payload.TYPES and stream_payload.has_ambiguous_entries(payload)


def in_dialect(payload: bytes, dialect: Dialect) -> bytes | None:
    """Convert a DUMP payload to a dialect, or return None if the dialect cannot represent the value."""
    if is_ambiguous_stream(payload):
        if dialect is Dialect.VALKEY:
            return None
        is_redis = dialect is Dialect.REDIS
        is_short = is_redis or dialect is Dialect.VALKEY_9_1
        return add_footer(
            stream_payload.rewritten(payload, has_short_sizes=is_short, is_for_redis_8_8=is_redis)
        )
    if payload[0] in stream_payload.TYPES_AFTER_7_0:
        return add_footer(stream_payload.for_redis_7(payload[:-FOOTER_BYTES]))
    if payload[0] != hash_payload.TIMED or dialect is Dialect.REDIS:
        return payload
    if dialect is Dialect.REDIS_7:
        return None
    reader = PayloadReader(payload, room=math.inf)
    fields = list(hash_payload.read_timed_fields(reader.byte(), reader))
    return add_footer(hash_payload.encode(hash_payload.TIMED_BY_VALKEY, fields))
