"""`python -m tests.cluster.soak --minutes 10`: endless random moves of slots and kills, checked all the time.

Rounds of a minute: clients at every node (fresh keys, counters, registers, pipelines), a bank, and workers
that wait for jobs, while slots move at random between three groups, moves are cancelled, and nodes are killed
with -9 and started again, or cut off from the others.  Behind each round all that clients saw is judged:
nothing lost, doubled or read stale, the bank's sums whole, each job done once, no error on a living node; no
key is locked any more, and the replicas of each group hold the same.
"""

from __future__ import annotations

import json
import random
import shutil
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import click
import redis

from tests.support.cluster.bank import Bank
from tests.support.cluster.harness import Cluster, Command
from tests.support.cluster.jobs import Jobs
from tests.support.cluster.network import Network
from tests.support.cluster.operator import status
from tests.support.cluster.slot_moves import SETTINGS, begin_move, until_no_moves
from tests.support.cluster.workload import Workload

SHORT_LOGS = SETTINGS | {"REDRAFT_LOG_TAIL_BYTES": "64kb"}
"""So that nodes start from snapshots, and are sent some."""
ROUND_S = 60.0
REFUSED_SHARE = 0.01
"""Of the bank's transfers: they may be refused while other transactions want the same accounts."""


@click.command()
@click.option("--minutes", default=10.0, show_default=True)
@click.option("--seed", default=1, show_default=True)
@click.option("--nodes", default=3, show_default=True)
@click.option("--engines", default="hash,btree,rocksdb", show_default=True, help="Of the nodes, in turn.")
@click.option("--kill-every", default=8.0, show_default=True, help="Seconds between faults, on average.")
@click.option("--cut-off", default=0.3, show_default=True, help="Share of the faults that are partitions.")
@click.option("--clients", default=2, show_default=True, help="At each node, besides those of the bank.")
@click.option("--tellers", default=1, show_default=True, help="Of the bank, at each node.")
@click.option("--local-reads", is_flag=True, help="Let followers answer reads under a lease.")
def main(
    minutes: float,
    seed: int,
    nodes: int,
    engines: str,
    kill_every: float,
    cut_off: float,
    clients: int,
    tellers: int,
    local_reads: bool,
) -> None:
    """Move, kill and cut off for so long; exits with 1 when anything was wrong."""
    click.echo(f"seed {seed}")
    chance = random.Random(seed)
    end = time.monotonic() + 60 * minutes
    with _kept_after_failure() as parent:
        network = Network(nodes)
        command = _command_with(engines.split(","), network)
        settings = SHORT_LOGS | ({"REDRAFT_READ_MODE": "local"} if local_reads else {})
        with (
            network.running(),
            Cluster(Path(parent), size=nodes, command=command, settings=settings) as cluster,
        ):
            while time.monotonic() < end:
                faults = Faults(cluster, network, chance, kill_every, cut_off)
                figures, wrong = _round(cluster, chance, faults, clients, tellers)
                click.echo(json.dumps(figures))
                if wrong:
                    click.echo("\n".join(wrong))
                    raise SystemExit(1)


@contextmanager
def _kept_after_failure() -> Iterator[str]:
    """Yield a directory for the nodes' data and logs."""
    parent = tempfile.mkdtemp()
    click.echo(f"data and logs are in {parent}, and stay there after a failure")
    yield parent
    shutil.rmtree(parent)


def _command_with(engines: Sequence[str], network: Network) -> Command:
    """Return how nodes are started, each with an engine of its own, and its peers behind the network."""
    plain = network.command("--groups", "3")

    def command(number: int, ports: Sequence[int], directory: Path) -> list[str]:
        return [*plain(number, ports, directory), "--engine", engines[number % len(engines)]]

    return command


class Faults:
    """Kills nodes and cuts them off, one at a time."""

    def __init__(
        self, cluster: Cluster, network: Network, chance: random.Random, every_s: float, cut_off: float
    ) -> None:
        self._cluster = cluster
        self._network = network
        self._chance = chance
        self._every_s = every_s
        self._cut_off = cut_off
        self.kills = self.partitions = 0
        self._plan()

    def _plan(self) -> None:
        self._next = time.monotonic() + self._chance.uniform(0, 2 * self._every_s)

    def tick(self, load: Workload) -> None:
        """If it is time for one, take a node away, and bring it back when the others have gone on."""
        if time.monotonic() < self._next:
            return
        victim = self._chance.choice(self._cluster.nodes)
        others = self._cluster.others(victim)
        if self._chance.random() < self._cut_off:
            victim.outage_begins()
            self._network.cut(*self._network.isolating(victim.number))
            load.progress(self._chance.randint(1, 200), others)
            self._network.heal()
            self._cluster.wait_ready([victim])
            self.partitions += 1
        else:
            self._cluster.kill(victim)
            load.progress(self._chance.randint(1, 100), others)
            self._cluster.restart(victim)
            self.kills += 1
        self._plan()


def _round(
    cluster: Cluster, chance: random.Random, faults: Faults, clients: int, tellers: int
) -> tuple[dict[str, object], list[str]]:
    with cluster.client(0) as client:
        client.flushall()
    seed = chance.randrange(2**32)
    bank, jobs = Bank(cluster, seed=seed, tellers_per_node=tellers), Jobs(cluster, seed=seed)
    moves = cancelled = 0
    with Workload(cluster, seed=seed, clients_per_node=clients) as load, bank, jobs:
        end = time.monotonic() + ROUND_S
        while time.monotonic() < end:
            node = chance.choice(cluster.nodes)
            try:
                if chance.random() < 0.15:
                    cancelled += _cancel(cluster, chance)
                else:
                    moves += bool(begin_move(cluster, node, chance))
            except redis.RedisError:
                pass  # without a leader for the topology group nothing is begun
            load.progress(chance.randint(1, 40))
            faults.tick(load)
        for node in cluster.nodes:
            until_no_moves(cluster, node)
    wrong = [
        *load.judge(cluster.nodes),
        *load.judge_errors(),
        *bank.judge(),
        *bank.judge_errors(REFUSED_SHARE),
        *jobs.judge(),
        *_locked(cluster),
    ]
    compared = cluster.admin(chance.choice(cluster.nodes), "digest")
    if compared.returncode:
        wrong.append(f"replicas differ: {compared.stdout}{compared.stderr}")
    summary = {name: figure for name, figure in load.summary().items() if not isinstance(figure, dict)}
    return {
        "moves": moves,
        "cancelled": cancelled,
        "kills": faults.kills,
        "partitions": faults.partitions,
        **bank.summary(),
        **jobs.summary(),
        **summary,
    }, wrong


def _locked(cluster: Cluster) -> list[str]:
    """Return an error for each node where a transaction over all slots does not get them."""
    wrong = []
    for node in cluster.nodes:
        with cluster.client(node) as client:
            pipe = client.pipeline(transaction=True).dbsize().dbsize()
            try:
                first, second = pipe.execute()
            except redis.RedisError as error:
                wrong.append(f"slots are not served at node {node.number}: {error}")
            else:
                wrong += [] if first == second else [f"{first} keys, then {second}, in one transaction"]
    return wrong


def _cancel(cluster: Cluster, chance: random.Random) -> bool:
    moves = status(cluster, chance.choice(cluster.nodes))["moves"]
    if not moves:
        return False
    with cluster.client(chance.choice(cluster.nodes)) as client:
        try:
            client.execute_command("REDRAFT", "CANCEL-MOVE", chance.choice(moves)["id"])
        except redis.ResponseError:
            return False
    return True


if __name__ == "__main__":
    main()
