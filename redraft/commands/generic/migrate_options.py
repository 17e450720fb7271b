"""Parses the options of MIGRATE to find which arguments are keys and passwords."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

_ARGUMENTS: Final = {b"auth": 1, b"auth2": 2}


def migrate_options(words: Sequence[bytes]) -> Iterator[tuple[bytes, range]]:
    """Yield each option in lower case with the positions of its arguments, which may be missing."""
    at = 6
    while at < len(words):
        name = words[at].lower()
        end = len(words) if name == b"keys" else at + 1 + _ARGUMENTS.get(name, 0)
        yield name, range(at + 1, end)
        at = end


def migrated_keys(words: Sequence[bytes]) -> Sequence[int]:
    """Return the positions of the keys in a MIGRATE request."""
    return dict(migrate_options(words)).get(b"keys", (3,))


def password_positions(words: Sequence[bytes]) -> Sequence[int]:
    """Return the positions of the MIGRATE arguments that may contain passwords."""
    return [at for name, positions in migrate_options(words) if name != b"keys" for at in positions]
