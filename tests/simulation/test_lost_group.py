"""Group 3 loses its quorum while the clients of three nodes share keys, so that their work is delegated.

Work that spans groups at that moment may fail and keep its keys locked.  All other work must go on.
"""

from __future__ import annotations

import re
from functools import partial

import pytest

from redraft.base.limits import MIB
from redraft.node.node_api import NodeApi
from redraft.raft.messages import AppendEntries
from redraft.simulation.scenarios.stage import Match
from redraft.simulation.workloads.single_commands import tags_of_group
from redraft.transactions.commit.steps import Steps
from tests.rules import checks, transaction_rules
from tests.simulation.steady_load import SETTINGS, Load, on_stage
from tests.support.campaign import seeds

INCREMENT = "EVAL table.foreach(%s,function(_,key)redis.call('incr',key)end)"
MIXES = {
    "blocks": ["MULTI; INCR hot; INCR $; EXEC", "MULTI; INCR warm; INCR &; EXEC"],
    "scripts": [INCREMENT % "KEYS" + " 2 hot $", INCREMENT % "KEYS" + " 2 warm &"],
    "undeclared keys": [INCREMENT % "ARGV" + " 1 hot hot $", INCREMENT % "ARGV" + " 0 $"],
    "pipelines": ["GET hot", INCREMENT % "KEYS" + " 1 $", "SET $ 1", "MSET $ 1 $ 1", "INCR $"],
}
"""The operations of a pipeline.  `$` stands for a new key in a random group, and `&` for one in group 2."""
IN_ONE_GROUP = [
    ["INCR own", "GET own", "MULTI; INCR own; INCR %; EXEC"],
    [INCREMENT % "KEYS" + " 2 own %"],
    ["WATCH %", "MULTI; INCR own; EXEC", INCREMENT % "KEYS" + " 1 %"],
]
"""Pipelines whose keys are all in group 1, where `%` stands for a new one."""
LATER = [["INCR %", "GET &", "LPOP &"], [INCREMENT % "KEYS" + " 2 % &"]]
"""Pipelines that span the healthy groups, and begin once the loss has been noticed."""
CLIENTS, NOTICED_MS = 9, 700


def _lose_group(operations, stage, _load):
    rng, tags = stage.rng_of("keys"), [tags_of_group(stage.cluster, group)[0].decode() for group in (1, 2, 3)]
    spared, failed, running, is_stopped = set(), [], set(), []
    tags_of = {"$": tags, "%": tags[:1], "&": tags[1:2]}

    def send(session, own, replies=()):
        if own is not operations:
            failed.extend(each for each in replies if each.startswith(b"-"))
        if is_stopped:
            running.remove(session)
            return
        text = re.sub(
            "[$%&]", lambda found: f"{rng.getrandbits(32)}{rng.choice(tags_of[found[0]])}", "; ".join(own)
        )
        text = re.sub("hot|warm|own", lambda name: name[0] + tags[0], text).encode()
        spared.update(() if own is operations else re.findall(rb"\w+\{.+?\}", text))
        running.add(session)
        session.send([line.split() for line in text.split(b"; ")], partial(send, session, own))

    def start(pipelines):
        for number, own in enumerate(pipelines):
            send(stage.process(number % 3 + 1).server.session(), own)

    start([operations] * CLIENTS + IN_ONE_GROUP + IN_ONE_GROUP[::-1])
    stage.wait(100 + rng.randrange(30))
    stage.await_sent(Match(AppendEntries, group=3, word=b"PREPARE"))
    for number in (4, 5):
        stage.pause(number)
    stage.wait(NOTICED_MS)
    start(LATER * 3)
    stage.wait(100)
    is_stopped.append(True)
    assert stage.wait(30_000, lambda: not running)
    stage.wait(1000)
    votes = [vote for group in (1, 2) for vote in stage.replica(3, group).transactions.votes.values()]
    return {key for vote in votes for key in vote.keys or ()} & spared, failed


@checks(transaction_rules.SHARED_BATCH_SPARES_OTHERS)
@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(1, 4))
@pytest.mark.parametrize("mix", MIXES)
def test_no_other_key_stays_locked_and_no_other_operation_fails(mix, seed, monkeypatch):
    """A write may wait for a late batch and then for its latches, longer than the simulator's default."""
    monkeypatch.setitem(SETTINGS, "leader_wait_ms", 1500)
    assert on_stage(Load((), (1, 2, 3), size=5), partial(_lose_group, MIXES[mix]), seed) == (set(), [])


def _exceed_budget(stage, _load):
    (key, other), replies = (b"key" + tags_of_group(stage.cluster, group)[0] for group in (1, 2)), []
    scripts = (b"return redis.call('setrange', KEYS[1], 5e8, 'x')", b"return redis.call('incr', KEYS[1])")
    stage.process(1).server.call(
        [[b"MGET", key, other], *([b"EVAL", each, b"1", key] for each in scripts)], replies.extend
    )
    stage.wait(300, lambda: replies)
    return replies


def test_script_that_exceeds_its_budget_is_not_repeated_while_a_group_is_lost(monkeypatch):
    monkeypatch.setattr(NodeApi, "write_memory", 16 * MIB)
    monkeypatch.setattr(Steps, "has_lost_group", True)
    _values, refusal, count = on_stage(Load((), (1, 2, 3), size=5), _exceed_budget, 1)
    assert refusal.startswith(b"-OOM This request exceeds the request budget")
    assert count == b":1\r\n"
