"""Group 3 is lost under random pipelines, and only the work that spans groups at that moment suffers.

All groups count as having different voters.  The tags "b", "c" and "a" are in the groups 1, 2 and 3.
"""

from __future__ import annotations

from math import inf
from random import Random

import pytest

from redraft.base.resp import split_replies
from redraft.commands.semantics import FLOOR, NEWEST
from redraft.replica.proposals import CLUSTERDOWN, TIMEOUT
from redraft.transactions.jobs.batch import JobContext
from tests.rules import checks, transaction_rules
from tests.support.campaign import seeds
from tests.support.server.harness import Site, request
from tests.support.server.locks import lock
from tests.support.server.lost_quorum import fail_group, locks

TIMEOUT_MS = 5000
STARVED_SEEDS = (1560637714, 1560638127)
"""In these, only a batch's place in a lock queue or a command's KEEPFREE could starve the other keys."""
INCREMENT = "EVAL table.foreach(%s,function(_,key)redis.call('incr',key)end)"
DECLARED, UNDECLARED = INCREMENT % "KEYS", INCREMENT % "ARGV"
SHORT_WRITES = ("SET $ 1", "MSET $ 1 $ 2", "DEL $ $", "MULTI; INCR $; INCR $; EXEC")
SCRIPTS = (f"{DECLARED} 1 $", f"{DECLARED} 2 $ $", f"{UNDECLARED} 1 $ $", f"{UNDECLARED} 0 $")
ONE_GROUP = (*SHORT_WRITES, *SCRIPTS[:2], "GET $")
OTHERS = (
    "GET $", "MGET $ $", "MSETNX $ 1 $ 1", "PUBLISH news 1", "MULTI; GET $; PUBLISH news 1; INCR $; EXEC",
    "EVAL_RO return(redis.call('mget',unpack(ARGV))) 0 $ $",
    "EVAL redis.call('keys','{a}')redis.call('incr',KEYS[1]) 1 $",
)  # fmt: skip


@checks(transaction_rules.SHARED_BATCH_SPARES_OTHERS)
@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(60, 1000))
def test_lost_group_spares_single_groups_and_later_work(seed, monkeypatch):
    monkeypatch.setattr(JobContext, "review", lambda _context: None)
    rng = Random(seed)
    forms = rng.choice((SHORT_WRITES, SCRIPTS, rng.sample(SHORT_WRITES + SCRIPTS + OTHERS, 4)))
    keys = [f"{{{rng.choice('abbcc')}}}{at}" for at in range(rng.choice((6, 30, 500)))]
    with Site(
        notify_keyspace_events=rng.choice(("", "", "KA")), ordered_pipelines=rng.random() < 0.8
    ) as site:
        site.node.semantics = rng.choice((NEWEST, NEWEST, NEWEST, FLOOR))
        if seed % 3 == 0:
            del site.node.replicas[1]
        if rng.random() < 0.3:
            site.front.coordinator.contended.add([key.encode() for key in keys])
        lengths = rng.choice(([1] * 12, [2, 3, 5], [20], [70, 1, 1]))
        pipelines = {
            site.client(): [_filled(rng, rng.choice(forms), keys) for _ in range(each)] for each in lengths
        }
        within = [f"{{b}}own{at}" for at in range(3)]
        pipelines |= {site.client(): [_filled(rng, rng.choice(ONE_GROUP), within)] * 3 for _ in range(3)}
        lost = fail_group(site, rng.choice((b"PREPARE", b"PREPARE", b"COMMIT", rng.randrange(6))))
        for client, operations in pipelines.items():
            client.sock.sendall(b"".join(request(*words) for each in operations for words in each))
        site.tick(site.node.overload.late_ms)
        site.node.led_by[3] = 0
        replies = _replies(site, pipelines, lost)
        assert not any(reply.startswith(b"-") for each, reply in replies if _keys_of(each) & set(within))
        locked = {key.decode() for group in (1, 2) for own in locks(site, group) for key in own}
        assert locked <= set(keys)
        later = {
            site.client(): [_filled(rng, rng.choice(forms), keys) for _ in range(each)] for each in lengths
        }
        for client, operations in later.items():
            client.sock.sendall(b"".join(request(*words) for each in operations for words in each))
        for operation, reply in _replies(site, later, lost):
            is_free = not (_needs_lost_group(operation) or locked & _keys_of(operation))
            assert not (is_free and reply.startswith(b"-")), operation
        assert locked >= {key.decode() for group in (1, 2) for own in locks(site, group) for key in own}


@pytest.mark.slow
@pytest.mark.parametrize("seed", [*seeds(40, 1000), *STARVED_SEEDS])
def test_lasting_lock_fails_only_the_operations_on_its_key(seed, monkeypatch):
    """All groups have leaders, as while a long script or a MIGRATE holds a key.

    An operation that waits for the key keeps its place in the queue for its other keys, so these count too.
    """
    if seed % 2:
        monkeypatch.setattr(JobContext, "review", lambda _context: None)
    rng = Random(seed)
    forms = rng.choice((SHORT_WRITES, SCRIPTS, rng.sample(SHORT_WRITES + SCRIPTS + OTHERS[:-1], 4)))
    tags = rng.choice(("a", "abc"))
    keys = ["a", *(f"{{{rng.choice(tags)}}}{at}" for at in range(rng.choice((3, 6, 30))))]
    with Site(ordered_pipelines=rng.random() < 0.8) as site:
        lock(site, 1, "SET a 1")
        if seed % 3 == 0:
            del site.node.replicas[3]
        if rng.random() < 0.3:
            site.front.coordinator.contended.add([key.encode() for key in keys])
        lengths = rng.choice(([1] * 12, [2, 3, 5], [20], [70, 1, 1]))
        pipelines = {
            site.client(): [_filled(rng, rng.choice(forms), keys) for _ in range(each)] for each in lengths
        }
        for client, operations in pipelines.items():
            client.sock.sendall(b"".join(request(*words) for each in operations for words in each))
        replies = _replies(site, pipelines, [])
        waiting = [each for each, _reply in replies if any("a" in words for words in each)]
        wanted = set() if seed in STARVED_SEEDS else set().union(*map(_keys_of, waiting))
        for operation, reply in replies:
            assert operation in waiting or wanted & _keys_of(operation) or not reply.startswith(b"-"), (
                operation
            )
        assert locks(site, 3) == [[b"a"]]


def test_pipeline_with_a_locked_key_runs_its_other_blocks_once():
    with Site() as site:
        lock(site, 1, "SET a 1")
        pairs = [("{b}1", "{c}1"), ("{a}2", "{c}2"), ("{b}3", "{a}3"), ("{b}4", "{c}4"), ("a", "{b}5")]
        client, operations = (
            site.client(),
            [[["MULTI"], ["INCR", a], ["INCR", b], ["EXEC"]] for a, b in pairs],
        )
        client.sock.sendall(b"".join(request(*words) for each in operations for words in each))
        replies = [reply for _operation, reply in _replies(site, {client: operations}, [])]
        assert replies[:-1] == [b"*2\r\n:1\r\n:1\r\n"] * 4
        assert client.ask("MGET", *pairs[0]) == b"*2\r\n" + b"$1\r\n1\r\n" * 2


def _filled(rng, form, keys):
    return [
        [rng.choice(keys) if word == "$" else word for word in line.split(" ")] for line in form.split("; ")
    ]


def _keys_of(operation):
    return {word for words in operation for word in words if word.startswith("{")}


def _needs_lost_group(operation):
    return any("{a}" in word for words in operation for word in words)


def _replies(site, pipelines, lost):
    """Let time pass until all operations have ended, and return each with its last reply."""
    found = []
    for client, operations in pipelines.items():
        while len(split_replies(client.read())) < sum(map(len, operations)):
            site.node.unix_ms += 200
            site.tick(200)
            assert site.node.clock_ms < 600_000
            for each in lost:
                if site.node.clock_ms > each.submitted_ms + TIMEOUT_MS:
                    each.submitted_ms = inf
                    each.fail(TIMEOUT if each.write else CLUSTERDOWN)
        found += [(each, [client.reply() for _ in each][-1]) for each in operations]
    return found
