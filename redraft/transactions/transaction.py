"""A client's commands on their way through the tries, and the one retry policy.

A try that meets other clients' work has no effect, and raises ConflictError.  The first tries lock nothing
that they would have to wait for.  Later ones queue for their locks, so they succeed however busy the keys
are.  The tries end when the request has waited for `leader_wait_ms`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from operator import attrgetter
from typing import Final, NamedTuple

from redraft.base.limits import SCRIPT_TRIES_MIN
from redraft.base.resp import error
from redraft.commands.blocking.reserved_keys import RESERVED_MS_MAX
from redraft.commands.command import CommandKind
from redraft.commands.errors import KEYS_KEPT_CHANGING, KEYS_KEPT_LOCKED
from redraft.node.node_api import NodeApi
from redraft.node.runtime.scheduler import sleep
from redraft.replica.state.stored_reads import ConflictError
from redraft.storage.keyspace.group_votes import Branch
from redraft.transactions.outcomes import Failed, Refused, Then, WatchedKeyChanged, outcome_of_error
from redraft.transactions.plan import ClientCommand, Plan, make_plan
from redraft.transactions.scripting.interpreter import AbortError

READ_TRIES: Final = 6
"""Optimistic tries of divided reads, which are cheap and need no entries."""
WRITE_TRIES: Final = 2
"""Optimistic tries of divided writes, and of DBSIZE and KEYS."""
WORKSPACE_READ_TRIES: Final = 3
WORKSPACE_WRITE_TRIES: Final = 1
QUICK_TRIES_MAX: Final = 3
"""This number of tries with locks follow each other at once; then there is one in each tick."""
_KIND: Final = attrgetter("row.kind")


class LockedError(ConflictError):
    """A try has not got its locks, or has lost them; `reply` names the cause."""

    def __init__(self, reply: bytes = error(KEYS_KEPT_LOCKED)) -> None:
        self.reply = reply


class ReservedError(LockedError):
    """A key has an element for a blocked client, which goes first."""


class Retries:
    """Counts the tries of one request, or of a batch that is tried as a whole."""

    __slots__ = ("_node", "_ran_ms", "_runs", "_since_ms", "conflicts", "has_priority", "optimistic_tries")

    def __init__(self, node: NodeApi, optimistic_tries: int = 0, has_priority: bool = False) -> None:
        self._node = node
        self._since_ms = node.request_clock_ms()
        self._ran_ms = 0.0
        self._runs = self.conflicts = 0
        self.optimistic_tries = optimistic_tries
        self.has_priority = has_priority
        """Whether it may use keys that are reserved for blocked clients; only its first try is optimistic."""

    @property
    def waited_ms(self) -> float:
        """The time of the request, without that in which its own commands ran."""
        return self._node.request_clock_ms() - self._since_ms - self._ran_ms

    @property
    def is_late(self) -> bool:
        """Whether nothing is waited for any more."""
        return self.waited_ms > self._node.config.leader_wait_ms

    @property
    def waits_for_locks(self) -> bool:
        """Whether the optimistic tries are over."""
        return self.conflicts >= self.optimistic_tries or (self.has_priority and self.conflicts > 0)

    @property
    def should_pause(self) -> bool:
        """Whether the next try waits for a tick."""
        return self.conflicts > self.optimistic_tries + QUICK_TRIES_MAX

    def skip_optimistic_tries(self) -> None:
        """They would be in vain."""
        self.conflicts = max(self.conflicts, self.optimistic_tries)

    def ran(self, duration_ms: float) -> None:
        """A try has run commands.  A script that is stuck in Lua may lose its locks each time."""
        self._runs += 1
        self._ran_ms += duration_ms

    def wait_for_next(self, conflict: ConflictError) -> None:
        """Count a conflict, and return when the next try is due; raises AbortError if none follows."""
        if (outcome := self.give_up(conflict)) is not None:
            raise AbortError(outcome.reply)
        if self.should_pause:
            sleep()

    def give_up(self, conflict: ConflictError) -> Refused | Failed | None:
        """Count a conflict; return the outcome if no other try follows."""
        self.conflicts += 1
        if isinstance(conflict, ReservedError) and self.waited_ms > RESERVED_MS_MAX:
            self.has_priority = True
        ran_too_long = self._runs >= SCRIPT_TRIES_MIN and self._ran_ms > self._node.config.leader_wait_ms
        if not (self.is_late or ran_too_long):
            return None
        if isinstance(conflict, LockedError) and not ran_too_long:
            return outcome_of_error(conflict.reply)
        return Refused(error(KEYS_KEPT_CHANGING))


class WatchedKey(NamedTuple):
    """A key that the client watches: its group, and the index of that one's log since when it does."""

    key: bytes
    group: int
    since: int


class Transaction(Retries):
    """One command with keys in several groups, or those between MULTI and EXEC."""

    __slots__ = (
        "absent", "branches", "commands", "counted", "indexes", "is_batched", "is_early", "is_loose",
        "is_stuck", "is_wanted", "plan", "size", "slot_map", "start", "then", "watched", "writes",
    )  # fmt: skip

    author = 0
    """As in `redraft.replica.request.Request`."""
    branches: Mapping[int, Branch]
    """What each group executes of a divided write."""
    clients = count = 1
    """A bundle has several clients, and requests that need not be atomic together."""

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
        """Begins the next try, by the current map of slots."""
        self.commands = commands
        self.then = then
        self.watched = watched
        self.is_wanted = is_wanted
        self.absent: tuple[bytes, ...] = ()
        """Keys that must not exist."""
        self.writes = CommandKind.WRITE in map(_KIND, commands)
        self.size = sum(map(len, map(attrgetter("request"), commands)))
        self.plan: Plan | None = None
        self.is_early = False
        """Whether it is a write that is answered after the votes."""
        self.is_batched = True
        """Whether the next try may share a batch."""
        self.is_stuck: bool | None = None
        """Whether its own keys were locked when its batch had waited for too long; None before that."""
        self.is_loose = False
        """Whether it is a DBSIZE or KEYS that need not be of one instant."""
        self.slot_map: Sequence[int] = ()
        """The map by which `plan` and `branches` were made."""
        self.indexes: Mapping[int, int] = {}
        """What the groups have told the last try: a node without their replicas knows nothing newer."""
        self.counted: frozenset[int] = frozenset()
        """The groups that have counted its keys as hits and misses."""

    def make_plan(self) -> Plan | None:
        """Divide the commands by `slot_map`."""
        return make_plan(self.commands, self.slot_map)

    def by_client(self) -> Sequence[Transaction]:
        """Return a transaction for each client.  These are answered instead of this one."""
        return [self]

    def start_alone(self) -> None:
        """Begin the next try without other clients, one of whom may have made the last one fail."""
        self.is_batched = False
        self.start(self)

    def retry(self, conflict: ConflictError) -> None:
        """Begin the next try after a conflict, if there is time."""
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
        """The keys that are known beforehand."""
        return [each.key for each in self.watched] + [key for each in self.commands for key in each.keys]
