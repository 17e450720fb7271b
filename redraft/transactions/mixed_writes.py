"""Executes the divided writes of many clients as one mixed transaction, whichever groups they need.

Each client has one write: its command, MULTI block or pipeline.  One native call divides the whole batch, and
another merges the replies.  A bundle is split only by outcome, so no Python code runs per client.

A write takes no locks while one of its groups has no leader or is overdue with an answer, because it might
have to keep them for long.  Nor does it once its time is up.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, compress, count, islice, repeat
from operator import not_
from typing import Final

from redraft.base.resp import error
from redraft.commands.errors import KEYS_KEPT_LOCKED
from redraft.node.requests.latches import Latch
from redraft.node.runtime.scheduler import wait_until
from redraft.transactions.backoff import COLLIDING_WRITES_MIN
from redraft.transactions.batches import Done
from redraft.transactions.commit import Steps
from redraft.transactions.mixed_commit import MixedCommit
from redraft.transactions.outcomes import Executed, Refused, outcome_of_error
from redraft.transactions.plan import Plan, plan_writes
from redraft.transactions.scripting.interpreter import AbortError
from redraft.transactions.transaction import LockedError, Transaction

CHANCE_CONFLICTS_MAX: Final = 8
"""How often a write may conflict by chance without using up its optimistic attempts."""
DIFFUSE_CONFLICTS_MAX: Final = 16
"""The same limit while batches collide (`redraft.transactions.backoff`)."""
CHANCE_SHARE: Final = 0.8
"""Conflicts count as chance if less than this share of a batch's writes has met one."""


def _plan_of(batch: Sequence[Transaction]) -> tuple[Plan, list[int]]:
    """Divide writes as one transaction.  Also return the number of each client's requests."""
    counts, is_resp3 = [], []
    for each in batch:
        assert each.plan is not None
        counts += each.counts
        is_resp3 += [each.plan.proto == 3] * each.clients
    return plan_writes(b"".join([each.data for each in batch]), batch[0].slot_map, counts, is_resp3), counts


def users_of(write: Transaction, group: int, keys: Iterable[bytes]) -> list[bool]:
    """Return for each client of a divided write whether it uses any of these keys of a group."""
    if write.clients == 1:
        return [True]
    branch = _plan_of([write])[0].by_group[group]
    assert branch.owners is not None
    users = set(compress(branch.owners.keys, map(set(keys).__contains__, branch.keys)))
    return list(map(users.__contains__, range(write.clients)))


def is_held(steps: Steps, write: Transaction) -> bool:
    """If a write needs a group that doesn't answer, hold its clients that do, and restart the others."""
    if not (group := steps.first_silent(write.branches)):
        return False
    others, held = write.split(users_of(write, group, write.branches[group].keys))
    steps.node.scheduler.spawn(_hold, steps, group, held, may_write=True)
    for each in others:
        each.start(each)
    return True


def _hold(steps: Steps, group: int, writes: Sequence[Transaction]) -> None:
    node, slot_map = steps.node, steps.node.group_of_slot

    def may_go() -> bool:
        return node.group_of_slot is not slot_map or not steps.first_silent([group])

    steps.lined_up += 1
    wait_until(lambda: may_go() or writes[0].is_late or bool(node.refusal_of(group)))
    steps.lined_up -= 1
    for each in writes:
        if may_go() and not each.is_late:
            each.start(each)
        else:
            each.then(outcome_of_error(node.refusal_of(group) or node.unserved_reply(group)))


def _may_begin(steps: Steps, write: Transaction) -> bool:
    """Return whether a write that has waited in its queue can go ahead, or else deal with it."""
    if write.is_late:
        write.then(Refused(error(KEYS_KEPT_LOCKED)))
    elif write.slot_map is not steps.node.group_of_slot:
        write.start(write)
    else:
        return not is_held(steps, write)
    return False


def execute(latch: Latch, steps: Steps, batch: list[Transaction], done: Done) -> None:
    """Make one attempt, and answer or retry each client.  The writes' keys must be latched."""
    batch = [each for each in batch if _may_begin(steps, each)]
    if not batch:
        done(0)
        return
    if batch[0].watched:
        batch = _independent(batch)
    plan, counts = _plan_of(batch)
    for each in batch:
        for key, group, since in each.watched:
            plan.by_group[group].watched += ((key, since),)
    unanswered, commit = _Unanswered(batch), MixedCommit(steps, latch, plan.by_group, plan.needs)
    backoff, began_ms, conflicts = steps.backoff, steps.node.now_ms(), 0

    def ended(answered: int) -> None:
        nonlocal began_ms
        if began_ms and (conflicts or backoff.is_active):
            backoff.note(len(counts), conflicts, steps.node.now_ms() - began_ms)
        began_ms = 0
        done(answered)

    for writes, outcome in commit.verdicts(ended, reply_ok=all(each.is_early for each in batch)):
        parts = unanswered.take(writes)
        if isinstance(outcome, AbortError):
            for client in [client for part in parts for client in part.by_client()]:
                client.fail(outcome.reply, is_alone=False)
        elif isinstance(outcome, Exception):
            uses = _uses_of(plan, writes)
            if not (steps.has_one_quorum or steps.contended.add_shared(uses, have_conflicted=True)):
                conflicts += len(writes)
            is_diffuse = conflicts >= COLLIDING_WRITES_MIN or (conflicts > 0 and backoff.is_active)
            for part in parts:
                _retry(part, is_diffuse=is_diffuse, is_rare=len(writes) < CHANCE_SHARE * len(counts))
        else:
            replies = plan.merge({group: iter(own) for group, own in outcome.items()})
            own = compress(
                replies, chain.from_iterable(map(repeat, map(writes.__contains__, count()), counts))
            )
            for part in parts:
                part.then(Executed(list(islice(own, sum(part.counts)))))


def _uses_of(plan: Plan, writes: set[int]) -> Iterator[tuple[int, bytes]]:
    for branch in plan.by_group.values():
        assert branch.owners is not None
        owners = branch.owners.keys
        yield from compress(zip(owners, branch.keys, strict=True), map(writes.__contains__, owners))


def _independent(batch: list[Transaction]) -> list[Transaction]:
    """Restart the writes that share a key with an earlier one, whose change their WATCH would miss."""
    kept, used = [], set[bytes]()
    for each in batch:
        if used.isdisjoint(keys := each.keys):
            kept.append(each)
            used.update(keys)
        else:
            each.start_alone()
    return kept


def _retry(write: Transaction, *, is_diffuse: bool, is_rare: bool) -> None:
    if write.watched:  # Only a vote of its own tells a changed key from a locked one.
        write.start_alone()
    elif write.chance_conflicts < (DIFFUSE_CONFLICTS_MAX if is_diffuse else CHANCE_CONFLICTS_MAX * is_rare):
        write.chance_conflicts += 1
        write.start(write)
    else:
        write.retry(LockedError())


class _Unanswered:
    """The transactions of a batch that have no outcome yet, with the numbers of their clients' writes."""

    def __init__(self, batch: Sequence[Transaction]) -> None:
        self._parts = _numbered(batch, count())

    def take(self, writes: set[int]) -> list[Transaction]:
        """Remove the clients of some writes, and return them in order."""
        taken: list[Transaction] = []
        parts, self._parts = self._parts, []
        for part, numbers in parts:
            rest, own = part.split(is_taken := list(map(writes.__contains__, numbers)))
            taken += own
            if rest:
                self._parts += _numbered(rest, compress(numbers, map(not_, is_taken)))
        return taken


def _numbered(parts: Sequence[Transaction], numbers: Iterator[int]) -> list[tuple[Transaction, list[int]]]:
    return [(part, list(islice(numbers, part.clients))) for part in parts]
