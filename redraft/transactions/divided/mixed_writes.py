"""Executes the divided writes of many clients as one mixed transaction, whichever groups they need.

Each client has one write: its command, MULTI block or pipeline.  One native call divides the whole batch, and
another merges the replies.  A bundle is split only by outcome, so no Python code runs per client.

A batch that has locked its keys meets no conflicts, and needs no retry that could change a pipeline's order.
Each operation of a pipeline can then be a write of its own, as it must if they may not share an outcome.  If
a lease is lost after all, its writes get -TRYAGAIN.  Without locks, the pipeline goes back to its connection.

A write follows the earlier ones with which it shares a key.  It waits for the next batch unless they need the
same quorums or form a chain (`redraft.transactions.batching.quorums`).

A write takes no locks while one of its groups has no leader or is overdue with an answer, because it might
have to keep them for long.  Nor does it once its time is up.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import chain, compress, count, islice, repeat
from operator import not_

from redraft.base.databases import name_of
from redraft.base.resp import error
from redraft.commands.errors import KEYS_KEPT_LOCKED
from redraft.node.requests.latches import Latch
from redraft.node.runtime.scheduler import wait_until
from redraft.replica.request import Authorship
from redraft.replica.state.stored_reads import ConflictError
from redraft.transactions.batching.batches import Done, RunningBatch
from redraft.transactions.batching.contended_keys import ContendedKeys
from redraft.transactions.batching.quorums import Quorums, SharedCommit
from redraft.transactions.commit.mixed_commit import MixedCommit
from redraft.transactions.commit.protocol import Commit, locks_on
from redraft.transactions.commit.steps import Steps
from redraft.transactions.divided.ways import Way, is_cheap, needs_all_locks
from redraft.transactions.requests.authors import Authors
from redraft.transactions.requests.outcomes import AbortError, Executed, Refused, outcome_of_error
from redraft.transactions.requests.plan import Plan, plan_writes
from redraft.transactions.requests.transaction import (
    LockedError,
    Retries,
    Sharing,
    Transaction,
    may_be_retried,
)


def _plan_of(batch: Sequence[Transaction], pipelines: Sequence[Transaction] = ()) -> tuple[Plan, list[int]]:
    """Divide writes as one transaction.  Also return the number of each write's requests."""
    counts, is_resp3 = [], []
    for at, each in enumerate([*batch, *pipelines]):
        assert each.plan is not None
        counts += (own := each.counts if at < len(batch) else [1] * each.count)
        is_resp3 += [each.plan.proto == 3] * len(own)
    data = b"".join([each.data for each in (*batch, *pipelines)])
    return plan_writes(data, each.slot_map, counts, is_resp3), counts


def keys_by_client(request: Transaction) -> list[list[bytes]]:
    """Return the keys of each client of a divided request."""
    if request.clients == 1:
        return [request.divided_keys]
    return _keys_by_write(_plan_of([request])[0])


def _keys_by_write(plan: Plan) -> list[list[bytes]]:
    keys: list[list[bytes]] = [[] for _ in plan.needs]
    for branch in plan.by_group.values():
        assert branch.owners is not None
        for write, key in zip(branch.owners.keys, branch.keys, strict=True):
            keys[write].append(key)
    return keys


def operations_by_client(request: Transaction) -> list[list[list[bytes]]]:
    """Return the keys of each operation of each client of a divided request."""
    if request.count == request.clients:
        return [[keys] for keys in keys_by_client(request)]
    keys = iter(_keys_by_write(_plan_of([], [request])[0]))
    return [list(islice(keys, count)) for count in request.counts]


def has_unlike_operations(quorums: Quorums, request: Transaction) -> list[bool]:
    """Return for each client whether its pipeline's operations need separate outcomes."""
    if request.count == request.clients or len(quorums.of_groups(request.branches)) == 1:
        return [False] * request.clients
    return [not quorums.are_alike(own) for own in operations_by_client(request)]


def split_off(request: Transaction, keys: list[bytes]) -> tuple[Sequence[Transaction], Sequence[Transaction]]:
    """Return the clients of a divided request that use none of these keys, and those that do."""
    return request.split(list(map(not_, map(set(keys).isdisjoint, keys_by_client(request)))))


def authorship_of(batch: Sequence[Transaction]) -> Authorship:
    """Return whose writes a batch of divided requests has.  Only those on an author's keys are parsed."""
    if len(batch) == 1:
        return batch[0].author
    authors, keys = Authors(), {name_of(key) for each in batch if each.author for key in each.divided_keys}
    for each in batch if keys else ():
        authors.begin(each.author)
        is_related = not keys.isdisjoint(map(name_of, each.divided_keys))
        for command in each.as_commands()[0] if is_related else ():
            authors.note(command.row.resolve(command.words), command.words)
    return authors.of_commit()


def is_held(steps: Steps, write: Transaction) -> bool:
    """If a write needs a group that doesn't answer, hold its clients that do, and restart the others."""
    if not (group := steps.first_silent(write.branches)):
        return False
    others, held = split_off(write, write.branches[group].keys)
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


class MixedWrites:
    """One attempt of a batch, whose keys must be latched."""

    def __init__(
        self,
        steps: Steps,
        quorums: Quorums,
        contended: ContendedKeys,
        latch: Latch,
        running: RunningBatch[Transaction],
    ) -> None:
        self._steps, self._node, self._quorums, self._running = steps, steps.node, quorums, running
        self._contended, self._commit = contended, Commit(steps, Retries(steps.node), latch)

    def execute(self, batch: list[Transaction]) -> None:
        """Answer or retry each client."""
        batch = self._sharing(self._ready(batch))
        if batch and self._running.name.way is Way.QUEUED:
            batch = self._queue_up(batch)
        pipelines = [client for each in batch if each.needs_outcomes for client in each.by_client()]
        # This must precede any restart, which decides anew whether a write needs separate outcomes.
        batch = [each for each in batch if not each.needs_outcomes]
        # A group that lacks memory or budget refuses all its writes, and they must then be retried in order.
        if pipelines and (
            not self._commit.leased or self._node.denial or not all(map(is_cheap, batch + pipelines))
        ):
            while pipelines:
                pipelines.pop(0).start_alone()
        if self._running.name.watches:
            batch = _independent(batch)
        if batch or pipelines:
            _commit(self._commit, batch, pipelines, self._running)
        else:
            (self._commit.release if self._commit.leased else self._commit.give_up_turn)()
            self._running(0)

    def _ready(self, batch: list[Transaction]) -> list[Transaction]:
        return [each for each in batch if _may_begin(self._steps, each)]

    def _sharing(self, batch: list[Transaction]) -> list[Transaction]:
        """Return the writes that may be in one commit, and queue the others again."""
        keys = (
            list(chain.from_iterable([each.divided_keys for each in batch])) if self._quorums.differ else []
        )
        if len(set(keys)) == len(keys) or not self._quorums.are_spanned_by(keys):
            return batch
        commit, kept = SharedCommit(self._quorums), list[Transaction]()
        for each in batch:
            own, later = each.split(
                [
                    commit.admit(own, None if each.needs_outcomes else object()) < len(own)
                    for own in operations_by_client(each)
                ]
            )
            for part in own if later else ():
                part.plan_like(each)
            kept += own
            for part in later:
                part.start(part)
        return kept

    def _queue_up(self, batch: list[Transaction]) -> list[Transaction]:
        """Wait for the batch's turn or for all its locks, and return the writes that can then go ahead."""
        steps, commit, history = self._steps, self._commit, self._running.history
        keys = chain.from_iterable([each.divided_keys for each in batch])
        locks = locks_on(dict.fromkeys(keys), self._node.group_of_slot)
        self._running.keep_turn()
        commit.until_ms = self._node.request_clock_ms() + steps.lock_patience_ms()
        if any(map(needs_all_locks, batch)):
            commit.has_rivals = history.has_rivals
            try:
                commit.lock(locks)
            except (AbortError, ConflictError):
                self._commit, batch = Commit(steps, commit.retries, commit.latch), self._ready(batch)
                # The votes will show whose keys stay locked.  Those writes must not hold up another batch.
                for each in batch:
                    each.sharing = Sharing.ALONE if steps.expects_lasting_locks else Sharing.SAME_QUORUMS
        elif not steps.expects_lasting_locks:
            commit.take_turn(locks)
            batch = self._ready(batch)
        history.has_rivals = commit.has_rivals
        for each in batch if commit.has_rivals else ():
            self._contended.add(each.divided_keys if each.needs_outcomes else ())
        return batch


def _commit(commit: Commit, batch: list[Transaction], pipelines: list[Transaction], done: Done) -> None:
    plan, counts = _plan_of(batch, pipelines)
    commit.author = authorship_of(batch + pipelines)
    for each in batch:
        for key, group, since in each.watched:
            plan.by_group[group].watched += ((key, since),)
    numbers = count()
    clients = NumberedClients(batch, numbers)
    open_pipelines = [_Pipeline(each, list(islice(numbers, each.count))) for each in pipelines]
    reply_ok = all(each.is_early for each in batch + pipelines)
    for writes, outcome in MixedCommit(commit, plan.by_group, plan.needs).verdicts(done, reply_ok=reply_ok):
        if isinstance(outcome, Exception):
            for part in clients.take(writes):
                _fail(part, outcome)
            for pipeline in open_pipelines:
                pipeline.take(writes, repeat(outcome))
            continue
        is_answered = chain.from_iterable(map(repeat, map(writes.__contains__, count()), counts))
        replies = compress(plan.merge({group: iter(own) for group, own in outcome.items()}), is_answered)
        for part in clients.take(writes):
            part.then(Executed(list(islice(replies, sum(part.counts)))))
        for pipeline in open_pipelines:
            pipeline.take(writes, replies)


def _fail(write: Transaction, failure: LockedError | AbortError) -> None:
    if isinstance(failure, LockedError):
        write.retry(failure)
    else:
        for client in write.by_client():
            client.fail(failure.reply, is_alone=False)


def _independent(batch: list[Transaction]) -> list[Transaction]:
    """Retry the writes that share a key with an earlier one, whose change their WATCH would miss."""
    kept, used = [], set[bytes]()
    for each in batch:
        if used.isdisjoint(keys := each.keys):
            kept.append(each)
            used.update(keys)
        else:
            each.retry(LockedError())
    return kept


class _Pipeline:
    """Collects the outcomes of a pipeline's operations.  It may be retried only if none has had an effect."""

    def __init__(self, write: Transaction, numbers: list[int]) -> None:
        self._write, self._numbers = write, numbers
        self._outcomes: dict[int, bytes | LockedError | AbortError] = {}

    def take(self, writes: set[int], outcomes: Iterator[bytes | LockedError | AbortError]) -> None:
        own = list(filter(writes.__contains__, self._numbers))
        self._outcomes.update(zip(own, outcomes, strict=False))
        if not own or len(self._outcomes) < len(self._numbers):
            return
        ended = list(map(self._outcomes.__getitem__, self._numbers))
        failures = [each for each in ended if not isinstance(each, bytes) and may_be_retried(each)]
        if len(failures) == len(ended):
            _fail(self._write, failures[0])
        else:
            self._write.then(Executed([each if isinstance(each, bytes) else each.reply for each in ended]))


class NumberedClients:
    """The clients of some transactions, which can be taken out by their numbers."""

    def __init__(self, batch: Sequence[Transaction], numbers: Iterator[int]) -> None:
        self._parts = _numbered(batch, numbers)

    def take(self, wanted: set[int]) -> list[Transaction]:
        """Remove some clients, and return them in order, in as few transactions as possible."""
        taken: list[Transaction] = []
        parts, self._parts = self._parts, []
        for part, numbers in parts:
            rest, own = part.split(is_taken := list(map(wanted.__contains__, numbers)))
            taken += own
            if rest:
                self._parts += _numbered(rest, compress(numbers, map(not_, is_taken)))
        return taken


def _numbered(parts: Sequence[Transaction], numbers: Iterator[int]) -> list[tuple[Transaction, list[int]]]:
    return [(part, list(islice(numbers, part.clients))) for part in parts]
