"""A node of a release without `--processes` becomes a machine of several processes."""

from __future__ import annotations

from pathlib import Path
from urllib.request import urlopen

import pytest

from tests.compatibility import release
from tests.support.cluster.harness import READY_S
from tests.support.cluster.machine_keys import KEYS, read_keys
from tests.support.cluster.machines import Machine
from tests.support.cluster.ports import HOST, free_client_port
from tests.support.cluster.wait import wait_until

pytestmark = [pytest.mark.live, pytest.mark.campaign]


@pytest.mark.parametrize("version", ["0.1", "0.2"])
def test_further_processes_join_once_the_cluster_has_switched(version: str, tmp_path: Path) -> None:
    """Until then the node serves alone on the shared ports, with all of `maxclients`."""
    port, code = free_client_port(3), release.unpack(tmp_path / "code", release.COMMITS[version])
    with Machine(tmp_path, port, settings=release.settings(code) | {"REDRAFT_PURE": "1"}) as old:
        old.start(None)
        old.wait_for(1)
        with old.client() as client:
            for key, value in KEYS.items():
                client.set(key, value)
        assert old.process.stop() == 0
    with Machine(tmp_path, port, "--http-port", str(port + 2), "--maxclients", "20") as machine:
        machine.start(2)
        wait_until(
            lambda: "processes can join only after" in machine.process.log.read_text(),
            timeout_s=READY_S,
            what="process 1 says why it waits",
        )
        clients = [machine.client() for _ in range(15)]
        for client in clients:
            assert client.get("key:1") == "1"
            with urlopen(f"http://{HOST}:{port + 2}/metrics") as response:
                assert b"redraft_" in response.read()
        clients[0].config_set("upgrade-delay-ms", 0)
        for client in clients:
            client.close()
        machine.wait_for(2)
        assert read_keys(machine) == KEYS
