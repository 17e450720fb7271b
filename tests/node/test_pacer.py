"""The rate of background work, against a model of a node whose latency rises with that work."""

from __future__ import annotations

import math
from dataclasses import dataclass, field

import pytest

from redraft.base.configuration.config import Config
from redraft.base.errors import ConfigError
from redraft.base.histogram import Histogram
from redraft.base.limits import MIB, TICK_MS
from redraft.node.runtime.pacer import FLOOR_BYTES_PER_S, PERIOD_MS, Pacer
from tests.node.cluster_in_memory import elected_cluster

DISK_BYTES_PER_S = 400 * MIB


@dataclass
class Model:
    """One signal is `latency_ms`, and ten times that while more than `harmless` bytes a second move."""

    signal: str = "commit"
    harmless: float = math.inf
    latency_ms: float = 2.0
    has_clients: bool = True
    log_bytes_per_s: int = 0
    cap: int = 0
    pins_log: bool = True
    now_ms: float = 1000.0
    times: dict[str, Histogram] = field(default_factory=lambda: {"commit": Histogram(), "sync": Histogram()})

    def __post_init__(self) -> None:
        self.pacer = Pacer(lambda: self.now_ms, lambda: self.cap, self.times["commit"])
        self.pacer.sync_times = lambda: self.times["sync"]
        self.times["loop"] = self.pacer.tick_delays
        self.budget = self.pacer.budget(pins_log=self.pins_log)

    def rate(self, seconds: int = 20) -> float:
        """Work for 20 s, and return the rate of the following seconds."""
        periods = [self._period() for _ in range(int((20 + seconds) * 1000 / PERIOD_MS))]
        return sum(periods[int(20_000 / PERIOD_MS) :]) / seconds

    def _period(self) -> int:
        moved = 0
        for _ in range(int(PERIOD_MS / TICK_MS)):
            self.now_ms += TICK_MS
            piece = int(max(0, min(self.budget.available, DISK_BYTES_PER_S * TICK_MS / 1000)))
            self.budget.spend(piece)
            moved += piece
        factor = 10 if moved * 1000 / PERIOD_MS > self.harmless else 1
        self.times[self.signal].add(int(self.latency_ms * 1000 * factor))
        self.pacer.end_period(self.has_clients, int(self.log_bytes_per_s * PERIOD_MS / 1000))
        return moved


def test_pacer_sets_no_limit_without_clients() -> None:
    assert Model(has_clients=False, harmless=0).rate() == pytest.approx(DISK_BYTES_PER_S)


def test_pacer_reaches_full_speed_if_clients_do_not_suffer() -> None:
    assert Model().rate() > 0.9 * DISK_BYTES_PER_S


@pytest.mark.parametrize("signal", ["commit", "sync", "loop"])
def test_pacer_stays_near_the_rate_that_does_no_harm(signal: str) -> None:
    assert 70 * MIB < Model(signal, harmless=100 * MIB).rate() < 110 * MIB


def test_pacer_follows_a_baseline_that_changes_during_the_work() -> None:
    """More clients come; their latency is not the fault of the work."""
    model = Model()
    model.rate()
    model.latency_ms = 30
    assert model.rate() > 0.9 * DISK_BYTES_PER_S


def test_pacer_keeps_a_floor_that_outruns_the_log() -> None:
    """Also the log of a peer; but not for work that itself makes the log grow."""
    assert Model(harmless=4 * MIB).rate() == pytest.approx(FLOOR_BYTES_PER_S, rel=0.1)
    assert Model(harmless=4 * MIB, log_bytes_per_s=50 * MIB).rate() > 90 * MIB
    assert Model(harmless=4 * MIB, log_bytes_per_s=50 * MIB, pins_log=False).rate() < 20 * MIB
    model = Model(harmless=4 * MIB)
    model.rate()
    model.pacer.raise_floor(80 * MIB)
    assert model.pacer.is_paused or model.budget.bytes_per_s == 80 * MIB
    assert model.rate() < 20 * MIB


@pytest.mark.parametrize("has_clients", [False, True])
@pytest.mark.parametrize("cap", [MIB // 16, 5 * MIB])
def test_setting_caps_the_rate_below_the_floor(cap: int, has_clients: bool) -> None:
    assert 0.9 * cap < Model(cap=cap, has_clients=has_clients, log_bytes_per_s=50 * MIB).rate() <= 1.01 * cap


def test_setting_is_zero_or_large_enough_to_end() -> None:
    with pytest.raises(ConfigError, match="0 or at least 65536"):
        Config(snapshot_bytes_per_s=1000)


def test_node_limits_background_work_only_while_it_serves_clients() -> None:
    cluster = elected_cluster()
    pacers = [node.context.pacer for node in cluster.nodes.values()]
    cluster.run(3000)
    assert all(pacer.bytes_per_s == math.inf for pacer in pacers)
    cluster.run(2000, until=lambda: not cluster.ask(1, [b"INCR", b"n"], write=True))
    assert all(pacer.bytes_per_s < math.inf for pacer in pacers)
