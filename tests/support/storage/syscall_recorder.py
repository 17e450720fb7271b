"""Runs a process and records the system calls that change files below a directory.

`recorder.c` is preloaded into the process and writes the trace, in which the process can set marks.  To save
time the process does not really sync.  `lossy_disk` computes from a trace what a power cut may leave.
"""

from __future__ import annotations

import ctypes
import os
import shutil
import struct
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

_HEAD = struct.Struct("=ciqqII")
SOURCE = Path(__file__).with_name("recorder.c")
TREE = Path(__file__).parents[3]


@dataclass(frozen=True, slots=True)
class Call:
    """A recorded call; `recorder.c` documents the ops."""

    op: str
    descriptor: int
    first: int
    second: int
    data: bytes
    other: bytes


def compiled(directory: Path, source: Path = SOURCE) -> Path:
    """Compile the recorder, or another library to preload, and return it."""
    compiler = shutil.which(os.environ.get("CC", "cc"))
    assert compiler is not None, "a C compiler is needed, as for the package itself"
    library = directory / f"{source.stem}.so"
    command = [compiler, "-shared", "-fPIC", "-O1", "-Wall", "-Wextra", "-Werror", "-U_FORTIFY_SOURCE"]
    subprocess.run([*command, "-o", str(library), str(source), "-ldl"], check=True)
    return library


def record(library: Path, root: Path, module: str, *arguments: str) -> list[Call]:
    """Run a module to its end, and return its calls below `root`."""
    trace = root.with_name(f"{root.name}.trace")
    environment = os.environ | {
        "LD_PRELOAD": str(library),
        "RECORDER_ROOT": str(root),
        "RECORDER_TRACE": str(trace),
        "PYTHONPATH": str(TREE),
    }
    done = subprocess.run(
        [sys.executable, "-m", module, *arguments],
        env=environment,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    calls = list(_calls(trace.read_bytes()))
    trace.unlink()
    return calls


def _calls(data: bytes) -> Iterator[Call]:
    at = 0
    while at < len(data):
        op, descriptor, first, second, length, other = _HEAD.unpack_from(data, at)
        at += _HEAD.size
        middle, end = at + length, at + length + other
        yield Call(op.decode(), descriptor, first, second, data[at:middle], data[middle:end])
        at = end


def mark(text: str) -> None:
    """Set a mark in the trace, from the recorded process."""
    ctypes.CDLL(None).redraft_mark(text.encode())
