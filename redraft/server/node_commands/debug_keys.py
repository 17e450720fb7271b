"""DEBUG OBJECT, DIGEST and DIGEST-VALUE, implemented with ordinary reads.

The digests match Redis's, so they can compare a cluster's data with a redis-server's.  The reads aren't
atomic, so no client should write while a digest is computed.
"""

from __future__ import annotations

import hashlib
from collections.abc import Container, Iterator
from functools import reduce
from itertools import chain
from typing import Any, Final

import hiredis

from redraft.accel.scan import key_slot
from redraft.base.databases import prefix_of
from redraft.base.resp import CommandError, encode_request
from redraft.commands.errors import NO_SUCH_KEY, SLOT_UNSERVED
from redraft.commands.generic.keyspace_commands import parse_cursor, stored_cursor
from redraft.commands.rdb.payload import add_footer
from redraft.node.runtime.scheduler import Event
from redraft.server.clients.pipeline import fan_out, single_commands
from redraft.server.protocol.resp_encoder import Status, Value
from redraft.server.sessions.session import Session

SCANNED_KEYS: Final = 100
"""The approximate number of values that DEBUG DIGEST holds in memory at a time."""
_NOTHING: Final = bytes(20)
_TYPES: Final = {
    b"string": (0, b"GET", []),
    b"list": (1, b"LRANGE", [b"0", b"-1"]),
    b"set": (2, b"SMEMBERS", []),
    b"zset": (3, b"ZRANGE", [b"0", b"-1", b"WITHSCORES"]),
    b"hash": (4, b"HGETALL", []),
    b"stream": (6, b"XRANGE", [b"-", b"+"]),
}
"""Maps a type name to Redis's type number, and to the command and arguments that read a whole value."""
_OTHER_TYPE: Final[tuple[int, bytes, list[bytes]]] = (5, b"DUMP", [])
"""How to digest the types that Redis implements as modules.  These digests don't match Redis's."""


class KeyInspector:
    """Reads keys for DEBUG.  Its methods must run in a task, and may raise CommandError."""

    def __init__(self, connection: Session) -> None:
        self._connection = connection
        self._node = connection.front.node

    def describe(self, name: bytes) -> Value:
        """DEBUG OBJECT key.  Unlike Redis's reply, this one has no memory address."""
        key = prefix_of(self._connection.database) + name
        has_clock = not self._node.config.maxmemory_policy.endswith("lfu")
        questions = [
            [b"OBJECT", word, key]
            for word in (b"REFCOUNT", b"ENCODING", b"IDLETIME" if has_clock else b"FREQ")
        ]
        found = self._read([(key_slot(key), words) for words in ([b"DUMP", key], *questions)])
        if None in found:
            raise CommandError(NO_SUCH_KEY)
        dump, references, encoding, use = found
        lru = (int(self._node.wall_ms() / 1000) - use) % (1 << 24) if has_clock else use
        length = len(dump) - len(add_footer(b"")) - 1  # The length excludes the footer and the type byte.
        return Status(
            f"Value refcount:{references} encoding:{encoding.decode()} serializedlength:{length} "
            f"lru:{lru} lru_seconds_idle:{use if has_clock else 0}"
        )

    def digest_values(self, names: list[bytes]) -> Value:
        """DEBUG DIGEST-VALUE [key ...]."""
        prefix = prefix_of(self._connection.database)
        found = [self._digests({prefix + name: _NOTHING}) or [_NOTHING] for name in names]
        return [Status(digest.hex()) for (digest,) in found]

    def digest(self) -> Value:
        """DEBUG DIGEST: return a digest of all keys in all databases."""
        total = _NOTHING
        for database in range(self._node.config.databases):
            for nth, digest in enumerate(self._digests_in(prefix_of(database))):
                total = _add(total if nth else _mix(total, database.to_bytes(4)), digest)
        return Status(total.hex())

    def _digests_in(self, prefix: bytes) -> Iterator[bytes]:
        cursor = b"0"
        while True:
            words = [b"SCAN", cursor, b"COUNT", b"%d" % SCANNED_KEYS, *([prefix] if prefix else [])]
            ((shown, names),) = self._read([(parse_cursor(cursor)[0], words)])
            cursor = stored_cursor(shown)
            yield from self._digests({prefix + name: _mix(_NOTHING, name) for name in names})
            if cursor == b"0" or self._connection.closed:
                return

    def _digests(self, starts: dict[bytes, bytes]) -> list[bytes]:
        """Mix each existing key's value into its initial digest from `starts`, and return the results."""
        kinds = self._read([(key_slot(key), [b"TYPE", key]) for key in starts])
        found = {key: kind for key, kind in zip(starts, kinds, strict=True) if kind != b"none"}
        reads = {key: _TYPES.get(kind, _OTHER_TYPE) for key, kind in found.items()}
        values = self._read([(key_slot(key), [name, key, *rest]) for key, (_, name, rest) in reads.items()])
        times = self._read([(key_slot(key), [b"PTTL", key]) for key in found])
        expiring = self._expiring_fields(
            {key: value[::2] for key, value in zip(found, values, strict=True) if found[key] == b"hash"}
        )
        digests = []
        for (key, kind), value, time_ms in zip(found.items(), values, times, strict=True):
            if value is not None:
                digest = _with_value(starts[key], kind, value, expiring.get(key, ()))
                digests.append(_add(digest, b"!!expire!!") if time_ms >= 0 else digest)
        return digests

    def _expiring_fields(self, hashes: dict[bytes, list[bytes]]) -> dict[bytes, set[bytes]]:
        """Return the fields of each hash that have an expiry time."""
        asked = {
            key: [b"HPEXPIRETIME", key, b"FIELDS", b"%d" % len(fields), *fields]
            for key, fields in hashes.items()
            if fields
        }
        replies = self._read([(key_slot(key), words) for key, words in asked.items()])
        return {
            key: {field for field, time_ms in zip(hashes[key], times, strict=True) if time_ms >= 0}
            for key, times in zip(asked, replies, strict=True)
        }

    def _read(self, commands: list[tuple[int, list[bytes]]]) -> list[Any]:
        """Send each (slot, command) to the group that owns the slot, and return the parsed replies."""
        requests = [(self._node.group_of_slot[slot], encode_request(words)) for slot, words in commands]
        if not requests:
            return []
        if not all(group for group, _ in requests):
            raise CommandError(SLOT_UNSERVED)
        reader, values = hiredis.Reader(), []
        replies: Event[list[bytes]] = Event()
        fan_out(single_commands(requests, 2, write=False), self._node.submit, replies.set)
        for reply in replies.result():
            if reply.startswith(b"-"):
                raise CommandError.of(reply)
            reader.feed(reply)
            values.append(reader.gets())
        return values


def _with_value(digest: bytes, kind: bytes, value: Any, expiring_fields: Container[bytes]) -> bytes:
    digest = _mix(digest, _TYPES.get(kind, _OTHER_TYPE)[0].to_bytes(4))
    match kind:
        case b"list":
            return reduce(_mix, value, digest)
        case b"set":
            return reduce(_add, value, digest)
        case b"stream":
            entries = ([entry_id.replace(b"-", b"."), *words] for entry_id, words in value)
            return reduce(_mix, chain.from_iterable(entries), digest)
        case b"hash" | b"zset":
            pairs = zip(value[::2], value[1::2], strict=True)
            for name, rest in pairs:
                element = _mix(_mix(_NOTHING, name), rest)
                digest = _add(digest, _add(element, b"!!hexpire!!") if name in expiring_fields else element)
            return digest
    return _mix(digest, value)


def _add(digest: bytes, data: bytes) -> bytes:
    """Add data to a digest so that the order of additions doesn't matter."""
    return (int.from_bytes(digest) ^ int.from_bytes(_sha1(data))).to_bytes(len(digest))


def _mix(digest: bytes, data: bytes) -> bytes:
    """Add data to a digest so that the order of additions matters."""
    return _sha1(_add(digest, data))


def _sha1(data: bytes) -> bytes:
    return hashlib.sha1(data, usedforsecurity=False).digest()
