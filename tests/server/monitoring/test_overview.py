"""REDRAFT OVERVIEW, and what `redraft top` draws of it."""

import io

import pytest
from rich.console import Console

from redraft.accel.scan import key_slot
from redraft.accel.usage import uses_of
from redraft.base.units import format_count, format_ms, format_size
from redraft.cli.admin.top_view import TopView
from redraft.node.runtime.measurements import SlotUses
from redraft.node.snapshots import digest_scheduler
from redraft.node.transport.node_messages import VitalsRequest
from redraft.server.monitoring import overview
from redraft.server.monitoring.screen import screen_of
from tests.support.node.cluster_in_memory import Link
from tests.support.server.watched_cluster import WatchedCluster


def drawn(view, width=160, encoding="utf-8"):
    console = Console(file=io.TextIOWrapper(io.BytesIO(), encoding), width=width, height=50, record=True)
    console.print(TopView(console.options).draw(screen_of(view)))
    return console.export_text()


def test_overview_adds_up_the_load_of_all_nodes(site):
    """The node that is asked has none of the clients."""
    writer, reader = site.client(2), site.client(3)
    for _ in range(10):
        writer.call("INCR", "{a}secret")
        reader.call("GET", "{a}secret")
        reader.call("GET", "b")
    site.run(2500)  # two samples
    view = site.overview()
    assert (view.health, view.keys, view.problems) == ("healthy", 1, [])
    assert [view.commands[name].per_s for name in ("get", "incr")] == pytest.approx([10, 5], rel=0.05)
    assert [(round(each.figures.writes_per_s), round(each.reads_per_s)) for each in view.groups] == [
        (0, 5),
        (0, 0),
        (5, 5),
    ]
    assert [(each.slot, each.group, round(each.share, 2)) for each in view.hot_slots] == [
        (key_slot(b"a"), 3, 0.67),
        (key_slot(b"b"), 1, 0.33),
    ]
    assert "secret" not in repr(view)


def test_commands_that_span_slots_are_shown_and_their_prefix_only_to_those_who_may_list_keys(site):
    client = site.client(2)
    client.call("MSET", b"job\x1b\xff:1", 1, b"job\x1b\xff:2", 2)
    client.call("GET", "a")
    site.run(1500)
    sentence = "50% of commands span slots (writes 50%, reads 0%), most often MSET"
    assert sentence + r' on "job\x1b\xff:*".' in drawn(site.overview())
    assert site.metrics(2)["redraft_cross_slot_ratio", "write"] == 0.5
    assert "cross_slot_write_share:0.5000" in client.call("INFO", "stats")
    for rules in (["~*", "-scan"], ["resetkeys", "~other:*", "+scan"]):
        client.call("ACL", "SETUSER", "default", *rules)
        assert sentence + "." in drawn(site.overview(2))


def test_overview_latency_leaves_out_wait_and_survives_a_reset(site):
    client = site.client()
    client.call("WAIT", 5, 500)
    site.run(1000)
    client.call("CONFIG", "RESETSTAT")
    site.run(1000)
    view = site.overview()
    assert view.load.p99_ms < 100
    assert view.commands["wait"].p99_ms >= 500


def test_overview_tells_of_dead_and_silent_nodes(site):
    site.cluster.crash(3)
    site.run(2000)
    view = site.overview()
    assert (view.health, view.nodes[2].state, view.nodes[2].figures) == ("degraded", "down", None)
    assert all(each.notes == ["node 3 down"] for each in view.groups)
    site.cluster.paused.add(2)
    site.run(3000)
    view = site.overview()
    assert (view.health, view.keys) == ("unavailable", None)
    assert "No leader for 3 of 3 groups" in drawn(view)
    assert "Node 2 has not answered for 3s" in drawn(view)


def test_advice_on_the_layout_is_left_out_in_an_outage(site, monkeypatch):
    monkeypatch.setattr(site.cluster.nodes[1].controller, "why_together", lambda: "Spread the slots.")
    assert "Spread the slots." in drawn(site.overview())
    site.cluster.crash(3)
    site.run(2000)
    assert "Spread the slots." not in drawn(site.overview())


def test_overview_and_metrics_tell_of_disks_and_clocks(site, monkeypatch):
    monkeypatch.setattr(overview, "GROUPS_SHOWN_MAX", 1)
    site.cluster.disks[1].stuck = True
    site.client(2).call("SET", "c", 1)
    site.cluster.clocks[2].offset_ms = 5000
    site.run(4000)
    site.cluster.disks[3].full = True
    text = drawn(site.overview())
    for words in (
        "Node 1: a write has waited",
        "s ahead",
        "Node 3: its disk is full",
        "node 1 lags by",
        "1 of 3: unhealthy first",
    ):
        assert words in text
    assert site.metrics(1)["redraft_log_stall_seconds"] >= 2
    assert site.metrics(2)["redraft_clock_offset_seconds"] == pytest.approx(5, abs=0.5)
    assert float(site.client(2).info("raft_clock_offset_ms")) == pytest.approx(5000, abs=500)
    assert site.fronts[2].node.status()["clock_offset_ms"] == pytest.approx(5000, abs=500)
    assert site.metrics(site.cluster.leader(2))["redraft_peer_lag_entries", "1"] > 0
    assert site.metrics(3)["redraft_disk_full"] == 1


def test_a_full_node_is_not_shown_as_up(site):
    site.client().call("SET", "a", "x" * 1000)
    site.client(port="primary_port").call("CONFIG", "SET", "maxmemory", 1)
    site.cluster.disks[3].full = True
    site.run(2000)
    view = site.overview()
    assert [each.state for each in view.nodes] == ["over maxmemory", "up", "disk full"]
    assert "disk full" in drawn(view, width=80)


@pytest.mark.parametrize("has_machines", [False, True])
def test_top_puts_problems_first_and_fits_long_host_names(site, has_machines):
    site.cluster.disks[3].full = True
    site.client(3).call("SET", "a", 1)
    site.run(2000)
    view = site.overview()
    for each in view.nodes:
        each.address = f"redraft-{each.id}.redraft-headless.production.svc.cluster.local:6379"
        each.locality = "region=eu-central-1,zone=eu-central-1a"
        if has_machines:
            each.machine, each.process = each.address, 0
    text = drawn(view, width=80)
    assert "degraded" in text.splitlines()[0]
    assert text.splitlines()[1] == "! Node 3: its disk is full."
    assert "…" not in text
    assert all(
        words in text for words in ("redraft-3:6379", "leads", "in sync", "hosts end in .redraft-head")
    )


def test_overview_names_a_node_that_sends_no_vitals(site, monkeypatch):
    send = Link.send

    def drop(link, group, message):
        if not (link is site.cluster.nodes[1].links.by_peer[2] and type(message) is VitalsRequest):
            send(link, group, message)

    monkeypatch.setattr(Link, "send", drop)
    view = site.overview()
    assert [each.figures is None for each in view.nodes] == [False, True, False]
    assert "no data from node 2" in drawn(view)


def test_overview_has_migrations_and_the_reasons_of_the_controller():
    with WatchedCluster(
        size=4, controller=True, controller_interval_ms=200, snapshot_bytes_per_s=65536
    ) as site:
        client = site.client(2)
        client.call("REDRAFT", "DRAIN-NODE", 4)
        site.run(1500)
        for number in range(40):
            client.call("SET", f"{{b}}{number}", "x" * 50_000)
        client.call("REDRAFT", "MOVE-SLOTS", key_slot(b"b"), 2)
        site.run(60)
        view = site.overview(4)
        (migration,) = view.migrations
        assert (migration.source, migration.target, migration.phase, migration.keys_to_do) == (
            1,
            2,
            "copying",
            40,
        )
        assert "node 4 is drained" in drawn(view)
        metrics = site.metrics(site.cluster.leader(1))
        assert metrics["redraft_migrations"] == 1
        assert metrics["redraft_migration_sent_bytes_total"] > 10_000


def test_a_long_operation_shows_everywhere_with_its_time_left(site, monkeypatch):
    monkeypatch.setattr(digest_scheduler, "STEP_KEYS", 1)
    monkeypatch.setattr(digest_scheduler, "TICK_STEPS_MAX", 1)
    site.client().call("MSET", *(word for number in range(250) for word in (f"{{b}}{number}", 1)))
    assert [group for group, _ in site.client().call("REDRAFT", "DIGEST", 1, 99)] == [1]
    site.run(2000)
    (row,) = site.cluster.nodes[2].api.status()["operations"]
    assert (row["kind"], row["group"], row["node"], row["total"]) == ("digest", 1, 2, 250)
    assert row["left_s"] == pytest.approx((250 - row["done"]) / 50, rel=0.1)  # a key in each tick
    assert site.metrics(2)["redraft_operation_remaining_seconds", "digest"] == pytest.approx(row["left_s"])
    (section,) = [each for each in screen_of(site.overview()).sections if each.title == "Operations"]
    assert [cells[2].text for cells in section.rows] == ["1", "2", "3"]
    site.run(4000)
    assert site.metrics(2)["redraft_operations", "digest"] == 0


def test_top_fits_any_terminal_and_shows_text_as_text(site):
    view = site.overview()
    assert "disk free" in drawn(view)
    assert "…" not in drawn(view, 80) + drawn(view, 50)
    assert drawn(view, 20, "ascii").isascii()
    view.nodes[0].locality = "[bold]\x1b[2J"
    assert "[bold]?[2J" in drawn(view)


def test_slot_uses_are_estimated_from_a_sample():
    uses, loop = SlotUses(), uses_of([b"hot", b"x", b"y", b"z"] * 256)
    for _ in range(500):
        uses.add(loop)
    counts = uses.take()
    assert counts.total() == pytest.approx(512_000, rel=0.01)
    assert counts[key_slot(b"hot")] == pytest.approx(128_000, rel=0.1)
    assert not uses.take()


def test_units_round_up_to_the_next_one():
    assert [format_count(each) for each in (None, 0.2, 9999, 99_990, 999_900)] == [
        "-",
        "0.2",
        "9,999",
        "100k",
        "1.00M",
    ]
    assert (format_ms(999.9), format_size(999_999)) == ("1.00 s", "1.00 MB")
