"""Decides whether the C extension or its pure-Python replacements are used.

Python is used if `REDRAFT_PURE=1`, or if the extension is missing, can't be loaded, or was built from
different sources than this checkout's.  The modules of this package check `NATIVE` at import time, so their
callers need not know which implementation they get.

    from redraft.accel.native import NATIVE
    if NATIVE is not None:
        ffi, lib = NATIVE.ffi, NATIVE.lib
"""

from __future__ import annotations

import importlib
import os
from pathlib import Path
from types import ModuleType
from typing import Final

from redraft.accel.source_id import source_id

SOURCES: Final = Path(__file__).resolve().parents[2] / "native"
"""The directory of C sources, which exists in a checkout but not in an installed package."""
OUTDATED: Final = "the C extension is outdated: build it again with `python setup.py build_ext --inplace`"


def load_native() -> tuple[ModuleType | None, str]:
    """Return (the cffi module, ""), or (None, the reason for falling back to Python)."""
    if os.environ.get("REDRAFT_PURE", "") not in ("", "0"):
        return None, "REDRAFT_PURE is set"
    try:
        native = importlib.import_module("redraft.accel._native")
    except ModuleNotFoundError:
        return None, "the C extension is not built: `pip install .` builds it"
    except ImportError as error:
        return None, f"the C extension can't be loaded: {error}"
    if (SOURCES / "build.py").exists() and getattr(native.lib, "SOURCE_ID", None) != source_id(SOURCES):
        return None, OUTDATED
    return native, ""


NATIVE, PURE_REASON = load_native()
