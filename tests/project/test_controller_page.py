"""docs/internals/controller.md has the rules of the controller and its thresholds."""

from __future__ import annotations

import dataclasses
import inspect
import re
from pathlib import Path

from redraft.base.configuration.config import Config
from redraft.base.configuration.settings import SETTING_BY_NAME
from redraft.node.balancer.plan import DecisionKind
from redraft.node.balancer.thresholds import Thresholds
from redraft.node.control.controller import thresholds_of

PAGE = (Path(__file__).resolve().parents[2] / "docs/internals/controller.md").read_text(encoding="utf-8")
ROWS = [
    [cell.strip(" `") for cell in line.strip("|").split("|")] for line in PAGE.splitlines() if "|" in line
]


def test_every_threshold_is_described() -> None:
    """The page refers readers to the module, so each field there needs a docstring."""
    described = re.findall(r'^    (\w+): .*\n    """', inspect.getsource(Thresholds), re.MULTILINE)
    assert described == [each.name for each in dataclasses.fields(Thresholds)]


def test_controller_page_names_existing_settings_and_thresholds() -> None:
    """The table of configurable thresholds has no stale names."""
    rows = [row for row in ROWS if row[0].startswith("controller_")]
    assert rows
    for setting, thresholds in rows:
        assert setting in SETTING_BY_NAME
        assert all(hasattr(Thresholds, name) for name in thresholds.split("`, `"))


def test_controller_page_has_every_kind() -> None:
    """In the order of what comes first."""
    kinds = [row[0] for row in ROWS if len(row) == 2 and row[0] in set(DecisionKind)]
    assert kinds == list(DecisionKind)


def test_settings_have_the_defaults_of_the_thresholds() -> None:
    """A number stands in two places, and is the same in both."""
    told = thresholds_of(Config())
    assert dataclasses.replace(told, switched_off=frozenset()) == Thresholds()
