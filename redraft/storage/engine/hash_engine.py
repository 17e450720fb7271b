"""The engine `hash`, which keeps all keys in memory: in C, or in Python where the extension is missing."""

from __future__ import annotations

from typing import TYPE_CHECKING

from redraft.accel.native import NATIVE

if TYPE_CHECKING or NATIVE is not None:
    from redraft.storage.engine.native_hash_engine import NativeHashEngine as HashEngine
else:
    from redraft.storage.engine.python_hash_engine import PythonHashEngine as HashEngine

__all__ = ["HashEngine"]
