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
from collections.abc import Callable, Iterable, Mapping
from enum import Enum
from typing import TYPE_CHECKING, Any, Final

import msgspec

from redraft.base.plurals import counted
from redraft.base.resp import encode_request, error
from redraft.commands.errors import OVER_MEMORY
from redraft.commands.reply import OK
from redraft.commands.semantics import RELEASE_0_3
from redraft.node.requests.prefetcher import Prefetch, Prefetcher
from redraft.node.runtime.measurements import LongOperation
from redraft.replica.request import Request
from redraft.replica.state.migration.imported_keys import (
    Operation,
    encode_operations,
    item_count,
    key_by_key,
    shift_deadlines,
)
from redraft.replica.state.migration.migration_commands import ACCEPTED, LOCKED, MigrationStatus, SourceState
from redraft.replica.state.migration.slot_copier import AHEAD_BYTES
from redraft.replica.state.migration.slot_copy import Progress, SlotCopy, decode_progress
from redraft.replica.state.migration.write_history import observe
from redraft.storage.engine.interface import is_durable
from redraft.topology.slot_migrations import EndMigration, MigrationAccepted
from redraft.topology.slots import format_ranges, slots_in

if TYPE_CHECKING:
    from redraft.node.control.topology_client import TopologyClient
    from redraft.node.runtime.context import NodeContext
    from redraft.node.runtime.pacer import Budget
    from redraft.replica.replica import Replica
    from redraft.storage.engine.store_reader import NotCachedError
    from redraft.topology.records import MigrationRecord

IMPORT_BYTES: Final = 512 * 1024
"""Of one import: it stands in the target's log between the clients' requests."""
IMPORT_KEYS: Final = 2000
"""Keys or members of one import: read and applied in a millisecond or two."""
IMPORT_S: Final = 0.02
"""An import is smaller if the rate allows less for this time."""
IMPORTS_MAX: Final = 4
"""Imports under way."""
KEY_COST_BYTES: Final = 256
"""What a key or member costs of the rate besides its bytes."""
BACKLOG_MAX: Final = 10_000
"""Written keys and members beyond this number are sent whatever the rate: they come at the clients' pace."""
LAST_OPERATIONS: Final = 500
"""So many writes since the copy may be sent while the slots are frozen: some milliseconds."""
LAST_BYTES: Final = 512 * 1024
"""Likewise in bytes, estimated from the keys sent so far."""
CATCH_UP_MS: Final = 1000.0
"""How long writes may keep ahead of the copy before twice as many are sent while the slots are frozen."""
URGENCY_MAX: Final = 16.0
"""While writes keep ahead, the copy gets the rate once more for each CATCH_UP_MS, up to so many times."""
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
        "_accepted", "_attempt", "_began_ms", "_budget", "_client", "_clock_ms", "_clock_offset_ms",
        "_closed", "_context", "_copied_keys", "_copied_ms", "_copy", "_frozen_ms", "_import_number",
        "_next_import_ms", "_outrun_ms", "_phase", "_prefetch", "_prefetcher", "_progress",
        "_ranges", "_released", "_replicas",
        "_retry_ms", "_sent_bytes", "_sent_items", "_slots", "_starts_over", "_submit", "_target_status",
        "_term", "_total_keys", "_unanswered_imports", "_waiting", "_why_again", "record", "replica",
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
        budget: Budget,
        prefetcher: Prefetcher,
    ) -> None:
        self._prefetcher = prefetcher
        self._prefetch: Prefetch | None = None
        """What threads read, or have read, for the next steps."""
        self._budget = budget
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
        self._copy: SlotCopy | None = None
        self._progress: Progress | None = None
        """From where this attempt goes on."""
        self._starts_over = False
        """Whether the next attempt must not keep what the target has."""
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

    @property
    def is_copying(self) -> bool:
        """Whether it relies on the history of its replica."""
        return self._copy is not None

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
        if self._copy is not None:
            self._copy.close()
        self._copy = None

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
            if record.cancelled or self._clock_has_stepped:
                self._starts_over = True
                self._restart("the clock jumped", 0.0)
            elif self._may_freeze(now_ms):
                self._put(record.source, "FREEZE", self._on_frozen, b"%d" % self._attempt)
            self._send_imports()

    @property
    def _clock_has_stepped(self) -> bool:
        """Whether the deadlines sent so far are by another offset of the clock."""
        return self.replica.applier.clock_offset_ms != self._clock_offset_ms

    @property
    def _may_resume(self) -> bool:
        """Whether all nodes know RESUME, and the source's entries record every change of a slot."""
        return min(self._context.semantics, self.replica.applier.semantics) >= RELEASE_0_3

    def _on_status(self, reply: bytes) -> None:
        status = msgspec.msgpack.decode(_bulk(reply), type=MigrationStatus)
        if status.phase == "accepted":
            self._target_status = status
            self._decide(accepted=True)
        elif status.phase == "refused":
            self._decide(accepted=False)
        else:
            self._attempt, self._import_number = status.attempt + 1, 0
            self._phase, self._progress = Phase.CLAIM, None
            if status.phase == "importing" and self._may_resume and not self._starts_over:
                self._put(self.record.target, "RESUME", self._on_resumed, b"%d" % self._attempt)
            else:
                self._import([], self._on_claimed)

    def _on_resumed(self, reply: bytes) -> None:
        self._import_number, self._progress = 1, decode_progress(_bulk(reply))
        self._on_claimed()

    def _on_claimed(self) -> None:
        self._starts_over = False
        args = (self._ranges, b"%d" % self.record.target, b"%d" % self._attempt)
        self._put(self.record.source, "BEGIN", self._on_begun, *args)

    def _on_begun(self, _reply: bytes) -> None:
        applier, record, progress = self.replica.applier, self.record, self._progress
        self._clock_offset_ms = applier.clock_offset_ms
        if progress is not None and progress.clock_offset_ms != applier.clock_offset_ms:
            self._starts_over = True
            self._restart("the clock jumped", 0.0)
            return
        history = observe(applier.keyspace, record.migration_id, self._slots, applier.applied_index)
        self._copy = copy = SlotCopy(applier.keyspace, history, progress)
        self._total_keys, self._copied_keys = applier.keyspace.count(self._slots), copy.keys
        self._phase, self._outrun_ms = Phase.COPY, math.inf
        self._sent_bytes = self._sent_items = 0
        self._began_ms = self._context.now_ms()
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

    def _may_freeze(self, now_ms: float) -> bool:
        """Whether everything was copied once, and the slots may be frozen for what is left."""
        assert self._copy is not None
        if self._phase is Phase.COPY:
            # A list or a stream that grows faster than it is copied would keep the copier from ending.
            if self._copy.has_passed or self._copy.changed > max(self._sent_items, LAST_OPERATIONS):
                self._outrun_ms = min(self._outrun_ms, now_ms)
            if not self._copy.has_passed:
                return False
            self._phase, self._copied_ms = Phase.CATCH_UP, now_ms
        return self._is_little_left(now_ms) and not self._unanswered_imports

    def _is_little_left(self, now_ms: float) -> bool:
        assert self._copy is not None
        left = self._copy.changed
        mean_bytes = self._sent_bytes / max(1, self._sent_items)
        tolerance = 1 << min(int((now_ms - self._copied_ms) / CATCH_UP_MS), 20)
        return left <= LAST_OPERATIONS * tolerance and left * mean_bytes <= LAST_BYTES * tolerance

    def _on_frozen(self, reply: bytes) -> None:
        if reply == LOCKED:
            return  # the next tick tries again
        self._clock_ms = int(reply[1:-2])
        self._phase, self._frozen_ms = Phase.FROZEN, self._context.now_ms()
        self._hand_over()

    def _hand_over(self) -> None:
        """Send what is left, and right after it let the target's log decide: it counts the imports."""
        while self._has_more:
            self._send(IMPORT_BYTES)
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
            log.info("migration %d: rejected, the slots stay in group %d", record.migration_id, record.source)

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

    def _send_imports(self) -> None:
        """Send as many imports as may be under way, and as the rate allows."""
        now_ms = self._context.now_ms()
        for _ in range(IMPORTS_MAX - self._unanswered_imports):
            if self._phase not in (Phase.COPY, Phase.CATCH_UP) or not self._has_more:
                return
            if now_ms < self._next_import_ms or self._clock_has_stepped:
                return
            if self._phase is Phase.CATCH_UP and self._is_little_left(now_ms):
                return  # the freeze waits for those that are under way
            assert self._copy is not None
            speed = 1 + min(max(0.0, now_ms - self._outrun_ms) / CATCH_UP_MS, URGENCY_MAX)
            is_fetching = self._prefetch is not None and self._prefetch.jobs > 0
            if self._budget.available > 0 and not is_fetching:
                size = int(min(IMPORT_BYTES, self._budget.bytes_per_s * speed * IMPORT_S))
                self._budget.spend(int(self._send(size) / speed))
            elif self._copy.changed > BACKLOG_MAX:
                self._send(IMPORT_BYTES, only_changed=True)
            else:
                return

    @property
    def _has_more(self) -> bool:
        return self._copy is not None and (not self._copy.has_passed or self._copy.changed > 0)

    def _send(self, bytes_max: int, *, only_changed: bool = False) -> int:
        """Send the next import; returns what it costs of the rate, in bytes."""
        copy = self._copy
        assert copy is not None
        keys_max = max(1, min(IMPORT_KEYS, bytes_max // KEY_COST_BYTES))
        may_wait = self._prefetch is not None and self._prefetch.has_given_up
        operations = copy.step(keys_max, max(1, bytes_max), only_changed=only_changed, may_wait=may_wait)
        has_advanced, self._copied_keys = bool(operations) and not only_changed, copy.keys
        self._fetch(copy.take_missed(), has_advanced=has_advanced)
        if not operations:
            return 0
        items = sum(map(item_count, operations))
        self._sent_items += items
        if self._may_resume:
            size = self._import(operations, self._send_imports, copy.progress(self._clock_offset_ms))
        else:
            size = self._import(key_by_key(operations), self._send_imports)
        self._context.measurements.migrated_bytes += size
        return size + items * KEY_COST_BYTES

    def _fetch(self, missed: NotCachedError | None, *, has_advanced: bool) -> None:
        """Let threads read what the copy lacks; after many tries without progress it waits for the disk."""
        engine, prefetch = self.replica.applier.keyspace.engine, self._prefetch
        if prefetch is not None and has_advanced:
            prefetch.tries = 0
        if missed is not None and is_durable(engine):
            prefetch = self._prefetch = prefetch or Prefetch(engine.reader)
            if prefetch.bytes > 2 * AHEAD_BYTES:
                self._prefetcher.release(prefetch)
            self._prefetcher.fetch(
                prefetch, missed, lambda: None if self._is_over() else self._send_imports()
            )

    def _import(self, operations: Iterable[Operation], then: Callable[[], None], *progress: bytes) -> int:
        self._import_number += 1
        encoded = encode_operations(
            shift_deadlines(operations, -self.replica.applier.clock_offset_ms)  # to Unix time
        )
        attempt, size = self._attempt, len(encoded)

        def answered(reply: bytes) -> None:
            self._unanswered_imports -= 1
            if self._is_over() or attempt != self._attempt:
                return
            if reply != OK:
                if reply == error(OVER_MEMORY):
                    self._next_import_ms, self._starts_over = self._context.now_ms() + FULL_MS, True
                self._failed("IMPORT", reply)
                return
            self._sent_bytes += size
            then()

        self._unanswered_imports += 1
        numbers = (b"%d" % attempt, b"%d" % self._import_number)
        args = [b"IMPORT", b"%d" % self.record.migration_id, self._ranges, *numbers, encoded, *progress]
        self._submit(MigrationRequest(self.record.target, args, answered))
        return size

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
        copied = self._copied_keys
        seconds = max(0.001, (self._context.now_ms() - self._began_ms) / 1000)
        total = max(self._total_keys, copied)
        return {
            "id": self.record.migration_id,
            "phase": self._phase.value,
            "attempt": self._attempt,
            "keys": copied,
            "keys_to_do": total,
            "changed": self._copy.changed if self._copy is not None else 0,
            "bytes": self._sent_bytes,
            "bytes_per_s": round(self._sent_bytes / seconds),
        }


def _bulk(reply: bytes) -> bytes:
    return reply.partition(b"\r\n")[2][:-2]
