"""Imports the data of a real server into a cluster, and exports it again.

    python -m tests.drills.move_in --server /usr/bin/valkey-server --kills 10

The server holds all data types and receives random writes, while the drill kills the importer, its connection
and nodes.  At the end, all three copies of the data must be equal.
"""

from __future__ import annotations

import argparse
import random
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from redraft.cli.main import run
from redraft.tools.client import Client
from redraft.tools.transfer.target import Phase, Target
from tests.support.cluster.harness import Cluster
from tests.support.cluster.wait import wait_until
from tests.support.transfer.real_redis import assert_equal, client_of, fill, running, write_randomly


def import_line(source: Client, node: Client, *flags: str) -> list[str]:
    return ["import", f"redis://{source.endpoint.address}", "--at", str(node.endpoint.address), *flags]


@contextmanager
def importer(source: Client, node: Client) -> Iterator[subprocess.Popen[bytes]]:
    """Run an import, which gets SIGKILL at the end."""
    with subprocess.Popen([sys.executable, "-m", "redraft", *import_line(source, node)]) as process:
        try:
            yield process
        finally:
            process.kill()


def wait_for_offset(process: subprocess.Popen[bytes], source: Client, node: Client) -> None:
    """Wait until the cluster has all writes so far."""
    target, end = Target(node), int(source.info("replication")["master_repl_offset"])

    def is_reached() -> bool:
        assert process.poll() is None, "the importer has ended"
        position = target.position()
        return position is not None and position.phase is Phase.FOLLOW and position.offset >= end

    wait_until(is_reached, timeout_s=1800, what=f"offset {end}")


@contextmanager
def writing(source: Client, seed: int) -> Iterator[None]:
    """Write about 300 commands a second."""
    stop, rng = threading.Event(), random.Random(seed)

    def write() -> None:
        with Client(source.endpoint) as client:
            while not stop.wait(0.025):
                write_randomly(client, rng, 1)

    with ThreadPoolExecutor() as pool:
        writer = pool.submit(write)
        try:
            yield
        finally:
            stop.set()
        writer.result()


@contextmanager
def timed(title: str) -> Iterator[None]:
    began = time.monotonic()
    yield
    print(f"== {title}: {time.monotonic() - began:.1f} s", flush=True)


def add_keys(source: Client, count: int) -> None:
    """Strings of 64 bytes; every tenth key is a hash instead, and another tenth expires."""
    script = """for n = ARGV[1] + 0, ARGV[2] - 1 do
        local key, value = 'key:' .. n, string.sub(redis.sha1hex(n) .. redis.sha1hex(-n), 1, 64)
        if n % 10 == 0 then redis.call('hset', key, 'id', n, 'name', value) else redis.call('set', key, value)
        end if n % 10 == 1 then redis.call('expire', key, 90000) end
    end"""
    source.call_in(0, [("EVAL", script, 0, at, min(count, at + 10_000)) for at in range(0, count, 10_000)])


def follow_with_faults(cluster: Cluster, source: Client, node: Client, kills: int, seed: int) -> None:
    rng = random.Random(seed)
    with writing(source, seed):
        with importer(source, node) as process, timed("snapshot"):
            wait_for_offset(process, source, node)
        for _ in range(kills):
            with importer(source, node) as process:
                wait_for_offset(process, source, node)
                source.call("CLIENT", "KILL", "TYPE", "replica")
                victim = rng.choice(cluster.nodes)
                cluster.kill(victim)
                cluster.restart(victim)
                wait_for_offset(process, source, node)
    with importer(source, node) as process:
        wait_for_offset(process, source, node)
    assert source.info("stats")["sync_full"] == "1"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--server", help="the redis-server or valkey-server; default: that on the PATH")
    parser.add_argument("--method", choices=("psync", "scan", "file"), default="psync")
    parser.add_argument("--keys", type=int, default=10_000)
    parser.add_argument("--members", type=int, default=2000, help="of the largest key of each type")
    parser.add_argument("--kills", type=int, default=3, help="of the importer, its connection and a node")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32))
    given = parser.parse_args()
    print("seed", given.seed, flush=True)
    with (
        tempfile.TemporaryDirectory() as name,
        Cluster(directory := Path(name)) as cluster,
        running(directory / "in", "--repl-backlog-size", "256mb", program=given.server) as source,
        client_of(cluster.nodes[0].port) as node,
    ):
        at = ["--at", str(node.endpoint.address)]
        fill(source, given.members)
        add_keys(source, given.keys)
        if given.method == "file":
            source.call("SAVE")
            with timed("import"):
                assert run(["import", str(directory / "in" / "dump.rdb"), *at]) == 0
        else:
            if given.method == "psync":
                follow_with_faults(cluster, source, node, given.kills, given.seed)
            else:
                with writing(source, given.seed), timed("copy"):
                    assert run(import_line(source, node, "--method", "scan")) == 0
            with timed("cut-over"):
                assert run(import_line(source, node, "--cut-over")) == 0
        print(f"== {assert_equal(source, node):,} keys are equal in the cluster", flush=True)
        (directory / "out").mkdir()
        with timed("export"):
            assert run(["export", str(directory / "out" / "dump.rdb"), *at]) == 0
        with running(directory / "out", program=given.server) as back:
            print(f"== {assert_equal(source, back):,} keys are equal after the export")
            assert source.call("DEBUG", "DIGEST") == back.call("DEBUG", "DIGEST")


if __name__ == "__main__":
    main()
