"""The registers of HyperLogLogs, in C and in Python."""

from __future__ import annotations

from types import ModuleType
from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from redraft.accel import hyperloglog as chyperloglog
from redraft.accel.hyperloglog import EMPTY, REGISTERS, CorruptError, pack
from tests.support.accel import hyperloglog_twin as pyhyperloglog

ELEMENTS = st.lists(st.one_of(st.binary(max_size=20), st.integers(0, 300).map(b"%d".__mod__)), max_size=300)
RUNS = st.one_of(st.just(EMPTY), st.lists(st.integers(0, 255), max_size=30).map(bytes))
"""Valid and corrupt registers in the sparse encoding."""


def outcome(module: ModuleType, name: str, registers: bytes, *args: Any, **options: Any) -> object:
    """Return what a function returns or raises, and the registers afterwards."""
    held = bytearray(registers)
    try:
        result = getattr(module, name)(held, *args, **options)
    except CorruptError:
        return CorruptError
    return result, bytes(held)


@given(before=RUNS, batches=st.lists(ELEMENTS, max_size=3), room=st.integers(2, 400))
def test_sparse_registers_c_and_python_agree(before: bytes, batches: list[list[bytes]], room: int) -> None:
    """After any additions they have the same bytes, and become full or are found corrupt at the same one."""
    registers = before
    for elements in batches:
        python = outcome(pyhyperloglog, "add_elements", registers, elements, room, dense=False)
        assert outcome(chyperloglog, "add_elements", registers, elements, room, dense=False) == python
        if not isinstance(python, tuple):
            return
        registers = python[1]


@given(elements=ELEMENTS, before=st.binary(max_size=200))
def test_dense_registers_c_and_python_agree(elements: list[bytes], before: bytes) -> None:
    """They have the same bytes after the same elements."""
    dense = pack(bytes(byte & 63 for byte in before).ljust(REGISTERS, b"\0"))
    python = outcome(pyhyperloglog, "add_elements", dense, elements, 0, dense=True)
    assert outcome(chyperloglog, "add_elements", dense, elements, 0, dense=True) == python


@given(runs=RUNS, values=st.lists(st.integers(0, 40), max_size=300), room=st.integers(2, 400))
def test_merged_registers_c_and_python_agree(runs: bytes, values: list[int], room: int) -> None:
    """Merging in both directions and counting give the same."""
    full = bytes(values).rjust(REGISTERS, b"\0")
    for name, first, rest, options in (
        ("raise_registers", runs, (full, room), {}),
        ("merge_registers", full, (runs,), {"dense": False}),
        ("merge_registers", full, (pack(full[::-1]),), {"dense": True}),
        ("histogram", full, (), {}),
    ):
        python = outcome(pyhyperloglog, name, first, *rest, **options)
        assert outcome(chyperloglog, name, first, *rest, **options) == python
