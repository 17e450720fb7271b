"""Key specifications, which say which arguments of a request are keys, as in COMMAND INFO.

    (first, last, step)          fixed positions, which the request scanner in C finds by itself
    single_key(position)         one key
    counted_keys(position)       a count followed by that many keys: LMPOP, ZUNION
    keys_after(word)             after a keyword, one key, all remaining words, or half of them: XREAD
    computed_keys(function)      keys that a function finds: SORT's STORE

A command may have several specifications, each with its own flags.  If the scanner cannot find a command's
keys, the command has the flag `movablekeys`, and the router and COMMAND GETKEYS find them in Python.

A handler must reject a request in which one of its specifications fails to find the keys, because such a
request may have been routed to any group.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from msgspec import Struct

from redraft.commands.arguments import parse_integer

KeyFinder = Callable[[Sequence[bytes]], Sequence[int]]
"""A function that returns the positions of the keys in a request."""

FlagFinder = Callable[[Sequence[bytes]], str]
"""A function that returns the space-separated key flags for a request."""

KeyPositions = Sequence[int] | None
"""The positions of a request's keys, or None if the request is invalid."""


class KeySpec(Struct, frozen=True, kw_only=True):
    """A rule for finding some of a command's keys.  Create instances with this module's functions.

    `find_flags` computes the keys' flags if they depend on the arguments (Redis's `variable_flags`).
    """

    flags: tuple[str, ...]
    find_flags: FlagFinder | None = None

    def flags_of(self, words: Sequence[bytes]) -> tuple[str, ...]:
        """Return the access flags, such as RW, that apply to the keys in this request."""
        return self.flags if self.find_flags is None else tuple(self.find_flags(words).split())

    def positions(self, words: Sequence[bytes]) -> KeyPositions:
        """Return the positions of a request's keys; the number of words must be valid for its command."""
        raise NotImplementedError

    def possible_positions(self, words: Sequence[bytes]) -> Sequence[int]:
        """Return the positions of all arguments that the handler might treat as keys, for ACL checks."""
        return self.positions(words) or ()


class RangeSpec(KeySpec, frozen=True, kw_only=True):
    """Keys at every `step`-th position from `first` to `last`.  A negative `last` counts from the end."""

    first: int
    last: int
    step: int

    def positions(self, words: Sequence[bytes]) -> KeyPositions:
        last = self.last if self.last >= 0 else len(words) + self.last
        return range(self.first, min(last + 1, len(words)), self.step)


class KeynumSpec(KeySpec, frozen=True, kw_only=True):
    """The number of keys is at position `at`; the keys follow it, with `step` words for each."""

    at: int
    step: int

    def positions(self, words: Sequence[bytes]) -> KeyPositions:
        number = parse_integer(words[self.at])
        if number is None or not 0 < number * self.step < len(words) - self.at:
            return None
        return range(self.at + 1, self.at + 1 + number * self.step, self.step)


class KeywordSpec(KeySpec, frozen=True, kw_only=True):
    """Keys that follow the first occurrence of the upper-case keyword `word` at or after `start`.

    `share` is 0 for one key, 1 for all remaining arguments, and 2 for the first half of them.
    """

    word: bytes
    start: int
    share: int

    def positions(self, words: Sequence[bytes]) -> KeyPositions:
        for at in range(self.start, len(words) - 1):
            if words[at].upper() == self.word:
                left = len(words) - at - 1
                return range(at + 1, at + 1 + (left // self.share if self.share else 1))
        return ()

    def possible_positions(self, words: Sequence[bytes]) -> Sequence[int]:
        """Include the key after every occurrence of the keyword, because the handler uses the last one."""
        if self.share:
            return self.positions(words) or ()
        return [at + 1 for at in range(self.start, len(words) - 1) if words[at].upper() == self.word]


class ComputedSpec(KeySpec, frozen=True, kw_only=True):
    """Keys that a function finds; COMMAND INFO reports them as "unknown"."""

    search: KeyFinder

    def positions(self, words: Sequence[bytes]) -> KeyPositions:
        return self.search(words)


def range_specs(keys: tuple[int, int, int], key_flags: str) -> tuple[KeySpec, ...]:
    """Convert (first, last, step) to key specifications.

    If `key_flags` has several parts separated by `/`, as for RENAME, each part describes one key.
    """
    first, last, step = keys
    flags = [tuple(words.split()) for words in key_flags.split("/")] if key_flags else [("RW",)]
    if not first:
        return ()
    if len(flags) == 1:
        return (RangeSpec(flags=flags[0], first=first, last=last, step=step),)
    return tuple(
        RangeSpec(flags=words, first=first + nth, last=first + nth, step=1) for nth, words in enumerate(flags)
    )


def single_key(position: int, flags: str, find_flags: FlagFinder | None = None) -> KeySpec:
    """Return the specification of the key at a position; see `KeySpec` for `find_flags`."""
    return RangeSpec(flags=tuple(flags.split()), find_flags=find_flags, first=position, last=position, step=1)


def counted_keys(position: int, flags: str, step: int = 1) -> KeySpec:
    """Return the specification of keys that follow a `numkeys` argument at `position`."""
    return KeynumSpec(flags=tuple(flags.split()), at=position, step=step)


def keys_after(word: bytes, flags: str, *, start: int, share: int) -> KeySpec:
    """Return the specification of keys after a keyword; see `KeywordSpec`."""
    return KeywordSpec(flags=tuple(flags.split()), word=word, start=start, share=share)


def computed_keys(search: KeyFinder, flags: str) -> KeySpec:
    """Return the specification of keys that only a function can find."""
    return ComputedSpec(flags=tuple(flags.split()), search=search)
