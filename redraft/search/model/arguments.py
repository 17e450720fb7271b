"""A reader for the arguments of `FT.*` commands."""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Collection, Iterable, Sequence
from typing import Final

from redraft.base.resp import CommandError
from redraft.commands.arguments import parse_integer
from redraft.commands.sorted_sets.scores import parse_score
from redraft.search.model.limits import ARGUMENTS_MAX, NAME_BYTES_MAX, PATHS_BYTES_MAX

QUOTED_BYTES: Final = 128
"""The most bytes of an argument that an error message quotes.  All keywords and numbers are shorter."""
_NOT_CONVERTED: Final = b"Could not convert argument to expected type"
_OUT_OF_BOUNDS: Final = b"Value is outside acceptable bounds"


def unsupported(what: bytes) -> CommandError:
    """Return the error for a feature that Redis has and redraft does not."""
    return CommandError(b"ERR %b is not supported by redraft" % what)


def check_paths(paths: Iterable[bytes]) -> None:
    """Reject JSON paths that would take too long to parse, since reading a document can't yield."""
    if sum(map(len, paths)) > PATHS_BYTES_MAX:
        raise CommandError(f"ERR The JSON paths may have at most {PATHS_BYTES_MAX} bytes together")


class Arguments:
    """A reader that consumes a command's arguments from left to right.  Errors name the last keyword read."""

    def __init__(self, words: Sequence[bytes], keyword: bytes = b"the command") -> None:
        if len(words) > ARGUMENTS_MAX:
            raise CommandError(f"ERR A search command may have at most {ARGUMENTS_MAX} arguments")
        self._words, self._keyword = deque(words), keyword

    def __len__(self) -> int:
        """Return the number of unread arguments."""
        return len(self._words)

    def peek(self) -> bytes:
        """Return the next argument in upper case without consuming it, or b"" at the end."""
        return self._words[0][:QUOTED_BYTES].upper() if self._words else b""

    def accept(self, *keywords: bytes) -> bytes | None:
        """Consume the next argument and return it in upper case if it is in `keywords`, else return None."""
        return self.keyword() if self.peek() in keywords else None

    def keyword(self) -> bytes:
        """Consume an option name, and return it in upper case."""
        self._keyword = self.word()[:QUOTED_BYTES]
        return self._keyword.upper()

    def word(self) -> bytes:
        """Consume the next argument, or raise CommandError if there is none."""
        if not self._words:
            raise self.bad(b"Expected an argument, but none provided")
        return self._words.popleft()

    def name(self) -> bytes:
        """Consume a name or path of at most `NAME_BYTES_MAX` bytes."""
        if len(word := self.word()) > NAME_BYTES_MAX:
            raise self.bad(b"A name may have at most %d bytes" % NAME_BYTES_MAX)
        return word

    def choice(self, allowed: Collection[str]) -> str:
        """Consume one of the `allowed` values, ignoring case, and return its canonical spelling."""
        word = self.word()[:QUOTED_BYTES]
        for each in allowed:
            if each.encode().upper() == word.upper():
                return each
        raise unsupported(b"%b %b" % (self._keyword.upper(), word))

    def integer(self, low: int = 0, high: float = math.inf) -> int:
        """Consume an integer between `low` and `high`, inclusive."""
        number = parse_integer(self.word())
        if number is None or not low <= number <= high:
            raise self.bad(_NOT_CONVERTED if number is None else _OUT_OF_BOUNDS)
        return number

    def number(self, low: float = -math.inf, high: float = math.inf) -> float:
        """Consume a double between `low` and `high`, inclusive."""
        number = parse_score(self.name())
        if number is None or not low <= number <= high:
            raise self.bad(_NOT_CONVERTED if number is None else _OUT_OF_BOUNDS)
        return number

    def limit(self) -> tuple[int, int]:
        """Consume the offset and count of a LIMIT clause."""
        offset, count = self.integer(), self.integer()
        if offset and not count:
            raise self.bad(b"The offset must be 0 when the count is 0")
        return offset, count

    def counted(self) -> list[bytes]:
        """Consume a count followed by that many arguments, and return the arguments."""
        return [self.word() for _ in range(self.integer())]

    def section(self) -> Arguments:
        """Consume a count followed by that many arguments, and return a reader for the arguments."""
        return Arguments(self.counted(), self._keyword)

    def bad(self, reason: bytes) -> CommandError:
        """Return the error for an invalid value of the option that is being read."""
        return CommandError(b"Bad arguments for %b: %b" % (self._keyword.upper(), reason))

    def unknown(self, missing_features: Collection[bytes] = ()) -> CommandError:
        """Return the error for an unknown option, or for a Redis option listed in `missing_features`."""
        if self._keyword.upper() in missing_features:
            return unsupported(self._keyword.upper())
        return CommandError(b"Unknown argument `%b`" % self._keyword)
