"""Programs whose parts are connected to different nodes.

A plain `pytest` does not collect this file: name it.  It needs the packages in `node/package.json`.
"""

from __future__ import annotations

import subprocess
from pathlib import Path

from tests.support.cluster.harness import Cluster
from tests.support.cluster.ports import HOST
from tests.support.cluster.wait import wait_until

SCRIPT = Path(__file__).parent / "node/one_server.js"


def test_socket_io_and_bullmq_find_their_parts_at_other_nodes(tmp_path: Path) -> None:
    """fetchSockets() counts its servers by PUBSUB NUMSUB, and getWorkers() reads CLIENT LIST."""
    with Cluster(tmp_path) as cluster, cluster.client(0) as first, cluster.client(1) as second:
        wait_until(
            lambda: first.client_list(client_id=[str(second.client_id())]), timeout_s=30, what="nodes meet"
        )
        line = ["node", SCRIPT, HOST, *(str(node.port) for node in cluster.nodes[:2])]
        said = subprocess.run(line, stdout=subprocess.PIPE, text=True, timeout=60, check=True).stdout
        assert said == "2 sockets, 2 workers\n"
