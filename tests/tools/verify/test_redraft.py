"""A run on a real cluster of redraft, which is given one address."""

from __future__ import annotations

from pathlib import Path

import pytest

from redraft.tools.consistency.history import Outcome
from redraft.tools.verify.verdict import Verdict
from tests.support.cluster.harness import Cluster
from tests.support.cluster.network import Network
from tests.support.cluster.wait import wait_until
from tests.tools.verify.runs import WAIT_S, verifying


@pytest.mark.live
@pytest.mark.slow
def test_cluster_passes_under_a_pause_a_partition_and_a_kill(tmp_path: Path) -> None:
    """Each fault lasts until a call has got no answer.  Afterwards a FLUSHALL is not taken for a loss."""
    network = Network(3)
    with network.running(), Cluster(tmp_path, command=network.command("--groups", "3")) as cluster:
        first, second, third = cluster.nodes
        with verifying(first.port, rate=100, timeout_s=2, calls=10) as load:
            outcomes = load.run.result.timeline.outcomes

            def endure() -> None:
                before = outcomes[Outcome.UNKNOWN] + outcomes[Outcome.FAILED]
                wait_until(
                    lambda: outcomes[Outcome.UNKNOWN] + outcomes[Outcome.FAILED] > before,
                    timeout_s=WAIT_S,
                    what="a call fails",
                )
                load.progress(20)

            load.served_at(second.port)
            cluster.pause(second)
            endure()
            cluster.resume(second)
            load.served_at(second.port)
            load.served_at(third.port)
            network.cut(*network.isolating(third.number))
            endure()
            network.heal()
            load.served_at(third.port)
            cluster.kill(first)
            load.served_at(second.port)
            load.progress(max(20, 300 - outcomes[Outcome.OK]))
            result = load.end()
        assert result.verdict is Verdict.PASSED, list(result.lines())
        assert outcomes[Outcome.UNKNOWN] > 0
        with verifying(second.port, rate=100, calls=10) as load, cluster.client(third) as client:
            load.served_at(third.port)
            client.flushall()
            result = load.end()
            assert client.keys(f"{result.prefix}*") == []
        assert result.verdict is Verdict.INCONCLUSIVE
        assert "FLUSHALL" in result.reservations()[0]
