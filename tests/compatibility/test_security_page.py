"""docs/operating/security.md, executed on a cluster that the release has founded."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest
import redis

from tests.compatibility.mixed_cluster import MixedCluster
from tests.support.cluster.harness import READY_S, ROOT, Cluster, server_environment
from tests.support.cluster.ports import HOST
from tests.support.cluster.wait import wait_until


def execute(block: str, cluster: Cluster) -> None:
    """Run a console block with the first node's address and directory; it must print what the page shows."""
    node = cluster.nodes[0]
    block = block.replace("6379", str(node.port)).replace("127.0.0.1", HOST)
    lines = [line.strip() for line in block.replace("/var/lib/redraft", str(node.directory)).splitlines()]
    script = [f'redraft() {{ "{sys.executable}" -m redraft "$@"; }}']
    script += [line[2:] for line in lines if line.startswith("$ ")]
    done = subprocess.run(
        ["/bin/bash", "-c", "\n".join(script)],
        cwd=cluster.directory, env=server_environment(), capture_output=True, text=True, check=False,
    )  # fmt: skip
    shown = " ".join(line for line in lines if not line.startswith("$ "))
    assert (done.stdout.split(), done.stderr) == (shown.split(), "")


@pytest.mark.campaign
def test_upgraded_cluster_gets_passwords_without_downtime(release_code: Path, tmp_path: Path) -> None:
    """Users are refused beside old nodes; then each step leaves the application's connection working."""
    page = (ROOT / "docs/operating/security.md").read_text(encoding="utf-8")
    create, count, close, new_password = re.findall(r"```console\n(.*?)```", page, re.DOTALL)
    with MixedCluster(tmp_path, release_code) as cluster:
        for node in cluster.nodes:
            cluster.terminate(node)
            node.process.environment["REDRAFT_UPGRADE_DELAY_MS"] = "0"
            cluster.restart_with(node, today=True)
            assert "no password is set: anyone" in node.process.tail()
            if node is not cluster.nodes[-1]:
                with cluster.client(node) as client:
                    with pytest.raises(redis.ResponseError, match="once the upgrade"):
                        client.acl_setuser("early")
                    with pytest.raises(redis.AuthenticationError):  # an old leader can confirm the users
                        client.auth("x", "early")
                    client.acl_log_reset()
        with cluster.client(0) as client:
            wait_until(
                lambda: client.acl_deluser("early") == 0,
                timeout_s=READY_S, what="the upgrade is complete", expected=(redis.ResponseError,),
            )  # fmt: skip
            execute(create, cluster)
            assert client.incr("app:n") == 1
        password = (tmp_path / "app.password").read_text(encoding="utf-8").strip()
        with cluster.client(2, username="app", password=password) as client:
            connection = client.client_id()
            for number, block in enumerate((count, close, new_password), start=2):
                execute(block, cluster)
                assert (client.incr("app:n"), client.client_id()) == (number, connection)
        login = ("--user", "admin", "--password-file", str(tmp_path / "admin.password"))
        assert cluster.admin(cluster.nodes[1], "digest", *login).returncode == 0
