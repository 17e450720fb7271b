"""`python -m benchmarks.search`: what an index costs, and how fast it answers.

Each size gets a new cluster.  The documents are hashes with two tags, a number, a short text and a vector.
Phrases are measured in a second index, of longer texts whose words follow Zipf's law.
"""

from __future__ import annotations

import os
import random
import socket
import statistics
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from itertools import accumulate
from multiprocessing import get_context
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any, Final

import click
import hiredis
import numpy as np
from rich.table import Table

from benchmarks import machine
from benchmarks.load import HOST, LoadError, timed_load
from benchmarks.options import dir_option, json_option, numbers
from benchmarks.results import write_json
from benchmarks.systems import OneGroup
from tests.support import resources
from tests.support.cluster.harness import connect

DIMENSIONS: Final = 384
NEIGHBORS: Final = 10
PIPELINE: Final = 250
WRITES_MAX: Final = 10_000
TIMEOUT_S: Final = 600.0
WORDS: Final = [f"word{number}" for number in range(5000)]
CREATE: Final = (
    "FT.CREATE docs PREFIX 1 doc: SCHEMA id TAG owner TAG time NUMERIC title TEXT "
    f"vector VECTOR FLAT 6 TYPE FLOAT32 DIM {DIMENSIONS} DISTANCE_METRIC COSINE"
)
TEXT_WORDS: Final = 50
PHRASES: Final = {"common phrase": "word2 word20", "rare phrase": "word20 word500"}
"""The second word of each phrase is the rarer one."""
Figures = dict[str, float]


def random_vectors(count: int, seed: int) -> Any:
    """Return a matrix with a vector in each row."""
    vectors = np.random.default_rng(seed).random((count, DIMENSIONS), np.float32)
    vectors -= 0.5
    return vectors


def pipelines(documents: range) -> Iterator[list[bytes]]:
    """Yield the requests that write the documents with some numbers."""
    rng = random.Random(documents.start)
    for first in documents[::PIPELINE]:
        requests = []
        for number, vector in enumerate(random_vectors(min(PIPELINE, documents.stop - first), first), first):
            name, title = f"{number:012}", " ".join(rng.choices(WORDS, k=6))
            fields = "id", name, "owner", number % 100, "time", number, "title", title
            requests.append(
                hiredis.pack_command(("HSET", f"doc:{name}", *fields, "vector", vector.tobytes()))
            )
        yield requests


def write(port: int, batches: Iterator[list[bytes]], fields: int = 5) -> None:
    """Send pipelines of new documents, one after the other."""
    with (
        socket.create_connection((HOST, port), TIMEOUT_S) as connection,
        connection.makefile("rb") as replies,
    ):
        for requests in batches:
            connection.sendall(b"".join(requests))
            if (received := replies.read(4 * len(requests))) != (b":%d\r\n" % fields) * len(requests):
                raise LoadError(f"writing to port {port}: {received[:200]!r}")


def wait_for_index(ports: Sequence[int], documents: int) -> None:
    """Wait until every node has indexed all documents.  A node hurries only while a query waits."""

    def wait_at(port: int) -> None:
        with connect(port, timeout_s=TIMEOUT_S, protocol=2) as client:
            found = client.execute_command(f"FT.SEARCH docs * LIMIT 0 0 TIMEOUT {TIMEOUT_S * 1000:.0f}")
        if found != [documents]:
            raise LoadError(f"port {port} found {found} of {documents} documents")

    with ThreadPoolExecutor(len(ports) or 1) as pool:
        list(pool.map(wait_at, ports))


def write_rate(port: int, size: int, rounds: int, indexed_at: Sequence[int] = ()) -> float:
    """Return how many documents are added and indexed per second.  Each round deletes them again."""
    added = range(size, size + min(size, WRITES_MAX))
    batches, rates = list(pipelines(added)), []
    for _ in range(rounds):
        began_s = time.perf_counter()
        write(port, iter(batches))
        wait_for_index(indexed_at, added.stop)
        rates.append(len(added) / (time.perf_counter() - began_s))
        with connect(port) as client:
            for at in range(0, len(added), PIPELINE):
                client.delete(*(f"doc:{number:012}" for number in added[at : at + PIPELINE]))
        wait_for_index(indexed_at, size)
    return statistics.median(rates)


def rate_of(call: Callable[[], object], seconds: int) -> float:
    """Return how often a function can be called per second."""
    calls, began_s = 0, time.perf_counter()
    while (taken_s := time.perf_counter() - began_s) < seconds:
        call()
        calls += 1
    return calls / taken_s


def numpy_rate(size: int, seconds: int) -> float:
    """Return the rate of searches in one matrix, which is treated as already normalized."""
    matrix, (query,) = random_vectors(size, 0), random_vectors(1, 1)
    return rate_of(lambda: np.argpartition(matrix @ query, -NEIGHBORS)[-NEIGHBORS:], seconds)


def knn_rate(port: int, seconds: int, condition: str = "*") -> float:
    """Return the rate of one client's KNN queries."""
    query, vector = f"{condition}=>[KNN {NEIGHBORS} @vector $v AS d]", random_vectors(1, 1).tobytes()
    options = "SORTBY", "d", "RETURN", 1, "d", "PARAMS", 2, "v", vector, "DIALECT", 2
    with connect(port, protocol=2, single_connection_client=True) as client:
        return rate_of(partial(client.execute_command, "FT.SEARCH docs", query, *options), seconds)


def _watch(port: int, parent: Connection) -> None:
    with connect(port, timeout_s=TIMEOUT_S) as client:
        parent.send(client.ping())
        longest_s = 0.0
        while not parent.poll(0.005):
            began_s = time.perf_counter()
            client.get("other")
            longest_s = max(longest_s, time.perf_counter() - began_s)
    parent.send(longest_s * 1000)


@contextmanager
def watched(port: int, figures: Figures, phase: str) -> Iterator[None]:
    """Record the longest wait of a client in another process, which sends a GET every 5 ms."""
    ours, theirs = get_context("fork").Pipe()
    watcher = get_context("fork").Process(target=_watch, args=(port, theirs), daemon=True)
    watcher.start()
    theirs.close()
    ours.recv()
    yield
    ours.send(None)
    figures[f"longest wait during {phase}, ms"] = ours.recv()
    watcher.join()


def compare(figures: Figures, name: str, baseline: str, pairs: list[tuple[float, float]]) -> None:
    """Record the median rates of some rounds, and their median ratio."""
    figures[f"{name}, per second"] = statistics.median(ours for ours, _ in pairs)
    figures[f"{baseline}, per second"] = statistics.median(theirs for _, theirs in pairs)
    figures[f"{name}, ratio"] = statistics.median(ours / theirs for ours, theirs in pairs)


def measure_indexing(system: OneGroup, size: int, rounds: int) -> Figures:
    """Load the documents, and build their index between two measurements of writes."""
    port, ports, figures = system.port, [node.port for node in system.nodes], Figures()
    write(port, pipelines(range(size)))
    with watched(port, figures, "plain writes"):
        plain = write_rate(port, size, rounds)
    with connect(port, protocol=2) as client:
        with watched(port, figures, "the loading of libraries"):
            client.execute_command(CREATE.replace("doc:", "none:"))
            wait_for_index(ports, 0)
            client.execute_command("FT.DROPINDEX docs")
        before = system.resident_bytes()
        with watched(port, figures, "the rebuild"):
            began_s = time.perf_counter()
            client.execute_command(CREATE)
            wait_for_index(ports, size)
            figures["rebuild, seconds"] = time.perf_counter() - began_s
        figures["resident bytes per document"] = (system.resident_bytes() - before) / size
        info = client.execute_command("FT.INFO docs")
        megabytes = float(info[info.index(b"total_index_memory_sz_mb") + 1])
        figures["reported bytes per document"] = megabytes * resources.MEBIBYTE / size
    with watched(port, figures, "indexed writes"):
        compare(figures, "indexed writes", "plain writes", [(write_rate(port, size, rounds, ports), plain)])
    return figures


def measure_queries(port: int, size: int, rounds: int, seconds: int) -> Figures:
    """Alternate between each query and its baseline."""
    figures = Figures()
    for clients in (1, 50):
        load = partial(timed_load, port, ["-c", str(clients), "-r", str(size)], seconds=seconds)
        query, plain = ["FT.SEARCH", "docs", "@id:{__rand_int__}"], ["HGETALL", "doc:__rand_int__"]
        pairs = [(load(query).rps, load(plain).rps) for _ in range(rounds)]
        compare(figures, f"tag query -c {clients}", f"HGETALL -c {clients}", pairs)
    return figures


def text_pipelines(size: int) -> Iterator[list[bytes]]:
    rng, weights = random.Random(0), list(accumulate(1 / rank for rank in range(1, len(WORDS) + 1)))

    def request(number: int) -> bytes:
        text = " ".join(rng.choices(WORDS, cum_weights=weights, k=TEXT_WORDS))
        return hiredis.pack_command(("HSET", f"text:{number}", "body", text))

    for first in range(0, size, PIPELINE):
        yield list(map(request, range(first, min(size, first + PIPELINE))))


def measure_phrases(ports: Sequence[int], size: int, rounds: int, seconds: int) -> Figures:
    """Replace the index with one of texts, and alternate between each phrase and its rarest word."""
    figures = Figures()
    with connect(ports[0], timeout_s=TIMEOUT_S, protocol=2, single_connection_client=True) as client:
        client.execute_command("FT.DROPINDEX docs")
        client.execute_command("FT.CREATE docs PREFIX 1 text: SCHEMA body TEXT")
        write(ports[0], text_pipelines(size), fields=1)
        wait_for_index(ports, size)

        def rate(words: str) -> float:
            return rate_of(
                partial(client.execute_command, "FT.SEARCH docs", f'"{words}"', "NOCONTENT"), seconds
            )

        for name, phrase in PHRASES.items():
            pairs = [(rate(phrase), rate(phrase.split()[1])) for _ in range(rounds)]
            compare(figures, name, f"rarest word of the {name}", pairs)
    return figures


def measure_vectors(port: int, size: int, rounds: int, seconds: int) -> Figures:
    """Alternate between KNN queries and the same search in numpy."""
    figures = Figures()
    os.environ["OPENBLAS_NUM_THREADS"] = "1"  # In the new process, numpy gets one core, as it does in a node.
    with ProcessPoolExecutor(1, get_context("spawn")) as pool:
        pairs = [
            (knn_rate(port, seconds), pool.submit(numpy_rate, size, seconds).result()) for _ in range(rounds)
        ]
    compare(figures, "KNN", "numpy", pairs)
    figures["KNN among 1%, per second"] = knn_rate(port, seconds, "(@owner:{7})")
    with watched(port, figures, "KNN"):
        knn_rate(port, seconds)
    return figures


@click.command()
@click.option(
    "--sizes", default="10000,100000,1000000", show_default=True, callback=numbers, help="Documents."
)
@click.option("--nodes", default=3, show_default=True)
@click.option("--rounds", default=3, show_default=True)
@click.option("--seconds", default=2, show_default=True, help="The length of a round of queries.")
@json_option
@dir_option
def main(
    sizes: list[int], nodes: int, rounds: int, seconds: int, json_path: Path | None, parent: Path
) -> None:
    """Writes, rebuilds, memory and queries of a search index; loads only 127.0.0.1."""
    console, facts, results = machine.console(), machine.facts(parent), {}
    machine.show(console, facts)
    parameters = {"nodes": nodes, "rounds": rounds, "seconds": seconds}
    for size in sizes:
        with console.status(f"{size:,} documents"), OneGroup(parent, size=nodes) as system:
            results[size] = measure_indexing(system, size, rounds)
            results[size] |= measure_queries(system.port, size, rounds, seconds)
            results[size] |= measure_vectors(system.port, size, rounds, seconds)
            results[size] |= measure_phrases([node.port for node in system.nodes], size, rounds, seconds)
        write_json(json_path, {"machine": facts, "parameters": parameters, "results": results})
    table = Table("documents", *(f"{size:,}" for size in results))
    for name in sorted(results[sizes[0]], key=lambda name: name.startswith("longest")):
        table.add_row(name, *(f"{each[name]:,.{2 if each[name] < 10 else 0}f}" for each in results.values()))
    console.print(table)


if __name__ == "__main__":
    main()
