"""The list commands.

The handlers of blocking commands never block: they reply with a null if there is no element.  Inside a
transaction, the client receives that null.  Otherwise, the client's node waits and retries the request.
"""

from __future__ import annotations

from itertools import islice
from typing import Final

from redraft.base.apply_format import LONG_READ_BYTES
from redraft.base.databases import name_of
from redraft.base.long_reply import Reply
from redraft.base.resp import CommandError
from redraft.commands import arguments
from redraft.commands.collections.long_read import long_read, read_slices, value_pieces
from redraft.commands.collections.member_reader import MemberReader
from redraft.commands.context import Context
from redraft.commands.errors import (
    NO_SUCH_KEY,
    wrong_arity,
)
from redraft.commands.gates import LREM_COUNT_RANGE
from redraft.commands.lists.elements import find_list, open_list
from redraft.commands.reply import NIL, NULL_ARRAY, OK, ZERO, array, array_head, bulk, bulk_array, integer

_EMPTY_ARRAY: Final = array([])
_MINUS_ONE: Final = integer(-1)


# ---- adding and removing at the ends ----


def push(ctx: Context, args: list[bytes], *, left: bool, creates: bool = True) -> bytes:
    """LPUSH|RPUSH|LPUSHX|RPUSHX key element [element ...]."""
    elements = open_list(ctx, args[1]) if creates else find_list(ctx, args[1])
    if elements is None:
        return ZERO
    elements.push(args[2:], left=left)
    elements.save()
    return integer(elements.size)


def pop(ctx: Context, args: list[bytes], *, left: bool) -> bytes:
    """LPOP|RPOP key [count]."""
    if len(args) > 3:
        raise CommandError(wrong_arity(args[0].lower()))
    count = arguments.non_negative(args[2]) if len(args) == 3 else None
    elements = find_list(ctx, args[1])
    if elements is None:
        return NIL[ctx.proto] if count is None else NULL_ARRAY[ctx.proto]
    if count == 0:
        return _EMPTY_ARRAY
    reply = bulk_array(elements.pop_many(count, left=left)) if count else bulk(elements.pop(left=left))
    elements.save()
    return reply


def pop_first(ctx: Context, keys: list[bytes], count: int, *, left: bool) -> tuple[bytes, list[bytes]] | None:
    """Remove up to `count` elements from the first key that has a list; return the key and the elements.

    Returns None if no key has a list; raises CommandError if an earlier key has another type.
    """
    for key in keys:
        elements = find_list(ctx, key)
        if elements is not None:
            values = elements.pop_many(count, left=left)
            elements.save()
            return key, values
    return None


def lmpop(ctx: Context, args: list[bytes]) -> bytes:
    """LMPOP numkeys key [key ...] LEFT|RIGHT [COUNT count]."""
    keys, end, count = arguments.multi_pop(args[1:], b"left", b"right")
    popped = pop_first(ctx, keys, count, left=end == b"left")
    if popped is None:
        return NULL_ARRAY[ctx.proto]
    return array([bulk(name_of(popped[0])), bulk_array(popped[1])])


# ---- from one list to another ----


def is_left(word: bytes) -> bool:
    """Return True for LEFT, False for RIGHT; raises CommandError for other words."""
    return arguments.choice(word, b"left", b"right") == b"left"


def lmove(ctx: Context, args: list[bytes]) -> bytes:
    """LMOVE source destination LEFT|RIGHT LEFT|RIGHT."""
    return move(ctx, args[1], args[2], from_left=is_left(args[3]), to_left=is_left(args[4]))


def rpoplpush(ctx: Context, args: list[bytes]) -> bytes:
    """RPOPLPUSH source destination."""
    return move(ctx, args[1], args[2], from_left=False, to_left=True)


def move(ctx: Context, source: bytes, destination: bytes, *, from_left: bool, to_left: bool) -> bytes:
    """Move an element between two lists, which may be the same list, and return the reply."""
    elements = find_list(ctx, source)
    if elements is None:
        return NIL[ctx.proto]
    target = open_list(ctx, destination) if destination != source else elements
    value = elements.pop(left=from_left)
    target.push([value], left=to_left)
    elements.save()
    if target is not elements:
        target.save()
    return bulk(value)


# ---- reading ----


def llen(ctx: Context, args: list[bytes]) -> bytes:
    """LLEN key."""
    elements = find_list(ctx, args[1])
    return integer(elements.size) if elements is not None else ZERO


def lrange(ctx: Context, args: list[bytes]) -> Reply:
    """LRANGE key start stop."""
    first, last = map(arguments.integer, args[2:])
    elements = find_list(ctx, args[1])
    if elements is None:
        return _EMPTY_ARRAY
    start, stop = arguments.index_range(first, last, elements.size)
    if not ctx.allows_long_reads or not elements.is_long():
        return bulk_array(elements.values(start, stop))
    if not elements.is_long(stop - start):
        values = elements.values(start, stop)
        # These elements may be much longer than the list's average.
        if sum(map(len, values)) <= LONG_READ_BYTES:
            return bulk_array(values)
    reader = MemberReader(ctx, args[1], elements, elements.names_between(start, stop))
    return long_read(ctx, read_slices(reader, value_pieces, array_head))


def lindex(ctx: Context, args: list[bytes]) -> bytes:
    """LINDEX key index."""
    elements = find_list(ctx, args[1])
    index = elements.resolve_index(arguments.integer(args[2])) if elements is not None else None
    return bulk(elements.get(index)) if elements is not None and index is not None else NIL[ctx.proto]


def lpos(ctx: Context, args: list[bytes]) -> bytes:
    """LPOS key element [RANK rank] [COUNT num-matches] [MAXLEN len]."""
    rank, count, limit = _lpos_options(args[3:])
    elements = find_list(ctx, args[1])
    if elements is None:
        return NIL[ctx.proto] if count is None else _EMPTY_ARRAY
    size, first = elements.size, abs(rank) - 1
    wanted = 1 if count is None else count or size
    matches = elements.matches(args[2], backwards=rank < 0, limit=limit or size)
    indexes = list(islice(matches, min(first, size), min(first + wanted, size)))
    if count is not None:
        return array(list(map(integer, indexes)))
    return integer(indexes[0]) if indexes else NIL[ctx.proto]


def _lpos_options(words: list[bytes]) -> tuple[int, int | None, int]:
    """Parse the options of LPOS into RANK, COUNT (None if absent) and MAXLEN."""
    rank, count, limit = 1, None, 0
    for option, argument in arguments.options(words, b"rank count maxlen"):
        if option == b"rank":
            rank = _rank(argument)
        elif option == b"count":
            count = arguments.non_negative(argument, b"ERR COUNT can't be negative")
        else:
            limit = arguments.non_negative(argument, b"ERR MAXLEN can't be negative")
    return rank, count, limit


def _rank(text: bytes) -> int:
    rank = arguments.negatable(text)
    if not rank:
        raise CommandError(
            b"ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use "
            b"negative to start from the end of the list"
        )
    return rank


# ---- the middle ----


def lset(ctx: Context, args: list[bytes]) -> bytes:
    """LSET key index element."""
    elements = find_list(ctx, args[1])
    if elements is None:
        raise CommandError(NO_SUCH_KEY)
    index = elements.resolve_index(arguments.integer(args[2]))
    if index is None:
        raise CommandError(b"ERR index out of range")
    elements.replace(index, args[3])
    elements.save()
    return OK


def linsert(ctx: Context, args: list[bytes]) -> bytes:
    """LINSERT key BEFORE|AFTER pivot element."""
    where = arguments.choice(args[2], b"before", b"after")
    elements = find_list(ctx, args[1])
    if elements is None:
        return ZERO
    pivot = next(elements.matches(args[3]), None)
    if pivot is None:
        return _MINUS_ONE
    elements.insert(pivot if where == b"before" else pivot + 1, args[4])
    elements.save()
    return integer(elements.size)


def lrem(ctx: Context, args: list[bytes]) -> bytes:
    """LREM key count element: a negative count starts at the end, 0 removes all."""
    count = (arguments.negatable if ctx.semantics >= LREM_COUNT_RANGE else arguments.integer)(args[2])
    elements = find_list(ctx, args[1])
    if elements is None:
        return ZERO
    matches = elements.matches(args[3], backwards=count < 0)
    found, low, high = 0, elements.size, 0
    for index in islice(matches, min(abs(count) or elements.size, elements.size)):
        found, low, high = found + 1, min(low, index), max(high, index)
    if found:
        elements.delete_equal(args[3], low, high, found)
        elements.save()
    return integer(found)


def ltrim(ctx: Context, args: list[bytes]) -> bytes:
    """LTRIM key start stop."""
    first, last = map(arguments.integer, args[2:])
    elements = find_list(ctx, args[1])
    if elements is None:
        return OK
    start, stop = arguments.index_range(first, last, elements.size)
    elements.trim(start, stop)
    elements.save()
    return OK


def blocking_pop(ctx: Context, args: list[bytes], *, left: bool) -> bytes:
    """BLPOP|BRPOP key [key ...] timeout."""
    arguments.timeout_in_seconds(args[-1], ctx.now_ms)
    popped = pop_first(ctx, args[1:-1], 1, left=left)
    return bulk_array([name_of(popped[0]), *popped[1]]) if popped is not None else NULL_ARRAY[ctx.proto]


def blmpop(ctx: Context, args: list[bytes]) -> bytes:
    """BLMPOP timeout numkeys key [key ...] LEFT|RIGHT [COUNT count]."""
    # As in Redis, validate these arguments before the timeout.
    arguments.multi_pop(args[2:], b"left", b"right")
    arguments.timeout_in_seconds(args[1], ctx.now_ms)
    return lmpop(ctx, args[1:])


def blmove(ctx: Context, args: list[bytes]) -> bytes:
    """BLMOVE source destination LEFT|RIGHT LEFT|RIGHT timeout."""
    from_left, to_left = is_left(args[3]), is_left(args[4])
    arguments.timeout_in_seconds(args[5], ctx.now_ms)
    return move(ctx, args[1], args[2], from_left=from_left, to_left=to_left)


def brpoplpush(ctx: Context, args: list[bytes]) -> bytes:
    """BRPOPLPUSH source destination timeout."""
    arguments.timeout_in_seconds(args[3], ctx.now_ms)
    return move(ctx, args[1], args[2], from_left=False, to_left=True)
