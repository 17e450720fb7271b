"""Merges the writes in all groups' logs into one stream of *units*, each an atomic list of commands.

These rules hold regardless of clock skew:

- Each group's order is preserved, except that a transaction may overtake commands that can't touch its keys.
- A transaction over several groups is one unit, placed at its last vote.  At that point all its keys are
  locked, no group has executed it, and no client has received a reply.
- In a mixed transaction, some groups may vote late or never.  A COMMIT therefore waits only for the votes in
  its tally.  The writes that this tally commits are then one unit, unless they have been emitted before.
- A slot's writes in the source group of a migration or split precede its writes in the target group.

Otherwise entries are ordered by timestamp.  No rule waits for an event that happened later, so the merge
can't deadlock.  If it needs an entry from a group that no longer exists, it raises StreamError.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import chain, islice, zip_longest
from typing import Final, NamedTuple

import msgspec

from redraft.base.errors import RedraftError
from redraft.base.limits import MIB
from redraft.raft.entry import EntryKind
from redraft.storage.keyspace.group_votes import Phase, Tally, TransactionId, Vote
from redraft.tools.backup.group_replay import GroupReplay
from redraft.tools.backup.mixed_effects import MixedEffects
from redraft.tools.backup.propagation import Committed, Effect, Handover, Propagation, Tallied
from redraft.topology.records import Topology
from redraft.topology.slots import SLOTS

AHEAD_BYTES_MAX: Final = 256 * MIB
"""The most bytes of a group's commands to buffer while reading ahead for a transaction's outcome."""
EARLY_BYTES_MAX: Final = MIB
"""The most bytes of a group's commands that are prepared while a standby executes earlier ones."""
WORD_BYTES: Final = 48
"""The estimated memory overhead of one command argument, in bytes."""
_UNANIMOUS: Final = Tally()


class StreamError(RedraftError):
    """The replication stream can't continue without missing some writes."""


@dataclass(slots=True, eq=False)
class _JointCommit:
    groups: list[int]
    votes: int = 0
    """The number of the transaction's votes that the merge has consumed."""
    parts: dict[int, list[Effect]] = field(default_factory=dict)
    is_over: bool = False
    """Whether the transaction has been emitted or was aborted."""
    mixed: MixedEffects | None = None
    """A mixed transaction has this instead of `parts`."""

    def pass_vote(self, group: int) -> None:
        self.votes += 1
        if self.mixed is not None:
            self.mixed.passed.add(group)

    def has_effects(self, group: int, tally: Tally) -> bool:
        """Return whether a group's log has been read as far as all that a tally commits."""
        return self.mixed.covers(group, tally) if self.mixed else group in self.parts or self.is_over


class _Step(NamedTuple):
    """A group's yes vote on a multi-group transaction, or the group's COMMIT of it."""

    transaction: _JointCommit
    is_vote: bool
    tally: Tally | None = None


class _Item(NamedTuple):
    unix_ms: int
    entry: int
    size: int
    event: list[Effect] | Handover | _Step
    floor_ms: int
    """The lower bound on the times of the group's future writes, as it was before this entry."""


class _SavedItem(NamedTuple):
    """An `_Item` whose event is `effects`, `handover` or `step`, which names its transaction by number."""

    unix_ms: int
    entry: int
    size: int
    floor_ms: int
    effects: list[Effect]
    handover: Handover | None
    step: tuple[int, bool] | None
    tally: Tally | None = None

    @classmethod
    def of(cls, item: _Item, number_of: Callable[[_JointCommit], int]) -> _SavedItem:
        unix_ms, entry, size, event, floor_ms = item
        effects = event if isinstance(event, list) else []
        handover = event if isinstance(event, Handover) else None
        step = (number_of(event.transaction), event.is_vote) if isinstance(event, _Step) else None
        tally = event.tally if isinstance(event, _Step) else None
        return cls(unix_ms, entry, size, floor_ms, effects, handover, step, tally)

    def item(self, commits: list[_JointCommit]) -> _Item:
        step = _Step(commits[self.step[0]], self.step[1], self.tally) if self.step else None
        event = step or self.handover or self.effects
        return _Item(self.unix_ms, self.entry, self.size, event, self.floor_ms)


class SavedMerge(msgspec.Struct):
    """The state of `MergedLogs` between two units.  Transactions are named by their index in `commits`."""

    items: dict[int, list[_SavedItem]]
    prepared: dict[int, dict[TransactionId, int]]
    transactions: dict[TransactionId, int]
    commits: list[_JointCommit]
    taken: dict[int, int]
    frozen: dict[int, int]
    sources: dict[int, int]


class _Group:
    def __init__(self, replay: GroupReplay, *, standby_semantics: int) -> None:
        self.replay = replay
        self.floor_ms = replay.floor_ms
        self.propagation = Propagation(replay.keyspace, standby_semantics=standby_semantics)
        if standby_semantics:
            replay.applier.executor = self.propagation.execute_batch
        self.items: deque[_Item] = deque()
        self.size = 0
        self.prepared: dict[TransactionId, _JointCommit] = {}

    def take(self, parts: list[list[Effect]]) -> Iterator[list[list[Effect]]]:
        """Remove the group's first queued item and yield `parts`, its commands.

        After a plain request, also yield the plain requests that follow it in the same log entry, because
        comparing all groups again would pick them anyway.
        """
        first = self.items.popleft()
        self.size -= first.size
        yield parts
        while (
            isinstance(first.event, list)
            and self.items
            and self.items[0].entry == first.entry
            and isinstance(effects := self.items[0].event, list)
        ):
            self.size -= self.items.popleft().size
            yield [effects]


class MergedLogs:
    """Merges the groups' writes into one stream, applying log entries only as they are needed."""

    def __init__(
        self, split_off: Callable[[GroupReplay, int, int], GroupReplay], *, standby_semantics: int
    ) -> None:
        """`split_off(parent, migration, group)` must return a split's child, ready to replay its log."""
        self._split_off, self._standby_semantics = split_off, standby_semantics
        self._groups: dict[int, _Group] = {}
        self._transactions: dict[TransactionId, _JointCommit] = {}
        """The multi-group transactions that have neither aborted nor been executed by all their groups."""
        self._frozen: dict[int, int] = {}
        """Maps each migration to the latest attempt whose FREEZE the merge has consumed."""
        self._sources: dict[int, int] = {}
        """Maps each migration to its source group."""
        self._topology: Topology | None = None
        self.taken: dict[int, int] = {}
        """Maps each group, even a dropped one, to the number of its items that the merge has consumed.

        A group's items depend only on its log, so these numbers identify the emitted units in any order.
        """

    def save(self) -> SavedMerge:
        """Return everything that the groups have applied, but the merge has not emitted."""
        numbers: dict[_JointCommit, int] = {}

        def number_of(commit: _JointCommit) -> int:
            return numbers.setdefault(commit, len(numbers))

        def numbered(commits: dict[TransactionId, _JointCommit]) -> dict[TransactionId, int]:
            return {name: number_of(each) for name, each in commits.items()}

        groups = self._groups.items()
        items = {number: [_SavedItem.of(each, number_of) for each in group.items] for number, group in groups}
        prepared = {number: numbered(group.prepared) for number, group in groups}
        transactions = numbered(self._transactions)
        return SavedMerge(items, prepared, transactions, [*numbers], self.taken, self._frozen, self._sources)

    def restore(self, saved: SavedMerge) -> None:
        """Continue a saved merge, whose groups have been added in the state that they had then."""
        self.taken, self._frozen, self._sources = saved.taken, saved.frozen, saved.sources
        self._transactions = {name: saved.commits[each] for name, each in saved.transactions.items()}
        for number, group in self._groups.items():
            group.items = deque(each.item(saved.commits) for each in saved.items[number])
            group.size = sum(each.size for each in group.items)
            group.prepared = {name: saved.commits[each] for name, each in saved.prepared[number].items()}

    def follow(self, topology: Topology) -> None:
        """Record the current topology.  Call this after each entry of the topology group."""
        self._topology = topology
        self._sources.update((each.migration_id, each.source) for each in topology.migrations)

    def add(self, group: int, replay: GroupReplay) -> None:
        """Add a group to the merge, from its next entry.  No transaction or migration may be half done."""
        self._groups[group] = _Group(replay, standby_semantics=self._standby_semantics)
        self.taken[group] = 0
        self._note(group, 0)
        for name, vote in replay.early_commits.items():
            transaction = self._joint(name, vote)
            assert transaction.mixed is not None
            transaction.pass_vote(group)
            transaction.mixed.end(group)

    def remove(self, group: int) -> bool:
        """Remove a dropped group if all its writes have been emitted.  Return whether it was removed."""
        if self._head(group) is not None:
            return False
        if self._groups.pop(group).replay.keyspace.served:
            raise StreamError(f"Group {group} was merged away before its log was read.")
        return True

    @property
    def floor_ms(self) -> int:
        """A lower bound on the Unix time of all writes that have not been emitted yet."""
        return min((group.items[0] if group.items else group).floor_ms for group in self._groups.values())

    def has_passed(self, indexes: Mapping[int, int]) -> bool:
        """Return whether all writes up to the given log index of each group have been emitted."""
        heads = ((self._head(group), indexes[group]) for group in self._all() if group in indexes)
        return all(head is None or head.entry > index for head, index in heads)

    def units(self, due: Mapping[int, int]) -> Iterator[list[Effect]]:
        """Yield atomic lists of commands until the log indexes in `due` are reached or entries run out."""
        while not self.has_passed(due) and (found := self._next(self._all())):
            group, first = found
            for parts in self._groups[group].take(first):
                self.taken[group] += 1
                if unit := _combined(parts):
                    yield unit

    def units_through(self, taken: Mapping[int, int]) -> Iterator[list[Effect]]:
        """Yield exactly the units that lead to an earlier run's value of `taken`.  Raises StreamError."""
        while found := self._next(each for each in self._all() if self.taken[each] < taken.get(each, 0)):
            group, first = found
            for parts in islice(self._groups[group].take(first), taken[group] - self.taken[group]):
                self.taken[group] += 1
                yield _combined(parts)
        if Counter(self.taken) != Counter(taken):
            raise StreamError("The logs do not lead from the checkpoint to the standby's position.")

    def apply_ahead(self, received: Mapping[int, int]) -> None:
        """Apply entries before they are needed, without fetching any beyond the indexes in `received`."""
        for number, group in self._groups.items():
            # A step fetches the entry after the one that it applies, and a split fetches its child's entries.
            while (
                group.replay.applier.applied_index + 1 < received.get(number, 0)
                and group.replay.next_kind == EntryKind.BATCHES
                and group.size < EARLY_BYTES_MAX
            ):
                self._step(number)

    def _next(self, groups: Iterable[int]) -> tuple[int, list[list[Effect]]] | None:
        """Pass the earliest item of some groups.  Return its group and commands, or None if all must wait."""
        heads = [(head.unix_ms, group, head) for group in groups if (head := self._head(group))]
        found = min((each for each in heads if self._may_pass(each[2])), default=None)
        if found is None or (parts := self._pass(found[1], found[2])) is None:
            return None
        return found[1], parts

    def _all(self) -> Iterator[int]:
        """Yield all group IDs, including those that splits add during the iteration."""
        done: set[int] = set()
        while left := [group for group in self._groups if group not in done]:
            yield from left
            done.update(left)

    def _may_pass(self, item: _Item) -> bool:
        match item.event:
            case _Step(transaction, is_vote=False, tally=tally) if not transaction.is_over:
                awaited = transaction.groups
                if tally is not None and (mixed := transaction.mixed) is not None:
                    awaited = [group for group in tally.voters(awaited) if group not in mixed.passed]
                    if not awaited:
                        return True
            case Handover(migration, attempt, is_target=True) if self._frozen.get(migration) != attempt:
                awaited = [self._sources[migration]] if migration in self._sources else []
            case _:
                return True
        for group in awaited:
            if group not in self._groups or self._head(group) is None:
                self._expect_entries(group)
        return False

    def _expect_entries(self, group: int) -> None:
        """Raise StreamError if a group from which the merge needs more entries has been dropped."""
        topology = self._topology
        assert topology is not None
        if group < topology.next_group_id and all(each.group_id != group for each in topology.groups):
            raise StreamError(f"Group {group} was merged away before its log was read.")

    def _pass(self, group: int, item: _Item) -> list[list[Effect]] | None:
        """Process a queued item and return each group's commands for it, or None if more log is needed."""
        match item.event:
            case Handover(migration, is_target=True):
                del self._frozen[migration]
            case Handover(migration, attempt):
                self._frozen[migration] = attempt
            case _Step(transaction, tally=tally) if not transaction.is_over:
                if tally is not None or transaction.votes + 1 == len(transaction.groups):
                    return self._outcome(transaction, tally or _UNANIMOUS)
                transaction.pass_vote(group)
            case list(effects):
                return [effects]
        return []

    def _outcome(self, transaction: _JointCommit, tally: Tally) -> list[list[Effect]] | None:
        for group in tally.voters(transaction.groups):
            while not transaction.has_effects(group, tally):
                if self._groups[group].size > AHEAD_BYTES_MAX:
                    raise StreamError(f"Too many writes of group {group} wait for a transaction to end.")
                if not self._step(group):
                    self._expect_entries(group)
                    return None
        transaction.is_over = not tally.unknown
        if transaction.mixed is not None:
            return transaction.mixed.take(tally)
        parts, transaction.parts = transaction.parts, {}
        return [parts[group] for group in sorted(parts)]

    def _head(self, group: int) -> _Item | None:
        items = self._groups[group].items
        while not items and self._step(group):
            pass
        return items[0] if items else None

    def _step(self, group: int) -> bool:
        replay = self._groups[group].replay
        if (unix_ms := replay.next_ms) is None:
            return False
        replay.step()
        self._note(group, unix_ms)
        if (split := replay.begun_split) is not None and split[1] not in self._groups:
            (migration, child), entry = split, replay.applier.applied_index
            self._sources[migration] = group
            self.add(child, self._split_off(replay, migration, child))
            for each in (group, child):
                self._groups[each].items.append(
                    _Item(unix_ms, entry, 0, Handover(migration, 0, each == child), replay.floor_ms)
                )
        return True

    def _note(self, number: int, unix_ms: int) -> None:
        """Queue the writes, votes and slot handovers of the entry that a group has just applied."""
        group = self._groups[number]
        entry, votes = group.replay.applier.applied_index, group.replay.keyspace.transactions.votes

        def add(event: list[Effect] | Handover | _Step, effects: Iterable[Effect] = ()) -> None:
            size = WORD_BYTES + size_of(effects)
            group.items.append(_Item(unix_ms, entry, size, event, group.floor_ms))
            group.size += size

        for event in group.propagation.take_events():
            if isinstance(event, Committed):
                transaction = group.prepared.pop(event.transaction)
                transaction.parts[number] = event.effects
                if len(transaction.parts) == len(transaction.groups):
                    del self._transactions[event.transaction]
                add(_Step(transaction, is_vote=False), event.effects)
            elif isinstance(event, Tallied):
                if joint := group.prepared.get(event.transaction):
                    add(_Step(joint, is_vote=False, tally=event.tally), chain(*event.effects))
                self._note_tally(number, event)
            else:
                add(event, event if isinstance(event, list) else ())
        prepared = {each: vote for each, vote in votes.items() if vote.phase is Phase.PREPARED}
        for aborted in group.prepared.keys() - prepared.keys():
            if group.prepared[aborted].mixed is not None:
                raise StreamError(f"Group {number} has dropped a transaction after the loss of its quorum.")
            group.prepared.pop(aborted).is_over = True
            self._transactions.pop(aborted, None)
        for each, vote in prepared.items():
            if each not in group.prepared:
                transaction = group.prepared[each] = self._joint(each, vote)
                add(_Step(transaction, is_vote=True))
        group.floor_ms = group.replay.floor_ms

    def _joint(self, name: TransactionId, vote: Vote) -> _JointCommit:
        if name not in self._transactions:
            self._transactions[name] = _JointCommit(
                vote.groups, mixed=MixedEffects() if vote.is_mixed else None
            )
        return self._transactions[name]

    def _note_tally(self, group: int, event: Tallied) -> None:
        if event.has_ended:
            self._groups[group].prepared.pop(event.transaction, None)
        if (transaction := self._transactions.get(event.transaction)) and transaction.mixed is not None:
            transaction.mixed.add(group, event)
            if transaction.mixed.is_complete(transaction.groups):
                del self._transactions[event.transaction]


def size_of(effects: Iterable[Effect]) -> int:
    """Estimate the memory used by commands, in bytes."""
    return sum([sum(map(len, each.words)) + WORD_BYTES * len(each.words) for each in effects])


def _combined(parts: list[list[Effect]]) -> list[Effect]:
    """Concatenate the groups' commands, keeping only one copy of cluster-wide commands like FLUSHALL."""
    if not any(each.slots for part in parts for each in part):
        return [*chain.from_iterable(parts)]
    unit: list[Effect] = []
    for runs in zip_longest(*map(_runs, parts), fillvalue=()):
        effects = [*chain.from_iterable(runs)]
        unit += (each for each in effects if not each.slots)
        if on_all := [each for each in effects if each.slots]:
            if sum(each.slots for each in on_all) != SLOTS:
                raise StreamError(f"{on_all[0].words[0].upper().decode()} was executed in some slots only.")
            unit.append(on_all[0])
    return unit


def _runs(effects: list[Effect]) -> list[list[Effect]]:
    """Split a list of commands after each cluster-wide command, such as FLUSHALL."""
    runs: list[list[Effect]] = [[]]
    for each in effects:
        runs[-1].append(each)
        if each.slots:
            runs.append([])
    return runs
