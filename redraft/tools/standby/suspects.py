"""Tracks the keys that may be wrong on a standby, because nobody saw the replies to a transaction."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from redraft.commands.table.all_commands import find_row
from redraft.tools.client import Command

SUSPECTS_MAX: Final = 100_000
"""Beyond this many names, all keys are compared."""


class Suspects:
    """A set of key names.  A name counts in all databases, because commands move keys between them."""

    def __init__(self) -> None:
        self.names: set[bytes] | None = set()
        """The names, or None if any key may be wrong."""

    def __bool__(self) -> bool:
        return self.names is None or bool(self.names)

    def add(self, commands: Iterable[Command]) -> None:
        """Suspect the keys of commands that may have failed."""
        for keys in map(_keys_of, commands):
            if self.names is None or not keys or len(self.names) > SUSPECTS_MAX:
                self.names = None
                return
            self.names.update(keys)

    def spread(self, commands: Iterable[Command]) -> None:
        """Suspect the keys that successful commands may have derived from a suspect."""
        if names := self.names:
            self.add(words for words in commands if not names.isdisjoint(_keys_of(words, mixed_only=True)))


def _keys_of(command: Command, *, mixed_only: bool = False) -> list[bytes]:
    words = [word if isinstance(word, bytes) else str(word).encode() for word in command]
    if (row := find_row(words)) is None or (mixed_only and row.divides_by_key):
        return []
    return [words[at] for at in row.key_positions(words)]
