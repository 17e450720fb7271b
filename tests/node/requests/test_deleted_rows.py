"""Scans count the deleted names in a disk engine's memtable as work."""

from __future__ import annotations

from contextlib import closing

import hiredis
import pytest

from redraft.base.limits import SCAN_DELETED_MAX
from redraft.commands.generic.keyspace_commands import stored_cursor
from redraft.storage.engine import disk_engine
from redraft.storage.engine.interface import Cached
from tests.support.node.engines import Mixed

LIVE = [b"{q}live:%d" % number for number in range(200)]
DELETED = [b"{q}job:%d" % number for number in range(3 * SCAN_DELETED_MAX)]


@pytest.fixture(params=["btree", "rocksdb"])
def cluster(request, tmp_path):
    with closing(Mixed(size=1, path=tmp_path, engines=(request.param,))) as cluster:
        cluster.elect()
        cluster.run(1000)
        yield cluster


def engine_of(cluster):
    return cluster.nodes[1].replicas[1].disk


def call(cluster, *words, write=False):
    reader = hiredis.Reader()
    reader.feed(cluster.call(1, words, write=write)[0])
    return reader.gets()


def churn_keys(cluster):
    call(cluster, b"MSET", *(word for key in LIVE + DELETED for word in (key, b"v")), write=True)
    call(cluster, b"DEL", *DELETED, write=True)
    engine_of(cluster).evict(Cached.KEYS, 0)  # A slot that is cached whole is scanned without the memtable.


def check_scan(cluster, *command):
    """A read stops early and misses nothing, while a log entry's reply doesn't depend on deleted names."""
    pages = [call(cluster, *command, b"0", b"COUNT", b"300")]
    while pages[-1][0] != b"0":
        cursor = stored_cursor(pages[-1][0]) if command == (b"SCAN",) else pages[-1][0]
        pages.append(call(cluster, *command, cursor, b"COUNT", b"300"))
    assert 3 <= len(pages) <= 4
    found = [name for _, names in pages for name in names]
    assert sorted(name for name in found if name != b"1") == sorted(LIVE)
    assert call(cluster, *command, b"0", b"COUNT", b"300", write=True) == [b"0", found]


def test_scan_stops_after_many_deleted_keys(cluster):
    churn_keys(cluster)
    check_scan(cluster, b"SCAN")


@pytest.mark.slow
@pytest.mark.parametrize(
    "commands", [b"SADD,%b,SREM,SSCAN", b"HSET,%b 1,HDEL,HSCAN", b"ZADD,1 %b,ZREM,ZSCAN"]
)
def test_scan_stops_after_many_deleted_members(cluster, commands):
    add, member, remove, scan = commands.split(b",")
    call(cluster, add, b"k", *b" ".join(member % name for name in LIVE + DELETED).split(), write=True)
    cluster.nodes[1].snapshots.checkpoints.request(1)
    cluster.run(400)
    engine_of(cluster).evict(Cached.COLLECTIONS, 0)
    engine_of(cluster).loader.bytes_max = 0
    call(cluster, remove, b"k", *DELETED, write=True)
    check_scan(cluster, scan, b"k")


@pytest.mark.parametrize("command", [[b"KEYS", b"*"], [b"RANDOMKEY"]])
def test_listing_passes_over_few_deleted_keys_in_a_turn(cluster, monkeypatch, command):
    monkeypatch.setattr("redraft.commands.splitmix.SplitMix64.below", lambda _self, end: end - 1)
    churn_keys(cluster)
    read = cluster.ask(1, command, write=False)
    cluster.nodes[1].gateways[1].pump()
    assert 0 < engine_of(cluster).skipped_rows <= SCAN_DELETED_MAX
    assert cluster.run(1000, until=lambda: read.replies)
    assert read.replies[0].count(b"live") == (len(LIVE) if b"KEYS" in command else 1)


def test_checkpoint_drops_the_deleted_keys_that_slow_reads(cluster, monkeypatch):
    monkeypatch.setattr(disk_engine, "SKIPPED_ROWS_MAX", SCAN_DELETED_MAX)
    churn_keys(cluster)
    cluster.run(1000)
    assert engine_of(cluster).dirty_bytes
    call(cluster, b"KEYS", b"*", write=True)
    assert cluster.run(1000, until=lambda: not engine_of(cluster).dirty_bytes)
