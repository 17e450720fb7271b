"""Unions, intersections and differences of sorted sets and sets, and their commands.

A set counts as a sorted set with scores of 1.  Sums of doubles depend on the order, so scores are combined in
Redis's order, from the smallest set to the largest.  As in Redis, NaN becomes 0.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from math import isnan
from typing import Final

from msgspec import Struct, field

from redraft.accel.words import pack_scores, score_rows
from redraft.base.long_reply import Reply
from redraft.base.resp import CommandError
from redraft.commands import arguments
from redraft.commands.collections.collection import Collection
from redraft.commands.context import Context
from redraft.commands.errors import NEGATIVE_LIMIT, SYNTAX
from redraft.commands.gates import AGGREGATE_COUNT
from redraft.commands.reply import bulk_array, integer
from redraft.commands.sets import set_operations
from redraft.commands.sets.members import find_set
from redraft.commands.sets.set_operations import names_of
from redraft.commands.sorted_sets import sorted_set
from redraft.commands.sorted_sets.scores import score_argument as parsed_score
from redraft.commands.sorted_sets.sorted_set import MEMBER_AT, MEMBER_PREFIX, SortedSet
from redraft.commands.sorted_sets.sorted_set_commands import rows_reply
from redraft.storage.engine.value_record import SET, type_of

Scores = tuple[Sequence[bytes], Sequence[float]]
"""Parallel lists of distinct member index keys and scores, in the same order on every replica."""

Aggregate = Callable[[Iterable[float | None], Iterable[float]], Sequence[float]]
"""An AGGREGATE function, which combines the scores so far (None if new) with the next set's scores."""


def _sum(totals: Iterable[float | None], values: Iterable[float]) -> Sequence[float]:
    return _without_nan([
        value if total is None else total + value for total, value in zip(totals, values, strict=True)
    ])  # fmt: skip


def _lesser(totals: Iterable[float | None], values: Iterable[float]) -> Sequence[float]:
    return [
        value if total is None or value < total else total
        for total, value in zip(totals, values, strict=True)
    ]


def _greater(totals: Iterable[float | None], values: Iterable[float]) -> Sequence[float]:
    return [
        value if total is None or value > total else total
        for total, value in zip(totals, values, strict=True)
    ]


def _without_nan(scores: Sequence[float]) -> Sequence[float]:
    return [0.0 if isnan(score) else score for score in scores] if any(map(isnan, scores)) else scores


_AGGREGATES: Final[dict[bytes, Aggregate]] = {b"sum": _sum, b"min": _lesser, b"max": _greater, b"count": _sum}


class Source(Struct):
    """A weighted input of ZUNION, ZINTER or ZDIFF.  `found` is None for a missing key."""

    found: Collection | None
    weight: float = 1.0
    is_counted: bool = False
    """Whether every score is treated as 1, for AGGREGATE COUNT."""

    @property
    def size(self) -> int:
        return self.found.member_count if self.found is not None else 0

    def scores(self) -> Scores:
        """Return all members with their weighted scores."""
        found = self.found
        if isinstance(found, SortedSet):
            names, scores = found.all_scores()
            if self.is_counted:
                scores = [1.0] * len(names)
        else:
            names = [MEMBER_PREFIX + name for name in names_of(found)] if found is not None else []
            scores = [1.0] * len(names)
        return names, _without_nan(self._weighted(scores))

    def scores_of(self, names: list[bytes]) -> Sequence[float]:
        """Return the weighted scores of some members, which must exist; as in Redis, they may be NaN."""
        if self.is_counted or not isinstance(self.found, SortedSet):
            return self._weighted([1.0] * len(names))
        return self._weighted([value for value in self.found.scores_of(names) if value is not None])

    def _weighted(self, scores: Sequence[float]) -> Sequence[float]:
        weight = self.weight
        return scores if weight == 1 else [score * weight for score in scores]


class CombineRequest(Struct):
    """The parsed inputs and options of a command that combines sorted sets."""

    sources: list[Source]
    aggregate: Aggregate = field(default=_sum)
    scores: bool = False
    limit: int = 0
    """The LIMIT at which ZINTERCARD stops counting, or 0 for no limit."""

    @property
    def sets(self) -> list[Collection | None]:
        """The input sets without their weights, with None for a missing key."""
        return [source.found for source in self.sources]


def union(request: CombineRequest) -> Scores:
    """Return the members that are in at least one set."""
    set_operations.visit_all(request.sets)
    first, *others = _by_size(request.sources)
    # Each member needs memory for both a name and a score.
    held = 2 * first.size * set_operations.hold(first.found, 2 * first.size)
    names, scores = first.scores()
    if not others:
        return names, scores
    result = dict(zip(names, scores, strict=True))
    for other in others:
        before, member_bytes = len(result), set_operations.hold(other.found, 2 * other.size, held)
        names, scores = other.scores()
        combined = request.aggregate(map(result.get, names), scores)
        result.update(zip(names, combined, strict=True))
        held += 2 * (len(result) - before) * member_bytes
    return list(result), list(result.values())


def intersection(request: CombineRequest) -> Scores:
    """Return the members that are in all sets."""
    names = [MEMBER_PREFIX + name for name in set_operations.intersection(request.sets)]
    if not names:
        return [], []
    smallest, *others = _by_size(request.sources)
    scores = _without_nan(smallest.scores_of(names))
    for other in others:
        scores = request.aggregate(scores, other.scores_of(names))
    return names, scores


def difference(request: CombineRequest) -> Scores:
    """Return the members of the first set that are in no other."""
    names = [MEMBER_PREFIX + name for name in set_operations.difference(request.sets)]
    return names, request.sources[0].scores_of(names)


def _by_size(sources: list[Source]) -> list[Source]:
    return sorted(sources, key=lambda source: source.size)


# ---- requests ----


def _parse(ctx: Context, args: list[bytes], at: int, options: frozenset[bytes]) -> CombineRequest:
    """Parse a sorted set operation whose `numkeys` argument is at position `at`.  Raises CommandError."""
    count = arguments.integer(args[at])
    if count < 1:
        name = args[0].lower()
        raise CommandError(b"ERR at least 1 input key is needed for '%b' command" % name)
    end = at + 1 + count
    if end > len(args):
        raise CommandError(SYNTAX)
    request = CombineRequest([Source(_find(ctx, key)) for key in args[at + 1 : end]])
    while end < len(args):
        option = args[end].lower()
        if option not in options:
            raise CommandError(SYNTAX)
        end += _take_option(ctx, request, option, args[end + 1 :]) + 1
    return request


def _find(ctx: Context, key: bytes) -> Collection | None:
    record = ctx.keyspace.find(ctx.slot_of(key), key)
    if record is None:
        return None
    return find_set(ctx, key) if type_of(record) == SET else sorted_set.find(ctx, key)


def _take_option(ctx: Context, request: CombineRequest, option: bytes, words: list[bytes]) -> int:
    """Parse one option of a sorted set operation, and return how many arguments it consumed."""
    if option == b"withscores":
        request.scores = True
        return 0
    if option == b"weights" and len(words) >= len(request.sources):
        for source, word in zip(request.sources, words, strict=False):
            source.weight = parsed_score(word, b"ERR weight value is not a float")
        return len(request.sources)
    if option == b"aggregate" and words and words[0].lower() in _AGGREGATES:
        is_counted = words[0].lower() == b"count"
        if is_counted and ctx.semantics < AGGREGATE_COUNT:
            raise CommandError(SYNTAX)
        request.aggregate = _AGGREGATES[words[0].lower()]
        for source in request.sources:
            source.is_counted = is_counted
        return 1
    if option == b"limit" and words:
        request.limit = arguments.non_negative(words[0], NEGATIVE_LIMIT)
        return 1
    raise CommandError(SYNTAX)


_STORE_OPTIONS: Final = frozenset((b"weights", b"aggregate"))
_READ_OPTIONS: Final = _STORE_OPTIONS | {b"withscores"}
_DIFF_OPTIONS: Final = frozenset((b"withscores",))
_CARD_OPTIONS: Final = frozenset((b"limit",))
_NO_OPTIONS: Final = frozenset[bytes]()


def _reply(ctx: Context, request: CombineRequest, result: Scores) -> bytes:
    names, scores = result
    rows = score_rows(names, pack_scores(scores), SortedSet.name_at)
    return rows_reply(ctx, rows) if request.scores else bulk_array(rows[0], MEMBER_AT)


def _store(ctx: Context, key: bytes, result: Scores) -> bytes:
    sorted_set.store(ctx, key, *result)
    return integer(len(result[0]))


def zunion(ctx: Context, args: list[bytes]) -> bytes:
    """ZUNION numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE how] [WITHSCORES]."""
    request = _parse(ctx, args, 1, _READ_OPTIONS)
    return _reply(ctx, request, union(request))


def zinter(ctx: Context, args: list[bytes]) -> bytes:
    """ZINTER numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE how] [WITHSCORES]."""
    request = _parse(ctx, args, 1, _READ_OPTIONS)
    return _reply(ctx, request, intersection(request))


def zdiff(ctx: Context, args: list[bytes]) -> bytes:
    """ZDIFF numkeys key [key ...] [WITHSCORES]."""
    request = _parse(ctx, args, 1, _DIFF_OPTIONS)
    return _reply(ctx, request, difference(request))


def zunionstore(ctx: Context, args: list[bytes]) -> bytes:
    """ZUNIONSTORE destination numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE how]."""
    request = _parse(ctx, args, 2, _STORE_OPTIONS)
    if len(request.sources) == 1 and request.sources[0].weight == 1 and not request.sources[0].is_counted:
        found = request.sources[0].found
        if isinstance(found, SortedSet):
            sorted_set.store_copy(ctx, args[1], found)
            return integer(found.member_count)
    return _store(ctx, args[1], union(request))


def zinterstore(ctx: Context, args: list[bytes]) -> bytes:
    """ZINTERSTORE destination numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE how]."""
    return _store(ctx, args[1], intersection(_parse(ctx, args, 2, _STORE_OPTIONS)))


def zdiffstore(ctx: Context, args: list[bytes]) -> bytes:
    """ZDIFFSTORE destination numkeys key [key ...]."""
    return _store(ctx, args[1], difference(_parse(ctx, args, 2, _NO_OPTIONS)))


def zintercard(ctx: Context, args: list[bytes]) -> Reply:
    """ZINTERCARD numkeys key [key ...] [LIMIT limit]."""
    request = _parse(ctx, args, 1, _CARD_OPTIONS)
    return set_operations.count_reply(ctx, args[2 : 2 + len(request.sources)], request.sets, request.limit)
