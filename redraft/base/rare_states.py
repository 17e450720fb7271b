"""Names for the rare states that the simulator must reach.

Call `reached` with a literal name, in a branch that only a fault, a race or an operator leads to.  The
simulator finds the names in the source, counts them, and aims faults at them.  Steady traffic must pass no
such call, so that the names cost a server nothing.
"""

from __future__ import annotations

from collections.abc import Callable

observers: list[Callable[[str], None]] = []
"""The callbacks that receive each name.  A server has none."""


def reached(name: str) -> None:
    for observe in observers:
        observe(name)
