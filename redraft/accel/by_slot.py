"""Compact per-slot counters and sets of slots.

Size matters because each replica has several, and a node may have thousands of replicas.  In
`native/engine/by_slot.c`, the counters take 1 KiB plus 1 KiB for each page of 128 slots that has been
written, and a set takes 2 KiB.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import compress
from typing import Final

from redraft.accel._engine import SlotNumbers, SlotSet
from redraft.accel.scan import SLOTS

_ALL_SLOTS: Final = tuple(range(SLOTS))


def by_slot(numbers: Sequence[int]) -> SlotNumbers:
    """Convert a sequence indexed by slot to SlotNumbers.  An empty sequence gives all zeros."""
    return SlotNumbers(dict(zip(compress(_ALL_SLOTS, numbers), filter(None, numbers), strict=True)))


__all__ = ["SlotNumbers", "SlotSet", "by_slot"]
