"""The commands that add, trim and read the entries of a stream.

XREAD's handler replies immediately even with BLOCK, and the client's node does the waiting.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from redraft.base.changes import KeyEvent
from redraft.base.long_reply import Reply
from redraft.base.resp import CommandError
from redraft.commands import arguments
from redraft.commands.collections.long_read import is_long_range, long_read, read_slices
from redraft.commands.collections.member_reader import MemberReader
from redraft.commands.context import Context
from redraft.commands.errors import wrong_arity
from redraft.commands.gates import LAST_ENTRY_ID
from redraft.commands.reply import NIL, NULL_ARRAY, OK, ZERO, array, array_head, integer
from redraft.commands.streams import stream_id, stream_trim
from redraft.commands.streams.add_request import IDEMPOTENT, AddRequest, options_of, parse_add
from redraft.commands.streams.idempotence import Producers, content_id
from redraft.commands.streams.read_request import parse_read, streams_reply
from redraft.commands.streams.stream import Stream, entries_reply, entry_pieces

# ---- writing ----


def xadd(ctx: Context, args: list[bytes]) -> bytes:
    """XADD key [options] *|id field value [field value ...]."""
    request = parse_add(args, ctx.semantics)
    text, *words = args[request.id_at :]
    requested, sequence_given = (None, False) if text == b"*" else stream_id.parse_new(text)
    if not words or len(words) % 2:
        raise CommandError(wrong_arity(b"xadd"))
    if requested == stream_id.MIN_ID and sequence_given:
        raise CommandError(b"ERR The ID specified in XADD must be greater than 0-0")
    stream = Stream.open_(ctx, args[1]) if request.creates else Stream.find(ctx, args[1])
    if stream is None:
        return NIL[ctx.proto]
    if request.producer:
        added = _add_once(ctx, stream, request, words)
    else:
        added = _new_id(stream.last_id, requested, ctx.to_unix(ctx.now_ms), sequence_given=sequence_given)
        _add(ctx, stream, request, added, words)
    stream.save()
    return stream_id.id_reply(added)


def _add(ctx: Context, stream: Stream, request: AddRequest, entry_id: bytes, words: list[bytes]) -> None:
    stream.append(entry_id, words)
    if request.trim is not None and request.trim.apply(ctx, stream):
        stream.collection.notify(b"xtrim")


def _add_once(ctx: Context, stream: Stream, request: AddRequest, words: list[bytes]) -> bytes:
    """Add an idempotent producer's message unless it is a duplicate, and return its entry ID."""
    producers, iid = Producers(ctx, stream), request.iid or content_id(words)
    if (entry_id := producers.find(request.producer, iid)) is not None:
        producers.duplicates += 1
    else:
        entry_id = _new_id(stream.last_id, None, ctx.to_unix(ctx.now_ms), sequence_given=False)
        if not stream.collection.extra:
            stream.collection.notify(b"new")
        stream.collection.notify(b"xadd")
        producers.remember(request.producer, iid, entry_id)
        _add(ctx, stream, request, entry_id, words)
    producers.save()
    return entry_id


def xadd_events(words: Sequence[bytes], keys: Iterable[bytes]) -> list[KeyEvent]:
    """Return XADD's keyspace events.  With IDMP the handler emits them, because a duplicate has none."""
    return [(b"xadd", key) for key in keys] if IDEMPOTENT.keys().isdisjoint(options_of(words)) else []


def _new_id(last: bytes, requested: bytes | None, now_ms: int, *, sequence_given: bool) -> bytes:
    """Return the ID of a new entry, from the request or the clock; raises CommandError."""
    next_id = stream_id.next_id(last)
    if next_id is None:
        raise CommandError(b"ERR The stream has exhausted the last possible ID, unable to add more items")
    if requested is None:
        return max(next_id, stream_id.pack(now_ms, 0))
    if not sequence_given and requested[:8] == last[:8]:
        requested = next_id if next_id[:8] == requested[:8] else last
    if requested <= last:
        raise CommandError(
            b"ERR The ID specified in XADD is equal or smaller than the target stream top item"
        )
    return requested


def xtrim(ctx: Context, args: list[bytes]) -> bytes:
    """XTRIM key MAXLEN|MINID [=|~] threshold [LIMIT count] [KEEPREF|DELREF|ACKED]."""
    trimming = stream_trim.parse_trim(args, ctx.semantics)
    stream = Stream.find(ctx, args[1])
    if stream is None:
        return ZERO
    deleted = trimming.apply(ctx, stream)
    if deleted:
        stream.save()
    return integer(deleted)


def xsetid(ctx: Context, args: list[bytes]) -> bytes:
    """XSETID key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]."""
    last = stream_id.parse(args[2])
    added, max_deleted = _parse_setid(args, last)
    stream = Stream.existing(ctx, args[1])
    if last < stream.max_deleted_id:
        raise CommandError(b"ERR The ID specified in XSETID is smaller than current max_deleted_entry_id")
    if stream.length and last < stream.highest_id():
        raise CommandError(b"ERR The ID specified in XSETID is smaller than the target stream top item")
    if added is not None and added < stream.length:
        raise CommandError(
            b"ERR The entries_added specified in XSETID is smaller than the target stream length"
        )
    stream.last_id = last
    if added is not None:
        stream.entries_added = added
    if max_deleted != stream_id.MIN_ID:
        stream.max_deleted_id = max_deleted
    stream.save()
    return OK


def _parse_setid(args: list[bytes], last: bytes) -> tuple[int | None, bytes]:
    """Parse XSETID's options ENTRIESADDED and MAXDELETEDID.  Raises CommandError."""
    added, max_deleted = None, stream_id.MIN_ID
    for option, argument in arguments.options(args[3:], b"entriesadded maxdeletedid"):
        if option == b"entriesadded":
            added = arguments.integer(argument)
            if added < 0:
                raise CommandError(b"ERR entries_added must be positive")
        else:
            max_deleted = stream_id.parse(argument)
            if last < max_deleted:
                raise CommandError(
                    b"ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id"
                )
    return added, max_deleted


# ---- reading ----


def xlen(ctx: Context, args: list[bytes]) -> bytes:
    """XLEN key."""
    stream = Stream.find(ctx, args[1])
    return integer(stream.length) if stream is not None else ZERO


def xrange(ctx: Context, args: list[bytes]) -> Reply:
    """XRANGE key start end [COUNT count]."""
    return _range(ctx, args, args[2], args[3], reverse=False)


def xrevrange(ctx: Context, args: list[bytes]) -> Reply:
    """XREVRANGE key end start [COUNT count]."""
    return _range(ctx, args, args[3], args[2], reverse=True)


def _range(ctx: Context, args: list[bytes], start_text: bytes, end_text: bytes, *, reverse: bool) -> Reply:
    start, end = stream_id.parse_start(start_text), stream_id.parse_end(end_text)
    limit = None
    for _, argument in arguments.options(args[4:], b"count"):
        limit = max(0, arguments.integer(argument))
    stream = Stream.find(ctx, args[1])
    if stream is None:
        return array([])
    if limit == 0:
        return NULL_ARRAY[ctx.proto]
    bounds, entries = stream.names(start, end), stream.collection
    if ctx.allows_long_reads and entries.is_long() and is_long_range(entries, bounds, limit=limit):
        reader = MemberReader(ctx, args[1], entries, bounds, reverse=reverse)
        return long_read(ctx, read_slices(reader, entry_pieces, array_head, limit=limit))
    return entries_reply(stream.entries(start, end, limit, reverse=reverse))


def xread(ctx: Context, args: list[bytes]) -> bytes:
    """XREAD [COUNT count] [BLOCK milliseconds] STREAMS key [key ...] id [id ...]."""
    request = parse_read(args, ctx.now_ms, ctx.semantics)
    streams: list[tuple[bytes, Stream, bytes | None]] = []
    for key, text in request.streams:
        stream = Stream.find(ctx, key)
        if text == b"+" and ctx.semantics >= LAST_ENTRY_ID:
            if stream is not None:
                streams.append((key, stream, stream.highest_id()))
            continue
        if text == b"$":
            after = stream.last_id if stream is not None else stream_id.MIN_ID
        elif text == b">":
            raise CommandError(
                b"ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> "
                b"<consumer> option."
            )
        else:
            after = stream_id.parse(text)
        if stream is not None:
            streams.append((key, stream, stream_id.next_id(after)))
    found, size = [], 0
    for key, stream, start in streams:
        # The reply can outgrow the data, because a request may repeat a stream.
        ctx.keyspace.budget.need(3 * size)
        entries = stream.entries(start, limit=request.limit) if start is not None else []
        if entries:
            found.append((key, entries_reply(entries)))
            size += len(found[-1][1])
    return streams_reply(ctx.proto, found)
