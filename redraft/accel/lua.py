"""Lua's libraries and `redis.call` in C (`native/lua/`); `transactions/scripting/lua/` has the twins."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from redraft.accel.native import NATIVE

if TYPE_CHECKING or NATIVE is not None:
    from redraft.accel import _lua
    from redraft.accel._lua import run, take_bridge
else:
    run = take_bridge = None  # without a library nobody calls them


def library_for(interpreter_path: str) -> bytes | None:
    """Return the file that a Lua state of this shared library may load; None if it has to use the twins."""
    if NATIVE is None or not _lua.bind(os.fsencode(interpreter_path)):
        return None
    return os.fsencode(_lua.__file__)


__all__ = ["library_for", "run", "take_bridge"]
