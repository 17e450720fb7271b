"""The node's side of a Redis replica's stream, with small programs in place of the process that makes it."""

from __future__ import annotations

import socket
import subprocess
import sys

import pytest

from redraft.node.runtime.measurements import LongOperation
from redraft.server.clients import rdb_sync
from tests.support.cluster.wait import wait_until
from tests.support.server.served_cluster import ServedCluster


@pytest.fixture
def site():
    with ServedCluster(size=1) as started:
        yield started
        started.fronts[1].rdb_sync.close()
        run_until(started, lambda: not started.fronts[1].rdb_sync._relays)


def run_until(site, condition):
    wait_until(lambda: site.run(20) or condition(), timeout_s=20, what="the process")


def replica_of(site, program):
    site.fronts[1].rdb_sync.command = [sys.executable, "-c", program]
    client = site.client()
    client.post("PSYNC", "?", -1)
    return client


def restarts(site):
    return site.cluster.nodes[1].context.measurements.restarts[LongOperation.REPLICA_STREAM]


def test_a_stream_that_fails_is_logged_and_counted(site, caplog):
    """With the reason that its process gives."""
    replica_of(site, "import sys; print(); sys.exit('The log was compacted.')")
    run_until(site, lambda: restarts(site))
    assert "the replica stream starts over: The log was compacted." in caplog.text


def test_a_replica_may_take_any_time_to_load_its_file(site, monkeypatch, caplog):
    """Meanwhile it reads nothing, and sends empty lines.  One that is silent is disconnected."""
    client = replica_of(site, "while True: print('x' * 99999)")
    run_until(site, lambda: any(each.output.waiting for each in site.fronts[1].rdb_sync.replicas))
    monkeypatch.setattr(rdb_sync, "UNREAD_MS_MAX", 1000)
    for _ in range(6):
        client.send(b"\n")
        site.run(500)
    assert not restarts(site)
    site.run(1100)
    assert restarts(site) == 1
    assert "it has read nothing for 1 s" in caplog.text


def test_the_process_writes_a_traceback_in_one_piece(tmp_path):
    """A few hundred small writes fill the socket, which the node reads only when the process has ended."""
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    line = [sys.executable, "-m", "redraft.cli.sync_child", tmp_path, "127.0.0.1:1", "psync", "1", "unknown"]
    with ours, theirs:
        assert subprocess.run(line, stderr=theirs.fileno(), timeout=60, check=False).returncode == 1
        first = ours.recv(rdb_sync.STDERR_BYTES_MAX)
    assert first.startswith(b"Traceback")
    assert b"ValueError" in first


def test_a_replica_is_disconnected_if_too_many_messages_wait_for_it(site, monkeypatch):
    replica_of(site, "import sys; print(flush=True); sys.stdin.read()")
    sync, publisher = site.fronts[1].rdb_sync, site.client()
    run_until(site, lambda: sync.messages)
    [replica] = sync.replicas
    monkeypatch.setattr(rdb_sync, "PUBLISHED_BYTES_MAX", 1000)
    publisher.call("PUBLISH", "news", "x" * 1001)
    assert sync.messages
    publisher.call("PUBLISH", "news", "x")
    run_until(site, lambda: replica.closed)
