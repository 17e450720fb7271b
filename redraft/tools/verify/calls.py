"""What a run records: each call to a server with its reply, and what the checks find in them.

Times are seconds since the run began, by one monotonic clock.  A call is sent once and never again.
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
"""How many of the last items of a list a proof shows."""
SHOWN_CHARACTERS_MAX: Final = 200

Words = tuple[str, ...]


@dataclass(slots=True, eq=False)
class Call:
    """One command, or a transaction of several."""

    commands: tuple[Words, ...]
    is_write: bool
    """Whether it stores a value.  A pop counts as a read, since it shows what was stored."""
    address: str = ""
    start: float = math.inf
    end: float = math.inf
    """When the reply came, or the client gave up."""
    outcome: Outcome = Outcome.UNKNOWN
    replies: Sequence[Any] = ()
    """One for each command if the outcome is OK, with strings decoded."""
    error: str = ""
    is_unintelligible: bool = False
    """The reply was none that these commands can get on keys that only this run uses."""

    @property
    def is_ok(self) -> bool:
        """Whether the server has executed it and replied."""
        return self.outcome is Outcome.OK

    def steps(self, prefix: str) -> list[tuple[str, str]]:
        """Return each command with its reply, for people: keys and long lists are shortened."""
        own = re.compile(rf"^{re.escape(prefix)}(\d+:)?")
        requests = [" ".join(own.sub("", word) for word in words) for words in self.commands]
        replies = [""] * len(requests)
        if self.is_ok:
            replies = [
                f"length {reply}" if isinstance(reply, int) else _shown(reply) for reply in self.replies
            ]
        if len(requests) > 1:
            requests, replies = ["MULTI", *requests, "EXEC"], ["", *replies, ""]
        if not self.is_ok:
            outcome = "not executed" if self.outcome is Outcome.FAILED else "outcome unknown"
            replies[-1] = f"{outcome}: {self.error}"
        return list(zip(requests, replies, strict=True))


@dataclass(frozen=True)
class Finding:
    """A broken promise in a user's words, with the calls that prove it."""

    title: str
    explanation: str
    proof: tuple[Call, ...]
    context: str = ""
    """What the servers have told about the likely cause."""


def finding(title: str, explanation: str, proof: Iterable[Call]) -> Finding:
    """Return a finding whose proof has each call once, in the order of time."""
    return Finding(title, explanation, tuple(sorted(dict.fromkeys(proof), key=lambda call: call.start)))


class Workload(Protocol):
    """Makes calls on a few keys that are empty at first, and judges their replies.  It does no I/O."""

    @property
    def keys(self) -> Sequence[str]:
        """All keys that its calls use."""

    def next_call(self, chance: Random) -> Call:
        """Return a call to send; no two of them write the same value."""

    def last_reads(self) -> list[Call]:
        """Return reads that show all that is stored.  They change nothing, so they can be tried again."""

    def check(self, calls: Sequence[Call]) -> Finding | None:
        """Return what is wrong with the calls, if anything; raises SearchTooLargeError."""


def printable(text: str) -> str:
    """Return a server's text so that it can do nothing to a terminal."""
    shown = "".join(each if each.isprintable() else "?" for each in text[:SHOWN_CHARACTERS_MAX])
    return shown + "..." * (len(text) > SHOWN_CHARACTERS_MAX)


def _shown(reply: object) -> str:
    if isinstance(reply, list):
        earlier = len(reply) - SHOWN_ITEMS_MAX
        items = [counted(earlier, "other")] * (earlier > 0) + [*map(_shown, reply[-SHOWN_ITEMS_MAX:])]
        return f"[{', '.join(items)}]"
    return "nil" if reply is None else printable(str(reply))
