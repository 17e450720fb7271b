"""The work per operation stays within its limits, and is shared evenly as a cluster grows.

If a limit is exceeded, `python -m benchmarks.counted --profile 20` shows where the calls are made.
"""

from __future__ import annotations

import json
import subprocess
import sys
from dataclasses import asdict

import pytest

from benchmarks.counted import Case
from tests.support.cluster.harness import ROOT

pytestmark = pytest.mark.slow

# The calls, messages, syncs and entries of all nodes per operation, up to a tenth above the present counts.
LIMITS = {
    Case("set", connections=1, leaders="together"): (262, 2.5, 2.2, 1.1),
    Case("get", connections=1, leaders="together"): (138, 2.2, 0, 0),
    Case("tagged", connections=1, leaders="together"): (545, 2.55, 2.2, 1.1),
    Case("multi", connections=1, leaders="together"): (1260, 4.7, 2.3, 2.2),
    Case("script", connections=1, leaders="together"): (1395, 4.7, 2.3, 2.2),
    Case("set", leaders="together"): (13.7, 0.14, 0.046, 0.066),
    Case("job", leaders="together"): (46, 0.28, 0.09, 0.13),
    Case("mset", leaders="together"): (33.5, 0.16, 0.047, 0.066),
    Case("mget", leaders="together"): (10.4, 0.046, 0, 0),
    Case("set", "cluster"): (5.5, 0.049, 0.044, 0.022),
    # The syncs and entries of this case vary by a tenth around 0.107 and 0.059 with the phases of the nodes.
    Case("set", "plain", nodes=12): (59, 0.63, 0.12, 0.069),
    Case("get", "plain", nodes=12): (49, 0.65, 0, 0),
    Case("mget", "plain", nodes=12): (40, 0.68, 0, 0),
}
# The calls that a forwarded message adds on twelve nodes, with its reply and the entries or rounds it causes.
FORWARDING_LIMITS = {"set": 247, "get": 250}
SOCKETS_MAX = 2 * 96 * 96
"""Both ends of all connections are in one process, and some machines allow it only 20,000 open files."""


@pytest.fixture
def count(tmp_path):
    """Each count gets a new process, because caches that other tests have filled would change the batches."""

    def run(case, ms=40):
        path = tmp_path / "counts.json"
        flags = [f"--{name}={value}" for name, value in (asdict(case) | {"ms": ms, "json": path}).items()]
        subprocess.run([sys.executable, "-m", "benchmarks.counted", *flags], cwd=ROOT, check=True)
        return json.loads(path.read_text())["results"][0]

    return run


@pytest.mark.parametrize("case", LIMITS, ids=lambda case: f"{case.load}-{case.clients}-{case.connections}")
def test_work_per_operation_does_not_grow(count, case):
    total = count(case)["total"]
    assert total["calls"] > 0
    for measure, limit in zip(("calls", "messages", "syncs", "entries"), LIMITS[case], strict=True):
        assert total[measure] <= limit, measure


@pytest.mark.parametrize("load", FORWARDING_LIMITS)
def test_calls_per_forwarded_message_do_not_grow(count, load):
    plain, direct = (count(Case(load, clients, nodes=12), 20)["total"] for clients in ("plain", "cluster"))
    assert direct["forwards"] == 0
    assert 0 < (plain["calls"] - direct["calls"]) / plain["forwards"] <= FORWARDING_LIMITS[load]


@pytest.mark.parametrize("nodes", [24, pytest.param(96, marks=pytest.mark.campaign)])
@pytest.mark.parametrize("load", ["set", "get"])
def test_cluster_clients_scale_linearly(count, load, nodes):
    connections = min(2 * nodes, SOCKETS_MAX // (2 * nodes))
    cases = [Case(load, "cluster", connections=connections, nodes=size) for size in (3, nodes)]
    small, large = (count(case, 20)["busiest"] for case in cases)
    assert large["calls"] > 0
    small["sends"] = small["messages"]  # Only where all groups have the same nodes do messages share sends.
    for measure in small:
        assert large[measure] * nodes <= 1.25 * small[measure] * 3, measure


def test_frequent_deletions_wake_no_more_followers_than_sets(count):
    sets, locks = (count(Case(load, connections=1, groups=1))["total"] for load in ("set", "lock"))
    assert locks["messages"] <= 1.1 * sets["messages"]
