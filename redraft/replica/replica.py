"""A group's replica on this node: its Raft core, its state machine and the batches waiting to be proposed.

A leader proposes request batches only after it has applied the first entry of its term, so that its clock
starts no earlier than that of any previous entry.  Batches that are still waiting when leadership ends are
dropped without being logged, and their origin nodes resend them.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from itertools import chain
from math import inf
from typing import Final

from msgspec.structs import replace

from redraft.accel.scan import key_slot
from redraft.accel.words import slots_of_keys
from redraft.base.apply_format import EXPIRE_KEYS_MAX, REQUEST_MEMORY_BYTES_MIN
from redraft.base.configuration.config import Config
from redraft.base.configuration.entry_settings import EntrySettings
from redraft.base.denial import Denial
from redraft.base.limits import EXPIRE_KEYS_ON_DISK, MIB
from redraft.commands.gates import (
    ENDED_CHANGE_STREAMS,
    RESERVED_ENTRIES,
)
from redraft.raft.core import LEADER, Raft
from redraft.raft.entry import Entry, EntryKind
from redraft.replica.apply import Applier, BatchResult, Select
from redraft.replica.crash_marker import ENTRY, GROUP_BITS
from redraft.replica.group_clock import GroupClock
from redraft.replica.request_batch import (
    PAYLOAD_BATCHES_MAX,
    decode_batches,
    decode_evicted,
    decode_header,
    encode_clock_offset,
    encode_ended_sessions,
    encode_evicted,
    encode_payload,
    encode_split,
    expired_keys_max,
)
from redraft.replica.snapshot_conversion import SnapshotBuilder, encode_checkpoint
from redraft.replica.state.change_streams import kept_streams
from redraft.replica.state.eviction import Sampler, Score
from redraft.replica.state.migration.slot_copy import Progress, SlotCopy
from redraft.replica.state.migration.write_history import WriteHistory, observe
from redraft.replica.state.preload import preload, preload_expiry
from redraft.replica.state.splits import Action, SplitStep, is_over, outgoing_of
from redraft.replica.wait_queue import WaitQueue
from redraft.storage.engine.disk_engine import DiskEngine
from redraft.storage.engine.store_reader import NotCachedError
from redraft.storage.keyspace.budget import UNLIMITED
from redraft.storage.keyspace.expiry import is_expired
from redraft.storage.keyspace.group_votes import GroupVotes
from redraft.storage.keyspace.outbox import Outbox
from redraft.storage.keyspace.slot_ownership import OutgoingMigration, SlotOwnership
from redraft.storage.keyspace.slot_weights import SlotWeights
from redraft.topology.cluster_map import Group
from redraft.topology.records import MigrationRecord
from redraft.topology.slots import slots_in

ENTRY_COPIES: Final = 3
"""The copies of an entry that count against its budget, which is half of a node's free memory."""
SMALL_ENTRY_BYTES: Final = 16 * 1024
"""The size below which a log entry's fixed overhead exceeds the cost of its commands."""
EXPIRY_HORIZONS_MS: Final = tuple(1000 * 4**power for power in range(6, 0, -1))
"""The time spans, longest first, with which a disk engine is probed for its next key expiry.

A disk engine can only tell whether any key may expire by a given time.
"""
ALL_ENTRIES: Final = 1 << 62
"""An index that no log reaches."""
_BATCHES: Final = EntryKind.BATCHES


class Replica:
    """The interface through which a node drives one group's Raft core and state machine."""

    __slots__ = (
        "_random_seed",
        "_semantics",
        "_started_index",
        "applier",
        "await_unlock",
        "batches",
        "batches_bytes",
        "borrows",
        "clock",
        "delays_writes",
        "group",
        "known_leadership",
        "lagging_indexes",
        "last_answer",
        "opened_log",
        "proposed",
        "quiet_periods",
        "quorum_checked",
        "raft",
        "synced",
        "wait_queue",
        "wake_ms",
    )  # fmt: skip

    def __init__(
        self,
        group: Group,
        raft: Raft,
        applier: Applier,
        random_seed: Callable[[], int],
        semantics: Callable[[], int],
    ) -> None:
        """Create a replica.  `semantics` returns the semantics version to stamp on new entries."""
        self.group = group
        self.raft = raft
        self.applier = applier
        self.clock: GroupClock | None = None
        """The group's clock, while this node leads it and has applied the first entry of its term."""
        self.quorum_checked: tuple[int, int] | None = None
        """The (liveness change count, configuration index) at this leader's last successful quorum check."""
        self.quiet_periods = 0
        """The number of periods since the replica's last input (`redraft.node.runtime.awake`)."""
        self.wake_ms = 0.0
        """The time until which the Raft core needs no tick, unless it receives an input first."""
        self.synced = raft.last_index, raft.log.term(raft.last_index)
        """The index and term of the last entry on this node's disk."""
        self.opened_log = range(raft.log.first_index, raft.last_index + 1)
        """The range of log indexes that the replica held when it was opened or last installed a snapshot.

        The log never contains entries before this range.
        """
        self.last_answer: object = None
        """The last Raft message that has waited for the log."""
        self.borrows = False
        """Whether the replica was created by a split, and its initial state is not yet on disk.

        See `redraft.node.control.divisions`.
        """
        self.delays_writes: set[str] = set()
        """What request batches wait for: "eviction" or "expiry", while it falls behind the writers."""
        self.lagging_indexes = 0
        """The number of search indexes that must catch up before the replica applies more entries.

        See `redraft.search.cluster.live_index`.
        """
        self.await_unlock: set[int] = set()
        """The peers whose commands may have hit a lock, and which the leader notifies as soon as it ends."""
        self.wait_queue: WaitQueue | None = None
        """The leader's queue of blocked clients, which decides the keys that entries reserve, or None."""
        self.batches: deque[bytes] = deque()
        self.batches_bytes = 0
        self.proposed: deque[tuple[int, float]] = deque()
        """The (index, proposal time) of each uncommitted entry of request batches from this leader."""
        self._random_seed = random_seed
        self._semantics = semantics
        self.known_leadership = (0, 0)
        self._started_index = 0

    @property
    def leads(self) -> bool:
        """Whether this node is the group's leader (its term may not have committed anything yet)."""
        return self.raft.role is LEADER

    @property
    def is_voter(self) -> bool:
        """Whether this node votes in the group; a learner may be far behind."""
        return self.raft.configuration.is_voter(self.raft.node_id)

    @property
    def can_propose(self) -> bool:
        """Whether this node leads the group, has started its clock, and is not transferring leadership."""
        return self.clock is not None and not self.raft.transferring_to

    @property
    def synced_index(self) -> int:
        """The index of the last entry that is durable on this node, in the log or in a snapshot."""
        (index, term), log = self.synced, self.raft.log
        is_current = log.first_index <= index <= self.raft.last_index and log.term(index) == term
        return index if is_current else log.first_index - 1

    @property
    def done_index(self) -> int:
        """The last index that is synced and applied here and, on a leader, replicated to all followers."""
        matched = [progress.match_index for progress in self.raft.progress.values()]
        return min(self.synced_index, self.applier.applied_index, *matched)

    # ---- what the node may know of the state ----

    @property
    def disk(self) -> DiskEngine | None:
        """The disk engine, or None for an in-memory state.  Replacing the state also replaces the engine."""
        return self.applier.disk

    @property
    def stored_bytes(self) -> int:
        """The total size of the replica's keys and values, whether in memory or on disk."""
        return self.applier.keyspace.stored_bytes

    @property
    def key_count(self) -> int:
        return self.applier.keyspace.key_count

    @property
    def is_weighed(self) -> bool:
        """Whether the size of each slot is known.  A store from an older release must be scanned first."""
        return self.applier.keyspace.weights.known

    @property
    def transactions(self) -> GroupVotes:
        """The group's votes and locks in transactions over several groups."""
        return self.applier.keyspace.transactions

    @property
    def has_timed_holds(self) -> bool:
        """Whether there are lock queue entries or key reservations, which expire by the group's clock."""
        return bool(self.transactions.claims) or self.applier.keyspace.reserved is not None

    @property
    def ownership(self) -> SlotOwnership | None:
        """The group's slots and migrations; None if no slot has ever moved."""
        return self.applier.keyspace.ownership

    def stores(self, key: bytes) -> bool:
        """Return whether the applied state contains a key, even if the key has expired."""
        return self.applier.keyspace.engine.get(key_slot(key), key) is not None

    def keep_history(self, migration: MigrationRecord | None) -> None:
        """Start recording the writes to a migration's slots, or stop recording if `migration` is None."""
        if migration is None:
            self.applier.keyspace.tracker = None
        else:
            self._history_of(migration)

    def begin_copy(self, migration: MigrationRecord, progress: Progress | None) -> SlotCopy:
        """Start copying a migration's slots, or resume from the `progress` that a previous leader made."""
        return SlotCopy(self.applier.keyspace, self._history_of(migration), progress)

    def _history_of(self, migration: MigrationRecord) -> WriteHistory:
        slots = (slot for low, high in migration.slots for slot in range(low, high + 1))
        return observe(self.applier.keyspace, migration.migration_id, slots, self.applier.applied_index)

    def outgoing(self, migration: int) -> OutgoingMigration | None:
        """Return the state of an outgoing migration or split, or None if it is not in progress."""
        return outgoing_of(self.applier.keyspace, migration)

    def has_ended(self, migration: int) -> bool:
        """Return whether the group has applied the final entry of a migration or split."""
        return is_over(self.applier.keyspace, migration)

    # ---- storing the state ----

    @property
    def data_bytes(self) -> int:
        """The size that the replica's keys and values would have in memory."""
        return self.applier.keyspace.data_bytes

    @property
    def weights(self) -> SlotWeights:
        """The data size and the number of expiring keys in each slot."""
        return self.applier.keyspace.weights

    @property
    def watch_bytes(self) -> int:
        """The bytes of memory used to track recent writes for WATCH."""
        return self.applier.keyspace.recent_writes.memory_bytes

    @property
    def has_readers(self) -> bool:
        """Whether a long read or a migration is using the current keyspace object."""
        return bool(self.applier.keyspace.readers) or self.applier.keyspace.tracker is not None

    @property
    def is_checkpointing(self) -> bool:
        return self.disk is not None and self.disk.checkpointing

    def keeps_large_replies(self, bytes_max: int) -> bool:
        """Return whether a snapshot would have to copy large replies, which are normally dropped soon."""
        voted_bytes = sum(len(vote.reply) for vote in self.transactions.votes.values())
        return voted_bytes + self.applier.sessions.reply_bytes > bytes_max

    def begin_snapshot(self) -> SnapshotBuilder:
        """Start a snapshot of the applied state, or of the newest checkpoint if the state is on disk."""
        return SnapshotBuilder(self.applier, *self._position())

    def begin_checkpoint(self, disk: DiskEngine) -> None:
        """Start a checkpoint of the disk engine as of the last applied entry."""
        disk.shrinkage.note(self.data_bytes)
        disk.begin_checkpoint(encode_checkpoint(self.applier, *self._position()))

    def finish_checkpoint(self, disk: DiskEngine) -> None:
        """Tell the replica's engine that its checkpoint is durable."""
        disk.finish_checkpoint()

    def _position(self) -> tuple[int, int, bytes]:
        """Return the group id, and the term and encoded configuration as of the last applied entry."""
        index = self.applier.applied_index
        return self.group.group_id, self.raft.log.term(index), self.raft.configuration_at(index).encode()

    @property
    def is_stalled(self) -> bool:
        """Whether the engine has stalled writes, so that no entry can be applied until a checkpoint ends."""
        return self.applier.keyspace.engine.write_stalled

    @property
    def records_changes(self) -> bool:
        """Whether the replica records changed keys for the change feed."""
        return (changes := self.applier.keyspace.changes) is not None and changes.has_listeners

    @property
    def reports_changes(self) -> bool:
        """Whether this node leads the group, and has caught up enough to report to the change feed."""
        has_caught_up = self.clock is not None or self.applier.applied_index == self.raft.commit_index
        return self.leads and self.raft.committed_in_term and has_caught_up

    @property
    def withholds_changes(self) -> bool:
        """Whether the replica records changes that it doesn't report, so that a reply could overtake them."""
        return self.records_changes and not self.reports_changes

    @property
    def outbox(self) -> Outbox:
        return self.applier.keyspace.outbox

    def lazy_free(self) -> bool:
        """Free some of the memory that the state no longer uses; return whether there is more."""
        return self.applier.keyspace.lazy_free()

    # ---- expiry ----

    @property
    def expiring_count(self) -> int:
        """The number of keys that have an expiry time."""
        return self.applier.keyspace.expiring_count

    @property
    def expired_count(self) -> int:
        """The number of expired keys and fields that were removed."""
        return self.applier.keyspace.expired_keys + self.applier.keyspace.expired_fields

    @property
    def expired_keys_per_entry(self) -> int:
        """The number of expired keys that one entry should remove."""
        return EXPIRE_KEYS_ON_DISK if self.disk is not None else EXPIRE_KEYS_MAX

    def is_expired(self, key: bytes, clock_ms: int) -> bool:
        """Return whether a key, or one of its fields, has expired but is still stored."""
        return is_expired(self.applier.keyspace, key_slot(key), key, clock_ms)

    def may_expire(self, clock_ms: int) -> bool:
        """Return whether any of the replica's keys may have expired by `clock_ms`."""
        if self.disk is None:
            return self.until_expiry_ms(clock_ms) <= 0
        return self.applier.keyspace.expiring_count > 0 and self.disk.may_expire(clock_ms)

    def until_expiry_ms(self, clock_ms: int) -> float:
        """Return a lower bound on the time from `clock_ms` until the next key expires."""
        keyspace = self.applier.keyspace
        if self.disk is None:
            deadline_ms = keyspace.next_deadline_ms()
            return inf if deadline_ms is None else deadline_ms - clock_ms
        if not keyspace.expiring_count:
            return inf
        return next((each for each in EXPIRY_HORIZONS_MS if not self.disk.may_expire(clock_ms + each)), 0)

    # ---- loading from disk (`redraft.replica.state.preload`) ----

    def preload(self, requests: bytes, seed: int | None, keys_max: int) -> None:
        """Load the data that `requests` will read into the cache, or raise NotCachedError."""
        preload(self.applier.keyspace, requests, seed, keys_max)

    def preload_expiry(self, clock_ms: int, entries: int = 1) -> bool:
        """Load the keys that the next expiry entries will remove.  Return False if another call is needed.

        Loading them before they are applied only pays if reads wait for the disk, so one key is tried first.
        """
        assert self.disk is not None
        keyspace, limit = self.applier.keyspace, entries * self.expired_keys_per_entry
        return (
            self.disk.expiry_queue.advance(clock_ms, limit)
            and (self.disk.reader.is_cold or preload_expiry(keyspace, clock_ms, 1))
            and (not self.disk.reader.is_cold or preload_expiry(keyspace, clock_ms, limit))
        )

    def preload_entries(self, entries: Sequence[Entry]) -> int:
        """Load the data that several entries of request batches will read, or one entry of any kind.

        Returns for how many of them all is loaded.  That is only the first if the needs of the others may
        depend on what it does, and 0 if another call is needed.

        Raises NotCachedError if the disk must be read first.  Preloading runs command handlers, so it is
        skipped for an entry that has crashed this node.
        """
        keyspace, guard, entry = self.applier.keyspace, self.applier.guard, entries[0]
        if entry.index in guard.indexes:
            return 1
        guard.marker.words[ENTRY] = entry.index << GROUP_BITS | guard.group
        count = 1
        try:
            if entry.kind == _BATCHES:
                batches = (decode_batches(each.data) for each in entries)
                requests = b"".join([batch.commands for batch in chain.from_iterable(batches)])
                if preload(keyspace, requests, decode_header(entry.data).seed):
                    count = len(entries)
            elif entry.kind == EntryKind.EXPIRE:
                header = decode_header(entry.data)
                count = int(preload_expiry(keyspace, header.clock_ms, expired_keys_max(header)))
            elif entry.kind == EntryKind.EVICT and self.disk is not None:
                keys = decode_evicted(entry.data)[1]
                self.disk.load_keys(slots_of_keys(keys), keys)
        # Any other error crashes the node, and the crash record must then name this entry.
        except NotCachedError:
            guard.marker.words[ENTRY] = 0
            raise
        guard.marker.words[ENTRY] = 0
        return count

    # ---- leading ----

    def wake_ahead(self, requests: list[bytes]) -> None:
        """Wake the blocked clients that queued batches or `requests` will supply, before those commit."""
        assert self.wait_queue is not None
        self.wait_queue.wake_ahead(self.batches, requests, self.applier.keyspace)

    def leadership_changed(self) -> None:
        """Reset the leader's state, because the term or the leader differs from `known_leadership`."""
        self.known_leadership = (self.raft.term, self.raft.leader_id)
        self.clock = None
        self._started_index = self.raft.last_index
        self.proposed.clear()
        self.batches.clear()
        self.batches_bytes = 0

    @property
    def needs_clock(self) -> bool:
        """Whether this node is a new leader that has applied the first entry of its term."""
        return self.clock is None and self.leads and self.applier.applied_index >= self._started_index

    def start_clock(self, steady_ms: float, now_ms: float) -> None:
        """Start the group's clock at the steady time, or at the last entry's time if that is later."""
        applier = self.applier
        steps_ms = applier.keyspace.clock_steps_ms
        self.clock = GroupClock(applier.clock_ms, steady_ms, now_ms, applier.clock_base_ms, steps_ms)

    def delay_writes(self, cause: str, *, delays: bool) -> None:
        """Add a cause to `delays_writes`, or remove it."""
        (self.delays_writes.add if delays else self.delays_writes.discard)(cause)

    def enqueue(self, batch: bytes) -> None:
        """Queue a request batch for the next entry."""
        self.batches.append(batch)
        self.batches_bytes += len(batch)

    def take_batches(self) -> Sequence[bytes]:
        """Remove and return the queued request batches."""
        batches, self.batches, self.batches_bytes = self.batches, deque(), 0
        return batches

    def propose(
        self,
        clock_ms: int,
        deny_oom: Denial,
        bytes_max: int,
        settings: EntrySettings,
        request_memory: int,
        room: int,
    ) -> None:
        """Propose one entry with the queued batches that fit into `bytes_max`, and at least one batch."""
        batches = self.batches
        taken: list[bytes] = []
        size = 0
        while (
            batches
            and (not taken or size + len(batches[0]) <= bytes_max)
            and len(taken) < PAYLOAD_BATCHES_MAX
        ):
            batch = batches.popleft()
            taken.append(batch)
            size += len(batch)
        self.batches_bytes -= size
        assert batches or not self.batches_bytes
        assert clock_ms >= self.applier.clock_ms, "no replica could apply an entry that sets the clock back"
        version = self._semantics()
        queue, index = self.wait_queue, self.raft.log.last_index + 1
        applier = self.applier if version >= RESERVED_ENTRIES else None
        reserved = queue.reserve(taken, index, applier) if queue is not None else ()
        # The copies of a large entry take memory that its requests then can't use.
        request_memory = max(request_memory - ENTRY_COPIES * (size - size % MIB), REQUEST_MEMORY_BYTES_MIN)
        seed, on_disk = self._random_seed(), self.applier.keyspace.engine.on_disk
        if self.applier.taken_room and 0 < room < UNLIMITED:
            room = max(room - sum(self.applier.unshown_room(clock_ms).values()), 1)
        payload = encode_payload(
            clock_ms, seed, deny_oom, taken, version, settings, reserved, request_memory, on_disk, room
        )
        self.raft.propose(_BATCHES, payload)

    def propose_expiry(self, clock_ms: int, version: int = 0) -> None:
        """Propose an entry that removes keys that have expired by `clock_ms`.

        Pass `version` to switch the group to a newer semantics version with this entry.
        """
        assert clock_ms >= self.applier.clock_ms
        version = max(version, self._semantics())
        payload = encode_payload(clock_ms, EXPIRE_KEYS_ON_DISK * (self.disk is not None), False, [], version)
        self.raft.propose(EntryKind.EXPIRE, payload)

    @property
    def spared(self) -> dict[bytes, bytes]:
        """The keys that eviction neither counts nor frees, with their records."""
        applier = self.applier
        return kept_streams(applier.keyspace) if applier.semantics >= ENDED_CHANGE_STREAMS else {}

    def choose_evictions(self, sampler: Sampler, excess: int, config: Config, score: Score) -> list[bytes]:
        """Return the keys that the eviction policy would remove to free about `excess` bytes."""
        policy, samples = config.maxmemory_policy, config.maxmemory_samples
        return sampler.choose(self.applier.keyspace, excess, policy, samples, score, spared=self.spared)

    def propose_eviction(self, clock_ms: int, keys: Sequence[bytes]) -> None:
        """Propose the entry that evicts keys, which were chosen from the applied state."""
        payload = encode_evicted(clock_ms, self.applier.applied_index, keys, self._semantics())
        self.raft.propose(EntryKind.EVICT, payload)

    def propose_split(self, clock_ms: int, step: SplitStep) -> int:
        """Propose one step of splitting the group, and return the entry's index."""
        keyspace = self.applier.keyspace
        if step.action is Action.END and keyspace.weights.known:
            slots = slots_in(step.slots)
            step = replace(step, counts=(keyspace.count(slots), *keyspace.weights.of(slots)))
        return self.raft.propose(EntryKind.SPLIT, encode_split(clock_ms, step, self._semantics()))

    def propose_clock_offset(self, clock_ms: int, base_ms: int, steps_ms: int) -> None:
        """Propose the entry that changes the two parts of the offset of the group's clock."""
        assert self.clock is not None
        self.clock.base_ms, self.clock.steps_ms = base_ms, steps_ms
        payload = encode_clock_offset(clock_ms, base_ms + steps_ms, self._semantics(), steps_ms)
        self.raft.propose(EntryKind.CLOCK_OFFSET, payload)

    def propose_end_of_sessions(self, clock_ms: int, origins: Sequence[int]) -> None:
        """Propose the entry that ends the sessions of removed nodes."""
        self.raft.propose(EntryKind.END_SESSIONS, encode_ended_sessions(clock_ms, origins, self._semantics()))

    @property
    def is_current(self) -> bool:
        """Whether the replica is probably up to date: it leads, or has a leader and has applied its log."""
        raft = self.raft
        return self.leads or (bool(raft.leader_id) and self.applier.applied_index == raft.log.last_index)

    @property
    def changed_index(self) -> int:
        """An index after which the applied entries have only told the time."""
        return self.applier.keyspace.changed_index

    def applied_entries(self, first: int, end: int, bytes_max: int) -> list[Entry]:
        """Return log entries for replay elsewhere, amended to omit the requests that an operator skipped."""
        return list(map(self.applier.guard.as_applied, self.raft.log.slice(first, end, bytes_max)))

    def apply(
        self, bytes_max: int, last_index: int = ALL_ENTRIES, select: Select = iter
    ) -> list[BatchResult]:
        """Apply about `bytes_max` bytes of committed entries up to `last_index`, and return their replies."""
        if last_index <= self.applier.applied_index:
            return []
        keyspace = self.applier.keyspace
        lookups = keyspace.hits, keyspace.misses
        results = self.applier.apply_slice(min(self.raft.commit_index, last_index), bytes_max, select)
        assert self.applier.applied_index <= self.raft.commit_index, "only committed entries are applied"
        # Only the leader counts the keyspace hits and misses of logged commands, so that they count once.
        if self.raft.role is not LEADER:
            keyspace.hits, keyspace.misses = lookups
        if self.clock is not None:
            self.clock.advance_to(self.applier.clock_ms)
        return results
