"""Change streams after `redraft recover`, which takes the groups' logs back to different times."""

from functools import partial

import pytest

from redraft.topology.group_changes import SplitGroup
from redraft.topology.state import TOPOLOGY_GROUP
from tests.support.node.engines import Mixed
from tests.support.node.groups import put
from tests.support.node.recovery import SURVIVOR, recover_survivor
from tests.support.server.change_events import events
from tests.support.server.served_cluster import ServedCluster

STREAM = "{a}log"


@pytest.fixture
def site(tmp_path):
    """The key "b" is in group 1, and the stream is in the upper half of group 2."""
    with ServedCluster(kind=partial(Mixed, path=tmp_path, engines=("hash",)), groups=2) as site:
        yield site


def miss(site, *groups):
    """Keep the survivor from hearing of some groups."""
    node = site.cluster.nodes[SURVIVOR]
    on_frame = node.on_frame
    node.on_frame = lambda peer, group, message: group in groups or on_frame(peer, group, message)


def recovered(site):
    site.run(200)
    assert not recover_survivor(site.cluster)
    site.restart(SURVIVOR)
    return site.client(SURVIVOR).call


@pytest.mark.parametrize("splits", [False, True])
def test_changes_with_reused_indexes_are_recorded_after_a_gap(site, splits):
    """With a split, the stream's group has no log yet, and inherits its marks from its parent's."""
    call = site.client().call
    call("CHANGES", "ADD", STREAM, "PREFIX", "")
    miss(site, 1, 3)
    for _ in range(20):
        call("INCR", "b")
    before = events(call, STREAM)
    if splits:
        miss(site, TOPOLOGY_GROUP)
        put(site.cluster, SplitGroup(2))
        site.run(500)
    call = recovered(site)
    assert events(call, STREAM) == [*before, "gap"]
    assert call("INCR", "b") == 1
    assert events(call, STREAM) == [*before, "gap", "b"]


def test_groups_give_up_rules_that_the_topology_has_lost(site):
    miss(site, TOPOLOGY_GROUP)
    for stream in ("lost", "also-lost"):
        site.client().call("CHANGES", "ADD", stream, "PREFIX", "b")
    call = recovered(site)
    call("CHANGES", "ADD", STREAM, "PREFIX", "b")
    call("INCR", "b")
    assert (events(call, STREAM), call("XLEN", "lost")) == (["start", "b"], 1)
