"""Chooses the jobs of a batch that may share a commit (`redraft.transactions.batching.quorums`).

Jobs that need different quorums wait for the batch's next commit, unless they form a chain or can have
separate outcomes.  Their declared keys decide that before they run, and the keys that they have used decide
it again afterwards.

`uses` always has the keys of each of a batch's leading jobs.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from itertools import chain
from operator import attrgetter
from typing import Final, Generic

from msgspec import Struct

from redraft.node.node_api import NodeApi
from redraft.transactions.batching.quorums import Quorums, SharedCommit
from redraft.transactions.jobs.attempt import Attempt
from redraft.transactions.jobs.job import Job, JobT, by_sender, delegations_of, keys_of
from redraft.transactions.jobs.pending_jobs import PendingJobs
from redraft.transactions.jobs.tries import RedoError, Tries
from redraft.transactions.requests.delegation import Delegation
from redraft.transactions.workspace.guesses import GuessingReads
from redraft.transactions.workspace.workspace import Workspace

_KEYS: Final = attrgetter("keys")


class CommitChoice(Struct, Generic[JobT]):
    """The choices for one batch.  `redraft.transactions.jobs.batch` explains the flags of its variant."""

    node: NodeApi
    quorums: Quorums
    pending: PendingJobs[JobT]
    is_shared: bool
    locks_first: bool
    must_track: bool
    """Whether every run records each job's keys.  Once set, it stays set."""
    run_max: int = sys.maxsize
    """The most jobs in the next commit's first run, so that short commits don't each run all jobs."""

    def plan(self, tries: Tries) -> bool:
        """Choose the next commit's jobs by their declared keys.  Return whether all leading ones remain."""
        jobs, quorums = self.pending.jobs[: tries.jobs_max], self.quorums
        if len(jobs) <= 1 or not quorums.differ or not quorums.are_spanned_by(keys_of(jobs)):
            return True
        if self.is_shared and self.pending.kind.seem_to_read(jobs):
            return True
        return self._narrow(tries, list(map(_KEYS, jobs)), None, is_mixed=self.is_shared)

    def tracks(self, jobs: list[JobT]) -> bool:
        """Return whether a run must record each job's keys, because the jobs may need different quorums."""
        quorums = self.quorums
        return len(jobs) > 1 and (
            self.must_track
            or self.pending.running.history.has_spanned_quorums
            or (quorums.differ and not all(map(_KEYS, jobs)))  # A job without keys may need no quorum.
            or (self.is_shared and quorums.are_spanned_by(keys_of(jobs)))
        )

    def check_keys(self, tries: Tries, attempt: Attempt, workspace: Workspace, jobs: list[JobT]) -> None:
        """Raise RedoError unless jobs may commit together, given the keys that they have used."""
        reads, quorums, history = workspace.reads, self.quorums, self.pending.running.history
        used = keys_of(jobs) + _keys_read(reads)
        sessions = [each.payload.session_key for each in delegations_of(jobs) if each.payload.session_key]
        history.has_spanned_quorums = quorums.are_spanned_by(used + sessions)
        if not history.has_spanned_quorums or not may_vote(attempt, workspace):
            return
        if workspace.footprints is not None:
            uses = [[*job.keys, *each.keys] for job, each in zip(jobs, workspace.footprints, strict=True)]
        elif len(jobs) == 1:
            uses = [used]
        else:
            self.must_track = True
            raise RedoError(used)
        if unfit := _unfit_delegations(quorums, self.pending.jobs, uses):
            self.pending.hand_back(unfit)
            raise RedoError([])
        if self.splits_pipelines(None) and not (self.splits_pipelines(reads) or tries.has_relocked):
            tries.has_relocked = True
            raise RedoError(used)
        if not self._narrow(tries, uses, reads, is_mixed=self.may_mix(workspace) and _writes(workspace)):
            self.run_max, keys = 2 * tries.jobs_max, dict(zip(jobs, uses, strict=True))
            raise RedoError([key for job in self.pending.jobs[: tries.jobs_max] for key in keys[job]])

    def check_locks(self, tries: Tries, attempt: Attempt, reads: GuessingReads, count: int) -> None:
        """An ordinary vote covers all leases, so these must not include other runs' keys or quorums.

        Keys may vary from run to run.  After one try with the used keys, the locks therefore only get fewer.
        """
        used, locked = keys_of(self.pending.jobs[:count]) + _keys_read(reads), list(reads.locked or ())
        unused = set(locked).difference(used)
        if not unused or not self.quorums.are_spanned_by(used + locked):
            return
        if tries.has_relocked:
            if not reads.unlocked(used):
                attempt.leaves_unused_groups = True  # The vote frees the other keys.
                return
            tries.put_aside += locked
            used = [key for key in locked if key not in unused]
        tries.jobs_max, tries.has_relocked = count, True
        raise RedoError(used)

    def may_mix(self, workspace: Workspace) -> bool:
        """Return whether the jobs that have run can have separate outcomes."""
        reads = workspace.reads
        if not self.is_shared or workspace.footprints is None or reads.locked is None or reads.leased:
            return False
        delegations = delegations_of(self.pending.jobs)
        if any(each.payload.is_listening or not each.payload.spans_groups for each in delegations):
            return False
        return sum(bool(view.records) for view in reads.views.values()) > 1

    def splits_pipelines(self, reads: GuessingReads | None) -> bool:
        """Return whether those of one pipeline can too.  Before the run, there are no reads."""
        return (
            self.locks_first
            and (reads is None or not any(reads.unlocked(view.records) for view in reads.views.values()))
            and may_split_pipelines(self.node)
        )

    def _narrow(
        self, tries: Tries, uses: list[list[bytes]], reads: GuessingReads | None, *, is_mixed: bool
    ) -> bool:
        """Limit the commit to the jobs that fit, and put them first.  Return whether all leading ones do."""
        quorums, splits = self.quorums, self.splits_pipelines(reads)
        jobs, count = _choose(quorums, self.pending.jobs, uses, is_mixed=is_mixed, splits_pipelines=splits)
        if count < len(uses):
            self.pending.jobs, tries.jobs_max = jobs, count
        return count == len(uses)


def may_go_together(quorums: Quorums, jobs: Sequence[Job]) -> bool:
    """Return whether jobs may share a delegation.  A script that declares no key may need no group at all."""
    if quorums.differ and keys_of(jobs) and not all(job.keys or job.has_fallback for job in jobs):
        return False
    return quorums.are_alike([job.keys for job in jobs])


def may_split_pipelines(node: NodeApi) -> bool:
    """Events must keep their order, and a group that lacks memory refuses even the writes that delete."""
    has_events = node.config.entry_settings.event_classes or node.change_rules.in_force.rules
    return not (has_events or node.denial)


def _keys_read(reads: GuessingReads) -> list[bytes]:
    return [key for view in reads.views.values() for key in view.records]


def _writes(workspace: Workspace) -> bool:
    return workspace.has_written and bool(workspace.engine.written_bytes or workspace.events)


def may_vote(attempt: Attempt, workspace: Workspace) -> bool:
    """Return whether a commit may need the groups' votes, and so keep locks while one of them is lost."""
    return attempt.is_stamped or _writes(workspace)


def _choose(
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


def _unfit_delegations(quorums: Quorums, jobs: Sequence[Job], uses: list[list[bytes]]) -> list[Delegation]:
    """Return the delegations whose jobs can't have one outcome, which also depends on the session group."""
    end, unfit = 0, []
    for own in by_sender(jobs):
        keys, end = uses[end : end + len(own)], end + len(own)
        if keys and (delegation := own[0].delegation) is not None:
            key = delegation.payload.session_key
            if key and not quorums.of_keys([key]) <= quorums.of_keys(list(chain(*keys))):
                keys.append([key])
            if not quorums.are_alike(keys):
                unfit.append(delegation)
    return unfit
