"""When a node purges its heap, and what the kernel then sees."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from redraft.base.limits import GIB, MIB
from redraft.base.system_memory import SystemMemory
from redraft.node.memory.heap_feedback import INTERPRETER_BYTES, PURGE_PARTS
from redraft.node.memory.memory_budget import NoCache
from redraft.storage.engine.hash_engine import HashEngine
from tests.support.node.fake_heap import FakeHeap
from tests.support.server.served_cluster import ServedCluster

real_allocators = pytest.mark.skipif("LD_PRELOAD" in os.environ, reason="needs glibc's malloc")


@pytest.fixture
def site(monkeypatch):
    """One node in a container of 1 GiB.  `site.walks` has the engine of each walk over the keys."""
    with ServedCluster(size=1, groups=1) as site:
        site.heap, site.walks, memory = FakeHeap(), [], site.cluster.nodes[1].memory
        site.heap.size = INTERPRETER_BYTES
        memory.attach(lambda: SystemMemory(GIB, GIB), site.heap, log_cache=NoCache(), block_cache=NoCache())
        monkeypatch.setattr(HashEngine, "relocate", lambda engine, *_: [site.walks.append(engine)])
        yield site


def test_free_pages_are_returned_without_moving_keys(site):
    site.heap.free = 8 * MIB
    site.run(11_000)
    assert site.heap.free
    site.heap.free = 100 * MIB
    site.run(11_000)
    assert (site.heap.free, site.walks) == (0, [])


@pytest.mark.slow
def test_purges_that_gain_nothing_back_off_until_the_heap_grows(site):
    site.heap.size += 100 * MIB
    site.cluster.run(120_000)
    assert site.walks.count(site.walks[0]) <= 5 * 2 * PURGE_PARTS
    site.walks.clear()
    site.heap.size += 100 * MIB
    site.client().call("SET", "a", 1)
    site.run(500)
    assert site.walks


def test_keys_stay_in_place_without_room_for_their_copies(site):
    site.heap.size = GIB - MIB
    assert site.client().call("MEMORY", "PURGE") == "OK"
    assert not site.walks


def test_memory_purge_replies_when_it_is_done_except_in_a_transaction(site):
    client, site.heap.free = site.client(), MIB
    site.heap.size += 8 * MIB
    assert client.call("MEMORY", "PURGE") == "OK"
    assert site.walks
    assert (site.heap.free, client.info("active_defrag_running")) == (0, "0")
    assert [client.call(*line.split()) for line in ("MULTI", "MEMORY PURGE", "EXEC")][-1] == ["OK"]
    assert client.info("active_defrag_running") == "1"


def test_query_is_refused_in_a_full_container(site):
    client = site.client()
    client.call("FT.CREATE", "i", "SCHEMA", "n", "NUMERIC")
    for number in range(5):
        client.call("HSET", number, "x", "x" * 30_000)
    site.heap.size = GIB - MIB
    assert str(client.call("FT.SEARCH", "i", "*")).startswith("OOM The node has no memory left")
    assert client.call("FT.SEARCH", "i", "*", "LIMIT", 0, 1)[0] == 5


SPARSE_HEAP = """
import random
from redraft.node.allocator import ProcessHeap
from redraft.node.memory.memory_budget import NoCache
from tests.support.node.cluster_in_memory import Cluster

cluster, heap = Cluster(size=1), ProcessHeap()
cluster.elect()
memory, engine = cluster.nodes[1].memory, cluster.nodes[1].replicas[1].applier.keyspace.engine
memory.attach(lambda: memory.system, heap, log_cache=NoCache(), block_cache=NoCache())
empty, rng = heap.resident_bytes(), random.Random(1)
for n in range(200_000):
    engine.put(n % 1000, b"%d" % n, bytes(400 if n % 4 else 1000))
for n in range(200_000):
    if rng.random() > 0.05:
        engine.delete(n % 1000, b"%d" % n)
sparse = heap.resident_bytes() - empty
cluster.run(12_000)
assert heap.resident_bytes() - empty < sparse / 3, (heap.resident_bytes() - empty, sparse)
"""

LIMITED_HEAP = """
import re, resource, sys
from redraft.base.packing import pack
from redraft.node.allocator import ProcessHeap

heap, used = ProcessHeap(), re.search(sys.argv[2] + r":\\s*(\\d+)", open("/proc/self/status").read())
resource.setrlimit(getattr(resource, sys.argv[1]), [(int(used[1]) << 10) + (32 << 20)] * 2)
assert not heap.can_allocate(40 << 20) and heap.can_allocate(24 << 20)
try:
    pack([bytes(1 << 20)] * 40)
except MemoryError:
    sys.exit(0)
sys.exit(1)
"""

MANY_THREADS = """
import threading
from redraft.node.allocator import KEPT_BYTES_MAX, ProcessHeap, keep_freed_memory, limit_arenas

def work():
    [b"x" * size for size in [1 << 20] * 10]
    together.wait()

limit_arenas(on_disk=True)
keep_freed_memory()
heap, together = ProcessHeap(), threading.Barrier(9)
empty = heap.resident_bytes()
for _ in range(8):
    threading.Thread(target=work).start()
together.wait()
heap.trim()
assert heap.resident_bytes() - empty < 2 * KEPT_BYTES_MAX
"""


@real_allocators
def test_threads_of_a_disk_engine_do_not_each_keep_free_memory():
    subprocess.run([sys.executable, "-c", MANY_THREADS], check=True)


@pytest.mark.slow
@real_allocators
def test_sparse_heap_shrinks_by_itself(pytestconfig):
    subprocess.run([sys.executable, "-c", SPARSE_HEAP], check=True, cwd=pytestconfig.rootpath)


@real_allocators
@pytest.mark.parametrize("limit", [("RLIMIT_AS", "VmSize"), ("RLIMIT_DATA", "VmData")], ids=min)
def test_ulimit_is_foreseen_and_does_not_crash_the_encoder(limit):
    subprocess.run([sys.executable, "-c", LIMITED_HEAP, *limit], check=True)
