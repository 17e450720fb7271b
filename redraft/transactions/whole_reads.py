"""Executes reads that may depend on any key, so that they show one instant of all groups.

These are DBSIZE, KEYS and RANDOMKEY outside MULTI, and the transactions that contain a search query.

An optimistic attempt notes a log index for each group, reads, and then asks each group whether a key was
written after that index.  The group answers once none of its keys is locked, so a prepared transaction
counts too.  If no group has changed, all reads show the same state.  One group may have changed if it was
read only once, because the others then stood still at the instant of that read.  A key counts as changed
if it has expired by any other group's clock, except for DBSIZE and RANDOMKEY, which show no two keys.

Otherwise all keys are locked.  DBSIZE and RANDOMKEY are answered by the LOCK step itself.  KEYS needs the
lock only until it has begun in every group (`redraft.transactions.pauses`), and a transaction keeps it while
its queries run.  A node's concurrent reads of one kind share a lock, or they would queue for all keys one by
one.  If the keys can't be locked, as on a full disk or beside a long script, a single command returns to
optimistic attempts, which need no log entry and hold up nobody while they wait.

The methods block, so call them from a task.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from math import inf
from typing import Final, NamedTuple

from msgspec import Struct, field

from redraft.accel.scan import key_slot
from redraft.base.limits import LOCKED_QUERIES_MS_MAX
from redraft.base.resp import encode_request, error
from redraft.commands.errors import SLOT_UNSERVED
from redraft.commands.gates import WHOLE_READS
from redraft.commands.generic.keyspace_commands import AS_OF, COMMITS, WRITTEN
from redraft.commands.reply import NULL_ARRAY, REFUSED, ZERO
from redraft.node.runtime.questions import Round, send_all
from redraft.node.runtime.scheduler import Event, wait
from redraft.replica.request import Client
from redraft.replica.state.stored_reads import ConflictError
from redraft.storage.keyspace.group_votes import Branch
from redraft.transactions.batching.batches import Done, RunningBatch
from redraft.transactions.batching.contended_keys import PERIOD_MS
from redraft.transactions.commit.lock_waits import LOCK_WAIT_MS_MAX
from redraft.transactions.commit.protocol import Commit, Replies
from redraft.transactions.coordinator import Coordinator
from redraft.transactions.pauses import PAUSE_MS, Pauses, Slots, ask_indexes, lock_all, served_slots
from redraft.transactions.reads.single_reads import checked, read_time
from redraft.transactions.requests.outcomes import (
    AbortError,
    Executed,
    Outcome,
    WatchedKeyChanged,
    lacks_room,
    outcome_of_error,
)
from redraft.transactions.requests.plan import ClientCommand, WatchedKey, make_plan
from redraft.transactions.requests.split_commands import for_slots, merge_replies
from redraft.transactions.requests.transaction import WRITE_TRIES, LockedError, Retries

REPEATED_MS_MAX: Final = 20.0
"""An optimistic attempt that has taken longer isn't repeated, because the next would meet writes too."""
TOO_LONG_TO_LOCK: Final = error(
    f"TRYAGAIN The transaction's queries would hold up other clients for over {LOCKED_QUERIES_MS_MAX} ms; "
    "send them without MULTI"
)

Read = Callable[[Slots], Outcome]
Queries = Callable[[bool], None]
"""Runs a transaction's queries, given whether all keys are locked for them.  May raise ConflictError."""


class _Rule(NamedTuple):
    """When the replies of an optimistic attempt show one instant."""

    changed_groups_max: int
    has_one_time: bool


_COUNT: Final = _Rule(1, has_one_time=False)
_LISTING: Final = _Rule(1, has_one_time=True)
_QUERIES: Final = _Rule(0, has_one_time=True)


class _Querier(Struct):
    """One attempt of a transaction to run its queries while all keys are locked."""

    slots: Slots
    branches: Mapping[int, Branch]
    locked: Event[Replies | AbortError | ConflictError] = field(default_factory=Event)
    """Gets the replies to the branches, or the reason why the keys were not locked."""
    finished: Event[None] = field(default_factory=Event)
    unlocked: Event[AbortError | ConflictError | None] = field(default_factory=Event)
    """Gets None if the keys were locked throughout the queries, and otherwise the reason."""


class WholeReads:
    def __init__(self, coordinator: Coordinator) -> None:
        self._coordinator, self._node = coordinator, coordinator.node
        self._pauses = Pauses(coordinator)
        self._short_reads = coordinator.new_batches(self._read_locked)
        self._queriers = coordinator.new_batches(self._lock_for_queries)
        self._contended_until_ms: dict[_Rule, float] = {}
        """Maps each kind of read to the time until which it locks at once."""

    # ---- DBSIZE, KEYS and RANDOMKEY ----

    def read_keyspace(self, words: list[bytes], client: Client | None = None) -> Outcome:
        """Execute a command on all keys."""
        is_listing = words[0].lower() == b"keys"
        rule = _LISTING if is_listing else _COUNT

        def read(slots: Slots) -> Outcome:
            return _merged(words, self._send(dict.fromkeys(slots, words), slots, client))

        def attempt(retries: Retries) -> Outcome:
            if is_listing:
                outcome = self._read_in_pause(words, client, retries)
            else:
                self._short_reads.add(encode_request(words), [ended := Event[Outcome | None]()])
                outcome = ended.result()
            if outcome is not None:
                return outcome
            self._contended_until_ms.clear()
            return self._read_confirmed(read, rule)

        if self._node.semantics < WHOLE_READS:
            return self._try_between_commits(read) or self._execute(
                [ClientCommand(encode_request(words), 2)], ()
            )
        return self._try_without_locks(read, rule) or self._repeat(attempt)

    def _try_between_commits(self, read: Read) -> Outcome | None:
        """Return the outcome of `read`, or None if transactions over several groups keep committing.

        Groups of release 0.9 can list locked keys only in a log entry, which holds up all writes.  As in that
        release, other writes are therefore no conflict.
        """

        def commits(slots: Slots) -> dict[int, bytes]:
            return checked(self._send({group: [COMMITS] for group in slots}, slots, reroutes=False).result())

        try:
            for _ in range(WRITE_TRIES):
                slot_map, slots = self._node.group_of_slot, served_slots(self._node)
                before, outcome, after = commits(slots), read(slots), commits(slots)
                if before == after and REFUSED not in after.values() and self._node.group_of_slot is slot_map:
                    return outcome
        except AbortError as failure:
            return outcome_of_error(failure.reply)
        return None

    def _read_locked(
        self, readers: list[Event[Outcome | None]], batch: RunningBatch[Event[Outcome | None]]
    ) -> None:
        """Execute the command that names a batch, and give its readers the outcome, or None without locks."""
        node, outcome = self._node, None
        plan = make_plan([ClientCommand(batch.name, 2)], node.group_of_slot)
        assert plan is not None
        commit = Commit(self._coordinator.steps, Retries(node))
        commit.until_ms = node.request_clock_ms() + LOCK_WAIT_MS_MAX
        with suppress(AbortError, ConflictError):
            replies = commit.lock({group: [branch] for group, branch in plan.by_group.items()})
            commit.unlock()
            outcome = Executed(plan.merge({group: iter(own) for group, own in replies.items()}))
        for reader in readers:
            reader.set(outcome)
        batch(len(readers))

    def _read_in_pause(self, words: list[bytes], client: Client | None, retries: Retries) -> Outcome | None:
        """Return the command's outcome, or None if the keys can't be locked."""
        node = self._node
        slot_map, slots = node.group_of_slot, served_slots(node)

        def send(indexes: dict[int, int]) -> Round:
            _confirm(node.group_of_slot is slot_map and indexes.keys() == slots.keys())
            commands = {group: [AS_OF, b"%d" % index, *words] for group, index in indexes.items()}
            return self._send(commands, slots, client, reroutes=False)

        if (answers := self._pauses.send(send, PAUSE_MS * (1 + retries.conflicts) ** 3, inf)) is None:
            return None
        began_ms = node.request_clock_ms()
        replies = [each.reply for each in answers.result().values()]
        retries.ran(node.request_clock_ms() - began_ms, is_rerun=False)  # A long listing may be tried again.
        _confirm(not any(reply in (*NULL_ARRAY, REFUSED) for reply in replies))
        return _merged(words, answers)

    # ---- transactions with queries ----

    def read_with_queries(
        self,
        commands: Sequence[ClientCommand],
        watched: Sequence[WatchedKey],
        queries: Queries,
        *,
        locks_at_once: bool = False,
    ) -> Outcome:
        """Execute reads that can be divided among groups, and `queries`, unless a watched key has changed."""

        def read(_slots: Slots) -> Outcome:
            outcome = self._execute(commands, watched) if commands or watched else Executed([])
            if isinstance(outcome, Executed):
                queries(False)
            return outcome

        def attempt(retries: Retries) -> Outcome:
            if not watched:  # A changed key would fail all that share the lock.
                outcome = self._query_locked(commands, (), queries, None)
                if not (isinstance(outcome, Executed) and any(map(lacks_room, outcome.replies))):
                    return outcome
            return self._query_locked(commands, watched, queries, retries)

        outcome = None if locks_at_once else self._try_without_locks(read, _QUERIES)
        return outcome or self._repeat(attempt)

    def _query_locked(
        self,
        commands: Sequence[ClientCommand],
        watched: Sequence[WatchedKey],
        queries: Queries,
        queue: Hashable,
    ) -> Outcome:
        """Make one attempt, which shares its lock and the budget for its reads with others in `queue`."""
        slots, slot_map = served_slots(self._node), self._node.group_of_slot
        if any(slot_map[key_slot(each.key)] != each.group for each in watched):
            return WatchedKeyChanged()
        if (plan := make_plan(commands, slot_map)) is None:
            raise AbortError(error("TRYAGAIN The transaction's keys have moved to different groups"))
        if 0 in plan.by_group:
            raise AbortError(error(SLOT_UNSERVED))
        branches = {
            group: plan.branch(group, [(each.key, each.since) for each in watched if each.group == group])
            for group in slots
        }
        self._queriers.add((id(slot_map), queue), [querier := _Querier(slots, branches)])
        try:
            if isinstance(replies := querier.locked.result(), (AbortError, LockedError)):
                raise replies
            if isinstance(replies, ConflictError):
                return WatchedKeyChanged()
            queries(True)
        finally:
            querier.finished.set(None)
        if (failure := querier.unlocked.result()) is not None:
            raise failure
        return Executed(plan.merge({group: iter(own) for group, own in replies.items()}))

    def _lock_for_queries(self, queriers: list[_Querier], done: Done) -> None:
        """Keep all keys locked until the transactions have run their queries, or their time is up."""
        node, commit = self._node, Commit(self._coordinator.steps, Retries(self._node))
        try:
            replies = lock_all(commit, queriers[0].slots, [each.branches for each in queriers])
        except (AbortError, ConflictError) as refusal:
            for each in queriers:
                each.locked.set(refusal)
            done(len(queriers))
            return
        until_ms, failure = node.now_ms() + LOCKED_QUERIES_MS_MAX, None
        for each, own in zip(queriers, replies, strict=True):
            each.locked.set(own)
        for each in queriers:
            if node.now_ms() >= until_ms or not wait(each.finished, until_ms - node.now_ms()):
                break
        in_time = [each.finished.is_set for each in queriers]
        try:
            commit.unlock()
        except (AbortError, ConflictError) as lost:
            failure = lost
        for each, is_in_time in zip(queriers, in_time, strict=True):
            each.unlocked.set(failure if is_in_time else AbortError(TOO_LONG_TO_LOCK))
        done(len(queriers))

    # ---- attempts ----

    def _execute(self, commands: Sequence[ClientCommand], watched: Sequence[WatchedKey]) -> Outcome:
        ended: Event[Outcome] = Event()
        self._coordinator.execute(commands, ended.set, watched)
        return ended.result()

    def _try_without_locks(self, read: Read, rule: _Rule) -> Outcome | None:
        """Return the outcome of `read`, or None if too many groups keep changing while it runs."""
        node = self._node
        if node.now_ms() < self._contended_until_ms.get(rule, -inf):
            return None
        for _ in range(WRITE_TRIES):
            began_ms = node.now_ms()
            try:
                return self._read_confirmed(read, rule)
            except ConflictError:
                if node.now_ms() > began_ms + REPEATED_MS_MAX:
                    break
            except AbortError as failure:
                return outcome_of_error(failure.reply)
        self._contended_until_ms[rule] = node.now_ms() + PERIOD_MS
        return None

    def _read_confirmed(self, read: Read, rule: _Rule) -> Outcome:
        """Make one optimistic attempt.  Raises ConflictError or AbortError."""
        node = self._node
        slot_map, slots = node.group_of_slot, served_slots(node)
        known = {group: node.applied_index(group) for group in slots}
        asked, told_ms = ask_indexes(node, [group for group, index in known.items() if not index])
        changes = partial(self._changes, slots, known | asked)
        has_time = rule.has_one_time and len(slots) > 1
        time = read_time(node, slots, told_ms, is_shown=False) if has_time else b""
        if time and rule.changed_groups_max:  # The group that changes may be behind the others.
            changes(time)
        outcome = read(slots)
        if isinstance(outcome, Executed):
            changed_ms = changes(time)
            if time and len(changed_ms) == rule.changed_groups_max == 1:  # It may also be ahead.
                changed_ms = changes(b"%d" % max(int(time), *changed_ms))
            _confirm(len(changed_ms) <= rule.changed_groups_max)
            _confirm(node.group_of_slot is slot_map)  # Other groups may have answered otherwise.
        return outcome

    def _changes(self, slots: Slots, known: Mapping[int, int], time: bytes) -> list[int]:
        """Return the time of each group that has changed, once the keys that expire by `time` are gone."""
        if self._node.semantics < WHOLE_READS:
            indexes = ask_indexes(self._node, list(slots))[0]
            return [0 for group, index in indexes.items() if index > known[group]]
        answers = self._send({group: [WRITTEN, b"%d" % index, time] for group, index in known.items()}, slots)
        return [int(reply[1:]) for reply in checked(answers.result()).values() if reply != ZERO]

    def _repeat(self, attempt: Callable[[Retries], Outcome]) -> Outcome:
        """Return the outcome of the first attempt without a conflict, or an error once time is up."""
        retries = Retries(self._node)
        try:
            while True:
                try:
                    return attempt(retries)
                except ConflictError as conflict:
                    retries.wait_for_next(conflict)
        except AbortError as failure:
            return outcome_of_error(failure.reply)

    def _send(
        self,
        commands: Mapping[int, list[bytes]],
        slots: Slots,
        client: Client | None = None,
        *,
        reroutes: bool = True,
    ) -> Round:
        requests = {group: for_slots(slots[group], words) for group, words in commands.items()}
        return send_all(self._node.submit, requests, reroutes=reroutes, client=client)


def _merged(words: list[bytes], answers: Round) -> Executed:
    return Executed([merge_replies(words[0].lower(), list(checked(answers.result()).values()))])


def _confirm(is_unchanged: bool) -> None:
    if not is_unchanged:
        raise ConflictError
