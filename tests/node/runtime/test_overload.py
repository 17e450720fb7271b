"""A node's waits follow from how busy it is, and from how much of a core it gets."""

from __future__ import annotations

import pytest

from redraft.node.runtime.overload import WAVE_CPU_MS, Overload


class Machine:
    """A clock, and a node that measures its load every 100 ms."""

    def __init__(self):
        self.totals = dict.fromkeys(("now", "busy", "cpu"), 0.0)
        self.now_ms, self.busy_ms, self.cpu_ms = (lambda name=name: self.totals[name] for name in self.totals)
        self.load = Overload(self)

    def run(self, *, busy, cpu, samples=50, sample_ms=100, forwards=True):
        for _ in range(samples):
            for name, share in zip(self.totals, (1, busy, cpu), strict=True):
                self.totals[name] += share * sample_ms
            self.load.measure(forwards=forwards)
        return self.load


@pytest.mark.parametrize(("busy", "cpu"), [(0, 0), (0.75, 0.75), (0.3, 0.01)])
def test_node_that_keeps_up_waits_for_nothing(busy, cpu):
    load = Machine().run(busy=busy, cpu=cpu)
    assert (load.wave_ms, load.is_starved) == (0, False)


@pytest.mark.parametrize(("cpu", "slowdown"), [(1.5, 1), (1, 1), (0.5, 2), (0.1, 10), (0, 16)])
def test_waits_are_measured_in_cpu_time(cpu, slowdown):
    load = Machine().run(busy=1, cpu=cpu)
    assert load.wave_ms == pytest.approx(slowdown * WAVE_CPU_MS)
    assert load.is_starved == (slowdown >= 10)


def test_node_with_every_replica_never_waits():
    load = Machine().run(busy=1, cpu=0.1, forwards=False)
    assert (load.wave_ms, load.is_starved) == (0, True)


def test_one_long_command_is_no_overload():
    assert Machine().run(busy=1, cpu=1, samples=1, sample_ms=30_000).wave_ms == 0


def test_waits_end_with_the_overload():
    machine = Machine()
    machine.run(busy=1, cpu=0.1)
    assert machine.run(busy=0.2, cpu=0.02, samples=1).wave_ms == 0


def test_slowdown_outlasts_a_short_wait_for_other_nodes():
    machine = Machine()
    machine.run(busy=1, cpu=0.1)
    assert machine.run(busy=0, cpu=0, samples=5).is_starved
    assert machine.run(busy=0, cpu=0).slowdown == 1
