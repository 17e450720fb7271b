"""Chooses the jobs of a batch that may share a commit (`redraft.transactions.batching.quorums`).

The functions get a batch's jobs in order, and `uses`, which has the keys of each of the leading ones.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import chain
from operator import attrgetter

from redraft.transactions.batching.quorums import Quorums, SharedCommit
from redraft.transactions.jobs.job import Job, JobT, by_sender, keys_of
from redraft.transactions.requests.delegation import Delegation


def choose(
    quorums: Quorums, jobs: list[JobT], uses: list[list[bytes]], *, is_mixed: bool, splits_pipelines: bool
) -> tuple[list[JobT], int]:
    """Return all jobs in a new order, and how many of the leading ones may share a commit.

    Senders that don't fit move back, each as a whole.  Only the first one may be cut, so it always advances.
    """
    are_apart = is_mixed and not any(map(attrgetter("pipeline"), jobs))
    if are_apart and len(set(chain(*uses))) == sum(map(len, map(set, uses))):
        return jobs, len(uses)
    commit, end, chosen, others = SharedCommit(quorums), 0, list[JobT](), list[JobT]()
    for own in by_sender(jobs):
        keys, end = uses[end : end + len(own)], end + len(own)
        if end > len(uses) and others:
            others += own
            continue
        count = commit.admit(keys, (None if splits_pipelines else own[0].pipeline) if is_mixed else True)
        if count < len(keys) and not chosen:
            return jobs, count
        (chosen if count == len(keys) else others).extend(own)
    return chosen + others, len(chosen) if others else len(uses)


def may_go_together(quorums: Quorums, jobs: Sequence[Job]) -> bool:
    """Return whether jobs may share a delegation.  A script that declares no key may need no group at all."""
    if quorums.differ and keys_of(jobs) and not all(job.keys or job.has_fallback for job in jobs):
        return False
    return quorums.are_alike([job.keys for job in jobs])


def unfit_delegations(quorums: Quorums, jobs: Sequence[Job], uses: list[list[bytes]]) -> list[Delegation]:
    """Return the delegations whose jobs can't have one outcome, which also depends on the session group."""
    end, unfit = 0, []
    for own in by_sender(jobs):
        keys, end = uses[end : end + len(own)], end + len(own)
        if keys and (delegation := own[0].delegation) is not None:
            if (key := delegation.payload.session_key) and key not in chain(keys_of(own), *keys):
                keys.append([key])
            if not quorums.are_alike(keys):
                unfit.append(delegation)
    return unfit
