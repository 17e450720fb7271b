"""Many connections, large values, slow readers, full memory: bounded, and told in Redis's words."""

from __future__ import annotations

import json
import random
import resource
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import count
from pathlib import Path

import pytest
import redis

from tests.support.cluster.harness import Cluster, redraft_command
from tests.support.cluster.parameters import CONNECTIONS
from tests.support.cluster.ports import HOST
from tests.support.cluster.wait import wait_until
from tests.support.resources import MEBIBYTE, usage

VALUE_BYTES = 24 * MEBIBYTE
SLOW_REPLIES = 500


def test_limits_idle_connections_cost_memory_only(cluster: Cluster) -> None:
    """Thousands of idle connections to one node: it goes on serving, for little memory each."""
    node = cluster.nodes[1]
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    before = usage(node.process.pid)
    with ExitStack() as stack:
        for _ in range(CONNECTIONS):
            stack.enter_context(socket.create_connection((HOST, node.port), 30))
        with cluster.client(node) as client:
            connected = wait_until(
                lambda: (count := int(client.info("clients")["connected_clients"])) > CONNECTIONS and count,
                timeout_s=30,
                what="all connections are accepted",
            )
            assert client.set("limits:idle", connected)
        after = usage(node.process.pid)
    assert after.resident_bytes - before.resident_bytes < CONNECTIONS * 16 * 1024 + 16 * MEBIBYTE
    with cluster.client(node) as client:
        wait_until(
            lambda: int(client.info("clients")["connected_clients"]) < CONNECTIONS,
            timeout_s=30,
            what="closed connections are noticed",
        )


@pytest.mark.slow
def test_limits_large_value_through_every_node(cluster: Cluster) -> None:
    """A value of many megabytes, written through one node and read through the others."""
    value = bytes(range(256)) * (VALUE_BYTES // 256)
    for node in cluster.nodes:
        with cluster.client(node) as client:
            assert client.set(f"limits:large:{node.number}", value)
        for other in cluster.others(node):
            with cluster.client(other) as client:
                assert client.get(f"limits:large:{node.number}") == value
        with cluster.client(node) as client:
            client.delete(f"limits:large:{node.number}")


def terms(cluster: Cluster) -> dict[int, int]:
    """The term of each group, which grows with each election."""
    with cluster.client(0) as client:
        groups = json.loads(client.execute_command("REDRAFT", "STATUS"))["groups"]
    return {group["id"]: group["term"] for group in groups}


@pytest.mark.parametrize("megabytes", [32, pytest.param(512, marks=pytest.mark.campaign)])
@pytest.mark.slow
def test_limits_large_value_holds_up_nobody(cluster: Cluster, megabytes: int) -> None:
    """While it is written and read, other clients are served and no group gets another leader."""
    cluster.wait_until_leaders_stay()
    before = terms(cluster)
    value = random.Random(megabytes).randbytes(MEBIBYTE) * megabytes
    done = threading.Event()

    def others() -> int:
        with ExitStack() as stack:
            clients = [stack.enter_context(cluster.client(node)) for node in cluster.nodes]
            for number in count():
                for client in clients:
                    assert client.set(f"limits:other:{number % 50}", number)
                if done.is_set():
                    return number
        raise AssertionError

    with (
        ThreadPoolExecutor() as pool,
        redis.Redis(HOST, cluster.nodes[1].port, socket_timeout=120) as writer,
        redis.Redis(HOST, cluster.nodes[2].port, socket_timeout=120) as reader,
    ):
        served = pool.submit(others)
        try:
            assert writer.set("limits:largest", value)
            assert reader.get("limits:largest") == value
        finally:
            done.set()
        assert served.result() > megabytes // 8
        assert writer.delete("limits:largest")
    assert terms(cluster) == before


@pytest.mark.slow
@pytest.mark.parametrize("number", range(3))
def test_limits_client_that_reads_last_gets_all_replies(cluster: Cluster, number: int) -> None:
    """One that asks for hundreds of megabytes costs its node little until it reads, and holds up nobody."""
    node = cluster.nodes[number]
    reply = b"$%d\r\n%b\r\n" % (MEBIBYTE, b"x" * MEBIBYTE)
    with cluster.client(node) as client:
        client.set("limits:wide", b"x" * MEBIBYTE)
        before = usage(node.process.pid).resident_bytes
        with socket.create_connection((HOST, node.port), 30) as slow:
            slow.sendall(b"GET limits:wide\r\n" * SLOW_REPLIES)
            wait_until(
                lambda: any(int(each["omem"]) for each in client.client_list()),
                timeout_s=30,
                what="replies wait for their reader",
            )
            assert client.set("limits:meanwhile", 1)
            assert usage(node.process.pid).resident_bytes - before < 64 * MEBIBYTE
            with slow.makefile("rb") as replies:
                for _ in range(SLOW_REPLIES):
                    assert replies.read(len(reply)) == reply
            assert client.set("limits:meanwhile", 2)
        assert usage(node.process.pid).resident_bytes - before < 64 * MEBIBYTE
        client.delete("limits:wide")


@pytest.mark.slow
def test_limits_full_memory_refuses_writes_and_nothing_else(directory: Path) -> None:
    """At `maxmemory` writes that add get -OOM, on any node; reads and deletes work, and make room again."""
    command = redraft_command("--groups", "1", "--maxmemory", "20mb")
    with Cluster(directory, command=command) as cluster:
        clients = [cluster.client(node) for node in cluster.nodes]
        value = b"x" * 100_000

        def fill() -> None:
            for number in range(1_000):
                clients[number % 3].set(f"limits:{number}", value)

        with pytest.raises(redis.exceptions.OutOfMemoryError):
            fill()
        assert clients[1].get("limits:0") == value
        for client in clients:
            with pytest.raises(redis.exceptions.OutOfMemoryError):
                client.set("limits:more", value)
        assert clients[2].flushall()
        wait_until(
            lambda: clients[0].set("limits:again", value),
            timeout_s=10,
            what="there is room again",
            expected=(redis.exceptions.OutOfMemoryError,),
        )
        for client in clients:
            client.close()
