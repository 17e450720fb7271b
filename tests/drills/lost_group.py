"""`python -m tests.drills.lost_group`: a lost group harms only the keys that operations link to it.

Clients at each of six spread nodes send pipelines that mix commands, blocks and scripts on untagged keys.
Again and again, two voters of a group are paused or killed.  An operation may then fail only if it has a key
of a lost group, or one that operations link to such a key by using both.  Once the clients have stopped, all
other keys must be writable.  Anything else ends the drill with exit code 1.
"""

from __future__ import annotations

import random
import tempfile
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import click
import redis

from redraft.accel.scan import key_slot
from tests.support.cluster.harness import Cluster, connect, redraft_command
from tests.support.cluster.operator import status
from tests.support.server.lost_quorum import tied_keys

NODES, CLIENTS_PER_NODE = 6, 3
LOAD_S, LOAD_IN_OUTAGE_S, REPLY_S = 1.0, 1.5, 60.0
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
    """The operations of one loss.  Half of the keys are used alone, and the others also in fixed pairs."""

    def __init__(self, rng):
        self.keys = [f"key:{rng.getrandbits(48):x}" for _ in range(rng.choice((40, 120, 600)))]
        paired = self.keys[::2]
        self.pairs = [rng.sample(paired, 2) for _ in range(len(paired) * 2 // 3)]
        self._forms = rng.sample(ON_ONE_KEY, 4) + rng.sample(ON_TWO_KEYS, rng.choice((0, 2, 4)))
        self.stop = threading.Event()

    def _draw(self, rng):
        form = rng.choice(self._forms)
        keys = rng.choice(self.pairs) if form in ON_TWO_KEYS else [rng.choice(self.keys)]
        names = dict(zip("AB", keys, strict=False))
        return keys, [[names.get(word, word) for word in line.split()] for line in form.split("; ")]

    def run(self, node, rng):
        """Send pipelines until told to stop.  Return the keys, commands and last reply of each operation."""
        results = []
        with connect(node.port, timeout_s=REPLY_S) as client:
            while not self.stop.is_set():
                operations = [self._draw(rng) for _ in range(rng.choice((1, 2, 4, 10, 40)))]
                pipeline = client.pipeline(transaction=False)
                pipeline.response_callbacks = {}
                for _keys, commands in operations:
                    for words in commands:
                        pipeline.execute_command(*words)
                try:
                    replies = iter(pipeline.execute(raise_on_error=False))
                except redis.ConnectionError:
                    assert not node.living, f"{node.process.name} has closed a connection"
                    break
                results += [(keys, own, [next(replies) for _ in own][-1]) for keys, own in operations]
        return results

    def tied_keys(self, lost_slots):
        """Return the keys that are in a lost group, or are linked to one that is."""
        lost = {key for key in self.keys if key_slot(key.encode()) in lost_slots}
        pairs = self.pairs if set(self._forms) & set(ON_TWO_KEYS) else ()
        return tied_keys(pairs, lost)


def lose_group(cluster, number, rng, counts):
    """Take a group's quorum away under load, bring it back, and return the faults that the clients met."""
    report, load = status(cluster, cluster.nodes[0]), Load(rng)
    groups = [each for each in report["groups"] if each["slots"]]
    victims = rng.sample(rng.choice(groups)["voters"], 2)
    lost = [each for each in groups if set(victims) <= set(each["voters"])]
    tied = load.tied_keys(
        {slot for each in lost for low, high in each["slots"] for slot in range(low, high + 1)}
    )
    failing = [cluster.nodes[each - 1] for each in victims]
    fail = rng.choice((cluster.pause, cluster.kill))
    nodes = cluster.nodes * CLIENTS_PER_NODE
    with ThreadPoolExecutor(len(nodes)) as pool:
        clients = [(node, pool.submit(load.run, node, random.Random(rng.random()))) for node in nodes]
        time.sleep(LOAD_S)
        for node in failing:
            fail(node)
        time.sleep(LOAD_IN_OUTAGE_S)
        load.stop.set()
        results = [each for node, client in clients if node not in failing for each in client.result()]
        free = [key for key in load.keys if key not in tied]
        with connect(next(node.port for node in nodes if node not in failing), timeout_s=REPLY_S) as client:
            pipeline = client.pipeline(transaction=False)
            for key in free:
                pipeline.incr(key)
            replies = pipeline.execute(raise_on_error=False)
        results += [
            ([key], f"afterwards, INCR {key}", reply) for key, reply in zip(free, replies, strict=True)
        ]
        for node in failing:
            if node.paused:
                cluster.resume(node)
            else:
                cluster.restart(node, wait=False)
    cluster.wait_ready()
    cluster.wait_until_leaders_stay()
    independent = [(own, reply) for keys, own, reply in results if tied.isdisjoint(keys)]
    errors = sum(isinstance(reply, Exception) for _keys, _own, reply in results)
    counts.update(operations=len(results), independent=len(independent), errors=errors)
    faults = [f"{own}: {reply}" for own, reply in independent if isinstance(reply, Exception)]
    click.echo(
        f"loss {number}: {fail.__name__} {victims}, {len(lost)} of {len(groups)} groups, {errors} errors"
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
    click.echo(
        f"{counts['errors']} of {counts['operations']} operations failed.  {counts['independent']} did not "
        f"depend on a lost group, and {len(faults)} of those failed."
    )
    if faults or not counts["errors"]:  # Without errors, no group was lost.
        raise SystemExit(1)


if __name__ == "__main__":
    main()
