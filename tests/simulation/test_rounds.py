"""Operations on shared keys take few rounds of replication, at whichever node their clients are.

Three nodes are in different zones and have slow disks.  Time is virtual, so the figures don't depend on the
machine.  `pytest -n0 -s tests/simulation/test_rounds.py` prints them.
"""

from __future__ import annotations

from typing import NamedTuple

import pytest

from redraft.transactions.attempt import Attempt
from tests.simulation.steady_load import INCR, MULTI, POP, PUSH, SCRIPT, Load, measure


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


ROWS = {
    "script": Row([SCRIPT] * 3, (1,), 1.9, 2.5),
    "script-beside-writes": Row([SCRIPT, SCRIPT, INCR], (1,), 1.9, 2.5),
    "multi-one-leader": Row([MULTI] * 3, (1, 1, 1), 2.6, 2.6),
    "multi-spread-leaders": Row([MULTI] * 3, (1, 2, 3), 4.3, 4.3),
    "pops-beside-pushes": Row([POP, POP, PUSH, PUSH], (1,), 1.7, 1.8),
    "pops-that-wait": Row([POP, POP, PUSH], (1,), 2.9, 4.2),
    "lone-writers": Row([INCR], (1,), 1.65, 1.8),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", ROWS)
def test_operations_take_few_rounds(name: str) -> None:
    row = ROWS[name]
    costs = measure(Load(tuple(row.clients), row.leaders, warm_up_rounds=33, measured_rounds=50))
    print(f"{name}: {costs.rounds:.2f} rounds, and {costs.slowest_rounds:.2f} for the slowest client")
    assert costs.rounds <= row.mean_max
    assert costs.slowest_rounds <= row.slowest_max


@pytest.mark.parametrize("seed", [1, 2])
def test_new_script_that_meets_a_lock_goes_to_the_leader_and_takes_none(seed, monkeypatch) -> None:
    locked, lock = [], Attempt.lock
    monkeypatch.setattr(Attempt, "lock", lambda *arguments: (locked.append(arguments[1]), lock(*arguments)))
    script = SCRIPT.replace("count{1}", "count{2}")
    measure(Load((script, "MSET a{1} 1 a{2} 1; " + script), (1, 1), measured_rounds=68), seed)
    assert not locked
