"""Picks random members of a collection, with the same result on every replica and engine.

In a small collection, every member is equally likely.  A large collection is sorted by its members' hashes,
so we seek to a random hash and choose one of the next `RANDOM_WINDOW` members.  This is nearly uniform, and
its cost does not depend on the size of the collection.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TypeVar, cast

from redraft.base.apply_format import (
    DRAW_STEPS,
    LOADED_MEMBER_BYTES,
    RANDOM_WINDOW,
    RANKED_MEMBERS_MAX,
    REPEATED_MEMBERS_MAX,
    SHUFFLED_RATIO,
    SHUFFLED_RATIO_0_1,
)
from redraft.base.resp import CommandError
from redraft.commands import arguments
from redraft.commands.arguments import INT64_MAX
from redraft.commands.collections.collection import NAME_HASH_BYTES, Collection
from redraft.commands.context import Context
from redraft.commands.errors import OUT_OF_RANGE, SYNTAX
from redraft.commands.gates import EARLIER_SHUFFLE

_Item = TypeVar("_Item")

Member = tuple[bytes, bytes]
"""A member's name, as clients see it, and its value."""


def pick(ctx: Context, collection: Collection) -> Member:
    if collection.packed:
        (name,), (value,) = collection.packed_columns(ctx.random.below(collection.size), 1)
        return name, value
    members, prefix, end = collection.members, collection.prefix, collection.end
    if collection.member_count <= RANKED_MEMBERS_MAX:
        chosen = members.range(prefix, end, offset=ctx.random.below(collection.member_count), limit=1)
    else:
        low = prefix + ctx.random.below(1 << 32).to_bytes(NAME_HASH_BYTES, "big")
        ahead = ctx.random.below(RANDOM_WINDOW)
        chosen = members.range(low, end, offset=ahead, limit=1)
        if not chosen:  # The window wraps around the end of the collection.
            chosen = members.range(prefix, end, offset=ahead - members.count(low, end), limit=1)
    ((name, value),) = chosen
    return name[collection.name_at :], value


def count_and_option(words: list[bytes], option: bytes) -> tuple[int, bool]:
    """Parse count [WITHVALUES] or count [WITHSCORES]; raises CommandError."""
    count = arguments.negatable(words[0])
    has_option = len(words) > 1
    if has_option and (len(words) > 2 or words[1].lower() != option):
        raise CommandError(SYNTAX)
    if has_option and abs(count) > INT64_MAX // 2:
        raise CommandError(OUT_OF_RANGE)
    return count, has_option


def pick_many(ctx: Context, collection: Collection, count: int) -> list[Member]:
    """Pick `count` distinct random members, or allow repeats if `count` is negative.  Raises CommandError."""
    collection.visit(min(count, collection.member_count) if count > 0 else -count)
    if count >= 0:
        return pick_distinct(ctx, collection, count)
    return _repeated(ctx, partial(pick, ctx, collection), count)


def pick_from(ctx: Context, members: list[Member], count: int) -> list[Member]:
    """Pick `count` distinct random members from a list, or allow repeats if `count` is negative."""
    if count >= 0:
        return _sample(ctx, members, count)
    return _repeated(ctx, lambda: members[ctx.random.below(len(members))], count)


def _repeated(ctx: Context, draw: Callable[[], Member], count: int) -> list[Member]:
    if count < -REPEATED_MEMBERS_MAX:
        raise CommandError(OUT_OF_RANGE)
    ctx.keyspace.budget.spend(-count * DRAW_STEPS)
    ctx.keyspace.budget.need(-count * 2 * LOADED_MEMBER_BYTES)
    chosen: list[Member] = []
    size = 0
    for _ in range(-count):
        name, value = draw()
        chosen.append((name, value))
        size += len(name) + len(value)
        ctx.check_reply_size(size)
    return chosen


def pick_distinct(ctx: Context, collection: Collection, count: int) -> list[Member]:
    """Return `count` distinct members, or all if there are fewer."""
    size, name_at = collection.member_count, collection.name_at
    if collection.packed:
        return _sample(ctx, list(zip(*collection.packed_columns(0, size), strict=True)), count)
    collection.hold(2 * min(count, size))
    ctx.keyspace.budget.spend(min(count, size) * DRAW_STEPS // 4)
    ratio = SHUFFLED_RATIO if ctx.semantics >= EARLIER_SHUFFLE else SHUFFLED_RATIO_0_1
    if count >= size or size <= RANKED_MEMBERS_MAX or count * ratio > size:
        names = _sample(ctx, collection.members.names(collection.prefix, collection.end), count)
        values = cast("list[bytes]", collection.members.get_many(names))
        return list(zip([name[name_at:] for name in names], values, strict=True))
    chosen: dict[bytes, bytes] = {}
    while len(chosen) < count:
        name, value = pick(ctx, collection)
        chosen[name] = value
    return list(chosen.items())


def _sample(ctx: Context, items: list[_Item], count: int) -> list[_Item]:
    """Reduce a list in place to `count` random items.  A list that is short enough is left unchanged."""
    size = len(items)
    if count < size:
        below = ctx.random.below
        for at in range(count):  # This is a partial Fisher-Yates shuffle.
            other = at + below(size - at)
            items[at], items[other] = items[other], items[at]
        del items[count:]
    return items
