"""Checks that the time by which keys expire keeps pace with the client's monotonic clock.

That time is what remains until a fixed expiry time.  A round reads it with its first lock, and again when it
is checked, which is seconds later.
"""

from __future__ import annotations

from collections.abc import Sequence
from random import Random
from typing import Final

from redraft.tools.verify.calls import Call, Finding, finding
from redraft.tools.verify.locks import DRIFT, MARGIN_S, Locks

FAR_UNIX_MS: Final = 1 << 43


class LocksAndClock(Locks):
    def __init__(self, prefix: str) -> None:
        super().__init__(prefix)
        key = f"{prefix}time"
        self.keys = [*self.keys, key]
        self._commands = (("SET", key, "0"), ("PEXPIREAT", key, str(FAR_UNIX_MS)), ("PTTL", key))
        self._first: Call | None = None

    def next_call(self, chance: Random) -> Call:
        if self._first is not None:
            return super().next_call(chance)
        self._first = Call(self._commands, is_write=False)
        return self._first

    def last_reads(self) -> list[Call]:
        """Read the time only if that has worked before, because the user may lack these commands."""
        again = [Call(self._commands, is_write=False)] if self._first and self._first.is_ok else []
        return [*super().last_reads(), *again]

    def check(self, calls: Sequence[Call]) -> Finding | None:
        readings = [call for call in calls if call.is_ok and call.commands == self._commands]
        return super().check(calls) or (_compare(readings[0], readings[-1]) if readings else None)


def _compare(first: Call, last: Call) -> Finding | None:
    passed_s = (first.replies[-1] - last.replies[-1]) / 1000
    least_s, most_s = last.start - first.end, last.end - first.start
    if least_s * (1 - DRIFT) - MARGIN_S <= passed_s <= most_s * (1 + DRIFT) + MARGIN_S:
        return None
    return finding(
        "The servers' time moved",
        f"The time by which keys expire advanced by {passed_s:.2f} s in {least_s:.2f} to {most_s:.2f} s. "
        "That is expected only if most of the servers' clocks were just adjusted.",
        (first, last),
    )
