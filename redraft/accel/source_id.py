"""Fingerprints the C sources, to detect that the extension needs rebuilding.

`native/build.py` runs this file by its path, so it must not import anything from redraft.
"""

from __future__ import annotations

from pathlib import Path
from zlib import crc32


def source_id(directory: Path) -> int:
    """Return a checksum of the names and contents of all C files under a directory."""
    number = 0
    for path in sorted(directory.rglob("*.[ch]")):
        if path.name != "_native.c":  # cffi generates this file.
            number = crc32(path.read_bytes(), crc32(path.name.encode(), number))
    return number
