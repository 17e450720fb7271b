"""The context in which a group's commands run.

A command may depend on its arguments and its context only: the keyspace, the entry's clock and random seed,
and the reply protocol.  So every replica computes the same result.  Each replica has one context, which is
reset for each batch.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Final, Protocol

from redraft.accel.scan import key_slot
from redraft.accel.words import slots_of_keys
from redraft.base.apply_format import REPEATED_BYTES_MAX, REQUEST_STEPS_MAX, Local
from redraft.base.denial import Denial
from redraft.base.limits import LARGE_REPLY_BYTES
from redraft.base.long_reply import LongReply, Reply, pieces_of, whole
from redraft.base.resp import CommandError
from redraft.commands import semantics
from redraft.commands.arguments import INT64_MAX
from redraft.commands.errors import REPLY_TOO_LARGE
from redraft.commands.gates import (
    COPIED_RESTS,
    MEMBER_VISIT_LIMIT,
    REQUEST_BUDGET,
    SHORTEST_DOUBLES,
    SLICED_REMOVALS,
    WRITE_REPLY_LIMITS,
)
from redraft.commands.reply import double
from redraft.commands.splitmix import SplitMix64
from redraft.storage.keyspace.budget import UNLIMITED, OlderBudget, RequestBudget, UnslicedBudget
from redraft.storage.keyspace.keyspace import Keyspace

REPLY_BYTES_UNLIMITED: Final[Local] = 1 << 62

AFTER_ENTRY: Final[Local] = 1 << 31
"""The place in a read's position (`redraft.commands.transaction.Position`), since it sees a whole entry."""


class Usage(Protocol):
    """A node's LRU and LFU statistics (`redraft.node.requests.key_usage`), which are not replicated."""

    def idle_seconds(self, key: bytes) -> int | None:
        """Return the time since the key was last used, or None under an LFU eviction policy."""

    def frequency(self, key: bytes) -> int | None:
        """Return the key's logarithmic access counter, or None unless the eviction policy is LFU."""


Restored = Callable[[bytes, int | None, int | None], None]
"""A callback that gives the node's statistics a restored key, with its IDLETIME and its FREQ."""


class Context:
    """The keyspace, clock and random numbers that the commands of one replica use.

    `proto` (the RESP version) and `slot` are set for each command, and the other attributes for each batch.
    `slot` is the slot that all the request's keys share, -1 if there are no keys, or -2 if their slots
    differ.  `bugs` collects unexpected exceptions from handlers, for the caller to log and clear.
    """

    __slots__ = (
        "_entry_random",
        "_read_random",
        "allows_long_reads",
        "bugs",
        "clock_offset_ms",
        "deny_oom",
        "has_priority",
        "in_script",
        "is_admitted",
        "is_decided",
        "keyspace",
        "long_replies",
        "now_ms",
        "on_restored",
        "positions",
        "prefetch",
        "proto",
        "reply_bytes_left",
        "requested_slots",
        "room_bytes",
        "seed",
        "semantics",
        "slot",
        "usage",
        "write",
    )

    def __init__(self, keyspace: Keyspace) -> None:
        self.keyspace = keyspace
        self.proto = 2
        self.slot = -1
        self.requested_slots: Sequence[int] | None = None
        """The slots to which a whole-keyspace command is restricted, or None for all the group's slots."""
        self.prefetch: Callable[[list[bytes]], None] | None = None
        """An optional callback that fetches undeclared, possibly remote keys before a command reads them."""
        self.on_restored: Restored | None = None
        self.in_script = False
        self.has_priority = False
        """Whether the current transaction step may lock keys that are reserved for blocked clients."""
        self.is_admitted = False
        """Whether the command belongs to a transaction that has already passed the work budget check."""
        self.is_decided = False
        """Whether the command must not fail, because other groups will execute their parts regardless."""
        self.bugs: list[BaseException] = []
        self._read_random = SplitMix64(0)
        self._entry_random: SplitMix64 | None = None
        self.begin(now_ms=0, write=False)

    def begin(
        self,
        *,
        now_ms: int,
        write: bool,
        seed: int = 0,
        deny_oom: Denial = False,
        version: int = semantics.NEWEST,
        clock_offset_ms: int = 0,
        reply_bytes_max: int = REPLY_BYTES_UNLIMITED,
        memory_bytes_max: int = UNLIMITED,
        buffers_writes: bool = True,
        room_bytes: int = UNLIMITED,
    ) -> None:
        """Prepare the context for one log entry or one batch of reads.

        - `now_ms` is the entry's timestamp, or the group's clock for reads: Unix time plus `clock_offset_ms`.
          All times in the keyspace use this clock.
        - With `write`, an expired key is removed on access.  Otherwise it raises ExpiredKeyError.
        - `deny_oom` rejects commands that may need memory.  It is recorded in the entry, so that all replicas
          reject the same commands.
        - `version` is the semantics version (`redraft.commands.semantics`).
        - `reply_bytes_max` limits the total size of the replies, not counting small replies.  Commands beyond
          the limit are not executed.
        - `memory_bytes_max` is the memory budget of each request.
        - `buffers_writes` means that deleting a member needs memory, as on an overlay or a disk engine.
        - `room_bytes` is the disk space that the entry's commands may take (`redraft.replica.state.growth`).
        """
        self.now_ms = now_ms
        self.write = write
        self.seed = seed
        self.positions = 0
        """The number of positions that the entry's requests have asked for."""
        self.deny_oom, self.room_bytes = deny_oom, room_bytes
        self.semantics = version
        self.clock_offset_ms = clock_offset_ms
        self.long_replies = -1
        """The number of `LongReply` and `LongRead` replies so far, or -1 if they are not allowed."""
        self.allows_long_reads = False
        """Whether a handler may return a `LongRead`, which builds its reply over several turns."""
        self.reply_bytes_left = reply_bytes_max
        self.usage: Usage | None = None
        """The node's LRU and LFU statistics.  None in log entries, where all replicas must reply alike."""
        self._entry_random = None
        if write:
            self.keyspace.semantics = version
        if version >= SLICED_REMOVALS:
            self.keyspace.budget = RequestBudget(REQUEST_STEPS_MAX, memory_bytes_max, buffers_writes)
            self.keyspace.budget.copies_rest = buffers_writes and version >= COPIED_RESTS
        elif version >= REQUEST_BUDGET:
            self.keyspace.budget = UnslicedBudget(REQUEST_STEPS_MAX, memory_bytes_max)
        else:
            is_limited = version >= MEMBER_VISIT_LIMIT
            self.keyspace.budget = OlderBudget(REQUEST_STEPS_MAX if is_limited else UNLIMITED)

    @property
    def covered_slots(self) -> Sequence[int]:
        """The slots that a command on the whole keyspace covers."""
        return self.requested_slots if self.requested_slots is not None else self.keyspace.served

    @property
    def shortest_doubles(self) -> bool:
        """Whether doubles are formatted in their shortest round-trip form instead of with 17 digits."""
        return self.semantics >= SHORTEST_DOUBLES

    def double(self, number: float) -> bytes:
        """Encode a double as a reply for the current RESP and semantics versions."""
        return double(self.proto, number, shortest=self.shortest_doubles)

    @property
    def clock_base_ms(self) -> int:
        """The group's clock minus the steady time, in which times pass between groups."""
        return self.clock_offset_ms - self.keyspace.clock_steps_ms

    def from_unix(self, unix_ms: int) -> int:
        """Convert a Unix time in a command's arguments to the group's clock."""
        if not self.clock_offset_ms:
            return unix_ms
        return max(0, min(INT64_MAX, unix_ms + self.clock_offset_ms))

    def to_unix(self, time_ms: int) -> int:
        """Convert a time on the group's clock to Unix time, for a reply."""
        return time_ms - self.clock_offset_ms

    def join_reply(self, parts: Iterable[Reply]) -> Reply:
        """Join fragments into a reply, without copying large fragments if a `LongReply` is allowed."""
        first, *rest = pieces_of(parts)
        reply = LongReply.of(first, rest)
        if self.long_replies < 0 or len(reply) <= LARGE_REPLY_BYTES:
            return reply.whole()
        self.long_replies += 1
        return reply

    @contextmanager
    def whole_replies(self) -> Iterator[None]:
        """Make handlers return plain bytes, never a `LongReply` or `LongRead`, within the `with` block."""
        before = self.long_replies, self.allows_long_reads
        self.long_replies, self.allows_long_reads = -1, False
        try:
            yield
        finally:
            self.long_replies, self.allows_long_reads = before

    def check_reply_size(self, size: int) -> None:
        """Raise CommandError if a reply that can repeat stored values, such as MGET's, is too large.

        Other replies need no such limit, because the size of the stored data bounds them.
        """
        if size > REPEATED_BYTES_MAX and (not self.write or self.semantics >= WRITE_REPLY_LIMITS):
            raise CommandError(REPLY_TOO_LARGE)
        self.keyspace.budget.need(3 * size)

    @property
    def random(self) -> SplitMix64:
        """The random generator, which is seeded from the log entry for writes and is local for reads."""
        if not self.write:
            return self._read_random
        if self._entry_random is None:
            self._entry_random = SplitMix64(self.seed)
        return self._entry_random

    @property
    def has_used_random(self) -> bool:
        """Whether any command in the current log entry has used random numbers."""
        return self._entry_random is not None

    def next_position(self) -> bytes:
        """Return the current request's `redraft.commands.transaction.Position`, to end a simple string."""
        self.positions += 1
        place = self.positions if self.write else AFTER_ENTRY
        return b"@%d.%d.%d" % (self.keyspace.era, self.keyspace.index, place)

    def with_position(self, reply: Reply) -> bytes:
        """Append the current request's position to its reply, if that is an array.  C calls this too."""
        data = whole(reply)
        if not data.startswith(b"*"):
            return data
        end = data.index(b"\r")
        return b"*%d%b+%b\r\n" % (int(data[1:end]) + 1, data[end:], self.next_position())

    def slot_of(self, key: bytes) -> int:
        """Return the slot of one of the request's keys."""
        return self.slot if self.slot >= 0 else key_slot(key)

    def slots_of(self, keys: Sequence[bytes]) -> list[int]:
        """Return the slots of several of the request's keys."""
        if self.slot >= 0:
            return [self.slot] * len(keys)
        return slots_of_keys(keys)
