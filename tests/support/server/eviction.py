"""Fills nodes up to a small memory limit."""

from __future__ import annotations

from tests.support.server.harness import request

LIMIT = 200_000
VALUE = "v" * 800
"""About 200 keys fit."""


def pipeline(client, commands):
    client.send(b"".join(request(*map(str, words)) for words in commands))
    return [client.next() for _ in commands]
