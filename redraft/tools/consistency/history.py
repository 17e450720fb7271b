"""The history of a run: the operations of the clients and their results.

Times are seconds of one monotonic clock that all clients share.  An operation with outcome OK took effect at
one moment between `start` and `end`.  An UNKNOWN one took effect at one moment after `start`, or never.  A
FAILED one never did.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum


class Kind(Enum):
    """What an operation does to its key."""

    READ = "read"  # The result is the value, or None if the key doesn't exist.
    WRITE = "write"  # The argument is the value to write.
    INCREMENT = "increment"  # The argument is the increment, and the result is the new value.
    APPEND = "append"  # The argument is the string to append, and the result is the new length.


class Outcome(Enum):
    """Whether an operation took effect, as far as the client can tell from the reply or its absence."""

    OK = "ok"
    UNKNOWN = "unknown"
    FAILED = "failed"


NOT_EXECUTED = frozenset((
    "ASK", "BUSY", "CLUSTERDOWN", "CROSSSLOT", "EXECABORT", "LOADING", "MASTERDOWN", "MISCONF", "MOVED",
    "NOAUTH", "NOPERM", "NOREPLICAS", "OOM", "READONLY", "TRYAGAIN",
))  # fmt: skip
"""The error codes of redraft and Redis that guarantee that a command had no effect.

After any other error, the outcome is unknown.
"""


@dataclass(slots=True)
class Operation:
    """One command of one client on one key.

    The operations of one `session` (a connection) on one key take effect in the order of `number`, even if
    their times overlap because they were sent in one pipeline.
    """

    key: str
    kind: Kind
    argument: str | int | None
    start: float
    end: float = float("inf")
    result: str | int | None = None
    outcome: Outcome = Outcome.UNKNOWN
    session: int = 0
    number: int = 0

    def __str__(self) -> str:
        span = f"{self.start:.6f}..{self.end:.6f}"
        given = "" if self.argument is None else f" {self.argument!r}"
        result = f" -> {self.result!r}" if self.outcome is Outcome.OK else f" ({self.outcome.value})"
        return f"[{span}] session {self.session}: {self.kind.value} {self.key}{given}{result}"


@dataclass(frozen=True)
class Violation:
    """Why the history of a key is not linearizable, with the operations that show it."""

    key: str
    what: str
    operations: tuple[Operation, ...]

    def __str__(self) -> str:
        lines = "".join(f"\n    {operation}" for operation in self.operations)
        return f"{self.key}: {self.what}:{lines}"
