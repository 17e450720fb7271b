"""Executes writes that are divided among groups, each of which executes its own branch of the commands.

Writes from many clients share one transaction, in which each has its own outcome
(`redraft.transactions.divided.mixed_writes`).  A write that has used up its optimistic attempts goes to its
keys' leader.  If that fails too, it joins a batch that waits for its locks, and commits as a whole.  After
LOCK_WAIT_MS_MAX, that batch separates the writes whose own keys are locked from the rest, so that a long-held
lock delays only the writes that need it.  In a batch that isn't mixed, as beside release 0.6, each client or
bundle has a branch of its own, which the groups leave out if its keys are locked.

A blocked client can't be served between the writes of a batch.  A write that could see an element for which a
client is blocked therefore never shares a batch with a write that could push it.

SET and MSET can't fail once all groups have voted yes, so they are answered then.  Their keys stay locked
until COMMIT, so no client can observe that they aren't written yet.
"""

from __future__ import annotations

from collections.abc import Hashable, Sequence
from itertools import chain, repeat
from operator import attrgetter
from typing import Final

from redraft.accel.scan import key_slot
from redraft.accel.words import slots_of_keys
from redraft.base.limits import DELEGATED_BYTES_MAX
from redraft.base.resp import error
from redraft.commands.errors import SLOT_UNSERVED
from redraft.commands.reply import OK
from redraft.commands.table.all_commands import COMMANDS
from redraft.node.node_api import NodeApi
from redraft.node.requests.latches import Latch
from redraft.replica import direct_reads
from redraft.replica.state.stored_reads import ConflictError
from redraft.storage.keyspace.group_votes import Branch, locks_of
from redraft.transactions.batching.batches import Done, RunningBatch, await_wave
from redraft.transactions.commit.lock_waits import LOCK_WAIT_MS_MAX
from redraft.transactions.commit.protocol import Commit, Replies
from redraft.transactions.commit.steps import Steps
from redraft.transactions.divided import mixed_writes
from redraft.transactions.requests import delegation
from redraft.transactions.requests.outcomes import (
    AbortError,
    Executed,
    Failed,
    Outcome,
    WatchedKeyChanged,
)
from redraft.transactions.requests.plan import (
    LIGHT_READS,
    MIXABLE,
    SHORT_WRITES,
    ClientCommand,
    Plan,
    WatchedKey,
)
from redraft.transactions.requests.transaction import LockedError, Transaction

_SEEING_ELEMENTS: Final = frozenset(
    row.name
    for row in COMMANDS
    if row.group in {"list", "sorted-set", "stream", "generic"} and not row.only_adds
)
"""The names of the commands that may see or remove an element for which a client is blocked."""
_ON_ALL_KEYS: Final = frozenset(row.name for row in COMMANDS if row.all_groups)
_WRITING_ALL_KEYS: Final = frozenset(row.name for row in COMMANDS if row.all_groups and "write" in row.flags)
_EDITING: Final = frozenset(
    row.name for row in COMMANDS if row.edits_at or row.group in {"bitmap", "hyperloglog"}
)
"""The names of the commands whose write sets are much larger than their requests."""
_SHORT: Final = (SHORT_WRITES - _EDITING) | LIGHT_READS | {row.name for row in COMMANDS if row.trims}
"""The names of the commands that are short on a busy key, from which a trim has little to remove."""
CONTENDED_KEYS_MAX: Final = 256
"""A write with more keys gains more from running in C than it loses by waiting for locks."""
MIXING_MS: Final = 1000.0
"""How long batches are mixed after a conflict, even if all groups lose their quorums together."""
_NAMES: Final = attrgetter("plan.names")
_CLIENTS: Final = attrgetter("clients")
_BRANCHES: Final = attrgetter("branches")
_KEYS, _SLOTS = attrgetter("keys"), attrgetter("slots")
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
    # If the node listens for changed keys, cache invalidations must precede the reply.
    write.is_early = not (can_fail or write.watched or node.change_feed.is_listening)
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


def objection(write: Transaction) -> Outcome | None:
    """Return the outcome of a write that is bound to fail, or None if the groups must be asked."""
    if 0 in write.branches:
        return Failed(error(SLOT_UNSERVED))
    for key, group, _since in write.watched:
        if write.slot_map[key_slot(key)] != group:  # A migration counts as a change of the watched key.
            return WatchedKeyChanged()
    return None


def queue_of(steps: Steps, write: Transaction, quorums: Hashable) -> Hashable | None:
    """Return the name of the batch queue for a divided write, or None if the write must run alone."""
    if write.absent:
        return write.absent, frozenset(write.branches), write.has_priority
    node, plan = steps.node, write.plan
    assert plan is not None
    if not (plan.proto and plan.names <= (MIXABLE if write.is_mixed else SHORT_WRITES)):
        return None
    if write.watched and (steps.has_one_quorum or not (write.is_mixed and _uses_watched_keys(write, plan))):
        return None
    is_awaited = node.reservations.has_waiters(chain.from_iterable(map(_SLOTS, plan.by_group.values())))
    if is_awaited and _may_see_awaited_element(node, plan):
        return None
    if write.waits_for_locks:
        return quorums, is_awaited, write.has_priority, write.is_stuck
    return ("mixed" if write.is_mixed else quorums), is_awaited, bool(write.watched)


def _uses_watched_keys(write: Transaction, plan: Plan) -> bool:
    used = set(chain.from_iterable(map(_KEYS, plan.by_group.values())))
    return all(each.key in used for each in write.watched)


def is_contended(steps: Steps, write: Transaction) -> bool:
    """Return whether a divided write is short, and should go to the leader because others want its keys."""
    plan = write.plan
    assert plan is not None
    if not (write.conflicts or steps.contended.keys):
        return False
    if steps.takes_turns and not write.waits_for_locks:
        return False
    if write.stays_divided or write.absent or write.size > DELEGATED_BYTES_MAX:
        return False
    if not (plan.proto and plan.names <= _SHORT and delegation.is_possible(steps.node)):
        return False
    keys = _keys_of([write])
    if len(set(keys)) > CONTENDED_KEYS_MAX * (1 if steps.has_one_quorum else write.clients):
        return False
    if (found := steps.contended.among(keys)) and (steps.has_one_quorum or steps.contended.stand_out(found)):
        return True
    if write.waits_for_locks:
        steps.contended.add(keys)
    return write.waits_for_locks


def by_session_group(steps: Steps, write: Transaction) -> list[Transaction]:
    """Split a contended bundle if only some of its clients use the contended keys of its session group."""
    may_split = write.clients > 1 and not steps.has_one_quorum
    contended = set(steps.contended.among(_keys_of([write]) if may_split else ()))
    for group in sorted(write.branches) if contended else ():
        if keys := contended.intersection(write.branches[group].keys):
            return list(chain(*write.split(mixed_writes.users_of(write, group, keys))))
    return [write]


def _may_see_awaited_element(node: NodeApi, plan: Plan) -> bool:
    """Return whether a planned command may see or remove elements in a slot where clients are blocked."""
    has_waiters = node.reservations.has_waiters
    return not _SEEING_ELEMENTS.isdisjoint(plan.names) and any(
        command.row.name in _SEEING_ELEMENTS and has_waiters(slots_of_keys(command.keys))
        for branch in plan.by_group.values()
        if has_waiters(locks_of([branch])[0])
        for command in map(ClientCommand, branch.requests, repeat(2))
    )


def execute(steps: Steps, batch: list[Transaction], running: RunningBatch[Transaction] | None = None) -> None:
    """Execute a write or a batch of writes, after this node's earlier transactions on the same keys.

    A `running` batch also picks up the writes that arrive during that wait.
    """
    node, first = steps.node, batch[0]
    assert len(batch) == 1 or first.is_mixed or not first.watched, "a changed key would fail all writes"
    if running is not None and node.overload.wave_ms:
        await_wave(node)
        batch = batch + running.take_waiting()
    latch = Latch(node.latches, node.scheduler)
    latch.acquire(_keys_of(batch), follows_commit=not first.watched)
    if running is not None:
        if late := running.take_waiting():
            latch.take(_keys_of(late))
        batch = batch + late
        if _mixes(steps, batch):
            mixed_writes.execute(latch, steps, _still_uncontended(steps, batch), running)
        else:
            _write(latch, steps, batch, running)
    elif _has_changed(node, first.watched):
        first.then(WatchedKeyChanged())
    else:
        _write(latch, steps, batch, lambda _answered: None)
    latch.release()


def _mixes(steps: Steps, batch: list[Transaction]) -> bool:
    """Return whether a batch needs separate outcomes, which cost more."""
    first = batch[0]
    if not (first.is_mixed and steps.has_one_quorum):
        return first.is_mixed
    if len(batch) == first.count == 1:
        return False
    are_short = not first.watched and all(map(SHORT_WRITES.issuperset, map(_NAMES, batch)))
    return not are_short or steps.node.now_ms() < steps.conflicted_ms + MIXING_MS


def _still_uncontended(steps: Steps, batch: list[Transaction]) -> list[Transaction]:
    """Restart the writes whose keys have become contended while they queued, and return the others."""
    kept = []
    for each in batch:
        if steps.contended.keys and is_contended(steps, each):
            each.start(each)
        else:
            kept.append(each)
    return kept


def _after_conflict(steps: Steps, write: Transaction) -> Sequence[Transaction]:
    """Return the parts in which to retry a write.  A mixed transaction can find the conflict in a bundle."""
    steps.conflicted_ms = steps.node.now_ms()
    return [write] if write.is_mixed else write.by_client()


def _keys_of(batch: list[Transaction]) -> list[bytes]:
    return [key for each in batch for branch in each.branches.values() for key in branch.keys]


def _write(latch: Latch, steps: Steps, batch: list[Transaction], done: Done) -> None:
    """Execute a batch of writes as one transaction, in order, and answer or retry each of them."""
    if batch[0].absent and not (batch := _still_wanted(steps.node, batch)):
        done(0)
        return
    first, slot_map = batch[0], steps.node.group_of_slot
    commit, groups = Commit(steps, first, latch), set[int]().union(*map(_BRANCHES, batch))
    in_order = first.waits_for_locks and not first.absent
    if in_order and sum(map(_CLIENTS, batch)) > 1 and first.is_stuck is None:
        commit.until_ms = steps.node.request_clock_ms() + LOCK_WAIT_MS_MAX
    try:
        if any([each.slot_map is not slot_map for each in batch]):  # noqa: C419 - faster
            done(0)
            for each in batch:
                each.start(each)
            return
        branches = {group: [each.branches.get(group, _NOTHING) for each in batch] for group in groups}
        left_out = commit.vote(branches, in_order=in_order)
    except (AbortError, ConflictError) as failure:
        done(0)
        is_overdue = steps.node.request_clock_ms() >= commit.until_ms
        is_conflict = isinstance(failure, LockedError)
        clients = [
            client
            for each in batch
            for client in (_after_conflict(steps, each) if is_conflict else each.by_client())
        ]
        for each in clients:
            # A group could lock none of the branches, so the retry should wait for its locks.
            if is_conflict and sum(map(_CLIENTS, batch)) == len(batch):
                each.conflicts = max(each.conflicts, each.optimistic_tries - 1)
            if is_overdue:
                each.is_stuck = any(
                    group not in commit.locked and steps.lock_waits.is_locked(group, *locks_of([branch]))
                    for group, branch in each.branches.items()
                )
            _not_committed(each, failure, is_alone=len(clients) == first.count == 1)
        return
    committed = []
    for at, each in enumerate(batch):
        if at in left_out:
            for client in _after_conflict(steps, each):
                client.retry(LockedError())
            continue
        committed.append(each)
        if each.is_early and each.plan:
            each.then(Executed(each.plan.merge(dict.fromkeys(groups, repeat(OK)))))
    unanswered = [each for each in committed if not each.is_early]
    if (replies := commit.predict() if unanswered else {}) is not None:
        # Under contention the next batch waits for COMMIT, which leaves the keys unlocked in between.
        if latch.is_uncontended:
            done(sum(map(_CLIENTS, committed)))
        if unanswered:
            _answer(committed, replies)
        commit.finish()
        done(0)
        return
    try:
        replies = commit.commit()
    except AbortError as failure:
        done(sum(map(_CLIENTS, unanswered)))
        for each in unanswered:
            each.then(Failed(failure.reply))
    else:
        done(sum(map(_CLIENTS, unanswered)))
        _answer(committed, replies)


def _has_changed(node: NodeApi, watched: Sequence[WatchedKey]) -> bool:
    """Return whether the local replicas already show that a watched key has changed, which saves a vote."""
    return any(
        group in node.replicas and direct_reads.has_changed(node.replicas[group], key, since)
        for key, group, since in watched
    )


def _still_wanted(node: NodeApi, batch: list[Transaction]) -> list[Transaction]:
    """Return the conditional writes that their clients still want, and fail the others.

    All of them fail if a group has no leader, because a client might disconnect during the wait.
    """
    wanted, has_leaders = [], all(map(node.has_leader, batch[0].branches))
    for each in batch:
        if has_leaders and (each.is_wanted is None or each.is_wanted()):
            wanted.append(each)
        else:
            each.then(WatchedKeyChanged())
    return wanted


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
