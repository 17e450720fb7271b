"""Writes commands as an append-only file has them."""

from __future__ import annotations

from redraft.tools.client import encode


def commands(text: str) -> bytes:
    return encode([each.split() for each in text.split(";")])
