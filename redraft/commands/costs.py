"""The cost classes that a row of the command table can declare in `Command.cost`.

A cost says how many steps of the request's budget (`redraft.storage.keyspace.budget`) each visited member
uses.  It also estimates the command's memory, so that most transactions can be admitted without a trial run
(`redraft.replica.state.admission`).  An overestimate only wastes time, so the default is UNKNOWN.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from math import inf
from typing import Final, NamedTuple

from redraft.base.apply_format import ESTIMATED_BYTES_PER_STEP, OPENED_SKETCH_BYTES, STRING_PIECE_STEPS
from redraft.commands.arguments import parse_integer
from redraft.commands.gates import REVISED_COSTS

Estimate = Callable[[Sequence[bytes], float, bytes | None], float]
"""A function that returns an upper bound on the memory that a request handles, in bytes.

Its arguments are the request, the total size of the request and its keys' values, and the first key's record.
"""
Edit = Callable[[Sequence[bytes], float, float, bytes | None], tuple[float, float]]
"""A function that bounds the steps of a command on one key, and the memory that stays in use after it.

Its arguments are the request, its estimate, the memory that directly preceding edits of the key have kept,
and the key's record.
"""


class Cost(NamedTuple):
    """How a command is charged against its request's work and memory budget."""

    estimate: Estimate
    member_steps: int = 1
    """The budget steps charged per visited member.  This is 1 for commands that are also implemented in C."""
    builds: bool = True
    """Whether the command can store much more than its request contains, or processes every member byte."""
    is_light: bool = False
    """Whether a short transaction of only such commands may skip the memory estimate."""
    visits: int = 0
    """How often the command may visit each member of its keys, or 0 if its work follows from `estimate`."""
    edit: Edit | None = None
    """Since release 0.6, the tighter bound for a command that changes only some pieces of its key's value."""
    has_offset: bool = False
    """Whether the command is `NAME key offset value`, and its estimate grows only with the offset."""
    bytes_per_word: int = 0
    """The memory that the command builds for each argument, even if its keys don't exist."""
    before_0_5: Cost | None = None
    """The cost in entries of earlier releases, if it had another `estimate` or other `member_steps`."""

    def at(self, version: int) -> Cost:
        """Return the cost that applies to entries of a semantics version."""
        return self.before_0_5 if self.before_0_5 and version < REVISED_COSTS else self


def passes(count: int) -> Estimate:
    """Return the memory estimator for a command that makes up to `count` passes over its values."""
    return lambda _words, size, _record: count * size


def in_place(steps_of: Callable[[Sequence[bytes]], int]) -> Edit:
    """Return the bound for a command whose estimate covers its whole value, but which rewrites few pieces.

    A series of such commands pays only once for the value.  `steps_of` bounds a request's work on its pieces.
    """

    def edit(words: Sequence[bytes], estimate: float, kept: float, _record: object) -> tuple[float, float]:
        built = max(0.0, estimate - kept)
        handled = min(estimate, built + steps_of(words) * ESTIMATED_BYTES_PER_STEP)
        return handled / ESTIMATED_BYTES_PER_STEP, built

    return edit


def up_to_offset(units_per_byte: int) -> Cost:
    """Return the cost of a command that extends a string to the offset in its second argument."""
    return Cost(
        lambda words, _size, _record: max(0, parse_integer(words[2]) or 0) // units_per_byte,
        edit=in_place(lambda _words: STRING_PIECE_STEPS),
        has_offset=True,
    )


def _repeated_bytes(words: Sequence[bytes], size: float, record: bytes | None) -> float:
    return (PLAIN if len(set(words)) == len(words) else REPEATS).estimate(words, size, record)


PLAIN: Final = Cost(lambda _words, _size, record: len(record or b"") // 16, builds=False, is_light=True)
"""The cost of a command whose work is proportional to its request, its reply or what it deletes.

The command may also copy a key's record.
"""
SEARCHES: Final = Cost(passes(1), builds=False, is_light=True)
"""The cost of a command that may search a whole value for a small result."""
SHIFTS_ELEMENTS: Final = PLAIN._replace(visits=2, before_0_5=SEARCHES)
"""The cost of a command that searches a list in slices, and may then shift its elements."""
FINDS_ELEMENTS: Final = PLAIN._replace(visits=1, before_0_5=SEARCHES._replace(member_steps=8))
REPEATS: Final = Cost(lambda words, size, _record: len(words) * size, builds=False)
"""The cost of a command that may return a stored value once per argument."""
REPEATS_FIELDS: Final = REPEATS._replace(estimate=_repeated_bytes, before_0_5=REPEATS)
"""The same for hash fields, which can be repeated only by equal arguments."""
COPIES: Final = Cost(passes(3))
COMBINES: Final = Cost(passes(3), member_steps=4, visits=1)
SORTS: Final = Cost(passes(4), member_steps=16, visits=1)
MEASURES: Final = Cost(passes(4), member_steps=8, visits=8, before_0_5=Cost(passes(16), member_steps=64))
"""The cost of a geospatial command, which computes a distance for each member that it visits."""
OPENS_SKETCHES: Final = PLAIN._replace(bytes_per_word=OPENED_SKETCH_BYTES)
UNKNOWN: Final = Cost(lambda _words, _size, _record: inf, member_steps=16)


def estimated_since_0_5(estimate: Estimate, visits: int = 0) -> Cost:
    """Return the cost of a command that was UNKNOWN in release 0.4."""
    return UNKNOWN._replace(estimate=estimate, visits=visits, before_0_5=UNKNOWN)
