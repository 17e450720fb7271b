"""Real disks fill up at each step of a split and of a transfer, and then have room again."""

from __future__ import annotations

import random
import re
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import pytest
import redis

from tests.cluster.faults import filling_node
from tests.support.cluster.digests import check_digests, wait_for_equal_counts
from tests.support.cluster.harness import Cluster, Node
from tests.support.cluster.node_logs import LATE_S, logged
from tests.support.cluster.operator import status
from tests.support.cluster.parameters import SEED
from tests.support.cluster.small_disk import BLOCKS, INODES, UNITS, SmallDisk, small_disk
from tests.support.cluster.wait import wait_until
from tests.support.cluster.workload import Workload

pytestmark = pytest.mark.campaign
SETTINGS = {
    "REDRAFT_ENGINE_MEMORY_BYTES": "512kb",
    "REDRAFT_LOG_SEGMENT_BYTES": "4mb",
    "REDRAFT_REQUEST_TIMEOUT_MS": "3000",
    "REDRAFT_LEADER_WAIT_MS": "2000",
}
KEYS, VALUE_BYTES = 1000, 2000
LEFTOVERS = ("incoming/*", "outgoing/*", "*/divided*", "*/*.renamed", "*/*/damaged")

DIVISION = {
    "worker write rocksdb/1/N",
    "worker copy_to rocksdb/2/divided",
    "worker open rocksdb/2/divided",
    "worker write rocksdb/2/divided",
    "worker open rocksdb/2/N",
    "worker delete_ranges rocksdb/1/N",
}
RECEPTION = {
    "worker create rocksdb/1/N",
    *(
        f"worker write rocksdb/incoming/N-N-N/{name}"
        for name in ("N.sst", "CURRENT", "MANIFEST-N", "OPTIONS-N")
    ),
    "worker open rocksdb/1/N",
}
"""Steps of `filling_node` that must have failed, for lack of either unit."""


@pytest.fixture
def disks(directory: Path) -> Iterator[list[SmallDisk]]:
    with ExitStack() as stack:
        yield [stack.enter_context(small_disk(directory / f"disk-{number}")) for number in range(3)]


def cluster_on(disks: Sequence[SmallDisk], directory: Path, engine: str, size: int = 3) -> Cluster:
    """Return a cluster of one group.  Its nodes, also those that join, are each a `filling_node`."""

    def launcher(number: int) -> list[str]:
        disk = disks[number]
        return [sys.executable, "-m", filling_node.__name__, str(disk.holder), str(disk.mount_point)]

    print("seed", SEED)
    for number in range(size):
        (directory / f"node-{number}").symlink_to(disks[number].path)
    settings = {**SETTINGS, "REDRAFT_ENGINE": engine}
    return Cluster(directory, size=size, groups=1, settings=settings, launcher=launcher)


def fill_at_each_step(disk: SmallDisk, unit: str) -> None:
    written = disk.mount_point.with_suffix(".new")
    written.write_text(unit, encoding="ascii")
    written.rename(filling_node.order_of(disk))


def write_values(cluster: Cluster, size: int = VALUE_BYTES) -> dict[bytes, bytes]:
    rng = random.Random(SEED)
    values = {b"value:%d" % number: rng.randbytes(size) for number in range(KEYS)}
    with cluster.client(0) as client:
        for first in range(0, KEYS, 100):
            client.mset(dict(list(values.items())[first : first + 100]))
    return values


def steps(outcome: str, *nodes: Node) -> set[str]:
    found = (re.findall(rf"^{outcome}: (.*?) with room", logged(node), re.MULTILINE) for node in nodes)
    return set().union(*found)


def wait_for_pass(cluster: Cluster, node: Node, step: str) -> None:
    def has_passed() -> bool:
        cluster.check()
        return step in steps("passed", node)

    wait_until(has_passed, timeout_s=LATE_S, what=step)


def split(cluster: Cluster) -> None:
    with cluster.client(0) as client:
        assert client.execute_command("REDRAFT", "SPLIT-GROUP", 1) == 2


def until_split(cluster: Cluster) -> None:
    def is_split(node: Node) -> bool:
        cluster.check()
        report = status(cluster, node)
        return not report["moves"] and [bool(each["slots"]) for each in report["groups"]] == [True, True]

    wait_until(lambda: all(map(is_split, cluster.nodes)), timeout_s=LATE_S, what="the end of the split")


def check_whole(cluster: Cluster, disks: Sequence[SmallDisk], values: dict[bytes, bytes]) -> None:
    """Nothing is lost, taken for damaged or left behind; the same holds for what a start finds."""

    def is_clean() -> bool:
        return not any(
            list(node.directory.glob(f"engine/*/{each}")) for node in cluster.nodes for each in LEFTOVERS
        )

    def check_replicas() -> None:
        wait_for_equal_counts(cluster)
        wait_until(partial(client.set, "written", 1), timeout_s=LATE_S, what="a write", expected=errors)
        check_digests(cluster)
        assert client.mget(list(values)) == list(values.values())

    errors = (redis.RedisError,)
    with cluster.client(cluster.nodes[-1]) as client:
        check_replicas()
        wait_until(is_clean, timeout_s=LATE_S, what="no leftovers", expected=(FileNotFoundError,))
        cluster.kill_all()
        for disk in disks:
            filling_node.order_of(disk).unlink(missing_ok=True)
            disk.make_room()
        cluster.start()
        check_replicas()
    for node in cluster.nodes:
        assert not re.search("damaged|Traceback|from its peers", logged(node)), logged(node)


@pytest.mark.parametrize("unit", UNITS)
@pytest.mark.parametrize("count", [3, 1], ids=["all", "one"])
def test_split_outlasts_a_full_disk_at_each_step(
    disks: list[SmallDisk], directory: Path, count: int, unit: str
) -> None:
    """If the others have divided, a node that can't gets the new group's files, on the same full disk."""
    with cluster_on(disks, directory, "rocksdb") as cluster:
        values, struck = write_values(cluster), cluster.nodes[-count:]
        with Workload(cluster, seed=SEED, clients_per_node=1) as load:
            load.progress(10)
            for disk in disks[-count:]:
                fill_at_each_step(disk, unit)
            split(cluster)
            until_split(cluster)
            again = partial(write_values, cluster)  # for the checkpoint after which the parent deletes
            wait_until(again, timeout_s=LATE_S, what="more writes", expected=(redis.ResponseError,))
            for node in struck:
                wait_for_pass(cluster, node, "worker delete_ranges rocksdb/1/N")
            load.progress(10)
        failed = steps("failed", *struck)
        assert failed >= DIVISION if count == 3 else any("rocksdb/2" in step for step in failed)
        assert not any("by a migration" in logged(node) for node in cluster.nodes)
        check_whole(cluster, disks, values)
        assert load.judge(cluster.nodes[-1:]) == []


@pytest.mark.parametrize("unit", UNITS)
@pytest.mark.parametrize("engine", ["hash", "btree", "rocksdb"])
def test_split_that_is_asked_for_on_full_disks_ends_when_they_have_room(
    disks: list[SmallDisk], directory: Path, engine: str, unit: str
) -> None:
    with cluster_on(disks, directory, engine) as cluster:
        values = write_values(cluster, 2 * VALUE_BYTES)  # the new group must not fit into the node's reserve

        def has_noticed(node: Node) -> bool:
            cluster.check()
            return "No space left on device" in logged(node)

        with ExitStack() as full:
            for disk in disks:
                full.enter_context(disk.keeping_files())
                disk.fill(unit)
            split(cluster)
            wait_until(lambda: any(map(has_noticed, cluster.nodes)), timeout_s=LATE_S, what="a full disk")
        for disk in disks:
            disk.make_room()
        until_split(cluster)
        check_whole(cluster, disks, values)


@pytest.mark.parametrize("unit", UNITS)
def test_files_arrive_through_a_full_disk_at_each_step(
    disks: list[SmallDisk], directory: Path, unit: str
) -> None:
    with cluster_on(disks, directory, "rocksdb", size=1) as cluster:
        (sender,), values = cluster.nodes, write_values(cluster)
        fill_at_each_step(disks[1], unit)
        receiver = cluster.join(sender, directory=disks[1].path, wait=False)
        wait_for_pass(cluster, receiver, "worker open rocksdb/1/N")
        assert steps("failed", receiver) >= RECEPTION
        if unit == INODES:  # On a tmpfs, a directory takes no blocks.
            assert "worker prepare rocksdb/incoming/N-N-N" in steps("failed", receiver)
        assert "worker read rocksdb/incoming/N-N-N" in steps("passed", receiver)
        assert all(" files, " in line for line in logged(sender).splitlines() if "group 1: sending" in line)
        check_whole(cluster, disks, values)


@pytest.mark.parametrize("unit", UNITS)
@pytest.mark.parametrize("engine", ["btree", "rocksdb"])
def test_common_format_arrives_through_full_disks_on_both_sides(
    disks: list[SmallDisk], directory: Path, engine: str, unit: str
) -> None:
    """A `rocksdb` sender turns to it when it has no room for the copy of its store."""
    with cluster_on(disks, directory, engine, size=1) as cluster:
        (sender,), values = cluster.nodes, write_values(cluster)
        for disk in disks[:2]:
            fill_at_each_step(disk, unit)
        receiver = cluster.join(sender, directory=disks[1].path, wait=False)
        wait_for_pass(cluster, receiver, f"worker write {engine}/1/N")
        assert f"worker create {engine}/1/N" in steps("failed", receiver)
        if engine == "rocksdb":
            copy = {BLOCKS: "copy_to rocksdb/outgoing/N-N-N", INODES: "make_tree rocksdb/outgoing"}[unit]
            assert steps("failed", sender) >= {"worker write rocksdb/1/N", f"worker {copy}"}
            assert "worker finish_bulk_load rocksdb/1/N" in steps("failed", receiver)
        check_whole(cluster, disks, values)
