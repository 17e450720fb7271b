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
from redraft.base.limits import LARGE_REPLY_BYTES, REPEATED_BYTES_MAX, REQUEST_STEPS_MAX
from redraft.base.long_reply import LongReply, pieces_of
from redraft.base.resp import CommandError
from redraft.commands import semantics
from redraft.commands.arguments import INT64_MAX
from redraft.commands.errors import REPLY_TOO_LARGE
from redraft.commands.reply import double
from redraft.commands.splitmix import SplitMix64
from redraft.storage.keyspace.budget import UNLIMITED, Budget, OlderBudget
from redraft.storage.keyspace.keyspace import Keyspace

REPLY_BYTES_UNLIMITED: Final = 1 << 62


class Usage(Protocol):
    """What a node knows of the use of keys (`redraft.node.requests.key_usage`); it is no replicated state."""

    def idle_seconds(self, key: bytes) -> int | None:
        """Return the time since the last use; None with a policy by frequency."""

    def frequency(self, key: bytes) -> int | None:
        """Return the logarithmic counter of uses; None with any other policy."""


class Context:
    """Keyspace, time and random numbers for the commands of one replica.

    `proto` (2 or 3) and `slot` change with each command, the other attributes with each batch.  `slot` is the
    slot of all keys of the request, -1 without keys, -2 if the keys have different slots.  `bugs` collects
    unexpected exceptions of handlers; the caller logs and clears it.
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
        "prefetch",
        "proto",
        "reply_bytes_left",
        "requested_slots",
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
        """Restricts a command on the whole keyspace to these slots; None: all that the group serves."""
        self.prefetch: Callable[[list[bytes]], None] | None = None
        """Takes keys that a command is about to read without having named them, if they may be far away."""
        self.in_script = False
        self.has_priority = False
        """Whether the step of a transaction may lock keys that are reserved for blocked clients."""
        self.is_admitted = False
        """Whether the command is part of a transaction that the budget has admitted as a whole."""
        self.is_decided = False
        """Whether other groups execute their parts of the command in any case, so that it must not fail."""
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
        deny_oom: bool = False,
        version: int = semantics.NEWEST,
        clock_offset_ms: int = 0,
        reply_bytes_max: int = REPLY_BYTES_UNLIMITED,
        memory_bytes_max: int = UNLIMITED,
    ) -> None:
        """Prepare the context for one entry, or for one batch of reads.

        `now_ms` is the entry's clock, or the group's clock for reads: Unix time in milliseconds plus
        `clock_offset_ms`.  All times in the keyspace are by that clock.  With
        `write`, expired keys are removed when a command meets them; without it they raise ExpiredKeyError.
        `deny_oom` refuses commands that may need memory.  It is part of the entry, so that all replicas
        refuse the same commands.  `version` is the semantics version (`redraft.commands.semantics`).
        `reply_bytes_max` is for all replies together, without small ones; what would follow is not executed.
        `memory_bytes_max` is the memory in the budget of each request.
        """
        self.now_ms = now_ms
        self.write = write
        self.seed = seed
        self.deny_oom = deny_oom
        self.semantics = version
        self.clock_offset_ms = clock_offset_ms
        self.long_replies = -1
        """The number of replies that are a `LongReply` or a `LongRead` so far; negative: none may be."""
        self.allows_long_reads = False
        """Whether a reply may be a `redraft.commands.collections.long_read.LongRead`."""
        self.reply_bytes_left = reply_bytes_max
        self.usage: Usage | None = None
        """Set for reads only: the replies of an entry are the same on all replicas."""
        self._entry_random = None
        if version >= semantics.RELEASE_0_4:
            self.keyspace.budget = Budget(REQUEST_STEPS_MAX, memory_bytes_max)
        else:
            is_limited = version >= semantics.RELEASE_0_2
            self.keyspace.budget = OlderBudget(REQUEST_STEPS_MAX if is_limited else UNLIMITED)

    @property
    def covered_slots(self) -> Sequence[int]:
        """The slots that a command on the whole keyspace covers."""
        return self.requested_slots if self.requested_slots is not None else self.keyspace.served

    @property
    def shortest_doubles(self) -> bool:
        """Whether doubles are written with as few digits as identify them, or with 17."""
        return self.semantics >= semantics.RELEASE_0_3

    def double(self, number: float) -> bytes:
        """Return a double as a reply."""
        return double(self.proto, number, shortest=self.shortest_doubles)

    def from_unix(self, unix_ms: int) -> int:
        """Return the group's time at a Unix time that a command names."""
        if not self.clock_offset_ms:
            return unix_ms
        return max(0, min(INT64_MAX, unix_ms + self.clock_offset_ms))

    def to_unix(self, time_ms: int) -> int:
        """Return the Unix time at a time of the group, for a reply."""
        return time_ms - self.clock_offset_ms

    def join_reply(self, parts: Iterable[bytes]) -> bytes:
        """Return the reply that consists of these parts; long ones are not copied where that is allowed."""
        first, *rest = pieces_of(parts)
        reply = LongReply.of(first, rest)
        if self.long_replies < 0 or len(reply) <= LARGE_REPLY_BYTES:
            return reply.whole()
        self.long_replies += 1
        return reply

    @contextmanager
    def whole_replies(self) -> Iterator[None]:
        """Within it, every reply is plain bytes."""
        before = self.long_replies, self.allows_long_reads
        self.long_replies, self.allows_long_reads = -1, False
        try:
            yield
        finally:
            self.long_replies, self.allows_long_reads = before

    def check_reply_size(self, size: int) -> None:
        """Raise CommandError if values that a command may repeat, as MGET does, have too many bytes together.

        A reply that has each value once may be as large as the data.
        """
        if size > REPEATED_BYTES_MAX and (not self.write or self.semantics >= semantics.RELEASE_0_2):
            raise CommandError(REPLY_TOO_LARGE)
        self.keyspace.budget.need(3 * size)

    @property
    def random(self) -> SplitMix64:
        """Random numbers: one sequence for all commands of an entry, a continuing one for reads."""
        if not self.write:
            return self._read_random
        if self._entry_random is None:
            self._entry_random = SplitMix64(self.seed)
        return self._entry_random

    @property
    def has_used_random(self) -> bool:
        """Whether a command of this entry has asked for random numbers."""
        return self._entry_random is not None

    def slot_of(self, key: bytes) -> int:
        """Return the slot of one of the request's keys."""
        return self.slot if self.slot >= 0 else key_slot(key)

    def slots_of(self, keys: Sequence[bytes]) -> list[int]:
        """Return the slots of several of the request's keys."""
        if self.slot >= 0:
            return [self.slot] * len(keys)
        return slots_of_keys(keys)
