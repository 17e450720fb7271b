"""`python -m tests.drills.change_drill`: a copy built only from a change stream must equal the data.

Six spread nodes each have clients that write untagged keys with commands, transactions and scripts.  Slots
move, groups split and merge, and nodes are killed, one or all at once.  The clients and the checker are those
of the simulator, and the stream may have no gap.
"""

from __future__ import annotations

import json
import random
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from threading import Event
from typing import Any

import click

from redraft.accel.scan import key_slot
from redraft.base.address import Address
from redraft.simulation.checkers.change_history import ChangeHistory, Ledgers, Rule
from redraft.simulation.workloads import change_clients
from redraft.simulation.workloads.change_clients import RETRY_MS, STREAMS, VALUE_BYTES, WATCHED, Call, Steps
from redraft.tools.client import Client, Endpoint, UnavailableError
from redraft.tools.consistency.history import Outcome
from tests.support.cluster.engines import ENGINES, command_with
from tests.support.cluster.harness import Cluster, Node
from tests.support.cluster.wait import wait_until

NODES = 6
RULE = Rule(STREAMS + b"drill", 0, 0, WATCHED, VALUE_BYTES, length_max=100_000)
SUFFIXES = [b"a", b"b", b"c", b"d"]
SETTINGS = {"REDRAFT_SNAPSHOT_LOG_BYTES": "256kb"}
"""Short logs make nodes restart from snapshots, and catch up by them."""
CHANGES_PER_STEP = 200
"""How many more changes the reader must get before the next fault."""
KILL_WITHIN_S = 0.3
PATIENCE_S = 120.0


def _client(node: Node) -> Client:
    return Client(Endpoint(Address(node.host, node.port)))


def run(steps: Steps[object], nodes: Sequence[Node], ended: Event | None = None) -> None:
    """Carry out a client's steps, each at any of the nodes."""
    with ExitStack() as stack:
        clients, replies = [stack.enter_context(closing(_client(node))) for node in nodes], None
        while not (ended and ended.is_set()):
            try:
                step, replies = steps.send(replies), None
                if isinstance(step, Call):
                    replies = random.choice(clients).pipeline(step.commands)
                else:
                    time.sleep(step / 1000)
            except UnavailableError:
                continue
            except StopIteration:
                return


class Drill:
    def __init__(self, cluster: Cluster, rng: random.Random) -> None:
        self.cluster, self.rng = cluster, rng
        self.history = ChangeHistory(RULE, Ledgers(0), Counter())
        self.outcomes: list[Outcome] = []
        self.clients: list[Future[None]] = []

    def write(self, rng: random.Random, pause_ms: int) -> Steps[None]:
        while True:
            outcome = yield from change_clients.write(self.history.ledgers, rng, SUFFIXES)
            self.outcomes.append(outcome)
            yield pause_ms if outcome is Outcome.OK else RETRY_MS

    def read(self) -> Steps[None]:
        while True:
            yield from change_clients.catch_up(self.history)
            yield RETRY_MS

    def ask(self, *words: str | int) -> Any:
        with _client(self.cluster.nodes[0]) as client:
            return client.retry(lambda: client.call("REDRAFT", *words))

    def groups(self) -> list[dict[str, Any]]:
        """Return the groups that own slots: that of the stream, and then the others in any order."""
        groups = [each for each in json.loads(self.ask("STATUS"))["groups"] if each["slots"]]
        self.rng.shuffle(groups)
        slot = key_slot(RULE.stream)
        return sorted(groups, key=lambda each: not any(low <= slot <= high for low, high in each["slots"]))

    # ---- changes of the layout, each of which returns the groups that take part ----

    def move_stream(self) -> list[dict[str, Any]]:
        source, target, *_ = self.groups()
        self.ask("MOVE-SLOTS", key_slot(RULE.stream), target["id"])
        return [source, target]

    def move_slots(self) -> list[dict[str, Any]]:
        source, target = self.rng.sample(self.groups(), 2)
        low, high = max(source["slots"], key=lambda bounds: bounds[1] - bounds[0])
        self.ask("MOVE-SLOTS", f"{low}-{(low + high) // 2}", target["id"])
        return [source, target]

    def split(self) -> list[dict[str, Any]]:
        parent = max(self.groups(), key=lambda each: sum(high - low for low, high in each["slots"]))
        self.ask("SPLIT-GROUP", parent["id"])
        return [parent]

    def merge(self) -> list[dict[str, Any]]:
        pair = self.rng.sample(self.groups(), 2)
        self.ask("MERGE-GROUPS", *(each["id"] for each in pair))
        return pair

    def disturb(self, change: Callable[[], list[dict[str, Any]]], victim: str) -> None:
        """Begin a change, kill nodes soon after, and wait until it has ended and the stream flows."""
        cluster, leader = self.cluster, self.rng.choice(change())["leader"]
        time.sleep(self.rng.uniform(0, KILL_WITHIN_S))
        if victim == "all nodes":
            cluster.kill_all()
        elif victim == "a leader":
            cluster.kill(cluster.nodes[(leader or 1) - 1])
            self.await_changes()
        cluster.start()
        self.wait(self.is_calm, f"{change.__name__} ends")
        self.await_changes()

    def is_calm(self) -> bool:
        status = json.loads(self.ask("STATUS"))
        return not (status["moves"] or any(group["moving"] for group in status["groups"]))

    def await_changes(self) -> None:
        wanted = self.history.counts["change"] + CHANGES_PER_STEP
        self.wait(lambda: self.history.counts["change"] >= wanted, "the reader gets more changes")

    def wait(self, holds: Callable[[], bool], what: str) -> None:
        def check() -> bool:
            for client in filter(Future.done, self.clients):
                client.result()
            return holds()

        wait_until(check, timeout_s=PATIENCE_S, what=what, poll_s=0.1)

    def execute(self, steps: int, pause_ms: int) -> None:
        nodes, history, ended = self.cluster.nodes, self.history, Event()
        self.wait(lambda: len({each["leader"] for each in self.groups()}) == NODES, "each node leads a group")
        run(change_clients.add_rule(history), nodes)
        history.needs_load = False
        changes = (self.split, self.move_stream, self.merge, self.move_slots)
        victims = ("a leader", "all nodes", "nobody")
        with ThreadPoolExecutor(2 * NODES + 1) as pool:
            try:
                self.clients.append(pool.submit(run, self.read(), nodes, ended))
                for node in nodes * 2:
                    writer = self.write(random.Random(self.rng.random()), pause_ms)
                    self.clients.append(pool.submit(run, writer, [node], ended))
                self.await_changes()
                for step in range(steps):
                    change, victim = changes[step % len(changes)], victims[step % len(victims)]
                    click.echo(f"  {change.__name__}, killing {victim}")
                    self.disturb(change, victim)
            finally:
                ended.set()
        for client in self.clients:
            client.result()
        run(change_clients.compare(history), nodes)


@click.command(help=__doc__, context_settings={"show_default": True})
@click.option("--engine", "engines", type=click.Choice(ENGINES), multiple=True, default=ENGINES)
@click.option("--steps", default=12, help="For each engine.  Twelve pair every change with every kill.")
@click.option("--pause-ms", default=20, help="Between the writes of a client.")
@click.option("--seed", type=int, default=lambda: random.randrange(1 << 32))
def main(engines: Sequence[str], steps: int, pause_ms: int, seed: int) -> None:
    for engine in engines:
        click.echo(f"{engine}, seed {seed}")
        with (
            tempfile.TemporaryDirectory() as folder,
            Cluster(
                Path(folder), size=NODES, command=command_with([engine], NODES), settings=SETTINGS
            ) as cluster,
        ):
            drill = Drill(cluster, random.Random(seed))
            drill.execute(steps, pause_ms)
        counts, writes = drill.history.counts, Counter(drill.outcomes)
        click.echo(
            f"  The copy equals all {counts['copied_key']} keys, after {counts['change']} changes and "
            f"{counts['change_sync']} SYNCs.  {writes[Outcome.OK]} writes were acknowledged, "
            f"{writes[Outcome.FAILED]} refused, and {writes[Outcome.UNKNOWN]} not answered."
        )


if __name__ == "__main__":
    main()
