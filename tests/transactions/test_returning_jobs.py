"""A barrier waits for other nodes' jobs only if that pays, and is told when the wait is over."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from redraft.node.runtime.timers import Timers
from redraft.transactions.batching.returning_jobs import ReturningJobs


def after_commits(timers: Timers, *, returned: int = 4, local: int = 2) -> ReturningJobs:
    jobs = ReturningJobs(timers, lambda: 0.0)
    for _ in range(10):
        jobs.arrived(returned)
        jobs.answered(4, local, commit_ms=30)
    return jobs


@pytest.mark.parametrize(
    ("returned", "local", "writers", "waits"),
    [(4, 2, 1, True), (3, 0, 0, True), (2, 0, 0, False), (3, 3, 0, False), (4, 2, 2, False)],
)
def test_only_a_prompt_majority_is_awaited(returned, local, writers, waits):
    assert after_commits(Timers(), returned=returned, local=local).are_awaited(writers, Mock()) == waits


@pytest.mark.parametrize("comes", [True, False])
def test_all_barriers_retry_at_the_last_job_or_after_half_a_commit(comes):
    timers, retries = Timers(), [Mock(), Mock()]
    jobs = after_commits(timers)
    assert all(jobs.are_awaited(0, each) for each in retries)
    jobs.arrived(3)
    timers.run(14)
    assert not any(each.called for each in retries)
    if comes:
        jobs.arrived(1)
    else:
        timers.run(15)
    assert [each.call_count for each in retries] == [1, 1]
