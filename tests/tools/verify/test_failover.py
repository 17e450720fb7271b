"""The README's comparison: one fault makes Redis lose acknowledged writes, and redraft lose none.

The leader can't reach its replicas for half a second, and is then killed.  `pytest -s` shows both reports.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from redraft.tools.verify.verdict import Result, Verdict
from tests.support.cluster.harness import Cluster
from tests.support.cluster.network import Network
from tests.support.cluster.wait import wait_until
from tests.support.transfer.real_redis import running
from tests.tools.verify.real_servers import follow, kill, port_of
from tests.tools.verify.relay import relay
from tests.tools.verify.runs import WAIT_S, verifying

pytestmark = pytest.mark.live

CUT_S = 0.5
CALLS = 1000
DURABLE = ("--appendonly", "yes", "--appendfsync", "always")


def through_failover(ports: list[int], cut_off: Callable[[], None], fail: Callable[[], None]) -> Result:
    """Verify the servers at these ports, of which the first leads until it fails."""
    with verifying(*ports, calls=CALLS) as load:
        cut_off()
        until = load.run.now() + CUT_S
        wait_until(lambda: load.run.now() >= until, timeout_s=WAIT_S, what="the leader is alone for a while")
        fail()
        load.served_at(ports[1])
        load.progress(CALLS)
        result = load.end()
    print(*result.lines(), f"Violations: {result.violations}", sep="\n")
    return result


@pytest.mark.slow
def test_redis_loses_the_writes_that_its_replica_missed(tmp_path: Path) -> None:
    with (
        running(tmp_path / "primary", *DURABLE) as primary,
        running(tmp_path / "replica", *DURABLE) as replica,
        relay(port_of(primary)) as (link, is_open),
    ):
        follow(replica, link)

        def fail() -> None:
            kill(primary)
            replica.call("REPLICAOF", "NO", "ONE")

        result = through_failover([port_of(primary), port_of(replica)], is_open.clear, fail)
    assert result.verdict is Verdict.VIOLATED
    assert any(" lost" in each.title for each in result.findings)


@pytest.mark.slow
def test_redraft_loses_none(tmp_path: Path) -> None:
    network = Network(3)
    with network.running(), Cluster(tmp_path, command=network.command("--groups", "1")) as cluster:
        leader = cluster.leader_of("any")
        result = through_failover(
            [node.port for node in (leader, *cluster.others(leader))],
            lambda: network.cut(*network.isolating(leader.number)),
            lambda: cluster.kill(leader),
        )
    assert result.verdict is Verdict.PASSED, list(result.lines())
