"""A node with `auto_join` beside nodes of a release that lacks this setting."""

from __future__ import annotations

import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.compatibility.mixed_cluster import MixedCluster
from tests.support.cluster.harness import READY_S, server_environment
from tests.support.cluster.wait import wait_until

pytestmark = [pytest.mark.live, pytest.mark.campaign]


@pytest.mark.parametrize("version", ["0.1", "0.2"])
def test_node_bootstraps_with_older_ones_and_waits_for_an_operator_when_it_is_emptied(
    version: str, code_of: Callable[[str], Path], tmp_path: Path
) -> None:
    """They don't replace a member by themselves.  It joins as soon as the old one is removed."""
    cluster = MixedCluster(tmp_path, code_of(version))
    node = cluster.nodes[2]
    node.process.environment = server_environment({"REDRAFT_AUTO_JOIN": "yes"})
    with cluster:
        with cluster.client(0) as client:
            client.set("key", "value")
        cluster.kill(node)
        shutil.rmtree(node.directory)
        cluster.restart(node, wait=False)
        wait_until(
            lambda: "redraft node remove 3" in node.process.log.read_text(),
            timeout_s=READY_S,
            what="the node says why it waits",
        )
        with cluster.client(0) as client:
            client.execute_command("REDRAFT", "REMOVE-NODE", 3)
        cluster.wait_ready([node])
        with cluster.client(node) as client:
            assert client.get("key") == b"value"
