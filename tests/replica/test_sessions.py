"""Exactly once: what a group's log executes of batches that come late, twice, or from removed nodes."""

from __future__ import annotations

from redraft.replica.request_batch import RequestBatch
from redraft.replica.sessions import Sessions
from tests.rules import checks, request_rules


def batch(
    sequence: int, *, incarnation: int = 1, below: int = 1, registers: bool = True, origin: int = 1
) -> RequestBatch:
    return RequestBatch(origin, incarnation, sequence, below, registers, [(1, 2)], b"")


def execute(sessions: Sessions, given: RequestBatch, reply: bytes) -> list[bytes] | None:
    """Do with a batch what apply does; None when it was refused."""
    session = sessions.admit(given)
    if session is None:
        return None
    return session.replies.setdefault(given.sequence, [reply])


@checks(request_rules.BATCHES_DEDUPLICATED)
def test_sessions_answer_a_repeated_batch_with_its_first_replies() -> None:
    """A retry after a lost reply takes effect once and gets the first answer."""
    sessions = Sessions()
    assert execute(sessions, batch(1), b"first") == [b"first"]
    assert execute(sessions, batch(1), b"second") == [b"first"]


@checks(request_rules.LATE_DUPLICATES_IGNORED)
def test_sessions_never_execute_below_the_acknowledged_mark() -> None:
    """A late duplicate after its reply was acknowledged must not run again."""
    sessions = Sessions()
    execute(sessions, batch(1), b"one")
    execute(sessions, batch(2, below=2), b"two")
    assert sessions.admit(batch(1)) is None
    assert sessions.replies_to(1, 1, 1) is None


@checks(request_rules.SESSIONS_END_THROUGH_LOG)
def test_sessions_refuse_an_incarnation_that_never_registered() -> None:
    """A batch whose session is not in the log is not executed, however young it looks."""
    assert Sessions().admit(batch(5, registers=False)) is None


@checks(request_rules.SESSIONS_END_THROUGH_LOG)
def test_sessions_end_with_a_newer_incarnation() -> None:
    """Batches of a process that was replaced are dropped, registering or not."""
    sessions = Sessions()
    execute(sessions, batch(1, incarnation=1), b"old")
    execute(sessions, batch(1, incarnation=2), b"new")
    assert sessions.admit(batch(2, incarnation=1)) is None
    assert sessions.replies_to(1, 1, 1) is None
    assert sessions.replies_to(1, 2, 1) == [b"new"]


@checks(request_rules.BATCHES_IN_ANY_ORDER)
def test_sessions_take_batches_of_one_origin_in_any_order() -> None:
    """Batches overtake each other after a change of leader; each still executes once."""
    sessions = Sessions()
    assert execute(sessions, batch(2), b"two") == [b"two"]
    assert execute(sessions, batch(1), b"one") == [b"one"]
    assert execute(sessions, batch(2), b"again") == [b"two"]


def test_sessions_of_two_nodes_do_not_touch() -> None:
    """Equal sequences of different origins are different batches."""
    sessions = Sessions()
    execute(sessions, batch(1, origin=1), b"a")
    assert execute(sessions, batch(1, origin=2), b"b") == [b"b"]


@checks(request_rules.SESSIONS_END_THROUGH_LOG)
def test_sessions_of_a_removed_node_end_for_good() -> None:
    """Its batches may still be under way, even the first one, and may have executed already: never again."""
    sessions = Sessions()
    execute(sessions, batch(1, origin=4), b"done")
    execute(sessions, batch(1, origin=5), b"kept")
    assert sessions.open_origins() == [4, 5]
    sessions.end(4)
    assert sessions.open_origins() == [5]
    assert execute(sessions, batch(1, origin=4), b"again") is None
    assert execute(sessions, batch(1, origin=4, incarnation=9), b"again") is None
    copied = Sessions()
    for state in sessions.copy_states():
        copied.load(state)
    assert execute(copied, batch(1, origin=4), b"again") is None
    assert execute(copied, batch(1, origin=5), b"again") == [b"kept"]
