"""The in-memory engine's table in C, which `storage.engine.python_table` specifies."""

from __future__ import annotations

from typing import TYPE_CHECKING

from redraft.accel.native import NATIVE

if TYPE_CHECKING or NATIVE is not None:
    from redraft.accel._engine import Overlay, Table, use_malloc
else:
    Overlay = Table = object  # These placeholders serve annotations and are never instantiated.

    def use_malloc(_value: bool, /) -> None:
        """Do nothing: without the C extension there is no allocator to choose."""


__all__ = ["Overlay", "Table", "use_malloc"]
