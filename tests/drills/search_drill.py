"""`python -m tests.drills.search_drill`: how long queries stop while a cluster with a large index changes.

One client writes documents.  Another sends tag, text and vector queries to each node that is in service, in
turn.  The drill fails on any error or wrong answer, apart from lost connections to a node that it stops.
"""

from __future__ import annotations

import json
import random
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count, pairwise
from pathlib import Path
from threading import Event
from typing import Any

import click
import numpy as np
import redis

from tests.support.cluster.harness import Cluster, Node, connect
from tests.support.cluster.wait import wait_until

WORDS = [f"word{number}s" for number in range(20_000)]
DIMENSIONS = 384
PATIENCE_S = 1800.0
PAUSE_S = 0.02
CREATE = (
    "FT.CREATE docs PREFIX 1 doc: SCHEMA id TAG text TEXT "
    f"vector VECTOR FLAT 6 TYPE FLOAT32 DIM {DIMENSIONS} DISTANCE_METRIC COSINE"
)


def vector_of(number: int) -> bytes:
    return np.random.default_rng(number).random(DIMENSIONS, np.float32).tobytes()


def write(client: Any, number: int) -> None:
    text = " ".join(["common", *random.choices(WORDS, k=199)])
    client.hset(
        f"doc:{number}", mapping={"id": number, "year": number, "text": text, "vector": vector_of(number)}
    )


class Drill:
    def __init__(self, cluster: Cluster, documents: int) -> None:
        self.cluster, self.documents = cluster, documents
        self.serving = list(cluster.nodes)
        self.errors: list[str] = []
        self.answered: list[float] = []
        self.ended = Event()

    def call(self, *words: object) -> Any:
        with connect(self.serving[0].port, timeout_s=PATIENCE_S, protocol=2) as client:
            return client.execute_command(*words)

    def fill(self) -> None:
        with connect(self.serving[0].port, timeout_s=PATIENCE_S) as client:
            for first in range(0, self.documents, 200):
                pipeline = client.pipeline(transaction=False)
                for number in range(first, min(first + 200, self.documents)):
                    write(pipeline, number)
                pipeline.execute()
        self.call(*CREATE.split())
        self.settle()

    def query(self, client: Any, number: int) -> None:
        text = random.choice(("%s", "%s common", "(%s)=>[KNN 1 @vector $v]")) % f"@id:{{{number}}}"
        options = "NOCONTENT", "DIALECT", 2, "PARAMS", 2, "v", vector_of(number)
        if (reply := client.execute_command("FT.SEARCH", "docs", text, *options)) != [1, b"doc:%d" % number]:
            self.errors.append(f"{text} found {reply}")
        self.answered.append(time.monotonic())

    def repeat(self, action: Callable[[Any, int], None]) -> None:
        for turn in count():
            if self.ended.wait(PAUSE_S):
                return
            nodes, start = [each for each in self.serving if each.living], time.monotonic()
            if (node := nodes[turn % len(nodes)]).was_out(start, start):
                continue
            try:
                with connect(node.port, timeout_s=60, protocol=2) as client:
                    action(client, random.randrange(self.documents))
            except redis.RedisError as error:
                if not (isinstance(error, redis.ConnectionError) and node.was_out(start, time.monotonic())):
                    self.errors.append(f"{action.__name__}: {error}")

    def wait_until_safe_to_stop(self, node: Node) -> None:
        wait_until(
            lambda: (
                self.cluster.admin(node, "ping", "--check", "safe-to-stop", "--wait", "30").returncode == 0
            ),
            timeout_s=PATIENCE_S,
            what="the other nodes have their indexes",
        )

    def settle(self) -> None:
        def is_calm() -> bool:
            status = json.loads(self.call("REDRAFT", "STATUS"))
            return not (status["moves"] or any(group["moving"] for group in status["groups"]))

        wait_until(is_calm, timeout_s=PATIENCE_S, what="the moves have ended")
        for node in self.serving[:2]:
            self.wait_until_safe_to_stop(node)

    @contextmanager
    def phase(self, name: str) -> Iterator[None]:
        start, errors = time.monotonic(), len(self.errors)
        yield
        self.settle()
        times = [start, *(each for each in self.answered if each > start), time.monotonic()]
        gap = max(later - earlier for earlier, later in pairwise(times))
        click.echo(
            f"{name}: {times[-1] - start:.1f} s, {len(times) - 2} queries, longest gap {gap:.2f} s, "
            f"{len(self.errors) - errors} errors"
        )

    def restart(self, node: Node, *, keeps_files: bool) -> float:
        """Restart a node, and return the seconds from when it serves keys until it has its indexes."""
        self.wait_until_safe_to_stop(node)
        self.cluster.terminate(node)
        if not (files := list(node.directory.rglob("*.index"))):
            self.errors.append(f"node {node.number} has saved no index")
        for path in () if keeps_files else files:
            path.unlink()
        self.cluster.restart(node, wait=False)
        self.cluster.wait_ready([node], PATIENCE_S)
        start = time.monotonic()
        self.wait_until_safe_to_stop(self.cluster.others(node)[0])
        return time.monotonic() - start

    def change(self) -> None:
        with self.phase("split"):
            self.call("REDRAFT", "SPLIT-GROUP", 1)
        with self.phase("migration"):
            self.call("REDRAFT", "MOVE-SLOTS", "0-2000", 2)
        with self.phase("FT.ALTER"):
            self.call("FT.ALTER", "docs", "SCHEMA", "ADD", "year", "NUMERIC")
            found = self.call("FT.SEARCH", "docs", "@year:[0 inf]", "LIMIT", 0, 0, "TIMEOUT", 0)
            assert found == [self.documents], found
        with self.phase("rolling restart"):
            loads = [self.restart(node, keeps_files=True) for node in self.serving]
        with self.phase("restart without saved indexes"):
            rebuild = self.restart(self.serving[2], keeps_files=False)
        click.echo(f"indexes ready after {loads[2]:.1f} s if saved, and after {rebuild:.1f} s if rebuilt")
        with self.phase("new node"):
            self.serving.append(self.cluster.join(self.serving[0]))
            self.call("REDRAFT", "MOVE-GROUP", 1, 1, 2, 4)


@click.command(help=__doc__)
@click.option("--documents", default=200_000, show_default=True)
@click.option("--memory-budget", default="4gb", show_default=True, help="The memory_budget of each node.")
def main(documents: int, memory_budget: str) -> None:
    with (
        tempfile.TemporaryDirectory() as directory,
        Cluster(Path(directory), groups=1, settings={"REDRAFT_MEMORY_BUDGET": memory_budget}) as cluster,
        ThreadPoolExecutor() as pool,
    ):
        drill = Drill(cluster, documents)
        drill.fill()
        clients = [pool.submit(drill.repeat, action) for action in (drill.query, write)]
        try:
            drill.change()
        finally:
            drill.ended.set()
        for client in clients:
            client.result()
    if drill.errors:
        raise click.ClickException("\n".join(dict.fromkeys(drill.errors)))


if __name__ == "__main__":
    main()
