"""The model of search accepts the answers that the promise allows, and no others."""

from __future__ import annotations

import pytest

from redraft.simulation.checkers.search_history import Answer, Document, Shelf, check_answer
from redraft.simulation.world.violations import ViolationError

A, B = b"{a}", b"{b}"
FIRST = (b"doc:0:0{a}", Document(is_json=False, version=1, color=None))
SECOND = (b"doc:0:1{b}", Document(is_json=False, version=2, color=None))
APART, TOGETHER = [[FIRST], [FIRST, SECOND]], [[FIRST, SECOND]]


def shelf_with(states) -> Shelf:
    """The first write lasts from time 10 to 19, and the second from 20 to 29."""
    shelf = Shelf(0, (A, B))
    for number, state in enumerate(states, 1):
        shelf.begin(dict(state), 10 * number).done_us = 10 * number + 9
    return shelf


def check(shelf, hits, *, during=(0, 50), limit=10, total=None, groups=2) -> None:
    answer = Answer([], bool, lambda each: each.version, limit, hits, total, *during, {A: 1, B: groups})
    check_answer(answer, [shelf])


@pytest.mark.parametrize("hits", [[], [FIRST], [SECOND], [FIRST, SECOND]])
def test_groups_may_answer_as_of_different_instants(hits) -> None:
    check(shelf_with(APART), hits, total=len(hits))


@pytest.mark.parametrize(
    ("states", "hits", "options"),
    [
        pytest.param(APART, [FIRST], {"during": (30, 50)}, id="stale"),
        pytest.param(APART, [FIRST], {"during": (0, 5)}, id="from the future"),
        pytest.param(APART, [FIRST, FIRST], {}, id="twice"),
        pytest.param(APART, [SECOND, FIRST], {}, id="unsorted"),
        pytest.param(APART, [SECOND], {"groups": 1}, id="no instant of the group"),
        pytest.param(TOGETHER, [FIRST], {}, id="half a transaction"),
        pytest.param(TOGETHER, [], {"limit": 0, "total": 1}, id="half a transaction counted"),
        pytest.param(TOGETHER, [SECOND], {"limit": 1}, id="best hit missing"),
    ],
)
def test_wrong_answer_is_refused(states, hits, options) -> None:
    with pytest.raises(ViolationError):
        check(shelf_with(states), hits, **options)


def test_write_that_one_query_has_shown_is_required_of_the_next() -> None:
    shelf = shelf_with(APART)
    check(shelf, [FIRST], during=(11, 12))
    with pytest.raises(ViolationError):
        check(shelf, [], during=(13, 14))
