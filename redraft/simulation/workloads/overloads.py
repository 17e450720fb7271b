"""Makes nodes behave as if they were overloaded, which a simulated node never is.

Each node changes at random between calm and overloaded (`redraft.node.runtime.overload`), so waves begin and
end amid the run's faults.  A run has few clients and groups, so the thresholds for waves and for mixed
batches of reads are lowered too.  Now and then, new connections must also wait for admission.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

from redraft.node.runtime.overload import Overload
from redraft.server.clients.admission import Admission
from redraft.server.execution import waves
from redraft.simulation.world.patching import replaced, wrapped
from redraft.transactions.reads import late_groups

WAVES_MS = (0.0, 3.0, 12.0, 12.0)
ADMISSION_SHARE = 0.2
LATE_GROUPS_MS = (3.0, 40.0)
"""The possible times after which a mixed batch gives up on a group.  The shorter is often exceeded."""


@contextmanager
def overloaded_nodes(rng: random.Random, counts: Counter[str]) -> Iterator[None]:
    """Replace the nodes' measurement of their load, and count the waves that have waited."""
    end_wait, needs_admission = waves.Waves._end_wait, False

    def measure(load: Overload, *, forwards: bool) -> None:  # noqa: ARG001 - all nodes act as if they did
        nonlocal needs_admission
        load.wave_ms, needs_admission = rng.choice(WAVES_MS), rng.random() < ADMISSION_SHARE

    def counted(wave: waves.Waves) -> None:
        counts["delayed wave"] += 1
        end_wait(wave)

    with (
        replaced(Overload, measure=measure, late_ms=rng.choice(LATE_GROUPS_MS)),
        replaced(waves.Waves, _end_wait=counted),
        wrapped(Admission, is_on=lambda is_on, admission: needs_admission or is_on(admission)),
        replaced(waves, CLIENTS_MIN=1),
        replaced(late_groups, LEFT_OUT_MS=50.0),
    ):
        yield
