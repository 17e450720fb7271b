"""Executes writes that are divided among groups, each of which executes its own branch of the commands.

`redraft.transactions.divided.ways` decides how a write runs.  Most share a round
(`redraft.transactions.divided.rounds`).  This module has the others, which take an ordinary transaction:
writes that run alone, and the tries of clients that are blocked on the same keys.

SET and MSET can't fail once all groups have voted yes, so they are answered then.  Their keys stay locked
until COMMIT, so no client can observe that they aren't written yet.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import chain, repeat
from operator import attrgetter
from typing import Final

from redraft.accel.scan import key_slot
from redraft.base.databases import name_of
from redraft.base.resp import error
from redraft.commands.errors import SLOT_UNSERVED
from redraft.commands.reply import OK
from redraft.commands.table.all_commands import COMMANDS
from redraft.node.node_api import NodeApi
from redraft.node.peers.publications import stamp_of
from redraft.node.requests.latches import Latch
from redraft.replica import direct_reads
from redraft.replica.request import Authorship
from redraft.replica.state.stored_reads import ConflictError
from redraft.storage.keyspace.group_votes import Branch
from redraft.transactions.batching.batches import Done, RunningBatch
from redraft.transactions.commit.protocol import Commit, Replies
from redraft.transactions.commit.steps import Steps
from redraft.transactions.requests.authors import Authors
from redraft.transactions.requests.outcomes import (
    AbortError,
    Executed,
    Failed,
    Outcome,
    WatchedKeyChanged,
)
from redraft.transactions.requests.plan import (
    WatchedKey,
)
from redraft.transactions.requests.transaction import LockedError, Transaction

_ON_ALL_KEYS: Final = frozenset(row.name for row in COMMANDS if row.all_groups)
_WRITING_ALL_KEYS: Final = frozenset(row.name for row in COMMANDS if row.all_groups and "write" in row.flags)
_BRANCHES: Final = attrgetter("branches")
_NOTHING: Final = Branch([], [], [])


def divide_write(node: NodeApi, write: Transaction) -> bool:
    """Divide a write into branches by the current slot map, or return False if it needs a workspace.

    A transaction that reads all keys but writes only some uses a workspace too, so that it doesn't keep the
    whole keyspace locked while it waits for votes.
    """
    slot_map = write.slot_map = node.group_of_slot
    plan = write.plan = write.make_plan()
    if plan is None:
        return False
    can_fail = not plan.proto or not all(
        (name == b"set" and count == 3) or (name == b"mset" and count % 2) for name, count in plan.shapes
    )
    if not _ON_ALL_KEYS.isdisjoint(plan.names) and _WRITING_ALL_KEYS.isdisjoint(plan.names):
        return False
    write.is_early = not (can_fail or write.watched)
    branches = plan.by_group
    if write.watched:
        watched: dict[int, list[tuple[bytes, int]]] = {group: [] for group in branches}
        for key, group, since in write.watched:
            watched.setdefault(group, []).append((key, since))
        branches = {group: plan.branch(group, own) for group, own in watched.items()}
    for key in write.absent:
        branch = branches.setdefault(slot_map[slot := key_slot(key)], Branch([], [], []))
        branch.slots.append(slot)
        branch.keys.append(key)
        branch.absent += (key,)
    write.branches = branches
    return True


def objection(node: NodeApi, write: Transaction) -> Outcome | None:
    """Return the outcome of a write that is bound to fail, or None if the groups must be asked."""
    if 0 in write.branches:
        return Failed(error(SLOT_UNSERVED))
    for key, group, _since in write.watched:
        if write.slot_map[key_slot(key)] != group:  # A migration counts as a change of the watched key.
            return WatchedKeyChanged()
    return WatchedKeyChanged() if write.watched and _has_changed(node, write.watched) else None


def execute(steps: Steps, batch: list[Transaction], running: RunningBatch[Transaction] | None = None) -> None:
    """Execute a write or a batch of tries, after this node's earlier transactions on the same keys.

    A `running` batch also picks up the tries that arrive during that wait.
    """
    node, first = steps.node, batch[0]
    latch = Latch(node.latches, node.scheduler)
    latch.acquire(keys_of(batch), follows_commit=not first.watched)
    if running is not None and (late := running.take_waiting()):
        latch.take(keys_of(late))
        batch = batch + late
    if first.watched or first.absent:
        batch = [each for each in batch if _may_succeed(node, each)]
    if batch:
        _write(latch, steps, batch, running or (lambda _answered: None))
    elif running is not None:
        running(0)
    latch.release()


def keys_of(batch: Sequence[Transaction]) -> list[bytes]:
    return list(chain.from_iterable([each.divided_keys for each in batch]))


def authorship_of(batch: Sequence[Transaction]) -> Authorship:
    """Return whose writes a batch of divided requests has.  Only those on an author's keys are parsed."""
    if len(batch) == 1:
        return batch[0].author
    authors, keys = Authors(), {name_of(key) for each in batch if each.author for key in each.divided_keys}
    for each in batch if keys else ():
        authors.begin(each.author)
        is_related = not keys.isdisjoint(map(name_of, each.divided_keys))
        for command in each.parsed_commands() if is_related else ():
            authors.note(command.row.resolve(command.words), command.words)
    return authors.of_commit()


def _write(latch: Latch, steps: Steps, batch: list[Transaction], done: Done) -> None:
    """Execute a batch of writes as one transaction, in order, and answer or retry each of them."""
    assert len(batch) == 1 or not batch[0].watched, "a changed key would fail all writes"
    first, slot_map = batch[0], steps.node.group_of_slot
    commit, groups = Commit(steps, first, latch), set[int]().union(*map(_BRANCHES, batch))
    commit.author = authorship_of(batch)
    commit.positions = {} if first.on_stamp else None
    try:
        if any([each.slot_map is not slot_map for each in batch]):  # noqa: C419 - faster
            done(0)
            for each in batch:
                each.start(each)
            return
        branches = {group: [each.branches.get(group, _NOTHING) for each in batch] for group in groups}
        left_out = commit.vote(branches, in_order=first.waits_for_locks and not first.absent)
    except (AbortError, ConflictError) as failure:
        done(0)
        for each in batch:
            _not_committed(each, failure, is_alone=len(batch) == 1)
        return
    # Before release 0.9, a vote whose reply was lost has no position.
    if first.on_stamp and commit.positions and groups <= commit.positions.keys():
        assert len(batch) == 1, "a stamp belongs to one transaction"
        used = [(commit.positions[group], _keys_in(first, group)) for group in sorted(groups)]
        first.on_stamp(stamp_of(steps.node.publications.new_name(), used))
    committed = []
    for at, each in enumerate(batch):
        if at in left_out:
            each.retry(LockedError())
            continue
        committed.append(each)
        each.is_early &= not steps.node.change_feed.is_listening  # Invalidations must precede the reply.
        if each.is_early and each.plan:
            each.then(Executed(each.plan.merge(dict.fromkeys(groups, repeat(OK)))))
    unanswered = [each for each in committed if not each.is_early]
    if (replies := commit.predict() if unanswered else {}) is not None:
        # Under contention the next batch waits for COMMIT, which leaves the keys unlocked in between.
        if latch.is_uncontended:
            done(len(committed))
        if unanswered:
            _answer(committed, replies)
        commit.finish()
        done(0)
        return
    try:
        replies = commit.commit()
    except AbortError as failure:
        done(len(unanswered))
        for each in unanswered:
            each.then(Failed(failure.reply))
    else:
        done(len(unanswered))
        _answer(committed, replies)


def _keys_in(write: Transaction, group: int) -> list[bytes]:
    return [key for key in dict.fromkeys(write.keys) if write.slot_map[key_slot(key)] == group]


def _has_changed(node: NodeApi, watched: Sequence[WatchedKey]) -> bool:
    """Return whether the local replicas already show that a watched key has changed, which saves a vote."""
    return any(
        group in node.replicas and direct_reads.has_changed(node.replicas[group], key, since)
        for key, group, since in watched
    )


def _may_succeed(node: NodeApi, write: Transaction) -> bool:
    """Return whether a conditional write is still worth a vote, or else fail it.

    A pop fails if a group has no leader, because its client might disconnect during the wait.
    """
    if write.absent:
        may_succeed = all(map(node.has_leader, write.branches)) and (not write.is_wanted or write.is_wanted())
    else:
        may_succeed = not _has_changed(node, write.watched)
    if not may_succeed:
        write.then(WatchedKeyChanged())
    return may_succeed


def _not_committed(write: Transaction, failure: AbortError | ConflictError, *, is_alone: bool) -> None:
    if isinstance(failure, LockedError):
        write.retry(failure)
    elif isinstance(failure, ConflictError):
        write.then(WatchedKeyChanged())
    else:
        write.fail(failure.reply, is_alone=is_alone)


def _answer(committed: list[Transaction], replies: Replies) -> None:
    following = {group: iter(own) for group, own in replies.items()}
    for each in committed:
        assert each.plan is not None
        own = each.plan.merge(following)
        if not each.is_early:
            each.then(Executed(own))
