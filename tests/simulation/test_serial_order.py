"""The check of races accepts exactly the histories that some serial order explains."""

from __future__ import annotations

from contextlib import nullcontext
from math import inf

import pytest

from redraft.commands.reply import ONE, ZERO
from redraft.simulation.checkers.serial_order import Attempt, check_order
from redraft.simulation.world.violations import ViolationError
from redraft.tools.consistency.history import Outcome

READS = [[b"EXISTS", b"a"], [b"EXISTS", b"b"]]


@pytest.mark.parametrize(
    ("start", "end", "outcome", "seen", "is_valid"),
    [
        (1, 9, Outcome.OK, [ONE, ONE], True),
        (1, 9, Outcome.OK, [ZERO, ZERO], True),
        (1, 9, Outcome.OK, [ONE, ZERO], False),
        (1, 2, Outcome.OK, [ZERO, ZERO], False),
        (8, 9, Outcome.OK, [ONE, ONE], False),
        (1, inf, Outcome.UNKNOWN, [ONE, ONE], True),
        (1, inf, Outcome.UNKNOWN, [ZERO, ZERO], True),
        (1, inf, Outcome.FAILED, [ONE, ONE], False),
        (1, 9, Outcome.OK, [ONE], False),
    ],
)
def test_read_sees_a_write_whole_and_in_time(start, end, outcome, seen, is_valid):
    replies = [ONE, ONE] if outcome is Outcome.OK else []
    write = Attempt([[b"INCR", b"a"], [b"INCR", b"b"]], start, b"", end, outcome, replies)
    with nullcontext() if is_valid else pytest.raises(ViolationError):
        check_order([write, Attempt(READS, 4, b"", 5, Outcome.OK, seen)], [b"a", b"b"], READS)
