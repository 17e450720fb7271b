"""The table in which the engines keep keys and members (`native/engine/table.h`, `_engine.pyi`)."""

from redraft.accel._engine import Overlay, Table, use_malloc

__all__ = ["Overlay", "Table", "use_malloc"]
