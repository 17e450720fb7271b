"""Imports the data of a real server into a cluster, and exports it again.

    python -m tests.drills.move_in --server /usr/bin/valkey-server --kills 10

The server holds all data types and receives random writes, while the drill kills the importer, its connection
and nodes.  At the end, all three copies of the data must be equal.
"""

from __future__ import annotations

import argparse
import random
import tempfile
from pathlib import Path

from redraft.cli.main import run
from redraft.tools.client import Client
from tests.support.cluster.harness import Cluster
from tests.support.transfer.importer import add_keys, import_line, importer, timed, wait_for_offset, writing
from tests.support.transfer.real_redis import assert_equal, client_of, fill, running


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
