"""The ways to send requests: alone, pipelined, in a transaction and in a script."""

from __future__ import annotations

from collections.abc import Callable
from itertools import chain

from tests.support.commands.oracle import items_of
from tests.support.server.three_groups import Words

Send = Callable[[list[Words]], list[bytes]]
"""Sends requests in one pipeline, and returns their replies."""
CALL_EACH = b"""
    local replies, at = {}, 1
    while ARGV[at] do
        replies[#replies + 1] = redis.pcall(unpack(ARGV, at + 1, at + ARGV[at]))
        at = at + ARGV[at] + 1
    end
    return replies"""


def alone(send: Send, requests: list[Words]) -> list[bytes]:
    return [send([words])[0] for words in requests]


def pipelined(send: Send, requests: list[Words]) -> list[bytes]:
    return send(requests)


def in_multi(send: Send, requests: list[Words]) -> list[bytes]:
    return _unwrapped(send([[b"MULTI"], *requests, [b"EXEC"]])[-1], len(requests))


def in_script(send: Send, requests: list[Words]) -> list[bytes]:
    arguments = chain.from_iterable([b"%d" % len(words), *words] for words in requests)
    return _unwrapped(send([[b"EVAL", CALL_EACH, b"0", *arguments]])[0], len(requests))


def _unwrapped(reply: bytes, count: int) -> list[bytes]:
    return items_of(reply.partition(b"\r\n")[2]) if reply.startswith(b"*") else [reply] * count


WRAPPINGS = (alone, pipelined, in_multi, in_script)
