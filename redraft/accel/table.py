"""The table of the engine in memory, in C; `storage.engine.python_table` is its twin in Python."""

from __future__ import annotations

from typing import TYPE_CHECKING

from redraft.accel.native import NATIVE

if TYPE_CHECKING or NATIVE is not None:
    from redraft.accel._engine import Overlay, Table, use_malloc
else:
    Overlay = Table = object  # for annotations; nobody makes an instance

    def use_malloc(_value: bool, /) -> None:
        """Do nothing: there are no tables."""


__all__ = ["Overlay", "Table", "use_malloc"]
