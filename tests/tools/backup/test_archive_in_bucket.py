"""The log archive in a bucket: its requests, its pruning, and what a restore makes of damage."""

from __future__ import annotations

import itertools
import socket
import subprocess
import sys
import time
from types import SimpleNamespace

import pyrage
import pytest
import trio

from redraft.node.snapshots import log_archiver
from redraft.storage.archive import layout, reader
from redraft.storage.archive.encryption import DecryptionError, Keys
from redraft.storage.archive.frames import Frame, Kind, frames_of
from redraft.storage.archive.locations import ObjectPath, location_of
from redraft.storage.archive.reader import Archive
from redraft.storage.archive.writer import ArchiveWriter
from redraft.tools.backup.manifest import BackupError
from tests.support.backup.bare_store import use_bare_stores
from tests.support.backup.http_mock import http_mock
from tests.support.backup.splits import finish_splits, strings
from tests.support.cluster.harness import HOST, Cluster, server_environment
from tests.support.object_store import environment_for, list_files


@pytest.fixture
def is_bare():
    return True


@pytest.fixture
def relay(seaweedfs, s3_url, monkeypatch, is_bare):
    if is_bare:
        use_bare_stores(monkeypatch)
    with http_mock(seaweedfs.port) as server:
        monkeypatch.setenv("AWS_ENDPOINT_URL", server.url)
        server.archive = location_of(s3_url)
        yield server


@pytest.fixture
def keys(site, relay, tmp_path, monkeypatch):
    """Moves the site's archive to the bucket, encrypted, and gives the keys that restore it."""
    clock = SimpleNamespace(time=lambda: site.unix_ms / 1000, gmtime=time.gmtime, strftime=time.strftime)
    monkeypatch.setattr(layout, "time", clock)
    public, private = new_keys(tmp_path / "key")
    site.archive_dir = relay.archive
    site.writers = {node: ArchiveWriter(relay.archive, "in memory", node, public) for node in site.writers}
    return private


def new_keys(path):
    path.write_text(str(identity := pyrage.x25519.Identity.generate()))
    return Keys([str(identity.to_public())]), Keys(identities=[path])


def entries(first, last, group=1):
    return [Frame(Kind.ENTRIES, b"", group, first, last)]


def write_rounds(site, count, *nodes):
    for _ in range(count):
        site.client().call("MSET", "a", site.unix_ms, "b", site.unix_ms)
        site.run(100)
        site.ship(*nodes)


def archive_rounds(site, count, *numbers):
    """Let nodes decide by themselves whether to write; return the number of files in the archive."""
    for _, number in itertools.product(range(count), numbers):
        node = site.cluster.nodes[number]
        site.run(100)
        node.archiver.ask_for_watermarks(node.gateways)
        site.run(60)
        trio.run(node.archiver.write_all, site.writers[number], node.gateways)
    return len(list_files(site.archive_dir))


def test_the_newest_file_of_a_week_is_found_with_few_listings(monkeypatch):
    listings = []

    def objects(directory, after):
        listings.append(after)
        return (directory / layout.file_name(each, "") for each in range(max(int(after), 5000), 605_001))

    monkeypatch.setattr(ObjectPath, "objects", objects)
    assert layout.last_number(location_of("s3://bucket/node-1")) == 605_000
    assert len(listings) < 30


def test_numbers_go_on_after_eight_digits(tmp_path):
    (tmp_path / "cluster/node-1").mkdir(parents=True)
    (tmp_path / "cluster/node-1" / layout.file_name(10**8 - 2, "")).touch()
    for index in (1, 2, 3):
        writer = ArchiveWriter(tmp_path, "cluster", 1)
        assert writer.recover().get(1, 0) == index - 1
        writer.append(entries(index, index))
    assert Archive([tmp_path], "cluster", {1: 0}).logs[1].last_index == 3


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.slow
def test_an_upload_that_arrives_late_replaces_nothing(relay, restarts):
    writer = ArchiveWriter(relay.archive, "cluster", 1)
    writer.append(entries(1, 2))
    relay.answer = lambda _request: (400, "")
    with pytest.raises(OSError, match="400"):
        writer.append(entries(3, 4))
    late, relay.answer = relay.requests[-1], lambda _request: None
    writer = ArchiveWriter(relay.archive, "cluster", 1) if restarts else writer
    assert writer.recover() == {1: 2}
    writer.append(entries(3, 6))
    writer.append(entries(7, 8))
    assert late._pass_on()[0] == 200
    assert ArchiveWriter(relay.archive, "cluster", 1).recover() == {1: 8}
    assert Archive([relay.archive], "cluster", {1: 0}).logs[1].last_index == 8


@pytest.mark.slow
@pytest.mark.parametrize("is_bare", [False])  # Only an ETag lets a second listing use the cache.
def test_a_restore_fetches_only_what_it_needs_and_that_once(site, keys, relay, monkeypatch):
    monkeypatch.setattr(reader, "READ_BEYOND_MS", 100)
    write_rounds(site, 30, 1)
    site.run(1000)
    site.back_up()
    write_rounds(site, 2, 1)
    expected, to_ms = strings(site), site.unix_ms
    site.run(100)
    write_rounds(site, 30, 1)
    relay.requests.clear()
    assert site.restored(to_ms, keys=keys) == expected
    fetched = [each.path for each in relay.requests if each.path.endswith(".log")]
    assert len(set(fetched)) == len(fetched) < 30


@pytest.mark.slow
def test_pruning_keeps_what_a_backup_needs_whatever_the_clocks_say(site, keys):
    write_rounds(site, 3, 1, 2)
    indexes = site.back_up().indexes
    site.client().call("REDRAFT", "SPLIT-GROUP", 1)
    finish_splits(site, 4)
    write_rounds(site, 3, 1)
    assert layout.prune_archive(site.archive_dir, "another", indexes, site.unix_ms * 2) == 0
    assert layout.prune_archive(site.archive_dir, "in memory", indexes, site.unix_ms * 2) == 3 + 2
    assert site.restored(None, keys=keys) == strings(site)
    assert (
        ArchiveWriter(site.archive_dir, "in memory", 2).recover() == site.cluster.nodes[2].archiver.positions
    )


def test_a_group_that_a_backup_lacks_is_pruned_only_when_it_is_much_older(tmp_path):
    writer = ArchiveWriter(tmp_path, "cluster", 1)
    for frames in (entries(1, 2), entries(1, 2, group=2), entries(3, 4)):
        writer.recover()
        writer.append(frames)
    soon_ms = int(time.time() + 2) * 1000
    for unix_ms, deleted in (
        (0, 0),
        (soon_ms, 1),
        (soon_ms + layout.CLOCK_ERROR_MS_MAX, 1),
        (2 * soon_ms, 0),
    ):
        assert layout.prune_archive(tmp_path, "cluster", {1: 9}, unix_ms) == deleted


@pytest.mark.slow
def test_an_idle_node_rarely_writes_and_delays_no_restore(site, keys, monkeypatch):
    client, nodes = site.client(), site.cluster.nodes
    client.call("REDRAFT", "MOVE-GROUP", 1, 1)
    client.call("REDRAFT", "MOVE-GROUP", 3, 2)
    assert site.cluster.run(20_000, until=lambda: 1 not in nodes[2].replicas and 3 not in nodes[1].replicas)
    site.back_up()
    site.run(5000)
    files = archive_rounds(site, 2, 1, 2)
    site.run(11_000)
    assert archive_rounds(site, 3, 1, 2) == files
    assert client.info("archive_lag_seconds") == "0"
    client.call("SET", "b", 1)
    assert archive_rounds(site, 4, 1, 2) == files + 2
    assert site.restored(None, keys=keys) == {"b": "1"}
    monkeypatch.setattr(log_archiver, "RESTING_INTERVAL_MS", 10_000)
    assert archive_rounds(site, 2, 1, 2) == files + 3


def test_a_wrong_key_is_not_the_end_of_the_archive(site, keys, tmp_path):
    site.back_up()
    write_rounds(site, 1, 1)
    assert site.restored(None, keys=keys) == strings(site)
    for wrong in (Keys(), new_keys(tmp_path / "other")[1]):
        with pytest.raises(DecryptionError):
            site.restored(None, keys=wrong)


@pytest.mark.slow
def test_a_changed_byte_in_the_last_file_fails_unless_it_is_mended(site, keys):
    site.back_up()
    write_rounds(site, 2, 1)
    path = list_files(site.archive_dir)[-1]
    data, frames = path.read_bytes(), list(frames_of(path))
    offsets = [each.offset + 9 for each in frames] + [each.end - 1 for each in frames[1:]]
    changes = [data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :] for at in offsets]
    for changed in changes:
        path.write_bytes(changed)
        with pytest.raises(BackupError, match="has damage"):
            site.restored(None, keys=keys)
    site.ship(1, 2)
    for changed in changes:
        path.write_bytes(changed)
        assert site.restored(None, keys=keys) == strings(site)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("flag", "value"), [("--archive-dir", "s3://ada:hidden@bucket/a"), ("--archive-recipients", "hidden")]
)
def test_a_wrong_setting_stops_the_start_and_is_not_repeated(tmp_path, flag, value):
    line = [sys.executable, "-m", "redraft", "server", "--dir", tmp_path, "--processes", "2", flag, value]
    environment = server_environment(environment_for(f"http://{HOST}:9"))
    done = subprocess.run(line, env=environment, capture_output=True, text=True, timeout=60, check=False)
    assert (done.returncode, "Check archive_dir" in done.stderr, "hidden" in done.stderr) == (1, True, False)


@pytest.mark.slow
def test_a_node_starts_serves_and_stops_while_the_store_hangs(tmp_path):
    with socket.create_server((HOST, 0)) as store:
        settings = environment_for(f"http://{HOST}:{store.getsockname()[1]}")
        with (
            Cluster(tmp_path, size=1, settings=settings | {"REDRAFT_ARCHIVE_DIR": "s3://bucket"}) as cluster,
            store.accept()[0],
            cluster.client(0) as client,
        ):
            assert client.set("a", 1)
            assert client.config_get("archive-dir") == {"archive-dir": "s3://bucket"}
            cluster.stop()
