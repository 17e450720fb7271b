"""The kinds of cost that a row of the command table can declare (`Command.cost`).

A cost tells the budget (`redraft.storage.keyspace.budget`) what a visited member is worth, and gives an
estimate with which most transactions are admitted without a rehearsal (`redraft.replica.state.rehearsal`).
An estimate that is too high only costs time, so the default is UNKNOWN.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from math import inf
from typing import Final, NamedTuple

from redraft.commands.arguments import parse_integer

Estimate = Callable[[Sequence[bytes], float, bytes | None], float]
"""Returns the most memory that a request handles, in bytes.

It takes the words, the size of the request and of its keys' values together, and its first key's record.
"""


class Cost(NamedTuple):
    """What a command takes from the budget of its request."""

    estimate: Estimate
    member_steps: int = 1
    """The steps for each member that it visits.  A command with a version in C has 1."""
    builds: bool = True
    """Whether it can store much more than its request carries, or works on all bytes of its members."""
    is_light: bool = False
    """Whether a short transaction of such commands is admitted without an estimate."""


def passes(count: int) -> Estimate:
    """Return the estimate of a command that goes through its values up to `count` times."""
    return lambda _words, size, _record: count * size


def up_to_offset(units_per_byte: int) -> Cost:
    """Return the cost of a command that extends a string to the offset in its third word."""
    return Cost(lambda words, _size, _record: max(0, parse_integer(words[2]) or 0) // units_per_byte)


PLAIN: Final = Cost(lambda _words, _size, record: len(record or b"") // 16, builds=False, is_light=True)
"""The work follows from the request, the reply, or what is deleted.  Besides, a record may be copied."""
SEARCHES: Final = Cost(passes(1), builds=False, is_light=True)
"""The command may look through a whole value for a small result."""
SEARCHES_IN_PYTHON: Final = SEARCHES._replace(member_steps=8)
REPEATS: Final = Cost(lambda words, size, _record: len(words) * size, builds=False)
"""The command may return a stored value once for each of its words."""
COPIES: Final = Cost(passes(3))
COMBINES: Final = Cost(passes(3), member_steps=4)
SORTS: Final = Cost(passes(4), member_steps=16)
MEASURES: Final = Cost(passes(16), member_steps=64)
"""The command computes the distance of each position that it visits."""
UNKNOWN: Final = Cost(lambda _words, _size, _record: inf, member_steps=16)
