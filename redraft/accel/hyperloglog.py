"""The registers of HyperLogLogs, in C or in Python; `accel.twins.hyperloglog` documents the functions."""

from __future__ import annotations

from array import array
from collections.abc import Sequence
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


if TYPE_CHECKING or NATIVE is not None:
    from redraft.accel._native import ffi, lib


def add_elements(
    registers: bytearray, elements: Sequence[bytes], room: int, *, dense: bool
) -> tuple[bool, int]:
    length, added, changed = ffi.new("size_t *", len(registers)), ffi.new("size_t *"), ffi.new("int *")
    data, sizes = b"".join(elements), array("I", map(len, elements))
    registers.extend(bytes(max(0, room - len(registers))))
    with ffi.from_buffer("uint8_t[]", registers) as held:
        result = lib.redraft_hll_add(
            held, length, dense, room, ffi.from_buffer("uint8_t[]", data),
            ffi.from_buffer("uint32_t[]", sizes), len(elements), added, changed,
        )  # fmt: skip
    del registers[length[0] :]
    if result == lib.REDRAFT_HLL_CORRUPT:
        raise CorruptError
    return bool(changed[0]), added[0]


def raise_registers(registers: bytearray, values: bytes, room: int) -> bool:
    length = ffi.new("size_t *", len(registers))
    registers.extend(bytes(max(0, room - len(registers))))
    with ffi.from_buffer("uint8_t[]", registers) as held:
        result = lib.redraft_hll_raise(held, length, room, ffi.from_buffer("uint8_t[]", values))
    del registers[length[0] :]
    if result == lib.REDRAFT_HLL_CORRUPT:
        raise CorruptError
    return bool(result != lib.REDRAFT_HLL_FULL)


def merge_registers(values: bytes, registers: bytes | bytearray, *, dense: bool) -> bytes:
    merged = bytearray(values)
    with ffi.from_buffer("uint8_t[]", merged) as held:
        result = lib.redraft_hll_merge(held, ffi.from_buffer("uint8_t[]", registers), len(registers), dense)
    if result == lib.REDRAFT_HLL_CORRUPT:
        raise CorruptError
    return bytes(merged)


def histogram(values: bytes) -> list[int]:
    counts = ffi.new("uint32_t[64]")
    lib.redraft_hll_histogram(ffi.from_buffer("uint8_t[]", values), counts)
    return list(counts)


if not TYPE_CHECKING and NATIVE is None:  # Without the extension, use the Python versions instead.
    from redraft.accel.twins.hyperloglog import add_elements, histogram, merge_registers, raise_registers
