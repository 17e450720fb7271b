"""Turns the jobs that have run on a workspace into the writes of a mixed transaction.

Jobs form one *write* if they touch a common key, also through other jobs.  No write has seen anything of
another, so each can have its own outcome (`redraft.transactions.commit.mixed_commit`).  The votes watch all
keys that a write has read without a lock.

The jobs of a delegation are in one write, which carries their receipt.  So are those of a pipeline, unless
all keys are locked, because a job that met a conflict would be retried after its successors.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Hashable, Iterator, Mapping, Sequence
from typing import Final

from redraft.accel.request_division import Needs
from redraft.accel.words import slots_of_keys
from redraft.replica.state.tallies import owners_of
from redraft.replica.state.write_sets import KeyWrite, encode_write_set
from redraft.storage.keyspace.group_votes import Branch
from redraft.transactions.batching.batches import Done
from redraft.transactions.batching.quorums import connected
from redraft.transactions.commit.mixed_commit import Verdict
from redraft.transactions.jobs.job import Job
from redraft.transactions.requests.delegation import Delegation
from redraft.transactions.requests.transaction import LockedError
from redraft.transactions.workspace.workspace import Workspace

NO_WRITE: Final = -1
"""The number for jobs that depend on no key."""


class MixedJobs:
    def __init__(self, workspace: Workspace, jobs: Sequence[Job], *, splits_pipelines: bool) -> None:
        """Number the writes of the leading `jobs`, of which the workspace has the footprints."""
        assert workspace.footprints is not None
        self._workspace, self._reads = workspace, workspace.reads
        links: list[list[Hashable]] = [
            [*each.keys, *job.keys, None if splits_pipelines else job.pipeline]
            for job, each in zip(jobs, workspace.footprints, strict=False)
        ]
        self._keys = {group: dict(view.records) for group, view in self._reads.views.items() if view.records}
        self._session_keys: dict[Delegation, bytes] = {}
        """A key in each delegation's session group.  The write locks it, so that this group votes on it."""
        for job, own in zip(jobs, links, strict=False):
            if job.delegation is not None and job.delegation not in self._session_keys:
                key = self._session_keys[job.delegation] = job.delegation.payload.session_key
                self._keys.setdefault(job.delegation.session_group, {})[key] = None
                own.append(key)
        firsts = connected(links)
        first_of = {link: first for first, own in zip(firsts, links, strict=True) for link in own}
        used = {key: first_of[key] for keys in self._keys.values() for key in keys}
        numbers = {first: number for number, first in enumerate(sorted(set(used.values())))}
        self.count = len(numbers)
        self.writes = [numbers.get(each, NO_WRITE) for each in firsts]
        """The write of each job."""
        self._write_of = {key: numbers[first] for key, first in used.items()}

    def keys_by_write(self) -> dict[int, dict[int, list[bytes]]]:
        """Return the keys of each write, by group."""
        found = defaultdict[int, dict[int, list[bytes]]](dict)
        for group, keys in self._keys.items():
            for key in keys:
                found[self._write_of[key]].setdefault(group, []).append(key)
        return found

    def validate(self, done: Done) -> Iterator[Verdict]:
        """Yield the verdicts on jobs that have changed nothing, and so need no votes."""
        failed = set(map(self._write_of.__getitem__, self._reads.unconfirmed_keys()))
        done(self.count - len(failed))
        yield Verdict(set(range(self.count)) - failed, {})
        if failed:
            yield Verdict(failed, LockedError())

    def plan(self, stored: Mapping[int, list[KeyWrite]]) -> tuple[dict[int, Branch], list[Needs]]:
        """Return each group's branch, and the groups that each write needs."""
        needs: list[Needs] = [(set(), set()) for _ in range(self.count)]
        for group, keys in self._keys.items():
            for key in keys:
                needs[self._write_of[key]][0].add(group)
        return {group: self._branch(group, stored.get(group, ()), needs) for group in self._keys}, needs

    def _branch(self, group: int, stored: Sequence[KeyWrite], needs: list[Needs]) -> Branch:
        """Build a group's branch, with a write set for each write that changes the group."""
        workspace, write_of, view = self._workspace, self._write_of, self._reads.views.get(group)
        changes, events, receipts = defaultdict(list), defaultdict(list), defaultdict(list)
        for change in stored:
            changes[write_of[change.key]].append(change)
        for event in workspace.events.get(group, ()):
            events[write_of[event[1]]].append(event)
        for delegation, key in self._session_keys.items():
            if delegation.session_group == group:
                receipts[write_of[key]].append(delegation.receipt)
        keys, writers = (
            sorted(self._keys[group], key=write_of.__getitem__),
            sorted({*changes, *events, *receipts}),
        )
        expired = workspace.take_expired_fields
        requests = [
            encode_write_set(0, (), changes[at], events[at], expired_fields=expired(), carried=receipts[at])
            for at in writers
        ]
        owners = owners_of(list(map(write_of.__getitem__, keys)), writers, needs)
        watched = tuple([(key, view.index) for key in self._reads.unlocked(view.records)]) if view else ()
        return Branch(slots_of_keys(keys), keys, requests, watched=watched, owners=owners)
