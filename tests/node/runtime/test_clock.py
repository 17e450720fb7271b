"""The clocks of the machine."""

from __future__ import annotations

import json
import os
import random
import subprocess
import sys
import time
from pathlib import Path

import pytest

from redraft.node.runtime.clock import SystemClock
from tests.rules import checks, raft_rules
from tests.support.accel.clock_twin import UnslewedClock
from tests.support.node import scripted_clocks
from tests.support.node.scripted_clocks import Kernel, Step
from tests.support.storage.syscall_recorder import compiled

START: Step = (0, 0, 0, [])
SLEWS = (-0.101, -1 / 12, 0, 1 / 12, 0.101)


def play(steps: list[Step]) -> list[tuple[float, float, float]]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(time, "clock_gettime", (kernel := Kernel()).read_s)
        return kernel.play(steps, UnslewedClock().now_ms)


def random_steps(suspends_ms: tuple[float, ...]) -> list[Step]:
    rng, lengths_ms = random.Random(1), (0, 0, 0, 0.01, 0.9, 3, 500, 60_000)

    def length_ms() -> float:
        return rng.choice(lengths_ms) + rng.uniform(0, 0.1)  # Equal delays would leave a choice to rounding.

    return [
        (length_ms(), rng.choice(SLEWS), rng.choice(suspends_ms), [length_ms() for _ in range(11)])
        for _ in range(1000)
    ]


@checks(raft_rules.LEASE_CLOCK_COUNTS_SUSPENSION)
@pytest.mark.parametrize("slew", SLEWS)
@pytest.mark.parametrize("delays_ms", [[], [0, 0, 0, 300], [0, 0, 0, 0, 300]])
def test_clock_includes_the_time_while_suspended(slew: float, delays_ms: list[float]) -> None:
    """CLOCK_MONOTONIC stops while the machine is suspended, so a leader would resume with a valid lease."""
    steps = [START, (60_000, slew, 0, []), (10, slew, 2000, delays_ms), (10, slew, 0, [])]
    *_, (true_ms, read_ms, _after_ms) = play(steps)
    assert read_ms - true_ms == pytest.approx(Kernel.slewed_ms, abs=abs(slew) * (10 + sum(delays_ms)) + 0.001)


@checks(raft_rules.LEASE_CLOCK_COUNTS_SUSPENSION)
def test_no_slew_and_no_delay_between_reads_moves_the_clock() -> None:
    for before_ms, read_ms, after_ms in play([START, *random_steps((0,))]):
        assert before_ms - 0.001 <= read_ms - Kernel.slewed_ms <= after_ms + 0.001


@checks(raft_rules.LEASE_CLOCK_COUNTS_SUSPENSION)
def test_clock_agrees_with_its_specification_and_never_goes_back(tmp_path: Path) -> None:
    steps = random_steps((0, 0, 0, 0.5, 40, 3_600_000))
    library = compiled(tmp_path, Path(__file__).with_name("scripted_clocks.c"))
    printed = subprocess.check_output(
        [sys.executable, scripted_clocks.__file__],
        input=json.dumps(steps).encode(),
        env=os.environ | {"LD_PRELOAD": str(library)},
    )
    readings = [read_ms for _before_ms, read_ms, _after_ms in json.loads(printed)]
    assert readings == pytest.approx([read_ms for _before_ms, read_ms, _after_ms in play(steps)], abs=0.01)
    assert readings == sorted(readings)


def test_wall_clock_agrees_with_its_specification() -> None:
    assert time.time() * 1000 - 0.01 <= SystemClock().wall_ms() <= time.time() * 1000 + 0.01
