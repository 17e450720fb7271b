"""A node of a release without `--processes` becomes a machine of several processes."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.compatibility import release
from tests.support.cluster.machine_keys import KEYS, read_keys
from tests.support.cluster.machines import Machine
from tests.support.cluster.ports import free_client_port

pytestmark = [pytest.mark.live, pytest.mark.campaign]


@pytest.mark.parametrize("version", ["0.1", "0.2"])
def test_further_processes_join_without_waiting_for_the_switch(version: str, tmp_path: Path) -> None:
    """The node runs at the previous release's version from its first start."""
    port, code = free_client_port(2), release.unpack(tmp_path / "code", release.COMMITS[version])
    with Machine(tmp_path, port, settings=release.settings(code) | {"REDRAFT_PURE": "1"}) as old:
        old.start(None)
        old.wait_for(1)
        with old.client() as client:
            for key, value in KEYS.items():
                client.set(key, value)
        assert old.process.stop() == 0
    with Machine(tmp_path, port) as machine:
        machine.start(2)
        machine.wait_for(2)
        assert read_keys(machine) == KEYS
