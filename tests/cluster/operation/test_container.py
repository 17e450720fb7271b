"""A real node with the image's variables: a password that comes later, and commands without flags.

tests/programs/containers.py runs the image itself.
"""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import click
import pytest
import redis

from redraft.base.address import Address
from redraft.base.configuration.config import Config
from redraft.cli.client import credentials
from redraft.cli.client.credentials import given_credentials, login_options
from redraft.cli.main import run, with_implied_server
from tests.support.certificates import Authority
from tests.support.cluster.harness import READY_S, connect, server_environment
from tests.support.cluster.ports import HOST, free_client_port
from tests.support.cluster.processes import Process
from tests.support.cluster.wait import wait_until
from tests.support.deploy.service_variables import variables_of_service


@pytest.mark.slow
def test_commands_find_the_node_of_their_container(
    directory: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """It was started with flags alone; then again with a password, and with TLS as the only way in."""
    port, authority = free_client_port(2), Authority(directory / "ca")
    image = {"REDRAFT_CONTAINER": "yes", "REDRAFT_DIR": str(directory / "data")}
    for name in os.environ.keys() - server_environment().keys():
        monkeypatch.delenv(name)
    for name, value in image.items():
        monkeypatch.setenv(name, value)

    def start(*flags: str, **variables: str) -> Process:
        line = [sys.executable, "-m", "redraft", "--listen", f"{HOST}:{port}", *flags]
        environment = server_environment(image | variables_of_service("REDRAFT_HTTP") | variables)
        node = Process("node", line, directory / "node.log", environment)
        node.start()
        return node

    def wait_for(node: Process) -> None:
        def is_ready() -> bool:
            node.check()
            return (directory / "data" / "flags").exists() and run(["ping"]) == 0

        wait_until(is_ready, timeout_s=READY_S, what="redraft ping succeeds")

    node = start()
    try:
        wait_for(node)
        with connect(port) as client:
            client.set("a", "1")
        assert node.stop() == 0
        assert "ignoring the environment variable" not in node.tail()

        (directory / "secret").write_text("sesame\n", encoding="utf-8")
        certificate = authority.issue()
        node = start(
            *("--requirepass-file", str(directory / "secret"), "--plain-ports", "no"),
            *("--tls-port", str(port + 1), "--tls-cert-file", str(certificate)),
            *("--tls-ca-cert-file", str(authority.file)),
        )
        wait_for(node)
        tls = {"ssl": True, "ssl_ca_certs": str(authority.file), "ssl_certfile": str(certificate)}
        with connect(port + 1, **tls) as client, pytest.raises(redis.RedisError):
            client.get("a")
        with connect(port + 1, password="sesame", **tls) as client:
            assert (
                wait_until(
                    lambda: client.get("a"), timeout_s=READY_S, what="a login", expected=(redis.RedisError,)
                )
                == b"1"
            )
        assert run(["status"]) == run(["backup", str(directory / "backup")]) == 0
        assert run(["status", "--at", f"{HOST}:{port + 1}"]) == 0

        capsys.readouterr()
        monkeypatch.setenv("REDRAFT_PASSWORD", "wrong")
        assert run(["status"]) == 1
        assert "WRONGPASS" in capsys.readouterr().err
    finally:
        node.discard()


@pytest.mark.slow
def test_health_check_works_with_only_a_unix_socket(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    data = directory / "data"
    image = {"REDRAFT_CONTAINER": "yes", "REDRAFT_DIR": str(data)}
    for name, value in image.items():
        monkeypatch.setenv(name, value)
    monkeypatch.chdir(directory)  # A socket needs a short path.
    flags = [f"--listen={HOST}:{free_client_port(1)}", "--plain-ports=no", "--unixsocket=socket"]
    environment = server_environment(image | {"REDRAFT_REQUIREPASS": "sesame"})
    node = Process("node", [sys.executable, "-m", "redraft", *flags], directory / "node.log", environment)
    check = ["ping", "--node-dir", str(data)]
    node.start()
    try:
        wait_until(lambda: (data / "flags").exists() and run(check) == 0, timeout_s=READY_S, what="health")
        assert node.stop() == 0
        assert run(check) != 0
    finally:
        node.discard()


def test_a_command_that_waits_for_a_first_start_logs_in_once_it_can(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Protected mode admits only the local user to a container."""
    monkeypatch.setattr(credentials, "own_node", lambda: Config(dir=tmp_path))

    @click.command()
    @login_options
    def command() -> None:
        assert given_credentials(Address(HOST, 6379)) is None
        (tmp_path / "password").write_text("first", encoding="utf-8")
        assert given_credentials(Address(HOST, 6379)).password == "first"

    command.main([], standalone_mode=False)


def test_a_command_that_waits_for_a_node_uses_its_new_password(tmp_path: Path) -> None:
    """The file still has that of the last start when `docker exec ... redraft ping --wait` begins."""
    found = []

    @click.command()
    @login_options
    def command() -> None:
        for password in ("new", "newer"):
            found.append(given_credentials(Address(HOST, 6379)).password)
            (tmp_path / "password").write_text(password, encoding="utf-8")

    (tmp_path / "password").write_text("old", encoding="utf-8")
    command.main(["--node-dir", str(tmp_path)], standalone_mode=False)
    assert found == ["old", "new"]


@pytest.mark.slow
def test_options_ignore_the_variables_of_services(directory: Path) -> None:
    """`redraft local` has an option that REDRAFT_HTTP_PORT sets; it gets as far as its next mistake."""
    environment = server_environment(variables_of_service("REDRAFT_HTTP"))
    line = [sys.executable, "-m", "redraft", "local", "--config", "missing.toml"]
    result = subprocess.run(line, env=environment, cwd=directory, capture_output=True, text=True, check=False)
    assert "missing.toml" in result.stderr


@pytest.mark.parametrize(
    ("arguments", "is_for_server"),
    [
        (["--maxmemory", "1gb"], True),
        (["/etc/redis.conf"], True),
        (["status", "--json"], False),
        (["--help"], False),
        (["--version"], False),
        ([], False),
    ],
)
def test_the_image_takes_the_flags_of_the_server(arguments: list[str], is_for_server: bool) -> None:
    assert (
        with_implied_server(arguments, {"REDRAFT_CONTAINER": "yes"}) == ["server"] * is_for_server + arguments
    )
    assert with_implied_server(arguments, {}) == arguments
