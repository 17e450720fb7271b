"""Intersections, unions and differences of sets, and their commands.

The operations compare stored names, which are members prefixed with their hashes.  A result has the same
order on every replica, and for small sets that order matches Redis.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import compress, repeat
from operator import attrgetter, is_not, not_
from typing import NamedTuple

from redraft.accel.words import hashed_names
from redraft.base.apply_format import LOOKUP_BATCH_SIZE
from redraft.base.long_reply import Reply
from redraft.commands import arguments
from redraft.commands.collections.collection import NAME_HASH_BYTES, Collection
from redraft.commands.collections.long_read import Slices, long_read, name_pieces, reply_of
from redraft.commands.collections.member_reader import MemberReader
from redraft.commands.context import Context
from redraft.commands.errors import NEGATIVE_LIMIT
from redraft.commands.gates import SMALL_SET_ORDER
from redraft.commands.reply import bulk_members, integer, set_head
from redraft.commands.sets.members import find_set, in_small_set_order, store_set

Combine = Callable[[list[Collection | None]], list[bytes]]
"""A set operation, which maps its input sets (None if missing) to the result's stored member names."""


def names_of(collection: Collection) -> list[bytes]:
    """Return all members of a set or sorted set, each prefixed with its hash."""
    if collection.packed:
        return hashed_names(collection.packed_names())
    return _names(collection, collection.prefix, None)


def _names(collection: Collection, low: bytes, limit: int | None) -> list[bytes]:
    return _renamed(collection.members.names(low, collection.end, limit=limit), collection.prefix, b"")


def _renamed(names: list[bytes], prefix: bytes, new_prefix: bytes) -> list[bytes]:
    """Replace the prefix of stored names, which differs between sets and sorted sets."""
    at = len(prefix)
    return names if prefix == new_prefix else [new_prefix + name[at:] for name in names]


def _batches(collection: Collection) -> Iterator[list[bytes]]:
    """Yield a collection's hash-prefixed members in batches."""
    if collection.packed:
        yield names_of(collection)
        return
    low = collection.prefix
    while names := _names(collection, low, LOOKUP_BATCH_SIZE):
        yield names
        low = collection.prefix + names[-1] + b"\0"


def visit_all(sets: list[Collection | None]) -> None:
    """Charge the request's budget up front for reading all the sets.  Raises CommandError."""
    found = [collection for collection in sets if collection is not None]
    if found:
        count = sum(each.member_count for each in found)
        found[0].budget.visit(count, sum(each.member_count * each.member_bytes for each in found) // count)


def intersections(sets: list[Collection | None]) -> Iterator[list[bytes]]:
    """Yield the members that are in all sets, in batches."""
    present = [collection for collection in sets if collection is not None]
    if len(present) < len(sets):
        return
    smallest, *others = sorted(present, key=lambda collection: collection.member_count)
    for batch in _batches(smallest):
        smallest.visit(len(batch) * len(sets), at_once=False)
        names = batch
        for other in others:
            names = list(compress(names, _contains(names, other)))
            if not names:
                break
        yield names


def count_up_to(sets: list[Collection | None], limit: int) -> int:
    """Return the size of the intersection, at most `limit` unless it is 0."""
    total = 0
    for names in intersections(sets):
        total += len(names)
        if limit and total >= limit:
            return limit
    return total


def intersection(sets: list[Collection | None]) -> list[bytes]:
    """Return the members that are in all sets."""
    common: list[bytes] = []
    for names in intersections(sets):
        common += names
        hold(min(filter(None, sets), key=attrgetter("member_count")), len(common))
    return common


def hold(source: Collection | None, members: int, besides: int = 0) -> int:
    """Check that the memory budget covers `members` members of a set plus `besides` bytes.

    Return the estimated size of one member.
    """
    if source is None:
        return 0
    source.hold(members, besides)
    return source.loaded_bytes


def union(sets: list[Collection | None]) -> list[bytes]:
    """Return the members that are in at least one set."""
    visit_all(sets)
    names: dict[bytes, None] = {}
    held = 0
    for found in sets:
        if found is not None:
            before, member_bytes = len(names), hold(found, found.member_count, held)
            names.update(zip(names_of(found), repeat(None)))
            held += (len(names) - before) * member_bytes
    return list(names)


def difference(sets: list[Collection | None]) -> list[bytes]:
    """Return the members of the first set that are in no other."""
    if sets[0] is None:
        return []
    sets[0].visit(sets[0].member_count)
    names = names_of(sets[0])
    for other in sets[1:]:
        if other is not None and names:
            other.visit(min(other.member_count, len(names)))
            names = list(compress(names, map(not_, _contains(names, other))))
    return names


def _contains(names: list[bytes], collection: Collection) -> Iterator[bool]:
    """Return whether a set contains each name.

    The set is read in full if it is smaller than the list of names.
    """
    if collection.packed:
        return iter(collection.has_many_packed([name[NAME_HASH_BYTES:] for name in names]))
    if collection.member_count < len(names):
        return map(frozenset(names_of(collection)).__contains__, names)
    values = collection.members.get_many(
        [collection.prefix + name for name in names] if collection.prefix else names
    )
    return map(partial(is_not, None), values)


# ---- in slices ----


class PackedReader:
    """The `MemberReader` interface for a packed set, whose immutable body is read in a single slice."""

    def __init__(self, collection: Collection) -> None:
        self._collection = collection
        self.finished = False

    def read(self) -> tuple[list[bytes], list[bytes]]:
        self.finished = True
        return names_of(self._collection), []

    def contains(self, names: list[bytes]) -> list[bool]:
        return list(_contains(names, self._collection))


class Source(NamedTuple):
    """An input set of a set operation, with the reader that reads it in slices."""

    found: Collection
    reader: MemberReader | PackedReader


def _source(ctx: Context, key: bytes, found: Collection) -> Source:
    if found.packed:
        return Source(found, PackedReader(found))
    return Source(found, MemberReader(ctx, key, found, (found.prefix, found.end), with_values=False))


@contextmanager
def _reading(sources: list[Source | None]) -> Iterator[None]:
    """Let the readers of all sources observe writes."""
    with ExitStack() as stack:
        for source in sources:
            if source is not None and isinstance(source.reader, MemberReader):
                stack.enter_context(source.reader)
        yield


FindSlices = Callable[[list[Source | None]], Iterator[list[bytes]]]
"""An incremental set operation, which yields a part of its result for each slice that it reads."""


def _reply_slices(proto: int, sources: list[Source | None], find_slices: FindSlices) -> Slices:
    """Build the reply to an incremental set operation, yielding between slices."""
    pieces: list[bytes] = []
    count = 0
    with _reading(sources):
        for names in find_slices(sources):
            if pieces:  # Yield only between slices, so that a short read finishes in its first step.
                yield
            count += len(names)
            pieces += name_pieces(names, [])
    return reply_of(set_head(proto, count), pieces)


def _count_slices(sources: list[Source | None], limit: int) -> Slices:
    """Reply with what `count_up_to` returns, yielding between slices."""
    total = 0
    with _reading(sources):
        for names in _intersection_slices(sources):
            total += len(names)
            if limit and total >= limit:
                return integer(limit)
            yield
    return integer(total)


def _union_slices(sources: list[Source | None]) -> Iterator[list[bytes]]:
    seen: set[bytes] = set()
    for source in sources:
        while source is not None and not source.reader.finished:
            names = [name for name in source.reader.read()[0] if name not in seen]
            seen.update(names)
            yield names


def _intersection_slices(sources: list[Source | None]) -> Iterator[list[bytes]]:
    present = [source for source in sources if source is not None]
    if len(present) < len(sources):
        return
    smallest, *others = sorted(present, key=lambda source: source.found.member_count)
    while not smallest.reader.finished:
        names = smallest.reader.read()[0]
        for other in others:
            is_common = other.reader.contains(_renamed(names, smallest.found.prefix, other.found.prefix))
            names = list(compress(names, is_common))
        yield names


def _difference_slices(sources: list[Source | None]) -> Iterator[list[bytes]]:
    first, *others = sources
    if first is None:
        return
    contained = [
        other.reader.contains
        if other.found.packed or other.found.is_long()
        else partial(map, frozenset(names_of(other.found)).__contains__)
        for other in others
        if other is not None
    ]
    while not first.reader.finished:
        names = first.reader.read()[0]
        for contains in contained:
            names = list(compress(names, map(not_, contains(names))))
        yield names


# ---- commands ----


def _combine(ctx: Context, sets: list[Collection | None], combine: Combine) -> list[bytes]:
    names = combine(sets)
    if combine is intersection or ctx.semantics < SMALL_SET_ORDER:
        return names
    return in_small_set_order(
        names
    )  # Redis builds a union or difference in a new set, which affects the order.


def _store(ctx: Context, args: list[bytes], combine: Combine) -> bytes:
    names = _combine(ctx, [find_set(ctx, key) for key in args[2:]], combine)
    store_set(ctx, args[1], names)
    return integer(len(names))


def _reply(ctx: Context, keys: list[bytes], combine: Combine, find_slices: FindSlices) -> Reply:
    sets: list[Collection | None] = [find_set(ctx, key) for key in keys]
    if ctx.allows_long_reads and any(found is not None and found.is_long() for found in sets):
        sources = [
            _source(ctx, key, found) if found is not None else None
            for key, found in zip(keys, sets, strict=True)
        ]
        return long_read(ctx, _reply_slices(ctx.proto, sources, find_slices))
    return bulk_members(ctx.proto, _combine(ctx, sets, combine), NAME_HASH_BYTES)


def count_reply(ctx: Context, keys: list[bytes], sets: list[Collection | None], limit: int) -> Reply:
    """Reply with the size of an intersection, which is counted in slices if all its sets are long."""
    long = [found for found in sets if found is not None and found.is_long()]
    if ctx.allows_long_reads and len(long) == len(sets):
        return long_read(ctx, _count_slices(list(map(partial(_source, ctx), keys, long)), limit))
    return integer(count_up_to(sets, limit))


def sinter(ctx: Context, args: list[bytes]) -> Reply:
    """SINTER key [key ...]."""
    return _reply(ctx, args[1:], intersection, _intersection_slices)


def sunion(ctx: Context, args: list[bytes]) -> Reply:
    """SUNION key [key ...]."""
    return _reply(ctx, args[1:], union, _union_slices)


def sdiff(ctx: Context, args: list[bytes]) -> Reply:
    """SDIFF key [key ...]."""
    return _reply(ctx, args[1:], difference, _difference_slices)


def sinterstore(ctx: Context, args: list[bytes]) -> bytes:
    """SINTERSTORE destination key [key ...]."""
    return _store(ctx, args, intersection)


def sunionstore(ctx: Context, args: list[bytes]) -> bytes:
    """SUNIONSTORE destination key [key ...]."""
    return _store(ctx, args, union)


def sdiffstore(ctx: Context, args: list[bytes]) -> bytes:
    """SDIFFSTORE destination key [key ...]."""
    return _store(ctx, args, difference)


def sintercard(ctx: Context, args: list[bytes]) -> Reply:
    """SINTERCARD numkeys key [key ...] [LIMIT limit]."""
    end = 2 + arguments.key_count(args, 1)
    limit = 0
    for _, argument in arguments.options(args[end:], b"limit"):
        limit = arguments.non_negative(argument, NEGATIVE_LIMIT)
    return count_reply(ctx, args[2:end], [find_set(ctx, key) for key in args[2:end]], limit)
