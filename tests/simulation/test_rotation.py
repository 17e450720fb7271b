"""Consecutive runs have each feature in its share, and rare outcomes arise where they are turned on."""

from __future__ import annotations

from collections import Counter
from itertools import count, islice, product

import pytest

from redraft.simulation.campaign import ROUND, Way, make_run
from redraft.simulation.faults.rare_outcomes import SITES
from redraft.simulation.runs import random_run
from redraft.simulation.runs.random_run import AGES, KINDS, Kind, RandomRun, RunOptions
from redraft.simulation.runs.rotation import Rotation
from redraft.simulation.world.thresholds import FAMILIES


def test_each_round_has_every_option_once_and_features_meet_in_all_combinations():
    turns = [
        (Rotation(serial).turn("one", "abc"), Rotation(serial).turn("two", "xyz")) for serial in range(60)
    ]
    for first in range(0, len(turns), 3):
        assert sorted(one for one, _two in turns[first : first + 3]) == list("abc")
    assert set(turns) == set(product("abc", "xyz"))


def test_runs_of_one_kind_are_numbered_without_gaps():
    kinds = "aabbb"
    alike = [turns for turns in map(Rotation, range(50)) if turns.turn("kind", kinds) == "a"]
    numbers = [turns.among("kind", kinds, "a".__eq__)._serial for turns in alike]
    assert numbers == list(range(20))


@pytest.mark.slow
@pytest.mark.parametrize("first", [1, 987_654])
def test_two_hundred_plain_seeds_have_every_kind_age_site_and_threshold(first):
    seeds = [seed for seed in range(first, first + 200) if ROUND[seed % len(ROUND)] is Way.CLUSTER]
    runs = [make_run(seed, RunOptions()) for seed in seeds]
    assert {run.kind for run in runs} == set(KINDS)
    assert {run._age for run in runs} == set(AGES)
    assert {site for run in runs for site in run.shape.rare_outcomes} == set(SITES)
    assert {family for run in runs for family in run.shape.scaled_down} >= set(FAMILIES)
    assert sum(run.shape.wrong_clocks is not None for run in runs) > len(runs) / 2


@pytest.mark.campaign
def test_every_site_has_its_rare_outcome(monkeypatch):
    """A site that the server has ceased to call would rest unnoticed."""
    monkeypatch.setattr(random_run, "SITES_SHARES", [(1, 2)])
    monkeypatch.setitem(random_run.FEATURES, "frozen clocks", (0, 1))  # A migration would wait for minutes.
    counts = Counter()
    for seed in islice(count(1), 40):
        if missing := [name for name in SITES if not counts[name]]:
            counts += RandomRun(seed, RunOptions(steps=4000, kind=Kind.RACES)).execute().counts
    assert not missing


@pytest.mark.slow
@pytest.mark.parametrize(
    ("age", "has_happened"),
    [
        ("after_clock_step", lambda cluster: cluster.topology().clock_steps_ms),
        (
            "after_merge",
            lambda cluster: not any(each.slots for each in cluster.topology().groups if each.group_id == 1),
        ),
        (
            "after_discard",
            lambda cluster: any(each.metadata.has_discarded(1) for each in cluster.machines.values()),
        ),
        ("after_upgrade", lambda cluster: cluster.is_upgraded() and cluster.process_starts == 6),
    ],
)
def test_run_begins_in_an_aged_cluster(age, has_happened, monkeypatch):
    monkeypatch.setattr(random_run, "AGES", [getattr(random_run.ages, age)])
    found = []
    monkeypatch.setattr(RandomRun, "_prepare", lambda run: found.append(has_happened(run.cluster)))
    for seed in range(1, 9):
        if not any(found):
            RandomRun(seed, RunOptions(nodes=3, groups=1, steps=1, kind=Kind.PLAIN)).execute()
    assert any(found)
