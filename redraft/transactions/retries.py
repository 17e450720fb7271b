"""The one retry policy.

A try that meets other clients' work has no effect, and raises ConflictError.  The first tries lock nothing
that they would have to wait for.  Later ones queue for their locks, so they succeed however busy the keys
are.  The tries end when the request has waited for `leader_wait_ms`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from redraft.base.limits import SCRIPT_TRIES_MIN
from redraft.base.resp import error
from redraft.commands.blocking.reserved_keys import RESERVED_MS_MAX
from redraft.commands.errors import KEYS_KEPT_CHANGING, KEYS_KEPT_LOCKED
from redraft.node.runtime.scheduler import sleep
from redraft.replica.state.stored_reads import ConflictError
from redraft.transactions.outcomes import Failed, Refused, outcome_of_error
from redraft.transactions.scripting.interpreter import AbortError

if TYPE_CHECKING:
    from redraft.node.node_api import NodeApi

READ_TRIES: Final = 6
"""Optimistic tries of divided reads, which are cheap and need no entries."""
WRITE_TRIES: Final = 2
"""Of divided writes, and of DBSIZE and KEYS."""
WORKSPACE_READ_TRIES: Final = 3
WORKSPACE_WRITE_TRIES: Final = 1
QUICK_TRIES_MAX: Final = 3
"""So many tries with locks follow each other at once; then there is one in each tick."""


class LockedError(ConflictError):
    """A try has not got its locks, or has lost them; `reply` names the cause."""

    def __init__(self, reply: bytes = error(KEYS_KEPT_LOCKED)) -> None:
        self.reply = reply


class ReservedError(LockedError):
    """A key has an element for a blocked client, which goes first."""


class Retries:
    """Those of one request, or of a batch that is tried as a whole."""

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
