"""Replies and errors in the form in which the tests of data types compare them."""

from __future__ import annotations

import hiredis

from redraft.commands.context import Context
from tests.support.commands.executors import executed


def ask(ctx: Context, *words: bytes | str) -> object:
    """Execute a command; an error is returned as its first words."""
    request = [
        part for word in words for part in (word.encode().split() if isinstance(word, str) else [word])
    ]
    reader = hiredis.Reader()
    reader.feed(executed(ctx, [request], 2)[0])
    reply = reader.gets()
    return str(reply)[:12] if isinstance(reply, Exception) else reply


BAD = b"-ERR Bad data format\r\n"
