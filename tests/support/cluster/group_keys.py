"""Keys that must survive while groups are created, split and merged."""

from __future__ import annotations

import redis

from tests.support.cluster.harness import Cluster

SETTINGS = {
    "REDRAFT_ENGINE_MEMORY_BYTES": "64kb",
    "REDRAFT_SNAPSHOT_LOG_BYTES": "256kb",
    "REDRAFT_REQUEST_TIMEOUT_MS": "3000",
    "REDRAFT_LEADER_WAIT_MS": "2000",
}
KEYS = {b"kept:%d" % number for number in range(500)}


def write_all(client: redis.Redis) -> None:
    pipe = client.pipeline(transaction=False)
    for name in KEYS:
        pipe.set(name, name)
    pipe.execute()


def see_all(cluster: Cluster, *, load: bool = False) -> None:
    """Each node counts the keys right, and has each of ours."""
    for node in cluster.nodes:
        with cluster.client(node) as client:
            assert KEYS.issubset(client.scan_iter(count=1000))
            pipe = client.pipeline(transaction=False)
            for name in sorted(KEYS):
                pipe.get(name)
            assert pipe.execute() == sorted(KEYS)
            if not load:
                assert client.dbsize() == len(client.keys("*"))
