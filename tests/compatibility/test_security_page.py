"""docs/operating/security.md, executed on a cluster that release 0.1 has founded, without protected mode."""

from __future__ import annotations

import re
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.compatibility.mixed_cluster import MixedCluster
from tests.support.cluster.harness import ROOT, Cluster, server_environment
from tests.support.cluster.ports import HOST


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
def test_upgraded_cluster_gets_passwords_without_downtime(
    code_of: Callable[[str], Path], tmp_path: Path
) -> None:
    """Each step leaves the application's connection working."""
    page = (ROOT / "docs/operating/security.md").read_text(encoding="utf-8")
    create, count, close, new_password = re.findall(r"```console\n(.*?)```", page, re.DOTALL)
    with MixedCluster(tmp_path, code_of("0.1")) as cluster:
        cluster.stop()
        cluster.set_for_next_start(upgrade_delay_ms=0)
        cluster.start_all_with_today()
        assert all("no password is set: anyone" in node.process.tail() for node in cluster.nodes)
        with cluster.client(0) as client:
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
