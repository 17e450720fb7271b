"""Checks that the C extension is built, can be loaded, and matches the sources of a checkout."""

from __future__ import annotations

import importlib
from pathlib import Path
from typing import Final

from redraft.accel.source_id import source_id
from redraft.base.errors import ExtensionError

SOURCES: Final = Path(__file__).resolve().parents[2] / "native"
"""The directory of C sources, which exists in a checkout but not in an installed package."""


def check_extension() -> None:
    """Raise an ExtensionError that says how to build the extension, unless it works."""
    name, is_checkout = "redraft.accel._native", (SOURCES / "build.py").exists()
    try:
        native = importlib.import_module(name)  # setup.py builds this module after all others.
    except ImportError as error:
        is_missing = isinstance(error, ModuleNotFoundError) and error.name == name
        problem = "is not built" if is_missing else f"can't be loaded ({error})"
    else:
        if not is_checkout or getattr(native.lib, "SOURCE_ID", None) == source_id(SOURCES):
            return
        problem = "was built from other sources"
    if is_checkout:
        remedy = f"`pip install -e .` in {SOURCES.parent}"
    else:
        remedy = "`pip install --force-reinstall .` in the source directory"
    raise ExtensionError(f"The C extension {problem}: build it with {remedy}.")
