"""The sorted set commands on ranges of ranks, scores or members.

Internally, a range of scores or members includes its start and excludes its end, whatever the brackets in the
request. The value after a score is the next greater one, the value after a member is the member with a zero
byte appended. Lexicographical ranges are specified only for members with equal scores.  If scores differ, the
result is what a scan from one end to the other finds.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from enum import Enum, auto
from functools import partial
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

from redraft.base.resp import CommandError
from redraft.commands import arguments
from redraft.commands.collections.long_read import (
    Slices,
    count_range,
    is_long_range,
    long_read,
    read_slices,
)
from redraft.commands.collections.member_reader import MemberReader
from redraft.commands.context import Context
from redraft.commands.errors import SYNTAX
from redraft.commands.reply import ZERO, array_head, bulk_array, encode_pieces, encode_scored, integer
from redraft.commands.sorted_sets import sorted_set
from redraft.commands.sorted_sets.scores import SCORE_BYTES, pack_bits, parse_bound, sortable_bits
from redraft.commands.sorted_sets.sorted_set import (
    MEMBER_AT,
    SCORE_PREFIX,
    Rows,
    SortedSet,
    find,
    member_names,
    members_of,
    scores_of,
)
from redraft.commands.sorted_sets.sorted_set_commands import elements_head, rows_reply
from redraft.storage.engine.interface import Bounds

BAD_SCORE_RANGE: Final = b"ERR min or max is not a float"
BAD_LEX_RANGE: Final = b"ERR min or max not valid string range item"

_EMPTY: Final[Bounds] = (b"", b"")
_NO_ROWS: Final[Rows] = ([], [])


class RangeType(Enum):
    """What the bounds of a range are."""

    RANK = auto()
    SCORE = auto()
    LEX = auto()


class RangeRequest(Struct, frozen=True):
    """A requested range; `low` and `high` are as in the request, `low` is the bound with the lower scores."""

    by: RangeType
    low: bytes
    high: bytes
    reverse: bool = False
    offset: int = 0
    limit: int = -1
    """A negative limit means none."""
    scores: bool = False
    """WITHSCORES."""


# ---- bounds ----


def score_bounds(low: bytes, high: bytes) -> Bounds:
    """Parse a range of scores; return the bounds of its names.  Raises CommandError."""
    low_open, high_open = low[:1] == b"(", high[:1] == b"("
    first, last = parse_bound(low[low_open:]), parse_bound(high[high_open:])
    if first is None or last is None:
        raise CommandError(BAD_SCORE_RANGE)
    return bounds_between(first, last, low_open=low_open, high_open=high_open)


def bounds_between(low: float, high: float, *, low_open: bool = False, high_open: bool = False) -> Bounds:
    """Return the bounds of the names between two scores; an `open` side excludes its score."""
    first, last = sortable_bits(low) + low_open, sortable_bits(high) + (not high_open)
    return (SCORE_PREFIX + pack_bits(first), SCORE_PREFIX + pack_bits(last)) if first < last else _EMPTY


def lex_bounds(low: bytes, high: bytes) -> Bounds:
    """Parse a range of members; return its bounds.  Raises CommandError."""
    first, last = _lex_bound(low, beyond=b"("), _lex_bound(high, beyond=b"[")
    if first is None or (last is not None and first >= last):
        return _EMPTY
    return first, last


def _lex_bound(text: bytes, *, beyond: bytes) -> bytes | None:
    """Return the given member, or the one after it if its bracket is `beyond`; None for `+`."""
    bracket = text[:1]
    if bracket in (b"(", b"["):
        return text[1:] + b"\0" if bracket == beyond else text[1:]
    if text == b"-":
        return b""
    if text == b"+":
        return None
    raise CommandError(BAD_LEX_RANGE)


def rank_bounds(low: bytes, high: bytes) -> tuple[int, int]:
    """Parse a range of ranks; raises CommandError."""
    return arguments.integer(low), arguments.integer(high)


# ---- rows ----


def rows_by_rank(zset: SortedSet, first: int, last: int, *, reverse: bool = False) -> Rows:
    """Return the rows from one rank to another, both included; negative ranks count from the end."""
    offset, count = _ranks(zset, first, last)
    return zset.rows(offset, count, reverse=reverse) if count else _NO_ROWS


def _ranks(zset: SortedSet, first: int, last: int) -> tuple[int, int]:
    """Return the first rank of a range, and the number of its ranks."""
    size = zset.member_count
    first = max(first + size, 0) if first < 0 else first
    last = last + size if last < 0 else min(last, size - 1)
    return first, max(0, last - first + 1)


def rows_by_score(
    zset: SortedSet, bounds: Bounds, *, reverse: bool = False, offset: int = 0, limit: int = -1
) -> Rows:
    """Return the rows between bounds from `score_bounds`.

    A negative limit means none, a negative offset an empty result.
    """
    if bounds == _EMPTY or offset < 0 or offset >= zset.member_count:
        return _NO_ROWS
    limit_or_none = None if limit < 0 else min(limit, zset.member_count)
    return zset.rows_between(*bounds, offset=offset, limit=limit_or_none, reverse=reverse)


def rows_by_lex(
    zset: SortedSet, bounds: Bounds, *, reverse: bool = False, offset: int = 0, limit: int = -1
) -> Rows:
    """Return the rows between bounds from `lex_bounds`; see `rows_by_score`."""
    with_score = _bounds_with_score(zset, bounds)
    if with_score is not None:
        return rows_by_score(zset, with_score, reverse=reverse, offset=offset, limit=limit)
    if offset < 0:
        return _NO_ROWS
    names, values = _scan(zset, bounds, reverse=reverse)
    end = len(names) if limit < 0 else offset + limit
    return names[offset:end], values[offset:end]


def _bounds_with_score(zset: SortedSet, bounds: Bounds) -> Bounds | None:
    """Return the bounds of the names if all members have the same score, else None."""
    ((first,), _), ((last,), _) = zset.rows(0, 1), zset.rows(0, 1, reverse=True)
    prefix = first[: len(SCORE_PREFIX) + SCORE_BYTES]
    if not last.startswith(prefix):
        return None
    low, high = bounds
    if bounds == _EMPTY:
        return bounds
    return prefix + low, prefix + high if high is not None else None


def _scan(zset: SortedSet, bounds: Bounds, *, reverse: bool) -> Rows:
    """Return what a scan finds in a sorted set with different scores.

    Like Redis, it compares the first and the last member with the range, starts at the first member that is
    not before the range, and stops at the first one after it.
    """
    low, high = bounds
    names, values = rows = zset.rows(0, zset.member_count, reverse=reverse)
    members = members_of(rows)
    first, last = (members[-1], members[0]) if reverse else (members[0], members[-1])
    if bounds == _EMPTY or last < low or (high is not None and first >= high):
        return _NO_ROWS

    def above(member: bytes) -> bool:
        return high is not None and member >= high

    def below(member: bytes) -> bool:
        return member < low

    before, after = (above, below) if reverse else (below, above)
    start = next((at for at, member in enumerate(members) if not before(member)), len(members))
    end = next((at for at in range(start, len(members)) if after(members[at])), len(members))
    return names[start:end], values[start:end]


# ---- requests ----


def parse_range(words: list[bytes], request: RangeRequest | None, *, storing: bool = False) -> RangeRequest:
    """Return the range that [min max option ...] requests; raises CommandError.

    `request` has what the command's name implies.  It is None for ZRANGE, which has options for that.
    """
    parsed = request if request is not None else RangeRequest(RangeType.RANK, b"", b"")
    changes: dict[str, RangeType | bool | int] = {}
    at = 2
    while at < len(words):
        option = words[at].lower()
        if option == b"withscores" and not storing:
            changes["scores"] = True
        elif option == b"limit" and len(words) - at > 2:
            changes["offset"] = arguments.integer(words[at + 1])
            changes["limit"] = arguments.integer(words[at + 2])
            at += 2
        elif option == b"rev" and request is None and "reverse" not in changes:
            changes["reverse"] = True
        elif option in _RANGE_TYPES and request is None and "by" not in changes:
            changes["by"] = _RANGE_TYPES[option]
        else:
            raise CommandError(SYNTAX)
        at += 1
    parsed = replace(parsed, **changes)
    _check_options(parsed)
    swapped = parsed.reverse and parsed.by is not RangeType.RANK
    low, high = (words[1], words[0]) if swapped else (words[0], words[1])
    return replace(parsed, low=low, high=high)


_RANGE_TYPES: Final = {b"byscore": RangeType.SCORE, b"bylex": RangeType.LEX}


def _check_options(request: RangeRequest) -> None:
    if request.limit != -1 and request.by is RangeType.RANK:
        raise CommandError(
            b"ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX"
        )
    if request.scores and request.by is RangeType.LEX:
        raise CommandError(b"ERR syntax error, WITHSCORES not supported in combination with BYLEX")


def _bounds_of(request: RangeRequest) -> Bounds | tuple[int, int]:
    """Return the ranks or the bounds of a requested range; raises CommandError."""
    if request.by is RangeType.RANK:
        return rank_bounds(request.low, request.high)
    parse = score_bounds if request.by is RangeType.SCORE else lex_bounds
    return parse(request.low, request.high)


def rows_in_range(ctx: Context, key: bytes, request: RangeRequest) -> Rows:
    """Return the rows of a requested range; raises CommandError."""
    bounds = _bounds_of(request)
    zset = find(ctx, key)
    return _rows_between(zset, request, bounds) if zset is not None else _NO_ROWS


def _rows_between(zset: SortedSet, request: RangeRequest, bounds: Any) -> Rows:
    if request.by is RangeType.RANK:
        return rows_by_rank(zset, *bounds, reverse=request.reverse)
    rows = rows_by_score if request.by is RangeType.SCORE else rows_by_lex
    return rows(zset, bounds, reverse=request.reverse, offset=request.offset, limit=request.limit)


def _reply_range(ctx: Context, args: list[bytes], request: RangeRequest | None = None) -> bytes:
    parsed = parse_range(args[2:], request)
    bounds = _bounds_of(parsed)
    zset = find(ctx, args[1])
    if zset is None:
        rows = _NO_ROWS
    else:
        if ctx.allows_long_reads and zset.is_long():
            slices = _slices_between(ctx, args[1], zset, parsed, bounds)
            if slices is not None:
                return long_read(ctx, slices)
        rows = _rows_between(zset, parsed, bounds)
    if parsed.scores:
        return rows_reply(ctx, rows)
    return bulk_array(rows[0], MEMBER_AT)


def _slices_between(
    ctx: Context, key: bytes, zset: SortedSet, request: RangeRequest, bounds: Any
) -> Slices | None:
    """Return the slices that make the reply, None if it does not take long."""
    names: Bounds | None = bounds
    offset, limit = request.offset, request.limit
    if request.by is RangeType.RANK:
        names = SCORE_PREFIX, None
        offset, limit = _ranks(zset, *bounds)
    elif request.by is RangeType.LEX:
        names = _bounds_with_score(zset, bounds)
    if names is None or names == _EMPTY or offset < 0:
        return None
    limit = limit if 0 <= limit < zset.member_count else zset.member_count
    if not is_long_range(ctx, zset, names, offset=offset, limit=limit):
        return None
    reader = MemberReader(ctx, key, zset, names, reverse=request.reverse, with_values=request.scores)
    if not request.scores:
        return read_slices(reader, _member_pieces, array_head, offset=offset, limit=limit)
    encode, head = partial(_scored_pieces, ctx.proto, ctx.shortest_doubles), partial(elements_head, ctx.proto)
    return read_slices(reader, encode, head, offset=offset, limit=limit)


def _member_pieces(names: list[bytes], _values: list[bytes]) -> Sequence[bytes]:
    return encode_pieces(names, (MEMBER_AT,))


def _scored_pieces(proto: int, shortest: bool, names: list[bytes], values: list[bytes]) -> Sequence[bytes]:
    return (encode_scored(names, scores_of((names, values)), MEMBER_AT, proto, shortest),)


_REVERSED: Final = RangeRequest(RangeType.RANK, b"", b"", reverse=True)
_SCORES: Final = RangeRequest(RangeType.SCORE, b"", b"")
_SCORES_REVERSED: Final = RangeRequest(RangeType.SCORE, b"", b"", reverse=True)
_MEMBERS: Final = RangeRequest(RangeType.LEX, b"", b"")
_MEMBERS_REVERSED: Final = RangeRequest(RangeType.LEX, b"", b"", reverse=True)


def zrange(ctx: Context, args: list[bytes]) -> bytes:
    """ZRANGE key min max [BYSCORE|BYLEX] [REV] [LIMIT offset count] [WITHSCORES]."""
    return _reply_range(ctx, args)


def zrevrange(ctx: Context, args: list[bytes]) -> bytes:
    """ZREVRANGE key start stop [WITHSCORES]."""
    return _reply_range(ctx, args, _REVERSED)


def zrangebyscore(ctx: Context, args: list[bytes]) -> bytes:
    """ZRANGEBYSCORE key min max [WITHSCORES] [LIMIT offset count]."""
    return _reply_range(ctx, args, _SCORES)


def zrevrangebyscore(ctx: Context, args: list[bytes]) -> bytes:
    """ZREVRANGEBYSCORE key max min [WITHSCORES] [LIMIT offset count]."""
    return _reply_range(ctx, args, _SCORES_REVERSED)


def zrangebylex(ctx: Context, args: list[bytes]) -> bytes:
    """ZRANGEBYLEX key min max [LIMIT offset count]."""
    return _reply_range(ctx, args, _MEMBERS)


def zrevrangebylex(ctx: Context, args: list[bytes]) -> bytes:
    """ZREVRANGEBYLEX key max min [LIMIT offset count]."""
    return _reply_range(ctx, args, _MEMBERS_REVERSED)


def zrangestore(ctx: Context, args: list[bytes]) -> bytes:
    """ZRANGESTORE dst src min max [BYSCORE|BYLEX] [REV] [LIMIT offset count]."""
    rows = rows_in_range(ctx, args[2], parse_range(args[3:], None, storing=True))
    sorted_set.store(ctx, args[1], member_names(members_of(rows)), scores_of(rows))
    return integer(len(rows[0]))


# ---- counting and removing ----


def zcount(ctx: Context, args: list[bytes]) -> bytes:
    """ZCOUNT key min max."""
    bounds = score_bounds(args[2], args[3])
    zset = find(ctx, args[1])
    return _count(ctx, args[1], zset, bounds) if zset is not None and bounds != _EMPTY else ZERO


def _count(ctx: Context, key: bytes, zset: SortedSet, names: Bounds) -> bytes:
    low, high = names
    if high is not None and high <= low:
        return ZERO
    return count_range(ctx, key, zset, names, integer) or integer(zset.count_between(low, high))


def zlexcount(ctx: Context, args: list[bytes]) -> bytes:
    """ZLEXCOUNT key min max."""
    bounds = lex_bounds(args[2], args[3])
    zset = find(ctx, args[1])
    if zset is None or bounds == _EMPTY:
        return ZERO
    names = _bounds_with_score(zset, bounds)
    if names is None:
        return integer(len(_scan(zset, bounds, reverse=False)[0]))
    return _count(ctx, args[1], zset, names)


def _remove(ctx: Context, key: bytes, choose: Callable[[SortedSet], Rows]) -> bytes:
    zset = find(ctx, key)
    if zset is None:
        return ZERO
    rows = choose(zset)
    zset.remove_rows(rows)
    return integer(len(rows[0]))


def zremrangebyrank(ctx: Context, args: list[bytes]) -> bytes:
    """ZREMRANGEBYRANK key start stop."""
    first, last = rank_bounds(args[2], args[3])
    return _remove(ctx, args[1], lambda zset: rows_by_rank(zset, first, last))


def zremrangebyscore(ctx: Context, args: list[bytes]) -> bytes:
    """ZREMRANGEBYSCORE key min max."""
    bounds = score_bounds(args[2], args[3])
    return _remove(ctx, args[1], lambda zset: rows_by_score(zset, bounds))


def zremrangebylex(ctx: Context, args: list[bytes]) -> bytes:
    """ZREMRANGEBYLEX key min max."""
    bounds = lex_bounds(args[2], args[3])
    return _remove(ctx, args[1], lambda zset: rows_by_lex(zset, bounds))
