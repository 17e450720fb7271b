"""One group's replica on this node: its Raft core, its state, and the request batches for the next entry.

Always true: a leader proposes request batches only after it has applied the first entry of its term, so that
its clock begins after every earlier entry's.  Batches that wait when leadership ends are dropped, never
logged: their origin nodes send them again.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from math import inf
from typing import Final

from msgspec.structs import replace

from redraft.accel.scan import key_slot
from redraft.accel.words import slots_of_keys
from redraft.base.configuration.config import Config
from redraft.base.configuration.entry_settings import EntrySettings
from redraft.base.limits import EXPIRE_KEYS_MAX, EXPIRE_KEYS_ON_DISK
from redraft.commands import semantics
from redraft.raft.core import LEADER, Raft
from redraft.raft.entry import Entry, EntryKind
from redraft.replica.apply import Applier, BatchResult
from redraft.replica.group_clock import STEP_MS, GroupClock
from redraft.replica.request_batch import (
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
from redraft.replica.state.eviction import Sampler, Score
from redraft.replica.state.migration.slot_copy import Progress, SlotCopy
from redraft.replica.state.migration.write_history import WriteHistory, observe
from redraft.replica.state.preload import preload, preload_expiry
from redraft.replica.state.splits import Action, SplitStep, is_over, outgoing_of
from redraft.replica.wait_queue import WaitQueue
from redraft.replica.witness import ENTRY, GROUP_BITS
from redraft.storage.engine.disk_engine import DiskEngine
from redraft.storage.engine.store_reader import NotCachedError
from redraft.storage.keyspace.expiry import is_expired
from redraft.storage.keyspace.group_votes import GroupVotes
from redraft.storage.keyspace.slot_ownership import OutgoingMigration, SlotOwnership
from redraft.storage.keyspace.slot_weights import SlotWeights
from redraft.topology.cluster_map import Group
from redraft.topology.records import MigrationRecord
from redraft.topology.slots import slots_in

SMALL_ENTRY_BYTES: Final = 16 * 1024
"""Below this size, the fixed cost of an entry is more than that of its commands."""
EXPIRY_HORIZONS_MS: Final = tuple(1000 * 4**power for power in range(6, 0, -1))
"""An engine on disk only says whether a key may expire by a given time; it is asked about these."""
_BATCHES: Final = EntryKind.BATCHES


class Replica:
    """`raft` decides, `applier` has the state, `batches` wait for the next entry."""

    __slots__ = (
        "_known_time",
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
        """`semantics` gives the version for new entries (`redraft.commands.semantics`)."""
        self.group = group
        self.raft = raft
        self.applier = applier
        self.clock: GroupClock | None = None
        """The group's clock, while this node leads it and has applied the first entry of its term."""
        self.quorum_checked: tuple[int, int] | None = None
        """(liveness changes, configuration index) as of which a quorum was seen to support this leader."""
        self.quiet_periods = 0
        """How many periods have ended since its last input (`redraft.node.runtime.awake`)."""
        self.wake_ms = 0.0
        """Until then the core has nothing to do by itself, unless it takes an input."""
        self.synced = raft.last_index, raft.log.term(raft.last_index)
        """The index and term of the last entry on this node's disk."""
        self.opened_log = range(raft.log.first_index, raft.last_index + 1)
        """The entries that it had when it was opened or took a snapshot: it never has earlier ones."""
        self.borrows = False
        """Whether a split has made it, and its first state is not on disk yet (`node.control.divisions`)."""
        self.delays_writes = False
        """Whether request batches wait for eviction to make room (`redraft.node.keys.eviction`)."""
        self.lagging_indexes = 0
        """Apply skips its turns while any search index has to catch up (`search.cluster.live_index`)."""
        self.await_unlock: set[int] = set()
        """At the leader, the peers whose commands may have met a lock: they hear at once that it is gone."""
        self.wait_queue: WaitQueue | None = None
        """At the leader, while clients are blocked: it says what each entry reserves for them."""
        self.batches: deque[bytes] = deque()
        self.batches_bytes = 0
        self.proposed: deque[tuple[int, float]] = deque()
        """The index and the time of this leader's uncommitted entries with request batches."""
        self._random_seed = random_seed
        self._semantics = semantics
        self.known_leadership = (0, 0)
        self._known_time: tuple[int, float] | None = None
        """A time of the group, and this node's monotonic time then."""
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
        """Whether request batches can become entries here and now."""
        return self.clock is not None and not self.raft.transferring_to

    @property
    def inflight_entries(self) -> int:
        """Entries proposed and not yet committed."""
        return self.raft.log.last_index - self.raft.commit_index

    @property
    def synced_index(self) -> int:
        """The entry through which this node has the log on its disk, or a snapshot."""
        (index, term), log = self.synced, self.raft.log
        is_current = log.first_index <= index <= self.raft.last_index and log.term(index) == term
        return index if is_current else log.first_index - 1

    @property
    def done_index(self) -> int:
        """The last entry that is synced and applied here, and that a leader's followers all have."""
        matched = [progress.match_index for progress in self.raft.progress.values()]
        return min(self.synced_index, self.applier.applied_index, *matched)

    # ---- what the node may know of the state ----

    @property
    def disk(self) -> DiskEngine | None:
        """The engine, if it keeps the state on disk.  It is replaced with the state."""
        return self.applier.disk

    @property
    def stored_bytes(self) -> int:
        """The size of the keys and values, wherever they are kept."""
        return self.applier.keyspace.stored_bytes

    @property
    def key_count(self) -> int:
        """The number of keys."""
        return self.applier.keyspace.key_count

    @property
    def is_weighed(self) -> bool:
        """Whether the size of each slot is known.  Stores of older releases have to be read for that."""
        return self.applier.keyspace.weights.known

    @property
    def transactions(self) -> GroupVotes:
        """The group's votes and locks in transactions over several groups."""
        return self.applier.keyspace.transactions

    @property
    def has_timed_holds(self) -> bool:
        """Whether keys are claimed or reserved until a time of the group's clock."""
        return bool(self.transactions.claims) or self.applier.keyspace.reserved is not None

    @property
    def ownership(self) -> SlotOwnership | None:
        """The group's slots and migrations; None if no slot has ever moved."""
        return self.applier.keyspace.ownership

    def stores(self, key: bytes) -> bool:
        """Whether the applied state has a key, even an expired one."""
        return self.applier.keyspace.engine.get(key_slot(key), key) is not None

    def keep_history(self, migration: MigrationRecord | None) -> None:
        """Remember the writes to the slots of a migration from now on, or those of none."""
        if migration is None:
            self.applier.keyspace.tracker = None
        else:
            self._history_of(migration)

    def begin_copy(self, migration: MigrationRecord, progress: Progress | None) -> SlotCopy:
        """Begin to read the slots of a migration, or go on where another leader has stopped."""
        return SlotCopy(self.applier.keyspace, self._history_of(migration), progress)

    def _history_of(self, migration: MigrationRecord) -> WriteHistory:
        slots = (slot for low, high in migration.slots for slot in range(low, high + 1))
        return observe(self.applier.keyspace, migration.migration_id, slots, self.applier.applied_index)

    def outgoing(self, migration: int) -> OutgoingMigration | None:
        """Return what the group knows of a migration or split between its first entry and its last."""
        return outgoing_of(self.applier.keyspace, migration)

    def has_ended(self, migration: int) -> bool:
        """Whether the group has applied the last entry of a migration or split."""
        return is_over(self.applier.keyspace, migration)

    # ---- storing the state ----

    @property
    def data_bytes(self) -> int:
        """The size of the keys and values, as they would be in memory."""
        return self.applier.keyspace.data_bytes

    @property
    def weights(self) -> SlotWeights:
        """The size of each slot."""
        return self.applier.keyspace.weights

    @property
    def watch_bytes(self) -> int:
        """The memory that remembers recent writes for WATCH."""
        return self.applier.keyspace.recent_writes.memory_bytes

    @property
    def has_readers(self) -> bool:
        """Whether a long read or a migration depends on this very state."""
        return bool(self.applier.keyspace.readers) or self.applier.keyspace.tracker is not None

    @property
    def is_checkpointing(self) -> bool:
        """Whether a checkpoint has begun and is not finished."""
        return self.disk is not None and self.disk.checkpointing

    def begin_snapshot(self) -> SnapshotBuilder:
        """Open the read view for a snapshot as of now, or as of the newest checkpoint."""
        return SnapshotBuilder(self.applier, *self._position())

    def begin_checkpoint(self, disk: DiskEngine) -> None:
        """Let the replica's engine begin a checkpoint as of the last applied entry."""
        disk.shrinkage.note(self.data_bytes)
        disk.begin_checkpoint(encode_checkpoint(self.applier, *self._position()))

    def finish_checkpoint(self, disk: DiskEngine) -> None:
        """Tell the replica's engine that its checkpoint is durable."""
        disk.finish_checkpoint()

    def _position(self) -> tuple[int, int, bytes]:
        """Return the group, and the term and configuration as of the last applied entry."""
        index = self.applier.applied_index
        return self.group.group_id, self.raft.log.term(index), self.raft.configuration_at(index).encode()

    @property
    def is_stalled(self) -> bool:
        """Whether apply has to wait until a checkpoint has made room."""
        return self.applier.keyspace.engine.write_stalled

    @property
    def records_changes(self) -> bool:
        """Whether the state notes which keys the entries change, for the change feed."""
        return (changes := self.applier.keyspace.changes) is not None and changes.has_listeners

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
        is_small = self.disk is not None and self._semantics() >= semantics.RELEASE_0_3
        return EXPIRE_KEYS_ON_DISK if is_small else EXPIRE_KEYS_MAX

    def is_expired(self, key: bytes, clock_ms: int) -> bool:
        """Whether a key, or one of its fields, has expired but is still stored."""
        return is_expired(self.applier.keyspace, key_slot(key), key, clock_ms)

    def may_expire(self, clock_ms: int) -> bool:
        """Whether a key may have expired by a time."""
        if self.disk is None:
            return self.until_expiry_ms(clock_ms) <= 0
        return self.applier.keyspace.expiring_count > 0 and self.disk.may_expire(clock_ms)

    def until_expiry_ms(self, clock_ms: int) -> float:
        """Return for how long after a time no key expires, at least."""
        keyspace = self.applier.keyspace
        if self.disk is None:
            deadline_ms = keyspace.next_deadline_ms()
            return inf if deadline_ms is None else deadline_ms - clock_ms
        if not keyspace.expiring_count:
            return inf
        return next((each for each in EXPIRY_HORIZONS_MS if not self.disk.may_expire(clock_ms + each)), 0)

    # ---- loading from disk (`redraft.replica.state.preload`) ----

    def preload(self, requests: bytes, seed: int | None, keys_max: int) -> None:
        """Load what requests will read, or raise NotCachedError."""
        preload(self.applier.keyspace, requests, seed, keys_max)

    def preload_expiry(self, clock_ms: int) -> bool:
        """Do the same for the next removal of expired keys.  Return False if it takes another call."""
        return preload_expiry(self.applier.keyspace, clock_ms, self.expired_keys_per_entry)

    def preload_entry(self, entry: Entry) -> bool:
        """Do the same for an entry.  This runs handlers, so it is left out if the node has died there."""
        keyspace, guard = self.applier.keyspace, self.applier.guard
        if entry.index in guard.indexes:
            return True
        guard.witness.words[ENTRY] = entry.index << GROUP_BITS | guard.group
        is_loaded = True
        try:
            if entry.kind == _BATCHES:
                header = decode_header(entry.data)
                batches = decode_batches(entry.data, header.batch_count)
                preload(keyspace, b"".join([batch.commands for batch in batches]), header.seed)
            elif entry.kind == EntryKind.EXPIRE:
                header = decode_header(entry.data)
                is_loaded = preload_expiry(keyspace, header.clock_ms, expired_keys_max(header))
            elif entry.kind == EntryKind.EVICT and self.disk is not None:
                keys = decode_evicted(entry.data)[1]
                self.disk.load_keys(slots_of_keys(keys), keys)
        except NotCachedError:  # Any other error ends the node, and the witness has to keep the entry.
            guard.witness.words[ENTRY] = 0
            raise
        guard.witness.words[ENTRY] = 0
        return is_loaded

    # ---- leading ----

    def wake_ahead(self, requests: list[bytes]) -> None:
        """Wake the blocked clients for which the waiting batches or these requests will bring something."""
        assert self.wait_queue is not None
        self.wait_queue.wake_ahead(self.batches, requests, self.applier.keyspace)

    def leadership_changed(self) -> bool:
        """Whether (term, leader) is another than at the last call; then drop what belonged to the old one."""
        leadership = (self.raft.term, self.raft.leader_id)
        if leadership == self.known_leadership:
            return False
        self.known_leadership = leadership
        self.clock = None
        self._started_index = self.raft.last_index
        self.proposed.clear()
        self.batches.clear()
        self.batches_bytes = 0
        return True

    def start_clock(self, median_wall_ms: float, now_ms: float, steady_wall_ms: float | None = None) -> None:
        """Start the group's clock once a new leader has applied its whole log up to its own first entry.

        `steady_wall_ms` is the time if wall clocks have not stepped
        (`redraft.node.startup.steady_wall_clock`).
        """
        if self.leads and self.clock is None and self.applier.applied_index >= self._started_index:
            applier = self.applier
            offset_ms = applier.clock_offset_ms
            if self._known_time is not None:
                known_ms, since_ms = self._known_time
                steady_wall_ms = known_ms + (now_ms - since_ms) - offset_ms
            if steady_wall_ms is not None and median_wall_ms - steady_wall_ms > STEP_MS:
                median_wall_ms = steady_wall_ms  # wall clocks have stepped forward
            self.clock = GroupClock(applier.clock_ms, median_wall_ms, now_ms, offset_ms)

    def observe_time(self, median_wall_ms: float, now_ms: float) -> None:
        """After apply: remember the group's time if the last entry is of just now.  This node may lead."""
        applier = self.applier
        if abs(applier.clock_ms - applier.clock_offset_ms - median_wall_ms) <= STEP_MS:
            self._known_time = (applier.clock_ms, now_ms)

    def enqueue(self, batch: bytes) -> None:
        """Queue a request batch for the next entry."""
        self.batches.append(batch)
        self.batches_bytes += len(batch)

    def propose(
        self, clock_ms: int, deny_oom: bool, bytes_max: int, settings: EntrySettings, request_memory: int
    ) -> None:
        """Make one entry of the waiting batches, up to `bytes_max` but at least one."""
        batches = self.batches
        taken: list[bytes] = []
        size = 0
        while batches and (not taken or size + len(batches[0]) <= bytes_max):
            batch = batches.popleft()
            taken.append(batch)
            size += len(batch)
        self.batches_bytes -= size
        version = self._semantics()
        queue = self.wait_queue
        reserved = queue.reserve(taken, self.raft.log.last_index + 1) if queue is not None else ()
        if version < semantics.RELEASE_0_2:
            reserved = ()
        payload = encode_payload(
            clock_ms, self._random_seed(), deny_oom, taken, version, settings, reserved, request_memory
        )
        self.raft.propose(_BATCHES, payload)

    def propose_expiry(self, clock_ms: int, version: int = 0) -> None:
        """Propose the entry that removes keys whose deadline is at or before `clock_ms`.

        `version` is a newer semantics version to begin with.
        """
        version = max(version, self._semantics())
        is_small = self.disk is not None and version >= semantics.RELEASE_0_3
        payload = encode_payload(clock_ms, EXPIRE_KEYS_ON_DISK * is_small, False, [], version)
        self.raft.propose(EntryKind.EXPIRE, payload)

    def choose_evictions(self, sampler: Sampler, excess: int, config: Config, score: Score) -> list[bytes]:
        """Return keys of about `excess` bytes that the policy would evict."""
        return sampler.choose(
            self.applier.keyspace, excess, config.maxmemory_policy, config.maxmemory_samples, score
        )

    def propose_eviction(self, clock_ms: int, keys: Sequence[bytes]) -> None:
        """Propose the entry that evicts keys, which were chosen from the applied state."""
        payload = encode_evicted(clock_ms, self.applier.applied_index, keys, self._semantics())
        self.raft.propose(EntryKind.EVICT, payload)

    def propose_split(self, clock_ms: int, step: SplitStep) -> int:
        """Propose a step of a split in place; returns the entry's index."""
        keyspace = self.applier.keyspace
        if step.action is Action.END and keyspace.weights.known:
            slots = slots_in(step.slots)
            step = replace(step, counts=(keyspace.count(slots), *keyspace.weights.of(slots)))
        return self.raft.propose(EntryKind.SPLIT, encode_split(clock_ms, step, self._semantics()))

    def follow_wall_clocks(self, median_wall_ms: float, now_ms: float) -> bool:
        """Propose a new offset of the group's clock if wall clocks have stepped.  Returns whether it did."""
        clock, version = self.clock, self._semantics()
        if clock is None or self.raft.transferring_to or version < semantics.RELEASE_0_2:
            return False
        offset_ms = clock.new_offset(median_wall_ms, now_ms)
        if offset_ms is None:
            return False
        clock_ms = clock.read(median_wall_ms, now_ms)
        self.raft.propose(EntryKind.CLOCK_OFFSET, encode_clock_offset(clock_ms, offset_ms, version))
        return True

    def propose_end_of_sessions(self, clock_ms: int, origins: Sequence[int]) -> None:
        """Propose the entry that ends the sessions of removed nodes."""
        self.raft.propose(EntryKind.END_SESSIONS, encode_ended_sessions(clock_ms, origins, self._semantics()))

    @property
    def is_current(self) -> bool:
        """Whether its state is probably the group's: it leads, or has applied all that it has got."""
        raft = self.raft
        return self.leads or (bool(raft.leader_id) and self.applier.applied_index == raft.log.last_index)

    def applied_entries(self, first: int, end: int, bytes_max: int) -> list[Entry]:
        """Return a slice of the log for replay elsewhere, which must leave out skipped requests too."""
        return list(map(self.applier.guard.as_applied, self.raft.log.slice(first, end, bytes_max)))

    def apply(self, bytes_max: int, may_apply: Callable[[Entry], bool] | None = None) -> list[BatchResult]:
        """Apply one slice of what is committed."""
        keyspace = self.applier.keyspace
        lookups = keyspace.hits, keyspace.misses
        results = self.applier.apply_slice(self.raft.commit_index, bytes_max, may_apply)
        if self.raft.role is not LEADER:  # Reads in entries count only once.
            keyspace.hits, keyspace.misses = lookups
        if self.clock is not None:
            self.clock.advance_to(self.applier.clock_ms)
            self.clock.offset_ms = self.applier.clock_offset_ms
        return results
