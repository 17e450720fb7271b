"""Executes the divided writes of many clients in a *round*, which is one mixed transaction.

Each client has one write: its command, MULTI block or pipeline, with any reads among them.  One native call
divides the whole round, and another merges the replies.  The groups leave out the writes whose keys are
locked, and only those are taken out of their bundles, so no Python code runs per client.

While other nodes run rounds too, the writes go to the sequencer's rounds instead
(`redraft.transactions.divided.sequencing`).

A write takes no locks while one of its groups has no leader or is overdue with an answer, because it might
have to keep them for long.  Nor does it once its time is up.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import chain, compress, count, islice, repeat
from operator import attrgetter, not_
from typing import Final

from redraft.base.resp import error
from redraft.commands.errors import KEYS_KEPT_LOCKED
from redraft.commands.gates import SEQUENCED_ROUNDS
from redraft.node.requests.latches import Latch
from redraft.node.runtime.scheduler import wait_until
from redraft.replica.state.stored_reads import ConflictError
from redraft.transactions.batching.batches import RunningBatch, await_wave
from redraft.transactions.batching.contended_keys import ContendedKeys
from redraft.transactions.commit.mixed_commit import MixedCommit
from redraft.transactions.commit.protocol import Commit, locks_on
from redraft.transactions.commit.steps import Steps
from redraft.transactions.divided import sequencing
from redraft.transactions.divided.ways import needs_all_locks
from redraft.transactions.divided.writes import authorship_of, keys_of
from redraft.transactions.requests.outcomes import AbortError, Executed, Refused, outcome_of_error
from redraft.transactions.requests.plan import Plan, plan_writes
from redraft.transactions.requests.transaction import LockedError, Retries, Transaction

_DELEGATION: Final = attrgetter("delegation")


def execute(
    steps: Steps, contended: ContendedKeys, batch: list[Transaction], running: RunningBatch[Transaction]
) -> None:
    """Send writes to the sequencer, or run them after this node's earlier transactions on the same keys."""
    node = steps.node
    if node.overload.wave_ms:
        await_wave(node)
        batch = batch + running.take_waiting()
    if contended.spans_groups or steps.lock_waits.has_other_coordinators:
        batch = sequencing.send(steps, _ready(steps, batch), running)
    if batch:
        running.await_returning()
        latch = Latch(node.latches, node.scheduler)
        latch.acquire(keys_of(batch), follows_commit=True)
        if late := running.take_waiting():
            latch.take(keys_of(late))
        _Round(steps, contended, latch, running).execute(batch + late)
        latch.release()
    running(0)


class _Round:
    """One attempt of some writes, whose keys must be latched."""

    def __init__(
        self, steps: Steps, contended: ContendedKeys, latch: Latch, running: RunningBatch[Transaction]
    ) -> None:
        self._steps, self._node, self._contended, self._running = steps, steps.node, contended, running
        self._commit = Commit(steps, Retries(steps.node), latch)

    def execute(self, batch: list[Transaction]) -> None:
        """Answer or retry each client."""
        if self._contended.spans_groups or any(map(_DELEGATION, batch)):
            self._running.keep_turn()
        batch = _ready(self._steps, batch)
        if batch and self._running.name.waits_for_locks:
            batch = self._queue_up(batch)
        if batch:
            self._write(batch)
        else:
            self._commit.give_up_turn()

    def _queue_up(self, batch: list[Transaction]) -> list[Transaction]:
        """Wait for the round's turn or for all its locks, and return the writes that can then go ahead."""
        steps, commit = self._steps, self._commit
        locks = locks_on(dict.fromkeys(keys_of(batch)), self._node.group_of_slot)
        commit.until_ms = self._node.request_clock_ms() + steps.lock_patience_ms()
        # Beside nodes of 0.9, the rivals don't all queue in one group, so a turn there is not enough.
        if any(map(needs_all_locks, batch)) or self._node.semantics < SEQUENCED_ROUNDS:
            try:
                commit.lock(locks)
            except (AbortError, ConflictError):  # The votes will show whose keys stay locked.
                self._commit = Commit(steps, commit.retries, commit.latch)
        else:
            commit.take_turn(locks)
        if commit.has_rivals:
            self._contended.note_spanning()
        return batch if self._commit.leased else _ready(steps, batch)

    def _write(self, batch: list[Transaction]) -> None:
        commit, (plan, counts) = self._commit, _plan_of(batch)
        commit.author = authorship_of(batch)
        sent = [each.delegation for each in batch if each.delegation]
        if sent:
            sequencing.add_receipts(commit.id.encode(), plan.by_group, batch)
            commit.has_origins = True
            commit.must_end_first = any(each.payload.is_listening for each in sent)
        clients, reply_ok = _NumberedClients(batch), all(each.is_early for each in batch)
        began_ms, sent_requests = self._node.now_ms(), sum([each.payload.requests for each in sent])
        verdicts = MixedCommit(commit, plan.by_group, len(counts)).verdicts(self._running, reply_ok=reply_ok)
        for writes, outcome in verdicts:
            if isinstance(outcome, Exception):
                for part in clients.take(writes):
                    self._fail(part, outcome)
            else:
                is_answered = chain.from_iterable(map(repeat, map(writes.__contains__, count()), counts))
                merged = plan.merge({group: iter(own) for group, own in outcome.items()})
                replies = compress(merged, is_answered)
                for part in clients.take(writes):
                    part.then(Executed(list(islice(replies, sum(part.counts)))))
                if sent:
                    self._running.returning.answered(sent_requests, 0, self._node.now_ms() - began_ms)
            commit.keeps_replies = any([each.needs_kept_replies for each in sent])  # noqa: C419 - faster

    def _fail(self, write: Transaction, failure: LockedError | AbortError) -> None:
        if isinstance(failure, LockedError):
            self._contended.note_spanning()
            write.retry(failure)
        elif not write.writes:  # A read needs no room in the log, and may be repeated.
            write.start_alone()
        else:
            for client in write.by_client():
                client.fail(failure.reply, is_alone=False)


def _plan_of(batch: Sequence[Transaction]) -> tuple[Plan, list[int]]:
    """Divide writes as one transaction.  Also return the number of each write's requests."""
    counts, is_resp3 = [], []
    for each in batch:
        assert each.plan is not None
        counts += (own := each.counts)
        is_resp3 += [each.plan.proto == 3] * len(own)
    return plan_writes(b"".join([each.data for each in batch]), each.slot_map, counts, is_resp3), counts


# ---- writes that can't begin ----


def _ready(steps: Steps, batch: list[Transaction]) -> list[Transaction]:
    """Return the writes that can go ahead after waiting in their queue, and deal with the others."""
    ready = []
    for write in batch:
        if write.is_late:
            write.then(Refused(error(KEYS_KEPT_LOCKED)))
        elif write.slot_map is not steps.node.group_of_slot:
            write.start(write)
        elif write.delegation is not None and not sequencing.may_serve(steps.node, write):
            write.delegation.decline()
        elif group := steps.first_silent(write.branches):
            _hold_clients(steps, group, write)
        else:
            ready.append(write)
    return ready


def _hold_clients(steps: Steps, group: int, write: Transaction) -> None:
    """Hold those clients of a write that need a group which doesn't answer, and restart the others."""
    if write.delegation is not None:
        write.delegation.decline()
        return
    owners = _plan_of([write])[0].by_group[group].owners
    assert owners is not None
    others, held = write.split(list(map(set(owners.keys).__contains__, range(write.clients))))
    steps.node.scheduler.spawn(_hold, steps, group, held, may_write=True)
    for each in others:
        each.start(each)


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


class _NumberedClients:
    """The clients of some transactions, which can be taken out by their numbers."""

    def __init__(self, batch: Sequence[Transaction]) -> None:
        self._parts = _numbered(batch, count())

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
