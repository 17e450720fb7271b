"""The work per operation stays within its limits, and is shared evenly as a cluster grows.

If a limit is exceeded, `python -m benchmarks.counted --profile 20` shows where the calls are made.
"""

from __future__ import annotations

import pytest

from benchmarks.counted import Case, count

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("nodes", [24, pytest.param(96, marks=pytest.mark.campaign)])
@pytest.mark.parametrize("load", ["set", "get"])
def test_cluster_clients_scale_linearly(load, nodes):
    small, large = (count(Case(load, "cluster", nodes=size), 20).busiest for size in (3, nodes))
    assert large["calls"] > 0
    for measure in small:
        assert large[measure] * nodes <= 1.25 * small[measure] * 3, measure


def test_frequent_deletions_wake_no_more_followers_than_sets():
    sets, locks = (count(Case(load, connections=1, groups=1)).total for load in ("set", "lock"))
    assert locks["messages"] <= 1.1 * sets["messages"]
