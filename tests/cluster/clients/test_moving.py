"""With `move_clients`, a default redis-py moves to another node before its own stops."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import redis

from tests.support.cluster.harness import OWN_HOSTS, READY_S, Cluster
from tests.support.cluster.moving_calls import calls_through
from tests.support.cluster.wait import wait_until


@pytest.mark.slow
def test_calls_go_on_while_nodes_stop_in_turn(tmp_path: Path) -> None:
    settings = {"REDRAFT_MOVE_CLIENTS": "yes"}
    with Cluster(tmp_path, hosts=OWN_HOSTS, settings=settings) as cluster, ThreadPoolExecutor(1) as pool:
        first, second, third = cluster.nodes
        with (
            redis.Redis(first.host, first.port) as blocked,
            cluster.client(third) as other,
            calls_through([first]) as calls,
        ):
            popped = pool.submit(blocked.blpop, ["jobs"], 0)
            wait_until(
                lambda: any(each["cmd"] == "blpop" for each in other.client_list()),
                timeout_s=READY_S,
                what="the client blocks",
            )
            cluster.terminate(first)
            calls.work_a_stretch()
            other.lpush("jobs", "job")
            assert popped.result(READY_S) == (b"jobs", b"job")
            cluster.restart(first)
            cluster.terminate(second)
            calls.work_a_stretch()
