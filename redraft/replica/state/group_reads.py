"""A group's side of batched cross-group reads (`redraft.transactions.reads.lookups`).

    REDRAFT LOOKUP index[:time] requests keys    -> a bulk string with `Found`

Both lists are MessagePack, and `keys` contains the keys of all requests.  A request gets no reply if one of
its keys has changed after `index`, is locked or is not served, but the other requests are still answered.  A
lookup is never logged.  Requests may be retried, so the coordinator counts the keyspace hits and misses.
`time` is as for `redraft.commands.transaction.at_time`.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import compress
from operator import not_
from typing import Final

import msgspec

from redraft.accel.words import slots_of_keys, split_request
from redraft.base.apply_format import Format
from redraft.base.long_reply import all_whole
from redraft.base.resp import CommandError, encode_request
from redraft.commands.collections.long_read import LongRead
from redraft.commands.context import Context
from redraft.commands.reply import bulk
from redraft.commands.transaction import EXACT, Execute, at_time, without_counting
from redraft.replica.state.request_slots import keys_of_requests

NAME: Final = b"LOOKUP"
NO_REPLY: Final = b""
LIMIT_CODES: Final = (b"-ERR", b"-OOM")
"""The error prefixes that may result from limits shared by all requests of a batched lookup.

Such an error fails the whole lookup, and each request is then retried on its own.
"""

_HEAD: Final = b"*5\r\n" + bulk(b"REDRAFT") + bulk(NAME)
_ERROR: Final[Format] = ord("-")


class Found(msgspec.Struct, array_like=True):
    """A group's reply to REDRAFT LOOKUP."""

    index: int
    """The group's applied index at the time of the lookup."""
    replies: list[bytes]
    """The reply to each request, or only to the first ones if the replies are large."""
    missing: set[bytes]
    """The looked-up keys that don't exist, for counting keyspace misses."""
    time_ms: int = 0
    """The steady time of the group's clock.  Groups tell it since release 0.10."""


_decode_list: Final = msgspec.msgpack.Decoder(list[bytes]).decode
_decode_found: Final = msgspec.msgpack.Decoder(Found).decode


def encode_lookup(index: int, requests: Sequence[bytes], keys: Sequence[bytes], time: bytes = b"") -> bytes:
    since = b"%d:%b" % (index, time) if time else b"%d" % index
    return encode_request([b"REDRAFT", NAME, since, *map(msgspec.msgpack.encode, (requests, keys))])


def keys_of_lookup(request: bytes) -> list[bytes]:
    """Return the keys of a REDRAFT LOOKUP request, or an empty list for any other request."""
    return _decode_list(split_request(request)[4]) if request.startswith(_HEAD) else []


def requests_of_lookup(words: list[bytes]) -> list[bytes]:
    """Return the requests inside a REDRAFT LOOKUP."""
    return _decode_list(words[3])


def decode_found(reply: bytes) -> Found:
    return _decode_found(memoryview(reply)[reply.index(b"\n") + 1 : -2])


def lookup(ctx: Context, words: list[bytes], execute: Execute) -> bytes:
    """Execute a REDRAFT LOOKUP, and return the encoded `Found` as a bulk string."""
    assert not ctx.write, "the replies depend on the memory that is left for them"
    keys, requests = _decode_list(words[4]), requests_of_lookup(words)
    left_out, (index, _, time) = [], words[2].partition(b":")
    if unsettled := _unsettled(ctx, keys, int(index)):
        # This also matches a non-key argument that equals an unsettled key, which only causes a retry.
        left_out = [at for at, each in enumerate(requests) if not unsettled.isdisjoint(split_request(each))]
        keys = [key for key in keys if key not in unsettled]
    for at in reversed(left_out):
        del requests[at]
    if time.startswith(EXACT):  # The time may be earlier than the clock's, but expired keys must stay so.
        ctx.keyspace.engine.expect_keys(keys)
        list(map(ctx.keyspace.find, slots_of_keys(keys), keys))
    with at_time(ctx, time):
        found = _execute(ctx, requests, keys, execute)
    found.time_ms = ctx.now_ms - ctx.clock_base_ms
    for at in left_out:
        if at <= len(found.replies):
            found.replies.insert(at, NO_REPLY)
    encoded = msgspec.msgpack.encode(found)
    ctx.check_reply_size(len(encoded))
    return bulk(encoded)


def _unsettled(ctx: Context, keys: list[bytes], index: int) -> set[bytes]:
    """Return the keys that have changed after `index`, or that are locked, reserved or not served."""
    keyspace = ctx.keyspace
    guarded, modified = keyspace.guarded or (), keyspace.modified
    if keyspace.index <= index and not guarded:
        return set()
    return {
        key
        for slot, key in zip(slots_of_keys(keys), keys, strict=True)
        if (modified is not None and modified[slot] > index and keyspace.has_changed(slot, key, index))
        or (slot in guarded and keyspace.is_withheld(slot, key))
    }


def _execute(ctx: Context, requests: list[bytes], keys: list[bytes], execute: Execute) -> Found:
    """Execute a lookup's requests until the replies grow too large or a read must run incrementally."""
    keyspace, engine = ctx.keyspace, ctx.keyspace.engine
    engine.expect_keys(keys)
    left, long_replies, misses = ctx.reply_bytes_left, ctx.long_replies, keyspace.misses
    with without_counting(ctx):
        made = execute(ctx, b"".join(requests), [(len(requests), ctx.proto)]) if requests else []
        has_missed = keyspace.misses != misses
    if ctx.long_replies != long_replies:
        if isinstance(last := made[-1], LongRead):
            last.slices.close()
        made = [reply for reply in made if not isinstance(reply, LongRead)]
    replies = all_whole(made)
    # The caller charges the combined reply against the size limit.
    ctx.reply_bytes_left, ctx.long_replies = left, long_replies
    if failed := [reply for reply in replies if reply[0] == _ERROR and reply.startswith(LIMIT_CODES)]:
        raise CommandError.of(failed[0])
    # Don't look up the keys of unanswered requests, whose values may be large and on disk.
    if has_missed and len(replies) < len(requests):
        keys = keys_of_requests(b"".join(requests[: len(replies)])) or []
    records = map(engine.get, slots_of_keys(keys), keys) if has_missed else ()
    return Found(keyspace.index, replies, set(compress(keys, map(not_, records))))
