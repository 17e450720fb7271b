"""The sorted set commands on individual members.

The handlers of blocking pops reply immediately, and the client's node does the waiting.  See `range_commands`
for ranges, and `sorted_set_operations` for commands that combine several sorted sets.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import partial
from itertools import compress
from math import isnan
from typing import Final

from msgspec import Struct

from redraft.accel.doubles import double_text, encode_scored
from redraft.base.apply_format import TOGETHER_MIN, Format
from redraft.base.databases import name_of
from redraft.base.long_reply import Reply
from redraft.base.resp import CommandError
from redraft.commands import arguments
from redraft.commands.collections.collection import Collection, Columns
from redraft.commands.collections.long_read import count_range
from redraft.commands.collections.member_scan import scan_members
from redraft.commands.collections.random_members import count_and_option, pick, pick_many
from redraft.commands.context import Context
from redraft.commands.errors import (
    SYNTAX,
    wrong_arity,
)
from redraft.commands.reply import (
    NIL,
    NULL_ARRAY,
    ZERO,
    array,
    array_head,
    bulk,
    bulk_array,
    integer,
)
from redraft.commands.sorted_sets import sorted_set
from redraft.commands.sorted_sets.scores import score_argument as parsed_score
from redraft.commands.sorted_sets.scores import score_arguments, unpack_many
from redraft.commands.sorted_sets.sorted_set import (
    LARGE,
    MEMBER_AT,
    Rows,
    SortedSet,
    find,
    member_names,
    members_of,
    names_before,
    scores_of,
)
from redraft.storage.engine.value_record import ZSET

_INTEGER_MAX: Final[Format] = 1 << 62
_NOT_A_NUMBER: Final = b"ERR resulting score is not a number (NaN)"


def elements_head(proto: int, count: int) -> bytes:
    """Encode the array header of a reply with `count` members and their scores."""
    return b"*%d\r\n" % (count if proto == 3 else 2 * count)


def elements_reply(ctx: Context, members: Sequence[bytes], scores: Sequence[float], skip: int = 0) -> bytes:
    """Return members with their scores: an array of pairs (RESP3), or a flat array (RESP2).

    The first `skip` bytes of each member are left out.
    """
    head = elements_head(ctx.proto, len(members))
    return head + encode_scored(members, scores, skip, ctx.proto, ctx.shortest_doubles)


def rows_reply(ctx: Context, rows: Rows) -> bytes:
    """Encode score index entries as a reply of members with scores."""
    return elements_reply(ctx, rows[0], scores_of(rows), MEMBER_AT)


# ---- adding ----


class AddOptions(Struct, frozen=True):
    """The options of ZADD."""

    absent: bool = False
    """Whether NX was given, so existing members are not updated."""
    present: bool = False
    """Whether XX was given, so new members are not added."""
    greater: bool = False
    less: bool = False
    """With GT a score may only increase, and with LT it may only decrease."""
    changed: bool = False
    """Whether CH was given, so the reply counts updated members as well as new ones."""
    increment: bool = False
    """Whether INCR was given, so the score is added to the member's current score."""

    def allows(self, old: float | None, score: float) -> bool:
        """Return whether a member with the score `old`, or a new one if that is None, may get `score`."""
        if old is None:
            return not self.present
        return not (self.absent or (self.less and score >= old) or (self.greater and score <= old))


_PLAIN: Final = AddOptions()
_INCREMENT: Final = AddOptions(increment=True)
_OPTIONS: Final = {
    b"nx": "absent",
    b"xx": "present",
    b"gt": "greater",
    b"lt": "less",
    b"ch": "changed",
    b"incr": "increment",
}


def add_one(
    zset: SortedSet, options: AddOptions, member: bytes, score: float
) -> tuple[bool, bool, float | None]:
    """Add a member or change its score, without saving; return (added, changed, score).

    The score is None if the options prevented the change.  Raises CommandError if it would be NaN.
    """
    old = zset.score(member)
    if options.increment and old is not None and not options.absent:
        score += old
        if isnan(score):
            raise CommandError(_NOT_A_NUMBER)
    if not options.allows(old, score):
        return False, False, None
    if score == old:
        return False, False, score
    zset.set_score(member, score, old)
    return old is None, old is not None, score


def _add_distinct(zset: SortedSet, options: AddOptions, scores: dict[bytes, float]) -> tuple[int, int]:
    """Do what `add_one` does for many members of a set with the flag `LARGE`; return (added, changed)."""
    names = member_names(scores)
    old = zset.scores_of(names)
    written = [new != was and options.allows(was, new) for was, new in zip(old, scores.values(), strict=True)]
    old = list(compress(old, written))
    zset.set_scores(list(compress(names, written)), list(compress(scores.values(), written)), old)
    added = old.count(None)
    return added, len(old) - added


def add(
    ctx: Context, key: bytes, options: AddOptions, members: list[bytes], scores: list[float]
) -> tuple[int, int, float | None]:
    """Add members with their scores, in order; return (added, changed, the result of INCR)."""
    zset = sorted_set.open_(ctx, key)
    if options.present and not zset.size:
        return 0, 0, None
    flags = zset.flags
    if not zset.is_compact(len(members), 0):
        zset.convert()
    added = changed = 0
    last = None
    elements: Iterable[tuple[bytes, float]] = zip(members, scores, strict=True)
    if zset.flags & LARGE and len(members) >= TOGETHER_MIN:
        # Members do not affect each other, so only the repetitions of a member must follow one by one.
        first: dict[bytes, float] = {}
        repeated = []
        for member, score in elements:
            if member in first:
                repeated.append((member, score))
            else:
                first[member] = score
        added, changed = _add_distinct(zset, options, first)
        elements = repeated
    for member, score in elements:
        new, other, last = add_one(zset, options, member, score)
        added += new
        changed += other
    if added or changed or zset.flags != flags:
        zset.save()
    return added, changed, last


def parse_add_options(words: list[bytes], at: int) -> tuple[AddOptions, int]:
    """Parse ZADD's options from position `at`, and return them with the position that follows."""
    chosen = {}
    while at < len(words) and (option := _OPTIONS.get(words[at].lower())) is not None:
        chosen[option] = True
        at += 1
    return AddOptions(**chosen) if chosen else _PLAIN, at


def check_add_options(options: AddOptions) -> None:
    """Raise CommandError for contradictory options."""
    if options.absent and options.present:
        raise CommandError(b"ERR XX and NX options at the same time are not compatible")
    if options.absent + options.greater + options.less > 1:
        raise CommandError(b"ERR GT, LT, and/or NX options at the same time are not compatible")


def zadd(ctx: Context, args: list[bytes]) -> bytes:
    """ZADD key [NX|XX] [GT|LT] [CH] [INCR] score member [score member ...]."""
    options, at = parse_add_options(args, 2)
    pairs = len(args) - at
    if not pairs or pairs % 2:
        raise CommandError(SYNTAX)
    check_add_options(options)
    if options.increment and pairs > 2:
        raise CommandError(b"ERR INCR option supports a single increment-element pair")
    added, changed, last = add(ctx, args[1], options, args[at + 1 :: 2], score_arguments(args[at::2]))
    if options.increment:
        return ctx.double(last) if last is not None else NIL[ctx.proto]
    return integer(added + changed if options.changed else added)


def zincrby(ctx: Context, args: list[bytes]) -> bytes:
    """ZINCRBY key increment member."""
    _, _, score = add(ctx, args[1], _INCREMENT, [args[3]], [parsed_score(args[2])])
    assert score is not None
    return ctx.double(score)


# ---- removing ----


def zrem(ctx: Context, args: list[bytes]) -> bytes:
    """ZREM key member [member ...]."""
    zset = find(ctx, args[1])
    if zset is None:
        return ZERO
    deleted = zset.remove_many(args[2:])
    if deleted:
        zset.save()
    return integer(deleted)


def zpop(ctx: Context, args: list[bytes], *, reverse: bool) -> bytes:
    """ZPOPMIN|ZPOPMAX key [count]."""
    if len(args) > 3:
        raise CommandError(SYNTAX)
    count = arguments.non_negative(args[2]) if len(args) == 3 else 1
    zset = find(ctx, args[1])
    if zset is None or not count:
        return array([])
    rows = zset.rows(0, count, reverse=reverse)
    zset.remove_rows(rows)
    if len(args) == 3:
        return rows_reply(ctx, rows)
    return array([bulk(members_of(rows)[0]), ctx.double(scores_of(rows)[0])])


def zmpop(ctx: Context, args: list[bytes]) -> bytes:
    """ZMPOP numkeys key [key ...] <MIN|MAX> [COUNT count]."""
    keys, end, count = arguments.multi_pop(args[1:], b"min", b"max")
    popped = pop_first(ctx, keys, count, reverse=end == b"max")
    if popped is None:
        return NULL_ARRAY[ctx.proto]
    key, rows = popped
    pairs = encode_scored(rows[0], scores_of(rows), MEMBER_AT, ctx.proto, ctx.shortest_doubles, True)
    return array([bulk(name_of(key)), array_head(len(rows[0])) + pairs])


def pop_first(ctx: Context, keys: list[bytes], count: int, *, reverse: bool) -> tuple[bytes, Rows] | None:
    """Remove up to `count` members from the first key that has a sorted set; return the key and their rows.

    Returns None if no key has one; raises CommandError if an earlier key has another type.
    """
    for key in keys:
        zset = find(ctx, key)
        if zset is not None:
            rows = zset.rows(0, count, reverse=reverse)
            zset.remove_rows(rows)
            return key, rows
    return None


# ---- reading ----


def zcard(ctx: Context, args: list[bytes]) -> bytes:
    """ZCARD key."""
    zset = find(ctx, args[1])
    return integer(zset.member_count) if zset is not None else ZERO


def zscore(ctx: Context, args: list[bytes]) -> bytes:
    """ZSCORE key member."""
    zset = find(ctx, args[1])
    score = zset.score(args[2]) if zset is not None else None
    return ctx.double(score) if score is not None else NIL[ctx.proto]


def zmscore(ctx: Context, args: list[bytes]) -> bytes:
    """ZMSCORE key member [member ...]."""
    zset, nil = find(ctx, args[1]), NIL[ctx.proto]
    if zset is None:
        return array([nil] * (len(args) - 2))
    return array([
        ctx.double(score) if score is not None else nil for score in zset.scores(args[2:])
    ])  # fmt: skip


def zrank(ctx: Context, args: list[bytes], *, reverse: bool) -> Reply:
    """ZRANK|ZREVRANK key member [WITHSCORE]."""
    if len(args) > 4:
        raise CommandError(wrong_arity(args[0].lower()))
    if len(args) == 4 and args[3].lower() != b"withscore":
        raise CommandError(SYNTAX)
    zset = find(ctx, args[1])
    score = zset.score(args[2]) if zset is not None else None
    if zset is None or score is None:
        return NULL_ARRAY[ctx.proto] if len(args) == 4 else NIL[ctx.proto]
    with_score = [ctx.double(score)] if len(args) == 4 else None

    def reply(rank: int) -> bytes:
        return array([integer(rank), *with_score]) if with_score else integer(rank)

    before = names_before(args[2], score, reverse=reverse)
    return count_range(ctx, args[1], zset, before, reply) or reply(zset.count_between(*before))


def zrandmember(ctx: Context, args: list[bytes]) -> bytes:
    """ZRANDMEMBER key [count [WITHSCORES]]: with a negative count, members can be repeated."""
    if len(args) == 2:
        zset = find(ctx, args[1])
        return bulk(pick(ctx, zset)[0]) if zset is not None else NIL[ctx.proto]
    count, with_scores = count_and_option(args[2:], b"withscores")
    zset = find(ctx, args[1])
    chosen = pick_many(ctx, zset, count) if zset is not None else []
    if zset is not None and zset.packed and count >= zset.member_count:
        chosen.reverse()  # Redis returns a whole sorted set in descending order.
    if not with_scores:
        return bulk_array([member for member, _ in chosen])
    return elements_reply(
        ctx, [member for member, _ in chosen], unpack_many([packed for _, packed in chosen])
    )


def zscan(ctx: Context, args: list[bytes]) -> bytes:
    """ZSCAN key cursor [MATCH pattern] [COUNT count] [NOSCORES]."""
    return scan_members(ctx, args, ZSET, partial(_scanned, ctx), SortedSet, b"noscores")


def _scanned(ctx: Context, zset: Collection, members: list[bytes], packed: list[bytes]) -> Columns:
    """Format the scores for ZSCAN.  As in Redis, a compact set writes integral scores as integers."""
    is_compact, shortest = not zset.flags & LARGE, ctx.shortest_doubles
    return members, [
        b"%d" % score
        if is_compact and abs(score) <= _INTEGER_MAX and score.is_integer()
        else double_text(score, shortest)
        for score in unpack_many(packed)
    ]


def bzpop(ctx: Context, args: list[bytes], *, reverse: bool) -> bytes:
    """BZPOPMIN|BZPOPMAX key [key ...] timeout."""
    arguments.timeout_in_seconds(args[-1], ctx.now_ms)
    popped = pop_first(ctx, args[1:-1], 1, reverse=reverse)
    if popped is None:
        return NULL_ARRAY[ctx.proto]
    key, rows = popped
    return array([bulk(name_of(key)), bulk(members_of(rows)[0]), ctx.double(scores_of(rows)[0])])


def bzmpop(ctx: Context, args: list[bytes]) -> bytes:
    """BZMPOP timeout numkeys key [key ...] <MIN|MAX> [COUNT count]."""
    arguments.multi_pop(args[2:], b"min", b"max")
    arguments.timeout_in_seconds(args[1], ctx.now_ms)
    return zmpop(ctx, args[1:])
