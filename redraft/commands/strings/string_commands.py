"""The string commands, except LCS and those on bits."""

from __future__ import annotations

from typing import Final, NamedTuple

from redraft.base.limits import LONG_READ_BYTES, VALUE_BYTES_MAX
from redraft.base.resp import CommandError
from redraft.commands import arguments, long_double, semantics
from redraft.commands.arguments import INT64_MAX, INT64_MIN
from redraft.commands.collections.key_reader import has_many_keys, read_many_keys
from redraft.commands.context import Context
from redraft.commands.errors import (
    NOT_FINITE,
    NOT_FLOAT,
    OVERFLOW,
    SYNTAX,
    TOO_LONG,
    invalid_expire_time,
    wrong_arity,
)
from redraft.commands.reply import EMPTY_BULK, NIL, OK, ONE, ZERO, array, array_head, bulk, integer
from redraft.commands.strings.long_string import FLAT_BYTES_MAX, LongString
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
from redraft.engine.value_record import (
    STRING,
    computed_body,
    deadline_of,
    integer_body,
    string_body,
    with_body_of,
    with_deadline,
)


def find_string(ctx: Context, key: bytes, bytes_max: int = VALUE_BYTES_MAX) -> tuple[bytes, bytes] | None:
    """Return (record, payload) of a string, None without the key; raises CommandError for another type.

    It copies the payload: for numbers and other short strings.  One of more than `bytes_max` bytes is cut
    after one more byte, which is enough to refuse it.
    """
    found = find_value(ctx, key)
    return (found.record, found.read(0, min(len(found), bytes_max + 1))) if found is not None else None


def get(ctx: Context, args: list[bytes]) -> bytes:
    """GET key."""
    found = find_value(ctx, args[1])
    return NIL[ctx.proto] if found is None else _reply_with(ctx, args[1], found)


def _reply_with(ctx: Context, key: bytes, string: StringValue) -> bytes:
    if isinstance(string, LongString):
        return read_strings(ctx, [StringRange(key, string, 0, len(string))])
    return string.reply()


class _Options(NamedTuple):
    """Options of SET and GETEX; `deadline` is (option name, argument) of EX, PX, EXAT or PXAT."""

    when_missing: bool = False
    when_present: bool = False
    get: bool = False
    keep: bool = False
    persist: bool = False
    deadline: tuple[bytes, bytes] | None = None


_EXPIRY: Final = frozenset((b"ex", b"px", b"exat", b"pxat"))


def _options(words: list[bytes], *, setting: bool) -> _Options:
    """Parse the options of SET (`setting`) or GETEX; contradictory options are syntax errors."""
    seen: set[bytes] = set()
    deadline = None
    rest = iter(words)
    for word in rest:
        option = word.lower()
        other_options = seen - {option}
        if option in _EXPIRY:
            argument = next(rest, None)
            if argument is None or other_options & _EXPIRY or other_options & {b"keepttl", b"persist"}:
                raise CommandError(SYNTAX)
            deadline = (option, argument)
        elif setting and option in {b"nx", b"xx"}:
            if other_options & {b"nx", b"xx"}:
                raise CommandError(SYNTAX)
        elif option == (b"keepttl" if setting else b"persist"):
            if other_options & _EXPIRY:
                raise CommandError(SYNTAX)
        elif not (setting and option == b"get"):
            raise CommandError(SYNTAX)
        seen.add(option)
    return _Options(
        b"nx" in seen, b"xx" in seen, b"get" in seen, b"keepttl" in seen, b"persist" in seen, deadline
    )


def _deadline_ms(ctx: Context, name: bytes, unit: bytes, argument: bytes) -> int:
    """Return the deadline for EX, PX, EXAT or PXAT; raises CommandError if it is out of range."""
    time = arguments.integer(argument)
    if unit in {b"ex", b"exat"}:
        time *= 1000
    is_relative = unit in {b"ex", b"px"}
    base_ms = ctx.now_ms if is_relative else 0
    if time <= 0 or time > INT64_MAX - base_ms:
        raise CommandError(invalid_expire_time(name))
    return time + base_ms if is_relative else ctx.from_unix(time)


def set_(ctx: Context, args: list[bytes]) -> bytes:
    """SET key value [NX|XX] [GET] [EX|PX|EXAT|PXAT time|KEEPTTL]."""
    key, value = args[1], args[2]
    keyspace, slot = ctx.keyspace, ctx.slot_of(key)
    if len(args) == 5 and (unit := args[3].lower()) in _EXPIRY:  # fast path for the usual form
        keyspace.put(slot, key, with_deadline(body_of_value(value), _deadline_ms(ctx, b"set", unit, args[4])))
        return OK
    options = _options(args[3:], setting=True)
    body = body_of_value(value)
    record = (
        body
        if options.deadline is None
        else with_deadline(body, _deadline_ms(ctx, b"set", *options.deadline))
    )
    reply = get(ctx, args) if options.get else OK
    old = keyspace.find(slot, key)
    if (options.when_missing and old is not None) or (options.when_present and old is None):
        return reply if options.get else NIL[ctx.proto]
    if options.keep and old is not None:
        record = with_body_of(old, body)
    keyspace.put(slot, key, record)
    return reply


def setnx(ctx: Context, args: list[bytes]) -> bytes:
    """SETNX key value."""
    slot = ctx.slot_of(args[1])
    if ctx.keyspace.find(slot, args[1]) is not None:
        return ZERO
    ctx.keyspace.put(slot, args[1], body_of_value(args[2]))
    return ONE


def setex(ctx: Context, args: list[bytes]) -> bytes:
    """SETEX key seconds value."""
    deadline_ms = _deadline_ms(ctx, b"setex", b"ex", args[2])
    ctx.keyspace.put(ctx.slot_of(args[1]), args[1], with_deadline(body_of_value(args[3]), deadline_ms))
    return OK


def psetex(ctx: Context, args: list[bytes]) -> bytes:
    """PSETEX key milliseconds value."""
    deadline_ms = _deadline_ms(ctx, b"psetex", b"px", args[2])
    ctx.keyspace.put(ctx.slot_of(args[1]), args[1], with_deadline(body_of_value(args[3]), deadline_ms))
    return OK


def getset(ctx: Context, args: list[bytes]) -> bytes:
    """GETSET key value."""
    reply = get(ctx, args)
    ctx.keyspace.put(ctx.slot_of(args[1]), args[1], body_of_value(args[2]))
    return reply


def getdel(ctx: Context, args: list[bytes]) -> bytes:
    """GETDEL key."""
    reply = get(ctx, args)
    ctx.keyspace.remove(ctx.slot_of(args[1]), args[1])
    return reply


def getex(ctx: Context, args: list[bytes]) -> bytes:
    """GETEX key [EX|PX|EXAT|PXAT time|PERSIST]."""
    options = _options(args[2:], setting=False)
    found = find_value(ctx, args[1])
    if found is None:
        return NIL[ctx.proto]
    record, reply = found.record, _reply_with(ctx, args[1], found)
    if options.deadline is not None:
        set_deadline(ctx, args[1], record, _deadline_ms(ctx, b"getex", *options.deadline))
    elif options.persist and deadline_of(record) is not None:
        set_deadline(ctx, args[1], record, None)
    return reply


def append(ctx: Context, args: list[bytes]) -> bytes:
    """APPEND key value."""
    found = find_value(ctx, args[1])
    if type(args[2]) is UploadedValue:
        return _write_upload(ctx, args[1], found, len(found or b""), args[2].string)
    if found is None and (len(args[2]) <= FLAT_BYTES_MAX or ctx.semantics < semantics.RELEASE_0_2):
        ctx.keyspace.put(ctx.slot_of(args[1]), args[1], string_body(args[2]))
        return integer(len(args[2]))
    size = len(found) if found is not None else 0
    if size + len(args[2]) > VALUE_BYTES_MAX:
        raise CommandError(TOO_LONG)
    overwrite(ctx, args[1], found, size, args[2])
    return integer(size + len(args[2]))


def _write_upload(ctx: Context, key: bytes, old: StringValue | None, at: int, upload: LongString) -> bytes:
    """Write an uploaded argument into a string; pieces that fit as they are, are not copied."""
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


def getrange(ctx: Context, args: list[bytes]) -> bytes:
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
    """Add to an integer; a missing key counts as 0."""
    slot = ctx.slot_of(key)
    found = find_string(ctx, key, long_double.TEXT_BYTES_MAX)
    record, number = (found[0], arguments.integer(found[1])) if found is not None else (b":", 0)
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
    body = computed_body(text) if b"." not in text else string_body(text)
    ctx.keyspace.put(ctx.slot_of(args[1]), args[1], with_body_of(record, body))
    return bulk(text)


def mget(ctx: Context, args: list[bytes]) -> bytes:
    """MGET key [key ...]: null for keys of other types."""
    if has_many_keys(args) and (read := read_many_keys(ctx, args[1:], read_values)) is not None:
        return read
    nil = NIL[ctx.proto]
    keyspace = ctx.keyspace
    replies: list[bytes] = []
    unread: dict[int, StringRange] = {}  # by position in the reply
    strings_size = 0
    for slot, key in zip(ctx.slots_of(args[1:]), args[1:], strict=True):
        record = keyspace.find(slot, key)
        if record is None:
            replies.append(nil)
        elif record[0] == STRING:
            replies.append(record)
        else:
            string = string_of(keyspace, slot, key, record)
            if string is not None:
                strings_size += len(string)
                ctx.check_reply_size(strings_size)  # before the next one is read
            if isinstance(string, LongString):
                unread[len(replies)] = StringRange(key, string, 0, len(string))
                replies.append(b"")
            else:
                replies.append(string.reply() if string is not None else nil)
    size = sum(map(len, replies))
    if unread:
        size += sum(part.end for part in unread.values())
        if ctx.write:  # in an entry the limit is part of the semantics, to the byte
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


def _put_pairs(ctx: Context, args: list[bytes]) -> None:
    if len(args) % 2 == 0:
        raise CommandError(wrong_arity(args[0].lower()))
    keys = args[1::2]
    ctx.keyspace.put_all(ctx.slots_of(keys), keys, map(string_body, args[2::2]))
