"""Operators see how far an upgrade is, and can hold or finish the switch at any node."""

import io
import json
import logging
from dataclasses import replace

import msgspec
import pytest
from rich.console import Console

from redraft import __version__
from redraft.base.address import Address
from redraft.cli.admin.upgrade import newest_node
from redraft.cli.client.status_report import merge_reports
from redraft.cli.client.status_view import print_report
from redraft.commands.semantics import FLOOR, NEWEST
from redraft.server.monitoring.screen import screen_of
from redraft.tools.status import NodeRow, Report
from redraft.topology.state import TOPOLOGY_GROUP
from tests.support.node.cluster_in_memory import Cluster, Link
from tests.support.server.watched_cluster import WatchedCluster

DELAY_MS = 4000


@pytest.fixture
def site(monkeypatch, caplog):
    """A cluster of the previous release, in which each node sees only old peers."""
    standing = Cluster.standing
    monkeypatch.setattr(Link, "semantics", FLOOR)
    monkeypatch.setattr(Cluster, "standing", lambda *args: replace(standing(*args), founding_semantics=FLOOR))
    caplog.set_level(logging.INFO, "redraft")
    with WatchedCluster(groups=1, upgrade_delay_ms=DELAY_MS) as site:
        yield site


@pytest.fixture
def upgrade_all(monkeypatch):
    return lambda: monkeypatch.setattr(Link, "semantics", NEWEST)


def versions(site):
    return {node.context.semantics for node in site.cluster.nodes.values()}


def follower(site):
    return next(each for each in site.cluster.nodes if each != site.cluster.leader(TOPOLOGY_GROUP))


def order(site, action):
    return str(site.client(follower(site)).call("REDRAFT", "UPGRADE", action))


def printed(report):
    out = io.StringIO()
    print_report(report, Address("127.0.0.1", 7001), Console(file=out, width=300))
    return out.getvalue()


def status(site, number):
    return printed(msgspec.convert(json.loads(site.client(number).call("REDRAFT", "STATUS")), Report))


def test_each_stage_is_shown_and_logged(site, upgrade_all, caplog):
    assert f"The upgrade to {__version__} waits for nodes 2 and 3" in status(site, 1)
    assert status(site, 1).count(Link.release) == 2
    upgrade_all()
    site.run(1500)
    view = site.overview(follower(site))
    screen = screen_of(view)
    assert "You can roll back the upgrade for 2s" in screen.notes[0]
    assert "`redraft upgrade hold`" in screen.notes[0]
    assert "release" in [column.title for column in screen.sections[0].columns]
    assert sorted(each.release for each in view.nodes) == [__version__, Link.release, Link.release]
    assert sum("to be up and upgraded" in each.message for each in caplog.get_records("setup")) == 3
    assert caplog.text.count("You can roll back the upgrade for") == 1
    site.run(DELAY_MS)
    assert versions(site) == {NEWEST}
    assert "upgrade" not in status(site, 1)
    assert not site.overview().upgrade
    assert caplog.text.count("for good 4s after its last node came up") == 2
    assert caplog.text.count(f"has switched to {__version__} for good") == 3


def test_hold_outlasts_restarts_until_the_finish(site, upgrade_all, caplog):
    assert order(site, "hold") == "OK"
    site.run(200)
    upgrade_all()
    for number in list(site.cluster.nodes):
        site.restart(number)
    site.run(2 * DELAY_MS)
    assert versions(site) == {FLOOR}
    assert "after its last node came up" not in caplog.text
    assert all("is on hold" in status(site, number) for number in site.cluster.nodes)
    assert order(site, "finish") == "OK"
    site.run(200)
    assert versions(site) == {NEWEST}
    assert order(site, "finish") == "OK"
    assert "nothing to hold" in order(site, "hold")


def test_finish_is_refused_while_a_node_is_old(site, upgrade_all):
    """Nor is it remembered, or the last node's upgrade would end the rollback window without warning."""
    assert "can't finish yet: start nodes" in order(site, "finish")
    upgrade_all()
    site.run(DELAY_MS // 2)
    assert versions(site) == {FLOOR}


def stall_disks(site, is_stuck):
    for disk in site.cluster.disks.values():
        disk.stuck = is_stuck


def test_hold_that_is_uncommitted_when_the_time_is_up_prevents_the_switch(site, upgrade_all):
    upgrade_all()
    client = site.client(follower(site))
    site.run(DELAY_MS - 200)
    stall_disks(site, True)
    client.post("REDRAFT", "UPGRADE", "HOLD")
    site.run(400)
    stall_disks(site, False)
    assert client.next() == "OK"
    site.run(DELAY_MS)
    assert versions(site) == {FLOOR}


def test_hold_that_follows_an_uncommitted_switch_fails(site, upgrade_all):
    upgrade_all()
    client = site.client(follower(site))
    site.run(DELAY_MS - 200)
    stall_disks(site, True)
    site.run(400)
    client.post("REDRAFT", "UPGRADE", "HOLD")
    site.run(100)
    assert versions(site) == {FLOOR}
    stall_disks(site, False)
    assert "nothing to hold" in str(client.next())


def test_finish_that_times_out_is_shown_and_can_be_cancelled(site, upgrade_all):
    upgrade_all()
    leader = site.cluster.nodes[site.cluster.leader(TOPOLOGY_GROUP)]
    link = leader.links.by_peer[follower(site)]
    link.semantics = FLOOR
    assert order(site, "finish").startswith("TIMEOUT The cluster switches for good as soon as")
    assert all("hold` cancels that" in status(site, number) for number in site.cluster.nodes)
    assert order(site, "hold") == "OK"
    link.semantics = NEWEST
    site.run(2 * DELAY_MS)
    assert versions(site) == {FLOOR}


def test_command_goes_to_a_node_of_the_newest_release():
    rows = [NodeRow(number, release=each) for number, each in enumerate(("", "0.9.0", "0.10.0", "0.10.0"), 1)]
    assert [newest_node(Report(node=asked, nodes=rows)).id for asked in (1, 2, 3, 4)] == [3, 3, 3, 4]


def test_order_about_another_release_has_no_effect(site, upgrade_all):
    upgrade = site.cluster.nodes[follower(site)].semantics_upgrade
    upgrade.newest = NEWEST + 1
    assert order(site, "hold") == "OK"
    upgrade.newest = NEWEST
    upgrade_all()
    site.run(2 * DELAY_MS)
    assert versions(site) == {NEWEST}


def test_unknown_order_is_refused(site):
    assert "syntax" in order(site, "later")


def test_status_of_an_old_node_gets_the_upgrade_from_the_others():
    old = Report(node=1, nodes=[NodeRow(1), NodeRow(2, release="7.1.0")])
    text = printed(merge_reports(old, [Report(node=2, upgrade="It waits for node 1.")]))
    assert "It waits for node 1." in text
    assert "7.1.0" in text
