"""Log entries of earlier releases have the same results today: replies and state.

During a rolling upgrade, replicas of both releases apply the same log.  A command may change its result only
with a new semantics version, so that existing entries keep theirs.
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from pathlib import Path

import hiredis
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from redraft.replica.request_batch import decode_batches, decode_header
from tests.commands.test_oracle_types import SEQUENCES
from tests.compatibility import entries, release
from tests.compatibility.entries import Applied, RecordedLog
from tests.compatibility.entry_recorder import EntryRecorder
from tests.compatibility.proposals import Proposer, Request
from tests.rules import checks, storage_rules
from tests.support.campaign import first_then_slow, runs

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


def check(log: RecordedLog, engine: str, directory: Path) -> None:
    """Assert that today's results are the recorded ones.

    Error messages of the topology group may differ: only people read them.
    """
    applied = entries.apply_today(log, engine, directory)
    for index, (ours, recorded) in enumerate(zip(applied, log.entries, strict=True), start=1):
        where = f"entry {index} of log {log.name!r}"
        assert [answer[:3] for answer in ours.answers] == [answer[:3] for answer in recorded.answers], where
        if ours.answers != recorded.answers:
            requests = [log.name] if log.founding else requests_of(recorded)
            different = [
                f"{request}: {our!r}, the release's {its!r}"
                for request, our, its in zip(requests, replies_of(ours), replies_of(recorded), strict=True)
                if our != its and not (log.founding and our[:5] == its[:5] == b"-ERR ")
            ]
            assert not different, f"{where}: {different}"
        assert ours.state == recorded.state, f"state after {where}"


def replies_of(applied: Applied) -> list[bytes]:
    """Return all replies of an entry."""
    return [reply for *_, replies in applied.answers for reply in replies]


def requests_of(applied: Applied) -> list[object]:
    """Return the requests of an entry that have replies."""
    answered = {answer[:3] for answer in applied.answers}
    reader = hiredis.Reader()
    for batch in decode_batches(applied.data, decode_header(applied.data).batch_count):
        if (batch.origin, batch.incarnation, batch.sequence) in answered:
            reader.feed(batch.commands)
    return list(iter(reader.gets, False))
