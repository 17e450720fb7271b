"""Executes MULTI/EXEC transactions and WATCH within a single group.

The client's node handles MULTI and queues the commands (`redraft.server.execution.queued_commands`).  It
sends these internal requests to the group:

    WATCH key [key ...]                                      -> the log index at which the watch begins
    EXEC segments { count protocol requests } { index key }  -> the replies, or Null

A *segment* is `count` consecutive raw requests.  Segments are separated by the queued commands that the node
executes itself.  With one segment, the reply is the same as for Redis's EXEC.  With several, it is an array
with one bulk string of replies per segment.  `index` is what WATCH returned for `key`.  A leading zero in
`protocol` marks internal or repeated reads, which do not count as keyspace hits or misses.  A plus sign
before the first `protocol` asks for the transaction's `Position`, which becomes one more element of the
reply.  In a read over several groups, the first `index` may be followed by `:time` (see `at_time`).

A transaction is a single log entry or a single read of the applied state, so no other command can interleave
with it.  If a command fails, only that command is undone.  EXEC never misses a change to a watched key, and
within the limits of `redraft.storage.keyspace.recent_writes` it never reports a false conflict.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterator, Sequence
from contextlib import contextmanager
from itertools import starmap
from typing import Final

from redraft.accel.scan import key_slot
from redraft.base.apply_format import CLOCK_AHEAD_MS_MAX, TRANSACTION_REPLIES_BYTES_MAX, Local
from redraft.base.limits import LARGE_REPLY_BYTES
from redraft.base.long_reply import Reply, join_replies
from redraft.commands.context import REPLY_BYTES_UNLIMITED, Context
from redraft.commands.gates import WRITE_REPLY_LIMITS
from redraft.commands.reply import NULL_ARRAY, array, array_head, bulk, integer

Execute = Callable[[Context, bytes, Sequence[tuple[int, int]]], list[Reply]]
"""A function that executes raw requests and returns their replies, like `execute_served`."""

Segment = tuple[int, int, bytes]
"""A run of queued commands: their count, the RESP version of their replies, and their raw bytes."""

Position = tuple[int, int, int]
"""A point in a group's history: its era, a log index, and a place in that entry.

The positions at which a key is used ascend even if its slot moves, because that begins a later era.
"""
POSITIONED: Final = b"+"
"""The sign with which a number in EXEC, WRITESET or PREPARE asks for the request's position."""
EXACT: Final = b"="
"""The sign before a read's time if its replies show that time."""
READ_AGE_MS_MAX: Final[Local] = 5000
"""A read's exact time is ignored if it is older than this, because the sender's clock may be wrong."""


def position_in(reply: bytes) -> Position:
    """Decode the position in a simple string."""
    era, index, place = reply.split()[0].partition(b"@")[2].split(b".")
    return int(era), int(index), int(place)


def ask_for_position(words: list[bytes]) -> int:
    """Make an internal EXEC ask for its position.  Return the number of other elements in its reply."""
    words[3] = POSITIONED + words[3]
    return int(words[2] if words[1] == b"1" else words[1])


def asks_for_position(words: Sequence[bytes]) -> bool:
    return words[3].startswith(POSITIONED)


def take_position(reply: bytes, count: int) -> tuple[bytes, bytes]:
    """Split the reply to EXEC into an array of its `count` usual elements, and any further simple string."""
    if not reply.startswith(head := array_head(count + 1)):
        return reply, b""
    at = reply.rindex(b"+")
    return array_head(count) + reply[len(head) : at], reply[at:]


def encode_exec(
    segments: Sequence[Segment],
    watched: Sequence[tuple[bytes, int]],
    uncounted: Container[int] = (),
    time: bytes = b"",
) -> list[bytes]:
    """Build the internal EXEC request.  `uncounted` indexes the segments that count no hits or misses."""
    words = [b"EXEC", b"%d" % len(segments)]
    for at, (count, proto, requests) in enumerate(segments):
        words += (b"%d" % count, (b"0%d" if at in uncounted else b"%d") % proto, requests)
    for key, index in watched:
        words += (b"%d" % index, key)
    if time and watched:
        words[_segments_end(words)] += b":" + time
    return words


def watch(ctx: Context, args: list[bytes]) -> bytes:
    """WATCH key [key ...]: return the current log index.

    As a read, WATCH first has expired keys removed by a log entry.  Inside an entry, its only effect is to
    remove them, which `redraft.node.requests.expiry` relies on.
    """
    keyspace = ctx.keyspace
    for key in args[1:]:
        keyspace.find(ctx.slot_of(key), key)
    return integer(keyspace.index - ctx.write)  # Later writes in the current entry must count as changes.


def segments_of(words: Sequence[bytes]) -> list[Segment]:
    """Extract the runs of queued commands from an internal EXEC request."""
    ends = _segments_end(words)
    return [(int(words[at]), int(words[at + 1]), words[at + 2]) for at in range(2, ends, 3)]


def watched_keys(words: Sequence[bytes]) -> Sequence[bytes]:
    """Extract the watched keys from an internal EXEC request."""
    return words[_segments_end(words) + 1 :: 2]


def execute_transaction(ctx: Context, words: list[bytes], execute: Execute) -> Reply:
    """Execute an internal EXEC request, calling `execute` for each run of queued commands."""
    watched = watched_of(words)
    if watched and has_changed(ctx, watched):
        return NULL_ARRAY[ctx.proto]
    if watched and (time := words[_segments_end(words)].partition(b":")[2]):
        with at_time(ctx, time):
            return _execute_segments(ctx, words, execute)
    return _execute_segments(ctx, words, execute)


def _execute_segments(ctx: Context, words: list[bytes], execute: Execute) -> Reply:
    proto = ctx.proto
    left, ctx.reply_bytes_left = ctx.reply_bytes_left, replies_bytes_max(ctx)
    answers = []
    for at, (count, segment_proto, requests) in enumerate(segments_of(words)):
        if words[3 + 3 * at].startswith(b"0"):
            with without_counting(ctx):
                answers.append(execute(ctx, requests, [(count, segment_proto)]))
        else:
            answers.append(execute(ctx, requests, [(count, segment_proto)]))
    ctx.proto, ctx.reply_bytes_left = proto, left
    reply: Reply
    if len(answers) != 1:
        reply = array([bulk(join_replies(replies)) for replies in answers])
    else:
        reply = _joined(ctx, array_head(len(answers[0])), answers[0])
    return ctx.with_position(reply) if asks_for_position(words) else reply


def resume_transaction(
    ctx: Context, begun: bytes, counted_bytes: int, rest: Segment, execute: Execute
) -> Reply:
    """Finish a transaction that was started in C (`native/engine/transactions.c`), and return its reply.

    `begun` is the reply so far, of which `counted_bytes` count toward the reply size limit.
    """
    count, proto, requests = rest
    left, ctx.reply_bytes_left = ctx.reply_bytes_left, replies_bytes_max(ctx) - counted_bytes
    replies = execute(ctx, requests, [(count, proto)])
    ctx.reply_bytes_left = left
    return _joined(ctx, begun, replies)


def replies_bytes_max(ctx: Context) -> int:
    """Return the size of a transaction's replies beyond which its reads get an error."""
    is_limited = not ctx.write or ctx.semantics >= WRITE_REPLY_LIMITS
    bytes_max = min(TRANSACTION_REPLIES_BYTES_MAX, ctx.keyspace.budget.bytes_left // 3)
    return bytes_max if is_limited else REPLY_BYTES_UNLIMITED


def _joined(ctx: Context, head: bytes, replies: list[Reply]) -> Reply:
    if sum(map(len, replies)) > LARGE_REPLY_BYTES:
        return ctx.join_reply([head, *replies])
    return join_replies((head, *replies))


@contextmanager
def at_time(ctx: Context, time: bytes) -> Iterator[None]:
    """Execute a group's part of a read no earlier than a steady time, or at it if it is `EXACT`.

    Other groups may have removed the keys that expire by then.  If this group's clock is behind, the read
    therefore waits for its own such keys to be removed.  Before going back to an exact time, the caller must
    check that no key has expired since.
    """
    own_ms, time_ms = ctx.now_ms, int(time.removeprefix(EXACT) or 0) + ctx.clock_base_ms
    if own_ms - READ_AGE_MS_MAX * time.startswith(EXACT) <= time_ms <= own_ms + CLOCK_AHEAD_MS_MAX:
        ctx.now_ms = time_ms
    try:
        yield
    finally:
        ctx.now_ms = ctx.keyspace.now_ms = own_ms


@contextmanager
def without_counting(ctx: Context) -> Iterator[None]:
    """Exclude the reads in a `with` block from hit and miss statistics and `keymiss` events."""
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
    """Extract (key, log index of its WATCH) for each watched key of an internal EXEC request."""
    positions = range(_segments_end(words), len(words), 2)
    return [(words[at + 1], int(words[at].partition(b":")[0])) for at in positions]


def has_changed(ctx: Context, watched: Sequence[tuple[bytes, int]]) -> bool:
    """Return whether any watched key has changed since the log index at which it was watched."""
    keyspace = ctx.keyspace
    located = [(key_slot(key), key, index) for key, index in watched]
    for slot, key, _index in located:
        keyspace.find(slot, key)  # This removes the key if it has expired, which counts as a change.
    if keyspace.writing:
        keyspace.commit_command()
    return any(starmap(keyspace.has_changed, located))


def _segments_end(words: Sequence[bytes]) -> int:
    return 2 + 3 * int(words[1])
