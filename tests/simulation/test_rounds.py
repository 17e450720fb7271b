"""Operations on shared keys take few rounds of replication, at whichever node their clients are.

Three nodes are in different zones and have slow disks.  Time is virtual, so the figures don't depend on the
machine.  `pytest -n0 -s tests/simulation/test_rounds.py` prints them.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache, partial
from statistics import mean
from typing import NamedTuple

import pytest

from redraft.node.control.leader_balance import LeaderBalance
from redraft.simulation.runs.run import Shape
from redraft.simulation.scenarios.stage import Scenario, Stage
from redraft.simulation.workloads.single_commands import tags_of_group
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.machine import Process
from redraft.simulation.world.patching import replaced
from redraft.transactions.attempt import Attempt

HOP_US, SYNC_US, TURN_US = 500, 2000, 30
ROUND_US = 2 * HOP_US + SYNC_US
WARM_UP_MS, MEASURED_MS = 100, 150
SETTINGS = {"read_mode": "lease", "request_timeout_ms": 5000, "entry_bytes_max": 1 << 20}

# A client repeats one pipeline.  "{N}" stands for a hash tag of group N.
SCRIPT = ["EVAL return(redis.call('INCRBY',KEYS[1],redis.call('INCR',KEYS[2]))) 2 sum{1} count{1}"]
MULTI = ["MULTI", "INCR count{1}", "INCR count{2}", "INCR count{3}", "EXEC"]
INCR = ["INCR count{1}"]
PUSH, POP = ["RPUSH queue{1} job"], ["BLPOP queue{1} 1"]


class Row(NamedTuple):
    """A load and its bounds.  Latencies are in units of ROUND_US."""

    clients: list[list[str]]
    """The clients of each node."""
    leaders: tuple[int, ...]
    """The leader of each group."""
    mean_max: float
    """The bound on the mean latency of all operations."""
    slowest_max: float
    """The bound on the mean latency of the slowest client."""


ROWS = {
    "script": Row([SCRIPT] * 3, (1,), 1.9, 2.5),
    "script-beside-writes": Row([SCRIPT, SCRIPT, INCR], (1,), 1.9, 2.5),
    "multi-one-leader": Row([MULTI] * 3, (1, 1, 1), 2.6, 2.6),
    "multi-spread-leaders": Row([MULTI] * 3, (1, 2, 3), 4.3, 4.3),
    "pops-beside-pushes": Row([POP, POP, PUSH, PUSH], (1,), 1.7, 1.8),
    "pops-that-wait": Row([POP, POP, PUSH], (1,), 2.9, 4.2),
    "lone-writers": Row([INCR], (1,), 1.65, 1.8),
}


class Disk:
    """Syncs only what was written before the sync began.  The simulator's own disk includes later writes."""

    def __init__(self, process: Process) -> None:
        self._process, self._events = process, process._events
        self._is_busy = self._has_work = False

    def request(self) -> None:
        self._has_work = True
        if not self._is_busy:
            self._is_busy = True
            self._events.after(0, self._begin)

    def _begin(self) -> None:
        self._has_work = False
        self._process.log.step()
        self._events.after(SYNC_US, partial(self._process.run_in_turn, self._end))

    def _end(self) -> None:
        self._is_busy, worker = False, self._process.worker
        self._process.node.on_durable()
        if worker.step():
            worker.take_done()
        if self._has_work or worker.busy:
            self.request()


class Client:
    """Repeats a pipeline, and notes the latency of each operation that overlaps the measured time."""

    def __init__(self, stage: Stage, node: int, commands: list[list[bytes]]) -> None:
        self._events = stage.cluster.events
        self._send: Callable[..., None] = partial(stage.process(node).server.session().send, commands)
        self._from_us = self._events.now_us + WARM_UP_MS * MS
        self.rounds: list[float] = []
        self.is_measured = self.is_stopped = False
        self._begin()

    def _begin(self) -> None:
        self._send(partial(self._end, self._events.now_us))

    def _end(self, began_us: int, replies: list[bytes] | None) -> None:
        if self.is_stopped:
            return
        assert replies
        assert not replies[-1].startswith((b"-", b"*-1")), replies
        now_us = self._events.now_us
        if now_us > self._from_us and not self.is_measured:
            self.rounds.append((now_us - began_us) / ROUND_US)
            self.is_measured = now_us > self._from_us + MEASURED_MS * MS
        self._begin()


def measure(row: Row, seed: int = 1) -> list[list[float]]:
    """Return the latencies of each client."""
    clients: list[Client] = []

    def load(stage: Stage) -> None:
        tags = [""]
        for group, leader in enumerate(row.leaders, start=1):
            stage.transfer(leader, group)
            tags.append(tags_of_group(stage.cluster, group)[0].decode())
        stage.wait(100)
        pipelines = [[line.format(*tags).encode().split() for line in lines] for lines in row.clients]
        clients.extend(Client(stage, node, each) for node in stage.cluster.machines for each in pipelines)
        stage.until(lambda: all(each.is_measured for each in clients), "the last replies")
        for each in clients:
            each.is_stopped = True

    shape = Shape(groups=len(row.leaders), front_ends=True, settings=SETTINGS)
    stage = Stage(seed, Scenario("rounds", shape, load))
    # Nodes remember their shortest round, so the delays must apply from the start.
    stage.network.conditions.latency_us = (HOP_US, HOP_US + 40)
    stage.cluster.reads_all = True
    for machine in stage.cluster.machines.values():
        machine.turn_duration_us = TURN_US
    disk_of = cache(Disk)
    with (
        replaced(LeaderBalance, balance=lambda _self: None),
        replaced(Process, _schedule_disk=lambda process: disk_of(process).request()),
    ):
        stage.execute()
    return [each.rounds for each in clients]


@pytest.mark.parametrize("name", ROWS)
def test_operations_take_few_rounds(name: str) -> None:
    by_client = measure(ROWS[name])
    overall, slowest = mean(each for own in by_client for each in own), max(map(mean, by_client))
    print(f"{name}: {overall:.2f} rounds, and {slowest:.2f} for the slowest client")
    assert overall <= ROWS[name].mean_max
    assert slowest <= ROWS[name].slowest_max


@pytest.mark.parametrize("seed", [1, 2])
def test_new_script_that_meets_a_lock_goes_to_the_leader_and_takes_none(seed, monkeypatch) -> None:
    locked, lock = [], Attempt.lock
    monkeypatch.setattr(Attempt, "lock", lambda *arguments: (locked.append(arguments[1]), lock(*arguments)))
    script = [SCRIPT[0].replace("count{1}", "count{2}")]
    measure(Row([script, ["MSET a{1} 1 a{2} 1", *script]], (1, 1), 0, 0), seed)
    assert not locked
