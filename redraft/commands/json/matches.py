"""Code shared by the JSON commands: the work limit, path matching and the two reply formats.

With a JSONPath, the reply is an array with one element per match, which is null for a match of the wrong
type.  With a legacy path, the reply describes a single match, and is an error if there is none.  The error
messages are RedisJSON's.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from functools import partial
from math import inf
from typing import Final, NamedTuple, TypeVar

from redraft.base.apply_format import JSON_NAME_STEPS, JSON_PIECE_STEPS, JSON_STEPS_MAX
from redraft.base.long_reply import Reply
from redraft.base.resp import CommandError
from redraft.commands.command import Handler
from redraft.commands.context import Context
from redraft.commands.costs import Cost, in_place
from redraft.commands.gates import EXEMPT_JSON_REMOVALS, REQUEST_BUDGET
from redraft.commands.json.document import Change, Document
from redraft.commands.json.paths.path import Path, parse_path
from redraft.commands.json.paths.values import ARRAYS, OBJECTS, Location, Value, Work
from redraft.commands.reply import NIL, array

ROOT: Final = b"."
"""The path that a JSON command uses if the client gives none."""
NO_KEY: Final = b"ERR could not perform this operation on a key that doesn't exist"
NO_PATH: Final = b"ERR Path does not exist"
EXPECTED: Final = b"WRONGTYPE wrong type of path value - expected %b"

T = TypeVar("T")
MeteredHandler = Callable[[Context, list[bytes], Work], Reply]


class Kind(NamedTuple):
    """The type of JSON value that a command operates on."""

    includes: Callable[[Value], bool]
    missing: bytes
    """The error for a legacy path that matches no value of this type."""


ARRAY: Final = Kind(lambda value: isinstance(value, ARRAYS), NO_PATH + b" or not an array")
OBJECT: Final = Kind(lambda value: isinstance(value, OBJECTS), NO_PATH + b" or not an object")
STRING: Final = Kind(lambda value: type(value) is str, NO_PATH + b" or not a string")
NUMBER: Final = Kind(lambda value: type(value) in {int, float}, NO_PATH + b" or does not contains a number")
BOOLEAN: Final = Kind(lambda value: type(value) is bool, NO_PATH + b" or not a bool")


def _estimate(path_words: slice, words: Sequence[bytes], size: float, _record: bytes | None) -> float:
    """Estimate the memory that a JSON command handles.

    A path with a single match traverses the document once.  Other paths may visit or copy values repeatedly.
    """
    paths = words[path_words]
    return inf if any(map(_MAY_MATCH_SEVERAL.search, paths)) else 16 * size * max(1, len(paths))


def _edit_steps(words: Sequence[bytes]) -> int:
    """Bound the steps of JSON.SET, which parses one piece, and another for each array on its path."""
    path = words[2]
    return JSON_PIECE_STEPS * (1 + path.count(b"[")) + JSON_NAME_STEPS * path.count(b".")


_MAY_MATCH_SEVERAL: Final = re.compile(rb"[*?:,]|\.\.")
COST: Final = Cost(partial(_estimate, slice(2, None)), member_steps=16)
WRITE_COST: Final = COST._replace(estimate=partial(_estimate, slice(2, None, 3)))
"""The cost of JSON commands that have value arguments, which must not be mistaken for paths."""
SET_COST: Final = WRITE_COST._replace(edit=in_place(_edit_steps))
"""The cost of JSON.SET, which rewrites few pieces of a large document, and frees what it replaces."""


def metered(handler: MeteredHandler, *, only_removes: bool = False) -> Handler:
    """Wrap a JSON handler to limit its work, and to charge that work to the request's budget.

    Removing one value must work on a full node, so only the limits on a document bound its memory.
    """

    def execute(ctx: Context, args: list[bytes]) -> Reply:
        budget = ctx.keyspace.budget
        steps = JSON_STEPS_MAX
        if ctx.semantics < REQUEST_BUDGET:
            steps = min(steps, budget.steps_left)
        budget.spend(1)  # Fail before starting if the request has already used up its budget.
        is_exempt = only_removes and not any(map(_MAY_MATCH_SEVERAL.search, args[2:3]))
        work = Work(steps, None if is_exempt and ctx.semantics >= EXEMPT_JSON_REMOVALS else budget)
        try:
            return handler(ctx, args, work)
        finally:
            taken = steps - max(0, work.steps_left)
            budget.steps_left -= taken * (COST.member_steps if ctx.semantics >= REQUEST_BUDGET else 1)

    return execute


def path_at(args: Sequence[bytes], at: int, work: Work) -> Path:
    """Parse the optional path argument at position `at`, which defaults to the root."""
    return parse_path(args[at] if at < len(args) else ROOT, work)


def existing(ctx: Context, key: bytes, work: Work) -> Document:
    """Return the document of a key; raises CommandError if there is none."""
    document = Document.find(ctx, key, work)
    if document is None:
        raise CommandError(NO_KEY)
    return document


def reply_for_each(ctx: Context, values: list[Value], kind: Kind, reply: Callable[[Value], bytes]) -> bytes:
    """Build a JSONPath reply with one element per match, using null for matches of the wrong type."""
    return array([reply(value) if kind.includes(value) else NIL[ctx.proto] for value in values])


class Matches:
    """The values that a JSON write command's path matches in an existing document."""

    __slots__ = ("_fitting", "_kind", "document", "locations", "path", "values")

    def __init__(self, ctx: Context, key: bytes, path: bytes, kind: Kind, work: Work) -> None:
        self.document = existing(ctx, key, work)
        self.path = parse_path(path, work)
        found = self.path.matches(self.document.root, work)
        self._kind = kind
        self._fitting = [kind.includes(value) for _, value in found]
        fitting = [match for match, fits in zip(found, self._fitting, strict=True) if fits]
        self.locations: list[Location] = [location for location, _ in fitting]
        """The locations of the matches that have the type the command expects."""
        self.values: list[Value] = [value for _, value in fitting]

    def require_one(self) -> None:
        """Raise CommandError unless at least one match has the expected type."""
        if not self.locations:
            raise CommandError(self._kind.missing)

    def spread(self, results: list[T], other: T) -> list[T]:
        """Return one result per match, filling in `other` for matches of the wrong type."""
        following = iter(results)
        return [next(following) if fits else other for fits in self._fitting]

    def change(self, ctx: Context, change: Change[bytes], *, legacy_at: int = -1) -> bytes:
        """Apply `change` to every match of the expected type, and return the command's reply."""
        return self.reply(ctx, self.document.change(self.locations, change), legacy_at)

    def reply(self, ctx: Context, results: list[bytes], legacy_at: int = -1) -> bytes:
        """Combine the per-match results into a reply.  A legacy path returns only `results[legacy_at]`."""
        if not self.path.is_legacy:
            return array(self.spread(results, NIL[ctx.proto]))
        self.require_one()
        return results[legacy_at]
