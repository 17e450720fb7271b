"""One migration of slots, driven by whoever leads the source group: a client of both groups' logs.

    STATUS   what does the target's log know?  Accepted or refused: clean up; otherwise begin a new attempt
    IMPORT   a new attempt number at the target: from here on only this attempt can be accepted
    RESUME   the same in place of that if the target has keys already; it keeps them, and says how far they go
    BEGIN    the same attempt at the source, which ends the freeze of an older one
    IMPORT   all keys as they are, and what was written since, until little is left
    FREEZE   the source refuses reads and writes of the slots
    IMPORT   what was written before that
    ACCEPT   the target's log decides
    RELEASE  the source deletes the slots, or UNFREEZE: it serves them again; the topology records both

The driver stores nothing: every step may be repeated, and the next leader begins with STATUS.  What decides
is in the groups' logs (`redraft.replica.state.migration.migration_commands`), and so is how far the copy is
(`redraft.replica.state.migration.slot_copy`).

Several imports are under way, and each answer lets the next one go, as far as the node's pacer allows.
Writes that get ahead of the copy are sent beyond that.  Nothing is held back while slots are frozen.

Always true: a migration ends here with the term in which it began.  It ignores later answers, for the log
that answers may be the next leader's, with writes before the FREEZE that this node has not applied.
"""

from __future__ import annotations

import logging
import math
from collections import deque
from collections.abc import Mapping
from enum import Enum
from typing import Any, Final

import msgspec

from redraft.base.plurals import counted
from redraft.base.resp import encode_request, error
from redraft.commands.errors import OVER_MEMORY
from redraft.commands.semantics import RELEASE_0_3
from redraft.node.control.topology_client import TopologyClient
from redraft.node.requests.prefetcher import Prefetch, Prefetcher
from redraft.node.runtime.context import NodeContext
from redraft.node.runtime.measurements import LongOperation
from redraft.node.runtime.pacer import Budget
from redraft.node.runtime.questions import Answer, Submit, ask, send
from redraft.node.runtime.scheduler import Event, Task, defer, sleep, wait
from redraft.replica.replica import Replica
from redraft.replica.state.migration.imported_keys import (
    encode_operations,
    item_count,
    key_by_key,
    shift_deadlines,
)
from redraft.replica.state.migration.migration_commands import ACCEPTED, LOCKED, MigrationStatus, SourceState
from redraft.replica.state.migration.slot_copier import AHEAD_BYTES
from redraft.replica.state.migration.slot_copy import SlotCopy, decode_progress
from redraft.storage.engine.store_reader import NotCachedError
from redraft.topology.records import MigrationRecord
from redraft.topology.slot_migrations import EndMigration, MigrationAccepted
from redraft.topology.slots import format_ranges

IMPORT_BYTES: Final = 512 * 1024
"""An import is small, because it stands in the target's log between the clients' requests."""
IMPORT_KEYS: Final = 2000
"""The keys or members of one import are read and applied in a millisecond or two."""
IMPORT_S: Final = 0.02
"""An import is smaller if the rate allows less for this time."""
IMPORTS_MAX: Final = 4
"""How many imports may be unanswered."""
KEY_COST_BYTES: Final = 256
"""What a key or member costs of the rate besides its bytes."""
BACKLOG_MAX: Final = 10_000
"""Written keys and members beyond this number are sent whatever the rate: they come at the clients' pace."""
LAST_OPERATIONS: Final = 500
"""How many writes may be left to send while the slots are frozen, which takes a few milliseconds."""
LAST_BYTES: Final = 512 * 1024
"""The same limit in bytes, estimated from the keys sent so far."""
CATCH_UP_MS: Final = 1000.0
"""How long writes may keep ahead of the copy before twice as many are sent while the slots are frozen."""
URGENCY_MAX: Final = 16.0
"""While writes keep ahead, the copy gets the rate once more for each CATCH_UP_MS, up to this factor."""
FULL_MS: Final = 10_000.0
"""How long nothing is copied to a target that had no memory for it; its clients may make room meanwhile."""
RETRY_MS: Final = 200.0
"""How long after a failure (no leader, no answer) a migration starts again with STATUS."""

log = logging.getLogger("redraft.node")


class Phase(Enum):
    """How far a migration is; the values are shown to users."""

    ASK = "asking"
    CLAIM = "beginning"
    COPY = "copying"
    CATCH_UP = "catching up"
    FROZEN = "handing over"
    DONE = "ending"


class _AttemptError(Exception):
    """Something is not as expected, so the migration begins again with what the target's log says."""


def move_command(subcommand: str, migration: int, *arguments: bytes | int) -> bytes:
    """Return a step of a migration as a request."""
    words = [b"%d" % each if isinstance(each, int) else each for each in (migration, *arguments)]
    return encode_request([b"REDRAFT", b"MOVE", subcommand.encode(), *words])


class SlotMigration:
    """One migration, as long as this node leads its source in one term."""

    def __init__(
        self,
        record: MigrationRecord,
        replica: Replica,
        *,
        context: NodeContext,
        replicas: Mapping[int, Replica],
        submit: Submit,
        client: TopologyClient,
        budget: Budget,
        prefetcher: Prefetcher,
    ) -> None:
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
        """The imports under way, with their sizes."""
        self._starts_over = False
        """Whether the next attempt must not keep what the target has."""
        self._why_again = "the source has a new leader"
        self._attempt = self._import_number = self._clock_offset_ms = 0
        self._sent_bytes = self._sent_items = self._copied_keys = self._total_keys = 0
        self._began_ms = self._frozen_ms = self._next_import_ms = 0.0
        self.task = self._start()

    def _start(self) -> Task:
        return self._context.scheduler.spawn(self._run, only_while=self.is_current)

    def is_current(self) -> bool:
        """Whether this node still leads the source, in the same term."""
        replica = self.replica
        return (
            self._replicas.get(self.record.source) is replica
            and replica.can_propose
            and replica.raft.term == self._term
        )

    # ---- the steps ----

    def _run(self) -> None:
        """Carry out the migration.  The task is cancelled when the topology no longer has it."""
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
        """Return whether the target's log has accepted the slots, now or before this node led."""
        target = self.record.target
        if not self.record.cancelled:
            status = self._target_status()
            if status.phase in ("accepted", "refused"):
                return status.phase == "accepted"
            copy = self._begin(status)
            if (clock_ms := self._copy_until_frozen(copy)) is not None:
                return self._hand_over(copy, clock_ms)
        return self._put(target, "REFUSE").reply == ACCEPTED

    def _begin(self, status: MigrationStatus) -> SlotCopy:
        """Begin a new attempt in both groups."""
        record, progress = self.record, None
        self._phase, self._attempt, self._import_number = Phase.CLAIM, status.attempt + 1, 1
        if status.phase == "importing" and self._may_resume and not self._starts_over:
            progress = decode_progress(self._put(record.target, "RESUME", self._attempt).bulk)
        else:
            self._put(record.target, "IMPORT", self._ranges, self._attempt, 1, encode_operations([]))
        self._starts_over = False
        self._put(record.source, "BEGIN", self._ranges, record.target, self._attempt)
        self._clock_offset_ms = (progress or self.replica.applier).clock_offset_ms
        self._check_clock()
        copy = self.copy = self.replica.begin_copy(record, progress)
        self._total_keys, self._copied_keys = copy.total_keys, copy.keys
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
        """Return the source's clock at the freeze, or None if the migration is cancelled before."""
        now_ms, outrun_ms = self._context.now_ms, math.inf
        self._phase = Phase.COPY
        sleep()
        while not (copy.has_passed or self.record.cancelled):
            # A list or a stream that grows faster than it is copied would keep the copier from ending.
            if copy.changed > max(self._sent_items, LAST_OPERATIONS):
                outrun_ms = min(outrun_ms, now_ms())
            self._send_or_wait(copy, outrun_ms)
        self._phase, copied_ms = Phase.CATCH_UP, now_ms()
        while not self.record.cancelled:
            if not self._is_little_left(copy, copied_ms):
                self._send_or_wait(copy, min(outrun_ms, copied_ms))
                continue
            sleep()  # The imports under way are answered first, and transactions unlock their keys.
            self._check_imports()
            self._check_clock()
            if not self._unanswered and self._is_little_left(copy, copied_ms):
                reply = self._put(self.record.source, "FREEZE", self._attempt).reply
                if reply != LOCKED:
                    return int(reply[1:-2])
        return None

    def _is_little_left(self, copy: SlotCopy, copied_ms: float) -> bool:
        left, mean_bytes = copy.changed, self._sent_bytes / max(1, self._sent_items)
        tolerance = 1 << min(int((self._context.now_ms() - copied_ms) / CATCH_UP_MS), 20)
        return left <= LAST_OPERATIONS * tolerance and left * mean_bytes <= LAST_BYTES * tolerance

    def _hand_over(self, copy: SlotCopy, clock_ms: int) -> bool:
        """Send what is left, and right after it let the target's log decide: it counts the imports."""
        self._phase, self._frozen_ms = Phase.FROZEN, self._context.now_ms()
        while copy.changed:
            self._send(copy, IMPORT_BYTES)
        state = msgspec.msgpack.encode(SourceState(clock_ms, copy.collections_made))
        return (
            self._put(self.record.target, "ACCEPT", self._attempt, self._import_number, state).reply
            == ACCEPTED
        )

    def _clean_up(self, *, accepted: bool) -> None:
        """Tell the source and the topology what was decided.  The source does not wait for the topology."""
        self._stop_copying()
        self._phase, record, number = Phase.DONE, self.record, self.record.migration_id
        if accepted:
            self._client.put(MigrationAccepted(number))
            frozen_ms = self._context.now_ms() - self._frozen_ms if self._frozen_ms else 0.0
            log.info(
                "migration %d: group %d has the slots; frozen for %.0f ms", number, record.target, frozen_ms
            )
            status = self._target_status()  # The source deletes what has arrived, and need not count it.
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

    @property
    def _may_resume(self) -> bool:
        """Whether all nodes know RESUME, and the source's entries record every change of a slot."""
        return min(self._context.semantics, self.replica.applier.semantics) >= RELEASE_0_3

    def _send_or_wait(self, copy: SlotCopy, outrun_ms: float) -> None:
        """Send an import if that is allowed.  The writes have been ahead of the copy since `outrun_ms`."""
        self._check_imports()
        self._check_clock()
        now_ms, budget, cost = self._context.now_ms(), self._budget, 0
        if len(self._unanswered) < IMPORTS_MAX and now_ms >= self._next_import_ms:
            if budget.available > 0:
                speed = 1 + min(max(0.0, now_ms - outrun_ms) / CATCH_UP_MS, URGENCY_MAX)
                cost = self._send(copy, int(min(IMPORT_BYTES, budget.bytes_per_s * speed * IMPORT_S)))
                budget.spend(int(cost / speed))
            elif copy.changed > BACKLOG_MAX:
                cost = self._send(copy, IMPORT_BYTES, only_changed=True)
        if (missed := copy.take_missed()) is not None:
            self._fetch(missed)
        elif not cost:
            wait(self._unanswered[0][0] if self._unanswered else None, 0)

    def _send(self, copy: SlotCopy, bytes_max: int, *, only_changed: bool = False) -> int:
        """Send the next import, and return what it costs of the rate, in bytes."""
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
        progress = [copy.progress(self._clock_offset_ms)] if self._may_resume else []
        in_unix_time = shift_deadlines(
            operations if progress else key_by_key(operations), -self.replica.applier.clock_offset_ms
        )
        encoded = encode_operations(in_unix_time)
        command = move_command(
            "IMPORT",
            self.record.migration_id,
            self._ranges,
            self._attempt,
            self._import_number,
            encoded,
            *progress,
        )
        self._unanswered.append((send(self._submit, self.record.target, command, write=True), len(encoded)))
        self._context.measurements.migrated_bytes += len(encoded)
        return len(encoded) + items * KEY_COST_BYTES

    def _fetch(self, missed: NotCachedError) -> None:
        """Let threads read what the copy lacks; after many tries without progress it waits for the disk."""
        assert self.replica.disk is not None
        if self._prefetch is None:
            self._prefetch = Prefetch(self._prefetcher, self.replica.disk.reader)
            defer(self._prefetch.release)
        if self._prefetch.bytes > 2 * AHEAD_BYTES:
            self._prefetch.release()
        self._prefetch.fetch(missed)

    def _check_clock(self) -> None:
        """Start over if the expiry times sent so far were converted with another offset of the clock."""
        if self.replica.applier.clock_offset_ms != self._clock_offset_ms:
            self._starts_over = True
            raise _AttemptError("the clock jumped")

    # ---- answers ----

    def _target_status(self) -> MigrationStatus:
        return msgspec.msgpack.decode(self._put(self.record.target, "STATUS").bulk, type=MigrationStatus)

    def _put(self, group: int, subcommand: str, *arguments: bytes | int) -> Answer:
        """Send a step to a group and wait for its answer."""
        command = move_command(subcommand, self.record.migration_id, *arguments)
        answer = ask(self._submit, group, command, write=subcommand != "STATUS")
        self._check_imports()
        self._check(subcommand, answer)
        return answer

    def _check_imports(self) -> None:
        while self._unanswered and self._unanswered[0][0].is_set:
            answered, size = self._unanswered.popleft()
            self._check("IMPORT", answered.value)
            self._sent_bytes += size

    def _check(self, subcommand: str, answer: Answer) -> None:
        if answer.reply == error(OVER_MEMORY):
            self._next_import_ms, self._starts_over = self._context.now_ms() + FULL_MS, True
        if not answer.is_done:
            raise _AttemptError(f"{subcommand} failed with {answer.reply.decode(errors='replace').strip()}")

    def status(self) -> dict[str, Any]:
        """Return how far it is, in JSON's types."""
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
