"""`redraft slots`: what the commands report while the layout changes."""

from __future__ import annotations

from itertools import chain, repeat
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
import trio
import trio.testing

from redraft.base.address import Address
from redraft.cli.admin import slots
from redraft.cli.client import topology_change
from redraft.cli.client.node_client import NoAnswerError
from redraft.cli.client.topology_change import ChangeRefusedError, ChangeStalledError
from redraft.cli.main import run
from redraft.tools.status import MigrationRow, Report


def submit(monkeypatch, outcome, *polls):
    """Submit a command that takes five seconds.  The status is unavailable after the given polls."""

    async def answer(*_):
        await trio.sleep(5)
        return await AsyncMock(side_effect=[outcome])()

    reports = chain([Report(home_group=1)], polls, repeat(NoAnswerError))
    monkeypatch.setattr(topology_change, "fetch_report", AsyncMock(side_effect=reports))
    monkeypatch.setattr(topology_change, "submit", answer)
    clock = trio.testing.MockClock(autojump_threshold=0)
    return trio.run(topology_change.submit_for_slots, Address("127.0.0.1", 1), 10, 10, clock=clock)


def test_accepted_command_succeeds_without_a_status(monkeypatch):
    assert submit(monkeypatch, 7) == 7


@pytest.mark.parametrize("error", [KeyboardInterrupt, ChangeRefusedError])
def test_errors_are_not_grouped(monkeypatch, error):
    with pytest.raises(error):
        submit(monkeypatch, error)


def test_stall_is_reported_after_a_failed_poll(monkeypatch):
    monkeypatch.setattr(topology_change, "wait_for_migration", AsyncMock(side_effect=ChangeStalledError))
    with pytest.raises(ChangeStalledError, match="repeat the command"):
        submit(monkeypatch, 7, NoAnswerError, Report(migrations=[MigrationRow(1)]))


@pytest.mark.parametrize(
    ("is_on", "off", "text"),
    [(True, [], "now adapts"), (False, [], "is off on node 2"), (True, ["gather"], "disables gather")],
)
def test_adapt_says_whether_the_controller_acts(monkeypatch, capsys, is_on, off, text):
    view = SimpleNamespace(controller=SimpleNamespace(node=2, is_on=is_on, switched_off=off))
    monkeypatch.setattr(slots, "_set_layout", AsyncMock())
    monkeypatch.setattr(slots, "_fetch_overview", AsyncMock(return_value=view))
    assert run(["slots", "adapt"]) == 0
    assert text in capsys.readouterr().out
