"""A campaign searches in every way, finds bugs without their scenarios, and accounts for rare states."""

from __future__ import annotations

import gc
import os
import subprocess
import sys
from collections import Counter
from dataclasses import replace

import pytest
from click import UsageError
from msgspec import structs

from redraft.base import rare_states
from redraft.cli import simulate as command
from redraft.simulation import campaign
from redraft.simulation.campaign import RARE_STATE_SEEDS, ROUND, Failure, Search, Way, make_run, run_seed
from redraft.simulation.faults.points import rare_state_names
from redraft.simulation.mutations.catalog import mutated
from redraft.simulation.runs import random_run
from redraft.simulation.runs.random_run import Kind, RunOptions
from redraft.simulation.runs.run import Summary
from redraft.simulation.scenarios.stage import SCENARIOS, Stage
from redraft.simulation.scenarios.sweep import Sweep, Trial
from redraft.simulation.world.violations import Checker, ViolationError
from redraft.transactions.commit import recovery
from redraft.transactions.commit.step_results import tally_of
from redraft.transactions.workspace import workspace
from redraft.transactions.workspace.read_set import ReadSet
from tests.simulation.steady_load import INCR, MULTI, SCRIPT, Load, measure


def simulate(*arguments):
    return command.simulate.main([*arguments, "--jobs", "1"], standalone_mode=False)


def first_failure(subject, count):
    results = (run_seed(seed, subject) for seed in range(1, count + 1))
    return next((each for each in results if isinstance(each, Failure)), None)


def test_consecutive_seeds_search_in_every_way():
    assert len({type(make_run(seed, RunOptions())) for seed in range(777, 777 + len(ROUND))}) == len(Way)


def test_first_seeds_play_every_scenario_once_and_later_ones_sweep_them(monkeypatch):
    swept, played = [], []
    monkeypatch.setattr(
        Sweep, "_play_undisturbed", lambda _sweep, scenario, *_rest: played.append(scenario.name)
    )
    monkeypatch.setattr(Sweep, "_sweep", lambda _sweep, scenario, _total: swept.append(scenario.name))
    monkeypatch.setattr(gc, "collect", lambda _generation: 0)

    def run(seeds):
        for seed in seeds:
            if ROUND[seed % len(ROUND)] is Way.SWEEP:
                make_run(seed, RunOptions()).execute()

    run(range(1, 20))
    assert (sorted(played), swept) == (sorted(SCENARIOS), [])
    run(range(20, 600))
    assert set(swept) == {name for name, scenario in SCENARIOS.items() if scenario.is_swept}


@pytest.mark.slow
@pytest.mark.parametrize("way", [Way.SWEEP, Way.STATE])
def test_seed_replays_in_another_process(way):
    seed, lines = ROUND.index(way), []
    make_run(seed, RunOptions(), lines.append).execute()
    shown = subprocess.check_output(
        [sys.executable, "-m", "redraft", "simulate", "--seed", str(seed), "--trace"],
        env=os.environ | {"PYTHONHASHSEED": "4242"},
        text=True,
    )
    assert len(lines) > 1000
    assert shown.splitlines() == "\n".join(lines).splitlines()


@pytest.mark.slow
@pytest.mark.parametrize("mixes_writes", [False, True])
def test_sweep_finds_a_recovery_that_commits_left_out_branches(monkeypatch, mixes_writes):
    scenario = SCENARIOS["counter-behind-left-out-branch"]
    scenario = replace(scenario, shape=replace(scenario.shape, mixes_writes=mixes_writes))
    (plain := Trial(1, scenario, None)).execute()

    def sweep():
        for strike in plain.strikes["step TRANSACTION COMMIT/6"]:
            Trial(1, scenario, None, strike, plain.strikes).execute()

    monkeypatch.setattr(recovery, "left_out_by", lambda _votes: [])
    monkeypatch.setattr(recovery, "tally_of", lambda *each: structs.replace(tally_of(*each), left_out=[]))
    Stage(1, scenario).execute()
    with pytest.raises(ViolationError, match=r"commits without the branches|not how the groups have voted"):
        sweep()


@pytest.mark.slow
@pytest.mark.parametrize(
    "name",
    [
        "resumed-migration-misses-writes",
        "split-despite-a-transaction",
        "snapshot-without-votes",
        "partial-commit-frees-receipt",
    ],
)
def test_search_of_the_state_machines_finds_mutation(name):
    with mutated(name):
        assert first_failure(Search(Way.STATE), 30).checker is not Checker.ASSERTIONS


@pytest.mark.campaign
def test_races_find_reads_that_are_not_validated(monkeypatch):
    monkeypatch.setattr(ReadSet, "validate", lambda _reads: None)
    assert (
        first_failure(RunOptions(nodes=2, steps=2500, kind=Kind.RACES), 40).checker is Checker.SERIALIZABILITY
    )


@pytest.mark.campaign
@pytest.mark.timeout(1800)
def test_races_find_a_watch_that_misses_a_key_that_comes_and_goes(monkeypatch):
    monkeypatch.setattr(workspace, "_PLACEHOLDER", None)
    monkeypatch.setattr(random_run, "AGES", [None])
    # The bug needs pipelines that span groups and run on a workspace.
    monkeypatch.setitem(random_run.FEATURES, "gathered slots", (0, 1))
    monkeypatch.setitem(random_run.FEATURES, "unordered pipelines", (0, 1))
    monkeypatch.setitem(random_run.FEATURES, "frozen clocks", (0, 1))  # A migration would wait for minutes.
    monkeypatch.setitem(random_run.FEATURES, "disk engines", (0, 1))  # They would only make the runs slower.
    results = (run_seed(seed, RunOptions(steps=5000, kind=Kind.RACES)) for seed in range(55, 150))
    assert any(isinstance(each, Failure) and each.checker is Checker.WATCH for each in results)


@pytest.mark.parametrize(
    ("seeds", "missed", "options", "code"),
    [
        (RARE_STATE_SEEDS, 0, [], 0),
        (RARE_STATE_SEEDS, 1, [], 1),
        (RARE_STATE_SEEDS - 1, 1, [], 0),
        (RARE_STATE_SEEDS, 1, ["--queues"], 0),
    ],
)
def test_long_campaign_fails_if_it_misses_a_rare_state(seeds, missed, options, code, monkeypatch, capsys):
    names = rare_state_names()
    assert "a leader removes itself" in names
    summary = Summary(1, rare_states=Counter(names[missed:]))
    monkeypatch.setattr(campaign, "run_seed", lambda *_seed, **_subject: summary)
    monkeypatch.setattr(campaign, "SEEDS_PER_PROCESS", seeds)
    assert simulate("--seeds", f"1-{seeds}", *options) == code
    assert (f" {0 if missed else seeds}  {names[0]}\n" in capsys.readouterr().out) == (not options)


def test_steady_traffic_reaches_no_rare_state(monkeypatch):
    """So the names cost a server nothing."""
    reached = []
    monkeypatch.setattr(rare_states, "observers", [reached.append])
    measure(Load((INCR, "GET count{2}", MULTI, SCRIPT), leaders=(1, 2, 3)))
    assert not reached


@pytest.mark.parametrize(
    "arguments",
    ["core --nodes 3", "state --scenario late-commit", "sweep --scenario busy-leader", "sweep --queues"],
)
def test_way_is_refused_with_options_that_it_would_ignore(arguments):
    with pytest.raises(UsageError, match=r"only with|can't be swept"):
        simulate("--way", *arguments.split())


def process_of(seed, **_options):
    return seed, os.getpid()


@pytest.mark.parametrize("jobs", [1, 2])
def test_long_campaign_keeps_replacing_its_processes(monkeypatch, jobs):
    """Otherwise it would run out of memory."""
    monkeypatch.setattr(campaign, "run_seed", process_of)
    seeds, processes = zip(*campaign.run_seeds(range(200), "", jobs=jobs), strict=True)
    assert sorted(seeds) == list(range(200))
    assert max(map(processes.count, processes)) <= jobs * campaign.SEEDS_PER_PROCESS
