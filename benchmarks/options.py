"""The options that most benchmarks have."""

from __future__ import annotations

import tempfile
from pathlib import Path

import click

json_option = click.option("--json", "json_path", type=Path, help="Write everything measured there.")
dir_option = click.option("--dir", "parent", type=Path, default=tempfile.gettempdir(), help="For the data.")


def numbers(_context: click.Context, _parameter: click.Parameter, value: str) -> list[int]:
    """Read `50,1000`."""
    return [click.IntRange(1)(part) for part in value.split(",")]
