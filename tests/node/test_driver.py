"""The driver on a real reactor: what it does when a node has to end."""

from __future__ import annotations

import errno
import os
from contextlib import closing

import pytest

from redraft.base.errors import StorageFailedError
from redraft.base.histogram import Histogram
from redraft.node.driver import Driver
from redraft.node.transport.reactor import Reactor
from redraft.storage.snapshot.worker import Worker
from tests.support.node.cluster_in_memory import Cluster, Disk


class FailedLog:
    """The events of a log that reports a failure."""

    def __init__(self) -> None:
        self._fd = os.eventfd(1, os.EFD_NONBLOCK)

    sync_times = Histogram

    def fileno(self) -> int:
        return self._fd

    def close(self) -> None:
        os.close(self._fd)


@pytest.mark.slow
@pytest.mark.parametrize(
    "error", [StorageFailedError("writing the log failed"), OSError(errno.EIO, "Input/output error")]
)
async def test_node_whose_disk_fails_hands_its_groups_over(
    monkeypatch: pytest.MonkeyPatch, error: Exception
) -> None:
    """It can't write, and is gone at once; with leases the others would wait for an election timeout."""
    cluster = Cluster(groups=3, settings={"read_mode": "lease"})
    cluster.elect()
    cluster.run(10_000)
    assert [cluster.leader(group) for group in (1, 2, 3)] == [1, 2, 3]

    def fail(_disk: Disk) -> int:
        raise error

    with (
        monkeypatch.context() as patched,
        closing(Reactor()) as reactor,
        closing(FailedLog()) as events,
        closing(Worker(threaded=False)) as worker,
    ):
        patched.setattr(Disk, "take_durable", fail)
        patched.setattr(Disk, "flush", fail)
        driver = Driver(cluster.nodes[1], reactor, events, worker)
        driver.clients_are_quiet = lambda: True
        with pytest.raises(StorageFailedError):
            await driver.run()
    cluster.paused.add(1)
    assert cluster.run(cluster.config.election_timeout_ms / 5, until=lambda: cluster.leader(1) in (2, 3))
