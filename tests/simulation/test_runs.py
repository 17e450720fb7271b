"""Simulated runs: they succeed, and a seed always gives the same run."""

from __future__ import annotations

import os
import subprocess
import sys
from itertools import count
from operator import call
from pathlib import Path
from random import Random, SystemRandom
from unittest.mock import Mock

import pytest

from redraft.node.keys.eviction import Eviction
from redraft.node.requests.large_writes import LargeWrites
from redraft.replica.apply import Applier
from redraft.replica.read_index import ReadIndexQueue
from redraft.replica.unapplied_writes import UnappliedWrites
from redraft.server.pubsub.tracking import TrackingTable
from redraft.simulation.campaign import Failure, Totals, run_seed, run_seeds
from redraft.simulation.faults.machine_faults import SNAPSHOTS, MachineFaults
from redraft.simulation.runs import random_run
from redraft.simulation.runs.large_run import GrowingRun, LargeRun, Phase
from redraft.simulation.runs.random_run import FEATURES, Kind, RandomRun, RunOptions
from redraft.simulation.workloads.clients import Pipeline
from redraft.simulation.workloads.long_operations import OPERATIONS
from redraft.simulation.world.patching import wrapped
from redraft.simulation.world.violations import Checker
from tests.rules import change_rules, checks, request_rules, storage_rules
from tests.support.campaign import first_seed, runs, seeds

pytestmark = pytest.mark.timeout(runs(300, 3600))

PLAIN = RunOptions(kind=Kind.PLAIN)
SHORT = 4000
"""Steps."""
ALWAYS, NEVER = (1, 1), (0, 1)


def check(seeds: range, options: RunOptions = PLAIN) -> Totals:
    """Run seeds and fail at the first failure."""
    print("seeds", seeds, options)
    totals = Totals()
    for result in run_seeds(seeds, options, jobs=1):
        assert not isinstance(result, Failure), f"seed {result.seed}: {result.what}"
        totals.add(result)
    return totals


@pytest.mark.slow
def test_run_leaves_no_descriptor_open() -> None:
    """A campaign runs any number of seeds in one process."""
    before = len(list(Path("/proc/self/fd").iterdir()))
    check(range(1, 3), RunOptions(steps=1000, kind=Kind.QUEUES))
    assert len(list(Path("/proc/self/fd").iterdir())) <= before


def test_corruption_leaves_an_empty_file_alone() -> None:
    """A snapshot's file is empty for a moment."""
    context = Mock(rng=Random(1), victim=lambda: 1)
    files = Mock(paths=lambda: [f"{SNAPSHOTS}/1.new"], walk=dict, size_of=Mock(return_value=0))
    context.cluster.machines = {1: Mock(files=files)}
    MachineFaults(context, Mock()).corrupt_disk()
    files.size_of.assert_called_once()
    files.flip_bit.assert_not_called()


def test_simulation_holds_for_fixed_seeds() -> None:
    """With crashes, partitions, failing disks and wrong clocks."""
    totals = check(range(1, 6))
    assert len(totals.counts) >= 12, "some kinds of faults never happen"
    assert totals.elections > 3 * totals.seeds, "there are too few elections"
    assert totals.operations > 100 * totals.seeds


@pytest.mark.slow
def test_large_run_recovers_with_the_fewest_moves() -> None:
    """At its smallest size: four nodes lose one, and get another."""
    phases: list[Phase] = []
    LargeRun(1, nodes=4, groups=8).execute(phases.append)
    _start, rest, loss, growth, restart = phases
    assert [each.moves for each in phases] == [each.fewest_moves for each in phases] == [0, 0, 6, 4, 0]
    assert (loss.nodes, loss.replicas, growth.nodes, growth.replicas) == (3, (8, 8), 4, (4, 8))
    assert 0 == rest.leaderless_s <= loss.leaderless_s < 3 < loss.seconds < 10
    assert restart.entries == rest.entries == 0 < rest.messages[0] <= rest.messages[1]


@pytest.mark.slow
def test_groups_of_the_large_run_follow_its_machines() -> None:
    phases: list[Phase] = []
    GrowingRun(1, nodes=6).execute(phases.append)
    assert [(each.nodes, each.groups) for each in phases] == [(3, 1), (6, 2), (5, 2), (3, 1)]
    assert [each.moves for each in phases] == [0, 3, 1, 2]


@pytest.mark.campaign
def test_large_run_waits_until_a_merged_group_is_forgotten() -> None:
    """With twelve nodes, the last merge leaves a dropped group, which outlasts the time of rest."""
    phases: list[Phase] = []
    GrowingRun(1, nodes=12).execute(phases.append)
    assert [(each.nodes, each.groups) for each in phases] == [(3, 1), (12, 4), (11, 6), (3, 1)]


@pytest.mark.slow
def test_simulation_of_busy_nodes_holds_for_fixed_seeds() -> None:
    """They keep their groups; those that hang, are stopped or cut off lose them."""
    totals = check(range(1, 4), RunOptions(kind=Kind.BUSY))
    assert {"long_write", "long_read", "long_turn"} < totals.counts.keys()


@pytest.mark.slow
def test_simulation_of_long_operations_holds() -> None:
    """They end while clients write."""
    totals = check(seeds(1, 10), RunOptions(kind=Kind.LONG))
    assert sum(totals.counts[name] for name in OPERATIONS) == 2 * totals.seeds


@pytest.mark.slow
def test_simulation_of_caches_holds_for_fixed_seeds() -> None:
    totals = check(range(1, 4), RunOptions(kind=Kind.CACHES))
    assert totals.counts["invalidate_copy"] > 10 < totals.counts["notify_eviction"]
    assert totals.counts["grow_cached_value"] > 10


@pytest.mark.slow
@pytest.mark.parametrize("kind", [Kind.TRANSACTIONS, Kind.RACES, Kind.QUEUES, Kind.CHANGES, Kind.SEARCH])
def test_simulation_holds_during_an_upgrade_from_the_previous_release(kind: Kind) -> None:
    options = RunOptions(kind=kind, steps=SHORT)
    seed = next(seed for seed in count(first_seed()) if RandomRun(seed, options).shape.old_nodes)
    check(range(seed, seed + 1), options)


@pytest.mark.slow
@pytest.mark.parametrize(("owner", "name"), [(TrackingTable, "_invalidate"), (Eviction, "ask_for_room")])
def test_simulation_of_caches_detects_a_step_that_is_left_out(owner, name, monkeypatch) -> None:
    monkeypatch.setattr(owner, name, lambda *_: None)
    result = run_seed(1, "congested-cache")
    assert isinstance(result, Failure)
    assert result.checker is Checker.CACHES


@pytest.mark.campaign
def test_clients_of_queues_meet_each_other_often(monkeypatch: pytest.MonkeyPatch) -> None:
    """The floors are a fraction of the usual means per run, so that no timer decides."""
    monkeypatch.setitem(FEATURES, "backups", ALWAYS)
    totals = check(range(1, 9), RunOptions(kind=Kind.QUEUES, steps=SHORT))
    for name, floor in {
        "pop_from_queue": 5,
        "nil_from_queue": 1,
        "reservation": 10,
        "backup_instant": 0.4,
    }.items():
        assert totals.counts[name] >= floor * totals.seeds, name


@pytest.mark.campaign
def test_transactions_meet_each_other_often(monkeypatch: pytest.MonkeyPatch) -> None:
    """Likewise; with faults at their steps, in the runs whose nodes compete for locks."""
    monkeypatch.setitem(FEATURES, "delegation", NEVER)
    totals = check(range(1, 7), RunOptions(kind=Kind.TRANSACTIONS, steps=SHORT))
    floors = {"transaction_ok": 15, "locks_on_one_tag": 2, "shared_lock": 1}
    for name, floor in floors.items():
        assert totals.counts[name] >= floor * totals.seeds, name


@pytest.mark.campaign
def test_simulation_holds_while_the_controller_gathers_and_spreads(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(FEATURES, "adaptive layout", ALWAYS)
    monkeypatch.setattr(random_run, "AGES", [None])
    totals = check(seeds(3, 60), RunOptions(nodes=3, groups=3, kind=Kind.QUEUES, steps=SHORT))
    assert totals.counts["gather"]
    assert totals.counts["layout_adapted"]


@pytest.mark.slow
def test_simulation_of_expiring_fields_holds(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(FEATURES, "expiring fields", ALWAYS)
    options, first = RunOptions(kind=Kind.PLAIN, steps=SHORT), seeds(3, 60)
    unseen = {"expired_field", "extended_field", "json_or_bloom"}.difference(+check(first, options).counts)
    for seed in range(first.stop, first.stop + 20):  # Only about one run in four extends a field in time.
        if unseen:
            unseen.difference_update(+check(range(seed, seed + 1), options).counts)
    assert not unseen


@checks(change_rules.CHANGES_ONCE)
@checks(change_rules.SYNCED_CHANGES)
@pytest.mark.slow
def test_simulation_of_change_streams_holds() -> None:
    totals = check(seeds(3, 60), RunOptions(kind=Kind.CHANGES, steps=SHORT))
    for name, floor in {"change": 10, "change_sync": 1, "copied_key": 2}.items():
        assert totals.counts[name] >= floor * totals.seeds, name


@pytest.mark.slow
def test_simulation_of_scripts_holds() -> None:
    """Scripts over several groups are strictly serializable, among other transactions and all faults."""
    options, first = RunOptions(kind=Kind.SCRIPTS), seeds(2, 100)
    totals = check(first, options)
    assert totals.counts["script"] > totals.seeds
    assert totals.counts["delegation"] > 3 * totals.seeds
    later = (check(range(seed, seed + 1), options) for seed in range(first.stop, first.stop + 20))
    assert totals.counts["recall"] or any(each.counts["recall"] for each in later)
    if totals.seeds >= 100:
        for name in (
            "delegation_in_migration",
            "delegation_in_split",
            "recall_in_migration",
            "recall_in_split",
        ):
            assert totals.counts[name], name


@checks(request_rules.QUERY_WAITS_FOR_FRESH_INDEX)
@checks(request_rules.SELECTION_IS_ATOMIC)
@checks(request_rules.HYBRID_RANKINGS_SHARE_INSTANT)
@checks(request_rules.QUERY_COVERS_SERVED_SLOTS)
@checks(request_rules.QUERY_SEES_WHOLE_TRANSACTIONS)
@checks(request_rules.QUERIES_NOT_STARVED)
@checks(request_rules.EXPIRED_DOCUMENTS_NOT_FOUND)
@checks(request_rules.CACHED_DEFINITION_CONFIRMED)
@pytest.mark.slow
def test_simulation_of_search_holds() -> None:
    """Answers agree with a scan of all documents, under all faults."""
    totals = check(seeds(2, 60), RunOptions(kind=Kind.SEARCH, steps=SHORT))
    for name in ("document_put_all", "query_all", "change_index"):
        assert totals.counts[name] >= totals.seeds, name


@pytest.mark.campaign
@pytest.mark.parametrize("kind", [None, Kind.PLAIN, Kind.BUSY, Kind.QUEUES, Kind.TRANSACTIONS])
def test_simulation_holds_for_fresh_seeds(kind: Kind | None) -> None:
    """Seeds that were never run before; `redraft simulate --overnight` runs more of them."""
    first = SystemRandom().randrange(1 << 40)
    check(range(first, first + runs(70, 70)), RunOptions(kind=kind))


@pytest.mark.parametrize("nodes", [1, 2, 3, 7])
@pytest.mark.slow
def test_simulation_holds_for_any_number_of_nodes(nodes: int) -> None:
    """Clusters of one and two nodes have the same guarantees."""
    check(seeds(1, 5), RunOptions(nodes=nodes, steps=SHORT))


@checks(storage_rules.APPLY_IS_DETERMINISTIC)
@pytest.mark.parametrize("kind", [Kind.QUEUES, Kind.RACES, Kind.SCRIPTS, Kind.SEARCH])
@pytest.mark.slow
def test_simulation_replays_a_seed(kind: Kind) -> None:
    """A seed has the same trace in this process and in another one, with another PYTHONHASHSEED."""
    seed = next(seed for seed in count(1) if RandomRun(seed, RunOptions(steps=SHORT)).kind is kind)
    lines: list[str] = []
    RandomRun(seed, RunOptions(steps=SHORT), lines.append).execute()
    shown = subprocess.run(
        [sys.executable, "-m", "redraft", "simulate", "--seed", str(seed), "--trace", "--steps", str(SHORT)],
        env=os.environ | {"PYTHONHASHSEED": "4242"},
        capture_output=True,
        text=True,
        check=True,
    )
    assert not shown.stderr
    assert len(lines) > 1000
    assert shown.stdout.splitlines() == "\n".join(lines).splitlines()


@checks(storage_rules.LARGE_COMMAND_IS_ATOMIC)
@pytest.mark.slow
def test_simulation_holds_when_all_thresholds_are_scaled_down(monkeypatch: pytest.MonkeyPatch) -> None:
    """Arguments are uploaded and replies come in parts, with the same guarantees whatever happens between."""
    monkeypatch.setattr(random_run, "THRESHOLDS_SHARES", [ALWAYS])
    monkeypatch.setitem(FEATURES, "values", ALWAYS)
    uploads, parts = Mock(wraps=call), Mock(wraps=call)
    with wrapped(LargeWrites, new_name=uploads), wrapped(Pipeline, complete_part=parts):
        totals = check(seeds(4, 50))
    assert min(uploads.call_count, parts.call_count, totals.counts["typed_write"]) > totals.seeds


@pytest.mark.slow
@pytest.mark.parametrize(
    ("owner", "name", "bug", "checker"),
    [
        (UnappliedWrites, "may_change", lambda *_: False, Checker.READS),
        (ReadIndexQueue, "confirm", lambda confirm, queue, number: confirm(queue, number + 1), Checker.READS),
        (
            Applier,
            "read",
            lambda read, of, data, *args, **named: read(of, data.replace(b"\n-1", b"\n-2"), *args, **named),
            Checker.VALUES,
        ),
    ],
)
def test_random_run_detects_a_broken_read(owner, name, bug, checker, monkeypatch) -> None:
    monkeypatch.setitem(FEATURES, "values", ALWAYS)
    options = RunOptions(3, 1, SHORT, Kind.PLAIN, local_reads=owner is UnappliedWrites)
    with wrapped(owner, **{name: bug}):
        results = run_seeds(range(1, 20), options, jobs=1)
        assert any(isinstance(each, Failure) and each.checker is checker for each in results)
