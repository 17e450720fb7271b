"""The request scanner in C (`native/scan.c`); `twins.scan` documents the functions.

The arrays that C fills are reused from call to call, so use a scanner from one thread only.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from redraft.accel._native import ffi, lib
from redraft.accel.twins import scan as twin
from redraft.accel.twins.scan import CommandSpec, ScanResult
from redraft.base.apply_format import Local

_scan, _unpack = lib.redraft_scan, ffi.unpack
_scan_args = lib.redraft_scan_args
_RESULT: Final[Local] = 9
_ARGS: Final[Local] = 1 << 14


class _State:
    """The command table set by `configure`, and the output arrays that `scan_args` reuses."""

    table: Any = ffi.gc(lib.redraft_commands_new(), lib.redraft_commands_free)
    commands: Any = ffi.new("int64_t[]", 3 * _ARGS)
    args: Any = ffi.new("int64_t[]", 2 * _ARGS)
    found: Any = ffi.new("int64_t[1]")


def configure(commands: Sequence[CommandSpec]) -> None:
    table = ffi.gc(lib.redraft_commands_new(), lib.redraft_commands_free)
    for position, (name, kind, arity, first, last, step) in enumerate(commands):
        added = lib.redraft_commands_add(table, name, len(name), kind, arity, first, last, step)
        assert added == position, f"command {name!r} does not fit the scanner's table"
    _State.table = table


class Scanner(twin.Scanner):
    def __init__(
        self,
        bulk_max: int,
        args_max: int = 2**31 - 1,
        commands_max: int = 4096,
        *,
        one_slot: bool = False,
    ) -> None:
        super().__init__(bulk_max, args_max, commands_max, one_slot=one_slot)
        self._result = ffi.new("int64_t[]", _RESULT)
        self._found = ffi.new("int64_t[]", 6 * commands_max)
        self._groups = ffi.from_buffer("uint16_t[]", self.groups)
        self._count = 0

    def scan(self, data: bytes, start: int = 0) -> ScanResult:
        result = self._result
        _scan(
            _State.table,
            self._groups,
            self.one_slot,
            self.bulk_max,
            self.args_max,
            data,
            start,
            len(data),
            result,
            self._found,
            self.commands_max,
        )
        found: ScanResult = _unpack(result, _RESULT)
        self._count = found[3]
        return found

    def scan_buffer(self, data: bytearray) -> ScanResult:
        with ffi.from_buffer(data) as held:
            return self.scan(held)

    def commands(self) -> list[int]:
        flat: list[int] = _unpack(self._found, 6 * self._count)
        return flat

    def probe(self, data: bytes | bytearray, cursor: int, left: int) -> tuple[int, int, int, int]:
        with ffi.from_buffer(data) as held:
            lib.redraft_probe(self.bulk_max, held, cursor, left, len(data), self._result)
        result = _unpack(self._result, _RESULT)
        return result[1], result[2], result[7], result[8]


def scan_buffer_args(data: bytes | bytearray) -> tuple[list[int], Sequence[int]]:
    with ffi.from_buffer(data) as held:
        return scan_args(held)


def scan_args(data: bytes) -> tuple[list[int], Sequence[int]]:
    state = _State
    size = len(data)
    count = _scan_args(state.table, data, size, state.commands, _ARGS, state.args, _ARGS, state.found)
    if count >= 0:
        return _unpack(state.commands, 3 * count), _unpack(state.args, 2 * state.found[0])
    if count == -2:  # The shared arrays are too small, which is rare.  Allocate for the worst case.
        commands, args = ffi.new("int64_t[]", size), ffi.new("int64_t[]", size)
        count = _scan_args(state.table, data, size, commands, size // 3, args, size // 2, state.found)
        if count >= 0:  # Most callers need few of these offsets, so they become objects only when read.
            return _unpack(commands, 3 * count), memoryview(ffi.buffer(args)).cast("q")[: 2 * state.found[0]]
    raise ValueError("not whole, valid requests")
