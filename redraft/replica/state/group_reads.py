"""One group's part of many clients' reads over several groups (`redraft.transactions.reads`).

    REDRAFT LOOKUP index command keys    -> a bulk string with `Found`

It executes a command of one key, such as GET, for each of the keys (MessagePack).  A key that has changed
after `index`, is locked or is not served gets no reply, and does not hold up the others.  It is never part of
an entry.  As keys may be asked for again, the node that asks counts the hits and misses.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec

from redraft.accel.words import split_request
from redraft.base.resp import CommandError, encode_request, error
from redraft.commands.context import Context
from redraft.commands.errors import WRONG_TYPE
from redraft.commands.reply import NIL, bulk
from redraft.commands.transaction import Execute, without_counting

NAME: Final = b"LOOKUP"
NO_REPLY: Final = b""

_HEAD: Final = b"*5\r\n" + bulk(b"REDRAFT") + bulk(NAME)
_ERROR: Final = ord("-")


class Found(msgspec.Struct, array_like=True):
    """What a group has found."""

    index: int
    """The last entry that it had applied."""
    replies: list[bytes]
    """For each key, as MGET has them; for the first keys only if they are large."""


_decode_keys: Final = msgspec.msgpack.Decoder(list[bytes]).decode
_decode_found: Final = msgspec.msgpack.Decoder(Found).decode


def encode_lookup(index: int, command: bytes, keys: Sequence[bytes]) -> bytes:
    """Return the request."""
    return encode_request([b"REDRAFT", NAME, b"%d" % index, command, msgspec.msgpack.encode(keys)])


def keys_of_lookup(request: bytes) -> list[bytes]:
    """Return the keys of such a request, and none for any other."""
    return _decode_keys(split_request(request)[4]) if request.startswith(_HEAD) else []


def decode_found(reply: bytes) -> Found:
    """Read the reply."""
    return _decode_found(memoryview(reply)[reply.index(b"\n") + 1 : -2])


def lookup(ctx: Context, words: list[bytes], execute: Execute) -> bytes:
    """Execute the request."""
    assert not ctx.write, "the replies depend on the memory that is left for them"
    keys = _decode_keys(words[4])
    unsettled = _unsettled(ctx, keys, int(words[2]))
    for at in reversed(unsettled):
        del keys[at]
    ctx.keyspace.engine.expect_keys(keys)
    replies = _execute_for_each(ctx, words[3], keys, execute) if keys else []
    for at in unsettled:
        if at <= len(replies):
            replies.insert(at, NO_REPLY)
    found = msgspec.msgpack.encode(Found(ctx.keyspace.index, replies))
    ctx.check_reply_size(len(found))
    return bulk(found)


def _unsettled(ctx: Context, keys: list[bytes], index: int) -> list[int]:
    """Return the positions of the keys that get no reply."""
    keyspace = ctx.keyspace
    guarded = keyspace.guarded or ()
    if keyspace.index <= index and not guarded:
        return []
    return [
        at
        for at, (slot, key) in enumerate(zip(ctx.slots_of(keys), keys, strict=True))
        if keyspace.has_changed(slot, key, index) or (slot in guarded and keyspace.is_withheld(slot, key))
    ]


def _execute_for_each(ctx: Context, command: bytes, keys: list[bytes], execute: Execute) -> list[bytes]:
    head = b"*2\r\n$%d\r\n%b\r\n" % (len(command), command)
    requests = b"".join([b"%b$%d\r\n%b\r\n" % (head, len(key), key) for key in keys])
    left = ctx.reply_bytes_left
    with ctx.whole_replies(), without_counting(ctx):
        replies = execute(ctx, requests, [(len(keys), ctx.proto)])
    ctx.reply_bytes_left = left  # the replies are parts of one reply, which the caller counts
    return [reply if reply[0] != _ERROR else _instead_of_error(ctx, reply) for reply in replies]


def _instead_of_error(ctx: Context, reply: bytes) -> bytes:
    if reply != error(WRONG_TYPE):
        raise CommandError.of(reply)
    return NIL[ctx.proto]
