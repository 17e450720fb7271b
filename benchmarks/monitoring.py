"""The CPU time that monitoring takes of a node: `python -m benchmarks.monitoring`.

One node in memory leads all groups, which is the worst case.
"""

from __future__ import annotations

import statistics
import time
from collections.abc import Callable
from itertools import pairwise

from redraft.accel.usage import uses_of
from redraft.node.runtime.measurements import SlotUses
from redraft.server.monitoring.exposition import render
from redraft.server.monitoring.metrics import all_metrics
from tests.support.node.cluster_in_memory import Cluster
from tests.support.server.watched_cluster import WatchedCluster

ROUNDS = 9


def cpu_ms(work: Callable[[], object]) -> float:
    began = time.thread_time()
    work()
    return (time.thread_time() - began) * 1000


def one_round(site: WatchedCluster) -> tuple[float, ...]:
    observer = site.observers[1]
    site.cluster.run(1000)
    observer.gather()
    times = [time.thread_time(), *(time.thread_time() for _ in render(all_metrics(observer)))]
    pieces = [(end - begin) * 1000 for begin, end in pairwise(times)]
    return cpu_ms(observer.activity.sample), sum(pieces), max(pieces), cpu_ms(observer.overview)


def measure(groups: int) -> None:
    with WatchedCluster(size=1, kind=lambda **given: Cluster(**given | {"groups": groups})) as site:
        client = site.client()
        for command in ("GET a", "SET a 1", "INCR a", "DEL a", "HSET h a 1", "LPUSH l 1", "ZADD z 1 a"):
            client.call(*command.split())
        medians = map(statistics.median, zip(*(one_round(site) for _ in range(ROUNDS)), strict=True))
        print(f"| {groups:,} |", " | ".join(f"{each:.2f} ms" for each in medians), "|")


def main() -> None:
    print("| groups | each second, always | a scrape | its longest piece | an overview |")
    for groups in (3, 64, 1024):
        measure(groups)
    counter, uses = SlotUses(), uses_of([b"%d" % number for number in range(1000)])
    print(f"hot slots: {cpu_ms(lambda: [counter.add(uses) for _ in range(1000)]):.0f} ns for each key")


if __name__ == "__main__":
    main()
