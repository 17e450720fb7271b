"""How much the random and exhaustive tests do: a little by default, much more in a campaign.

docs/internals/testing.md describes `pytest --campaign`.  The choice is kept in the environment, which the
worker processes of pytest-xdist inherit.

The tests marked `campaign` are too long for CI.  They cover these subjects:

- Simulator: new seeds; how often rare states occur; what each heuristic gains; planted races.
- Backups: restores to random times amid transactions, splits and merges; a split at each step of a backup;
  random backup chains against a model.
- Copies: faults that must break their law; backups, archives and standbys through an upgrade.
- Imports, backups and Redis replicas: steady writes while the logs are compacted many times.
- Redis replicas: kills, splits and merges; the limit on the number of Redis replicas.
- Compatibility: rolling upgrades from the previous release, and rollbacks, on each engine, with snapshots and
  splits; whole-cluster upgrades from each release; nodes that skip one; a 0.2 store on a nearly full disk;
  the data directories that the sample lacks.
- Full disks: a tmpfs that runs out of blocks or inodes at each step of a split or transfer (needs `unshare`,
  `nsenter` and a mount namespace); the drill of full disks with larger disks and other values; drawn writes.
- Restores and pods: new nodes that fail or are killed while they restore; the whole life of pods.
- Slots, groups and blocked clients: `CLUSTER MIGRATION`, empty groups, splits and merges under load; random
  changes while nodes are killed; clusters that use only `hash`.
- Scripts: counting through kills, migrations and splits, and through a rolling upgrade.
- Partitions and stalled leaders: one-way partitions; each read mode.
- Restarts: each node in turn, a majority, all nodes.
- Membership: growing and shrinking under load; growing from one node to three; `redraft recover`; a lost
  disk; a damaged snapshot or log; an engine change; rejected changes.
- Processes: a machine that is killed while it shrinks; the machine drill.
- Controller: a node that dies permanently; switching the controller off and on; a plan for 10,000 groups.
- Cluster clients: `redis-cli`, `redis-benchmark` and redis-py while slots migrate and nodes die.
- Plain clients: `redraft verify` on twelve overloaded nodes, while nodes are killed and slots move.
- Crash loops: further engines, and further ways in which a node dies.
- Extreme values and requests: all extreme values on each way out of a cluster and back; more requests.
- Tests marked `matrix`: the combinations of parameters that the sample lacks.
- The README: every line, with its installation and its tests, in a fresh clone.
- Frameworks with many dependencies, such as LlamaIndex and mem0.
- Limits and benchmarks: a 512 MB value; the benchmark programs.
"""

from __future__ import annotations

import os
from collections.abc import Hashable, Iterable, Sequence, Set
from pathlib import Path

TIMES = "TEST_CAMPAIGN_TIMES"
SEED = "TEST_CAMPAIGN_SEED"
TESTS = Path(__file__).resolve().parents[1]

PARTS = {
    "commands": ("accel", "base", "commands", "search", "server", "storage", "transactions"),
    "nodes": ("node", "raft", "replica", "rules", "topology"),
    "simulator": ("simulation",),
    # These plant a bug or switch a heuristic off, and require the simulator to notice.
    "planted": (
        "simulation/test_campaign.py",
        "simulation/test_heuristics.py",
        "simulation/test_mutations.py",
    ),
    "room": ("cluster/faults/test_deleting_makes_room.py",),
    "faults": ("cluster/faults",),
    "clusters": ("cli", "cluster", "deploy", "project", "testing"),
    "copies": ("cluster/transfer", "tools"),
    "upgrades": ("compatibility",),
    # These keep all cores busy, and would disturb the tests that count elections or measure pauses.
    "programs": (
        "cluster/operation/test_tutorial.py",
        "cluster/test_benchmarks.py",
        "programs/test_frameworks.py",
    ),
}
"""The folders and files of each part of a campaign.  A part takes at most 40 minutes on two cores."""


def part_of(file: Path) -> str | None:
    """Return the part that names a file of tests, or else the nearest folder around it."""
    path = file.resolve().relative_to(TESTS)
    parts = {each: name for name, paths in PARTS.items() for each in paths}
    return next((parts[str(each)] for each in (path, *path.parents) if str(each) in parts), None)


def times() -> int:
    """Return 0 in the default run, else the factor of `--times`."""
    return int(os.environ.get(TIMES, "0"))


def runs(few: int, many: int) -> int:
    """Return how many runs a random test makes: `few`, or in a campaign `many` times the factor."""
    return many * times() or few


def first_seed() -> int:
    """Return the first seed: 1 by default, another one in each campaign, or that of `--seed`."""
    return int(os.environ.get(SEED, "1"))


def seeds(few: int, many: int) -> range:
    """Return the seeds of a random test."""
    return range(first_seed(), first_seed() + runs(few, many))


def stride(default: int) -> int:
    """Return the distance between the cases of an exhaustive test: 1 in a campaign, which tries them all."""
    return 1 if times() else default


def first_then_slow(cases: Iterable[object], count: int = 1) -> list[object]:
    """Return the values of a parameter, all but the first ones marked `slow`."""
    return _first_then("slow", cases, count)


def first_then_campaign(cases: Iterable[object], count: int = 1) -> list[object]:
    """Return the values of a parameter, all but the first ones marked `campaign`."""
    return _first_then("campaign", cases, count)


def _first_then(mark: str, cases: Iterable[object], count: int) -> list[object]:
    import pytest  # only here: `tests.support.cluster.ports` tells tests from other programs by this import

    marks = getattr(pytest.mark, mark)
    return [case if at < count else pytest.param(case, marks=marks) for at, case in enumerate(cases)]


def sample(cases: Sequence[Set[Hashable]]) -> set[int]:
    """Return the positions of a few cases that have all values among them, each about equally often."""
    uses = dict.fromkeys((value for case in cases for value in case), 0)

    def merit(at: int) -> tuple[int, int]:
        counts = [uses[value] for value in cases[at]]
        return counts.count(0), -sum(counts)

    chosen = set()
    while not all(uses.values()):
        best = max(range(len(cases)), key=merit)
        chosen.add(best)
        for value in cases[best]:
            uses[value] += 1
    return chosen
