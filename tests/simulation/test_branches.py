"""The list of missed branches names them readably, and its check fails when it should."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.simulation import branches
from tests.simulation.branches import Place, complaints, missed_of


def area(taken, missed):
    return [Place("a.py", line, "f", f"if {line}", line < taken) for line in range(taken + missed)]


@pytest.mark.parametrize(
    ("taken", "floor", "expected"),
    [(890, 90, "must take 90%"), (900, 90, ""), (930, 90, ""), (950, 90, "Raise")],
)
def test_check_holds_each_share_against_its_floor(taken, floor, expected, monkeypatch):
    monkeypatch.setattr(branches, "TABLE", {"areas": {"a": {"floor": floor}}, "unreachable": []})
    found = list(complaints({"a": area(taken, 1000 - taken)}))
    assert [expected in each for each in found] == [True] * bool(expected)


def test_unreachable_place_is_not_listed_and_must_stay_unreached(monkeypatch):
    reasons = [{"places": ["a.py f: if 2", "a.py f: if 0"]}]
    monkeypatch.setattr(branches, "TABLE", {"areas": {"a": {"floor": 50}}, "unreachable": reasons})
    assert [each.text for each in missed_of(area(2, 2))] == ["if 3"]
    (complaint,) = complaints({"a": area(2, 2)})
    assert complaint.endswith("a.py f: if 0")


def test_each_pattern_of_an_area_has_files():
    for each in branches.TABLE["areas"].values():
        assert all(any(branches.PACKAGE.glob(pattern)) for pattern in each["files"]), each


@pytest.mark.campaign
def test_one_seed_of_the_log_takes_some_branches_and_fails_the_check():
    command = [sys.executable, "-m", branches.__name__, "--seeds", "1-1", "--way", "log", "--check"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    shares = {
        row[0]: float(row[2][:-1])
        for row in map(str.split, done.stdout.splitlines())
        if row[2:3] and row[2][-1] == "%"
    }
    assert shares["raft"] < 10
    assert shares["log"] > 40
    assert "on_request_vote: called" in done.stdout
    assert done.returncode == 1
