"""`python -m tests.drills.lost_group`: a lost group harms only the work that spans groups at that moment.

Clients at each of six spread nodes send pipelines that mix commands, blocks and scripts.  Again and again,
two voters of a group are paused or killed.  Pipelines within one healthy group must not fail.  Nor may those
that span healthy groups, if they begin after the loss and on other keys.  Once the group is back, each
client's counter must agree with its replies.  Anything else ends the drill with exit code 1.
"""

from __future__ import annotations

import random
import tempfile
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import chain, count, islice
from pathlib import Path

import click
import redis

from redraft.accel.scan import key_slot
from redraft.topology.slots import slots_in
from tests.support.cluster.harness import Cluster, connect, redraft_command
from tests.support.cluster.operator import status
from tests.support.cluster.wait import wait_until

NODES = 6
LOAD_S, LOAD_IN_OUTAGE_S, REPLY_S = 1.0, 2.5, 60.0
INCREMENT = "EVAL table.foreach(%s,function(_,key)redis.call('incr',key)end)"
DECLARED, UNDECLARED = INCREMENT % "KEYS", INCREMENT % "ARGV"
ON_ONE_KEY = (
    "GET A", "SET A 1", "INCR A", f"{DECLARED} 1 A", f"{UNDECLARED} 0 A", "PUBLISH news 1",
    "MULTI; INCR A; EXPIRE A 600; EXEC", "MULTI; INCR A; PUBLISH news 1; EXEC",
)  # fmt: skip
ON_TWO_KEYS = (
    "MGET A B", "MSET A 1 B 2", "DEL A B", "MSETNX A 1 B 1", "COPY A B REPLACE",
    "MULTI; INCR A; DECR B; EXEC", f"{DECLARED} 2 A B", f"{UNDECLARED} 1 A B",
)  # fmt: skip


class Load:
    """Pipelines on some keys.  Each begins by raising its client's counter."""

    def __init__(self, rng, name, keys, forms):
        self._name, self._keys, self._forms = name, keys, forms
        self._seed = rng.random()
        self._clients = {}

    def start(self, pool, nodes, stop):
        self._clients = {node.number: pool.submit(self._run, node, stop) for node in nodes}

    def _draw(self, rng):
        names = dict(zip("AB", rng.sample(self._keys[NODES:], 2), strict=True))
        return [
            [names.get(word, word) for word in line.split()] for line in rng.choice(self._forms).split("; ")
        ]

    def _run(self, node, stop):
        """Send pipelines until told to stop.  Return the commands and the last reply of each operation."""
        results, rng = [], random.Random(self._seed + node.number)
        with connect(node.port, timeout_s=REPLY_S) as client:
            while not stop.is_set():
                operations = [
                    self._counting(node),
                    *(self._draw(rng) for _ in range(rng.choice((1, 3, 10, 40)))),
                ]
                pipeline = client.pipeline(transaction=False)
                pipeline.response_callbacks = {}
                for words in chain(*operations):
                    pipeline.execute_command(*words)
                try:
                    replies = iter(pipeline.execute(raise_on_error=False))
                except redis.ConnectionError:
                    assert not node.living, f"{node.process.name} has closed a connection"
                    break
                results += [(own, [next(replies) for _ in own][-1]) for own in operations]
        return results

    def _counting(self, node):
        return [["INCR", self._keys[node.number]]]

    def results(self, nodes):
        return [each for node in nodes for each in self._clients[node.number].result()]

    def failures(self, nodes):
        results = self.results(nodes)
        return [f"{self._name}: {own}: {reply}" for own, reply in results if isinstance(reply, Exception)]

    def wrong_counts(self, client, nodes):
        """Return the faults of counters that have moved by less or more than their replies allow."""
        faults = []
        for node in nodes:
            replies = [reply for own, reply in self.results([node]) if own == self._counting(node)]
            done = sum(isinstance(each, int) for each in replies)
            unknown = sum(str(each).startswith("TIMEOUT") for each in replies)
            if not done <= (found := int(client.get(self._keys[node.number]) or 0)) <= done + unknown:
                faults.append(f"{self._name}: {done} increments and {unknown} unknown ones gave {found}")
        return faults


def draw_loads(rng, lost_slots):
    """Return a load on all groups, one within a healthy group, and one on all healthy groups."""

    def is_healthy(key):
        return key_slot(key.encode()) not in lost_slots

    def keys(prefix="", may_use=bool):
        drawn = (f"key:{prefix}{rng.getrandbits(48):x}" for _ in count())
        return list(islice(filter(may_use, drawn), rng.choice((40, 120, 600))))

    forms = rng.sample(ON_ONE_KEY, 4) + rng.sample(ON_TWO_KEYS, rng.choice((0, 2, 4)))
    tag = next(filter(is_healthy, (f"{{{rng.random()}}}" for _ in count())))
    # A script with undeclared keys counts as spanning groups once any of its calls has done so.
    declared = [each for each in forms if not each.startswith(UNDECLARED)]
    return (
        Load(rng, "any groups", keys(), forms),
        Load(rng, "one healthy group", keys(tag), declared),
        Load(rng, "later", keys(may_use=is_healthy), forms),
    )


def lose_group(cluster, number, rng, counts):
    """Take a group's quorum away under load, bring it back, and return the faults that the clients met."""
    groups = [each for each in status(cluster, cluster.nodes[0])["groups"] if each["slots"]]
    victims = rng.sample(rng.choice(groups)["voters"], 2)
    lost = [each for each in groups if set(victims) <= set(each["voters"])]
    loads = spanning, within, later = draw_loads(
        rng, set().union(*(slots_in(each["slots"]) for each in lost))
    )
    failing = [cluster.nodes[each - 1] for each in victims]
    healthy = [node for node in cluster.nodes if node not in failing]
    fail, stop = rng.choice((cluster.pause, cluster.kill)), threading.Event()
    with ThreadPoolExecutor(len(loads) * NODES) as pool, ExitStack() as at_end:
        at_end.callback(stop.set)
        spanning.start(pool, cluster.nodes, stop)
        within.start(pool, healthy, stop)
        time.sleep(LOAD_S)
        for node in failing:
            fail(node)
        time.sleep(LOAD_IN_OUTAGE_S)
        later.start(pool, healthy, stop)
        time.sleep(LOAD_S)
        stop.set()
        errors, faults = spanning.failures(healthy), within.failures(healthy) + later.failures(healthy)
        for node in failing:
            if node.paused:
                cluster.resume(node)
            else:
                cluster.restart(node, wait=False)
    cluster.wait_ready()
    cluster.wait_until_leaders_stay()
    with connect(healthy[0].port, timeout_s=REPLY_S) as client:
        wait_until(client.dbsize, timeout_s=REPLY_S, what="no key is locked", expected=(redis.RedisError,))
        faults += [each for load in loads for each in load.wrong_counts(client, healthy)]
    counts.update(errors=len(errors), spared=len(within.results(healthy) + later.results(healthy)))
    click.echo(
        f"loss {number}: {fail.__name__} {victims}, {len(lost)} of {len(groups)} groups, {len(errors)} errors"
    )
    return faults


@click.command(help=__doc__, context_settings={"show_default": True})
@click.option("--losses", default=20)
@click.option("--change-rule", is_flag=True, help="Record all keys in a change stream.")
@click.option("--seed", type=int, default=lambda: random.randrange(1 << 32))
def main(losses, change_rule, seed):
    click.echo(f"seed {seed}")
    rng, counts, faults = random.Random(seed), Counter(), []
    with (
        tempfile.TemporaryDirectory() as folder,
        Cluster(Path(folder), size=NODES, command=redraft_command("--groups", str(NODES))) as cluster,
    ):
        if change_rule:
            with cluster.client(0) as client:
                client.execute_command("CHANGES", "ADD", "changes", "PREFIX", "key:", "MAXLEN", 1000)
        for number in range(1, losses + 1):
            faults += (own := lose_group(cluster, number, rng, counts))
            for each in own[:5]:
                click.echo(f"  {each}")
    click.echo(f"{counts['errors']} operations have failed.  {counts['spared']} others had to be spared.")
    click.echo(f"{len(faults)} faults")
    if faults or not counts["errors"]:  # Without errors, no group was lost.
        raise SystemExit(1)


if __name__ == "__main__":
    main()
