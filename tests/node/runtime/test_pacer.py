"""The rate of background work, against a model of a node whose latency rises with that work."""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from typing import Any
from unittest.mock import Mock

import pytest

from redraft.base.configuration.config import Config
from redraft.base.errors import ConfigError
from redraft.base.histogram import Histogram
from redraft.base.limits import MIB, TICK_MS
from redraft.node.runtime.pacer import (
    FLOOR_BYTES_PER_S,
    MIGRATION_BYTES_PER_S,
    MIGRATION_FLOOR_BYTES_PER_S,
    PERIOD_MS,
    REPAIR_BYTES_PER_S,
    ROUND_MS,
    Pacer,
)
from tests.support.node.cluster_in_memory import elected_cluster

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
    unharmed: int = 0
    """The number of further requests in a period, which are never delayed."""
    pins_log: bool = True
    is_migration: bool = False
    clients_share: float = 0.0
    """The share of the event loop's time that the clients take."""
    cpu_bytes_per_s: float = math.inf
    """The rate at which the work alone would fill the event loop."""
    busy_ms: float = 0.0
    now_ms: float = 1000.0
    times: dict[str, Histogram] = field(default_factory=lambda: {"commit": Histogram(), "sync": Histogram()})

    def __post_init__(self) -> None:
        self.pacer = Pacer(
            Mock(now_ms=lambda: self.now_ms, wall_ms=lambda: self.now_ms, busy_ms=lambda: self.busy_ms),
            lambda: self.cap,
            self.times["commit"],
        )
        self.pacer.pace_compactions = lambda _bytes_per_s: 0
        self.pacer.sync_times = lambda: self.times["sync"]
        self.times["loop"] = self.pacer.tick_delays
        self.times["import"] = self.pacer.import_times
        self.budget = self.pacer.budget(pins_log=self.pins_log, is_migration=self.is_migration)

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
        self.busy_ms += min(self.clients_share * PERIOD_MS + 1000 * moved / self.cpu_bytes_per_s, PERIOD_MS)
        factor = 10 if moved * 1000 / PERIOD_MS > self.harmless else 1
        self.times[self.signal].add(int(self.latency_ms * 1000 * factor))
        self.times[self.signal].add(int(self.latency_ms * 1000), self.unharmed)
        self.pacer.end_period(self.has_clients, int(self.log_bytes_per_s * PERIOD_MS / 1000))
        return moved


def test_pacer_sets_no_limit_without_clients() -> None:
    assert Model(has_clients=False, harmless=0).rate() == pytest.approx(DISK_BYTES_PER_S)


def test_pacer_reaches_full_speed_if_clients_do_not_suffer() -> None:
    assert Model().rate() > 0.9 * DISK_BYTES_PER_S


@pytest.mark.parametrize("signal", ["commit", "sync", "loop"])
def test_pacer_stays_near_the_rate_that_does_no_harm(signal: str) -> None:
    assert 70 * MIB < Model(signal, harmless=100 * MIB).rate() < 110 * MIB


def test_pacer_slows_down_for_delays_that_hardly_change_the_mean() -> None:
    assert Model(harmless=100 * MIB, unharmed=50).rate() < 110 * MIB


def test_pacers_pause_at_the_same_time() -> None:
    """It does not matter when their work began."""
    for began_ms in (1000, 2340):
        model = Model(now_ms=began_ms)
        model.rate()
        model.now_ms += -model.now_ms % ROUND_MS
        model.budget.spend(MIB)
        assert not model.pacer.is_paused
        model.pacer.tick(model.now_ms, {})
        assert model.pacer.is_paused


def test_receiver_is_paced_while_its_sender_has_clients() -> None:
    model = Model("loop", has_clients=False, harmless=4 * MIB)
    for _ in range(40):
        model.pacer.raise_floor(REPAIR_BYTES_PER_S)
        moved = model._period()
    assert moved * 1000 / PERIOD_MS == pytest.approx(REPAIR_BYTES_PER_S, rel=0.01)
    assert model.rate() == pytest.approx(DISK_BYTES_PER_S)


@pytest.mark.parametrize(("log_rate", "expected"), [(0, FLOOR_BYTES_PER_S), (5 * MIB, 50 * MIB)])
def test_compactions_are_paced_but_outrun_the_writes(log_rate: int, expected: int) -> None:
    model = Model(harmless=4 * MIB, log_bytes_per_s=log_rate)
    model.rate()
    model.pacer.pace_compactions = pace = Mock(return_value=MIB)
    model.pacer.tick(model.now_ms, {})
    pace.assert_called_once_with(pytest.approx(expected))
    assert model.pacer.spent_bytes == MIB


def test_compactions_are_not_paced_while_the_disk_needs_their_space() -> None:
    model = Model(harmless=4 * MIB)
    model.rate()
    model.pacer.pace_compactions = pace = Mock(return_value=MIB)
    model.pacer.hurries_compactions = True
    model.pacer.tick(model.now_ms, {})
    pace.assert_called_once_with(float("inf"))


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


def migration(signal: str = "commit", **options: Any) -> Model:
    return Model(signal, pins_log=False, is_migration=True, **options)


def test_migration_keeps_its_rate_while_clients_wait_only_a_little_longer() -> None:
    assert Model(harmless=MIB, latency_ms=1).rate() == pytest.approx(FLOOR_BYTES_PER_S, rel=0.1)
    assert migration(harmless=MIB, latency_ms=1).rate() == pytest.approx(MIGRATION_BYTES_PER_S, rel=0.1)


@pytest.mark.parametrize("options", [{}, {"has_clients": False, "clients_share": 1.0}])
def test_migration_reaches_full_speed_if_no_client_suffers(options: dict[str, Any]) -> None:
    assert migration(**options).rate() > 0.9 * DISK_BYTES_PER_S


@pytest.mark.parametrize("signal", ["commit", "sync", "loop", "import"])
def test_migration_gives_way_to_long_delays_but_never_stops(signal: str) -> None:
    assert 15 * MIB < migration(signal, harmless=20 * MIB, latency_ms=4).rate() < 20 * MIB
    assert migration(signal, harmless=MIB, latency_ms=4).rate() == pytest.approx(
        MIGRATION_FLOOR_BYTES_PER_S, rel=0.1
    )


@pytest.mark.parametrize(("clients_share", "least", "most"), [(0.2, 22, 30), (0.5, 14, 18), (1.0, 10.8, 12)])
def test_migration_takes_only_spare_cpu_time(clients_share: float, least: float, most: float) -> None:
    """Requests that queue for the CPU also wait during a pause, so their latency seems usual."""
    model = migration(latency_ms=100, clients_share=clients_share, cpu_bytes_per_s=40 * MIB)
    assert least * MIB < model.rate() < most * MIB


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
