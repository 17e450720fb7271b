"""Executes JSON commands on a sample document."""

from __future__ import annotations

import shlex

import hiredis

from redraft.commands.context import Context
from tests.support.commands.executors import executed, new_context

DOCUMENT = '{"a":[1,2.5,"two",[3]],"o":{"a":[],"n":7,"s":"é"},"t":true,"z":null}'


def words_of(line: str) -> list[bytes]:
    """Single quotes keep a word together; double quotes are JSON's."""
    lexer = shlex.shlex(line, posix=True)
    lexer.quotes, lexer.escape, lexer.commenters, lexer.whitespace_split = "'", "", "", True
    return [word.encode() for word in lexer]


def ask(ctx: Context, line: str, *more: bytes, proto: int = 2) -> object:
    """Execute a command; an error is returned with a `-` before it."""
    reader = hiredis.Reader(encoding="utf-8", errors="surrogateescape")
    reader.feed(executed(ctx, [[*words_of(line), *more]], proto)[0])
    reply = reader.gets()
    return f"-{reply}" if isinstance(reply, Exception) else reply


def with_document(text: str | bytes = DOCUMENT) -> Context:
    """Return a context for writes, with the document `k` and the string `s`."""
    ctx = new_context()
    ctx.begin(now_ms=1000, write=True)
    assert ask(ctx, "JSON.SET k $", text.encode() if isinstance(text, str) else text) == "OK"
    assert ask(ctx, "SET s 1") == "OK"
    return ctx


def dump(ctx: Context, key: bytes = b"k") -> bytes:
    """Return a key's payload."""
    return executed(ctx, [[b"DUMP", key]], 2)[0].partition(b"\r\n")[2][:-2]
