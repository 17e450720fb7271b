"""Real nodes that found a cluster from a backup."""

from __future__ import annotations

from tests.support.cluster.harness import READY_S, Cluster, redraft_command
from tests.support.cluster.wait import wait_until


def founders(directory, backup, *flags, **options) -> Cluster:
    """Return a cluster that has not been started.  `options` are those of `Cluster`."""
    directory.mkdir(exist_ok=True)
    return Cluster(
        directory, command=redraft_command(*map(str, ("--restore-from", backup, *flags))), **options
    )


def refusal(cluster) -> str:
    """Start a cluster's only node, and return the last line of its log once it has failed."""
    [node] = cluster.nodes
    try:
        node.process.start()
        assert node.process.wait(READY_S) in (1, 2), node.process.tail()
    finally:
        cluster.discard()
    return node.process.tail().strip().splitlines()[-1]


def wait_for_line(node, text) -> str:
    """Return the first line of a node's log that contains a text."""

    def found():
        node.process.check()
        return next((line for line in node.process.log.read_text().splitlines() if text in line), None)

    return wait_until(found, timeout_s=READY_S, what=f"{node.process.name} logs {text!r}")
