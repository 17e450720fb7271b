"""Commits a batch of uncontended jobs on any groups as one mixed transaction.

Jobs that touch a common key or belong to one pipeline form a *write*, also through other jobs.  No write has
seen anything of another, so each can have its own outcome (`redraft.transactions.commit.mixed_commit`).  The
votes watch all keys that a write has read.

A mixed batch makes one optimistic attempt.  A job that meets a conflict or a late group is queued again.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence
from itertools import chain
from typing import Final

from redraft.accel.request_division import Needs
from redraft.accel.words import slots_of_keys
from redraft.replica.state.stored_reads import ConflictError
from redraft.replica.state.tallies import owners_of
from redraft.replica.state.write_sets import KeyWrite, encode_write_set
from redraft.storage.keyspace.group_votes import Branch
from redraft.transactions.batching.batches import await_wave
from redraft.transactions.commit.mixed_commit import MixedCommit, Verdict
from redraft.transactions.jobs.attempt import Attempt
from redraft.transactions.jobs.batch import Batch, BatchPhase, Tries
from redraft.transactions.jobs.job import Job, JobT, keys_of
from redraft.transactions.requests.delegation import Payload
from redraft.transactions.requests.outcomes import AbortError, Outcome, lacks_room, outcome_of_error
from redraft.transactions.workspace.guesses import GuessingReads
from redraft.transactions.workspace.workspace import Footprint, Workspace

_NO_WRITE: Final = -1
"""The number for jobs that depend on no key, or have not run."""


class MixedBatch(Batch[JobT]):
    """A shared batch of local jobs.  They commit as usual if they have one write or group."""

    is_mixed = True

    def run(self) -> None:
        """Pass on the jobs that write a hot key, as other nodes probably want it too, and run the others."""
        if self._node.overload.wave_ms:
            await_wave(self._node)
            self._jobs += self._running.take_waiting()
        contended = self._steps.contended
        if not self._kind.seem_to_read(self._jobs):
            self._mark_hot(self._jobs)
        if contended.keys:
            self._leave([job for job in self._jobs if contended.among(job.keys)])
        super().run()

    def _mark_hot(self, jobs: list[JobT]) -> None:
        self._steps.contended.add_shared([(job.pipeline or job, key) for job in jobs for key in job.keys])

    def _payload(self) -> Payload | None:
        """Delegated jobs commit together, so they must need the same groups."""
        first = self._groups_of(self._jobs[0].keys)
        return super()._payload() if all(self._groups_of(job.keys) == first for job in self._jobs) else None

    def _fetch_declared(self, reads: GuessingReads) -> None:
        super()._fetch_declared(reads)
        if reads.locked is not None and (blocked := reads.blocked(keys_of(self._jobs))):
            self._leave([job for job in self._jobs if not blocked.isdisjoint(job.keys)])

    def _conflict(self, _tries: Tries, _conflict: ConflictError, _read: list[bytes]) -> None:
        self._leave(self._jobs)

    def _queue_again(self, jobs: list[JobT], *, may_mix: bool = True) -> None:
        self._kind.conflicts += self._has_begun
        if self._expects_writes:
            self._mark_hot(jobs)
        super()._queue_again(jobs, may_mix=may_mix and not self._stays)

    def _commit(self, tries: Tries, attempt: Attempt, workspace: Workspace, outcomes: list[Outcome]) -> bool:
        reads, jobs, footprints = workspace.reads, self._jobs, workspace.footprints
        groups = sum(bool(view.records) for view in reads.views.values())
        if footprints is None or reads.locked is None or reads.leased or groups < 2:
            return super()._commit(tries, attempt, workspace, outcomes)
        writes, write_of = _number_writes(jobs, footprints, reads)
        try:
            stored = workspace.write_sets() if len(set(writes)) > 1 else None
        except AbortError:
            stored = None
        if stored is None or (stored and not workspace.has_written):
            return super()._commit(tries, attempt, workspace, outcomes)
        if stored:
            branches, needs = _branches(workspace, stored, write_of, max(writes) + 1)
            commit = MixedCommit(self._steps, self._latch, branches, needs)
            verdicts = commit.verdicts(self._running, reply_ok=True, latest_ms=reads.latest_clocks_ms())
        else:
            verdicts = self._validate(reads, write_of)
        workspace.close()
        self._enter(BatchPhase.COMMITTING)
        self._jobs = []
        self._count(workspace)
        for verdict in chain([Verdict({_NO_WRITE}, {})], verdicts):
            own = [at for at, write in enumerate(writes) if write in verdict.writes]
            failure = _failure_of(verdict)
            if isinstance(verdict.outcome, ConflictError) or lacks_room(failure):
                self._queue_again([jobs[at] for at in own], may_mix=not failure)
                continue
            ran = [at for at in own if at < len(outcomes)]
            for action in () if failure else chain.from_iterable([footprints[at].deferred for at in ran]):
                action()
            results = [outcome_of_error(failure) if failure else outcomes[at] for at in ran]
            self._kind.deliver([jobs[at] for at in ran], results)
            super()._queue_again([jobs[at] for at in own[len(ran) :]], may_mix=not self._stays)
        return True

    def _validate(self, reads: GuessingReads, write_of: Mapping[bytes, int]) -> Iterator[Verdict]:
        """Yield the verdicts on jobs that have changed nothing, and so need no votes."""
        failed = set(map(write_of.__getitem__, reads.unconfirmed_keys()))
        valid = set(write_of.values()) - failed
        self._running(len(valid))
        yield Verdict(valid, {})
        if failed:
            yield Verdict(failed, ConflictError())


def _failure_of(verdict: Verdict) -> bytes:
    """Return the error for a verdict's clients, or b"".  A write set that has its votes can't fail."""
    return verdict.outcome.reply if isinstance(verdict.outcome, AbortError) else b""


def _number_writes(
    jobs: Sequence[Job], footprints: list[Footprint], reads: GuessingReads
) -> tuple[list[int], dict[bytes, int]]:
    """Return the write of each job, and of each key that was read."""
    links = [[*each.keys, *job.keys, job.pipeline] for job, each in zip(jobs, footprints, strict=False)]
    firsts = _connected(links + [[job.pipeline] for job in jobs[len(links) :]])
    first_of = {link: first for first, own in zip(firsts, links, strict=False) for link in own}
    read = {key: first_of[key] for view in reads.views.values() for key in view.records}
    numbers = {first: number for number, first in enumerate(sorted(set(read.values())))}
    return [numbers.get(each, _NO_WRITE) for each in firsts], {key: numbers[read[key]] for key in read}


def _connected(links: Sequence[Iterable[Hashable]]) -> list[int]:
    """Return for each job the first one with which it shares a link other than None, also indirectly."""
    parents, first_with = list(range(len(links))), dict[Hashable, int]()

    def root_of(at: int) -> int:
        while parents[at] != at:
            parents[at] = at = parents[parents[at]]
        return at

    for at, own in enumerate(links):
        for link in own:
            if link is not None and (other := first_with.setdefault(link, at)) != at:
                first, last = sorted((root_of(other), root_of(at)))
                parents[last] = first
    return list(map(root_of, range(len(links))))


def _branches(
    workspace: Workspace, stored: Mapping[int, list[KeyWrite]], write_of: Mapping[bytes, int], count: int
) -> tuple[dict[int, Branch], list[Needs]]:
    """Build each group's branch, with a write set for each write that changes it."""
    views = {group: view for group, view in workspace.reads.views.items() if view.records}
    needs: list[Needs] = [(set(), set()) for _ in range(count)]
    for group, view in views.items():
        for key in view.records:
            needs[write_of[key]][0].add(group)
    branches = {}
    for group, view in views.items():
        changes, events = defaultdict(list), defaultdict(list)
        for change in stored.get(group, ()):
            changes[write_of[change.key]].append(change)
        for event in workspace.events.get(group, ()):
            events[write_of[event[1]]].append(event)
        keys, writers = sorted(view.records, key=write_of.__getitem__), sorted({*changes, *events})
        requests = [
            encode_write_set(
                0, (), changes[each], events[each], expired_fields=workspace.take_expired_fields()
            )
            for each in writers
        ]
        owners = owners_of(list(map(write_of.__getitem__, keys)), writers, needs)
        watched = tuple([(key, view.index) for key in keys])
        branches[group] = Branch(slots_of_keys(keys), keys, requests, watched=watched, owners=owners)
    return branches, needs
