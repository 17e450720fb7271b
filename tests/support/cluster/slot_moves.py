"""Begins slot migrations on a real cluster, and waits for their end."""

from __future__ import annotations

import random

import redis

from redraft.accel.scan import key_slot
from tests.support.campaign import runs
from tests.support.cluster.harness import Cluster, Node
from tests.support.cluster.operator import status
from tests.support.cluster.wait import wait_until

MOVES = runs(3, 8)
MOVE_S = 60.0
SETTINGS = {"REDRAFT_ENGINE_MEMORY_BYTES": "64kb", "REDRAFT_SNAPSHOT_LOG_BYTES": "256kb"}


def begin_move(cluster: Cluster, node: Node, chance: random.Random, key: str = "") -> int:
    """Begin to move some slots, starting at random or at `key`.  Return the move's id, or 0 if refused."""
    owners = {
        slot: group["id"]
        for group in status(cluster, node)["groups"]
        for low, high in group["slots"]
        for slot in range(low, high + 1)
    }
    first = key_slot(key.encode()) if key else chance.randrange(16384)
    last = first
    while last + 1 < 16384 and last - first < chance.randrange(1, 6000) and owners[last + 1] == owners[first]:
        last += 1
    target = chance.choice([group for group in set(owners.values()) | {1, 2, 3} if group != owners[first]])
    with cluster.client(node) as client:
        try:
            return int(client.execute_command("REDRAFT", "MOVE-SLOTS", f"{first}-{last}", target))
        except redis.ResponseError as refused:
            assert "being migrated" in str(refused) or "several groups" in str(refused)  # noqa: PT017
            return 0


def until_no_moves(cluster: Cluster, node: Node) -> None:
    """Wait until no slots are on their way, as far as a node knows."""
    wait_until(lambda: not status(cluster, node)["moves"], timeout_s=MOVE_S, what="all moves end")
