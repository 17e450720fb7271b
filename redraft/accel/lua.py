"""Lua's libraries and `redis.call` in C (`native/lua/`), specified by `transactions/scripting/lua/`."""

from __future__ import annotations

import os

from redraft.accel import _lua
from redraft.accel._lua import leave, run, take_bridge


def library_for(interpreter_path: str) -> bytes | None:
    """Return the path of the C library for a Lua interpreter to load, or None if it must use pure Lua."""
    if not _lua.bind(os.fsencode(interpreter_path)):
        return None
    return os.fsencode(_lua.__file__)


__all__ = ["leave", "library_for", "run", "take_bridge"]
