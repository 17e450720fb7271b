"""Executes the divided writes of many clients as one mixed transaction, whichever groups they need.

Each client has one write: its command, MULTI block or pipeline.  One native call divides the whole batch, and
another merges the replies.  A bundle is split only by outcome, so no Python code runs per client.

A write takes no locks while one of its groups has no leader or is overdue with an answer, because it might
have to keep them for long.  Nor does it once its time is up.

Writes on a hot key go to its leader.  If most writes conflict but no key is hot, the nodes' batches *take
turns* in the lock queue of their lowest group, because the writes of one batch never conflict.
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
from redraft.transactions.batching.batches import RunningBatch
from redraft.transactions.commit.mixed_commit import MixedCommit
from redraft.transactions.commit.steps import Steps
from redraft.transactions.requests.outcomes import AbortError, Executed, Refused, outcome_of_error
from redraft.transactions.requests.plan import Plan, plan_writes
from redraft.transactions.requests.transaction import LockedError, Transaction

CHANCE_CONFLICTS_MAX: Final = 8
"""How often a write may conflict by chance without using up its optimistic attempts."""
CHANCE_SHARE: Final = 0.8
"""Conflicts count as chance if less than this share of a batch's writes has met one."""
COLLIDING_WRITES_MIN: Final = 8
TURNS_MS: Final = 5000.0
"""How long a node's batches take turns after most writes of one have conflicted, but on no hot key."""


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


def execute(latch: Latch, steps: Steps, batch: list[Transaction], done: RunningBatch[Transaction]) -> None:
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
    if takes_turn := steps.takes_turns and not steps.has_lost_group:
        done.keep_turn()
    for writes, outcome in commit.verdicts(
        done, reply_ok=all(each.is_early for each in batch), takes_turn=takes_turn
    ):
        parts = unanswered.take(writes)
        if isinstance(outcome, AbortError):
            for client in [client for part in parts for client in part.by_client()]:
                client.fail(outcome.reply, is_alone=False)
        elif isinstance(outcome, Exception):
            is_by_chance = _note_conflicts(steps, plan, writes)
            for part in parts:
                _retry(part, is_by_chance=is_by_chance)
        else:
            replies = plan.merge({group: iter(own) for group, own in outcome.items()})
            own = compress(
                replies, chain.from_iterable(map(repeat, map(writes.__contains__, count()), counts))
            )
            for part in parts:
                part.then(Executed(list(islice(own, sum(part.counts)))))


def _note_conflicts(steps: Steps, plan: Plan, writes: set[int]) -> bool:
    """Find hot keys or begin to take turns, and return whether the writes have conflicted by chance."""
    node, contended, share = steps.node, steps.contended, len(writes) / len(plan.needs)
    steps.conflicted_ms = node.now_ms()
    if steps.has_one_quorum or contended.add_shared(_uses_of(plan, writes), have_conflicted=True):
        if len(writes) >= COLLIDING_WRITES_MIN:
            steps.turns_until_ms = 0  # Only the leader of the hot keys can order these writes.
        return steps.takes_turns or share < CHANCE_SHARE
    has_collided = 2 * share > 1 and (
        len(writes) >= COLLIDING_WRITES_MIN or not contended.stand_out(contended.keys)
    )
    # A lock that waits for a lost group would hold up all turns.
    if has_collided and not steps.first_silent([each.group_id for each in node.groups]):
        steps.turns_until_ms = node.now_ms() + TURNS_MS
    return steps.takes_turns or share < CHANCE_SHARE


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


def _retry(write: Transaction, *, is_by_chance: bool) -> None:
    if write.watched:  # Only a vote of its own tells a changed key from a locked one.
        write.start_alone()
    elif is_by_chance and write.chance_conflicts < CHANCE_CONFLICTS_MAX:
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
