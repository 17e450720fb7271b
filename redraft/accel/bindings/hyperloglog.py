"""The registers of HyperLogLogs in C (`native/hyperloglog.c`); `twins.hyperloglog` documents them."""

from __future__ import annotations

from array import array
from collections.abc import Sequence

from redraft.accel._native import ffi as _ffi
from redraft.accel._native import lib as _lib
from redraft.accel.twins.hyperloglog import CorruptError


def add_elements(
    registers: bytearray, elements: Sequence[bytes], room: int, *, dense: bool
) -> tuple[bool, int]:
    """Add elements to encoded registers."""
    length, added, changed = _ffi.new("size_t *", len(registers)), _ffi.new("size_t *"), _ffi.new("int *")
    data, sizes = b"".join(elements), array("I", map(len, elements))
    registers.extend(bytes(max(0, room - len(registers))))
    with _ffi.from_buffer("uint8_t[]", registers) as held:
        result = _lib.redraft_hll_add(
            held, length, dense, room, _ffi.from_buffer("uint8_t[]", data),
            _ffi.from_buffer("uint32_t[]", sizes), len(elements), added, changed,
        )  # fmt: skip
    del registers[length[0] :]
    if result == _lib.REDRAFT_HLL_CORRUPT:
        raise CorruptError
    return bool(changed[0]), added[0]


def raise_registers(registers: bytearray, values: bytes, room: int) -> bool:
    """Raise sparse registers to at least `values`; raises CorruptError."""
    length = _ffi.new("size_t *", len(registers))
    registers.extend(bytes(max(0, room - len(registers))))
    with _ffi.from_buffer("uint8_t[]", registers) as held:
        result = _lib.redraft_hll_raise(held, length, room, _ffi.from_buffer("uint8_t[]", values))
    del registers[length[0] :]
    if result == _lib.REDRAFT_HLL_CORRUPT:
        raise CorruptError
    return bool(result != _lib.REDRAFT_HLL_FULL)


def merge_registers(values: bytes, registers: bytes | bytearray, *, dense: bool) -> bytes:
    """Return the larger of the values and those of encoded registers; raises CorruptError."""
    merged = bytearray(values)
    with _ffi.from_buffer("uint8_t[]", merged) as held:
        result = _lib.redraft_hll_merge(held, _ffi.from_buffer("uint8_t[]", registers), len(registers), dense)
    if result == _lib.REDRAFT_HLL_CORRUPT:
        raise CorruptError
    return bytes(merged)


def histogram(values: bytes) -> list[int]:
    """Return how many registers have each value, from 0 to 63."""
    counts = _ffi.new("uint32_t[64]")
    _lib.redraft_hll_histogram(_ffi.from_buffer("uint8_t[]", values), counts)
    return list(counts)
