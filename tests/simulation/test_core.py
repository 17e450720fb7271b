"""The search of the Raft core passes on correct code, replays exactly, and finds bugs without a scenario."""

from __future__ import annotations

import random

import pytest

from redraft.raft import replication
from redraft.raft.core import RaftOptions
from redraft.simulation.core.driver import TIMEOUT_MS
from redraft.simulation.core.group import Group
from redraft.simulation.core.recovery import recover
from redraft.simulation.core.run import CoreRun, run_schedule
from redraft.simulation.mutations.catalog import mutated
from redraft.simulation.world.violations import Checker, ViolationError
from tests.support.campaign import seeds


def first_violation() -> ViolationError | None:
    try:
        for seed in range(1, 10):
            CoreRun(seed).execute()
    except ViolationError as violation:
        return violation
    return None


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(2, 20))
def test_core_is_safe_and_recovers(seed: int) -> None:
    summary = CoreRun(seed).execute()
    assert summary.elections > 2 * summary.counts["schedule"] > 50


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "checker"),
    [
        ("vote-before-fsync", Checker.DURABILITY),
        ("vote-for-outdated-log", Checker.ELECTIONS),
        ("commit-of-older-term", Checker.COMMITS),
        ("leader-counts-unsynced-entries", Checker.COMMITS),
        ("late-append-truncates-log", Checker.COMMITS),
        ("membership-change-in-one-step", Checker.MEMBERSHIP),
        ("replica-without-log-takes-part", Checker.MEMBERSHIP),
        ("vote-despite-lease", Checker.LEASES),
        ("vote-despite-grants", Checker.LEASES),
        ("log-not-handed-over", Checker.CONVERGENCE),
    ],
)
def test_search_finds_mutation(name: str, checker: Checker) -> None:
    with mutated(name):
        assert first_violation().checker is checker


@pytest.mark.slow
def test_search_finds_leader_that_never_rests(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replication, "leader_deadline_ms", lambda state: state.now_ms)
    assert first_violation().checker is Checker.CONVERGENCE


@pytest.mark.parametrize("seed", seeds(1, 5))
def test_group_without_faults_elects_once(seed: int) -> None:
    group = Group(random.Random(seed), 3, 0, RaftOptions(election_timeout_ms=TIMEOUT_MS))
    for _ in range(50):
        recover(group)
    assert len(group.invariants.leader_of) == 1
    assert min(len(group.committed), group.confirmed_reads) >= 50


def test_schedule_replays_exactly_with_and_without_a_trace() -> None:
    for number in range(1, 6):
        first, second = [], []
        traced, plain = run_schedule(7, number, first.append), run_schedule(7, number, None)
        run_schedule(7, number, second.append)
        assert first == second
        assert (traced.inputs, traced.committed) == (plain.inputs, plain.committed)


def test_trace_ends_with_the_state_that_breaks_a_rule() -> None:
    lines = []
    with mutated("commit-of-older-term"), pytest.raises(ViolationError, match="leads in term"):
        CoreRun(1, lines.append).execute()
    assert "= leader" in lines[-1]
