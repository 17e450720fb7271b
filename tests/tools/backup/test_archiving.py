"""When a node writes to the archive: at its interval, not while idle, and at a clean stop."""

from __future__ import annotations

import errno
from types import SimpleNamespace

import pytest
import trio
import trio.testing

from redraft.cli.main import run
from redraft.node.snapshots import log_archiver
from redraft.tools.backup.manifest import BackupError
from redraft.tools.backup.point_in_time import Replay, read_archive
from redraft.tools.backup.state import open_backup
from tests.support.backup.site import Site
from tests.support.cluster.harness import HOST, Cluster


def rounds(site, count):
    """Run a second of each node's archiving as for a bucket, with stamps.  Return the archive's size."""
    client = site.client()
    for _ in range(count):
        client.call("REDRAFT", "BACKUP-NEWS", "STAMP")
        site.run(900)
        for number, node in site.cluster.nodes.items():
            surveys = node.archiver._begins_survey(len(node.gateways))
            node.archiver.ask_for_watermarks(node.gateways if surveys else ())
            site.run(40)
            trio.run(node.archiver.write_all, site.writers[number], node.gateways)
    return sum(path.stat().st_size for path in site.archive_dir.glob("*/*/*"))


@pytest.mark.slow
@pytest.mark.parametrize("groups_per_s", [64, 2])
def test_stamps_cause_no_uploads_and_delay_no_restore(tmp_path, monkeypatch, groups_per_s):
    monkeypatch.setattr(log_archiver, "SURVEYED_GROUPS_PER_S", groups_per_s)
    with Site(tmp_path, replication_factor=1) as site:
        site.back_up()
        assert rounds(site, 5) == rounds(site, 11)
        for value in "12":
            site.client().call("SET", "b", value)
            rounds(site, 2)
            assert site.restored(None) == {"b": value}
        assert rounds(site, 4) == rounds(site, 2)


def stop(site, *numbers):
    for number in numbers:
        trio.run(site.cluster.nodes[number].archiver.write_last, site.writers[number])


@pytest.mark.slow
@pytest.mark.parametrize(("replication_factor", "enough"), [(3, 2), (1, 3)])
def test_nodes_that_stop_together_need_no_last_watermarks(tmp_path, replication_factor, enough):
    with Site(tmp_path, replication_factor=replication_factor) as site:
        site.back_up()
        site.ship()
        site.client().call("MSET", "a", 1, "b", 1)
        site.run(100)
        site.client().call("SET", "c", 2)
        site.run(100)
        stop(site, *range(1, enough))
        assert site.restored(None) == {}, "the other nodes may have gone on"
        stop(site, enough)
        assert site.restored(None) == {"a": "1", "b": "1", "c": "2"}
        with pytest.raises(BackupError, match="The archive ends"):
            site.restored(site.unix_ms)


@pytest.mark.slow
def test_a_server_archives_its_last_write_on_sigterm(tmp_path):
    backup, archive = tmp_path / "backup", tmp_path / "archive"
    settings = {"REDRAFT_ARCHIVE_DIR": str(archive), "REDRAFT_ARCHIVE_INTERVAL_MS": "600000"}
    with Cluster(tmp_path, size=1, settings=settings) as cluster, cluster.client(0) as client:
        assert run(["backup", str(backup), "--at", f"{HOST}:{cluster.nodes[0].port}"]) == 0
        client.set("last", 1)
        cluster.stop()
    with open_backup(backup) as state:
        Replay(state, read_archive(state, [archive], None)).advance(None)
        assert [each.key for each in state.records()] == [b"last"]


def ship(site, monkeypatch, append, scenario, wake=None):
    """Run node 1's archiver during a scenario and then stop it.  Return how long the stop took."""
    archiver = site.cluster.nodes[1].archiver
    writer = SimpleNamespace(is_in_bucket=False, recover=dict, timelines={}, append=append)

    async def without_thread(work, *arguments, **_options):
        await trio.lowlevel.checkpoint()
        return work(*arguments)

    async def main():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(archiver.ship, writer, wake or (lambda: site.run(40)), ())
            await scenario()
            began = trio.current_time()
            await archiver.finish()
            nursery.cancel_scope.cancel()
            return trio.current_time() - began

    monkeypatch.setattr(trio.to_thread, "run_sync", without_thread)
    return trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


def test_the_interval_holds_unless_the_log_grows_or_the_node_stops(tmp_path, monkeypatch):
    async def scenario():
        await trio.sleep(70.2)
        site.client().call("SET", "b", bytes(600_000))
        await trio.sleep(10)

    with Site(tmp_path, size=1, archive_interval_ms=30_000, log_bytes_max=1 << 20) as site:
        times = []
        assert ship(site, monkeypatch, lambda *_: times.append(int(trio.current_time())), scenario) == 0
        assert times == [0, 30, 60, 70, 80]


def test_a_long_interval_misses_neither_the_start_nor_the_end_of_a_merged_group(tmp_path, monkeypatch):
    async def run_both(duration_ms):
        for _ in range(0, duration_ms, 500):
            await trio.sleep(0.5)
            site.run(500)

    async def scenario():
        site.client().call("SET", "a", 1)
        await run_both(1500)
        assert site.restored(None) == {"a": "1"}
        site.client().call("REDRAFT", "MERGE-GROUPS", 3, 1)
        await run_both(12_000)
        assert 3 not in site.cluster.nodes[1].replicas
        site.client().call("SET", "a", 2)

    with Site(tmp_path, size=1, archive_interval_ms=600_000) as site:
        site.back_up()
        ship(site, monkeypatch, site.writers[1].append, scenario, wake=lambda: None)
        assert site.restored(None) == {"a": "2"}


def test_a_stop_gives_up_on_a_failing_archive_and_says_so(site, monkeypatch, caplog):
    def fail(*_arguments):
        raise OSError(errno.EIO, "The store is down")

    assert ship(site, monkeypatch, fail, trio.lowlevel.checkpoint) == log_archiver.STOP_S
    assert "last writes until the node starts again: The store is down" in caplog.text
