"""Answers the reads that would need a round trip with guesses, so that a batch of jobs needs few rounds.

A key or member is guessed to be absent, and a new group to have the time of the first one.  If there is no
likely answer, the job is abandoned, and the run goes on with the next.  All misses are then fetched in one
parallel round.  Unless every guess was right, the jobs run again with what is now known.  The number of
rounds thus depends on the depth of the jobs' dependent reads, and not on the number of jobs.  Loops get other
guesses (`redraft.transactions.workspace.loops`).

1. Nothing leaves a run before its guesses are verified: no write, reply, error or other trace.
2. Fetching a miss never fails, because only a wrong guess may have led to it.  A locked key or a silent group
   matters only when a run reads it again.
3. A guessed time is right only if the group's clock has reached it, and the run has neither shown nor stored
   a time.
4. TIME is no earlier than any view of the run, because a view may contain a time that another script stored.

Guessing stops once the discarded runs have cost more than it can have saved, or at a limit.  A long script
resumes it when its round trips have taken longer than running it again would.  A wrong guess may lead to
expensive work every time, such as filling a cache.  The loss therefore becomes a debt of the queue, whose
batches don't guess until their round trips have taken several times as long.
"""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, Final

from msgspec import Struct, field

from redraft.accel.scan import key_slot
from redraft.accel.table import Table
from redraft.base.limits import MIB, SCRIPT_CLOCK_LAG_MS_MAX, TRANSACTION_BYTES_MAX
from redraft.node.runtime.questions import Answer
from redraft.replica.state.stored_reads import (
    WHOLE_BYTES_MAX,
    ConflictError,
    Gather,
    HasChanged,
    MemberCount,
    MemberRange,
    MemberValues,
    Query,
    Records,
)
from redraft.storage.engine.value_record import type_of
from redraft.transactions.batching.batches import QueueHistory
from redraft.transactions.workspace.fetched_members import EVERYTHING, FetchedMembers
from redraft.transactions.workspace.loops import LOOP_ROUNDS, ListedKeys, Read, StandIns
from redraft.transactions.workspace.read_set import GroupView, ReadSet

RUNS_MAX: Final = 24
"""The most runs of one attempt that may guess, apart from those that get further by as many reads."""
FETCHED_BYTES_MAX: Final = 4 * MIB
"""The most that an attempt fetches for guesses and in advance.  A loop adds what it has really read."""
PENDING_BYTES_MAX: Final = MIB
"""A run verifies its guesses when they and its held traces reach this size."""
PENDING_OVERHEAD_BYTES: Final = 64
DEBT_MS_MAX: Final = 500.0
REPAID_SHARE: Final = 0.25
"""The part of each round trip's duration by which a queue's debt shrinks."""
_NO_INDEX: Final = sys.maxsize
"""The index of a guessed view, which no local replica has reached."""


class WrongGuessError(Exception):
    """A run has made a wrong guess, and must be repeated on a new workspace."""


class NoGuessError(Exception):
    """A job needs an answer that can't be guessed."""


class _Misses(Struct):
    """What a run has wanted of one group."""

    keys: dict[bytes, None] = field(default_factory=dict)
    names: dict[bytes, dict[bytes, None]] = field(default_factory=dict)
    reads: Counter[Read] = field(default_factory=Counter)


class GuessingReads(ReadSet):
    """A read set that serves several runs, each of which goes from `begin_run` to `settle`."""

    has_guessed = _may_guess = _is_wrong = _is_alone = _has_traced = False
    runs = _pending_bytes = _miss_count = _member_reads = _times_shown = 0
    _free_runs = _true_reads = _stand_ins_after = 0
    _began_ms = _resumed_ms = _run_ms = _saved_ms = _discarded_ms = _round_ms = _due_ms = 0.0

    def __init__(self, *arguments: Any, history: QueueHistory | None = None, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._history = history or QueueHistory()
        self.misses: dict[int, _Misses] = {}
        self._members: dict[bytes, FetchedMembers] = {}
        self._answers: dict[Read, Any] = {}
        self._unguessed: set[int] = set()
        """The groups that have failed to answer for their misses."""
        self._held: list[Callable[[], object]] = []
        self._times_ms: list[float] = []
        self._timed_views = 0
        """The number of fetched views at the first of these times."""
        self._listed = ListedKeys(())
        self._stand_ins: StandIns | None = None
        """The run's stand-ins, once the jobs seem to have a loop."""

    # ---- runs ----

    def begin_run(self, now_ms: float, *, is_alone: bool) -> None:
        """Forget what the last run has read, but not what it has fetched.  `is_alone` means a single job."""
        assert not self.misses
        if self.runs:
            self._saved_ms -= self._run_ms
            self._discarded_ms, self._member_reads = now_ms - self._began_ms, 0
            self.wanted, self._held, self._is_wrong, self._stand_ins = [], [], False, None
            self.size = self._times_shown = self._pending_bytes = 0
            if self._count_views() > self._timed_views:
                self._times_ms.clear()
            for view in self.views.values():
                view.records.clear()
        else:
            self._began_ms, self.wanted = now_ms, []
        self.runs += 1
        self._resumed_ms, self._run_ms, self._is_alone = now_ms, 0.0, is_alone
        self._may_guess = self.runs - self._free_runs <= RUNS_MAX
        self.choose_time()
        self.resume()

    def resume(self) -> None:
        """Guess from now on, if this run may."""
        self.is_guessing = self._may_guess and self._saved_ms >= 0 and self._history.guessing_debt_ms <= 0
        for group, view in self.views.items() if self.is_guessing else ():
            self.clocks[group] = view.now_ms, self.clock_offset_ms

    def resume_in_loop(self) -> None:
        """Let a long script guess again, if a rerun costs less than its round trips and repeats no trace."""
        if self._has_loop and not self._has_traced and self._saved_ms > self._running_ms():
            self.resume()

    @property
    def may_settle_later(self) -> bool:
        """Whether the run has guessed for less time than it had taken before, so that reruns stay few."""
        return bool(self.misses) and self._node.now_ms() < self._due_ms

    @property
    def _has_loop(self) -> bool:
        return self.fetches >= LOOP_ROUNDS

    def _running_ms(self) -> float:
        """Return the time for which this run has computed."""
        return self._run_ms + self._node.now_ms() - self._resumed_ms

    def settle(self, uses_time: Callable[[Collection[int]], bool] = bool) -> None:
        """Stop guessing, and raise WrongGuessError or release the run's traces.

        `uses_time` says whether the run depends on the time of some groups, as any unfinished run may.
        """
        self.is_guessing = False
        for group in self.clocks.keys() - self._replicas.keys():
            del self.clocks[group]  # A script that waits must pass checkpoints, which commands in C skip.
        if self.misses:
            self._verify(uses_time)
        if self._times_shown and self._count_views() > self._timed_views:
            raise WrongGuessError
        held, self._held, self._pending_bytes = self._held, [], 0
        for action in held:
            self._has_traced = True
            action()

    def drop_guesses(self) -> None:
        """Let the run end with a failure that doesn't depend on its guesses, such as SCRIPT KILL."""
        self.misses, self._held, self._timed_views = {}, [], len(self.views)

    def note_loss(self) -> None:
        """After the last run, compare the discarded ones with a round trip for each of its reads."""
        loss_ms = self._discarded_ms - (len(self.wanted) + self._member_reads) * self._round_ms
        if loss_ms > 0:
            self._history.guessing_debt_ms = min(loss_ms, DEBT_MS_MAX)

    def abandon_job(self) -> None:
        """Note that a job has not finished, so that the run can't stand."""
        assert self.misses
        self._is_wrong = True

    def trace(self, action: Callable[[], object], size: int = 0) -> None:
        """Do something that can't be undone, such as logging, once it is certain that the run stands."""
        self._held.append(action)
        self._pending_bytes += size + PENDING_OVERHEAD_BYTES
        if not self.is_guessing or self._pending_bytes > PENDING_BYTES_MAX:
            self.settle()

    def wall_ms(self) -> float:
        """Return the time for TIME.  Reruns on the same views get the same times, and so the same keys."""
        if not self._times_ms:
            self._timed_views = self._count_views()
        if self._times_shown == len(self._times_ms):
            self._times_ms.append(self._node.wall_ms())
        self._times_shown += 1
        return self._times_ms[self._times_shown - 1]

    def _count_views(self) -> int:
        return sum(view.index != _NO_INDEX for view in self.views.values())

    # ---- misses ----

    def prefetch(self, keys: Sequence[bytes], *, needs_all: bool = True) -> None:
        """Stop guessing before a command rather than within it, where each further key would take a round."""
        if self.is_guessing and self._is_full(sum(map(len, keys)) + PENDING_OVERHEAD_BYTES * len(keys)):
            self.settle()
        super().prefetch(keys, needs_all=needs_all)

    def expect(self, keys: Iterable[bytes]) -> None:
        """Note keys that KEYS or SCAN has found, which a script will probably go through in this order."""
        assert self.locked is None
        self._listed = ListedKeys(keys, self._listed.window)

    def _is_full(self, more_bytes: int = 0) -> bool:
        return self._pending_bytes + more_bytes > PENDING_BYTES_MAX or not self._may_fetch_more()

    def _may_fetch_more(self) -> bool:
        if self.fetched_bytes <= FETCHED_BYTES_MAX:
            return True
        # A read of members counts like a small collection, which has come whole.
        used = 2 * self.size + WHOLE_BYTES_MAX * self._member_reads if self._has_loop else 0
        return self.fetched_bytes <= FETCHED_BYTES_MAX + min(
            used, TRANSACTION_BYTES_MAX, self._node.write_memory
        )

    def _loop_stand_ins(self) -> StandIns | None:
        """Return the run's stand-ins, if the jobs seem to have a loop that may get another one."""
        if self.fetches < self._stand_ins_after + LOOP_ROUNDS:
            return None
        self._stand_ins = self._stand_ins or StandIns()
        return self._stand_ins if self._stand_ins.have_room(len(self.wanted) + self._member_reads) else None

    def _guesses_in(self, group: int) -> bool:
        if self._is_full() or group in self._unguessed:
            self.settle()
        return self.is_guessing

    def _miss(self, group: int, size: int) -> _Misses:
        if not self.misses:
            self.has_guessed, self._due_ms = True, self._node.now_ms() + self._running_ms()
        self._miss_count += 1
        self._pending_bytes += size + PENDING_OVERHEAD_BYTES
        return self.misses.get(group) or self.misses.setdefault(group, _Misses())

    def _fetch_view(self, group: int) -> None:
        if self.views and self._guesses_in(group):
            self._miss(group, 0)
            clock_ms = next(iter(self.views.values())).clock_ms
            self._add_view(group, _NO_INDEX, clock_ms, self.clock_offset_ms, self._clock_base_ms)
        else:
            super()._fetch_view(group)

    def _fetch_record(self, group: int, key: bytes) -> bytes | None:
        if key in self._listed.positions:  # A guess would be wrong.
            query = self._records_query([key])
            self._keep(group, query, *self.fetch({group: query}))
            return self.views[group].fetched[key]
        if not self._guesses_in(group):
            return super()._fetch_record(group, key)
        self._miss(group, len(key)).keys[key] = None
        if (stand_ins := self._loop_stand_ins()) is None:
            return None
        precedent = stand_ins.precedent_of(key, self.wanted)
        view = self.views.get(self.slot_map[key_slot(precedent)])
        record = view.records.get(precedent) if view is not None else None
        if record is not None:
            stand_ins.add_key(key, precedent)
            self._is_wrong = True
        return record

    def table_with(self, slot: int, key: bytes) -> Table | None:
        return None if self._stand_ins and key in self._stand_ins.keys else super().table_with(slot, key)

    def _read_members(self, kind: type[Any], key: bytes, *arguments: object) -> Any:
        shown = self._stand_ins.keys.get(key, key) if self._stand_ins else key
        return super()._read_members(kind, shown, *arguments)

    def _fetch_answer(self, group: int, kind: type[Any], key: bytes, *arguments: Any) -> Any:
        self._member_reads += 1
        record = self.views[group].records[key]
        if kind is not HasChanged and record is not None and key not in self._members:
            self._members[key] = FetchedMembers(record)
        found = self._find_answer(group, read := (kind, key, *arguments))
        if kind is not HasChanged and record and (stand_ins := self._loop_stand_ins()):
            stand_ins.note_answer(type_of(record), read, found)
        return found

    def _find_answer(self, group: int, read: Read) -> Any:
        while (found := self._known(*read)) is None:
            if read[1] in self.withheld:
                raise ConflictError
            if not self._guesses_in(group):
                return self._fetch_with_neighbors(group, read)
            found = self._guess(group, *read)
            if (stand_in := self._stand_in_for(read)) is not None:
                self._is_wrong = True
                return stand_in
            if found is not None:
                break
            if not self._is_alone:
                raise NoGuessError
            self._verify()
        return found

    def _stand_in_for(self, read: Read) -> Any:
        if read[0] is HasChanged or (stand_ins := self._loop_stand_ins()) is None:
            return None
        return stand_ins.answer(type_of(self._members[read[1]].record), read)

    def _fetch_with_neighbors(self, group: int, read: Read) -> Any:
        """Wait for one answer, and keep the members that a loop would want next."""
        if not (ahead := self._ahead_of(read, 1) if self._may_fetch_more() else []):
            return super()._fetch_answer(group, *read)
        query = Gather((), (), [self._query(*each) for each in (read, *ahead)])
        found, *others = self.fetch({group: query})[0][-1]
        if found is None:
            raise ConflictError
        for each, answer in zip(ahead, others, strict=False):
            self._keep_answer(each, answer)
        return found

    def _known(self, kind: type[Any], key: bytes, *arguments: Any) -> Any:
        """Answer a query from what has been fetched, or return None."""
        if kind is MemberValues:
            members = self._members[key]
            return None if members.unknown(*arguments) else list(map(members.values.get, *arguments))
        if kind is not HasChanged and (found := self._members[key].range(*arguments)) is not None:
            return len(found) if kind is MemberCount else found
        return self._answers.get((kind, key, *arguments))

    def _guess(self, group: int, kind: type[Any], key: bytes, *arguments: Any) -> Any:
        """Note a miss, and return its likely answer or None."""
        if kind is not MemberValues:
            self._miss(group, len(key)).reads[kind, key, *arguments] += 1
            return False if kind is HasChanged else None
        members = self._members[key]
        names = members.unknown(*arguments)
        misses = self._miss(group, len(key) + sum(map(len, names)))
        if not members.is_sparse:
            misses.reads[kind, key, tuple(names)] += len(names)
            return None
        misses.names.setdefault(key, {}).update(dict.fromkeys(names))
        return list(map(members.values.get, *arguments))

    # ---- fetching ----

    def fetch(self, queries: Mapping[int, Query]) -> list[Any]:
        if self.misses:
            self._verify()
        if not self.runs:
            return super().fetch(queries)
        self._run_ms, sent_ms = self._running_ms(), self._node.now_ms()
        try:
            return super().fetch(queries)
        finally:
            self._resumed_ms = self._node.now_ms()
            self._saved_ms += self._resumed_ms - sent_ms  # A guess might have saved this round trip.

    def _ask(self, queries: Mapping[int, Query], *, is_patient: bool) -> dict[int, Answer]:
        if self._history.guessing_debt_ms <= 0:
            return super()._ask(queries, is_patient=is_patient)
        sent_ms = self._node.now_ms()
        answers = super()._ask(queries, is_patient=is_patient)
        self._history.guessing_debt_ms -= REPAID_SHARE * (self._node.now_ms() - sent_ms)
        return answers

    def _records_query(self, keys: list[bytes]) -> Records:
        if keys and self.locked is None and self._may_fetch_more():
            group = self.slot_map[key_slot(keys[-1])]
            keys = keys + self._by_group(self._listed.after(keys[-1])).get(group, [])
        return Gather(keys, self.unlocked(keys)) if keys else super()._records_query(keys)

    def _keep(self, group: int, query: Records, found: Any) -> None:
        if not isinstance(query, Gather):
            super()._keep(group, query, found)
            return
        records, withheld, collections, _answers = found
        super()._keep(group, query, records)
        self.withheld.update(withheld)
        for at, members in collections:
            known = self._members[query.keys[at]] = FetchedMembers(records[at])
            known.add_range((EVERYTHING, 0, None, False), members)

    def _verify(self, uses_time: Callable[[Collection[int]], bool] = bool) -> None:
        """Fetch all misses together, and raise WrongGuessError unless they are as guessed."""
        misses, views, now_ms = self.misses, self.views, self._node.now_ms
        reads = {group: self._reads_for(own) for group, own in misses.items()}
        queries = {
            group: Gather([*own.keys], self.unlocked(own.keys), [self._query(*each) for each in reads[group]])
            for group, own in misses.items()
        }
        guessed = {group: views.pop(group) for group in misses if views[group].index == _NO_INDEX}
        for group in guessed:
            self.clocks.pop(group, None)
        sent_ms, self.misses = now_ms(), {}
        self._run_ms += sent_ms - self._resumed_ms
        for group, found in (answers := self._fetch_available(queries)).items():
            self._keep(group, queries[group], found)
            for read, answer in zip(reads[group], found[-1], strict=False):
                self._keep_answer(read, answer)
        self._unguessed |= misses.keys() - answers.keys()
        self._resumed_ms = now_ms()
        self._saved_ms += self._miss_count * (self._resumed_ms - sent_ms)
        self._note_progress()
        self._miss_count, self._round_ms = 0, max(self._round_ms, self._resumed_ms - sent_ms)
        if (
            self._is_wrong
            or not all(group in answers and self._were_right(group, own) for group, own in misses.items())
            or not all(map(self._had_right_time, guessed, guessed.values()))
            or (guessed and uses_time(guessed))
        ):
            raise WrongGuessError
        for group, view in guessed.items():
            views[group].records = view.records

    def _note_progress(self) -> None:
        """After the misses have been fetched, judge whether guessing and stand-ins get the jobs further."""
        self.fetched_bytes += PENDING_OVERHEAD_BYTES * self._miss_count  # Absent keys take memory too.
        true_reads = len(self.wanted) + self._member_reads - self._miss_count
        self._free_runs += true_reads > self._true_reads + RUNS_MAX
        self._true_reads = max(self._true_reads, true_reads)
        if self._stand_ins and self._stand_ins.keys and not any(map(self._is_found, self._stand_ins.keys)):
            self._stand_ins_after = self.fetches

    def _is_found(self, key: bytes) -> bool:
        view = self.views.get(self.slot_map[key_slot(key)])
        return view is not None and view.fetched.get(key) is not None

    def _reads_for(self, misses: _Misses) -> list[Read]:
        reads: list[Read] = [(MemberValues, key, tuple(names)) for key, names in misses.names.items()]
        ahead = [each for read, count in misses.reads.items() for each in self._ahead_of(read, count)]
        return [*reads, *misses.reads, *ahead]

    def _ahead_of(self, read: Read, misses: int) -> list[Read]:
        kind, key, *rest = read
        if kind not in {MemberValues, MemberRange}:
            return []
        missed: Any = rest if kind is MemberRange else ((min(*rest), max(*rest) + b"\0"), 0, None, 0)
        ranges = self._members[key].ahead_of(missed, misses, is_loop=self._is_alone or not self.misses)
        return [(MemberRange, key, *each) for each in ranges]

    def _keep_answer(self, read: Read, answer: Any) -> None:
        kind, key = read[:2]
        if answer is None:
            self.withheld.add(key)
        elif kind is MemberValues:
            self._members[key].values.update(zip(read[2], answer, strict=True))
        else:
            self._answers[read] = answer
            if kind is MemberRange and self._may_fetch_more():
                self._members[key].add_range(read[2:], answer)

    def _were_right(self, group: int, misses: _Misses) -> bool:
        return (
            self.withheld.isdisjoint(misses.keys)
            and _are_absent(misses.keys, self.views[group].fetched)
            and all(_are_absent(names, self._members[key].values) for key, names in misses.names.items())
            and all(self._answers.get(read) is False for read in misses.reads if read[0] is HasChanged)
        )

    def _had_right_time(self, group: int, guessed: GroupView) -> bool:
        view, lag_ms_max = self.views[group], self._resumed_ms - self._began_ms + SCRIPT_CLOCK_LAG_MS_MAX
        return 0 <= view.own_ms - guessed.clock_ms <= lag_ms_max


def _are_absent(names: Collection[bytes], fetched: Mapping[bytes, bytes | None]) -> bool:
    return dict.fromkeys(names).items() <= fetched.items()
