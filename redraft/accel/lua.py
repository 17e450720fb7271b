"""Lua's libraries and `redis.call` in C (`native/lua/`), specified by `transactions/scripting/lua/`."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from redraft.accel.native import NATIVE

if TYPE_CHECKING or NATIVE is not None:
    from redraft.accel import _lua
    from redraft.accel._lua import leave, run, take_bridge
else:
    leave = run = take_bridge = None  # These are never called without the C extension.


def library_for(interpreter_path: str) -> bytes | None:
    """Return the path of the C library for a Lua interpreter to load, or None if it must use pure Lua."""
    if NATIVE is None or not _lua.bind(os.fsencode(interpreter_path)):
        return None
    return os.fsencode(_lua.__file__)


__all__ = ["leave", "library_for", "run", "take_bridge"]
