"""Gives the features of a run their turns, so that even a short campaign has each in its exact share.

Independent draws would multiply the probabilities of features that depend on each other, and leave some out
of the first hundred runs.  Here, consecutive runs go through a feature's options like a deck of cards.  Each
feature shuffles its deck anew in each round, so all combinations still come up.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from typing import TypeVar

_Option = TypeVar("_Option")


class Rotation:
    """The turns of the run with one serial number."""

    def __init__(self, serial: int) -> None:
        self._serial = serial

    def _dealt(self, feature: str, options: Sequence[_Option]) -> list[_Option]:
        """Return the options of this round's runs, up to and including this one."""
        rounds, at = divmod(self._serial, len(options))
        return random.Random(f"{feature} {rounds}").sample(options, len(options))[: at + 1]

    def turn(self, feature: str, options: Sequence[_Option]) -> _Option:
        return self._dealt(feature, options)[-1]

    def has(self, feature: str, times: int, of: int) -> bool:
        """Return True for `times` of every `of` runs."""
        return self.turn(feature, range(of)) < times

    def among(self, feature: str, options: Sequence[_Option], counts: Callable[[_Option], bool]) -> Rotation:
        """Return this run's turns in the series of those runs whose option of a feature `counts`."""
        earlier = self._serial // len(options) * sum(map(counts, options))
        return Rotation(earlier + sum(map(counts, self._dealt(feature, options)[:-1])))
