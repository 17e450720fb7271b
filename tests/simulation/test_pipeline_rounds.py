"""A pipeline takes a few rounds, whatever its length, its mix, its number of keys and the layout.

One client sends each pipeline of a grid.  `pytest -n0 -s tests/simulation/test_pipeline_rounds.py` prints the
rounds.
"""

from __future__ import annotations

import re
from itertools import count, pairwise, product

import pytest

from redraft.simulation.workloads.single_commands import tags_of_group
from tests.simulation.steady_load import Load, on_stage

SCRIPT = "EVAL return(redis.call('INCR',KEYS[1])) 1"
MIXES = {
    "blocks": "MULTI; INCR $; INCR $; EXEC",
    "blocks that read": "MULTI; INCR $; GET $; EXEC",
    "blocks and pops": "MULTI; SET $ 1; RPUSH list$ x; EXEC; LPOP list$",
    "blocks with messages": "MULTI; SET $ 1; PUBLISH news x; SET $ 1; EXEC",
    "MSET and MGET": "MSET $ 1 $ 2; MGET $ $",
    "moves": "RPUSH list$ x; LMOVE list$ list$ LEFT RIGHT",
    "scripts": f"{SCRIPT} $",
    "SET and script": f"SET $ 1; {SCRIPT} $",
    "SET and PUBLISH": "SET $ 1; PUBLISH news x",
}
"""`$` stands for the next key.  Consecutive keys are in different groups."""
LENGTHS, KEYS = (4, 16, 65, 200), (5, 500)
LAYOUTS = {
    "one group": Load((), (1,)),
    "three leaders": Load((), (1, 2, 3)),
    "five nodes": Load((), (1, 2, 3), size=5),
}
ROUNDS_MAX = 4
FACTORS = dict.fromkeys(("blocks", "blocks that read", "blocks and pops", "MSET and MGET"), 2.1)
"""A divided write takes two entries instead of one if its replies aren't predicted."""


def _has_votes(stage):
    nodes = [each.node for each in stage.cluster.processes]
    return any(replica.transactions.votes for node in nodes for replica in node.replicas.values())


def _rounds_on_grid(stage, load):
    events, tags, rounds = stage.cluster.events, [], {}
    for group, leader in enumerate(load.leaders, start=1):
        stage.transfer(leader, group)
        tags.append(tags_of_group(stage.cluster, group)[0].decode())
    stage.call(2, f"{SCRIPT} first{tags[0]}".encode().split())
    for mix, keys, length in product(MIXES, KEYS, LENGTHS):
        names = (f"{number % keys}{tags[number % keys % len(tags)]}" for number in count())
        text = re.sub(r"\$", lambda _, names=names: next(names), "; ".join([MIXES[mix]] * length))
        # The FORGET of an earlier transaction would otherwise take a round at a random moment.
        stage.until(lambda: not _has_votes(stage), "the end of the earlier transactions")
        stage.wait(20)
        began_us = events.now_us
        replies = stage.call(2, *(line.encode().split() for line in text.split("; ")))
        assert not [each for each in replies if each.startswith(b"-")]
        rounds[mix, keys, length] = (events.now_us - began_us) / load.round_us
    return rounds


@pytest.mark.slow
@pytest.mark.parametrize("layout", LAYOUTS)
def test_neighbors_differ_at_most_twofold(layout):
    rounds = on_stage(LAYOUTS[layout], _rounds_on_grid)
    rows = {(mix, keys): [rounds[mix, keys, each] for each in LENGTHS] for mix, keys in product(MIXES, KEYS)}
    columns = {
        (mix, length): [rounds[mix, each, length] for each in KEYS] for mix, length in product(MIXES, LENGTHS)
    }
    for (mix, keys), row in rows.items():
        print(f"{layout}, {mix}, {keys} keys:", *(f"{each:.1f}" for each in row))
    assert max(rounds.values()) <= ROUNDS_MAX
    for name, line in (*rows.items(), *columns.items()):
        assert all(max(pair) <= FACTORS.get(name[0], 2) * min(pair) for pair in pairwise(line)), (name, line)
