"""Builds `redraft.accel._native` from the C files in this folder (cffi, API mode).

Each C file declares its functions in its header, and cffi parses the part between the `cffi` markers.  The
functions work on bytes and offsets and contain no policy.  Their Python interfaces are in
`redraft/accel/`.
"""

from __future__ import annotations

import os
import runpy
from pathlib import Path

from cffi import FFI

HERE = Path(__file__).resolve().parent
UNITS = sorted(path.stem for path in HERE.glob("*.h"))
BEGIN, END = "/* cffi: begin */", "/* cffi: end */"


def declarations(unit: str) -> str:
    """Return the part of `unit`.h that cffi may parse."""
    text = (HERE / f"{unit}.h").read_text()
    return text.split(BEGIN, 1)[1].split(END, 1)[0]


source_id = runpy.run_path(str(HERE.parent / "redraft" / "accel" / "source_id.py"))["source_id"]

ffibuilder = FFI()
ffibuilder.cdef("\n".join(declarations(unit) for unit in UNITS) + "\n#define SOURCE_ID ...\n")
ffibuilder.set_source(
    "redraft.accel._native",
    "\n".join(f'#include "{unit}.h"' for unit in UNITS) + f"\n#define SOURCE_ID {source_id(HERE)}u\n",
    sources=[os.path.relpath(HERE / f"{unit}.c") for unit in UNITS],
    include_dirs=[str(HERE)],
    extra_compile_args=[
        "-O3",
        "-std=c11",
        "-Wall",
        "-Wextra",
        "-fsigned-char",
        "-ffp-contract=off",
        "-DNDEBUG",
        *os.environ.get("REDRAFT_CFLAGS", "").split(),
    ],
    extra_link_args=os.environ.get("REDRAFT_LDFLAGS", "").split(),
)

if __name__ == "__main__":
    ffibuilder.compile(verbose=True)
