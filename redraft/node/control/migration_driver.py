"""One migration of slots, driven by whoever leads the source group: a client of both groups' logs.

    STATUS   what does the target's log know?  Accepted or refused: clean up; otherwise begin a new attempt
    IMPORT   a new attempt number at the target: from here on only this attempt can be accepted
    BEGIN    the same attempt at the source, which ends the freeze of an older one
    IMPORT   all keys as they are, then what was written since, until little is left
    FREEZE   the source refuses reads and writes of the slots
    IMPORT   what was written before that
    ACCEPT   the target's log decides
    RELEASE  the source deletes the slots, or UNFREEZE: it serves them again; the topology records both

No progress is stored: every step may be repeated, and the next leader begins with STATUS.  What decides is in
the groups' logs (`redraft.state.migration.migration_commands`).

A copy begins in a hurry, with large imports and no pauses, so that a small one is soon over.  One that takes
longer than HURRY_MS goes on gently: one small import is under way at a time, followed by a pause of two to
four times as long, except where writes keep ahead of the copy.  Nothing is held back while slots are frozen.

Always true: a migration ends here with the term in which it began.  It ignores later answers, for the log
that answers may be the next leader's, with writes before the FREEZE that this node has not applied.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Mapping
from enum import Enum
from typing import TYPE_CHECKING, Any, Final

import msgspec

from redraft.base.limits import TICK_MS
from redraft.base.resp import encode_request, error
from redraft.commands.errors import OVER_MEMORY
from redraft.commands.reply import OK
from redraft.node.runtime.measurements import LongOperation
from redraft.replica.request import Request
from redraft.state.migration.imported_keys import Operation, encode_operations, shift_deadlines
from redraft.state.migration.migration_commands import ACCEPTED, LOCKED, MigrationStatus, SourceState
from redraft.state.migration.slot_copier import SlotCopier
from redraft.state.migration.write_tracker import WriteTracker
from redraft.topology.slot_migrations import EndMigration, MigrationAccepted
from redraft.topology.slots import format_ranges, slots_in

if TYPE_CHECKING:
    from redraft.node.control.topology_client import TopologyClient
    from redraft.node.runtime.context import NodeContext
    from redraft.replica.replica import Replica
    from redraft.topology.records import MigrationRecord

IMPORT_BYTES: Final = 256 * 1024
"""Of one import: it stands in the target's log between the clients' requests."""
IMPORT_KEYS: Final = 250
"""Keys or members of one import: read and applied in about half a millisecond."""
HURRY_MS: Final = 15_000.0
"""For so long a copy is in a hurry."""
HURRY_FACTOR_MAX: Final = 5
"""Then an import is as large as the rate allows for a tick, up to so many times the usual size."""
HURRY_IMPORTS: Final = 3
"""And so many are under way, until everything was copied once."""
KEY_COST_BYTES: Final = 512
"""What a key or member costs of the rate besides its bytes: with 32 MB/s, some 60,000 of them in a second."""
LAST_OPERATIONS: Final = 500
"""So many writes since the copy may be sent while the slots are frozen: some milliseconds."""
LAST_BYTES: Final = 512 * 1024
"""Likewise in bytes, estimated from the keys sent so far."""
CATCH_UP_MS: Final = 1000.0
"""How long writes may keep ahead of the copy before twice as many are sent while the slots are frozen."""
PAUSE_FACTOR: Final = 2.0
"""After an import nothing is sent for so many times as long as it took: a busy target is given less to do."""
BUSY_FACTOR_MAX: Final = 2.0
"""Up to so many times longer, where imports take longer than the fastest one did: the machines are busy."""
EXTRA_IMPORTS_MAX: Final = 16.0
"""So many more imports are under way at most, while writes keep ahead of the copy."""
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


_SENDING: Final = (Phase.COPY, Phase.CATCH_UP, Phase.FROZEN)


class MigrationRequest(Request):
    """A REDRAFT MOVE command of this node's own to a group: a write to its log, or a read of its state."""

    __slots__ = ("_then",)

    def __init__(
        self, group: int, args: list[bytes], then: Callable[[bytes], None], *, write: bool = True
    ) -> None:
        super().__init__(group, encode_request([b"REDRAFT", b"MOVE", *args]), 1, 2, write)
        self._then = then

    def complete(self, replies: list[bytes]) -> None:
        """Pass the reply on."""
        self._then(replies[0])


class SlotMigration:
    """One migration, as long as this node leads its source in one term."""

    __slots__ = (
        "_accepted", "_attempt", "_began_ms", "_client", "_clock_ms", "_clock_offset_ms", "_closed",
        "_context", "_copied_keys", "_copied_ms", "_copier", "_fastest_ms", "_frozen_ms",
        "_import_number", "_next_import_ms", "_outrun_ms", "_phase", "_ranges", "_released", "_replicas",
        "_retry_ms", "_sent_bytes", "_sent_items", "_slots", "_submit", "_target_status", "_term",
        "_total_keys", "_tracker", "_unanswered_imports", "_waiting", "_why_again", "record", "replica",
    )  # fmt: skip

    def __init__(
        self,
        record: MigrationRecord,
        replica: Replica,
        *,
        context: NodeContext,
        replicas: Mapping[int, Replica],
        submit: Callable[[Request], None],
        client: TopologyClient,
    ) -> None:
        self._context = context
        self._replicas = replicas
        self._submit = submit
        self._client = client
        self.record = record
        self.replica = replica
        self._term = replica.raft.term
        self._slots = frozenset(slots_in(record.slots))
        self._ranges = format_ranges(record.slots).encode()
        self._phase = Phase.ASK
        self._closed = self._waiting = False
        self._tracker: WriteTracker | None = None
        self._copier: SlotCopier | None = None
        self._attempt = self._import_number = self._unanswered_imports = self._clock_ms = 0
        self._sent_bytes = self._sent_items = self._copied_keys = self._total_keys = 0
        self._retry_ms = self._next_import_ms = 0.0
        self._clock_offset_ms = 0
        self._accepted = self._released = False
        self._target_status: MigrationStatus | None = None
        self._began_ms = self._copied_ms = context.now_ms()
        self._outrun_ms = math.inf
        """Since when the writes are ahead: the copy has ended, or has sent less than was written."""
        self._frozen_ms = 0.0
        self._fastest_ms = math.inf
        self._why_again = "the source has a new leader"
        """Why there is another attempt, if there was an earlier one."""

    @property
    def is_current(self) -> bool:
        """Whether this node still leads the source, in the same term."""
        replica = self.replica
        return (
            not self._closed
            and self._replicas.get(self.record.source) is replica
            and replica.can_propose
            and replica.raft.term == self._term
        )

    def _is_over(self) -> bool:
        """Whether it must not go on: then never again, for it would not know what it has missed."""
        if not self.is_current:
            self.close()
        return self._closed

    def close(self) -> None:
        """Stop here: another leader goes on."""
        self._closed = True
        self._stop_copying()

    def _stop_copying(self) -> None:
        keyspace = self.replica.applier.keyspace
        if self._tracker is not None and keyspace.tracker is self._tracker:
            keyspace.tracker = None
        self._tracker = self._copier = None

    # ---- the steps ----

    def tick(self, now_ms: float) -> None:
        """Take the next step unless an answer is awaited."""
        if self._is_over() or self._waiting or now_ms < self._retry_ms:
            return
        record, phase = self.record, self._phase
        if phase is Phase.ASK:
            if record.cancelled:
                self._put(record.target, "REFUSE", self._on_decision)
            else:
                self._put(record.target, "STATUS", self._on_status, write=False)
        elif phase is Phase.DONE:
            self._clean_up()
        elif phase is Phase.COPY or phase is Phase.CATCH_UP:
            clock_has_stepped = self.replica.applier.clock_offset_ms != self._clock_offset_ms
            if record.cancelled or clock_has_stepped:  # the deadlines sent so far are by the old offset
                self._restart("the clock has stepped", 0.0)
            elif self._may_freeze(now_ms):
                self._put(record.source, "FREEZE", self._on_frozen, b"%d" % self._attempt)

    def _on_status(self, reply: bytes) -> None:
        status = msgspec.msgpack.decode(_bulk(reply), type=MigrationStatus)
        if status.phase == "accepted":
            self._target_status = status
            self._decide(accepted=True)
        elif status.phase == "refused":
            self._decide(accepted=False)
        else:
            self._attempt, self._import_number = status.attempt + 1, 0
            self._phase = Phase.CLAIM
            self._import([], self._on_claimed)

    def _on_claimed(self) -> None:
        args = (self._ranges, b"%d" % self.record.target, b"%d" % self._attempt)
        self._put(self.record.source, "BEGIN", self._on_begun, *args)

    def _on_begun(self, _reply: bytes) -> None:
        keyspace, record = self.replica.applier.keyspace, self.record
        self._tracker = keyspace.tracker = WriteTracker(keyspace)
        self._copier = SlotCopier(keyspace, self._tracker, self._slots)
        self._total_keys = keyspace.count(self._slots)
        self._clock_offset_ms = self.replica.applier.clock_offset_ms
        self._phase, self._outrun_ms = Phase.COPY, math.inf
        self._sent_bytes = self._sent_items = self._copied_keys = 0
        self._began_ms = self._context.now_ms()
        if self._attempt > 1:
            subject = f"migration {record.migration_id}"
            self._context.measurements.started_over(LongOperation.MIGRATION, subject, self._why_again)
        log.info(
            "migration %d: slots %s go from group %d to group %d, %d keys (attempt %d)",
            record.migration_id, format_ranges(record.slots), record.source, record.target, self._total_keys,
            self._attempt,
        )  # fmt: skip

    def _may_freeze(self, now_ms: float) -> bool:
        """Whether so little is left to send that the slots may be frozen for it."""
        assert self._tracker is not None
        assert self._copier is not None
        if self._phase is Phase.COPY:
            # A list or a stream that grows faster than it is copied would keep the copier from ending.
            if self._copier.finished or self._tracker.remaining > max(self._sent_items, LAST_OPERATIONS):
                self._outrun_ms = min(self._outrun_ms, now_ms)
            if not self._copier.finished:
                return False
            self._phase, self._copied_ms = Phase.CATCH_UP, now_ms
        left = self._tracker.remaining
        mean_bytes = self._sent_bytes / max(1, self._sent_items)
        tolerance = 1 << min(int((now_ms - self._copied_ms) / CATCH_UP_MS), 20)
        return (
            left <= LAST_OPERATIONS * tolerance
            and left * mean_bytes <= LAST_BYTES * tolerance
            and not self._unanswered_imports
        )

    def _on_frozen(self, reply: bytes) -> None:
        if reply == LOCKED:
            return  # the next tick tries again
        self._clock_ms = int(reply[1:-2])
        self._phase, self._frozen_ms = Phase.FROZEN, self._context.now_ms()
        self._hand_over()

    def _hand_over(self) -> None:
        """Send what is left, and right after it let the target's log decide: it counts the imports."""
        while self._has_more:
            self.send()
        collections_made = self.replica.applier.keyspace.collections_made
        state = msgspec.msgpack.encode(SourceState(self._clock_ms, collections_made))
        args = (b"%d" % self._attempt, b"%d" % self._import_number, state)
        self._put(self.record.target, "ACCEPT", self._on_decision, *args)

    def _on_decision(self, reply: bytes) -> None:
        self._decide(accepted=reply == ACCEPTED)

    def _decide(self, *, accepted: bool) -> None:
        """The target's log has decided, now or before this node led."""
        self._stop_copying()
        self._phase, self._accepted, record = Phase.DONE, accepted, self.record
        if accepted:
            self._client.put(MigrationAccepted(record.migration_id))
            frozen_ms = self._context.now_ms() - self._frozen_ms if self._frozen_ms else 0.0
            log.info(
                "migration %d: group %d has the slots; frozen for %.0f ms",
                record.migration_id,
                record.target,
                frozen_ms,
            )
        else:
            log.info("migration %d: refused, the slots stay in group %d", record.migration_id, record.source)

    def _clean_up(self) -> None:
        """Tell the topology and the source, in whatever order they take it in; then the migration is over."""
        record = self.record
        if self._accepted and not record.accepted:
            self._client.put(MigrationAccepted(record.migration_id))
        if self._released:
            if record.accepted or not self._accepted:
                self._client.put(EndMigration(record.migration_id))
        elif not self._accepted:
            self._put(record.source, "UNFREEZE", self._on_released)
        elif self._target_status is None:
            self._put(record.target, "STATUS", self._on_final_status, write=False)
        else:
            status = self._target_status
            counts = (b"%d" % status.keys, b"%d" % status.expiring, b"%d" % status.bytes)
            self._put(record.source, "RELEASE", self._on_released, *counts)

    def _on_final_status(self, reply: bytes) -> None:
        """What has arrived at the target is what the source deletes: it need not count."""
        self._target_status = msgspec.msgpack.decode(_bulk(reply), type=MigrationStatus)

    def _on_released(self, _reply: bytes) -> None:
        self._released = True

    # ---- imports ----

    @property
    def can_send(self) -> bool:
        """Whether there is something to send, and not enough under way."""
        if self._phase not in _SENDING or not self._has_more:
            return False
        assert self._copier is not None
        usual = HURRY_IMPORTS if self._hurry > 1 and not self._copier.finished else 1
        has_room = self._unanswered_imports + 1 <= usual + self.urgency
        return has_room and self._context.now_ms() >= self._next_import_ms

    @property
    def _hurry(self) -> int:
        """How many times the usual size an import has; 1: the copy is in no hurry."""
        if self._context.now_ms() - self._began_ms >= HURRY_MS:
            return 1
        tick_bytes = (self._context.config.snapshot_bytes_per_s or 32 << 20) * TICK_MS / 1000
        return max(1, min(int(tick_bytes / (IMPORT_KEYS * KEY_COST_BYTES)), HURRY_FACTOR_MAX))

    @property
    def urgency(self) -> float:
        """How many times CATCH_UP_MS has passed since the writes got ahead: so much more is sent."""
        if self._phase not in (Phase.COPY, Phase.CATCH_UP):
            return 0.0
        return min(max(0.0, self._context.now_ms() - self._outrun_ms) / CATCH_UP_MS, EXTRA_IMPORTS_MAX)

    @property
    def _has_more(self) -> bool:
        if self._copier is None or self._tracker is None:
            return False
        return not self._copier.finished or self._tracker.remaining > 0

    def send(self) -> int:
        """Send the next import; returns what it costs of the rate, in bytes."""
        assert self._tracker is not None
        assert self._copier is not None
        hurry = self._hurry
        keys_max, bytes_max = hurry * IMPORT_KEYS, hurry * IMPORT_BYTES
        if self._copier.finished:
            operations = self._tracker.take(keys_max, bytes_max)
        else:
            operations = self._copier.step(keys_max, bytes_max)
            self._copied_keys += sum(operation[0] == "k" for operation in operations)
        if not operations:  # it may have taken as long as others
            return keys_max * KEY_COST_BYTES
        items = sum(map(_item_count, operations))
        self._sent_items += items
        return self._import(operations, _nothing) + items * KEY_COST_BYTES

    def _import(self, operations: list[Operation], then: Callable[[], None]) -> int:
        self._import_number += 1
        encoded = encode_operations(
            shift_deadlines(operations, -self.replica.applier.clock_offset_ms)  # to Unix time
        )
        attempt, sent_ms = self._attempt, self._context.now_ms()

        def answered(reply: bytes) -> None:
            self._unanswered_imports -= 1
            if self._is_over() or attempt != self._attempt:
                return
            now_ms = self._context.now_ms()
            if reply != OK:
                if reply == error(OVER_MEMORY):
                    self._next_import_ms = now_ms + FULL_MS
                self._failed("IMPORT", reply)
                return
            self._sent_bytes += len(encoded)
            if operations and self._hurry == 1:
                self._pause(now_ms, now_ms - sent_ms)
            then()

        self._unanswered_imports += 1
        record = self.record
        args = [
            b"IMPORT", b"%d" % record.migration_id, self._ranges, b"%d" % attempt, b"%d" %
            self._import_number,
            encoded,
        ]  # fmt: skip
        self._submit(MigrationRequest(record.target, args, answered))
        return len(encoded)

    def _pause(self, now_ms: float, took_ms: float) -> None:
        self._fastest_ms = min(max(0.1, took_ms), self._fastest_ms)
        busy = min(took_ms / self._fastest_ms, BUSY_FACTOR_MAX)
        self._next_import_ms = now_ms + PAUSE_FACTOR * busy * took_ms / (1 + self.urgency)

    # ---- other commands ----

    def _put(
        self, group: int, subcommand: str, then: Callable[[bytes], None], *args: bytes, write: bool = True
    ) -> None:
        """Put one command at a time to a group; after an error the migration starts again with STATUS."""
        self._waiting = True

        def answered(reply: bytes) -> None:
            self._waiting = False
            if self._is_over():
                return
            if reply.startswith((b"-", b"!")):
                self._failed(subcommand, reply)
            else:
                then(reply)

        args = (subcommand.encode(), b"%d" % self.record.migration_id, *args)
        self._submit(MigrationRequest(group, [*args], answered, write=write))

    def _failed(self, subcommand: str, reply: bytes) -> None:
        why = reply.decode(errors="replace").strip()
        log.info("migration %d: %s: %s", self.record.migration_id, subcommand, why)
        self._restart(f"{subcommand} failed with {why}")

    def _restart(self, why: str, wait_ms: float = RETRY_MS) -> None:
        """Something is not as expected: begin with what the target's log says."""
        self._why_again = why
        self._stop_copying()
        self._phase = Phase.ASK
        self._attempt = 0
        self._retry_ms = self._context.now_ms() + wait_ms

    def status(self) -> dict[str, Any]:
        """Return how far it is, in JSON's types."""
        tracker, copied = self._tracker, self._copied_keys
        seconds = max(0.001, (self._context.now_ms() - self._began_ms) / 1000)
        total = max(self._total_keys, copied)
        return {
            "id": self.record.migration_id,
            "phase": self._phase.value,
            "attempt": self._attempt,
            "keys": copied,
            "keys_to_do": total,
            "changed": tracker.remaining if tracker is not None else 0,
            "bytes": self._sent_bytes,
            "bytes_per_s": round(self._sent_bytes / seconds),
            "remaining_s": round(seconds * (total - copied) / copied, 1) if copied else None,
        }


def _bulk(reply: bytes) -> bytes:
    return reply.partition(b"\r\n")[2][:-2]


def _item_count(operation: Operation) -> int:
    """Each member in a list of members counts."""
    return len(operation[3]) if operation[0] in {"m", "r"} else 1


def _nothing() -> None:
    """Nothing waits for this."""
