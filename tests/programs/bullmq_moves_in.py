"""A BullMQ queue that is in use moves from Redis 8 into a cluster, and is worked off there.

A plain `pytest` does not collect this file: name it, after
`npm install --prefix tests/programs/node --no-package-lock --ignore-scripts`.
"""

from __future__ import annotations

import subprocess
from pathlib import Path

from redraft.cli.main import run
from redraft.tools.client import Client
from tests.support import redis_server
from tests.support.cluster.harness import Cluster
from tests.support.cluster.wait import wait_until
from tests.support.transfer.importer import import_line, importer, wait_for_offset
from tests.support.transfer.real_redis import client_of, running

APPLICATION = Path(__file__).with_name("node") / "bullmq.js"


def application(mode: str, server: Client) -> list[str]:
    return ["node", str(APPLICATION), mode, *map(str, server.endpoint.address[:2])]


def ids(output: str, verb: str) -> list[str]:
    return [line.split()[1] for line in output.splitlines() if line.startswith(verb)]


def wait_for_more_jobs(source: Client) -> None:
    def done() -> int:
        return int(source.call("ZCARD", "bull:mail:completed"))

    enough = done() + 20
    wait_until(lambda: done() >= enough, timeout_s=60, what="BullMQ's worker")


def test_every_job_is_done_once(tmp_path: Path) -> None:
    """Plain, prioritized, delayed and retried jobs, and flows; some come by the snapshot, some after it."""
    with (
        running(tmp_path / "source", program=redis_server.program(redis_server.REDIS_8)) as source,
        Cluster(tmp_path) as cluster,
        client_of(cluster.nodes[0].port) as node,
        (tmp_path / "before").open("w") as output,
        subprocess.Popen(application("produce", source), stdin=subprocess.PIPE, stdout=output) as producer,
    ):
        wait_for_more_jobs(source)
        with importer(source, node) as follower:
            for _ in range(2):
                wait_for_offset(follower, source, node)
                wait_for_more_jobs(source)
            producer.communicate(timeout=60)
            assert producer.returncode == 0
            assert run(import_line(source, node, "--cut-over")) == 0
        before = (tmp_path / "before").read_text()
        after = subprocess.check_output(application("work", node), text=True, timeout=120)
        assert node.call("ZCARD", "bull:mail:completed") == len(ids(before, "added"))
    print(f"{len(ids(before, 'done'))} jobs were done in Redis, {len(ids(after, 'done'))} in the cluster")
    assert ids(after, "done")
    assert sorted(ids(before + after, "done")) == sorted(ids(before, "added"))
