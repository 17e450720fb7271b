"""`redraft watch` as a process, against real nodes."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from contextlib import ExitStack

import pytest

from redraft.testing import Cluster, Server
from tests.support.cluster.harness import connect, server_environment
from tests.support.cluster.wait import wait_until
from tests.support.polling import is_readable

pytestmark = pytest.mark.slow

WAIT_S = 60


def line_of(pipe) -> bytes:
    assert is_readable(pipe, WAIT_S)
    return pipe.readline()


@pytest.fixture
def watch():
    """A function that starts the command, and returns its process once it is watching."""
    with ExitStack() as stack:

        def start(node, *words, stdout=subprocess.PIPE):
            line = [sys.executable, "-m", "redraft", "watch", *words, "--at", f"{node.host}:{node.port}"]
            child = stack.enter_context(
                subprocess.Popen(
                    line, stdout=stdout, stderr=subprocess.PIPE, bufsize=0, env=server_environment()
                )
            )
            stack.callback(child.kill)
            assert line_of(child.stderr).startswith(b"Reading the stream")
            return child

        yield start


@pytest.fixture(scope="module")
def server():
    with Server() as started:
        yield started


@pytest.fixture
def client(server):
    with connect(server.port, host=server.host) as connected:
        yield connected


def test_each_change_is_printed_once_while_nodes_hang_and_die(watch) -> None:
    with Cluster(settings={"heartbeat_ms": 50, "election_timeout_ms": 200}) as cluster:
        node = cluster.nodes[0]
        child, numbers = watch(node, "k:", "--timeout", "1"), []
        for fault in ("pause", "kill"):
            getattr(node, fault)()
            keys = [f"k:{fault}:{number}" for number in range(20)]
            cluster.wait_ready()
            with connect(cluster.leader_of("k:").port, host=node.host) as client:
                client.mset(dict.fromkeys(keys, 1))
            events = [json.loads(line_of(child.stdout)) for _ in keys]
            assert sorted(each["key"] for each in events) == sorted(keys)
            numbers += [int(each["id"].split("-")[1]) for each in events]
            while not (said := line_of(child.stderr).decode()).startswith("Continuing"):
                assert "Trying again" in said
            if fault == "pause":
                node.resume()
            [node] = [each for each in cluster.nodes if f":{each.port}." in said]
        assert numbers == list(range(numbers[0], numbers[0] + 40))


def test_rule_is_renewed_while_the_output_is_blocked_and_expires_after_ctrl_c(server, client, watch) -> None:
    def renewals() -> int:
        return client.info("commandstats")["cmdstat_changes|add"]["calls"]

    child = watch(server, "big:", "--values", "--keep", "2")
    client.set("big:key", bytes(60_000))  # In JSON, that is several times what a pipe holds.
    assert is_readable(child.stdout, WAIT_S)
    before = renewals()
    wait_until(lambda: renewals() >= before + 2, timeout_s=WAIT_S, what="the rule is renewed")
    assert client.exists("redraft:watch:values:big:")
    child.send_signal(signal.SIGINT)
    assert child.wait(WAIT_S) == 130
    assert not child.stderr.read().strip()
    assert b"\n" not in child.stdout.read()
    wait_until(lambda: not client.exists("redraft:watch:values:big:"), timeout_s=WAIT_S, what="it expires")


@pytest.mark.parametrize("value_bytes", [1, 60_000], ids=["idle", "writing"])
def test_closed_pipe_ends_the_command_quietly(server, client, watch, value_bytes) -> None:
    child = watch(server, b"\xff", "--values", "--keep", "2")
    client.set(b"\xff", bytes(value_bytes))
    assert is_readable(child.stdout, WAIT_S)
    child.stdout.close()
    assert (child.wait(WAIT_S), child.stderr.read()) == (0, b"")


def test_failed_output_is_an_error(server, watch) -> None:
    with open(os.devnull, "rb") as read_only:
        child = watch(server, "failed:", "--from", "0", "--db", "2", stdout=read_only)
    assert child.wait(WAIT_S) == 1
    assert b"The output can't be written" in child.stderr.read()
