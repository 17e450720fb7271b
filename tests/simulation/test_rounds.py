"""Operations on shared keys take few rounds of replication, at whichever node their clients are.

Three nodes are in different zones and have slow disks.  Time is virtual, so the figures don't depend on the
machine.  `pytest -n0 -s tests/simulation/test_rounds.py` prints them.
"""

from __future__ import annotations

from functools import partial
from statistics import mean
from typing import NamedTuple

import pytest

from redraft.simulation.scenarios.stage import Stage
from redraft.simulation.workloads.single_commands import tags_of_group
from redraft.transactions.jobs.attempt import Attempt
from tests.simulation.steady_load import INCR, MULTI, POP, PUSH, SCRIPT, Load, measure, on_stage


class Row(NamedTuple):
    """A load and its bounds.  Latencies are in rounds."""

    clients: list[str]
    """The clients of each node."""
    leaders: tuple[int, ...]
    """The leader of each group."""
    mean_max: float
    """The bound on the mean latency of all operations."""
    slowest_max: float
    """The bound on the mean latency of the slowest client."""
    seeds: int = 1
    """The number of runs to average, for a load whose slowest client depends much on the seed."""


ROWS = {
    "script": Row([SCRIPT] * 3, (1,), 1.6, 1.6),
    # This load settles at 1.5 or 1.7 rounds, about equally often.
    "script-beside-writes": Row([SCRIPT, SCRIPT, INCR], (1,), 1.65, 1.65, seeds=8),
    "multi-one-leader": Row([MULTI] * 3, (1, 1, 1), 2.6, 2.6),
    "multi-spread-leaders": Row([MULTI] * 3, (1, 2, 3), 4.3, 4.3),
    "pops-beside-pushes": Row([POP, POP, PUSH, PUSH], (1,), 1.75, 2.0, seeds=12),
    "pops-that-wait": Row([POP, POP, PUSH], (1,), 2.9, 4.2),
    "lone-writers": Row([INCR], (1,), 1.65, 1.8),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", ROWS)
def test_operations_take_few_rounds(name: str) -> None:
    row = ROWS[name]
    load = Load(tuple(row.clients), row.leaders, warm_up_rounds=33, measured_rounds=50)
    runs = [measure(load, seed) for seed in range(1, row.seeds + 1)]
    rounds, slowest_rounds = mean(each.rounds for each in runs), mean(each.slowest_rounds for each in runs)
    print(f"{name}: {rounds:.2f} rounds, and {slowest_rounds:.2f} for the slowest client")
    assert rounds <= row.mean_max
    assert slowest_rounds <= row.slowest_max


def _rounds_until_job(stage: Stage, load: Load, worker: int, pusher: int) -> float:
    events, queue = stage.cluster.events, b"queue" + tags_of_group(stage.cluster, 1)[0]
    stage.transfer(1, 1)
    for node in load.nodes * 3:
        assert stage.call(node, [b"SET", b"warm" + queue, b"up"]) == [b"+OK\r\n"]
    served_us: list[int] = []
    session = stage.process(worker).server.session()
    session.send([[b"BRPOP", queue, b"0"]], lambda _replies: served_us.append(events.now_us))
    stage.wait(150)
    pushed_us = events.now_us
    stage.call(pusher, [b"LPUSH", queue, b"job"])
    stage.until(lambda: served_us, "the job")
    return (served_us[0] - pushed_us) / load.round_us


@pytest.mark.parametrize(
    ("worker", "rounds_max"), [(1, 1.2), (2, 2.2)], ids=["at-the-leader", "at-a-follower"]
)
def test_waiting_worker_is_woken_before_the_push_commits(worker, rounds_max) -> None:
    assert on_stage(Load((), (1,)), partial(_rounds_until_job, worker=worker, pusher=1)) <= rounds_max


@pytest.mark.parametrize("seed", [1, 2])
def test_new_script_that_meets_a_lock_goes_to_the_leader_and_takes_none(seed, monkeypatch) -> None:
    locked, lock = [], Attempt.lock
    monkeypatch.setattr(Attempt, "lock", lambda *arguments: (locked.append(arguments[1]), lock(*arguments)))
    script = SCRIPT.replace("count{1}", "count{2}")
    measure(Load((script, "MSET a{1} 1 a{2} 1; " + script), (1, 1), measured_rounds=68), seed)
    assert not locked
