"""A campaign: Celery through a rolling restart and a kill -9 of the leader, and the same on a redis-server.

    python -m tests.programs.celery_restarts [--kills N] [--only SERVER] [--rates] [--move]

Each node has a producer, a queue and a worker of its own, so that a task goes through one node only.
Workers acknowledge late and note each task in a file; producers send nothing twice.  The exit code is 1 if
a task through a living node was refused, lost or done twice, or its worker crashed.

Celery pops a task with BRPOP, and only then stores it as unacknowledged.  Lost tasks are traced:

    popped   the worker got it, and the server ended before it was stored again
    unsent   the server's log has it, but the reply to BRPOP did not reach the worker

Any other loss is the server's, and fails the campaign.
Needs the extra `programs`.

`--kills N` repeats the kill, `--only` selects one of the servers, and `--rates` only measures one worker's
throughput.

With `--move`, the nodes have addresses of their own and `move_clients`.  They only restart in turn, while
default redis-py clients also take locks and send commands.  Clients then move to other nodes, so a fault
through any node counts.  This needs redis-py 8.
"""

from __future__ import annotations

import os
import signal
import sys
import tempfile
import threading
import time
import uuid
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import NamedTuple

import celery
import click
import redis
from celery.signals import worker_init
from kombu.exceptions import OperationalError
from kombu.transport.redis import QoS

from tests.support.cluster.harness import OWN_HOSTS, Cluster, Node
from tests.support.cluster.moving_calls import calls_through
from tests.support.cluster.ports import HOST
from tests.support.cluster.processes import DiedError, Process
from tests.support.cluster.wait import wait_until

PATIENCE_S = 180  # a worker may take half a minute to notice that it has lost its broker
BACKLOG = 12  # tasks that a producer is ahead of its worker
STRETCH = 20  # tasks of each worker before, during and after an outage
TAG = "{tasks}"  # all queues have one leader
ROW = "{:<14}{:<20}{:<14}{:>9}{:>9}{:>6}{:>7}{:>9}{:>8}{:>8}"
TIMED_TASKS = 300

app = celery.Celery()
app.conf.task_acks_late = True
app.conf.broker_transport_options = {"global_keyprefix": os.environ.get("KEY_PREFIX", "")}


@worker_init.connect
def note_popped_tasks(**_signal: object) -> None:
    def append(qos, message, tag):
        with open(os.environ["TASKS_DONE"] + ".popped", "a") as file:
            file.write(f"{message.headers.get('id')}\n")
        store(qos, message, tag)

    store, QoS.append = QoS.append, append


@app.task(name="note")
def note(name: str) -> None:
    with open(os.environ["TASKS_DONE"], "a") as file:
        file.write(f"{name}\n")


class Counts(NamedTuple):
    accepted: int
    refused: int
    lost: int
    twice: int
    crashes: int  # of the worker
    popped: int
    unsent: int

    @property
    def faults(self) -> int:
        return self.refused + self.lost + self.twice + self.crashes


class Lane:
    """The producer, the queue and the worker of one node."""

    def __init__(self, cluster: Cluster, node: Node, prefix: str = "") -> None:
        self.node = node
        self._directory = cluster.directory
        self._queue = f"{TAG}{node.number}"
        self._file = cluster.directory / f"done-{node.number}"
        self._file.touch()
        self._accepted: set[str] = set()
        self._refused: set[str] = set()
        self._crashes = 0
        url = f"redis://{node.host}:{node.port}/0"
        self.app = celery.Celery(broker=url)
        self.app.conf.broker_transport_options = {"global_keyprefix": prefix}
        command = [
            *(sys.executable, "-m", "celery", "--app", __spec__.name, "--broker", url, "worker"),
            *("--queues", self._queue, "--hostname", f"worker-{node.number}", "--concurrency", "1"),
        ]
        log = cluster.directory / f"worker-{node.number}.log"
        environment = {**cluster.environment, "TASKS_DONE": str(self._file), "KEY_PREFIX": prefix}
        self.worker = Process(f"worker {node.number}", command, log, environment)

    def close(self) -> None:
        """Kill the worker together with its child."""
        if self.worker.running:
            os.killpg(self.worker.pid, signal.SIGKILL)
        self.worker.discard()

    def done(self) -> list[str]:
        return self._file.read_text().split()

    def produce(self, stop: threading.Event) -> None:
        while not stop.is_set():
            name = uuid.uuid4().hex
            try:
                self._send(name)
            except (OperationalError, redis.RedisError):
                self._refused.add(name)
                self._wait(lambda: stop.is_set() or self.node.living, "its node is started")
            else:
                self._accepted.add(name)
            self._wait(
                lambda: stop.is_set() or len(self._accepted) - len(self.done()) < BACKLOG, "catches up"
            )

    def wait_for(self, count: int) -> None:
        """Start the worker again if it crashes, as Celery 5.7 may when it loses its broker."""

        def reached() -> bool:
            try:
                self.worker.check()
            except DiedError:
                self._crashes += 1
                self.worker.start()
            return len(self.done()) >= count

        self._wait(reached, f"does {count} tasks")

    def drain(self) -> None:
        """Wait for a task that is not counted, behind all others."""
        name = uuid.uuid4().hex
        self._send(name)
        self._wait(lambda: name in self.done(), "empties its queue")

    def take_counts(self) -> Counts:
        """Return the counts since the last call."""
        done, accepted, refused = Counter(self.done()), self._accepted, self._refused
        self._accepted, self._refused = set(), set()
        crashes, self._crashes = self._crashes, 0
        self._file.write_text("")
        twice = sum(done[name] > 1 for name in accepted | refused)
        lost = accepted - done.keys()
        popped = lost.intersection(self._file.with_suffix(".popped").read_text().split())
        unsent = sum(map(self._is_logged, lost - popped))
        return Counts(len(accepted), len(refused), len(lost), twice, crashes, len(popped), unsent)

    def _is_logged(self, name: str) -> bool:
        return any(
            name.encode() in path.read_bytes() for path in self._directory.glob("*/**/*") if path.is_file()
        )

    def rate(self) -> float:
        """Return the tasks a second that the worker takes from a full queue."""
        for _ in range(STRETCH + TIMED_TASKS):
            self._send(uuid.uuid4().hex)
        self.worker.start()
        self.wait_for(STRETCH)
        began, before = time.monotonic(), len(self.done())
        self.wait_for(STRETCH + TIMED_TASKS)
        return (len(self.done()) - before) / (time.monotonic() - began)

    def _send(self, name: str) -> None:
        self.app.send_task("note", [name], task_id=name, queue=self._queue, retry=False)

    def _wait(self, condition: Callable[[], bool], what: str) -> None:
        try:
            wait_until(condition, timeout_s=PATIENCE_S, what=f"{self.worker.name}: {what}")
        except AssertionError as error:
            error.add_note(self.worker.tail())
            raise


@contextmanager
def lanes_of(cluster: Cluster) -> Iterator[list[Lane]]:
    lanes = [Lane(cluster, node) for node in cluster.nodes]
    with ExitStack() as stack:
        for lane in lanes:
            lane.worker.start()
            stack.callback(lane.close)
        yield lanes


def work_a_stretch(lanes: Sequence[Lane]) -> None:
    for lane, count in [(lane, len(lane.done()) + STRETCH) for lane in lanes]:
        lane.wait_for(count)


def settle(lanes: Sequence[Lane]) -> None:
    """Let all tasks be done, also those that Celery would deliver again after its visibility timeout."""
    for lane in [*lanes, *lanes]:  # twice, as a task is noted before it is acknowledged
        lane.drain()
    with lanes[0].app.connection_for_write() as connection:
        channel = connection.default_channel
        for tag in channel.client.hkeys(channel.unacked_key):
            channel.qos.restore_by_tag(tag)
    for lane in lanes:
        lane.drain()


def outage(
    cluster: Cluster,
    lanes: Sequence[Lane],
    node: Node,
    end: Callable[[Node], None],
    *labels: str,
    is_invisible: bool = False,
) -> bool:
    """End and restart a node under load, and print the counts.

    Return whether the other nodes had no fault, and with `is_invisible` this one neither.
    """
    stop, living = threading.Event(), [lane for lane in lanes if lane.node is not node]
    with ThreadPoolExecutor(len(lanes)) as pool:
        producers = [pool.submit(lane.produce, stop) for lane in lanes]
        try:
            work_a_stretch(lanes)
            end(node)
            work_a_stretch(living)
            cluster.restart(node)
            work_a_stretch(lanes)
        finally:
            stop.set()
            for producer in producers:
                producer.result()
    settle(lanes)
    counts = {lane: lane.take_counts() for lane in lanes}
    for lane in lanes:
        through = f"{lane.node.number}, {'living' if lane in living else 'ended'}"
        print(ROW.format(*labels, through, *counts[lane]), flush=True)
    is_traced = all(each.lost == each.popped + each.unsent for each in counts.values())
    return is_traced and not any(counts[lane].faults for lane in (lanes if is_invisible else living))


def redis_command(number: int, ports: Sequence[int], directory: Path) -> list[str]:
    directory.mkdir(parents=True)
    return [
        *("redis-server", "--bind", HOST, "--port", str(ports[number]), "--dir", str(directory)),
        *("--appendonly", "yes", "--appendfsync", "always", "--save", ""),
    ]


def print_rates() -> None:
    for title, prefix, options in (
        ("redraft", "", {}),
        ("redraft, all keys in one group", TAG, {}),
        ("redis-server", "", {"size": 1, "command": redis_command}),
    ):
        with (
            tempfile.TemporaryDirectory() as directory,
            Cluster(Path(directory), **options) as cluster,
            closing(Lane(cluster, cluster.nodes[0], prefix)) as lane,
        ):
            print(f"{title}: {lane.rate():.0f} tasks/s", flush=True)


def run_redraft(directory: Path, kills: int) -> bool:
    passed = True
    with Cluster(directory) as cluster, lanes_of(cluster) as lanes:
        for node in cluster.nodes:
            passed &= outage(cluster, lanes, node, cluster.terminate, "redraft", f"SIGTERM {node.number}")
        for _ in range(kills):
            cluster.wait_until_leaders_stay()
            passed &= outage(
                cluster, lanes, cluster.leader_of(TAG), cluster.kill, "redraft", "kill -9 leader"
            )
    return passed


def run_moves(directory: Path) -> bool:
    passed = True
    with (
        Cluster(directory, hosts=OWN_HOSTS, settings={"REDRAFT_MOVE_CLIENTS": "yes"}) as cluster,
        lanes_of(cluster) as lanes,
        calls_through(cluster.nodes) as calls,
    ):

        def stop(node: Node) -> None:
            cluster.terminate(node)
            calls.work_a_stretch()

        for node in cluster.nodes:
            passed &= outage(
                cluster, lanes, node, stop, "redraft", f"SIGTERM {node.number}", is_invisible=True
            )
    print(f"redis-py {redis.__version__}: {calls.summary()}; none failed or took effect twice.")
    return passed


def run_redis(directory: Path, kills: int) -> None:
    with Cluster(directory, size=1, command=redis_command) as cluster, lanes_of(cluster) as lanes:
        outage(cluster, lanes, cluster.nodes[0], cluster.terminate, "redis-server", "SIGTERM")
        for _ in range(kills):
            outage(cluster, lanes, cluster.nodes[0], cluster.kill, "redis-server", "kill -9")


@click.command()
@click.option("--kills", default=1, help="How often each server is killed.")
@click.option("--only", type=click.Choice(["redraft", "redis-server"]), help="Leave out the other server.")
@click.option("--rates", is_flag=True, help="Only measure one worker, without outages.")
@click.option("--move", is_flag=True, help="Only restart nodes whose clients move to other nodes.")
def main(kills: int, only: str | None, rates: bool, move: bool) -> None:
    if rates:
        print_rates()
        return
    if move and redis.VERSION[0] < 8:
        raise click.UsageError("--move needs redis-py 8 or later, whose default is RESP3.")
    print(ROW.format("server", "outage", "through node", *Counts._fields))
    with tempfile.TemporaryDirectory() as directory:
        if move:
            sys.exit(None if run_moves(Path(directory)) else "FAILED: a fault in a restart.")
        passed = only == "redis-server" or run_redraft(Path(directory, "redraft"), kills)
        if only != "redraft":
            run_redis(Path(directory, "redis"), kills)
    print(
        "No fault through living nodes."
        if passed
        else "FAILED: a fault through a living node, or an untraced loss."
    )
    sys.exit(not passed)


if __name__ == "__main__":
    main()
