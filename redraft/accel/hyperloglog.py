"""The registers of HyperLogLogs, in C or in Python; `accel.twins.hyperloglog` documents the functions."""

from __future__ import annotations

from typing import TYPE_CHECKING

from redraft.accel.native import NATIVE
from redraft.accel.twins.hyperloglog import EMPTY, PACKED_BYTES, RANK_BITS, REGISTERS, CorruptError, pack

__all__ = [
    "EMPTY",
    "PACKED_BYTES",
    "RANK_BITS",
    "REGISTERS",
    "CorruptError",
    "add_elements",
    "histogram",
    "merge_registers",
    "pack",
    "raise_registers",
]

if TYPE_CHECKING or NATIVE is None:
    from redraft.accel.twins.hyperloglog import add_elements, histogram, merge_registers, raise_registers
else:
    from redraft.accel.bindings.hyperloglog import add_elements, histogram, merge_registers, raise_registers
