"""A state that is replaced or dropped is freed without the garbage collector."""

from __future__ import annotations

import gc
import weakref
from contextlib import closing
from functools import partial

import pytest

from redraft.topology.group_changes import MergeGroups, SplitGroup
from redraft.topology.state import Place
from tests.support.node.engines import SETTINGS, Mixed
from tests.support.node.groups import comes_to, put
from tests.support.node.slow_stores import Site, fill
from tests.support.server.served_cluster import ServedCluster


@pytest.fixture(autouse=True)
def _without_collector():
    gc.disable()
    yield
    gc.enable()


def install_snapshot(site, client):
    site.cluster.partition(1, 3)
    site.cluster.partition(2, 3)
    behind = site.cluster.disks[3].group(1)
    while site.cluster.disks[1].group(1).first_index <= behind.last_index + 1:
        client.call("SET", "filler", "x" * 30_000)
        site.run(200)
    site.cluster.heal()


def reload(site, _client):
    node = site.cluster.nodes[3]
    node.hosted.reload(node.replicas[1])


def drop(site, _client):
    put(site.cluster, Place(1, (1, 2)))


def split_and_merge(site, _client):
    put(site.cluster, SplitGroup(1))
    comes_to(site.cluster, 1, 2)
    put(site.cluster, MergeGroups(1, 2))
    site.run(1000)  # The merge waits for the indexes, which only the front ends keep up.
    comes_to(site.cluster, 2)


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["hash", "rocksdb"])
@pytest.mark.parametrize("replace", [install_snapshot, reload, drop, split_and_merge])
def test_old_state_is_freed_with_its_index_and_its_listeners(tmp_path, engine, replace):
    kind = partial(Mixed, path=tmp_path, engines=("hash", "hash", engine))
    with ServedCluster(kind=kind, groups=1, **SETTINGS) as site, closing(site.cluster):
        client, local = site.client(), site.client(3, proto=3)
        local.call("CLIENT", "TRACKING", "ON")
        client.call("FT.CREATE", "i", "SCHEMA", "n", "NUMERIC", "t", "TEXT")
        client.call("HSET", "a", "n", 1, "t", "word")
        client.call("EXPIRE", "a", 1000)
        assert local.call("FT.SEARCH", "i", "word")["total_results"] == 1
        assert local.call("EVAL", "return redis.call('HGET', 'a', 'n')", 0) == "1"
        old = weakref.ref(site.cluster.nodes[3].replicas[1].applier.keyspace.engine)
        replace(site, client)
        site.run(3000)
        assert old() is None


@pytest.mark.slow
@pytest.mark.parametrize(
    "words",
    [
        "GET {}",
        "INCR {}",
        "HINCRBY hash 7 1",
        "HGETALL hash",
        "SCAN 0",
        "KEYS *",
        "COPY hash other",
        "SORT_RO none BY {}",
        "DUMP hash",
        "PEXPIRE hash 1",
        "FT.CREATE i SCHEMA 7 NUMERIC",
        "EVAL return(redis.call('HINCRBY',KEYS[1],7,1)) 1 hash",
        "EVAL return(redis.call('INCR',KEYS[1])) 1 {}",
    ],
)
def test_state_that_waited_for_the_disk_is_freed(words):
    """An exception in a local variable forms a cycle with its traceback, whose frames hold the state."""
    with Site() as site:
        client = site.client()
        keys = fill(client, 600)
        client.call("HSET", "hash", *range(1, 1201))
        site.checkpoint()
        client.call(*words.format(keys[0]).split())
        old = weakref.ref(site.node.replicas[1].applier.keyspace.engine)
        site.node.hosted.reload(site.node.replicas[1])
        site.run(3000)
        assert old() is None
