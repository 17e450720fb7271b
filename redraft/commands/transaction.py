"""Transactions as one group executes them: EXEC with all queued commands, and the indexes for WATCH.

The node handles clients' MULTI, EXEC and WATCH (`redraft.server.execution.queued_commands`).  It sends to a
group

    WATCH key [key ...]                                      -> the index as of which the keys are watched
    EXEC segments { count protocol requests } { index key }  -> the replies, or Null

A segment is a run of `count` raw requests that were queued one after the other.  Between two segments the
client queued a command that the node executes itself.  The reply for one segment is that of Redis's EXEC; for
several segments it is an array with one bulk string each, which holds the segment's replies.  `index` is the
reply to WATCH for `key`.  A protocol with a leading zero marks reads that the node makes for its own purposes
or repeats: they are no hits or misses.  Release 0.2 reads the same number, and counts them.

A transaction is one entry, or one read of the applied state, so no other command runs in between.  If a
command fails, only that command is undone.  EXEC never misses a change of a watched key, and within the
limits of `redraft.storage.keyspace.recent_writes` it reports no other.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterator, Sequence
from contextlib import contextmanager

from redraft.accel.scan import key_slot
from redraft.base.limits import LARGE_REPLY_BYTES, TRANSACTION_REPLIES_BYTES_MAX
from redraft.base.long_reply import whole
from redraft.commands import semantics
from redraft.commands.context import REPLY_BYTES_UNLIMITED, Context
from redraft.commands.reply import NULL_ARRAY, array, array_head, bulk, integer

Execute = Callable[[Context, bytes, Sequence[tuple[int, int]]], list[bytes]]
"""`redraft.replica.state.execute.execute_served`."""

Segment = tuple[int, int, bytes]
"""The number of requests, the protocol of their replies, and the requests' bytes."""


def encode_exec(
    segments: Sequence[Segment], watched: Sequence[tuple[bytes, int]], uncounted: Container[int] = ()
) -> list[bytes]:
    """Return the words of an EXEC for a group; `uncounted` has positions of segments."""
    words = [b"EXEC", b"%d" % len(segments)]
    for at, (count, proto, requests) in enumerate(segments):
        words += (b"%d" % count, (b"0%d" if at in uncounted else b"%d") % proto, requests)
    for key, index in watched:
        words += (b"%d" % index, key)
    return words


def watch(ctx: Context, args: list[bytes]) -> bytes:
    """WATCH key [key ...]: a read; expired keys are removed first, by an entry.

    In an entry it removes them itself, and has no other effect.  Reads use that (`read_expiry`).
    """
    keyspace = ctx.keyspace
    for key in args[1:]:
        keyspace.find(ctx.slot_of(key), key)
    return integer(keyspace.index - ctx.write)  # later changes of the current entry count as changes


def segments_of(words: Sequence[bytes]) -> list[Segment]:
    """Return the segments of an EXEC for a group."""
    ends = _segments_end(words)
    return [(int(words[at]), int(words[at + 1]), words[at + 2]) for at in range(2, ends, 3)]


def watched_keys(words: Sequence[bytes]) -> Sequence[bytes]:
    """Return the watched keys of an EXEC for a group."""
    return words[_segments_end(words) + 1 :: 2]


def execute_transaction(ctx: Context, words: list[bytes], execute: Execute) -> bytes:
    """Execute an EXEC for a group; `execute` runs the requests of a segment."""
    proto = ctx.proto
    watched = watched_of(words)
    if watched and has_changed(ctx, watched):
        return NULL_ARRAY[proto]
    left, ctx.reply_bytes_left = ctx.reply_bytes_left, replies_bytes_max(ctx)
    answers = []
    for at, (count, segment_proto, requests) in enumerate(segments_of(words)):
        if words[3 + 3 * at].startswith(b"0"):
            with without_counting(ctx):
                answers.append(execute(ctx, requests, [(count, segment_proto)]))
        else:
            answers.append(execute(ctx, requests, [(count, segment_proto)]))
    ctx.proto, ctx.reply_bytes_left = proto, left
    if len(answers) != 1:
        return array([bulk(b"".join(map(whole, replies))) for replies in answers])
    (replies,) = answers
    return _joined(ctx, array_head(len(replies)), replies)


def resume_transaction(
    ctx: Context, begun: bytes, counted_bytes: int, rest: Segment, execute: Execute
) -> bytes:
    """Execute the rest of a transaction that C has begun (`native/engine/transactions.c`); return its reply.

    `begun` is the reply so far, of which `counted_bytes` count towards the limit.
    """
    count, proto, requests = rest
    left, ctx.reply_bytes_left = ctx.reply_bytes_left, replies_bytes_max(ctx) - counted_bytes
    replies = execute(ctx, requests, [(count, proto)])
    ctx.reply_bytes_left = left
    return _joined(ctx, begun, replies)


def replies_bytes_max(ctx: Context) -> int:
    """Return the size of a transaction's replies beyond which its reads get an error."""
    is_limited = not ctx.write or ctx.semantics >= semantics.RELEASE_0_2
    bytes_max = min(TRANSACTION_REPLIES_BYTES_MAX, ctx.keyspace.budget.bytes_left // 3)
    return bytes_max if is_limited else REPLY_BYTES_UNLIMITED


def _joined(ctx: Context, head: bytes, replies: list[bytes]) -> bytes:
    if sum(map(len, replies)) > LARGE_REPLY_BYTES:
        return ctx.join_reply([head, *replies])
    return b"".join((head, *replies))


@contextmanager
def without_counting(ctx: Context) -> Iterator[None]:
    """Let reads be no hits or misses, and have no `keymiss` events."""
    keyspace = ctx.keyspace
    lookups = keyspace.hits, keyspace.misses
    missed = keyspace.changes.missed if keyspace.changes is not None else None
    missed_count = len(missed or ())
    try:
        yield
    finally:
        keyspace.hits, keyspace.misses = lookups
        if missed:
            del missed[missed_count:]


def watched_of(words: Sequence[bytes]) -> list[tuple[bytes, int]]:
    """Return the watched keys of an EXEC for a group, each with its index."""
    return [(words[at + 1], int(words[at])) for at in range(_segments_end(words), len(words), 2)]


def has_changed(ctx: Context, watched: Sequence[tuple[bytes, int]]) -> bool:
    """Whether one of the keys has changed after its index."""
    keyspace = ctx.keyspace
    located = [(key_slot(key), key, index) for key, index in watched]
    for slot, key, _index in located:
        keyspace.find(slot, key)  # removes an expired key, which counts as a change
    if keyspace.writing:
        keyspace.commit_command()
    keyspace.free_dropped()
    return any(keyspace.has_changed(slot, key, index) for slot, key, index in located)


def _segments_end(words: Sequence[bytes]) -> int:
    return 2 + 3 * int(words[1])
