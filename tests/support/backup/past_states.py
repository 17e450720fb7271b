"""Writes to a cluster and remembers every state that it has had, to judge its copies by."""

from __future__ import annotations

import math
import re
import time
from dataclasses import dataclass

from redraft.base.databases import STANDBY_KEY
from redraft.cli.data.backup import parse_time

CLOCK_ERROR_MS = 100
"""The allowance for the difference between the groups' clocks and the test's."""


class WrongCopyError(AssertionError):
    """A command has succeeded, but its copy is not what it claims."""


@dataclass
class State:
    """The source's keys, and the longest period in which it may have had them."""

    keys: dict[bytes, bytes]
    from_ms: int
    until_ms: float = math.inf


def now_ms() -> int:
    return int(time.time() * 1000)


def time_after(words: str, text: str) -> int:
    """Return the last time that follows `words` in a command's output."""
    return parse_time(re.findall(rf"{words} (\d\S+Z)", text)[-1])


class PastStates:
    """Each write adds a key of its own, so a lost write or one from another history always shows."""

    def __init__(self, chance) -> None:
        self._chance = chance
        self.all = [State({}, 0)]

    @property
    def current(self) -> dict[bytes, bytes]:
        return self.all[-1].keys

    def changed(self, keys, began_ms: int) -> None:
        """Record a change that has just been completed."""
        self.all[-1].until_ms = now_ms()
        self.all.append(State(keys, began_ms))

    def write(self, cluster, count: int = 3) -> None:
        """Run transactions whose keys are usually in several groups."""
        with cluster.client(0) as client:
            for _ in range(count):
                number, began_ms = b"%d" % len(self.all), now_ms()
                grown, deleted = (b"shared:%d" % each for each in self._chance.sample(range(8), 2))
                client.pipeline().set(number, number).append(grown, number).delete(deleted).execute()
                keys = self.current | {number: number, grown: self.current.get(grown, b"") + number}
                keys.pop(deleted, None)
                self.changed(keys, began_ms)

    def check(self, copy, claimed_ms: float, latest_ms: float = math.inf) -> None:
        """Raise WrongCopyError unless the source had the copy's keys at some time in this period."""
        with copy.client(0) as client:
            names = list(set(client.keys()) - {STANDBY_KEY})
            keys = dict(zip(names, client.mget(names) if names else (), strict=True))
        periods = [(each.from_ms, each.until_ms) for each in self.all if each.keys == keys]
        if not periods:
            raise WrongCopyError(f"The source never had this state: {keys}")
        if not any(
            claimed_ms - CLOCK_ERROR_MS <= until_ms and from_ms <= latest_ms + CLOCK_ERROR_MS
            for from_ms, until_ms in periods
        ):
            raise WrongCopyError(f"The copy claims {claimed_ms}, but has the state of {periods}.")
