"""Drives one slot migration from the source group's leader, as a client of both groups.

    STATUS   ask the target for the outcome; clean up if there is one, and otherwise start a new attempt
    IMPORT   register the attempt number at the target, which fences all earlier attempts
    RESUME   used instead if the target already has keys; it keeps them and returns the copy's progress
    BEGIN    register the attempt at the source, which lifts the freeze of an earlier attempt
    IMPORT   send all keys, and resend those that change, until little is left and the target has indexed them
    FREEZE   make the source reject reads and writes of the slots
    IMPORT   send the remaining changes
    ACCEPT   let the target's log decide the outcome
    RELEASE  delete the slots at the source, or UNFREEZE them after a refusal; then update the topology

The driver stores nothing.  Every step can be repeated, and the next leader starts with STATUS.  The groups'
logs hold both the outcome (`redraft.replica.state.migration.migration_commands`) and the progress of the copy
(`redraft.replica.state.migration.slot_copy`).

Imports are pipelined, at the rate that the node's pacer allows.  The rate doesn't apply to a large backlog of
client writes, or while the slots are frozen.  The driver cancels the migration as soon as the remaining keys
would not fit on a voter of the target, so that clients keep their writes.

Invariant: the driver stops when its term ends, and ignores later answers.  Its FREEZE could have landed in
the next leader's log, after writes that this node has not applied.
"""

from __future__ import annotations

import logging
import math
from collections import deque
from collections.abc import Mapping
from enum import Enum
from functools import partial
from typing import Any, Final, NoReturn

import msgspec

from redraft.base.plurals import counted
from redraft.base.resp import encode_request, error
from redraft.commands.errors import DISKS_WITHOUT_ROOM, OVER_MEMORY
from redraft.commands.gates import RESUMABLE_MIGRATIONS
from redraft.node.control.index_health import IndexHealth
from redraft.node.control.topology_client import TopologyClient
from redraft.node.hosting.slot_check import check_slots
from redraft.node.peers.heartbeat import Heartbeat
from redraft.node.requests.prefetcher import Prefetch, Prefetcher
from redraft.node.runtime.context import NodeContext
from redraft.node.runtime.disk_room import DiskRoom, room_for_copy, room_of
from redraft.node.runtime.measurements import LongOperation
from redraft.node.runtime.pacer import TokenBucket
from redraft.node.runtime.questions import Answer, Question, Submit, ask, send_all
from redraft.node.runtime.scheduler import Event, Task, defer, sleep, wait, wait_until
from redraft.node.startup.known_members import KnownMembers
from redraft.raft.messages import DISK_FULL, LAGGING
from redraft.replica.group_clock import GAIN, NEAR_MS, STEP_MS
from redraft.replica.replica import Replica
from redraft.replica.state.migration.imported_keys import (
    encode_operations,
    item_count,
    shift_deadlines,
)
from redraft.replica.state.migration.migration_commands import (
    ACCEPTED,
    INCOMPLETE,
    LOCKED,
    MigrationStatus,
    SourceState,
)
from redraft.replica.state.migration.slot_copier import AHEAD_BYTES
from redraft.replica.state.migration.slot_copy import SlotCopy, decode_progress
from redraft.replica.state.stored_reads import INDEX_REQUEST, decode_answer
from redraft.storage.engine.count_check import MISCOUNTED, MiscountError
from redraft.storage.engine.store_reader import NotCachedError
from redraft.storage.snapshot.worker import Submit as SubmitJob
from redraft.topology.records import MigrationRecord, find_group
from redraft.topology.slot_migrations import CancelMigration, EndMigration, MigrationAccepted
from redraft.topology.slots import format_ranges, slots_in

IMPORT_BYTES: Final = 512 * 1024
"""The maximum size of one batch of migrated keys.

Batches are small because client requests queue behind them in the target's log.
"""
IMPORT_KEYS: Final = 2000
"""The maximum number of keys or members in one batch, which takes several milliseconds to apply."""
IMPORT_MS_MIN: Final = 5.0
IMPORT_MS_MAX: Final = 20.0
"""A batch of migrated keys holds what the rate limit allows in half a round trip, within these limits.

Smaller batches delay clients less, but a distant target and a copy that writes outpace need larger ones.
"""
IMPORTS_MAX: Final = 4
"""The maximum number of unacknowledged batches of migrated keys."""
KEY_COST_BYTES: Final = 256
"""The bytes charged to the rate limit for each key or member, in addition to its size."""
BACKLOG_MAX: Final = 10_000
"""The number of changed keys and members above which they are resent regardless of the rate limit.

They arrive at the clients' pace, so a rate-limited copy might never catch up.
"""
FREEZE_OPERATIONS_MAX: Final = 500
"""The number of unsent changes at which the slots may be frozen.  Sending them takes a few milliseconds."""
FREEZE_BYTES_MAX: Final = 512 * 1024
"""The unsent bytes at which the slots may be frozen, estimated from the mean size of the keys sent."""
CLOCK_WAIT_MS: Final = 250.0
CLOCK_WAITS_MAX: Final = 240
"""How often a migration waits CLOCK_WAIT_MS for a clock that is off, which is enough to correct it."""
LAG_WAITS_MAX: Final = CLOCK_WAITS_MAX + round(STEP_MS / GAIN / CLOCK_WAIT_MS)
"""The same for a group that is making up a logged lag."""
CATCH_UP_MS: Final = 1000.0
"""While client writes outpace the copy, the backlog allowed at the freeze doubles at this interval."""
URGENCY_MAX: Final = 16.0
"""The most that is added to the copy's rate limit while client writes outpace it, as a multiple of the limit.

One multiple is added per `CATCH_UP_MS`.
"""
FULL_MS: Final = 10_000.0
"""How long copying pauses after the target ran out of memory, in case its clients free some."""
RECOUNT_MS: Final = 10_000.0
"""The delay before slots whose counts were wrong are read again."""
RETRY_MS: Final = 200.0
"""The delay before a migration starts a new attempt after a failure, such as a timeout."""

log = logging.getLogger("redraft.node")


class Phase(Enum):
    """The stages of a slot migration.  The values are shown to users."""

    ASK = "asking"
    CLAIM = "beginning"
    COPY = "copying"
    CATCH_UP = "catching up"
    FROZEN = "handing over"
    DONE = "ending"


class _AttemptError(Exception):
    """Raised to abandon a migration attempt and start again from the state in the target's log."""


def move_command(subcommand: str, migration: int, *arguments: bytes | int) -> bytes:
    """Encode a `REDRAFT MOVE` command for one step of a migration."""
    words = [b"%d" % each if isinstance(each, int) else each for each in (migration, *arguments)]
    return encode_request([b"REDRAFT", b"MOVE", subcommand.encode(), *words])


class SlotMigration:
    """The task that drives one slot migration during one term of this node's leadership of the source."""

    def __init__(
        self,
        record: MigrationRecord,
        replica: Replica,
        *,
        context: NodeContext,
        replicas: Mapping[int, Replica],
        submit: Submit,
        client: TopologyClient,
        budget: TokenBucket,
        prefetcher: Prefetcher,
        index_health: IndexHealth,
        submit_job: SubmitJob,
        known_members: KnownMembers,
        heartbeat: Heartbeat,
        room: DiskRoom,
    ) -> None:
        self._known_members = known_members
        self._heartbeat = heartbeat
        self._room = room
        self._size = 0
        """The disk space that the migrating keys took when the attempt began."""
        self._weight = 0
        """The bytes of their names and values, or 0 if that is unknown."""
        self._submit_job = submit_job
        self._index_health = index_health
        self._context = context
        self._replicas = replicas
        self._submit = submit
        self._client = client
        self._budget = budget
        self._prefetcher = prefetcher
        self._prefetch: Prefetch | None = None
        self.record = record
        self.replica = replica
        self._term = replica.raft.term
        self._ranges = format_ranges(record.slots).encode()
        self._phase = Phase.ASK
        self.copy: SlotCopy | None = None
        self._unanswered: deque[tuple[Event[Answer], int]] = deque()
        """The pending answer and the size in bytes of each batch of keys in flight."""
        self._starts_over = False
        """Whether the next attempt must discard the keys that the target has already imported."""
        self._why_again = "the source has a new leader"
        self._attempt = self._import_number = self._clock_base_ms = self._began_index = 0
        self._sent_bytes = self._sent_items = self._copied_keys = self._total_keys = 0
        self._began_ms = self._frozen_ms = self._next_import_ms = 0.0
        self._span_ms = IMPORT_MS_MAX
        """Half of the shortest time in which the target has answered an import, within the limits."""
        self._clock_waits = 0
        self.task = self._start()

    def _start(self) -> Task:
        return self._context.scheduler.spawn(self._run, only_while=self.is_current)

    def is_current(self) -> bool:
        """Return whether this node still leads the source group in the term in which it started."""
        replica = self.replica
        return (
            self._replicas.get(self.record.source) is replica
            and replica.can_propose
            and replica.raft.term == self._term
        )

    # ---- the steps ----

    def _run(self) -> None:
        """Carry out the migration, retrying until it leaves the topology and this task is canceled."""
        defer(self._stop_copying)
        while True:
            try:
                self._clean_up(accepted=self._decide())
            except _AttemptError as failure:
                log.info("migration %d: %s", self.record.migration_id, failure)
                self._stop_copying()
                self._phase, self._attempt, self._why_again = Phase.ASK, 0, str(failure)
                sleep(RETRY_MS)

    def _decide(self) -> bool:
        """Drive the migration until the target's log has an outcome, and return whether it was accepted."""
        target = self.record.target
        if not self.record.cancelled:
            status = self._target_status()
            if status.phase in ("accepted", "refused"):
                return status.phase == "accepted"
            self._await_clocks()
            copy = self._begin(status)
            if (clock_ms := self._copy_until_frozen(copy)) is not None:
                return self._hand_over(copy, clock_ms)
        return self._put(target, "REFUSE").reply == ACCEPTED

    def _begin(self, status: MigrationStatus) -> SlotCopy:
        """Register a new migration attempt in both groups, resuming the earlier copy if possible."""
        record, progress = self.record, None
        self._phase, self._attempt, self._import_number = Phase.CLAIM, status.attempt + 1, 1
        # A source with only older entries hasn't recorded the last change to every slot.
        may_resume = self.replica.applier.semantics >= RESUMABLE_MIGRATIONS and not self._starts_over
        if status.phase == "importing" and may_resume:
            progress = decode_progress(self._put(record.target, "RESUME", self._attempt).bulk)
        else:
            self._put(record.target, "IMPORT", self._ranges, self._attempt, 1, encode_operations([]))
        self._starts_over = False
        self._put(record.source, "BEGIN", self._ranges, record.target, self._attempt)
        self._clock_base_ms = (progress or self.replica.applier).clock_base_ms
        self._began_index = self.replica.applier.applied_index
        self._check_clock()
        copy = self.copy = self.replica.begin_copy(record, progress)
        if self.replica.disk is not None:
            copy.require_checks()
        self._total_keys, self._copied_keys = copy.total_keys, copy.keys
        self._size = self._room.bytes_of_slots(self.replica, slots_in(record.slots), copy.total_keys)
        self._weight = self.replica.weights.of(slots_in(record.slots))[1] if self.replica.is_weighed else 0
        self._began_ms, self._sent_bytes, self._sent_items = self._context.now_ms(), 0, 0
        if self._attempt > 1 and (progress is None or copy.repeated_slots):
            subject = f"migration {record.migration_id}"
            if progress is not None:
                subject = f"the copy of {counted(copy.repeated_slots, 'slot')} of {subject}"
            self._context.measurements.started_over(LongOperation.MIGRATION, subject, self._why_again)
        log.info(
            "migration %d: moving slots %s from group %d to group %d, %d keys "
            "(attempt %d, %d already copied)",
            record.migration_id, format_ranges(record.slots), record.source, record.target, self._total_keys,
            self._attempt, copy.keys,
        )  # fmt: skip
        return copy

    def _copy_until_frozen(self, copy: SlotCopy) -> int | None:
        """Copy keys until the slots can be frozen.  Return the source's clock then, or None if canceled."""
        now_ms, outrun_ms = self._context.now_ms, math.inf
        self._phase = Phase.COPY
        sleep()
        while not (copy.has_passed or self.record.cancelled):
            # A list or stream that grows faster than it is copied would keep the first pass from ending.
            if copy.changed > max(self._sent_items, FREEZE_OPERATIONS_MAX):
                outrun_ms = min(outrun_ms, now_ms())
            self._check_store(copy)
            self._send_or_wait(copy, outrun_ms)
        self._phase = Phase.CATCH_UP
        if self._index_health.applies:
            self._await_indexes(copy, outrun_ms)
        self._await_clocks()
        copied_ms = now_ms()
        while not self.record.cancelled:
            if not self._is_little_left(copy, copied_ms):
                self._send_or_wait(copy, min(outrun_ms, copied_ms))
                continue
            sleep()  # Give imports in flight time to finish, and transactions time to unlock their keys.
            self._check_imports()
            self._check_clock()
            if not self._unanswered and self._is_little_left(copy, copied_ms):
                assert copy.has_passed, "slots are frozen only after all their keys were sent"
                reply = self._put(self.record.source, "FREEZE", self._attempt).reply
                if reply != LOCKED:
                    return int(reply[1:-2])
        return None

    def _check_store(self, copy: SlotCopy) -> None:
        """Check the next slots before any of their keys is sent, since a new leader trusts what was sent."""
        if slots := copy.slots_to_check():
            assert self.replica.disk is not None
            try:
                check_slots(self.replica.disk, slots, self._submit_job)
            except OSError as failure:
                raise _AttemptError(f"the store can't be read: {failure.strerror or failure}") from failure
            except MiscountError as failure:
                self._context.miscounts.note(self.record.source, failure)
                self._stop_copying()
                wait_until(lambda: self.record.cancelled, RECOUNT_MS)
                raise _AttemptError(MISCOUNTED) from failure
            copy.note_checked(slots)

    def _await_clocks(self) -> None:
        """Wait until both groups' clocks are in step, since the handover takes a difference off some TTLs."""
        if (outgoing := self.replica.outgoing(self.record.migration_id)) is not None and outgoing.frozen:
            return  # An earlier attempt has frozen the slots, and their clients are waiting.
        while not self.record.cancelled and self._clock_waits < self._clock_waits_max():
            if not self._clock_waits:
                log.info("migration %d waits until its groups' clocks are in step", self.record.migration_id)
            self._clock_waits += 1
            sleep(CLOCK_WAIT_MS)

    def _clock_waits_max(self) -> int:
        """Return how often to wait for the groups' clocks as they are now, which is 0 if they are in step."""
        context = self._context
        if context.role.is_standby:
            return 0
        requests, asked_ms = (
            dict.fromkeys((self.record.source, self.record.target), INDEX_REQUEST),
            context.now_ms(),
        )
        answers = send_all(self._submit, requests).result().values()
        clocks = [decode_answer(each.reply) for each in answers if each.is_bulk]
        times_ms = [each.clock_ms - each.clock_base_ms for each in clocks]
        time, now_ms = context.cluster_time, context.now_ms()
        if any(each.clock_steps_ms != time.steps_ms for each in clocks):
            return LAG_WAITS_MAX  # The lag would be added to the expiry times that move.
        # Each clock was read at some moment of the round, so two may differ by its duration.
        latest_ms = max([now_ms + time.followed_ms, *times_ms])
        least_ms = latest_ms - (now_ms - asked_ms) - NEAR_MS
        is_off = latest_ms > now_ms + time.followed_ms + STEP_MS or any(each < least_ms for each in times_ms)
        return CLOCK_WAITS_MAX if is_off else 0

    def _await_indexes(self, copy: SlotCopy, outrun_ms: float) -> None:
        """Keep sending changes until the target's replicas have indexed the copied documents."""
        if self._unanswered:
            self._unanswered[-1][0].result()
        sleep(
            self._context.config.heartbeat_ms
        )  # The followers must apply the last import before they report.
        is_indexed = self._index_health.begin_wait(self.record.target)
        while not (self.record.cancelled or is_indexed()):
            self._send_or_wait(copy, outrun_ms)

    def _is_little_left(self, copy: SlotCopy, copied_ms: float) -> bool:
        left, mean_bytes = copy.changed, self._sent_bytes / max(1, self._sent_items)
        tolerance = 1 << min(int((self._context.now_ms() - copied_ms) / CATCH_UP_MS), 20)
        return left <= FREEZE_OPERATIONS_MAX * tolerance and left * mean_bytes <= FREEZE_BYTES_MAX * tolerance

    def _hand_over(self, copy: SlotCopy, clock_ms: int) -> bool:
        """Send the last changes and the ACCEPT, and return whether the target accepted the slots.

        ACCEPT need not wait for the imports, because it says how many the target must have applied.
        """
        self._phase, self._frozen_ms = Phase.FROZEN, self._context.now_ms()
        self._check_clock()
        while copy.changed:
            if len(self._unanswered) >= IMPORTS_MAX:  # The end of a longer queue could time out every time.
                self._unanswered[0][0].result()
                self._check_imports()
                self._check_clock()
            self._send(copy, IMPORT_BYTES)
        outbox = self.replica.outbox.copy_for(self.record.target) if self.replica.outbox.version else None
        state = msgspec.msgpack.encode(
            SourceState(clock_ms, copy.collections_made, copy.count_keys(), outbox)
        )
        return (
            self._put(self.record.target, "ACCEPT", self._attempt, self._import_number, state).reply
            == ACCEPTED
        )

    def _clean_up(self, *, accepted: bool) -> None:
        """Apply a migration's outcome to the source group and, concurrently, to the topology."""
        self._stop_copying()
        self._phase, record, number = Phase.DONE, self.record, self.record.migration_id
        if accepted:
            self._client.put(MigrationAccepted(number))
            frozen_ms = self._context.now_ms() - self._frozen_ms if self._frozen_ms else 0.0
            log.info(
                "migration %d: group %d has the slots; frozen for %.0f ms", number, record.target, frozen_ms
            )
            # The target's totals save the source from counting the keys that it deletes.
            status = self._target_status()
            self._put(record.source, "RELEASE", status.keys, status.expiring, status.bytes)
            self._client.insist(MigrationAccepted(number), lambda: self.record.accepted)
        else:
            log.info("migration %d: rejected, the slots stay in group %d", number, record.source)
            self._put(record.source, "UNFREEZE")
        self._client.insist(EndMigration(number))

    def _stop_copying(self) -> None:
        if self.copy is not None:
            self.copy.close()
        self.copy = None
        self._unanswered.clear()

    # ---- imports ----

    def _send_or_wait(self, copy: SlotCopy, outrun_ms: float) -> None:
        """Send one batch of keys if the limits allow it, and otherwise wait.

        `outrun_ms` is when client writes began to outpace the copy, or infinity if they have not.
        """
        self._check_imports()
        self._check_clock()
        if not self._check_room():
            sleep()
            return
        now_ms, budget, cost = self._context.now_ms(), self._budget, 0
        is_urgent = now_ms > outrun_ms
        if len(self._unanswered) < IMPORTS_MAX and now_ms >= self._next_import_ms:
            if budget.available > 0:
                speed = 1 + min(max(0.0, now_ms - outrun_ms) / CATCH_UP_MS, URGENCY_MAX)
                span_ms = IMPORT_MS_MAX * speed if is_urgent else self._span_ms
                cost = self._send(copy, int(min(IMPORT_BYTES, budget.bytes_per_s * span_ms / 1000)))
                budget.spend(int(cost / speed))
            elif copy.changed > BACKLOG_MAX:
                cost = self._send(copy, IMPORT_BYTES, only_changed=True)
        if (missed := copy.take_missed()) is not None:
            self._fetch(missed)
        elif not cost or not is_urgent:  # Batches that are sent in one turn would form one long entry.
            wait(self._unanswered[0][0] if self._unanswered else None, 0)

    def _check_room(self) -> bool:
        """Cancel the migration if the remaining keys don't fit.  Return False if that isn't known yet.

        A voter that can't write at all gets no keys.  The pacer learns of voters that are behind.
        """
        copied = self._copied_keys / max(self._total_keys, 1)
        if self._weight:  # The keys that came first may be the large ones.
            copied = max(copied, self._sent_bytes / self._weight)
        needed = room_for_copy(self._size, int(self._size * max(1 - copied, 0)))
        target = find_group(self._known_members.topology.groups, self.record.target)
        for node in target.voters if target is not None else ():
            if is_peer := node != self._context.node_id:
                self._heartbeat.watch(node)
            flags = self._heartbeat.flags_of(node)
            self._context.pacer.has_lagging_target |= bool(flags & LAGGING)
            if (room := room_of(flags)) < needed and not flags & DISK_FULL:
                if is_peer and not self._heartbeat.has_answered_since(node, self._began_ms):
                    return False
                self._give_up(
                    f"it needs {needed >> 20} MiB on the disk of node {node}, which has room for {room >> 20}"
                )
        return True

    def _give_up(self, why: str) -> NoReturn:
        log.warning("migration %d is canceled: %s", self.record.migration_id, why)
        cancel = CancelMigration(self.record.migration_id)
        self._client.insist(cancel, lambda: self.record.cancelled or self.record.accepted)
        raise _AttemptError("the keys don't fit")

    def _send(self, copy: SlotCopy, bytes_max: int, *, only_changed: bool = False) -> int:
        """Send the next batch of keys, and return the bytes to charge to the rate limit (0 if none)."""
        assert self._attempt, "keys are sent only under a registered attempt"
        assert len(self._unanswered) < IMPORTS_MAX
        assert self.replica.applier.clock_base_ms == self._clock_base_ms, "one base converts all expiry times"
        keys_max = max(1, min(IMPORT_KEYS, bytes_max // KEY_COST_BYTES))
        may_wait = self._prefetch is not None and self._prefetch.has_given_up
        operations = copy.step(keys_max, max(1, bytes_max), only_changed=only_changed, may_wait=may_wait)
        if not operations:
            return 0
        if self._prefetch is not None and not only_changed:
            self._prefetch.tries = 0
        items = sum(map(item_count, operations))
        self._sent_items += items
        self._copied_keys = copy.keys
        self._import_number += 1
        progress = copy.progress(self._clock_base_ms)
        in_steady_time = shift_deadlines(operations, -self.replica.applier.clock_base_ms)
        encoded = encode_operations(in_steady_time)
        command = move_command(
            "IMPORT",
            self.record.migration_id,
            self._ranges,
            self._attempt,
            self._import_number,
            encoded,
            progress,
        )
        answered: Event[Answer] = Event()
        then = partial(self._note_answer, answered, self._context.now_ms())
        self._submit(Question(self.record.target, command, then, write=True))
        self._unanswered.append((answered, len(encoded)))
        self._context.measurements.migrated_bytes += len(encoded)
        return len(encoded) + items * KEY_COST_BYTES

    def _fetch(self, missed: NotCachedError) -> None:
        """Prefetch uncached keys in threads.  After many fruitless tries, the copy blocks on the disk."""
        assert self.replica.disk is not None
        if self._prefetch is None:
            self._prefetch = Prefetch(self._prefetcher, self.replica.disk.reader)
            defer(self._prefetch.release)
        if self._prefetch.bytes > 2 * AHEAD_BYTES:
            self._prefetch.release()
        self._prefetch.fetch(missed)

    def _check_clock(self) -> None:
        """Restart the copy if the source's clock has a new base, which invalidates the expiry times sent.

        A base that has changed back counts too, because FREEZE may have converted the clock by the other one.
        """
        applier = self.replica.applier
        if applier.clock_base_ms != self._clock_base_ms or applier.rebased_index > self._began_index:
            self._starts_over = True
            raise _AttemptError("the clock jumped")

    # ---- answers ----

    def _target_status(self) -> MigrationStatus:
        return msgspec.msgpack.decode(self._put(self.record.target, "STATUS").bulk, type=MigrationStatus)

    def _put(self, group: int, subcommand: str, *arguments: bytes | int) -> Answer:
        """Send a migration command to a group and wait for its answer.  Raises `_AttemptError` on failure."""
        command = move_command(subcommand, self.record.migration_id, *arguments)
        answer = ask(self._submit, group, command, write=subcommand != "STATUS")
        self._check_imports()
        self._check(subcommand, answer)
        return answer

    def _note_answer(self, answered: Event[Answer], sent_ms: float, answer: Answer) -> None:
        if answer.is_done:
            waited_ms = self._context.now_ms() - sent_ms
            self._span_ms = max(min(self._span_ms, waited_ms / 2), IMPORT_MS_MIN)
            self._context.pacer.import_times.add(int(waited_ms * 1000))
        answered.set(answer)

    def _check_imports(self) -> None:
        while self._unanswered and self._unanswered[0][0].is_set:
            answered, size = self._unanswered.popleft()
            self._check("IMPORT", answered.value)
            self._sent_bytes += size

    def _check(self, subcommand: str, answer: Answer) -> None:
        if answer.reply == error(OVER_MEMORY):
            self._next_import_ms, self._starts_over = self._context.now_ms() + FULL_MS, True
        if answer.reply == error(DISKS_WITHOUT_ROOM):
            self._give_up(f"too many disks of group {self.record.target} have no room")
        self._starts_over |= answer.reply == error(INCOMPLETE)
        if not answer.is_done:
            raise _AttemptError(f"{subcommand} failed with {answer.reply.decode(errors='replace').strip()}")

    def status(self) -> dict[str, Any]:
        """Return the migration's phase and progress, ready for JSON."""
        seconds = max(0.001, (self._context.now_ms() - self._began_ms) / 1000)
        return {
            "id": self.record.migration_id,
            "phase": self._phase.value,
            "attempt": self._attempt,
            "keys": self._copied_keys,
            "keys_to_do": max(self._total_keys, self._copied_keys),
            "changed": self.copy.changed if self.copy is not None else 0,
            "bytes": self._sent_bytes,
            "bytes_per_s": round(self._sent_bytes / seconds),
        }
