"""The string commands, except LCS, INCREX, those that compare values and those on bits."""

from __future__ import annotations

from collections.abc import Sequence

from redraft.base.apply_format import FLAT_BYTES_MAX, LONG_READ_BYTES, VALUE_BYTES_MAX
from redraft.base.long_reply import Reply
from redraft.base.resp import CommandError
from redraft.commands import arguments, long_double
from redraft.commands.arguments import INT32_MAX, INT64_MAX, INT64_MIN
from redraft.commands.collections.key_reader import has_many_keys, read_many_keys
from redraft.commands.context import Context
from redraft.commands.errors import (
    NOT_FINITE,
    NOT_FLOAT,
    OVERFLOW,
    TOO_LONG,
    wrong_arity,
)
from redraft.commands.gates import CONDITIONAL_SET, LONG_STRINGS
from redraft.commands.reply import EMPTY_BULK, NIL, OK, ONE, ZERO, array, array_head, bulk, integer
from redraft.commands.strings import comparisons, set_options
from redraft.commands.strings.long_string import LongString
from redraft.commands.strings.long_string_reads import StringRange, read_strings, read_values
from redraft.commands.strings.string_value import (
    StringValue,
    find_value,
    overwrite,
    overwrite_long,
    set_deadline,
    string_of,
)
from redraft.commands.strings.uploads import UploadedValue, body_of_value
from redraft.storage.engine.value_record import (
    STRING,
    computed_body,
    deadline_of,
    integer_body,
    string_body,
    with_body_of,
    with_deadline,
)


def find_string(ctx: Context, key: bytes, bytes_max: int = VALUE_BYTES_MAX) -> tuple[bytes, bytes] | None:
    """Return a string's record and a copy of its value, or None if the key is missing.

    This is meant for numbers and other short strings.  The value is truncated to `bytes_max + 1` bytes, which
    is enough to reject it as too long.  Raises CommandError for the wrong type.
    """
    found = find_value(ctx, key)
    return (found.record, found.read(0, min(len(found), bytes_max + 1))) if found is not None else None


def get(ctx: Context, args: list[bytes]) -> Reply:
    """GET key."""
    found = find_value(ctx, args[1])
    return NIL[ctx.proto] if found is None else _reply_with(ctx, args[1], found)


def _reply_with(ctx: Context, key: bytes, string: StringValue) -> Reply:
    if isinstance(string, LongString):
        return read_strings(ctx, [StringRange(key, string, 0, len(string))])
    return string.reply()


def set_(ctx: Context, args: list[bytes]) -> Reply:
    """SET key value [NX|XX|IFEQ|IFNE value|IFDEQ|IFDNE digest] [GET] [EX|PX|EXAT|PXAT time|KEEPTTL]."""
    key, body = args[1], body_of_value(args[2])
    keyspace, slot = ctx.keyspace, ctx.slot_of(key)
    # This is a fast path for SET with only an expiry time.
    if len(args) == 5 and (unit := args[3].lower()) in set_options.EXPIRY:
        keyspace.put(slot, key, with_deadline(body, set_options.deadline_ms(ctx, b"set", unit, args[4])))
        return OK
    is_newer = ctx.semantics >= CONDITIONAL_SET
    options = set_options.parse(args[3:], set_options.OF_SET if is_newer else set_options.OF_OLDER_SET)
    deadline_ms = options.deadline_ms(ctx, b"set")
    reply = get(ctx, args) if options.get else OK
    old = keyspace.find(slot, key)
    if options.condition and not _is_allowed(ctx, key, options):
        return reply if options.get else NIL[ctx.proto]
    keyspace.put(slot, key, _record(body, deadline_ms, old if options.expiry == b"keepttl" else None))
    return reply


def _is_allowed(ctx: Context, key: bytes, options: set_options.Options) -> bool:
    """Return whether a key meets a condition such as NX or IFEQ.  Raises CommandError."""
    if options.condition in comparisons.COMPARISONS:
        return comparisons.holds(options.condition, options.operand, find_value(ctx, key))
    return (ctx.keyspace.find(ctx.slot_of(key), key) is None) == (options.condition == b"nx")


def _record(body: bytes, deadline_ms: int | None, kept: bytes | None) -> bytes:
    """Build a record that expires at `deadline_ms`, or else keeps the expiry time of the record `kept`."""
    if deadline_ms is not None:
        return with_deadline(body, deadline_ms)
    return with_body_of(kept, body) if kept is not None else body


def setnx(ctx: Context, args: list[bytes]) -> bytes:
    """SETNX key value."""
    slot = ctx.slot_of(args[1])
    if ctx.keyspace.find(slot, args[1]) is not None:
        return ZERO
    ctx.keyspace.put(slot, args[1], body_of_value(args[2]))
    return ONE


def setex(ctx: Context, args: list[bytes], unit: bytes) -> bytes:
    """SETEX key seconds value, and PSETEX key milliseconds value."""
    deadline_ms = set_options.deadline_ms(ctx, args[0].lower(), unit, args[2])
    ctx.keyspace.put(ctx.slot_of(args[1]), args[1], with_deadline(body_of_value(args[3]), deadline_ms))
    return OK


def getset(ctx: Context, args: list[bytes]) -> Reply:
    """GETSET key value."""
    reply = get(ctx, args)
    ctx.keyspace.put(ctx.slot_of(args[1]), args[1], body_of_value(args[2]))
    return reply


def getdel(ctx: Context, args: list[bytes]) -> Reply:
    """GETDEL key."""
    reply = get(ctx, args)
    ctx.keyspace.remove(ctx.slot_of(args[1]), args[1])
    return reply


def getex(ctx: Context, args: list[bytes]) -> Reply:
    """GETEX key [EX|PX|EXAT|PXAT time|PERSIST]."""
    options = set_options.parse(args[2:], set_options.OF_GETEX)
    found = find_value(ctx, args[1])
    if found is None:
        return NIL[ctx.proto]
    record, reply = found.record, _reply_with(ctx, args[1], found)
    deadline_ms = options.deadline_ms(ctx, b"getex")
    if deadline_ms is not None or (options.expiry == b"persist" and deadline_of(record) is not None):
        set_deadline(ctx, args[1], record, deadline_ms)
    return reply


def append(ctx: Context, args: list[bytes]) -> bytes:
    """APPEND key value."""
    found = find_value(ctx, args[1])
    if type(args[2]) is UploadedValue:
        return _write_upload(ctx, args[1], found, len(found or b""), args[2].string)
    if found is None and (len(args[2]) <= FLAT_BYTES_MAX or ctx.semantics < LONG_STRINGS):
        ctx.keyspace.put(ctx.slot_of(args[1]), args[1], string_body(args[2]))
        return integer(len(args[2]))
    size = len(found) if found is not None else 0
    if size + len(args[2]) > VALUE_BYTES_MAX:
        raise CommandError(TOO_LONG)
    overwrite(ctx, args[1], found, size, args[2])
    return integer(size + len(args[2]))


def _write_upload(ctx: Context, key: bytes, old: StringValue | None, at: int, upload: LongString) -> bytes:
    """Write an argument that was uploaded in parts into a string, reusing aligned pieces without copying."""
    if at + len(upload) > VALUE_BYTES_MAX:
        raise CommandError(TOO_LONG)
    return integer(overwrite_long(ctx, key, old, at, upload.pieces(0, len(upload))))


def strlen(ctx: Context, args: list[bytes]) -> bytes:
    """STRLEN key."""
    found = find_value(ctx, args[1])
    return integer(len(found)) if found is not None else ZERO


def setrange(ctx: Context, args: list[bytes]) -> bytes:
    """SETRANGE key offset value."""
    offset, patch = arguments.integer(args[2]), args[3]
    if offset < 0:
        raise CommandError(b"ERR offset is out of range")
    found = find_value(ctx, args[1])
    if type(patch) is UploadedValue:
        return _write_upload(ctx, args[1], found, offset, patch.string)
    size = len(found) if found is not None else 0
    if not patch:
        return integer(size)
    if offset + len(patch) > VALUE_BYTES_MAX:
        raise CommandError(TOO_LONG)
    overwrite(ctx, args[1], found, offset, patch)
    return integer(max(size, offset + len(patch)))


def check_setrange(words: Sequence[memoryview]) -> None:
    """Reject a SETRANGE whose result would be too long regardless of the key's current value."""
    if (arguments.parse_integer(bytes(words[2][:32])) or 0) + len(words[3]) > VALUE_BYTES_MAX:
        raise CommandError(TOO_LONG)


def getrange(ctx: Context, args: list[bytes]) -> Reply:
    """GETRANGE key start end, and SUBSTR."""
    start, end = arguments.integer(args[2]), arguments.integer(args[3])
    found = find_value(ctx, args[1])
    if found is None or (start < 0 and end < 0 and start > end):
        return EMPTY_BULK
    size = len(found)
    start = max(start + size, 0) if start < 0 else start
    end = max(end + size, 0) if end < 0 else end
    end = min(end + 1, size)
    if isinstance(found, LongString) and end - start > FLAT_BYTES_MAX:
        return read_strings(ctx, [StringRange(args[1], found, start, end)])
    return bulk(found.read(start, end)) if start < end else EMPTY_BULK


def _add(ctx: Context, key: bytes, increment: int) -> bytes:
    """Increment a key's integer value, treating a missing key as 0, and return the reply."""
    slot = ctx.slot_of(key)
    found = find_string(ctx, key, long_double.TEXT_BYTES_MAX)
    if found is None:
        record, number = b":", 0
    else:
        record, value = found
        number = arguments.integer(value)
    number += increment
    if not INT64_MIN <= number <= INT64_MAX:
        raise CommandError(OVERFLOW)
    body = integer_body(number)
    ctx.keyspace.put(slot, key, with_body_of(record, body))
    return body


def incr(ctx: Context, args: list[bytes]) -> bytes:
    """INCR key."""
    return _add(ctx, args[1], 1)


def decr(ctx: Context, args: list[bytes]) -> bytes:
    """DECR key."""
    return _add(ctx, args[1], -1)


def incrby(ctx: Context, args: list[bytes]) -> bytes:
    """INCRBY key increment."""
    return _add(ctx, args[1], arguments.integer(args[2]))


def decrby(ctx: Context, args: list[bytes]) -> bytes:
    """DECRBY key decrement."""
    decrement = arguments.integer(args[2])
    if decrement == INT64_MIN:
        raise CommandError(b"ERR decrement would overflow")
    return _add(ctx, args[1], -decrement)


def incrbyfloat(ctx: Context, args: list[bytes]) -> bytes:
    """INCRBYFLOAT key increment."""
    found = find_string(ctx, args[1], long_double.TEXT_BYTES_MAX)
    record, value = found if found is not None else (b"$", b"0")
    number, increment = long_double.parse(value), long_double.parse(args[2])
    if number is None or increment is None:
        raise CommandError(NOT_FLOAT)
    total = long_double.add(number, increment)
    if total is None:
        raise CommandError(NOT_FINITE)
    text = long_double.format_decimal(total)
    ctx.keyspace.put(ctx.slot_of(args[1]), args[1], with_body_of(record, decimal_body(text)))
    return bulk(text)


def decimal_body(text: bytes) -> bytes:
    """Return the record body for a floating-point sum, whose OBJECT ENCODING is never "int"."""
    return computed_body(text) if b"." not in text else string_body(text)


def mget(ctx: Context, args: list[bytes]) -> Reply:
    """MGET key [key ...]: null for keys of other types."""
    if has_many_keys(args) and (read := read_many_keys(ctx, args[1:], read_values)) is not None:
        return read
    nil = NIL[ctx.proto]
    keyspace = ctx.keyspace
    replies: list[bytes] = []
    unread: dict[int, StringRange] = {}  # The long strings are keyed by their position in the reply.
    strings_size = copied = 0
    for slot, key in zip(ctx.slots_of(args[1:]), args[1:], strict=True):
        record = keyspace.find(slot, key)
        if record is None:
            replies.append(nil)
        elif record[0] == STRING:
            replies.append(record)
            keyspace.budget.need(copied := copied + len(record))
        else:
            string = string_of(keyspace, slot, key, record)
            if string is not None:
                strings_size += len(string)
                ctx.check_reply_size(strings_size)  # Check the size before copying another string.
            if isinstance(string, LongString):
                unread[len(replies)] = StringRange(key, string, 0, len(string))
                replies.append(b"")
            else:
                replies.append(string.reply() if string is not None else nil)
    size = sum(map(len, replies))
    if unread:
        size += sum(part.end for part in unread.values())
        if ctx.write:  # In a log entry, every release must apply the limit to exactly the same size.
            size += sum(len(b"$%d\r\n\r\n" % part.end) for part in unread.values())
    ctx.check_reply_size(size)
    if unread or size > LONG_READ_BYTES:
        parts = [unread.get(at, reply) for at, reply in enumerate(replies)] if unread else replies
        return read_strings(ctx, [array_head(len(parts)), *parts])
    return array(replies)


def mset(ctx: Context, args: list[bytes]) -> bytes:
    """MSET key value [key value ...]."""
    _put_pairs(ctx, args)
    return OK


def msetnx(ctx: Context, args: list[bytes]) -> bytes:
    """MSETNX key value [key value ...]."""
    if len(args) % 2 == 1 and any(ctx.keyspace.find(ctx.slot_of(key), key) is not None for key in args[1::2]):
        return ZERO
    _put_pairs(ctx, args)
    return ONE


def msetex(ctx: Context, args: list[bytes]) -> bytes:
    """MSETEX numkeys key value [key value ...] [NX|XX] [EX|PX|EXAT|PXAT time|KEEPTTL]."""
    count = arguments.in_range(args[1], b"ERR invalid numkeys value", 1, INT32_MAX)
    end = 2 + 2 * count
    if end > len(args):
        raise CommandError(b"ERR wrong number of key-value pairs")
    options = set_options.parse(args[end:], set_options.OF_MSETEX)
    deadline_ms = options.deadline_ms(ctx, b"msetex")
    keyspace, keys = ctx.keyspace, args[2:end:2]
    if options.condition and not all(_is_allowed(ctx, key, options) for key in keys):
        return ZERO
    for slot, key, value in zip(ctx.slots_of(keys), keys, args[3:end:2], strict=True):
        kept = keyspace.find(slot, key) if options.expiry == b"keepttl" else None
        keyspace.put(slot, key, _record(string_body(value), deadline_ms, kept))
    return ONE


def _put_pairs(ctx: Context, args: list[bytes]) -> None:
    if len(args) % 2 == 0:
        raise CommandError(wrong_arity(args[0].lower()))
    keys = args[1::2]
    ctx.keyspace.put_all(ctx.slots_of(keys), keys, map(string_body, args[2::2]))
