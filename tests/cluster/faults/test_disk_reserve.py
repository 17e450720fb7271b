"""With only the reserve left on every disk, everything but new data keeps working."""

from __future__ import annotations

import random
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
import redis

from redraft.node.startup.directory_layout import RESERVE
from tests.rules import checks, storage_rules
from tests.support.cluster.digests import check_digests
from tests.support.cluster.harness import ROOT, Cluster
from tests.support.cluster.node_logs import LATE_S
from tests.support.cluster.operator import status
from tests.support.cluster.small_disk import BLOCKS, SmallDisk, small_disk
from tests.support.cluster.wait import DeadlineError, wait_until

KEYS, VALUE_BYTES = 3000, 4000
LOG_RESERVE_BYTES = 12 << 20
"""The part for a start and for one more segment."""
NOTICE_S = 5


@pytest.fixture
def disks(directory: Path) -> Iterator[list[SmallDisk]]:
    with ExitStack() as stack:
        disks = [stack.enter_context(small_disk(directory / f"disk-{number}")) for number in range(3)]
        for number, disk in enumerate(disks):
            (directory / f"node-{number}").symlink_to(disk.path)
        yield disks


def holds_reserve(disk: SmallDisk) -> bool:
    """Return whether the reserve, which is adjusted only every second, has grown with the keys."""
    return (disk.path / RESERVE).stat().st_size > LOG_RESERVE_BYTES + KEYS * VALUE_BYTES * 3 // 4


def is_denied(client: redis.Redis) -> bool:
    try:
        client.set("probe", 1)
    except redis.ResponseError as error:
        return "delete keys" in str(error)
    return False


def take_all_space(disks: list[SmallDisk], client: redis.Redis) -> None:
    """Take whatever the nodes leave free, as another program would, until they deny writes.

    A node that becomes short releases a part of its reserve for a moment, and that part must not be taken.
    """

    def take() -> bool:
        for disk in disks:
            disk.fill(BLOCKS)
        return wait_until(lambda: is_denied(client), timeout_s=NOTICE_S, what="a denial")

    wait_until(take, timeout_s=LATE_S, what="full disks", expected=(DeadlineError,))


def delete_in_every_way(client: redis.Redis) -> None:
    assert (client.delete("key:0", "key:1", "key:2"), client.unlink("key:3")) == (3, 1)
    assert client.getdel("key:4") is not None
    assert client.pipeline().delete("key:5").unlink("key:6", "key:7").execute() == [1, 2]
    assert client.eval("return redis.call('DEL', KEYS[1], KEYS[2])", 2, "key:8", "key:9") == 2
    assert (client.lpop("list"), client.blpop(["list"], 1)) == (b"a", (b"list", b"b"))
    assert (client.spop("set"), client.zpopmin("sorted"), client.hdel("hash", "a")) == (b"a", [(b"a", 1)], 1)
    assert client.xtrim("stream", 0, approximate=False) == 1
    count = client.dbsize()
    assert client.pexpire("key:10", 1)
    wait_until(lambda: client.dbsize() < count, timeout_s=LATE_S, what="the expiry")


def change_topology(cluster: Cluster) -> None:
    merge = cluster.admin(cluster.nodes[0], "group", "merge", "2", "--into", "1")
    assert "was cancelled" in merge.stderr
    for words in ("group", "create", "--on", "1,2,3"), ("group", "move", "1", "--to", "3,2,1"):
        done = cluster.admin(cluster.nodes[0], *words)
        assert done.returncode == 0, done.stderr
    assert len(status(cluster, cluster.nodes[0])["groups"]) == 3


@pytest.mark.slow
@checks(storage_rules.RESERVE_OUTLASTS_FULL_DISKS)
@pytest.mark.parametrize("engine", ["hash", "btree", "rocksdb"])
def test_only_new_data_is_denied_after_another_program_has_taken_the_space(
    disks: list[SmallDisk], directory: Path, engine: str
) -> None:
    settings, rng = {"REDRAFT_ENGINE": engine, "REDRAFT_LOG_SEGMENT_BYTES": "4mb"}, random.Random(1)
    with Cluster(directory, groups=2, settings=settings) as cluster, cluster.client(0) as client:
        for first in range(0, KEYS, 100):
            client.mset({f"key:{each}": rng.randbytes(VALUE_BYTES) for each in range(first, first + 100)})
        others = client.pipeline().rpush("list", "a", "b").sadd("set", "a").zadd("sorted", {"a": 1})
        others.hset("hash", "a", 1).xadd("stream", {"a": 1}).execute()
        wait_until(lambda: all(map(holds_reserve, disks)), timeout_s=LATE_S, what="the reserves")
        for node in cluster.nodes:  # A checkpoint on the full disk would release space for the test to take.
            with cluster.client(node) as own:
                own.save()
        take_all_space(disks, client)
        delete_in_every_way(client)
        change_topology(cluster)
        cluster.kill_all()
        cluster.start()
        client.connection_pool.disconnect()
        take_all_space(disks, client)
        assert client.exists(*(f"key:{each}" for each in range(KEYS))) == KEYS - 11
        assert client.flushall()
        errors = (redis.ResponseError,)
        wait_until(lambda: client.set("key", 1), timeout_s=LATE_S, what="a write", expected=errors)
        check_digests(cluster)


@pytest.mark.campaign
@pytest.mark.timeout(900)
@pytest.mark.parametrize("options", ["", "--value-bytes 200 --groups 3", "--neighbor-mb 60"])
def test_drill_passes_with_larger_disks(options: str) -> None:
    line = f"-m tests.drills.full_disks --file-system tmpfs --disk-mb 250 {options}"
    command = [sys.executable, *line.split()]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
