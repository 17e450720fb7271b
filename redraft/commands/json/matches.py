"""What the JSON commands share: the limit on work, the values of a path, and the two shapes of replies.

With a JSONPath the reply is an array with an item for each match, null for one of the wrong type.  With a
legacy path it is about one match, and an error if there is none.  Errors are RedisJSON's.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from functools import partial
from math import inf
from typing import Final, NamedTuple, TypeVar

from redraft.base.limits import JSON_STEPS_MAX
from redraft.base.resp import CommandError
from redraft.commands.command import Handler
from redraft.commands.context import Context
from redraft.commands.costs import Cost
from redraft.commands.json.document import Change, Document
from redraft.commands.json.paths.path import Path, parse_path
from redraft.commands.json.paths.values import ARRAYS, OBJECTS, Location, Value, Work
from redraft.commands.reply import NIL, array
from redraft.commands.semantics import RELEASE_0_4

ROOT: Final = b"."
"""The default path."""
NO_KEY: Final = b"ERR could not perform this operation on a key that doesn't exist"
NO_PATH: Final = b"ERR Path does not exist"
EXPECTED: Final = b"WRONGTYPE wrong type of path value - expected %b"

T = TypeVar("T")
MeteredHandler = Callable[[Context, list[bytes], Work], bytes]


class Kind(NamedTuple):
    """The values that a command is for."""

    includes: Callable[[Value], bool]
    missing: bytes
    """The error if a legacy path has none of them."""


ARRAY: Final = Kind(lambda value: isinstance(value, ARRAYS), NO_PATH + b" or not an array")
OBJECT: Final = Kind(lambda value: isinstance(value, OBJECTS), NO_PATH + b" or not an object")
STRING: Final = Kind(lambda value: type(value) is str, NO_PATH + b" or not a string")
NUMBER: Final = Kind(lambda value: type(value) in {int, float}, NO_PATH + b" or does not contains a number")
BOOLEAN: Final = Kind(lambda value: type(value) is bool, NO_PATH + b" or not a bool")


def _estimate(path_words: slice, words: Sequence[bytes], size: float, _record: bytes | None) -> float:
    """A path with one match leads through a document once.  Any other may visit or copy values repeatedly."""
    paths = words[path_words]
    return inf if any(map(_MAY_MATCH_SEVERAL.search, paths)) else 16 * size * max(1, len(paths))


_MAY_MATCH_SEVERAL: Final = re.compile(rb"[*?:,]|\.\.")
COST: Final = Cost(partial(_estimate, slice(2, None)), member_steps=16)
WRITE_COST: Final = COST._replace(estimate=partial(_estimate, slice(2, None, 3)))
"""The cost of the commands that take values, which must not be mistaken for paths."""


def metered(handler: MeteredHandler) -> Handler:
    """Return a handler with a limit on its work, which also counts for that of the whole request."""

    def execute(ctx: Context, args: list[bytes]) -> bytes:
        budget = ctx.keyspace.budget
        steps = JSON_STEPS_MAX
        if ctx.semantics < RELEASE_0_4:
            steps = min(steps, budget.steps_left)
        budget.spend(1)  # a request that has spent its budget begins no further command
        work = Work(steps, budget)
        try:
            return handler(ctx, args, work)
        finally:
            taken = steps - max(0, work.steps_left)
            budget.steps_left -= taken * (COST.member_steps if ctx.semantics >= RELEASE_0_4 else 1)

    return execute


def path_at(args: Sequence[bytes], at: int, work: Work) -> Path:
    """Return the path at a position, the root if the request ends before it."""
    return parse_path(args[at] if at < len(args) else ROOT, work)


def existing(ctx: Context, key: bytes, work: Work) -> Document:
    """Return the document of a key; raises CommandError if there is none."""
    document = Document.find(ctx, key, work)
    if document is None:
        raise CommandError(NO_KEY)
    return document


def reply_for_each(ctx: Context, values: list[Value], kind: Kind, reply: Callable[[Value], bytes]) -> bytes:
    """Return the reply to a read with a JSONPath."""
    return array([reply(value) if kind.includes(value) else NIL[ctx.proto] for value in values])


class Matches:
    """The matches of a write's path in an existing document."""

    __slots__ = ("_fitting", "_kind", "document", "locations", "path", "values")

    def __init__(self, ctx: Context, key: bytes, path: bytes, kind: Kind, work: Work) -> None:
        self.document = existing(ctx, key, work)
        self.path = parse_path(path, work)
        found = self.path.matches(self.document.root, work)
        self._kind = kind
        self._fitting = [kind.includes(value) for _, value in found]
        fitting = [match for match, fits in zip(found, self._fitting, strict=True) if fits]
        self.locations: list[Location] = [location for location, _ in fitting]
        """Of the matches of that kind."""
        self.values: list[Value] = [value for _, value in fitting]

    def require_one(self) -> None:
        """Raise CommandError unless there is a match of the kind."""
        if not self.locations:
            raise CommandError(self._kind.missing)

    def spread(self, results: list[T], other: T) -> list[T]:
        """Return an item for each match: its result, or `other` if it is of another kind."""
        following = iter(results)
        return [next(following) if fits else other for fits in self._fitting]

    def change(self, ctx: Context, change: Change[bytes], *, legacy_at: int = -1) -> bytes:
        """Change those of the kind, and return the reply; with a legacy path that of one of `locations`."""
        return self.reply(ctx, self.document.change(self.locations, change), legacy_at)

    def reply(self, ctx: Context, results: list[bytes], legacy_at: int = -1) -> bytes:
        """Return the reply, given that for each of `locations`."""
        if not self.path.is_legacy:
            return array(self.spread(results, NIL[ctx.proto]))
        self.require_one()
        return results[legacy_at]
