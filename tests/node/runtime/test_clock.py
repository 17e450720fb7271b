"""The clocks of the machine."""

from __future__ import annotations

import time

import pytest

from redraft.accel.clock import now_ms_python, wall_ms_python
from redraft.node.runtime.clock import SystemClock
from tests.rules import checks, raft_rules


@checks(raft_rules.LEASE_CLOCK_COUNTS_SUSPENSION)
def test_clock_includes_the_time_while_suspended(monkeypatch: pytest.MonkeyPatch) -> None:
    """CLOCK_MONOTONIC stops while the machine is suspended, so a leader would resume with a valid lease."""
    slept_s = 3600.0
    clocks = {time.CLOCK_BOOTTIME: 100.0 + slept_s, time.CLOCK_MONOTONIC: 100.0}
    monkeypatch.setattr(time, "clock_gettime", clocks.__getitem__)
    monkeypatch.setattr(time, "monotonic", lambda: clocks[time.CLOCK_MONOTONIC])
    assert now_ms_python() == (100.0 + slept_s) * 1000


def test_clock_agrees_with_its_specification() -> None:
    clock = SystemClock()
    for read, specified in ((clock.now_ms, now_ms_python), (clock.wall_ms, wall_ms_python)):
        assert specified() - 0.01 <= read() <= specified() + 0.01
