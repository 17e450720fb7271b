"""Nodes and tools that reach another cluster than the one meant."""

from __future__ import annotations

import shutil
import subprocess
from contextlib import closing

import click
import pytest
import trio

from redraft.base.address import Address
from redraft.cli.client.node_client import NoAnswerError, node_endpoint, send_command
from redraft.cli.client.status_report import fetch_report
from redraft.tools.client import Client, OtherClusterError
from tests.support.cluster.harness import HOST, Cluster, redraft_command
from tests.support.cluster.wait import wait_until

pytestmark = pytest.mark.slow


def at(node) -> Address:
    return Address(HOST, node.port)


def id_of(node) -> str:
    return trio.run(fetch_report, at(node), 10).cluster_id[:12]


def reconfigure(node, *flags):
    """Replace the --cluster of a stopped node."""
    command = node.process.command
    where = command.index("--cluster")
    node.process.command = [*command[:where], *command[where + 2 :], *flags]
    return command


@pytest.fixture
def meant(tmp_path):
    (tmp_path / "meant").mkdir()
    with Cluster(tmp_path / "meant", size=1, groups=1) as cluster:
        yield cluster


@pytest.mark.parametrize("setting", ["join", "cluster", "auto_join", "processes"])
def test_a_lone_node_refuses_to_start_and_keeps_its_data(tmp_path, meant, setting):
    command = redraft_command("--groups", "1", *["--processes", "2"] * (setting == "processes"))
    with Cluster(tmp_path, size=1, command=command) as lone:
        (node,), (other,) = lone.nodes, meant.nodes
        if setting == "processes":
            wait_until(lambda: "joined as node 2" in node.process.tail(), timeout_s=60, what="a sibling")
        with lone.client(0) as client:
            client.set("kept", 1)
        names = id_of(node), id_of(other)
        lone.terminate(node)
        listed = ["--cluster", f"{at(node).client},{at(other).client}"]
        flags = {"cluster": listed, "auto_join": [*listed, "--auto-join", "yes"]}
        before = reconfigure(node, *flags.get(setting, ["--join", at(other).client]))
        ended = subprocess.run(
            node.process.command,
            env=lone.environment,
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
        assert ended.returncode == 1
        assert all(each in ended.stderr for each in (*names, "empty directory"))
        assert "serving clients" not in ended.stderr
        node.process.command = before
        lone.restart(node)
        with lone.client(0) as client:
            assert client.get("kept") == b"1"


def test_a_lone_node_keeps_asking_an_address_that_is_down(tmp_path, meant):
    with Cluster(tmp_path, size=1, groups=1) as lone:
        (node,), (other,) = lone.nodes, meant.nodes
        name = id_of(other)
        meant.kill(other)
        lone.kill(node)
        reconfigure(node, "--join", at(other).client)
        lone.restart(node)
        assert "will not join" in node.process.tail()
        meant.restart(other)
        wait_until(
            lambda: f"which is in cluster {name}" in node.process.tail(), timeout_s=60, what="an error"
        )
        assert [each.reason for each in trio.run(fetch_report, at(node), 10).refusals] == ["other_cluster"]


def test_a_member_only_warns_and_names_a_stranger_at_its_peers_address(tmp_path, meant):
    with Cluster(tmp_path, size=3, groups=1) as cluster:
        first, _, last = cluster.nodes
        cluster.kill(first)
        reconfigure(first, "--join", at(meant.nodes[0]).client)
        cluster.restart(first)
        text = f"it is in cluster {id_of(meant.nodes[0])}"
        wait_until(lambda: text in first.process.tail(), timeout_s=60, what="a warning")
        cluster.kill(last)
        shutil.rmtree(last.directory)
        reconfigure(last)
        cluster.restart(last)
        text = f"to cluster {id_of(last)}"
        wait_until(lambda: text in first.process.tail(), timeout_s=60, what="the cause")


def test_a_command_stays_with_its_first_cluster(tmp_path, meant, capsys):
    with Cluster(tmp_path, size=1, groups=1) as cluster:
        (node,), (other,) = meant.nodes, cluster.nodes
        names = f"is in cluster {id_of(other)}, but this command began with cluster {id_of(node)}"
        ended = meant.admin(node, "verify", "--no-report", "--at", at(other).client)
        assert (ended.returncode, "but this command began" in ended.stderr) == (3, True)
        with click.Context(click.Command("any")), closing(Client(node_endpoint(at(node), 10))) as client:
            client.call("SET", "a", 1)
            for words in (("REDRAFT", "STATUS"), ("SET", "a", "1")):
                with pytest.raises(NoAnswerError, match=names):
                    trio.run(send_command, at(other), 10, *words)
            assert capsys.readouterr().err.count("Warning") == 1
            meant.kill(node)
            shutil.rmtree(node.directory)
            meant.restart(node)
            with pytest.raises(OtherClusterError):
                client.call_in(0, [("SET", "a", 1)])
        for each in (meant, cluster):
            with each.client(0) as direct:
                assert not direct.dbsize()
