"""The JSON commands that report the types, sizes, keys and indexes of values."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from redraft.base.apply_format import JSON_BYTES_PER_STEP
from redraft.base.resp import CommandError
from redraft.commands import arguments
from redraft.commands.context import Context
from redraft.commands.errors import wrong_arity
from redraft.commands.json.array_commands import nearest_index
from redraft.commands.json.document import Argument, Document
from redraft.commands.json.large_values import LargeArray, part_of_item
from redraft.commands.json.matches import (
    ARRAY,
    EXPECTED,
    NO_KEY,
    NO_PATH,
    OBJECT,
    STRING,
    Kind,
    path_at,
    reply_for_each,
)
from redraft.commands.json.paths.values import Value, Work, equal, type_name
from redraft.commands.json.value_replies import as_resp
from redraft.commands.reply import NIL, ZERO, array, bulk, bulk_array, integer

_ANY: Final = Kind(lambda _value: True, NO_PATH)
_HELP: Final = bulk_array([
    b"MEMORY <key> [path] - the bytes that a value takes, an estimate",
    b"HELP                - this text",
])  # fmt: skip


def _describe(
    ctx: Context,
    args: list[bytes],
    work: Work,
    kind: Kind,
    reply: Callable[[Value, Document], bytes],
    *,
    no_key: bytes | None = NO_KEY,
    no_match: bytes | None = None,
    other_kind: bytes = b"",
) -> bytes:
    """Execute a read of the form `command key [path]`, calling `reply` for each match.

    `no_key` is the error for a missing key with a JSONPath.  `no_match` and `other_kind` are the errors for a
    legacy path with no match or a match of the wrong type.  None means a null reply instead of an error.
    """
    if len(args) > 3:
        raise CommandError(wrong_arity(args[0].lower()))
    document, path = Document.find(ctx, args[1], work), path_at(args, 2, work)
    if document is None:
        complaint = None if path.is_legacy else no_key
    else:
        values = path.values(document.root, work)
        if not path.is_legacy:
            return reply_for_each(ctx, values, kind, lambda value: reply(value, document))
        if values and kind.includes(values[0]):
            return reply(values[0], document)
        complaint = other_kind or kind.missing if values else no_match
    if complaint is not None:
        raise CommandError(complaint)
    return NIL[ctx.proto]


def type_(ctx: Context, args: list[bytes], work: Work) -> bytes:
    """JSON.TYPE key [path]."""
    reply = _describe(ctx, args, work, _ANY, lambda value, _: bulk(type_name(value)), no_key=None)
    return reply if ctx.proto == 2 else array([reply])


def string_length(string: str, work: Work) -> bytes:
    """Return a string's length in UTF-8 bytes as an integer reply."""
    work.spend(len(string) // JSON_BYTES_PER_STEP)
    return integer(len(string) if string.isascii() else len(string.encode()))


def strlen(ctx: Context, args: list[bytes], work: Work) -> bytes:
    """JSON.STRLEN key [path]."""

    def length(value: Value, document: Document) -> bytes:
        return string_length(value, document.work)

    return _describe(ctx, args, work, STRING, length, no_match=NO_PATH, other_kind=EXPECTED % b"string")


def _size(value: Value, _document: Document) -> bytes:
    return integer(len(value))


def arrlen(ctx: Context, args: list[bytes], work: Work) -> bytes:
    """JSON.ARRLEN key [path]."""
    return _describe(ctx, args, work, ARRAY, _size, no_match=NO_PATH)


def objlen(ctx: Context, args: list[bytes], work: Work) -> bytes:
    """JSON.OBJLEN key [path]."""
    return _describe(ctx, args, work, OBJECT, _size, no_key=OBJECT.missing, other_kind=EXPECTED % b"object")


def objkeys(ctx: Context, args: list[bytes], work: Work) -> bytes:
    """JSON.OBJKEYS key [path]."""

    def names(value: Value, document: Document) -> bytes:
        reply = bulk_array(list(map(str.encode, value)))
        document.work.spend(len(value) // 2 + len(reply) // JSON_BYTES_PER_STEP)
        return reply

    return _describe(ctx, args, work, OBJECT, names)


def arrindex(ctx: Context, args: list[bytes], work: Work) -> bytes:
    """JSON.ARRINDEX key path value [start [stop]]; `stop` is excluded, and 0 is the end."""
    if len(args) > 6:
        raise CommandError(wrong_arity(b"json.arrindex"))
    start, stop, *_ = *map(arguments.integer, args[4:]), 0, 0
    document, wanted = Document.find(ctx, args[1], work), Argument(args[3], work).value
    if document is None:
        raise CommandError(NO_PATH)

    part = part_of_item(wanted)

    def index(elements: Value) -> bytes:
        size = len(elements)
        first, end = nearest_index(start, size), min(size, stop if stop > 0 else size + stop)
        is_large = isinstance(elements, LargeArray)
        for at, element in elements.candidates(first, part) if is_large else enumerate(elements):
            if at >= end:
                break
            work.spend(1)
            if at >= first and equal(element, wanted, work, exact=True):
                return integer(at)
        return integer(-1)

    path = path_at(args, 2, work)
    values = path.values(document.root, work)
    if not path.is_legacy:
        return reply_for_each(ctx, values, ARRAY, index)
    if not values or not ARRAY.includes(values[0]):
        raise CommandError(EXPECTED % b"array" if values else NO_PATH)
    return index(values[0])


def resp(ctx: Context, args: list[bytes], work: Work) -> bytes:
    """JSON.RESP key [path]."""
    return _describe(ctx, args, work, _ANY, partial(as_resp, ctx), no_key=None, no_match=NO_PATH)


def debug_help(_ctx: Context, _args: list[bytes], _work: Work) -> bytes:
    """JSON.DEBUG HELP."""
    return _HELP


def debug_memory(ctx: Context, args: list[bytes], work: Work) -> bytes:
    """JSON.DEBUG MEMORY key [path]."""
    if Document.find(ctx, args[2], work) is None:
        return ZERO if path_at(args, 3, work).is_legacy else array([])

    def size(value: Value, document: Document) -> bytes:
        return integer(document.memory_bytes(value))

    return _describe(ctx, [b"json.debug|memory", *args[2:]], work, _ANY, size, no_match=NO_PATH)
