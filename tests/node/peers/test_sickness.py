"""What clients and operators see while a node answers but its disk hangs."""

from __future__ import annotations

import io
import json

import msgspec
import pytest
from rich.console import Console

from redraft.base.address import Address
from redraft.base.checks import Check
from redraft.base.limits import UNSYNCED_BYTES_MAX
from redraft.cli.client.status_view import print_report
from redraft.server.monitoring.checks import Checks
from redraft.server.monitoring.overview import overview_of
from redraft.server.monitoring.screen import screen_of
from redraft.tools.status import Report
from redraft.topology.state import ChangeSettings
from tests.rules import checks, cluster_rules
from tests.support.node.cluster_in_memory import Cluster
from tests.support.server.served_cluster import ServedCluster


@pytest.fixture
def site():
    """Node 1 leads the group of the key "b"."""
    with ServedCluster() as served:
        served.run(2000)
        assert served.cluster.leader(1) == 1
        yield served


def hang(site, *numbers):
    for number in numbers:
        site.cluster.disks[number].stuck = True
    site.client(2).post("SET", "b", 1)
    site.run(4000)


def status(site):
    report, out = json.loads(site.client(2).call("REDRAFT", "STATUS")), io.StringIO()
    print_report(msgspec.convert(report, Report), Address("127.0.0.1", 7002), Console(file=out, width=200))
    return out.getvalue()


def verdict(site, number, check):
    verdicts = []
    Checks(site.cluster.nodes[number]).ask(check, verdicts.append)
    assert site.cluster.run(2000, until=lambda: verdicts)
    return str(verdicts[0])


@checks(cluster_rules.SICK_NODE_STEPS_ASIDE)
def test_one_verdict_moves_leaders_and_clients_and_is_shown(site):
    hang(site, 1)
    assert not site.cluster.nodes[1].leaders.led
    for number, node in site.cluster.nodes.items():
        ranges = site.client(number).call("CLUSTER", "SLOTS")
        assert {each[1] % 10 for one in ranges for each in one[2:]} == {2, 3}
        assert [each.state for each in overview_of(node, {}, {}).nodes] == ["sick", "up", "up"]
    replica_client = site.client(1, port="replica_port")
    replica_client.call("READONLY")
    assert str(replica_client.call("GET", "b")).startswith("MOVED")
    assert site.client(1).call("INCR", "b") == 2
    assert "2/3 up" in status(site)
    assert screen_of(overview_of(site.cluster.nodes[2], {}, {})).totals["nodes up"].text == "2/3"
    assert "sick" in status(site)
    assert "sick: its disk doesn't finish a write" in verdict(site, 1, Check.NODE)


@checks(cluster_rules.SICKNESS_IS_RELATIVE)
def test_node_that_the_others_need_is_not_sick(site):
    site.cluster.paused.add(3)
    site.run(2500)
    hang(site, 1)
    assert site.cluster.nodes[1].health.stall_level > 1
    assert not site.cluster.nodes[1].health.sickness


def test_loss_of_another_node_cures_nothing(site):
    hang(site, 1)
    site.cluster.partition(1, 3)
    site.run(1000)
    assert site.cluster.nodes[1].health.sickness


def test_node_steps_aside_although_another_of_four_is_down():
    cluster = Cluster(size=4, groups=4)
    cluster.elect()
    cluster.run(500)
    cluster.crash(4)
    cluster.run(2000)
    cluster.disks[1].stuck = True
    cluster.call(2, [b"SET", b"b", b"1"], write=True)
    assert cluster.leader(1) == 1
    assert cluster.run(4000, until=lambda: cluster.leader(1) in (2, 3))


@pytest.mark.slow
@pytest.mark.parametrize(("share", "sickness"), [(0.03, "it gets too little CPU time"), (0.9, "")])
def test_late_node_is_sick_only_if_it_gets_no_cpu(site, share, sickness):
    node = site.cluster.nodes[1]
    node.context.clock.busy = share
    for _ in range(150):
        node.context.pacer.tick_delays.add(18_000)
        node.context.awake.wake_all()
        site.cluster.run(20)
    assert node.health.sickness == sickness


def test_frozen_node_is_not_shown_as_up(site):
    site.cluster.paused.add(1)
    site.run(1000)
    assert "3/3 up" in status(site)
    site.run(2000)
    assert "2/3 up" in status(site)


def test_hung_disk_takes_a_bounded_number_of_entries(site, monkeypatch):
    disk, client = site.cluster.disks[1], site.client(2)
    log, progress = disk.group(1), disk.progress
    # Each entry counts as a quarter of the limit.
    monkeypatch.setattr(disk, "progress", lambda: (*progress()[:2], log.last_index * UNSYNCED_BYTES_MAX // 4))
    site.run(100)
    disk.stuck, before = True, log.last_index
    for count in range(1, 20):
        assert client.call("INCR", "b") == count
        site.run(40)
    assert log.last_index - before < 8
    disk.stuck = False
    assert site.cluster.run(3000, until=lambda: log.last_index == site.cluster.disks[2].group(1).last_index)


def test_topology_is_saved_outside_the_event_loop_and_before_it_is_used(monkeypatch):
    cluster, jobs = Cluster(), []
    cluster.elect()
    cluster.run(500)
    node, saved = cluster.nodes[3], cluster.memories[3].topology
    with monkeypatch.context() as hung:
        hung.setattr(node.topology.cache, "_submit", lambda *job: jobs.append(job))
        for size in ("1gb", "2gb"):
            cluster.change(1, ChangeSettings((("maxmemory", size),)))
            cluster.run(100)
    assert (node.context.config.maxmemory, cluster.memories[3].topology) == (0, saved)
    [(job, done)] = jobs
    job()
    done(None)
    cluster.settle()
    assert node.context.config.maxmemory == 2 << 30
    assert cluster.memories[3].topology == node.topology.current
