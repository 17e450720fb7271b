"""The records of a verification run: each call to a server with its reply, and any violations found.

Times are seconds since the run began, on one monotonic clock.  A call is never sent twice.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from random import Random
from typing import Any, Final, Protocol

from redraft.base.plurals import counted
from redraft.tools.consistency.history import Outcome

SHOWN_ITEMS_MAX: Final = 3
"""The number of trailing list items shown in the evidence for a violation."""
SHOWN_CHARACTERS_MAX: Final = 200

Words = tuple[str, ...]


@dataclass(slots=True, eq=False)
class Call:
    """A command or transaction sent to a server, with its timing and outcome."""

    commands: tuple[Words, ...]
    is_write: bool
    """Whether the call stores a value.  A pop counts as a read, because it reveals what was stored."""
    address: str = ""
    start: float = math.inf
    end: float = math.inf
    """The time at which the reply arrived or the client gave up."""
    outcome: Outcome = Outcome.UNKNOWN
    replies: Sequence[Any] = ()
    """The reply to each command, with strings decoded.  Empty unless the call succeeded."""
    error: str = ""
    is_unintelligible: bool = False
    """Whether the reply is impossible unless another client has changed this run's keys."""

    @property
    def is_ok(self) -> bool:
        """Whether the server executed the call and replied."""
        return self.outcome is Outcome.OK

    def steps(self, prefix: str) -> list[tuple[str, str]]:
        """Return (command, reply) pairs for display, with key names and long lists shortened."""
        own = re.compile(rf"^{re.escape(prefix)}(\d+:)?")
        requests = [" ".join(own.sub("", word) for word in words) for words in self.commands]
        replies = [""] * len(requests)
        if self.is_ok:
            replies = [
                f"length {reply}" if words[0] == "RPUSH" else _shown(reply)
                for words, reply in zip(self.commands, self.replies, strict=True)
            ]
        if len(requests) > 1:
            requests, replies = ["MULTI", *requests, "EXEC"], ["", *replies, ""]
        if not self.is_ok:
            outcome = "not executed" if self.outcome is Outcome.FAILED else "outcome unknown"
            replies[-1] = f"{outcome}: {self.error}"
        return list(zip(requests, replies, strict=True))


@dataclass(frozen=True)
class Finding:
    """A consistency violation described for the user, with the calls that prove it."""

    title: str
    explanation: str
    proof: tuple[Call, ...]
    context: str = ""
    """A note on the violation's likely cause, based on the servers' INFO."""


def finding(title: str, explanation: str, proof: Iterable[Call]) -> Finding:
    """Describe a violation, with the calls that prove it deduplicated and sorted by start time."""
    return Finding(title, explanation, tuple(sorted(dict.fromkeys(proof), key=lambda call: call.start)))


class Workload(Protocol):
    """Generates calls on a few initially empty keys, and checks their replies.  It does no I/O."""

    @property
    def keys(self) -> Sequence[str]:
        """All keys that the workload uses."""

    def next_call(self, chance: Random) -> Call:
        """Return the next call to send.  No two calls write the same value."""

    def last_reads(self) -> list[Call]:
        """Return reads that reveal the workload's entire stored state.  They are safe to retry."""

    def check(self, calls: Sequence[Call]) -> Finding | None:
        """Return a violation in a history of calls, or None.  Raises SearchTooLargeError."""


def printable(text: str) -> str:
    """Truncate text from a server and replace control characters, so that it is safe to print."""
    shown = "".join(each if each.isprintable() else "?" for each in text[:SHOWN_CHARACTERS_MAX])
    return shown + "..." * (len(text) > SHOWN_CHARACTERS_MAX)


def _shown(reply: object) -> str:
    if isinstance(reply, list):
        earlier = len(reply) - SHOWN_ITEMS_MAX
        items = [counted(earlier, "other")] * (earlier > 0) + [*map(_shown, reply[-SHOWN_ITEMS_MAX:])]
        return f"[{', '.join(items)}]"
    return "nil" if reply is None else printable(str(reply))
