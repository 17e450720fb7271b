"""The sorted set commands on ranges of ranks, scores or members.

Internally, every range of scores or members is half-open.  Other bounds are converted by using the successor:
the next larger double for a score, or the member with a zero byte appended.

Redis specifies lexicographical ranges only for members with equal scores.  If the scores differ, the result
is that of a linear scan.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import Enum, auto
from functools import partial
from typing import Final

from msgspec import Struct

from redraft.accel.doubles import encode_scored
from redraft.base.long_reply import Reply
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
from redraft.commands.reply import ZERO, array_head, bulk_array, encode_pieces, integer
from redraft.commands.sorted_sets import sorted_set
from redraft.commands.sorted_sets.scores import SCORE_BYTES, pack_bits, parse_bound, sortable_bits
from redraft.commands.sorted_sets.sorted_set import (
    ALL_ROWS,
    MEMBER_AT,
    SCORE_PREFIX,
    Rows,
    SortedSet,
    find,
    members_of,
    names_of,
    scores_of,
)
from redraft.commands.sorted_sets.sorted_set_commands import elements_head, rows_reply
from redraft.storage.engine.interface import Bounds

BAD_SCORE_RANGE: Final = b"ERR min or max is not a float"
BAD_LEX_RANGE: Final = b"ERR min or max not valid string range item"

_EMPTY: Final[Bounds] = (b"", b"")
_NO_ROWS: Final[Rows] = ([], [])


class RangeType(Enum):
    """Whether a sorted set range is given by rank, by score or lexicographically."""

    RANK = auto()
    SCORE = auto()
    LEX = auto()


class RangeRequest(Struct):
    """A parsed range request.  A range by rank uses `ranks`, and the other types use `bounds`."""

    by: RangeType
    reverse: bool
    ranks: tuple[int, int] = (0, -1)
    bounds: Bounds = ALL_ROWS
    offset: int = 0
    limit: int = -1
    """A negative limit means no limit, and a negative offset gives an empty result."""
    with_scores: bool = False


# ---- bounds ----


def score_bounds(low: bytes, high: bytes) -> Bounds:
    """Parse a range of scores into half-open bounds in the score index.  Raises CommandError."""
    low_open, high_open = low[:1] == b"(", high[:1] == b"("
    first, last = parse_bound(low[low_open:]), parse_bound(high[high_open:])
    if first is None or last is None:
        raise CommandError(BAD_SCORE_RANGE)
    start, end = sortable_bits(first) + low_open, sortable_bits(last) + (not high_open)
    return (SCORE_PREFIX + pack_bits(start), SCORE_PREFIX + pack_bits(end)) if start < end else _EMPTY


def lex_bounds(low: bytes, high: bytes) -> Bounds:
    """Parse a lexicographical range into half-open bounds.  Raises CommandError."""
    first, last = _lex_bound(low, beyond=b"("), _lex_bound(high, beyond=b"[")
    if first is None or (last is not None and first >= last):
        return _EMPTY
    return first, last


def _lex_bound(text: bytes, *, beyond: bytes) -> bytes | None:
    """Parse a lexicographical bound, using its successor if its bracket is `beyond`.  `+` gives None."""
    bracket = text[:1]
    if bracket in (b"(", b"["):
        return text[1:] + b"\0" if bracket == beyond else text[1:]
    if text == b"-":
        return b""
    if text == b"+":
        return None
    raise CommandError(BAD_LEX_RANGE)


# ---- rows ----


def _locate(zset: SortedSet, request: RangeRequest) -> tuple[Bounds | None, int, int]:
    """Return a request's (score index bounds, offset, limit).  The bounds are None if a scan is needed."""
    size = zset.member_count
    if request.by is RangeType.RANK:
        start, stop = arguments.index_range(*request.ranks, size)
        return request.bounds if stop else _EMPTY, start, stop - start
    names = _bounds_with_score(zset, request.bounds) if request.by is RangeType.LEX else request.bounds
    limit = size if request.limit < 0 else min(request.limit, size)
    return names if request.offset >= 0 else _EMPTY, request.offset, limit


def _rows(zset: SortedSet | None, request: RangeRequest) -> Rows:
    """Return the score index entries in the requested range."""
    return _NO_ROWS if zset is None else _rows_at(zset, request, *_locate(zset, request))


def _rows_at(zset: SortedSet, request: RangeRequest, bounds: Bounds | None, offset: int, limit: int) -> Rows:
    """Return the score index entries at the place that `_locate` has found."""
    if bounds is None:
        names, values = _scan(zset, request.bounds, reverse=request.reverse)
        return names[offset : offset + limit], values[offset : offset + limit]
    if bounds == _EMPTY or offset >= zset.member_count:
        return _NO_ROWS
    return zset.rows_between(*bounds, offset=offset, limit=limit, reverse=request.reverse)


def _bounds_with_score(zset: SortedSet, bounds: Bounds) -> Bounds | None:
    """Convert lexicographical bounds to score index bounds, or return None if the scores differ."""
    ((first,), _), ((last,), _) = zset.rows(0, 1), zset.rows(0, 1, reverse=True)
    prefix = first[: len(SCORE_PREFIX) + SCORE_BYTES]
    if not last.startswith(prefix):
        return None
    low, high = bounds
    if bounds == _EMPTY:
        return bounds
    return prefix + low, prefix + high if high is not None else None


def _scan(zset: SortedSet, bounds: Bounds, *, reverse: bool) -> Rows:
    """Find a lexicographical range by scanning a sorted set whose scores are not all equal.

    As in Redis, the first and last members are checked against the range.  The result then runs from the
    first member that is not before the range up to the first member that is beyond it.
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


def _parse(
    words: list[bytes], by: RangeType | None, *, reverse: bool = False, storing: bool = False
) -> RangeRequest:
    """Parse `min max [option ...]` into a range request.  Raises CommandError.

    `by` and `reverse` are implied by the command's name.  `by` is None for ZRANGE, which uses options
    instead.
    """
    request = RangeRequest(by or RangeType.RANK, reverse)
    at = 2
    while at < len(words):
        option = words[at].lower()
        if option == b"withscores" and not storing:
            request.with_scores = True
        elif option == b"limit" and len(words) - at > 2:
            request.offset = arguments.integer(words[at + 1])
            request.limit = arguments.integer(words[at + 2])
            at += 2
        elif option == b"rev" and by is None and not request.reverse:
            request.reverse = True
        elif option in _RANGE_TYPES and by is None and request.by is RangeType.RANK:
            request.by = _RANGE_TYPES[option]
        else:
            raise CommandError(SYNTAX)
        at += 1
    _parse_ends(request, words[0], words[1])
    return request


def _parse_ends(request: RangeRequest, first: bytes, last: bytes) -> None:
    if request.limit != -1 and request.by is RangeType.RANK:
        raise CommandError(
            b"ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX"
        )
    if request.with_scores and request.by is RangeType.LEX:
        raise CommandError(b"ERR syntax error, WITHSCORES not supported in combination with BYLEX")
    if request.by is RangeType.RANK:
        request.ranks = arguments.integer(first), arguments.integer(last)
    else:
        parse = score_bounds if request.by is RangeType.SCORE else lex_bounds
        request.bounds = parse(last, first) if request.reverse else parse(first, last)


_RANGE_TYPES: Final = {b"byscore": RangeType.SCORE, b"bylex": RangeType.LEX}


def zrange(ctx: Context, args: list[bytes], by: RangeType | None = None, *, reverse: bool = False) -> Reply:
    """ZRANGE key min max [BYSCORE|BYLEX] [REV] [LIMIT offset count] [WITHSCORES], and its older forms."""
    request = _parse(args[2:], by, reverse=reverse)
    zset = find(ctx, args[1])
    if zset is not None and ctx.allows_long_reads and zset.is_long():
        slices = _slices_between(ctx, args[1], zset, request)
        if slices is not None:
            return long_read(ctx, slices)
    rows = _rows(zset, request)
    return rows_reply(ctx, rows) if request.with_scores else bulk_array(rows[0], MEMBER_AT)


def _slices_between(ctx: Context, key: bytes, zset: SortedSet, request: RangeRequest) -> Slices | None:
    """Return a generator that builds ZRANGE's reply in slices, or None to build it in one step."""
    names, offset, limit = _locate(zset, request)
    skipped = min(offset, zset.member_count - offset - limit) if request.by is RangeType.RANK else offset
    if names is None or names == _EMPTY or not is_long_range(zset, names, offset=skipped, limit=limit):
        return None
    reader = MemberReader(ctx, key, zset, names, reverse=request.reverse, with_values=request.with_scores)
    if not request.with_scores:
        return read_slices(reader, _member_pieces, array_head, offset=offset, limit=limit)
    encode, head = partial(_scored_pieces, ctx.proto, ctx.shortest_doubles), partial(elements_head, ctx.proto)
    return read_slices(reader, encode, head, offset=offset, limit=limit)


def _member_pieces(names: list[bytes], _values: list[bytes]) -> Sequence[bytes]:
    return encode_pieces(names, (MEMBER_AT,))


def _scored_pieces(proto: int, shortest: bool, names: list[bytes], values: list[bytes]) -> Sequence[bytes]:
    return (encode_scored(names, scores_of((names, values)), MEMBER_AT, proto, shortest),)


def zrangestore(ctx: Context, args: list[bytes]) -> bytes:
    """ZRANGESTORE dst src min max [BYSCORE|BYLEX] [REV] [LIMIT offset count]."""
    request = _parse(args[3:], None, storing=True)
    rows = _rows(find(ctx, args[2]), request)
    sorted_set.store(ctx, args[1], names_of(rows), scores_of(rows))
    return integer(len(rows[0]))


# ---- counting and removing ----


def zcount(ctx: Context, args: list[bytes]) -> Reply:
    """ZCOUNT key min max."""
    bounds = score_bounds(args[2], args[3])
    zset = find(ctx, args[1])
    return _count(ctx, args[1], zset, bounds) if zset is not None and bounds != _EMPTY else ZERO


def _count(ctx: Context, key: bytes, zset: SortedSet, names: Bounds) -> Reply:
    low, high = names
    if high is not None and high <= low:
        return ZERO
    return count_range(ctx, key, zset, names, integer) or integer(zset.count_between(low, high))


def zlexcount(ctx: Context, args: list[bytes]) -> Reply:
    """ZLEXCOUNT key min max."""
    bounds = lex_bounds(args[2], args[3])
    zset = find(ctx, args[1])
    if zset is None or bounds == _EMPTY:
        return ZERO
    names = _bounds_with_score(zset, bounds)
    if names is None:
        return integer(len(_scan(zset, bounds, reverse=False)[0]))
    return _count(ctx, args[1], zset, names)


def zremrange(ctx: Context, args: list[bytes], by: RangeType) -> bytes:
    """ZREMRANGEBYRANK|ZREMRANGEBYSCORE|ZREMRANGEBYLEX key min max."""
    request = _parse(args[2:], by)
    zset = find(ctx, args[1])
    if zset is None:
        return ZERO
    bounds, offset, limit = _locate(zset, request)
    if bounds is not None and limit > zset.slice_size:
        count = limit if by is RangeType.RANK else zset.count_between(*bounds)
        if count > zset.slice_size:
            zset.remove_long_range(bounds, offset, count)
            return integer(count)
    rows = _rows_at(zset, request, bounds, offset, limit)
    zset.remove_rows(rows)
    return integer(len(rows[0]))
