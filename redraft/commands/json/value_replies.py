"""Converts JSON values to structured replies, for JSON.RESP and for the FORMAT option in RESP3."""

from __future__ import annotations

from itertools import chain
from typing import Final

from redraft.base.apply_format import JSON_BYTES_PER_STEP, JSON_REPLY_STEPS
from redraft.base.resp import CommandError
from redraft.commands.arguments import INT64_MAX
from redraft.commands.context import Context
from redraft.commands.json.document import Document
from redraft.commands.json.paths.values import ARRAYS, CONTAINERS, OBJECTS, Value
from redraft.commands.reply import NIL, array, bulk, integer, mapping, simple

FORMAT: Final = b"format"
EXPAND, EXPAND_1 = b"EXPAND", b"EXPAND1"


def expansion_of(ctx: Context, word: bytes, plain: bytes) -> bytes:
    """Validate the argument of FORMAT.  Returns b"" for `plain`, the command's name for its text format."""
    if word not in {plain, EXPAND, EXPAND_1}:
        raise CommandError(b"ERR wrong reply format")
    if ctx.proto == 2:
        raise CommandError(b"ERR FORMAT argument is not supported on RESP2")
    return b"" if word == plain else word


def number_reply(ctx: Context, number: float) -> bytes:
    """Encode a number as an integer reply if it is a signed 64-bit integer, and otherwise as a double."""
    return integer(number) if isinstance(number, int) and number <= INT64_MAX else ctx.double(float(number))


def as_resp(ctx: Context, value: Value, document: Document) -> bytes:
    """Return a value for JSON.RESP: a container is an array that begins with its bracket."""
    if isinstance(value, ARRAYS):
        reply = array([simple(b"["), *[as_resp(ctx, each, document) for each in value]])
    elif isinstance(value, OBJECTS):
        parts = chain.from_iterable(value.items())
        reply = array([simple(b"{"), *[as_resp(ctx, each, document) for each in parts]])
    elif isinstance(value, bool):
        reply = simple(b"true" if value else b"false")
    else:
        reply = _scalar(ctx, value)
    return _counted(reply, document)


def as_resp3(ctx: Context, value: Value, document: Document, expansion: bytes) -> bytes:
    """Return a value in the types of RESP3; with EXPAND_1, strings and containers are JSON text."""
    if expansion == EXPAND_1 and isinstance(value, (str, *CONTAINERS)):
        reply = bulk(document.expand(document.outline(value)))
    elif isinstance(value, ARRAYS):
        reply = array([as_resp3(ctx, each, document, expansion) for each in value])
    elif isinstance(value, OBJECTS):
        pairs = [
            (bulk(name.encode()), as_resp3(ctx, each, document, expansion)) for name, each in value.items()
        ]
        reply = mapping(3, pairs)
    elif isinstance(value, bool):
        reply = b"#t\r\n" if value else b"#f\r\n"
    else:
        reply = _scalar(ctx, value)
    return _counted(reply, document)


def _scalar(ctx: Context, value: str | float | None) -> bytes:
    if value is None:
        return NIL[ctx.proto]
    return bulk(value.encode()) if isinstance(value, str) else number_reply(ctx, value)


def _counted(reply: bytes, document: Document) -> bytes:
    document.work.spend(JSON_REPLY_STEPS + len(reply) // JSON_BYTES_PER_STEP)
    return reply
