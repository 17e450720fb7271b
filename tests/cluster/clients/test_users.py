"""Passwords on real nodes: the founding, `redraft` commands, and nodes that miss a change."""

from __future__ import annotations

import secrets
from pathlib import Path

import click
import pytest
import redis

from redraft.cli.main import run
from tests.support.cluster.harness import READY_S, Cluster, Node
from tests.support.cluster.network import Network
from tests.support.cluster.ports import HOST
from tests.support.cluster.wait import wait_until

PASSWORD = secrets.token_hex()
SETTINGS = {"REDRAFT_REQUIREPASS": PASSWORD}


class ClosedCluster(Cluster):
    """A cluster whose nodes are checked, from their first moment on, to let nobody in without a password."""

    def _serves(self, node: Node) -> bool:
        node.process.check()
        with self.client(node) as client, pytest.raises(redis.RedisError):
            client.ping()
        with self.client(node, password=PASSWORD) as client:
            return client.dbsize() == 0


@pytest.mark.slow
def test_commands_log_in_to_a_cluster_founded_with_a_password(
    directory: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """By prompt, file, environment or data directory; the node writes the password nowhere."""
    with ClosedCluster(directory, size=1, settings=SETTINGS) as cluster:
        node, file = cluster.nodes[0], directory / "mine"
        assert not [
            path for path in directory.rglob("*") if path.is_file() and PASSWORD.encode() in path.read_bytes()
        ]
        assert (node.directory / "password").stat().st_mode & 0o077 == 0
        status = ["status", "--at", f"{HOST}:{node.port}"]
        assert run(status) == 1
        assert "NOAUTH Authentication required. Log in with --user" in capsys.readouterr().err
        file.write_text(PASSWORD + "\n", encoding="utf-8")
        monkeypatch.setattr(click, "prompt", lambda *_, **__: PASSWORD)
        for login in (["--askpass"], ["--password-file", str(file)], ["--node-dir", str(node.directory)]):
            assert run(status + login) == 0
        monkeypatch.setenv("REDRAFT_PASSWORD", PASSWORD)
        assert (run(status), run([*status, "--user", "other"])) == (0, 1)


@pytest.mark.campaign
def test_joining_node_needs_no_password_and_is_never_open(directory: Path) -> None:
    """It gets the users with its admission."""
    with ClosedCluster(directory, size=1, settings=SETTINGS) as cluster:
        del cluster.environment["REDRAFT_REQUIREPASS"]
        with cluster.client(cluster.join(cluster.nodes[0]), password=PASSWORD) as client:
            assert client.config_get("protected-mode") == {"protected-mode": "yes"}


@pytest.mark.campaign
def test_deleted_user_gets_in_at_no_node(directory: Path) -> None:
    """Not at one that is cut off, nor at one that was down and starts without a network."""
    network = Network(5)
    command = network.command("--groups", "1")
    with network.running(), ClosedCluster(directory, size=5, command=command, settings=SETTINGS) as cluster:

        def answer(node: Node) -> str:
            try:
                with cluster.client(node, username="u", password=PASSWORD) as client:
                    client.ping()
            except (redis.AuthenticationError, redis.ResponseError) as error:
                return str(error)
            return "in"

        def wait_for(text: str, node: Node) -> None:
            def has_it() -> bool:
                given = answer(node)
                assert given != "in"
                return text in given

            wait_until(has_it, timeout_s=READY_S, what=text, expected=(redis.ConnectionError,))

        down, cut_off = cluster.nodes[3:]
        with cluster.client(0, password=PASSWORD) as admin:
            admin.execute_command("ACL SETUSER u on +ping", f">{PASSWORD}")
            assert (answer(down), answer(cut_off)) == ("in", "in")
            cluster.kill(down)
            network.cut(*network.isolating(3), *network.isolating(4))
            assert admin.acl_deluser("u") == 1
        cluster.restart(down, wait=False)
        for node in (cut_off, down):
            wait_for("lets nobody in", node)
            assert run(["status", "--at", f"{HOST}:{node.port}", "--node-dir", str(node.directory)]) == 0
        network.heal()
        for node in cluster.nodes:
            wait_for("invalid username-password", node)
