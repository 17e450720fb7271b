"""Log entries of earlier releases have the same results today: replies and state.

During a rolling upgrade, replicas of both releases apply the same log.  A command may change its result only
with a new semantics version, so that existing entries keep theirs.
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from tests.compatibility import entries, release
from tests.compatibility.entries import check
from tests.compatibility.entry_recorder import EntryRecorder
from tests.compatibility.proposals import Proposer, Request
from tests.rules import checks, storage_rules
from tests.support.campaign import first_then_slow, runs
from tests.support.requests.all_types import SEQUENCES

LOGS = {log.name: log for log in entries.load()}
EXAMPLES = runs(20, 300)


@checks(storage_rules.ENTRIES_CARRY_SEMANTICS_VERSION)
@pytest.mark.parametrize("engine", first_then_slow(["hash", "btree", "rocksdb"]))
@pytest.mark.parametrize("name", LOGS)
def test_log_of_the_release_has_the_same_results(name: str, engine: str, tmp_path: Path) -> None:
    """Every reply and every digest equals the recorded one, on every engine."""
    check(LOGS[name], engine, tmp_path)


@pytest.fixture(scope="module", params=release.COMMITS)
def recorder(request: pytest.FixtureRequest, code_of) -> Iterator[EntryRecorder]:
    """The release, which records the generated logs."""
    with EntryRecorder(code_of(request.param), request.param) as started:
        yield started


@pytest.mark.slow
@pytest.mark.timeout(120 + EXAMPLES)
@settings(max_examples=EXAMPLES, deadline=None, suppress_health_check=list(HealthCheck), print_blob=True)
@given(sequence=SEQUENCES, seed=st.integers(0, 2**32))
def test_generated_log_has_the_results_of_the_release(
    recorder: EntryRecorder, sequence: list[list[Request]], seed: int
) -> None:
    """Both releases give the same replies, and the same state after each entry."""
    proposer = Proposer(random.Random(seed))
    proposer.propose([words for some in sequence for words in some])
    check(recorder.record("generated", proposer.proposals, every=1), "hash", Path())
