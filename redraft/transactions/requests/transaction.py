"""The state of a client's transaction across its attempts, and the retry policy for all strategies.

An attempt that conflicts with another client has no effect, and raises ConflictError.  The first attempts are
optimistic, and take only locks that are free.  Later attempts queue for their locks, so they succeed however
busy the keys are.  Retries stop when the request has waited for `leader_wait_ms`, or when its commands have
run for that long in total over at least SCRIPT_TRIES_MIN attempts.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from enum import IntEnum, auto
from itertools import chain
from operator import attrgetter
from typing import Final

from redraft.base.limits import SCRIPT_TRIES_MIN
from redraft.base.resp import error
from redraft.commands.blocking.reserved_keys import RESERVED_MS_MAX
from redraft.commands.command import CommandKind
from redraft.commands.errors import KEYS_KEPT_CHANGING, KEYS_KEPT_LOCKED
from redraft.node.node_api import NodeApi
from redraft.node.runtime.scheduler import sleep
from redraft.node.transport.node_messages import Stamp
from redraft.replica.state.stored_reads import ConflictError
from redraft.storage.keyspace.group_votes import Branch
from redraft.transactions.requests.delegation import Delegation
from redraft.transactions.requests.outcomes import (
    AbortError,
    Failed,
    Refused,
    Then,
    WatchedKeyChanged,
    lacks_room,
    outcome_of_error,
)
from redraft.transactions.requests.plan import ClientCommand, Plan, WatchedKey, make_plan

READ_TRIES: Final = 6
"""The number of optimistic attempts for a read divided among groups, which needs no log entry."""
WRITE_TRIES: Final = 2
"""The number of optimistic attempts for a write over several groups, and for a read of all keys."""
WORKSPACE_READ_TRIES: Final = 3
WORKSPACE_WRITE_TRIES: Final = 1
BARRIER_TRIES: Final = 3
"""The number of optimistic attempts on a workspace at the leader of all its groups."""
EXTRA_TRIES: Final = 1
"""The optimistic attempts that a workspace gains if its first conflict is unlikely to recur.

That is so if its keys have only now become contended, or if it met a local transaction that is about to end.
"""
QUICK_TRIES_MAX: Final = 3
"""The number of locking attempts that are retried immediately.  Later retries wait for the next tick."""
OnStamp = Callable[[Stamp | None], None]
"""A callback that gets the stamp for a transaction's messages, just before its outcome."""
_KIND, _KEYS = attrgetter("row.kind"), attrgetter("keys")


class Sharing(IntEnum):
    """With whom a request may share its next attempt.  Each kind of failure narrows this."""

    ANYWHERE = auto()
    AT_ORIGIN = auto()
    """The request has come back from a delegate or a workspace."""
    APART = auto()
    """It has kept a shared batch waiting for a group or a lock."""
    ALONE = auto()
    """Its batch has failed, and any of the batch's requests may have caused that."""


class LockedError(ConflictError):
    """An attempt failed to acquire its locks, or lost them.  `reply` is the error that names the cause."""

    def __init__(self, reply: bytes = error(KEYS_KEPT_LOCKED)) -> None:
        self.reply = reply


class ReservedError(LockedError):
    """An attempt needed a key that is reserved for a blocked client, which has priority."""


class Retries:
    """Tracks the attempts and elapsed time of a request, or of a batch that is retried as a whole."""

    __slots__ = ("_node", "_ran_ms", "_runs", "_since_ms", "conflicts", "has_priority", "optimistic_tries")

    def __init__(self, node: NodeApi, optimistic_tries: int = 0, has_priority: bool = False) -> None:
        self._node = node
        self._since_ms = node.request_clock_ms()
        self._ran_ms = 0.0
        self._runs = self.conflicts = 0
        self.optimistic_tries = optimistic_tries
        self.has_priority = has_priority
        """Whether the request may use keys reserved for blocked clients.

        Such a request gets only one optimistic attempt.
        """

    @property
    def waited_ms(self) -> float:
        """The time since the request began, excluding the time spent running its own commands."""
        return self._node.request_clock_ms() - self._since_ms - self._ran_ms

    @property
    def is_late(self) -> bool:
        """Whether the request has waited for longer than `leader_wait_ms`, and should give up."""
        return self.waited_ms > self._node.config.capped_leader_wait_ms

    @property
    def is_timed_out(self) -> bool:
        """Whether the request has waited for longer than `request_timeout_ms`."""
        return self.waited_ms > self._node.config.capped_request_timeout_ms

    @property
    def waits_for_locks(self) -> bool:
        """Whether the optimistic attempts are used up, so that the next attempt queues for its locks."""
        return self.conflicts >= self.optimistic_tries or (self.has_priority and self.conflicts > 0)

    @property
    def should_pause(self) -> bool:
        """Whether the immediate retries are used up, so that the next attempt waits for a tick."""
        return self.conflicts > self.optimistic_tries + QUICK_TRIES_MAX

    def ran(self, duration_ms: float, *, is_rerun: bool) -> None:
        """Record the time that an attempt spent running commands.

        The total is limited, because a script that blocks inside Lua may lose its locks on every attempt.
        """
        self._runs += not is_rerun
        self._ran_ms += duration_ms

    def wait_for_next(self, conflict: ConflictError) -> None:
        """Count a conflict and wait until the next attempt is due, or raise AbortError if time is up."""
        if (outcome := self.give_up(conflict)) is not None:
            raise AbortError(outcome.reply)
        if self.should_pause:
            sleep()

    def give_up(self, conflict: ConflictError) -> Refused | Failed | None:
        """Count a conflict.  Return the final outcome if time is up, or None if the caller should retry."""
        self.conflicts += 1
        if isinstance(conflict, ReservedError) and self.waited_ms > RESERVED_MS_MAX:
            self.has_priority = True
        ran_too_long = (
            self._runs >= SCRIPT_TRIES_MIN and self._ran_ms > self._node.config.capped_leader_wait_ms
        )
        if not (self.is_late or ran_too_long):
            return None
        if isinstance(conflict, LockedError) and not ran_too_long:
            return outcome_of_error(conflict.reply)
        return Refused(error(KEYS_KEPT_CHANGING))


class Transaction(Retries):
    """A single command or a MULTI block whose keys are in several groups."""

    __slots__ = (
        "_keys",
        "absent",
        "author",
        "branches",
        "commands",
        "counted",
        "delegation",
        "has_fallback",
        "is_early",
        "is_wanted",
        "on_stamp",
        "pipeline",
        "plan",
        "queued_ms",
        "sharing",
        "size",
        "slot_map",
        "start",
        "then",
        "watched",
        "writes",
    )  # fmt: skip

    branches: Mapping[int, Branch]
    """Maps each group to its part of a transaction that has been divided among groups."""
    pipeline: object
    queued_ms: float
    clients = count = 1
    """The numbers of clients and of independent requests in the transaction.  Only bundles exceed 1."""
    program_name = 0

    def __init__(
        self,
        node: NodeApi,
        start: Callable[[Transaction], None],
        commands: Sequence[ClientCommand],
        then: Then,
        watched: Sequence[WatchedKey] = (),
        has_priority: bool = False,
        is_wanted: Callable[[], bool] | None = None,
    ) -> None:
        Retries.__init__(self, node, 0, has_priority)
        self.start = start
        """The callback that starts the transaction's next attempt with the current slot map."""
        self.commands = commands
        self.then = then
        self.watched = watched
        self._keys: list[bytes] = []
        self.is_wanted = is_wanted
        self.author = 0
        """The connection id with which CLIENT TRACKING recognizes a client's own writes, or 0."""
        self.on_stamp: OnStamp | None = None
        self.absent: tuple[bytes, ...] = ()
        """The keys that must not exist for the transaction to be executed."""
        self.writes = CommandKind.WRITE in map(_KIND, commands)
        self.size = sum(map(len, map(attrgetter("request"), commands)))
        self.plan: Plan | None = None
        self.is_early = False
        """Whether the write can only reply OK, and is therefore answered once all groups have voted."""
        self.sharing = Sharing.ANYWHERE
        self.delegation: Delegation | None = None
        """The delegation with which another node has sent the transaction, or None if the client is local."""
        self.has_fallback = False
        """Whether the transaction stands for a divided one, which runs instead if it is refused."""
        self.slot_map: Sequence[int] = ()
        """The slot-to-group map from which `plan` and `branches` were computed."""
        self.counted: frozenset[int] = frozenset()
        """The groups that have already counted this read's keyspace hits and misses in an earlier attempt."""

    @property
    def data(self) -> bytes:
        """The encoded requests."""
        return b"".join([each.request for each in self.commands])

    @property
    def counts(self) -> list[int]:
        """The number of each client's requests in `data`."""
        return [len(self.commands)]

    @property
    def divided_keys(self) -> list[bytes]:
        """The keys of all branches, with repetitions."""
        return list(chain.from_iterable(map(_KEYS, self.branches.values())))

    def make_plan(self) -> Plan | None:
        """Divide the commands among groups by `slot_map`, or return None if they can't be divided."""
        return make_plan(self.commands, self.slot_map)

    def plan_like(self, whole: Transaction) -> None:
        """Divide some clients of a divided request as that was divided."""
        self.slot_map, self.is_early = whole.slot_map, whole.is_early
        self.plan = self.make_plan()
        assert self.plan is not None
        self.branches = self.plan.by_group

    def parsed_commands(self) -> Sequence[ClientCommand]:
        """Return the commands, also those inside a bundle and its blocks."""
        return self.commands

    def by_client(self) -> Sequence[Transaction]:
        """Return one transaction per client, to be answered in this one's place.

        Only bundles have several.
        """
        return [self]

    def split(self, is_apart: list[bool]) -> tuple[Sequence[Transaction], Sequence[Transaction]]:
        """Return the clients that are not apart, and those that are, in as few transactions as possible.

        New transactions have no plan yet.
        """
        return ([], [self]) if any(is_apart) else ([self], [])

    def fail(self, reply: bytes, *, is_alone: bool) -> None:
        """Answer with a group's error, unless another write of the batch may have exceeded the limit."""
        if lacks_room(reply) and not is_alone:
            self.start_alone()
        else:
            self.then(outcome_of_error(reply))

    def start_alone(self) -> None:
        """Retry outside any batch, because another client may have caused the last attempt to fail."""
        self.sharing = Sharing.ALONE
        self.start(self)

    def retry(self, conflict: ConflictError) -> None:
        """Start the next attempt after a conflict, or deliver the final outcome if no retry is allowed."""
        if self.absent:
            is_reserved = isinstance(conflict, ReservedError)
            self.then(Refused(error(KEYS_KEPT_LOCKED)) if is_reserved else WatchedKeyChanged())
        elif (outcome := self.give_up(conflict)) is not None:
            self.then(outcome)
        elif self.should_pause:
            self._node.scheduler.spawn(self._start_after_pause, may_write=self.writes)
        else:
            self.start(self)

    def _start_after_pause(self) -> None:
        sleep()
        self.start(self)

    @property
    def keys(self) -> list[bytes]:
        """The keys known before execution: the watched keys and those in the commands' arguments."""
        if not self._keys:
            self._keys = [each.key for each in self.watched]
            self._keys += [key for each in self.commands for key in each.keys]
        return self._keys
