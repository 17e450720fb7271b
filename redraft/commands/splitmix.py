"""SplitMix64: the random numbers that commands use.

Commands that choose at random must choose the same on every replica and with every Python version.  So their
numbers come from this generator, seeded by the entry.
"""

from __future__ import annotations

from typing import Final

from redraft.base.apply_format import Format

_MASK: Final[Format] = 2**64 - 1


class SplitMix64:
    """A 64-bit pseudorandom number generator (Steele, Lea and Flood 2014)."""

    __slots__ = ("state",)

    def __init__(self, seed: int) -> None:
        self.state = seed & _MASK

    def next(self) -> int:
        """Return 64 pseudorandom bits."""
        self.state = (self.state + 0x9E3779B97F4A7C15) & _MASK
        mixed = self.state
        mixed = ((mixed ^ (mixed >> 30)) * 0xBF58476D1CE4E5B9) & _MASK
        mixed = ((mixed ^ (mixed >> 27)) * 0x94D049BB133111EB) & _MASK
        return mixed ^ (mixed >> 31)

    def below(self, bound: int) -> int:
        """Return a number from 0 to `bound` - 1.  Its bias is at most bound / 2**64."""
        assert bound > 0
        return (self.next() * bound) >> 64
