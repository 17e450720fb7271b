"""Picks random members of a collection, with the same result on every replica and engine.

In a small collection, every member is equally likely.  A large collection is sorted by its members' hashes,
and `redraft.commands.random_window` picks among them.  That is nearly uniform, and its cost hardly depends
on the size of the collection.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TypeVar, cast

from redraft.base.apply_format import (
    DRAW_STEPS,
    LOADED_MEMBER_BYTES,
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
from redraft.commands.gates import EARLIER_SHUFFLE, PICKS_BEYOND_GAPS
from redraft.commands.random_window import random_window

_Item = TypeVar("_Item")

Member = tuple[bytes, bytes]
"""A member's name, as clients see it, and its value."""


def pick(ctx: Context, collection: Collection) -> Member:
    if collection.packed:
        (name,), (value,) = collection.packed_columns(ctx.random.below(collection.size), 1)
        return name, value
    if collection.member_count <= RANKED_MEMBERS_MAX:
        rank = ctx.random.below(collection.member_count)
        ((name, value),) = collection.members.range(collection.prefix, collection.end, offset=rank, limit=1)
    else:
        start, count = random_window(ctx, collection.member_count, partial(_hash_after, collection))
        name, value = _row_after(collection, start, ctx.random.below(count))
    return name[collection.name_at :], value


def _row_after(collection: Collection, start: int, nth: int) -> tuple[bytes, bytes]:
    """Return the stored name and the value of the `nth` member from a hash on, wrapping around at the end."""
    members, prefix, end = collection.members, collection.prefix, collection.end
    low = prefix + start.to_bytes(NAME_HASH_BYTES)
    found = members.range(low, end, offset=nth, limit=1)
    (row,) = found or members.range(prefix, end, offset=nth - members.count(low, end), limit=1)
    return row


def _hash_after(collection: Collection, start: int, nth: int) -> int:
    return int.from_bytes(_row_after(collection, start, nth)[0][len(collection.prefix) : collection.name_at])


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
    if count < size and size > RANKED_MEMBERS_MAX and count * ratio <= size:
        # Picks can't reach all members if very many have the same hash, so they must not go on for ever.
        chosen: dict[bytes, bytes] = {}
        repeats = 0
        while len(chosen) < count and (
            repeats <= count + RANKED_MEMBERS_MAX or ctx.semantics < PICKS_BEYOND_GAPS
        ):
            name, value = pick(ctx, collection)
            repeats += name in chosen
            chosen[name] = value
        if len(chosen) == count:
            return list(chosen.items())
        collection.visit()
    names = _sample(ctx, collection.members.names(collection.prefix, collection.end), count)
    values = cast("list[bytes]", collection.members.get_many(names))
    return list(zip([name[name_at:] for name in names], values, strict=True))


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
