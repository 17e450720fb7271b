"""Imports, backups and the stream for a replica outlast the cluster's snapshots and log compactions."""

from __future__ import annotations

import random
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest

from redraft.cli.main import run
from redraft.tools.backup.state import open_backup
from redraft.tools.client import Client
from tests.support.cluster.harness import Cluster
from tests.support.transfer.importer import add_keys, import_line, importer, timed, wait_for_offset
from tests.support.transfer.real_redis import assert_equal, client_of, running
from tests.support.transfer.redis_replica import assert_same, follow, stop_following

KEYS = 100_000
SMALL_LOGS = {
    "REDRAFT_LOG_BYTES_MAX": "1mb",
    "REDRAFT_LOG_SEGMENT_BYTES": "4mb",
    "REDRAFT_LOG_TAIL_BYTES": "16kb",
    "REDRAFT_SNAPSHOT_LOG_BYTES": "128kb",
    "REDRAFT_SNAPSHOT_INTERVAL": "1",
    "REDRAFT_SNAPSHOT_BYTES_PER_S": "2mb",
}


@contextmanager
def writing_steadily(server: Client) -> Iterator[None]:
    """Write up to 500 KB a second: as much as all logs may have, every two seconds."""
    stop, rng = threading.Event(), random.Random(1)

    def write() -> None:
        with Client(server.endpoint) as client:
            while not stop.wait(0.03):
                client.call_in(
                    0, [("SET", f"hot:{rng.randrange(99)}", rng.randbytes(1000)) for _ in range(15)]
                )

    with ThreadPoolExecutor() as pool:
        writer = pool.submit(write)
        try:
            yield
        finally:
            stop.set()
        writer.result()


@pytest.mark.campaign
@pytest.mark.parametrize("engine", ["hash", "btree", "rocksdb"])
def test_long_transfers_finish_under_steady_writes(directory: Path, engine: str) -> None:
    """None of them starts over."""
    with (
        Cluster(directory, settings=SMALL_LOGS | {"REDRAFT_ENGINE": engine}) as cluster,
        client_of(cluster.nodes[0].port) as node,
        running(directory / "source", "--repl-backlog-size", "64mb") as source,
        running(directory / "replica") as replica,
    ):
        add_keys(source, KEYS)
        with timed("import"), writing_steadily(source), importer(source, node) as process:
            wait_for_offset(process, source, node)
        assert run(import_line(source, node, "--cut-over")) == 0
        assert source.info("stats")["sync_full"] == "1"
        assert_equal(source, node)
        with writing_steadily(node):
            with timed("backup"):
                assert (
                    run(["backup", "save", str(directory / "backup"), "--at", str(node.endpoint.address)])
                    == 0
                )
            with timed("replica"):
                follow(replica, node)
        assert_same(replica, node)
        stop_following(replica, cluster.nodes[0])
        with open_backup(directory / "backup", None) as state:
            assert state.key_count == KEYS + 99
        log = cluster.nodes[0].process.log.read_text()
        assert "the backup starts over" not in log
        assert log.count("serves a replica") == 1
