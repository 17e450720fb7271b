"""The JSON commands that change arrays.  A negative index counts from the end."""

from __future__ import annotations

from collections.abc import Callable

from redraft.base.resp import CommandError
from redraft.commands import arguments
from redraft.commands.context import Context
from redraft.commands.errors import wrong_arity
from redraft.commands.json.document import Argument
from redraft.commands.json.matches import ARRAY, ROOT, Matches
from redraft.commands.json.paths.values import Location, Value, Work
from redraft.commands.json.value_replies import FORMAT, as_resp3, expansion_of
from redraft.commands.reply import NIL, bulk, integer


def _last_changed(locations: list[Location]) -> int:
    """Return the index of the matched array that RedisJSON changes last when elements shift.

    A command with a legacy path replies with the result for that array.
    """
    orders = [
        [*((0, step) if isinstance(step, str) else (0, -step) for step in location), (1, 0)]
        for location in locations
    ]
    return max(reversed(range(len(orders))), key=orders.__getitem__, default=0)


def _inserter(
    matches: Matches, words: list[bytes], index: int | None
) -> Callable[[Value], tuple[Value, bytes]]:
    """Return a function that inserts values into an array before `index`, or at the end for None."""
    new = [Argument(word, matches.document.work) for word in words]
    for each in new:
        each.check_places(matches.locations, matches.document.work, below=1)
    values = [each.value for each in new]

    def insert(array: Value) -> tuple[Value, bytes]:
        size = len(array)
        at = size if index is None else index + size if index < 0 else index
        if not 0 <= at <= size:
            raise CommandError(b"ERR index out of bounds")
        array[at:at] = values
        return array, integer(size + len(values))

    return insert


def arrappend(ctx: Context, args: list[bytes], work: Work) -> bytes:
    """JSON.ARRAPPEND key path value [value ...]."""
    matches = Matches(ctx, args[1], args[2], ARRAY, work)
    return matches.change(ctx, _inserter(matches, args[3:], None))


def arrinsert(ctx: Context, args: list[bytes], work: Work) -> bytes:
    """JSON.ARRINSERT key path index value [value ...]."""
    index = arguments.integer(args[3])
    matches = Matches(ctx, args[1], args[2], ARRAY, work)
    insert = _inserter(matches, args[4:], index)
    return matches.change(ctx, insert, legacy_at=_last_changed(matches.locations))


def nearest_index(index: int, size: int) -> int:
    """Clamp a possibly negative index to the bounds of an array.  Returns 0 for an empty array."""
    return max(0, index + size if index < 0 else min(index, size - 1))


def arrpop(ctx: Context, args: list[bytes], work: Work) -> bytes:
    """JSON.ARRPOP key [FORMAT format] [path [index]]."""
    expansion = b""
    if len(args) > 3 and args[2].lower() == FORMAT:
        expansion, args = expansion_of(ctx, args[3], b"STRINGS"), [*args[:2], *args[4:]]
    if len(args) > 4:
        raise CommandError(wrong_arity(b"json.arrpop"))
    index = arguments.integer(args[3]) if len(args) > 3 else -1
    matches = Matches(ctx, args[1], args[2] if len(args) > 2 else ROOT, ARRAY, work)
    document = matches.document
    if expansion and matches.path.is_legacy:
        raise CommandError(b"ERR Legacy paths are supported only with FORMAT STRINGS")

    def pop(array: Value) -> tuple[Value, bytes]:
        if not len(array):
            return array, NIL[ctx.proto]
        at = nearest_index(index, len(array))
        if expansion:
            reply = as_resp3(ctx, array[at], document, expansion)
        else:
            reply = bulk(document.expand(document.outline(array[at])))
        del array[at]
        return array, reply

    if not any(map(len, matches.values)):
        return matches.reply(ctx, [NIL[ctx.proto]] * len(matches.values))
    return matches.change(ctx, pop, legacy_at=_last_changed(matches.locations))


def arrtrim(ctx: Context, args: list[bytes], work: Work) -> bytes:
    """JSON.ARRTRIM key path start stop."""
    start, stop = arguments.integer(args[3]), arguments.integer(args[4])
    matches = Matches(ctx, args[1], args[2], ARRAY, work)

    def trim(array: Value) -> tuple[Value, bytes]:
        size = len(array)
        first, last = nearest_index(start, size), nearest_index(stop, size)
        if not size or start >= size or first > last:
            return [], integer(0)
        if last + 1 < size:
            del array[last + 1 : size]
        if first:
            del array[0:first]
        return array, integer(last + 1 - first)

    return matches.change(ctx, trim, legacy_at=_last_changed(matches.locations))
