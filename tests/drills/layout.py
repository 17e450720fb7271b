"""`python -m tests.drills.layout`: the layout of a default cluster follows its load, and does not swing.

A job queue runs at one node, cluster clients saturate the leader, the queue returns at another node, the data
grows until groups are split, and the cluster clients return.  Each phase lasts until the controller has
adapted to it, and a few seconds more.  All the while a short `redis-benchmark --cluster` is started again and
again, redis-py's cluster client counts, and somebody scans the keys.  Any error of a client, a lost job or
key, or a needless change of the layout ends it with exit code 1.

By default there are 200,000 keys and 600 cluster clients.  The layout must change exactly once per change of
clients.  The drill prints the controller's decisions, the request rates and the longest pauses.  It needs
`redis-benchmark`.
"""

from __future__ import annotations

import csv
import itertools
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple

import click
import redis

from redraft.node.control.cluster_stats import TRAFFIC_REPORTS
from redraft.topology.slots import SLOTS, slot_count
from tests.drills.elastic import compared, controller, fill
from tests.support.cluster.client_threads import Hand
from tests.support.cluster.harness import Cluster, Node, redraft_command
from tests.support.cluster.operator import status
from tests.support.cluster.ports import HOST
from tests.support.cluster.programs import run
from tests.support.cluster.wait import wait_until

ADAPTED_S = 90.0
LOOK_S = 0.2
RUN_S_MIN = 2.0
"""The leader idles between two runs of a benchmark, so shorter ones would not saturate it."""
WORKERS = 4
BACKLOG_MAX = 20
MARKERS = [f"marker:{number}" for number in range(200)]
FINISH = (
    "redis.call('lrem', KEYS[1], 1, ARGV[1]) redis.call('del', 'job:' .. ARGV[1]) "
    "return redis.call('incr', KEYS[2])"
)

Layout = list[tuple[int, int]]
"""The number of slots and the leader of each group."""


class Call(NamedTuple):
    """A command, or a run of a benchmark with its longest command; `done` is what counts for the rate."""

    began: float
    ended: float
    pause_s: float
    done: int


class Load:
    """Clients in threads, and how long their calls took."""

    unit = ""

    def __init__(self) -> None:
        self.hands: list[Hand] = []
        self.wrong: list[str] = []
        self.calls: list[Call] = []

    @contextmanager
    def timed(self, done: int = 0) -> Iterator[None]:
        began = time.time()
        yield
        self.calls.append(Call(began, time.time(), time.time() - began, done))

    def figures(self, began: float, ended: float) -> str:
        """Return the rate and the longest pause of the calls that overlap a time."""
        calls = [each for each in self.calls if each.began < ended and each.ended > began]
        done = sum(
            each.done * (min(each.ended, ended) - max(each.began, began)) / (each.ended - each.began)
            for each in calls
        )
        pause_s = max((each.pause_s for each in calls), default=0.0)
        return f"{done / (ended - began):.0f} {self.unit}/s, longest pause {pause_s * 1000:.0f} ms"

    def start(self) -> None:
        for hand in self.hands:
            hand.start()

    def stop(self) -> list[str]:
        """Return what went wrong."""
        for hand in self.hands:
            hand.ending.set()
        for hand in self.hands:
            hand.join()
        crashes = [repr(hand.crash) for hand in self.hands if hand.crash is not None]
        errors = [error for hand in self.hands for error in hand.unexcused]
        return [f"{type(self).__name__}: {each}" for each in self.wrong + crashes + errors]


class Queue(Load):
    """A reliable queue with keys in many slots: transactions, WATCH, a blocking move, a script."""

    unit = "jobs"

    def __init__(self, node: Node) -> None:
        super().__init__()
        self._node = node
        self._pushed: list[str] = []
        self._taken = Counter[str]()
        self.hands = [Hand(node, self._push), *(Hand(node, self._work) for _ in range(WORKERS))]

    def _push(self, client: redis.Redis) -> None:
        if len(self._pushed) - len(self._taken) > BACKLOG_MAX:
            time.sleep(0.002)
            return
        job = f"{id(self)}-{len(self._pushed)}"
        with self.timed(), suppress(redis.WatchError), client.pipeline() as pipe:
            pipe.watch("paused")
            pipe.multi()
            pipe.hset(f"job:{job}", "data", job).sadd("queues", "waiting").lpush("waiting", job).execute()
            self._pushed.append(job)

    def _work(self, client: redis.Redis) -> None:
        job = client.blmove("waiting", "active", 1, "RIGHT", "LEFT")
        if job is not None:
            with self.timed():
                if client.hget(f"job:{job}", "data") != job:
                    self.wrong.append(f"job {job} has no data")
            with self.timed(done=1):
                client.eval(FINISH, 2, "active", "finished", job)
            self._taken[job] += 1

    def stop(self) -> list[str]:
        self.hands[0].ending.set()
        self.hands[0].join()
        with suppress(AssertionError, TimeoutError):
            wait_until(lambda: len(self._taken) >= len(self._pushed), timeout_s=10, what="the queue is empty")
        is_exact = self._taken == Counter(self._pushed)
        return super().stop() + ([] if is_exact else ["jobs were lost or done twice"])


class ClusterClients(Load):
    """`redis-benchmark --cluster`, started again whenever it has ended."""

    unit = "SET"

    def __init__(
        self, node: Node, clients: int, requests: int, pipeline: int = 1, rest_s: float = 0.0
    ) -> None:
        super().__init__()
        self._port, self._requests, self._saturates = node.port, requests, not rest_s
        self._arguments = f"--cluster -c {clients} -P {pipeline} -t set -r 1000 --csv".split()
        self.hands = [Hand(node, self._run, rest_s)]

    def _run(self, _client: redis.Redis) -> None:
        began = time.time()
        said = run("redis-benchmark", self._port, "-n", str(self._requests), *self._arguments)
        rows = [row for row in csv.reader(said.splitlines()) if row[:1] == ["SET"]]
        if not rows or "error" in said.lower():
            self.wrong.append(f"redis-benchmark said: {said}")
            return
        self.calls.append(Call(began, time.time(), float(rows[0][-1]) / 1000, self._requests))
        if self._saturates and time.time() - began < RUN_S_MIN:
            self._requests *= 2


class GrowingQueue(Queue):
    """The queue, and a client that adds so many megabytes of data."""

    def __init__(self, node: Node, megabytes: int) -> None:
        super().__init__(node)
        self._names = (f"data:{number}" for number in range(megabytes * 128))
        self.hands.append(Hand(node, self._grow, rest_s=0.02))

    def _grow(self, client: redis.Redis) -> None:
        if names := list(itertools.islice(self._names, 64)):
            client.mset(dict.fromkeys(names, "x" * 8192))


class Counters(Load):
    """redis-py's cluster client increments keys all over the slots, each exactly once per round."""

    def __init__(self, node: Node) -> None:
        super().__init__()
        self._client, self._rounds = redis.RedisCluster(host=node.host, port=node.port), itertools.count(1)
        self.hands = [Hand(node, self._count, rest_s=2.0)]

    def _count(self, _client: redis.Redis) -> None:
        if (counts := {self._client.incr(key) for key in "abc"}) != {next(self._rounds)}:
            self.wrong.append(f"the counters are {counts}")


class Scanner(Load):
    """Finds the same keys with each SCAN."""

    def __init__(self, node: Node) -> None:
        super().__init__()
        self.hands = [Hand(node, self._scan, rest_s=5.0)]

    def _scan(self, client: redis.Redis) -> None:
        if missing := set(MARKERS).difference(client.scan_iter("marker:*", count=2000)):
            self.wrong.append(f"SCAN has missed {len(missing)} keys")


def layout_of(cluster: Cluster) -> Layout:
    """Return none while slots migrate."""
    known = status(cluster, cluster.nodes[0])
    return [] if known["moves"] else [(slot_count(each["slots"]), each["leader"]) for each in known["groups"]]


def led_by(*nodes: Node, groups: int) -> Callable[[Layout], bool]:
    """Return the goal that so many groups have more than one slot, and exactly these nodes lead them."""

    def is_reached(layout: Layout) -> bool:
        leaders = [leader for slots, leader in layout if slots > 1]
        return len(leaders) == groups and set(leaders) == {node.number + 1 for node in nodes}

    return is_reached


def decisions(cluster: Cluster, since_s: float) -> list[dict[str, Any]]:
    told = controller(cluster)
    return [each for each in (told["decisions"] if told else ()) if each["wall_ms"] >= since_s * 1000]


def phase(
    cluster: Cluster, name: str, load: Load, goal: Callable[[Layout], bool], changes: int, stay_s: float
) -> list[str]:
    """Run a load until the layout suits it, and `stay_s` longer; return what went wrong.

    The controller must choose a new layout exactly `changes` times.
    """
    click.echo(name)
    began = time.time()
    load.start()
    try:
        while not goal(layout_of(cluster)) and time.time() - began < ADAPTED_S:
            time.sleep(LOOK_S)
        adapted = time.time()
        time.sleep(stay_s)
        layout = layout_of(cluster)
        checked = run(
            "redis-cli", cluster.nodes[0].port, "--cluster", "check", f"{HOST}:{cluster.nodes[0].port}"
        )
    finally:
        wrong = load.stop()
    made = decisions(cluster, began)
    for each in made:
        click.echo(f"  {each['wall_ms'] / 1000 - began:5.1f} s  {each['kind']}: {each['reason']}")
    click.echo(f"  {adapted - began:5.1f} s  slots and leaders of the groups: {layout}")
    moved = made[0]["wall_ms"] / 1000 if made else began
    times = {"before": (began, moved), "meanwhile": (moved, adapted), "after": (adapted, adapted + stay_s)}
    click.echo(
        "  " + "; ".join(f"{when}: {load.figures(*at)}" for when, at in times.items() if at[0] < at[1])
    )
    times_chosen = {each["what"]["gathering"]["changed_ms"] for each in made if "gathering" in each["what"]}
    chosen = sum(wall_ms >= began * 1000 for wall_ms in times_chosen)
    click.echo(f"  changes of the layout: {chosen}")
    if chosen != changes or not goal(layout):
        wrong.append(f"the layout has changed {chosen} times instead of {changes}, and is {layout}")
    if "All nodes agree" not in checked or f"All {SLOTS} slots covered" not in checked:
        wrong.append(f"redis-cli --cluster check said: {checked}")
    return [f"{name}: {each}" for each in wrong]


@click.command()
@click.option("--keys", default=200_000, show_default=True, help="Keys that are there from the start.")
@click.option("--clients", default=600, show_default=True, help="Cluster clients.")
@click.option("--stay", "stay_s", default=8.0, show_default=True, help="Seconds after each adaptation.")
@click.option("--split-mb", default=128, show_default=True, help="The size at which groups are split.")
def main(keys: int, clients: int, stay_s: float, split_mb: int) -> None:
    """A job queue, cluster clients, and growing data."""
    settings = {"REDRAFT_CONTROLLER": "yes", "REDRAFT_CONTROLLER_SPLIT_BYTES": f"{split_mb}mb"}
    with (
        tempfile.TemporaryDirectory() as parent,
        Cluster(Path(parent), command=redraft_command(), settings=settings) as cluster,
    ):
        first, second, third = cluster.nodes
        fill(first, keys)
        with cluster.client(first) as client:
            client.mset(dict.fromkeys(MARKERS, ""))
        time.sleep(TRAFFIC_REPORTS + 1)  # Nodes report once a second, and that load must be forgotten.
        others = [ClusterClients(second, 3, 3, rest_s=1.0), Counters(first), Scanner(third)]
        for each in others:
            each.start()
        phases = [
            ("a job queue at node 2", Queue(second), led_by(second, groups=1), 1),
            (
                "cluster clients",
                ClusterClients(first, clients, 200_000, 16),
                led_by(*cluster.nodes, groups=3),
                1,
            ),
            ("the job queue at node 3", Queue(third), led_by(third, groups=1), 1),
            ("growing data", GrowingQueue(third, split_mb * 5 // 2), led_by(third, groups=4), 0),
            (
                "cluster clients again",
                ClusterClients(first, clients, 200_000, 16),
                led_by(*cluster.nodes, groups=4),
                1,
            ),
        ]
        try:
            wrong = [what for each in phases for what in phase(cluster, *each, stay_s)]
        finally:
            seen = list(itertools.chain.from_iterable(each.stop() for each in others))
        click.echo(f"redis-benchmark --cluster was started {len(others[0].calls)} times meanwhile")
        compared(cluster, keys)
        click.echo("\n".join(wrong + seen) or "no errors")
        if wrong or seen:
            raise SystemExit(1)


if __name__ == "__main__":
    main()
