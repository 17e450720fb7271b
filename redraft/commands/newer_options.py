"""Detects options that were added to a command in a later release than the command itself.

In a log entry with an older semantics version, such an option fails as it did in that release, with an error
that does not mention upgrades.  The client's node therefore checks for these options first, and rejects the
command with a clear error until all nodes support them.  A row drops its `newer_options` once they are
no newer than the floor.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import NamedTuple

OptionFinder = Callable[[Sequence[bytes]], Iterable[bytes]]
"""A function that yields a request's arguments in option positions.  It must tolerate a wrong arity."""


class NewerOptions(NamedTuple):
    """The options of a command that require a later semantics version than the command does."""

    names: bytes
    """The names of the options, in lower case and separated by spaces."""
    find: OptionFinder
    semantics: int

    def first_in(self, words: Sequence[bytes]) -> bytes | None:
        """Return the first newer option in a request, ignoring keys and values that have the same name."""
        names = self.names.split()
        return next((word for word in self.find(words) if word.lower() in names), None)


def options_from(first: int, with_argument: bytes = b"") -> OptionFinder:
    """Return a function that finds a request's options from position `first` onward.

    `with_argument` lists the options that are followed by an argument.
    """
    skipping = frozenset(with_argument.split())

    def find(words: Sequence[bytes]) -> Iterator[bytes]:
        rest = iter(words[first:])
        for word in rest:
            yield word
            if word.lower() in skipping:
                next(rest, None)

    return find
