"""`--port 0`: the choice of ports, and a real node that is started on them three times."""

from __future__ import annotations

import json
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from redraft.base.address import Address
from redraft.base.configuration.config_loader import load_config, read_settings
from redraft.base.errors import AddressError, ConfigError
from redraft.cli.serve import free_ports
from redraft.cli.serve.free_ports import free_port, with_free_ports
from tests.support.cluster.harness import connect, server_environment
from tests.support.cluster.ports import HOST


@contextmanager
def node(directory: Path, *flags: str) -> Iterator[dict[str, Any]]:
    """Run a node, and give what it has printed."""
    command = [sys.executable, "-m", "redraft", "server", "--dir", str(directory), *flags]
    with subprocess.Popen(command, stdout=subprocess.PIPE, env=server_environment()) as process:
        try:
            ports = json.loads(process.stdout.readline())
            assert ports["pid"] == process.pid
            yield ports
        finally:
            process.terminate()
        assert (process.stdout.read(), process.wait()) == (b"", 0)


@pytest.mark.slow
@pytest.mark.parametrize("flags", [(), pytest.param(("--processes", "2"), marks=pytest.mark.campaign)])
def test_a_node_keeps_its_ports_or_moves(
    tmp_path: Path, capfd: pytest.CaptureFixture[str], flags: tuple[str, ...]
) -> None:
    """It has its data in either case, and accepts connections as soon as it has printed the ports."""
    with node(tmp_path, "--listen", f"{HOST}:0", *flags) as first, connect(first["port"]) as client:
        client.set("key", "value")
        for name in ("primary_port", "replica_port", "peer_port"):
            socket.create_connection((first["host"], first[name])).close()
    assert f"serving clients on port {first['port']}" in capfd.readouterr().err
    with node(tmp_path, "--listen", f"{HOST}:1", "--port", "0", *flags) as second:
        assert second | {"pid": 0} == first | {"pid": 0}
    with (
        socket.create_server((HOST, first["peer_port"])),
        node(tmp_path, "--listen", f"{HOST}:0", *flags) as third,
        connect(third["port"]) as client,
    ):
        assert third["port"] != first["port"]
        assert client.get("key") == b"value"


def test_a_chosen_port_is_for_its_node_only(monkeypatch: pytest.MonkeyPatch) -> None:
    """Another search does not get it, although nothing listens there yet."""
    with free_port(HOST, lambda port: [port]) as chosen:
        monkeypatch.setattr(free_ports, "CLIENT_PORTS", [chosen])
        with pytest.raises(AddressError, match="No free ports"), free_port(HOST, lambda port: [port]):
            pass
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection((HOST, chosen))
        socket.create_server((HOST, chosen)).close()
    with free_port(HOST, lambda port: [port]) as again:
        assert again == chosen


@pytest.mark.parametrize(
    ("host", "moves"), [(HOST, True), ("elsewhere.invalid", False)], ids=["same", "other"]
)
def test_a_busy_port_moves_no_node_from_another_host(host: str, moves: bool) -> None:
    with free_port(HOST, lambda port: [port]) as busy, socket.create_server((HOST, busy)):
        last = Address(host, busy)
        with with_free_ports(read_settings({"listen": f"{HOST}:0"}), last) as config:
            assert config.port != busy
            assert config.previous_address == (last if moves else None)


def test_given_ports_stay_and_advertise_follows() -> None:
    settings = read_settings({"listen": f"{HOST}:0", "advertise": "node:0", "peer_port": 7000})
    with with_free_ports(settings, None) as config:
        assert (config.own_address.client, config.peer_port) == (f"node:{config.port}", 7000)


@pytest.mark.parametrize(
    ("flags", "sentence"),
    [({"cluster": "a:1,b:1"}, "with --join"), ({"advertise": "a:1"}, "advertise must have port 0 too")],
)
def test_settings_that_need_a_known_port_are_refused(flags: dict[str, str], sentence: str) -> None:
    settings = read_settings({"listen": f"{HOST}:0", **flags})
    with pytest.raises(ConfigError, match=sentence), with_free_ports(settings, None):
        pass


@pytest.mark.parametrize("name", ["listen", "advertise", "join", "cluster", "previous_address"])
def test_no_configuration_has_port_0(name: str) -> None:
    with pytest.raises(ConfigError, match=r"Port 0 is allowed only in|no valid port"):
        load_config({name: "127.0.0.1:0"})
