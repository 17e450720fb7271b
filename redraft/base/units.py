"""Formats counts, sizes and durations for display, with a dash for an unknown value, and reads times."""

from __future__ import annotations

import re
from datetime import datetime
from typing import Final

UNKNOWN: Final = "-"
LATEST: Final = "latest"


def format_count(count: float | None) -> str:
    """Format a count compactly, as in `0.4`, `9,870`, `12.3k` or `4.56M`."""
    if count is None:
        return UNKNOWN
    for unit, size, least in (("G", 1e9, 999.5e6), ("M", 1e6, 999.5e3), ("k", 1e3, 9999.5)):
        if count >= least:
            return _three_digits(count / size) + unit
    return f"{count:.1f}" if 0 < count < 0.95 else f"{count:,.0f}"


def format_ms(duration_ms: float | None) -> str:
    """Format a duration as in `0.25 ms`, `12.3 ms` or `1.50 s`."""
    if duration_ms is None:
        return UNKNOWN
    return (
        f"{_three_digits(duration_ms)} ms"
        if duration_ms < 999.5
        else f"{_three_digits(duration_ms / 1000)} s"
    )


def format_size(size: float | None) -> str:
    """Format a byte count in decimal units, as in `512 B` or `12.3 MB`."""
    if size is None:
        return UNKNOWN
    for unit, each in (("TB", 1e12), ("GB", 1e9), ("MB", 1e6), ("kB", 1e3)):
        if size >= each * 0.9995:
            return f"{_three_digits(size / each)} {unit}"
    return f"{size:.0f} B"


def _three_digits(number: float) -> str:
    return f"{number:.{2 if number < 9.995 else 1 if number < 99.95 else 0}f}"


def parse_unix_ms(text: str) -> int | None:
    """Read a time in ISO 8601 or Unix seconds, or return None for `latest`.  Raises ValueError."""
    if text.lower() == LATEST:
        return None
    if re.fullmatch(r"@?\d{10}(\.\d+)?", text):
        return round(float(text.lstrip("@")) * 1000)
    try:
        return round(datetime.fromisoformat(text.upper().replace(" UTC", "Z")).timestamp() * 1000)
    except OverflowError:
        raise ValueError(text) from None


def format_duration(seconds: float) -> str:
    """Return a duration in its two largest units: `3d 4h`, `12m 5s`, `7s`."""
    whole = int(seconds)
    parts = [(whole // 86400, "d"), (whole // 3600 % 24, "h"), (whole // 60 % 60, "m"), (whole % 60, "s")]
    first = next((at for at, (count, _) in enumerate(parts) if count), len(parts) - 1)
    return " ".join(f"{count}{unit}" for count, unit in parts[first : first + 2])
