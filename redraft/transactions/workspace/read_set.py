"""Tracks what one attempt on a workspace reads, and shows it each group as of a single log index.

The first access to a group is a linearizable read, which returns that index and the group's time.  Later
reads are function calls on the local replica.  If there is no replica, or it would wait for the disk, each
read is a request to the group, so the keys known in advance are fetched together, and others are guessed
(`redraft.transactions.workspace.guesses`).  A read raises ConflictError if its key has changed since the
index, and AbortError if the group doesn't answer.

An attempt that is expected to write skips the linearizable read in groups that this node leads, and uses the
applied state and the leader's clock.  Such a view is *unconfirmed*, because the node may have been deposed.
No client sees a result from it until the group has verified that the keys are unchanged, either in the entry
that writes or votes, or in a linearizable read (`redraft.transactions.jobs.attempt`).  The view's time is
verified too, to within SCRIPT_CLOCK_LAG_MS_MAX, because the clocks of a suspended machine stand still.

An attempt that seems to only read skips that read in groups for which this node holds a read lease.
Such a *leased* view has a time that is ahead.  It counts only if the attempt calls no write command, finds
nothing expired, doesn't show the time, and reads no key that an unapplied entry may change
(`redraft.replica.unapplied_writes`).

A run of commands has one time, the latest of the views that exist when it first reads.  Only a group whose
clock is far from that time keeps its own.  `confirm_time` deals with the groups whose clocks show another.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from itertools import filterfalse, starmap
from typing import Any

from msgspec import Struct, field

from redraft.accel.scan import key_slot
from redraft.accel.table import Table
from redraft.accel.words import slots_of_keys
from redraft.base.apply_format import CLOCK_AHEAD_MS_MAX, KEY_OVERHEAD_BYTES
from redraft.base.limits import SCRIPT_CLOCK_LAG_MS_MAX, TRANSACTION_BYTES_MAX
from redraft.base.resp import error
from redraft.commands.errors import SLOT_UNSERVED
from redraft.node.node_api import NodeApi
from redraft.node.runtime.questions import Answer, send_all
from redraft.node.runtime.scheduler import Event, wait
from redraft.replica import direct_reads
from redraft.replica.group_clock import LAG_MS_MAX, SLEW, STEP_MS
from redraft.replica.state.stored_reads import (
    NOW,
    ConflictError,
    HasChanged,
    MemberCount,
    MemberRange,
    MemberValues,
    Query,
    Records,
    decode_answer,
    encode_fetch,
)
from redraft.replica.unapplied_writes import UnappliedWrites
from redraft.storage.engine.interface import Bounds
from redraft.storage.engine.overlay import Member
from redraft.storage.engine.store_reader import NotCachedError
from redraft.storage.engine.value_record import next_expiry_of, shifted
from redraft.transactions.requests.outcomes import AbortError
from redraft.transactions.requests.plan import WatchedKey


class SilentGroupError(ConflictError):
    """A group has no leader or is late, and the attempt doesn't wait for it."""


class GroupView(Struct):
    """An attempt's view of one group: a log index, the group's time, and the records read so far."""

    index: int
    clock_ms: int
    shift_ms: int
    """The amount added to convert group time to workspace time.  It is 0 unless the clocks' bases differ."""
    taken_ms: float | None = None
    """The monotonic time at which the view was taken without a linearizable read, or None if it had one."""
    records: dict[bytes, bytes | None] = field(default_factory=dict)
    fetched: dict[bytes, bytes | None] = field(default_factory=dict)
    """The records that the group has sent, whether or not they have been read."""
    era: int = 0
    seen_ms: float = 0.0
    """The monotonic time by which the group's clock had reached `clock_ms`."""
    now_ms: int = 0
    """The workspace time at which the run's commands use the group's keys."""

    @property
    def own_ms(self) -> int:
        """The group's clock in workspace time."""
        return self.clock_ms + self.shift_ms

    def has_read_expiring(self, by_ms: int) -> bool:
        """Return whether a key that was read, or one of its fields, expires by a workspace time."""
        records = filter(None, self.records.values())
        return any(map((by_ms - self.shift_ms).__ge__, map(next_expiry_of, records)))


class ReadSet:
    """A workspace's data source (`redraft.storage.engine.overlay.Source`), which records what is read."""

    is_guessing = False

    def __init__(
        self,
        node: NodeApi,
        slot_map: Sequence[int],
        locked: Collection[bytes] | None,
        failures: dict[int, bytes],
        too_large: bytes,
        *,
        expects_writes: bool = False,
        uses_leases: bool = False,
        has_priority: bool = False,
        waits_for_leaders: bool = True,
    ) -> None:
        """Start an empty read set for an attempt that has locked `locked`, or all keys if that is None.

        `failures` holds the errors of unresponsive groups, so that later attempts needn't wait for them
        again.  `too_large` is the error for exceeding TRANSACTION_BYTES_MAX.  `has_priority` allows reading
        keys that are reserved for blocked clients from local replicas.
        """
        self._node = node
        self._created_ms = node.now_ms()
        self._replicas = node.replicas
        """The node's replicas.  Each use looks a replica up again, since any wait may drop or replace it."""
        self._has_priority = has_priority
        self._failures, self._waits_for_leaders = failures, waits_for_leaders
        self._may_skip_round = expects_writes and locked is not None and not locked
        self._may_use_leases = uses_leases and locked is not None and not locked
        self.leased: dict[int, UnappliedWrites] = {}
        """Maps each group that has a leased view to the entries that were unapplied then."""
        self.withheld: set[bytes] = set()
        """The fetched keys that were locked or had changed.  Reading one is a conflict."""
        self.was_refused = False
        """Whether a group has refused a whole fetch, without saying which key was locked or had changed."""
        self.silent: set[int] = set()
        """The groups for which the attempt has stopped waiting."""
        self.too_large = too_large
        self.slot_map = slot_map
        self.locked = locked
        self.views: dict[int, GroupView] = {}
        self.clocks: dict[int, tuple[int, int]] = {}
        """Maps each viewed group that can be read without waiting to its time and the clock offset."""
        self.wanted: list[bytes] = []
        """All keys that the attempt has tried to read, including those that caused a conflict."""
        self.size = 0
        """The total bytes of the keys and records that the attempt has read."""
        self.fetched_bytes = self.fetches = 0
        """The number of times that the attempt has waited for groups to answer its reads."""
        self._clock_base_ms = self.clock_offset_ms = 0
        """The offset of the workspace's clock from Unix time, taken from the first group accessed."""
        self._time_ms = 0

    def leads(self, groups: Iterable[int]) -> bool:
        """Return whether this node leads all of these groups."""
        return set(map(self._node.leader_of, groups)) <= {self._node.node_id}

    def unlocked(self, keys: Iterable[bytes]) -> list[bytes]:
        """Return those of `keys` that this attempt has not locked."""
        locked = self.locked
        return [] if locked is None else list(filterfalse(locked.__contains__, keys))

    def _by_group(self, keys: Sequence[bytes]) -> dict[int, list[bytes]]:
        by_group: defaultdict[int, list[bytes]] = defaultdict(list)
        for key, slot in zip(keys, slots_of_keys(keys), strict=True):
            by_group[self.slot_map[slot]].append(key)
        return by_group

    def prefetch(self, keys: Sequence[bytes], *, needs_all: bool = True) -> None:
        """Fetch the group views and non-local records for `keys`, in a single parallel round trip."""
        queries: dict[int, Records] = {}
        for group, own in () if self.is_guessing else self._by_group(keys).items():
            view = self.views.get(group)
            missing = []
            if not direct_reads.can_read(self._replicas.get(group), 0, own, self._has_priority):
                missing = [key for key in dict.fromkeys(own) if view is None or key not in view.fetched]
            if missing or (view is None and not self._view_without_round(group)):
                self.wanted += missing
                queries[group] = self._records_query(missing)
        if queries:
            if needs_all:
                answers = dict(zip(queries, self.fetch(queries), strict=True))
            else:
                answers = self._fetch_available(queries)
            for group, found in answers.items():
                self._keep(group, queries[group], found)

    def _records_query(self, keys: list[bytes]) -> Records:
        return Records(keys, self.unlocked(keys))

    def _keep(self, group: int, query: Records, found: Any) -> None:
        self.views[group].fetched.update(zip(query.keys, found, strict=False))

    def blocked(self, keys: Sequence[bytes]) -> set[bytes]:
        """Return those of some prefetched, unlocked keys whose reading is known to be a conflict."""
        blocked = self.withheld.intersection(keys)
        for group, own in self._by_group(keys).items():
            replica, view = self._replicas.get(group), self.views.get(group)
            if view is not None and direct_reads.can_read(replica, view.index):
                blocked.update(direct_reads.blocked(replica, view.index, own))
        return blocked

    def view_of(self, slot: int) -> GroupView:
        """Return the view of the group that owns a slot, creating the view on first use."""
        group = self.slot_map[slot]
        if group not in self.views and not self._view_without_round(group):
            self._fetch_view(group)
        return self.views[group]

    def slot_with_earliest_clock(self, keys: Sequence[bytes]) -> int:
        """Return the slot of the key whose group's clock is earliest.

        A command on several keys uses that clock, so that none of the keys expires early.
        """
        views = {slot: self.view_of(slot) for slot in slots_of_keys(keys)}
        return min(views, key=lambda slot: views[slot].now_ms)

    def choose_time(self) -> None:
        """Begin a run at the latest time of the views."""
        self._time_ms = max([view.own_ms for view in self.views.values()], default=0)
        for group in self.views:
            self._follow_time(group)

    def _follow_time(self, group: int) -> None:
        view, age_ms = self.views[group], self._node.now_ms() - self._created_ms
        is_near = abs(view.own_ms - self._time_ms) <= CLOCK_AHEAD_MS_MAX + age_ms * (1 + SLEW)
        view.now_ms = self._time_ms if is_near else view.own_ms
        if self.is_guessing or group in self._replicas:
            self.clocks[group] = view.now_ms, self.clock_offset_ms

    def confirm_time(self, *, has_shown_time: bool) -> bool:
        """Return whether a finished run may keep its time.  If not, it must be repeated with the same views.

        A group that was viewed later may have removed keys that the run has found alive in other groups.  A
        group whose clock is behind must reach the time before anybody learns that its keys have expired.
        """
        views, node = self.views.values(), self._node
        later_ms = max([view.own_ms for view in views if view.own_ms > view.now_ms], default=None)
        if later_ms is not None and (
            has_shown_time or any(each.has_read_expiring(later_ms) for each in views)
        ):
            return False
        for view in views:
            reached_ms = view.seen_ms + (view.now_ms - view.own_ms) / (1 - SLEW)
            if node.now_ms() < reached_ms and view.has_read_expiring(view.now_ms):
                node.timers.start((turn := Event[None]()).notify, reached_ms)
                wait(turn)
        return True

    def _view_without_round(self, group: int) -> bool:
        """Try to view a group without a linearizable read.  Return True on success."""
        if self._may_use_leases and (view := self._node.leased_view(group)) is not None:
            self.leased[group] = view.unapplied
            self._add_view(group, *direct_reads.begin_leased(self._replicas[group], view.clock_ms))
            self.views[group].era = direct_reads.current_era(self._replicas[group])
            return True
        if not self._may_skip_round or not group or group in self._failures:
            return False
        if (time := self._node.leader_time(group)) is None:
            return False
        self._add_view(group, direct_reads.index_of(self._replicas[group]), *time, self._node.now_ms())
        self.views[group].era = direct_reads.current_era(self._replicas[group])
        return True

    def has_unsettled_keys(self) -> bool:
        """Return whether a leased view has shown a key that an unapplied entry may have changed."""
        return any(each.may_change(list(self.views[group].records)) for group, each in self.leased.items())

    def latest_clock_ms(self, view: GroupView) -> int | None:
        """Return the latest group time at which an unconfirmed view is valid, or None if it is confirmed."""
        if view.taken_ms is None:
            return None
        return view.clock_ms + int(self._node.now_ms() - view.taken_ms) + SCRIPT_CLOCK_LAG_MS_MAX

    def latest_clocks_ms(self) -> dict[int, int]:
        """Return `latest_clock_ms` for each unconfirmed view of which a key has been read."""
        return {
            group: ms
            for group, view in self.views.items()
            if view.records and (ms := self.latest_clock_ms(view)) is not None
        }

    def _add_view(
        self,
        group: int,
        index: int,
        clock_ms: int,
        offset_ms: int,
        base_ms: int,
        taken_ms: float | None = None,
    ) -> None:
        assert group not in self.views, "an attempt sees each group at one index"
        assert taken_ms is None or self._may_skip_round
        if not self.views:
            self.clock_offset_ms, self._clock_base_ms = offset_ms, base_ms
        shift_ms = self._shift_ms(clock_ms, base_ms) if self.views else 0
        self.views[group] = GroupView(index, clock_ms, shift_ms, taken_ms, seen_ms=self._node.now_ms())
        if self.size:
            self._follow_time(group)
        else:
            self.choose_time()

    def _shift_ms(self, clock_ms: int, base_ms: int) -> int:
        """Return how far the workspace's clock is ahead of a group's.

        The bases tell that exactly, unless just one of the groups has followed an unrecorded step so far.
        The clocks then contradict them, and going by the clocks preserves the remaining times to live.
        """
        by_bases_ms = self._clock_base_ms - base_ms
        by_clocks_ms = next(iter(self.views.values())).clock_ms - clock_ms
        error_ms = abs(by_clocks_ms - by_bases_ms) - (LAG_MS_MAX if by_bases_ms else STEP_MS)
        if error_ms > 0 and error_ms > (self._node.now_ms() - self._created_ms) * (1 + SLEW):
            return by_clocks_ms
        return by_bases_ms

    def validate(self) -> None:
        """Raise ConflictError unless all keys read are unchanged, which proves that they form a snapshot."""
        self.fetch(
            {
                group: Records((), keys)
                for group, view in self.views.items()
                if (keys := self.unlocked(view.records))
            }
        )

    def has_changed(self, watched: WatchedKey) -> bool:
        """Return whether a key has changed or migrated since WATCH.  The key must already have been read."""
        key, group, since = watched
        if self.slot_map[key_slot(key)] != group:
            return True
        if direct_reads.can_read(replica := self._replicas.get(group), self.views[group].index):
            return direct_reads.has_changed(replica, key, since)
        return bool(self._fetch_answer(group, HasChanged, key, since))

    # ---- the source of an overlay ----

    def record(self, slot: int, key: bytes) -> bytes | None:
        group = self.slot_map[slot]
        view = self.views.get(group) or self.view_of(slot)
        if key in view.records:
            record = view.records[key]
        else:
            self.wanted.append(key)
            replica, is_own = self._replicas.get(group), self.locked is None or key in self.locked
            if key in self.withheld:
                raise ConflictError
            if key in view.fetched:
                record = view.fetched[key]
            elif direct_reads.can_read(replica, view.index, (key,), self._has_priority):
                record = direct_reads.record(replica, view.index, slot, key, is_own, self._has_priority)
            else:
                record = self._fetch_record(group, key)
            view.records[key] = record
        self.size += KEY_OVERHEAD_BYTES + len(key) + len(record or b"")
        if self.size > TRANSACTION_BYTES_MAX:
            raise AbortError(self.too_large)
        return shifted(record, view.shift_ms) if view.shift_ms and record else record

    def table_with(self, slot: int, key: bytes) -> Table | None:
        group = self.slot_map[slot]
        replica, index = self._replicas.get(group), self.views[group].index
        if not direct_reads.can_read(replica, index):
            return None
        if direct_reads.index_of(replica) > index:
            # Recheck the key, whose record may have come from another node or from before a wait.
            self._read_members(MemberValues, key, ())
        return direct_reads.table_of(replica)

    def values(self, key: bytes, names: Sequence[bytes]) -> list[bytes | None]:
        return list(self._read_members(MemberValues, key, names))

    def range(
        self, key: bytes, bounds: Bounds, offset: int, limit: int | None, reverse: bool
    ) -> list[Member]:
        found = self._read_members(MemberRange, key, bounds, offset, limit, reverse)
        return list(map(tuple, found))  # MessagePack turns the tuples of a remote reply into lists.

    def count(self, key: bytes, bounds: Bounds) -> int:
        return int(self._read_members(MemberCount, key, bounds))

    # ---- replicas and groups ----

    def _read_members(self, kind: type[Any], key: bytes, *arguments: object) -> Any:
        group = self.slot_map[key_slot(key)]
        replica, view = self._replicas.get(group), self.views[group]
        is_own = self.locked is None or key in self.locked
        if direct_reads.can_read(replica, view.index):
            query = kind(key, view.records[key], True, *arguments)
            try:
                return direct_reads.members(replica, view.index, key, query, is_own, self._has_priority)
            except NotCachedError:
                pass
        return self._fetch_answer(group, kind, key, *arguments)

    def _query(self, kind: type[Any], key: bytes, *arguments: Any) -> Any:
        if kind is HasChanged:
            return kind(key, *arguments)
        record = self.views[self.slot_map[key_slot(key)]].records[key]
        return kind(key, record, self.locked is None or key in self.locked, *arguments)

    def _fetch_view(self, group: int) -> None:
        self.fetch({group: Records((), ())})

    def _fetch_record(self, group: int, key: bytes) -> bytes | None:
        (record,) = self.fetch({group: Records([key], self.unlocked([key]))})[0]
        return self.views[group].fetched.setdefault(key, record)

    def _fetch_answer(self, group: int, kind: type[Any], key: bytes, *arguments: Any) -> Any:
        return self.fetch({group: self._query(kind, key, *arguments)})[0]

    def fetch(self, queries: Mapping[int, Query]) -> list[Any]:
        """Send each group its query as a linearizable read, and return the results in order."""
        for group in queries:
            if not group or group in self._failures:
                raise AbortError(self._failures.get(group, error(SLOT_UNSERVED)))
        answers = self._ask(queries, is_patient=self._waits_for_leaders)
        if len(answers) < len(queries):
            raise SilentGroupError
        return list(starmap(self._result_of, answers.items()))

    def _fetch_available(self, queries: Mapping[int, Query]) -> dict[int, Any]:
        """Like `fetch`, but return the results of just those groups that give one."""
        found = {}
        served = {group: query for group, query in queries.items() if group and group not in self._failures}
        for group, answer in self._ask(served, is_patient=False).items():
            with suppress(AbortError, ConflictError):
                found[group] = self._result_of(group, answer)
        return found

    def _ask(self, queries: Mapping[int, Query], *, is_patient: bool) -> dict[int, Answer]:
        node, views = self._node, self.views
        requests = {
            group: encode_fetch(views[group].index if group in views else NOW, query)
            for group, query in queries.items()
            if is_patient or (group not in self.silent and node.has_leader(group))
        }
        self.fetches += 1
        sent = send_all(node.submit, requests)
        if is_patient:
            return sent.result()
        answers = sent.answers_within(node.overload.late_ms)
        while any(map(node.has_leader, requests.keys() - answers.keys())):
            answers = sent.answers_within(node.overload.late_ms)
        self.silent |= queries.keys() - answers.keys()
        return answers

    def _result_of(self, group: int, fetched: Answer) -> Any:
        if fetched.has_error():
            self._failures[group] = fetched.reply
            raise AbortError(fetched.reply)
        if not fetched.is_bulk:
            self.was_refused = True
            raise ConflictError
        self.fetched_bytes += len(fetched.reply)
        answer, view = decode_answer(fetched.reply), self.views.get(group)
        if view is None:
            self._add_view(group, answer.index, answer.clock_ms, answer.clock_offset_ms, answer.clock_base_ms)
            self.views[group].era = answer.era
        elif (latest_ms := self.latest_clock_ms(view)) is not None and answer.clock_ms > latest_ms:
            raise ConflictError
        return answer.found
