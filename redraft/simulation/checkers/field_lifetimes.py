"""Checks that hash fields live exactly until their expiry times, by their group's clock.

Each field is written once, and its expiry time is extended at most once.  Clients know only bounds on a
group's clock, and a write with an unknown outcome may take effect at any later time, or never.

- No field expires early: a read returns every acknowledged field that isn't due yet.
- No field expires late: a read returns no field whose expiry time has passed.
- No field reappears: once a reply has shown that it is gone, no later request finds it.
"""

from __future__ import annotations

import math
from collections.abc import Collection
from dataclasses import dataclass, replace
from typing import NamedTuple

from redraft.simulation.world.violations import Checker


class Span(NamedTuple):
    """The lower and upper bounds of a time on a group's clock."""

    earliest_ms: float = -math.inf
    latest_ms: float = math.inf

    def after(self, duration_ms: float) -> Span:
        """Return the bounds shifted later by `duration_ms`."""
        return Span(self.earliest_ms + duration_ms, self.latest_ms + duration_ms)


@dataclass
class Life:
    """What the replies so far have revealed about one hash field's lifetime."""

    deadline: Span
    was_written: bool = False
    is_gone: bool = False


Lives = dict[bytes, Life]


class FieldLifetimes:
    """A model of the fields of one hash.

    Call `known` when sending a read, and pass its result to `found`.
    """

    def __init__(self, key: bytes) -> None:
        self.key = key
        self.lives: Lives = {}

    def known(self) -> Lives:
        """Return a snapshot of what is currently known about each field."""
        return {field: replace(life) for field, life in self.lives.items()}

    def will_write(self, field: bytes) -> None:
        """Record that a request to create `field` is being sent."""
        self.lives[field] = Life(Span())

    def will_extend(self, field: bytes) -> None:
        """Record that a request to extend the expiry time of `field` is being sent."""
        life = self.lives[field]
        life.deadline = Span(life.deadline.earliest_ms)

    def written(self, field: bytes, deadline: Span) -> None:
        """Record that creating or extending `field` was acknowledged."""
        self.lives[field].deadline, self.lives[field].was_written = deadline, True

    def found(self, known: Lives, fields: Collection[bytes], clock: Span) -> None:
        """Check a read that returned exactly `fields` against what was `known` when it was sent."""
        for field in fields:
            self._require(field in self.lives, field, "was never written")
            self._require(field not in known or not known[field].is_gone, field, "has come back")
            life = self.lives[field]
            if field in known and life.deadline.latest_ms < clock.earliest_ms:
                self._require(False, field, f"is still there at {clock}, after {life.deadline}")
        for field, life in known.items():
            if life.was_written and field not in fields:
                is_due = life.deadline.earliest_ms <= clock.latest_ms
                self._require(is_due or life.is_gone, field, f"is gone at {clock}, before {life.deadline}")
                self.lives[field].is_gone = True

    def _require(self, condition: bool, field: bytes, what: str) -> None:
        Checker.FIELD_EXPIRY.require(condition, f"the field {field!r} of {self.key!r} {what}")
