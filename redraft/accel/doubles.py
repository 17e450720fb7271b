"""Formats doubles for replies (`native/engine/doubles.h`)."""

from __future__ import annotations

from typing import Final

from redraft.accel._words import double_text, encode_scored
from redraft.base.apply_format import Format

INTEGER_MAX: Final[Format] = 1 << 62
"""The largest integer that `double_text` writes in full."""


__all__ = ["INTEGER_MAX", "double_text", "encode_scored"]
