"""Passwords on real nodes: the founding, `redraft` commands, and nodes that miss a change."""

from __future__ import annotations

import secrets
import zipfile
from pathlib import Path

import click
import pytest
import redis

from redraft.cli.main import run
from tests.rules import checks, cluster_rules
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


@pytest.mark.slow
@checks(cluster_rules.PEERS_AUTHENTICATE)
def test_node_joins_only_with_the_password_or_the_generated_secret(directory: Path) -> None:
    """Other accounts can read neither the secret nor the data, although they may list the directory."""
    (directory / "node-0").mkdir(0o755)
    with ClosedCluster(directory, size=1, settings=SETTINGS | {"REDRAFT_ENGINE": "btree"}) as cluster:
        first = cluster.nodes[0]
        with cluster.client(first, password=PASSWORD) as client:
            client.execute_command("ACL SETUSER reader on >weak +@read ~*")
        wait_until((file := first.directory / "generated-secret").exists, timeout_s=READY_S, what="a secret")
        shared = {each.name for each in first.directory.iterdir() if each.stat().st_mode & 0o077}
        assert shared <= {"revision", "peers", "clock", "semantics", "reserve", "log-end"}

        cluster.join(first)
        login = ["--at", f"{HOST}:{first.port}", "--node-dir", str(first.directory)]
        assert run(["debug", str(directory / "report.zip"), "--dir", str(first.directory), *login]) == 0
        with zipfile.ZipFile(directory / "report.zip") as report:
            assert b'"secret":"(hidden)"' in report.read("directory/identity")
            assert not any(file.read_bytes().strip() in report.read(name) for name in report.namelist())

        cluster.environment["REDRAFT_REQUIREPASS"] = "weak"
        stranger = cluster.join(first, wait=False).process
        assert stranger.wait(READY_S) != 0
        assert "--cluster-secret-file DIR/generated-secret" in stranger.tail()
        cluster.nodes.pop()

        del cluster.environment["REDRAFT_REQUIREPASS"]
        cluster.environment["REDRAFT_CLUSTER_SECRET_FILE"] = str(file)
        cluster.join(first)
        assert not any(file.read_text().strip() in each.process.tail() for each in cluster.nodes)


@pytest.mark.slow
def test_a_start_applies_only_the_settings_that_have_changed(directory: Path) -> None:
    """A password is added, changed with a command, changed in the settings, and removed from them."""
    with Cluster(directory, size=1, groups=1) as cluster:
        node = cluster.nodes[0]

        def accepts(password: str | None) -> bool:
            try:
                with cluster.client(node, password=password) as client:
                    return bool(client.ping())
            except redis.AuthenticationError:
                return False

        def passwords_after_a_start_with(password: str) -> list[str | None]:
            cluster.terminate(node)
            node.process.environment["REDRAFT_REQUIREPASS"] = password
            cluster.restart(node, wait=False)
            return wait_until(
                lambda: [each for each in (None, "a", "b", "c") if accepts(each)],
                timeout_s=READY_S,
                what="a login",
                expected=(redis.RedisError,),
            )

        def wait_until_applied(count: int) -> None:
            log = directory / "node-0.log"
            wait_until(lambda: log.read_text().count("now applies") == count, timeout_s=READY_S, what="it")

        assert passwords_after_a_start_with("a") == ["a"]
        wait_until_applied(1)
        with cluster.client(node, password="a") as client:
            client.config_set("requirepass", "b")
        assert passwords_after_a_start_with("a") == ["b"]
        assert passwords_after_a_start_with("c") == ["c"]
        wait_until_applied(2)
        assert passwords_after_a_start_with("") == ["c"]


@pytest.mark.slow
@pytest.mark.parametrize("secret", ["", "s" * 32])
def test_founders_with_different_passwords_say_so(directory: Path, secret: str) -> None:
    cluster = Cluster(
        directory,
        size=2,
        settings={"REDRAFT_CLUSTER_SECRET": secret},
        launcher=lambda number: ("env", f"REDRAFT_REQUIREPASS={number}"),
    )
    try:
        for node in cluster.nodes:
            node.process.start()
        tail = cluster.nodes[0].process.tail
        wait_until(lambda: "same requirepass and aclfile" in tail(), timeout_s=READY_S, what="a refusal")
    finally:
        cluster.discard()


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
