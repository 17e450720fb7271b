"""Writes over several groups take a few rounds, however few keys the clients of all nodes share.

`pytest -n0 -s --slow tests/simulation/test_conflict_rounds.py` prints the rounds.
"""

from __future__ import annotations

import re
from itertools import pairwise
from random import Random

import pytest

from redraft.accel.scan import key_slot
from redraft.base.apply_format import KEPT_FREE_MS
from redraft.base.limits import TICK_MS
from redraft.simulation.workloads.single_commands import tags_of_group
from redraft.transactions.commit.lock_waits import LOCK_WAIT_MS_MAX
from tests.simulation.steady_load import Load, measure, on_stage

MIXES = {
    "blocks": "MULTI; INCR $; INCR $; EXEC",
    "scripts and plain writes": "EVAL redis.call('INCR',KEYS[1])redis.call('INCR',KEYS[2]) 2 $ $ | INCR $",
    "MSET and MGET": "MSET $ 1 $ 1 | MGET $ $",
}
"""`$` stands for a random key.  Two of them may be in one group."""
KEYS = (4, 24, 100, 500)
LAYOUTS = {"three leaders": Load((), (1, 2, 3)), "five nodes": Load((), (1, 2, 3), size=5)}
CLIENTS = 10
ROUNDS_MAX = 8
"""Beside plain writes, a batch needs three entries.  Each takes two rounds if the disks are busy."""
WARM_UP_ROUNDS = 80
"""Until the sequencer has taken over, a plain write may wait for 100 ms, and then bar locks for 50 more."""
FACTORS = {"MSET and MGET": 3}
"""A read of free keys needs no entry, but one of contended keys shares the batch of the writes."""
ADD_JOB = "redis.call('SET',ARGV[redis.call('INCR',KEYS[1])%3+1]..redis.call('GET',KEYS[1]),1)"
"""This is how job queues add a job.  Each job's key is in another group than the last one's."""
FREE_KEYS = "MULTI; INCR a{own}{1}; INCR b{own}{2}; EXEC"
SHARED_KEY = "MULTI; INCR c{own}{1}; INCR d{own}{2}; INCR id{3}; EXEC"
AT_ALL_NODES = LAYOUTS["five nodes"]._replace(
    nodes=(1, 2, 3, 4, 5), warm_up_rounds=2 * WARM_UP_ROUNDS, measured_rounds=40
)
WITHOUT_SEQUENCER = AT_ALL_NODES._replace(
    settings=(("notify_keyspace_events", "Ex"), ("leader_wait_ms", 5000))
)


def _load(layout, mix, keys):
    rng, groups = Random(1), len(layout.leaders)

    def operations(node):
        names = (f"k{number}{{{number % groups + 1}}}" for number in rng.sample(range(keys), 4))
        return [f"@{node} {each}" for each in re.sub(r"\$", lambda _: next(names), mix).split(" | ")]

    nodes = [client % layout.size + 1 for client in range(CLIENTS)]
    clients = tuple(" | ".join(each for _ in range(50) for each in operations(node)) for node in nodes)
    return layout._replace(clients=clients, nodes=(1,), warm_up_rounds=WARM_UP_ROUNDS, measured_rounds=40)


@pytest.mark.campaign
@pytest.mark.parametrize("mix", MIXES)
@pytest.mark.parametrize("layout", LAYOUTS)
def test_neighbors_differ_at_most_twofold_and_no_client_starves(layout, mix):
    costs = [measure(_load(LAYOUTS[layout], MIXES[mix], keys), seed=2) for keys in KEYS]
    rounds = [each.rounds for each in costs]
    print(f"{layout}, {mix}:", *(f"{each:.1f}" for each in rounds))
    assert max(rounds) <= ROUNDS_MAX
    assert all(max(pair) <= FACTORS.get(mix, 2) * min(pair) for pair in pairwise(rounds))
    assert max(each.slowest_rounds for each in costs) <= 2 * ROUNDS_MAX


@pytest.mark.slow
@pytest.mark.parametrize(("declared", "rounds_max"), [("2 id{1} queue{2}", ROUNDS_MAX), ("1 id{1}", 12)])
def test_scripts_that_name_their_keys_after_a_shared_counter_share_their_commits(declared, rounds_max):
    call = f"EVAL {ADD_JOB} {declared} job{{1}} job{{2}} job{{3}}"
    load = LAYOUTS["five nodes"]._replace(clients=(call,) * 8, nodes=(1, 2, 3))
    assert measure(load._replace(warm_up_rounds=WARM_UP_ROUNDS, measured_rounds=40)).rounds <= rounds_max


@pytest.mark.slow
@pytest.mark.parametrize("beside", [FREE_KEYS, SHARED_KEY])
def test_one_such_script_at_each_node_takes_turns_with_the_rounds(beside):
    call = f"EVAL {ADD_JOB} 1 id{{3}} job{{1}} job{{2}} job{{3}}"
    assert measure(AT_ALL_NODES._replace(clients=(call, beside))).slowest_rounds <= 12


@pytest.mark.slow
def test_without_a_sequencer_only_the_writes_to_a_shared_key_queue():
    clients = f"@4 {FREE_KEYS}", *(f"@{node} {SHARED_KEY}" for node in (2, 3, 4, 5))
    costs = measure(WITHOUT_SEQUENCER._replace(clients=clients, nodes=(1,)))
    assert costs.fastest_rounds <= 5 < costs.slowest_rounds


@pytest.mark.slow
def test_no_script_starves_in_a_long_queue_while_it_holds_locks_in_lower_groups():
    call = "EVAL redis.call('INCR',KEYS[1])redis.call('INCR',KEYS[2]) 2 a{own}{1} id{3}"
    load = WITHOUT_SEQUENCER._replace(clients=(call,), sync_us=40_000, measured_rounds=150)
    costs = measure(load._replace(warm_up_rounds=40))
    assert costs.fastest_rounds * load.round_us / 1000 > LOCK_WAIT_MS_MAX
    assert costs.slowest_rounds <= 1.2 * costs.fastest_rounds


@pytest.mark.parametrize("node", [1, 2])
def test_transaction_goes_on_soon_after_an_idle_group_has_stopped_barring_locks(node):
    def waited_ms(stage, _load):
        events, replies = stage.cluster.events, []
        keys = [b"k" + tags_of_group(stage.cluster, group)[0] for group in (1, 2)]
        stage.transfer(1, 1)
        stage.wait(100)
        server = stage.process(node).server
        server.front.coordinator.lock_waits.keep_free(1, [key_slot(keys[0])])
        stage.until(lambda: stage.replica(1, 1).transactions.claims, "locks are barred")
        began_us = events.now_us
        server.session().send([[b"MULTI"], *([b"INCR", key] for key in keys), [b"EXEC"]], replies.extend)
        stage.until(lambda: replies, "the transaction has ended")
        assert replies[-1] == b"*2\r\n:1\r\n:1\r\n"
        return (events.now_us - began_us) / 1000

    assert KEPT_FREE_MS / 2 < on_stage(Load((), (1, 2)), waited_ms) < KEPT_FREE_MS + 3 * TICK_MS
