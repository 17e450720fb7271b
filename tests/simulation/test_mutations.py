"""Each mutation is found in its scenario, by its checker; without mutations every scenario is clean."""

from __future__ import annotations

import pytest

from redraft.raft import election
from redraft.simulation.campaign import Failure, detect, run_seed
from redraft.simulation.mutations.catalog import FOUND_BY, MUTATIONS, mutated
from redraft.simulation.scenarios.stage import SCENARIOS
from redraft.simulation.world import machine, watched_log
from tests.rules import (
    checks,
    cluster_rules,
    delegation_rules,
    raft_rules,
    request_rules,
    storage_rules,
    transaction_rules,
)
from tests.support.campaign import first_seed, seeds

TRIES = 4
"""A scenario provokes its mutations with nearly every seed, but not all depend on the script alone."""


@pytest.mark.parametrize("name", list(MUTATIONS))
@pytest.mark.slow
def test_mutation_is_found_in_its_scenario_by_its_checker(name: str) -> None:
    missed = []
    for is_found, result in detect(name, range(first_seed(), first_seed() + TRIES)):
        if is_found:
            assert not any(kind in result.what for kind in ("TypeError", "AttributeError")), (
                "it is out of date"
            )
            return
        missed.append(result if isinstance(result, Failure) else f"seed {result.seed} passes")
    scenario, checker = FOUND_BY[name]
    pytest.fail(f"the checker of {checker.value} finds nothing in {scenario.name}: {missed}")


@pytest.mark.parametrize("name", ["ack-before-fsync", "leader-counts-unsynced-entries"])
def test_mutation_is_found_on_nodes_with_many_replicas(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """There a turn checks only the replicas that had work, and a flush only the logs that were written."""
    for module in (machine, watched_log):
        monkeypatch.setattr(module, "ALWAYS_CHECKED_MAX", 0)
    assert any(is_found for is_found, _result in detect(name, range(1, 1 + TRIES)))
    assert not isinstance(run_seed(1, FOUND_BY[name][0].name), Failure)


@checks(raft_rules.SNAPSHOT_FOR_LAGGING_FOLLOWER)
@checks(request_rules.REPLY_IN_CLIENT_PROTOCOL)
@checks(request_rules.CROSS_GROUP_COMMAND_NOT_OVERTAKEN)
@checks(request_rules.MISSED_CHANGES_INVALIDATE_ALL)
@checks(request_rules.SCRIPTS_OBEY_PERMISSIONS)
@checks(request_rules.REFUSED_SCRIPT_HAS_NO_EFFECT)
@checks(raft_rules.BUSY_PEER_KEEPS_LINK)
@checks(raft_rules.EARLIEST_CLOCK_ACROSS_GROUPS)
@checks(storage_rules.SHORTAGE_IS_NOT_DAMAGE)
@checks(storage_rules.RECOVERED_SLOTS_HAVE_ONE_OWNER)
@checks(transaction_rules.WRITE_ABORTED_BY_OWN_GROUPS)
@checks(transaction_rules.WRITE_WAITS_FOR_PREDECESSORS)
@checks(transaction_rules.TALLIES_ADD_UP)
@checks(transaction_rules.FORGET_AFTER_COMPLETE_TALLY)
@checks(transaction_rules.EARLY_ANSWER_NEEDS_ALL_VOTES)
@checks(transaction_rules.LATE_VOTE_SPARES_LATER_WRITES)
@checks(transaction_rules.BACKUP_LOCKS_ALL_SLOTS)
@checks(delegation_rules.RESULTS_COMMITTED_WITH_WRITES)
@checks(delegation_rules.RECALL_BEFORE_RERUN)
@checks(delegation_rules.RECALLED_JOBS_NEVER_COMMIT)
@checks(delegation_rules.RECALL_WAITS_FOR_DECISION)
@checks(delegation_rules.KEPT_REPLIES_ARE_OWN)
@checks(delegation_rules.DELEGATION_KEEPS_ORDER)
@checks(delegation_rules.SEQUENCER_ADDS_NO_GROUP)
@checks(delegation_rules.SCRIPT_HANGS_ONE_NODE)
@checks(cluster_rules.DIVIDE_BEFORE_END)
@checks(storage_rules.GROWTH_COUNTS_TOWARD_MAXMEMORY)
@pytest.mark.parametrize("name", list(SCENARIOS))
@pytest.mark.slow
def test_scenario_is_clean_without_mutations(name: str) -> None:
    for seed in seeds(1, 4):
        result = run_seed(seed, name)
        assert not isinstance(result, Failure), f"seed {seed}: {result.what}"


def test_each_mutation_names_its_scenario() -> None:
    assert FOUND_BY.keys() == MUTATIONS.keys()


def test_mutation_ends_with_its_context() -> None:
    """The original function is restored."""
    before = election.is_up_to_date
    with mutated("vote-for-outdated-log"):
        assert election.is_up_to_date is not before
    assert election.is_up_to_date is before


def test_mutations_replace_existing_functions() -> None:
    """A mutation of a renamed function would change nothing."""
    for name in MUTATIONS:
        with mutated(name):
            pass
