"""The checker of queues, on histories that are written out.  Times are in seconds."""

from __future__ import annotations

import math

import pytest

from redraft.base.resp import split_replies
from redraft.simulation.checkers.queue_history import check_queues
from redraft.simulation.world.server import items_of
from redraft.simulation.world.violations import Checker, ViolationError
from redraft.tools.consistency.history import Outcome
from redraft.tools.consistency.queues import Pop, Push

SECOND = 1_000_000


def push(start, end, outcome=Outcome.OK):
    return Push(b"q", start * SECOND, end * SECOND, outcome)


def pop(start, end, *elements, outcome=Outcome.OK):
    return Pop(b"BLPOP", [b"q"], start * SECOND, end * SECOND, outcome, elements)


ASLEEP = pop(0, math.inf, outcome=Outcome.UNKNOWN)
CASES = {
    "nil before the push is answered": ([push(0, 2)], [pop(1, 3), pop(4, 5, b"a")], None),
    "nil while another pop may have taken it": ([push(0, 1)], [pop(2, 4), pop(3, 5, b"a")], None),
    "nil beside an element": ([push(0, 1)], [pop(2, 3), pop(4, 5, b"a")], "never empty"),
    "nil beside one element after the other": (
        [push(0, 1), push(3, 4)],
        [pop(2, 6), pop(5, 5.5, b"a"), pop(7, 8, b"b")],
        "never empty",
    ),
    "nil in a gap": ([push(0, 1), push(4, 5)], [pop(2, 6), pop(3, 3.5, b"a"), pop(7, 8, b"b")], None),
    "popped twice": ([push(0, 1)], [pop(2, 3, b"a"), pop(2, 3, b"a")], "twice"),
    "refused push": ([push(0, 1, Outcome.FAILED)], [pop(2, 3, b"a")], "not pushed"),
    "missing": ([push(0, 1)], [ASLEEP], "missing"),
    "taken by an unknown pop": ([push(0, 1)], [pop(2, 3, outcome=Outcome.UNKNOWN)], None),
    "out of order": ([push(0, 1), push(2, 3)], [pop(4, 5, b"b"), pop(6, 7, b"a")], "popped before"),
    "out of order in one reply": ([push(0, 1), push(2, 3)], [pop(4, 5, b"b", b"a")], "popped before"),
    "pushed at the same time": ([push(0, 2), push(1, 3)], [pop(4, 5, b"b", b"a")], None),
    "asleep during faults": ([push(0, 1)], [ASLEEP, pop(11, 12, b"a")], None),
    "asleep afterwards": ([push(0, 1)], [ASLEEP, pop(14, 15, b"a")], "blocked for 5000 ms"),
}


@pytest.mark.parametrize("name", list(CASES))
def test_history_of_queues_is_judged(name: str) -> None:
    """The faults end after 10 s."""
    pushes, pops, complaint = CASES[name]
    history = dict(zip((b"a", b"b"), pushes, strict=False)), pops, 10 * SECOND
    if complaint is None:
        check_queues(*history)
        return
    with pytest.raises(ViolationError, match=complaint) as raised:
        check_queues(*history)
    assert raised.value.checker is (Checker.WAKE_UPS if "blocked" in complaint else Checker.QUEUES)


def test_clients_take_only_complete_replies() -> None:
    replies = [b"+OK\r\n", b"*3\r\n$2\r\n\r\n\r\n*-1\r\n*1\r\n$-1\r\n", b"*0\r\n", b"$3\r\n:1\r\r\n"]
    data = b"".join(replies)
    for end in range(len(data) + 1):
        complete = [each for at, each in enumerate(replies) if len(b"".join(replies[: at + 1])) <= end]
        assert split_replies(data[:end]) == complete
    assert items_of(replies[1]) == [b"$2\r\n\r\n\r\n", b"*-1\r\n", b"*1\r\n$-1\r\n"]
