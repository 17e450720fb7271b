"""A new replica gets RocksDB's files from a real process, through kills and a disk that takes no more."""

from __future__ import annotations

import random
import resource
from pathlib import Path

import pytest
import redis

from tests.support.cluster.digests import groups, make_digests, wait_for_digests
from tests.support.cluster.harness import Cluster, Node
from tests.support.cluster.node_logs import LATE_S, logged
from tests.support.cluster.parameters import SEED
from tests.support.cluster.wait import wait_until

KEYS, VALUE_BYTES = 3000, 2000
SETTINGS = {
    "REDRAFT_ENGINE": "rocksdb",
    "REDRAFT_ENGINE_MEMORY_BYTES": "1mb",
    "REDRAFT_SNAPSHOT_BYTES_PER_S": "3mb",
}
FILE_BYTES_MAX = 256 * 1024
"""For the full disk: less than a file of the store, and more than the receiver's log needs."""


def fill(cluster: Cluster, node: Node, rng: random.Random) -> None:
    with cluster.client(node) as client:
        for first in range(0, KEYS, 100):
            client.mset({f"{key}": rng.randbytes(VALUE_BYTES) for key in range(first, first + 100)})


def wait_for_share(cluster: Cluster, sender: Node, share: float) -> None:
    """Wait until a share of the files has arrived, or all of them."""

    def has_arrived() -> bool:
        with cluster.client(sender) as client:
            sending = groups(client)["1"]["snapshot_sending"].values()
        return any(done >= share * size for done, size in sending) or "group 1: node 2 has" in logged(sender)

    wait_until(has_arrived, timeout_s=LATE_S, what=f"{share:.0%} of the files", expected=(redis.RedisError,))


def check_copied(cluster: Cluster, sender: Node, receiver: Node) -> None:
    """The replicas are equal, and each node has one copy."""

    def has_all() -> bool:
        with cluster.client(receiver) as client:
            return groups(client)["1"].get("keys") == KEYS

    def is_clean() -> bool:
        patterns = ("engine/*/incoming/*", "engine/*/outgoing/*", "snapshots/00001-*", "engine/*/1/*")
        found = ([len(list(node.directory.glob(each))) for each in patterns] for node in (sender, receiver))
        return all(each == [0, 0, 0, 1] for each in found)

    wait_until(has_all, timeout_s=LATE_S, what="the new replica", expected=(redis.RedisError,))
    wait_until(is_clean, timeout_s=LATE_S, what="no second copy")
    cluster.wait_ready()
    with cluster.client(sender) as one, cluster.client(receiver) as other:
        made = make_digests(one)
        assert wait_for_digests(other, {"1": int(made["1"][0])})["1"] == made["1"]
    sent = [line for line in logged(sender).splitlines() if "group 1: sending" in line]
    assert all(" files, " in line for line in sent), sent


@pytest.mark.slow
def test_files_arrive_although_both_sides_are_killed(directory: Path) -> None:
    """A file that was cut short while the receiver was down is fetched again."""
    print("seed", SEED)
    rng = random.Random(SEED)
    with Cluster(directory, size=1, groups=1, settings=SETTINGS) as cluster:
        (sender,) = cluster.nodes
        fill(cluster, sender, rng)
        receiver = cluster.join(sender, wait=False)
        wait_for_share(cluster, sender, rng.uniform(0, 0.1))
        cluster.kill(sender)
        cluster.restart(sender, wait=False)
        wait_for_share(cluster, sender, rng.uniform(0.3, 0.9))
        cluster.kill(receiver)
        for path in sorted(receiver.directory.glob("engine/*/incoming/*/*.sst"))[:1]:
            path.write_bytes(path.read_bytes()[:-1])
        cluster.restart(receiver, wait=False)
        check_copied(cluster, sender, receiver)


@pytest.mark.campaign
@pytest.mark.parametrize("side", ["sender", "receiver"])
@pytest.mark.parametrize("share", [0.0, 0.5, 0.99])
def test_files_arrive_after_a_kill_at_any_step(directory: Path, side: str, share: float) -> None:
    with Cluster(directory, size=1, groups=1, settings=SETTINGS) as cluster:
        (sender,) = cluster.nodes
        fill(cluster, sender, random.Random(SEED))
        receiver = cluster.join(sender, wait=False)
        wait_for_share(cluster, sender, share)
        victim = sender if side == "sender" else receiver
        cluster.kill(victim)
        cluster.restart(victim, wait=False)
        check_copied(cluster, sender, receiver)


@pytest.mark.campaign
def test_receiver_that_cannot_write_frees_the_files_and_tries_again(directory: Path) -> None:
    with Cluster(directory, size=1, groups=1, settings=SETTINGS) as cluster:
        (sender,) = cluster.nodes
        fill(cluster, sender, random.Random(SEED))
        receiver = cluster.join(sender, wait=False)
        wait_for_share(cluster, sender, 0.05)
        pid, unlimited = receiver.process.pid, resource.RLIM_INFINITY
        resource.prlimit(pid, resource.RLIMIT_FSIZE, (FILE_BYTES_MAX, unlimited))
        wait_until(lambda: "could not be stored" in logged(receiver), timeout_s=LATE_S, what="the failure")
        incoming = receiver.directory / "engine" / "rocksdb" / "incoming"
        wait_until(lambda: not list(incoming.iterdir()), timeout_s=LATE_S, what="the space")
        resource.prlimit(pid, resource.RLIMIT_FSIZE, (unlimited, unlimited))
        check_copied(cluster, sender, receiver)
