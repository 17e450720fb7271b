"""The log archive, and the state at any time: with transactions, migrations and clocks that differ."""

from __future__ import annotations

import random
import shutil

import pytest
import trio

from redraft.node.control import migration_driver
from redraft.storage.archive.frames import Frame, Kind, frames_of
from redraft.storage.archive.writer import ArchiveWriter
from redraft.tools.backup.manifest import BackupError
from tests.support import campaign
from tests.support.backup.bank import SKEW_MS, Bank
from tests.support.backup.site import Site


@pytest.mark.campaign
@pytest.mark.parametrize("seed", campaign.seeds(1, 10))
def test_any_time_has_whole_transactions_and_all_acknowledged_writes(tmp_path, seed):
    rng = random.Random(seed)
    with Site(tmp_path, leader_wait_ms=1500, request_timeout_ms=1500) as site:
        bank, admin = Bank(site, rng), site.client()
        split_at = rng.randrange(3, 20)

        def before_call(_node, _words):
            bank.work()
            if len(bank.times) == split_at:
                assert admin.call("REDRAFT", "SPLIT-GROUP", 1) > 0

        site.before_call = before_call
        first_ms = site.back_up().unix_ms
        numbers = bank.check(site.restored())
        assert numbers == set(range(len(numbers)))
        assert bank.times[len(numbers) - 1][0] <= first_ms <= bank.times[len(numbers)][1]

        times = []
        for change in (("SPLIT-GROUP", 2), ("MERGE-GROUPS", 3, 1)):
            site.run(1500)
            assert admin.call("REDRAFT", *change) > 0
            while bank.work() or site.cluster.nodes[1].api.migrations:
                times.append(site.unix_ms + rng.randrange(-20, SKEW_MS))
            site.ship(rng.choice((1, 2, 3)))
        site.run(300)
        site.ship()
        assert site.cluster.run(10_000, until=lambda: 3 not in site.cluster.nodes[1].replicas)
        bank.work()
        site.run(300)
        site.ship()
        for to_ms in rng.sample(times, min(len(times), 20)):
            numbers = bank.check(site.restored(to_ms))
            assert numbers >= {
                at for at, (_, acked_ms) in enumerate(bank.times) if acked_ms + SKEW_MS <= to_ms
            }
            assert all(bank.times[at][0] <= to_ms + SKEW_MS for at in numbers)
        keys = admin.call("KEYS", "*")
        assert site.restored(None) == dict(zip(keys, admin.call("MGET", *keys), strict=True))


def test_a_group_whose_clock_is_ahead_has_its_half_of_a_transaction(site):
    site.back_up()
    site.put_ahead(3, 2000)
    site.client().call("MSET", "a", 1, "b", 1)
    site.run(100)
    to_ms = site.unix_ms
    site.client().call("SET", "a", "later")
    site.ship()
    assert site.restored(to_ms) == {"a": "1", "b": "1"}


def test_slots_that_migrate_to_a_group_whose_clock_is_ahead_are_there(site, monkeypatch):
    monkeypatch.setattr(migration_driver, "CLOCK_WAITS_MAX", 0)  # Slots move although a clock is ahead.
    site.client().call("SET", "b", 1)
    site.back_up()
    site.put_ahead(3, 2000)
    site.client().call("REDRAFT", "MOVE-SLOTS", "3300", 3)
    assert site.cluster.run(1500, until=lambda: not site.cluster.nodes[1].api.migrations)
    to_ms = site.unix_ms
    site.ship()
    assert site.restored(to_ms) == {"b": "1"}


@pytest.mark.slow
def test_holes_are_mended_from_other_nodes_or_named(site):
    first_ms, client, times = site.back_up().unix_ms, site.client(), []
    for number in range(3):
        client.call("SET", "b", number)
        site.run(100)
        times.append(site.unix_ms)
        client.call("SAVE")  # it must not cut what is not archived
        for writer in site.writers.values():
            writer.recover()  # begins a file
        site.ship(1, 2)
    files = sorted(site.archive_dir.glob("*/*/*.log"))
    files[1].unlink()
    files[3].write_bytes(files[3].read_bytes()[:100] + bytes(500))
    assert [site.restored(to_ms)["b"] for to_ms in times] == ["0", "1", "2"]
    with pytest.raises(BackupError, match="The archive ends"):
        site.restored(site.unix_ms + 1000)
    with pytest.raises(BackupError, match="use an older one"):
        site.restored(first_ms - 1)
    shutil.rmtree(files[3].parent)
    assert site.restored(times[0]) == {"b": "0"}
    for to_ms in (times[1], times[2], None):
        with pytest.raises(BackupError, match="has a hole in group 1"):
            site.restored(to_ms)


def test_an_archive_that_takes_nothing_does_not_fill_the_disk(tmp_path):
    with Site(tmp_path, size=1, log_bytes_max=1 << 20, log_tail_bytes=0) as site:
        client, node = site.client(), site.cluster.nodes[1]
        site.ship()
        for _ in range(50):
            client.call("SET", "b", bytes(50_000))
        site.run(1500)
        assert node.replicas[1].raft.log.bytes < 1 << 20
        client.call("SET", "b", 1)
        site.ship()
        assert client.info("archive_holes") == "1"


def test_a_writer_goes_on_after_the_last_whole_frame(tmp_path):
    writer = ArchiveWriter(tmp_path, "cluster", 1)
    assert writer.recover() == {}
    writer.append([Frame(Kind.ENTRIES, b"", 1, 1, 5), Frame(Kind.ENTRIES, b"", 1, 6, 9)])
    (first,) = tmp_path.glob("*/*/*")
    first.write_bytes(first.read_bytes()[:-1] + b"?")
    assert writer.recover() == {1: 5}
    writer.append([Frame(Kind.ENTRIES, b"", 2, 1, 3)])
    first.unlink()
    assert writer.recover() == {1: 5, 2: 3}
    writer.append([Frame(Kind.ENTRIES, b"", 2, 4, 4)])
    max(tmp_path.glob("*/*/*")).unlink()
    with pytest.raises(OSError, match="was deleted"):
        writer.append([Frame(Kind.ENTRIES, b"", 2, 5, 5)])
    assert writer.recover() == {1: 5, 2: 3}


def test_a_wrong_clock_at_one_node_does_not_extend_the_archive(site):
    site.back_up()
    site.cluster.crash(3)
    site.cluster.clocks[3].offset_ms += 3_600_000
    site.cluster.start(3).archiver.ask_for_watermarks()
    site.run(3000)
    trio.run(site.cluster.nodes[3].archiver.write_all, site.writers[3])
    with pytest.raises(BackupError, match="The archive ends"):
        site.restored(site.unix_ms + 5000)


def test_a_damaged_frame_is_a_hole_and_not_the_end(site):
    site.back_up()
    for number in range(3):
        site.client().call("SET", "b", number)
        site.ship(1)
    (path,) = site.archive_dir.glob("*/*/*")
    data, frame = bytearray(path.read_bytes()), [each for each in frames_of(path) if each.group == 1][1]
    data[frame.end - 1] ^= 1
    path.write_bytes(data)
    with pytest.raises(BackupError, match="has a hole in group 1"):
        site.restored(None)


def test_a_group_that_moves_between_two_writes_leaves_no_hole(site):
    """The new replica begins with a snapshot, so only the old one can archive the entries before it."""
    client, nodes = site.client(), site.cluster.nodes
    client.call("REDRAFT", "MOVE-GROUP", 1, 1)
    assert site.cluster.run(20_000, until=lambda: 1 not in {*nodes[2].replicas, *nodes[3].replicas})
    site.back_up()
    trio.run(nodes[1].archiver.write_all, site.writers[1], ())
    client.call("SET", "b", 1)
    client.call("REDRAFT", "MOVE-GROUP", 1, 2)
    site.run(1500)
    site.ship()
    assert site.cluster.run(2000, until=lambda: 1 not in nodes[1].replicas)
    site.ship()
    assert site.restored(None) == {"b": "1"}


def test_a_replica_that_goes_before_it_is_archived_is_reported(site):
    client = site.client()
    site.run(2000)
    client.call("REDRAFT", "MOVE-GROUP", 1, 2, 3)
    assert site.cluster.run(10_000, until=lambda: 1 not in site.cluster.nodes[1].replicas)
    assert client.info("archive_holes") == "1"


def test_a_replica_that_goes_before_the_archive_is_read_again_is_no_hole(site):
    """The archive has all its entries from the process before."""
    site.client().call("SET", "b", 1)
    site.ship()
    site.restart(3)
    site.run(1000)
    node = site.cluster.nodes[3]
    replica = node.replicas[1]
    assert replica.applier.applied_index == site.writers[3].recover()[1]
    node.archiver.before_log_loss(replica)
    assert not node.archiver.holes
    site.client().call("SET", "b", 2)
    site.run(100)
    node.hosted.reload(replica)  # it keeps its log
    assert not node.archiver.holes
    node.archiver.before_log_loss(replica)
    assert node.archiver.holes == 1
