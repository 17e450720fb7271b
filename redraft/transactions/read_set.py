"""What one try on a workspace reads: each group as of one index of its log.

The first access to a group is a linearizable read, which gives that index and the group's time.  Later ones
go to this node's replica, at the cost of a function call; without one, or if it would wait for the disk,
each is a request to the group.  Any of them raises ConflictError if its key has changed since, and AbortError
if the group does not answer.

A try that is expected to write saves that read in each group that this node leads: it takes the applied state
and the leader's clock.  Such a view is *unconfirmed*, as the node may have been deposed.  The rule: nothing
that was read from it is answered until the group has found the keys unchanged since its index, by the entry
that writes or votes, or by a linearizable read (`redraft.transactions.attempt`).  All of these also check the
view's time: the clocks of a machine that was frozen have stood still.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, Final

from msgspec import Struct, field

from redraft.accel.scan import key_slot
from redraft.accel.table import Table
from redraft.accel.words import slots_of_keys
from redraft.base.limits import SCRIPT_CLOCK_LAG_MS_MAX, TRANSACTION_BYTES_MAX
from redraft.base.resp import error
from redraft.commands.errors import SLOT_UNSERVED
from redraft.commands.generic.data_types import data_type_of
from redraft.commands.semantics import RELEASE_0_3
from redraft.node.node_api import NodeApi
from redraft.node.runtime.questions import send_all
from redraft.replica import local_reads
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
from redraft.storage.engine.interface import Bounds
from redraft.storage.engine.overlay import Member
from redraft.storage.engine.store_reader import NotCachedError
from redraft.storage.engine.value_record import shifted
from redraft.storage.keyspace.keyspace import KEY_BYTES
from redraft.transactions.scripting.interpreter import AbortError
from redraft.transactions.transaction import WatchedKey

GAPS_MAX: Final = 4
"""How many ranges without members are remembered; a consumer group writes to two in turn."""


class GroupView(Struct):
    """A group as of one index."""

    index: int
    clock_ms: int
    shift_ms: int
    """Makes a time of the group one of the workspace: 0, unless groups differ in their clock offsets."""
    taken_ms: float | None = None
    """For an unconfirmed view: this node's monotonic time when it was taken."""
    records: dict[bytes, bytes | None] = field(default_factory=dict)


class ReadSet:
    """Implements `redraft.storage.engine.overlay.Source`."""

    def __init__(
        self,
        node: NodeApi,
        slot_map: Sequence[int],
        locked: Collection[bytes] | None,
        failures: dict[int, bytes],
        too_large: bytes,
        *,
        expects_writes: bool = False,
        has_priority: bool = False,
    ) -> None:
        """`locked`: the keys that the attempt has locked, None for all.

        `failures` has the errors of groups that did not answer: other attempts need not wait for them again.
        `too_large` is the error for more than TRANSACTION_BYTES_MAX.  With `has_priority` it may read
        reserved keys from this node's replicas.
        """
        self._node = node
        self._replicas = node.replicas
        """A replica may be dropped or replaced whenever the task waits, so it is looked up each time."""
        self._has_priority = has_priority
        self._failures = failures
        self._may_skip_round = expects_writes and locked is not None and not locked
        self._gaps: deque[tuple[bytes, bytes, bytes | None]] = deque(maxlen=GAPS_MAX)
        self.too_large = too_large
        self.slot_map = slot_map
        self.locked = locked
        self.views: dict[int, GroupView] = {}
        self.local_clocks: dict[int, tuple[int, int]] = {}
        """For the views of groups with a replica on this node: the workspace's time there, and its offset."""
        self.wanted: list[bytes] = []
        """All keys that were asked for, also in vain."""
        self.size = 0
        """The bytes of the keys and records."""
        self.clock_offset_ms = 0
        """Of the workspace's clock, which is that of the first group."""

    def unlocked(self, keys: Iterable[bytes]) -> list[bytes]:
        """Return those of some keys that others may change."""
        locked = self.locked
        return [] if locked is None else [key for key in keys if key not in locked]

    def prefetch(self, keys: Sequence[bytes]) -> None:
        """Ask all groups at once for what would take a round trip for each of these keys."""
        by_group: defaultdict[int, list[bytes]] = defaultdict(list)
        for key, slot in zip(keys, slots_of_keys(keys), strict=True):
            by_group[self.slot_map[slot]].append(key)
        queries: dict[int, Records] = {}
        for group, own in by_group.items():
            view = self.views.get(group)
            missing = []
            if not local_reads.can_read(self._replicas.get(group), 0, own, self._has_priority):
                missing = [key for key in dict.fromkeys(own) if view is None or key not in view.records]
            if missing or (view is None and not self._view_as_leader(group)):
                self.wanted += missing
                queries[group] = Records(missing, self.unlocked(missing))
        for (group, query), records in zip(
            queries.items(), self.fetch(queries) if queries else (), strict=True
        ):
            self.views[group].records.update(zip(query.keys, records, strict=False))

    def view_of(self, slot: int) -> GroupView:
        """Return the view of a slot's group."""
        group = self.slot_map[slot]
        if group not in self.views and not self._view_as_leader(group):
            self.fetch({group: Records((), ())})
        return self.views[group]

    def slot_with_earliest_clock(self, keys: Sequence[bytes]) -> int:
        """Return the slot whose time a command on these keys uses, so that none of them expires early."""

        def time_ms(slot: int) -> int:
            view = self.view_of(slot)
            return view.clock_ms + view.shift_ms

        return min(set(slots_of_keys(keys)), key=time_ms)

    def _view_as_leader(self, group: int) -> bool:
        """Take an unconfirmed view, if the rule allows it."""
        if not self._may_skip_round or not group or group in self._failures:
            return False
        time = self._node.leader_time(group)
        if time is None or self._node.semantics < RELEASE_0_3:
            return False
        self._add_view(group, local_reads.index_of(self._replicas[group]), *time, self._node.now_ms())
        return True

    def latest_clock_ms(self, view: GroupView) -> int | None:
        """Return the time that the group of an unconfirmed view may have reached; None for another view."""
        if view.taken_ms is None:
            return None
        return view.clock_ms + int(self._node.now_ms() - view.taken_ms) + SCRIPT_CLOCK_LAG_MS_MAX

    def _add_view(
        self, group: int, index: int, clock_ms: int, offset_ms: int, taken_ms: float | None = None
    ) -> None:
        if not self.views:
            self.clock_offset_ms = offset_ms
        view = self.views[group] = GroupView(index, clock_ms, self.clock_offset_ms - offset_ms, taken_ms)
        if group in self._replicas:
            self.local_clocks[group] = view.clock_ms + view.shift_ms, self.clock_offset_ms

    def validate(self) -> None:
        """Raise ConflictError unless all that was read is still so; then it was at one instant."""
        self.fetch(
            {
                group: Records((), keys)
                for group, view in self.views.items()
                if (keys := self.unlocked(view.records))
            }
        )

    def has_changed(self, watched: WatchedKey) -> bool:
        """Whether a key that was read has changed since a client's WATCH."""
        key, group, since = watched
        if self.slot_map[key_slot(key)] != group:
            return True
        if local_reads.can_read(replica := self._replicas.get(group), self.views[group].index):
            return local_reads.has_changed(replica, key, since)
        return bool(self.fetch({group: HasChanged(key, since)})[0])

    # ---- the source of an overlay ----

    def record(self, slot: int, key: bytes) -> bytes | None:
        group = self.slot_map[slot]
        view = self.views.get(group) or self.view_of(slot)
        if key in view.records:
            record = view.records[key]
        else:
            self.wanted.append(key)
            replica, is_own = self._replicas.get(group), self.locked is None or key in self.locked
            if local_reads.can_read(replica, view.index, (key,), self._has_priority):
                record = local_reads.record(replica, view.index, slot, key, is_own, self._has_priority)
            else:
                record = self.fetch({group: Records([key], [] if is_own else [key])})[0][0]
            view.records[key] = record
        self.size += KEY_BYTES + len(key) + len(record or b"")
        if self.size > TRANSACTION_BYTES_MAX:
            raise AbortError(self.too_large)
        return shifted(record, view.shift_ms) if view.shift_ms and record else record

    def table_with(self, slot: int, key: bytes) -> Table | None:
        group = self.slot_map[slot]
        replica, index = self._replicas.get(group), self.views[group].index
        if not local_reads.can_read(replica, index):
            return None
        if (
            local_reads.index_of(replica) > index
        ):  # The record may be from another node, or from before a wait.
            self._read_members(MemberValues, key, ())
        return local_reads.table_of(replica)

    def values(self, key: bytes, names: Sequence[bytes]) -> list[bytes | None]:
        group = self.slot_map[key_slot(key)]
        if len(names) == 1 and group not in self._replicas:
            record = self.views[group].records[key]
            if record is not None and data_type_of(record).name == b"stream":
                return [self._stream_member(key, names[0])]
        return list(self._read_members(MemberValues, key, names))

    def _stream_member(self, key: bytes, name: bytes) -> bytes | None:
        """XREADGROUP adds pending entries in ascending order: one request shows that all of them are new."""
        if any(each == key and low <= name and (end is None or name < end) for each, low, end in self._gaps):
            return None
        following, value = next(iter(self.range(key, (name, None), 0, 1, reverse=False)), (None, None))
        if following == name:
            return value
        self._gaps.append((key, name, following))
        return None

    def range(
        self, key: bytes, bounds: Bounds, offset: int, limit: int | None, reverse: bool
    ) -> list[Member]:
        found = self._read_members(MemberRange, key, bounds, offset, limit, reverse)
        return list(map(tuple, found))  # a group answers with lists

    def count(self, key: bytes, bounds: Bounds) -> int:
        return int(self._read_members(MemberCount, key, bounds))

    # ---- replicas and groups ----

    def _read_members(self, kind: type[Any], key: bytes, *arguments: object) -> Any:
        group = self.slot_map[key_slot(key)]
        replica, view = self._replicas.get(group), self.views[group]
        is_own = self.locked is None or key in self.locked
        if local_reads.can_read(replica, view.index):
            query = kind(key, view.records[key], True, *arguments)
            try:
                return local_reads.members(replica, view.index, key, query, is_own, self._has_priority)
            except NotCachedError:
                pass
        return self.fetch({group: kind(key, view.records[key], is_own, *arguments)})[0]

    def fetch(self, queries: Mapping[int, Query]) -> list[Any]:
        """Ask groups, by linearizable reads."""
        views, requests = self.views, {}
        for group, query in queries.items():
            if not group or group in self._failures:
                raise AbortError(self._failures.get(group, error(SLOT_UNSERVED)))
            requests[group] = encode_fetch(views[group].index if group in views else NOW, query)
        found = []
        for group, reply in send_all(self._node.submit, requests).result().items():
            if reply.startswith(b"-"):
                self._failures[group] = reply
                raise AbortError(reply)
            if not reply.startswith(b"$"):
                raise ConflictError
            answer = decode_answer(reply)
            if group not in views:
                self._add_view(group, answer.index, answer.clock_ms, answer.clock_offset_ms)
            elif (
                latest_ms := self.latest_clock_ms(views[group])
            ) is not None and answer.clock_ms > latest_ms:
                raise ConflictError
            found.append(answer.found)
        return found
