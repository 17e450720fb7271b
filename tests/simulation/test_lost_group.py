"""Group 3 loses its quorum while the clients of three nodes share keys, so that their jobs are delegated."""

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
from tests.support.server.lost_quorum import tied_keys

INCREMENT = "EVAL table.foreach(%s,function(_,key)redis.call('incr',key)end)"
MIXES = {
    "blocks": ["MULTI; INCR hot; INCR $; EXEC", "MULTI; INCR warm; INCR &; EXEC"],
    "scripts": [INCREMENT % "KEYS" + " 2 hot $", INCREMENT % "KEYS" + " 2 warm &"],
    "undeclared keys": [INCREMENT % "ARGV" + " 1 hot hot $", INCREMENT % "ARGV" + " 0 $"],
    "pipelines": ["GET hot", INCREMENT % "KEYS" + " 1 $", "SET $ 1", "MSET $ 1 $ 1", "INCR $"],
}
"""The operations of a pipeline.  `$` stands for a new key in a random group, and `&` for one in group 2."""
CLIENTS = 9


def _lose_group(operations, stage, _load):
    rng, tags = stage.rng_of("keys"), [tags_of_group(stage.cluster, group)[0].decode() for group in (1, 2, 3)]
    used, failed, ended, is_stopped = [], [], [], []

    def send(session, sent=(), replies=()):
        failed.extend(own for own, at in sent if replies[at].startswith(b"-"))
        lines, sent = [], []
        for each in () if is_stopped else operations:
            text = re.sub(r"\$", lambda _: f"{rng.getrandbits(32)}{rng.choice(tags)}", each)
            text = text.replace("&", f"{rng.getrandbits(32)}{tags[1]}")
            lines += re.sub("hot|warm", lambda name: name[0] + tags[0], text).encode().split(b"; ")
            sent.append(
                (set(re.findall(rb"\w+\{.+?\}", b" ".join(lines[-1 - text.count(";") :]))), len(lines) - 1)
            )
            used.append(sent[-1][0])
        if lines:
            session.send([line.split() for line in lines], partial(send, session, sent))
        else:
            ended.append(session)

    for number in range(CLIENTS):
        send(stage.process(number % 3 + 1).server.session())
    stage.wait(150 + rng.randrange(30))
    stage.await_sent(Match(AppendEntries, group=3, word=b"PREPARE"))
    for number in (4, 5):
        stage.pause(number)
    stage.wait(300)
    is_stopped.append(True)
    assert stage.wait(30_000, lambda: len(ended) == CLIENTS)
    stage.wait(1000)
    lost = {key for keys in used for key in keys if key.endswith(tags[2].encode())}
    tied = tied_keys(used, lost)
    votes = [vote for group in (1, 2) for vote in stage.replica(3, group).transactions.votes.values()]
    return {key for vote in votes for key in vote.keys or ()} - tied, [
        own for own in failed if not own & tied
    ]


@checks(transaction_rules.OUTCOME_NEEDS_ONE_SET_OF_QUORUMS)
@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(1, 10))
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
