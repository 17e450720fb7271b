"""The lock workload: clients take locks with SET NX PX and never release them, so each must last its time.

A lock's life is measured on the client's monotonic clock, from before the owner's request until after the
reply that shows it gone.  Delays therefore only lengthen it, and no wall clock has to be right.
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from random import Random
from typing import Final

from redraft.tools.verify.calls import Call, Finding, finding

LIVES_MS: Final = (1000, 2000, 10_000)
"""The time to live of each lock."""
DRIFT: Final = 0.03
"""The share of its life that a lock may lose: 1% by the guarantee, and 2% for clocks of different speeds."""
MARGIN_S: Final = 0.2
"""What a lock may lose besides: 0.1 s by the guarantee, and as much for the differences of right clocks."""


class Locks:
    def __init__(self, prefix: str, lives_ms: Sequence[int] = LIVES_MS) -> None:
        self._lives_ms = {f"{prefix}lock:{number}": each for number, each in enumerate(lives_ms)}
        self.keys = list(self._lives_ms)
        self._serial = itertools.count(1)

    def next_call(self, chance: Random) -> Call:
        """Return an attempt to take a lock, or a read of its owner."""
        key = chance.choice(list(self._lives_ms))
        if chance.random() < 0.5:
            return Call((("GET", key),), is_write=False)
        words = ("SET", key, f"o{next(self._serial)}", "NX", "PX", str(self._lives_ms[key]))
        return Call((words,), is_write=True)

    def last_reads(self) -> list[Call]:
        return [Call((("GET", key),), is_write=False) for key in self._lives_ms]

    def check(self, calls: Sequence[Call]) -> Finding | None:
        """Return the proof that a lock ended early, or None."""
        for key, life_ms in self._lives_ms.items():
            answered = [call for call in calls if call.is_ok and call.commands[0][1] == key]
            least_s = life_ms / 1000 * (1 - DRIFT) - MARGIN_S
            for grant, other in itertools.product(filter(is_grant, answered), answered):
                if other.end < grant.start + least_s and _shows_end(other, grant, least_s):
                    return finding(
                        "A lock ended early",
                        f"A lock of {life_ms / 1000:g} s was free or had another owner within "
                        f"{max(other.end, grant.end) - grant.start:.2f} s.",
                        (grant, other),
                    )
        return None


def is_grant(call: Call) -> bool:
    """Return whether a call is known to have taken its lock."""
    return call.is_ok and call.is_write and call.replies[0] is not None


def _shows_end(call: Call, grant: Call, least_s: float) -> bool:
    """Return whether a call found a granted lock gone, and can't have come before the grant."""
    if call.is_write:
        return call is not grant and is_grant(call) and grant.end < call.start + least_s
    return call.start > grant.end and call.replies[0] != grant.commands[0][2]
