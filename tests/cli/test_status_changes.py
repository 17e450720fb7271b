"""Changes between status reports."""

from __future__ import annotations

from redraft.cli.client.status_changes import StatusChanges
from redraft.tools.status import GroupRow, NodeRow, Report


def report(leader: int, *, alive: bool = True, term: int = 1) -> Report:
    """Node 2 alive or not, group 1 led by `leader`."""
    return Report(nodes=[NodeRow(2, alive=alive)], groups=[GroupRow(1, leader=leader, term=term)])


def test_status_changes_are_reported_once() -> None:
    """A failed node, a new leader, and the node's return."""
    news = StatusChanges()
    assert news.update(report(2)) == []
    assert news.update(report(0, alive=False)) == ["Node 2 is down"]
    assert news.update(report(0, alive=False)) == []
    assert news.update(report(3, alive=False, term=4)) == ["Node 3 is the new leader of group 1 (term 4)"]
    assert news.update(report(3, term=4)) == ["Node 2 is up again"]


def test_status_changes_ignore_a_leader_that_returns() -> None:
    """A group that was without a leader and has the same one again has not changed."""
    news = StatusChanges()
    assert [news.update(report(leader)) for leader in (2, 0, 2)] == [[], [], []]


def test_a_new_node_has_joined_once_it_is_up() -> None:
    """It is listed before it is linked, and was not up before."""
    news = StatusChanges()
    old = NodeRow(1, alive=True)
    assert news.update(Report(nodes=[old])) == []
    sentences = [news.update(Report(nodes=[old, NodeRow(2, alive=up)])) for up in (False, True, False, True)]
    assert sentences == [[], ["Node 2 has joined"], ["Node 2 is down"], ["Node 2 is up again"]]
