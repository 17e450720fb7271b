"""Slots move between groups while clients go on: no errors, nothing is lost, doubled or read stale."""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from tests.rules import checks, cluster_rules
from tests.support.campaign import runs
from tests.support.cluster.bank import Bank
from tests.support.cluster.engines import EACH_OR_HASH, command_with
from tests.support.cluster.harness import Cluster, redraft_command
from tests.support.cluster.operator import status
from tests.support.cluster.parameters import CLIENTS, KILLS, PAUSE_MAX_S, SEED, report
from tests.support.cluster.slot_moves import MOVES, SETTINGS, begin_move, until_no_moves
from tests.support.cluster.workload import Workload

GROUPS = 3


@checks(cluster_rules.WRITES_DURING_COPY_RESENT)
@EACH_OR_HASH
def test_clients_see_no_error_while_slots_move(directory: Path, engines: tuple[str, ...]) -> None:
    """Random moves, one after another or at once, and every client is served all the time."""
    print("seed", SEED)
    chance = random.Random(SEED)
    command = command_with(engines, GROUPS)
    with Cluster(directory, command=command, settings=SETTINGS) as cluster:
        with Workload(cluster, seed=SEED, clients_per_node=CLIENTS) as load:
            load.progress(50)
            begun = 0
            while begun < MOVES:
                node = chance.choice(cluster.nodes)
                begun += bool(begin_move(cluster, node, chance))
                if chance.random() < 0.7:
                    until_no_moves(cluster, node)
                load.progress(chance.randint(5, 50))
            until_no_moves(cluster, cluster.nodes[0])
            load.progress(50)
        report("moves", {"moves": begun, **load.summary()})
        assert [*load.judge(cluster.nodes), *load.judge_errors()] == []
        assert load.unexcused() == []
        assert max(load.longest_pauses().values()) <= PAUSE_MAX_S


@checks(cluster_rules.NEW_LEADER_RESUMES_MIGRATION)
@pytest.mark.slow
def test_moves_go_on_through_kills(directory: Path) -> None:
    """kill -9 of nodes while slots move: every move ends, nothing is lost, doubled or stale."""
    print("seed", SEED)
    chance = random.Random(SEED)
    with Cluster(directory, command=redraft_command("--groups", str(GROUPS)), settings=SETTINGS) as cluster:
        bank = Bank(cluster, seed=SEED)
        with Workload(cluster, seed=SEED, clients_per_node=CLIENTS) as load, bank:
            load.progress(50)
            for _ in range(KILLS):
                for _ in range(2):
                    begin_move(cluster, chance.choice(cluster.nodes), chance)
                load.progress(chance.randint(1, 30))
                victim = chance.choice(cluster.nodes)
                cluster.kill(victim)
                load.progress(chance.randint(5, 100), cluster.others(victim))
                cluster.restart(victim)
                for node in cluster.nodes:
                    until_no_moves(cluster, node)
        report("moves through kills", {"kills": KILLS, **bank.summary(), **load.summary()})
        assert [*load.judge(cluster.nodes), *load.judge_errors(), *bank.judge()] == []


@pytest.mark.campaign
def test_keyspace_is_seen_whole_while_slots_move(directory: Path) -> None:
    """SCAN, KEYS and DBSIZE at any node have each key once; values and deadlines come along."""
    chance = random.Random(SEED)
    names = {b"key:%d" % number for number in range(runs(600, 3000))}
    with Cluster(directory, command=redraft_command("--groups", str(GROUPS)), settings=SETTINGS) as cluster:
        with cluster.client(0) as client:
            pipe = client.pipeline(transaction=False)
            for name in sorted(names):
                kind = chance.randrange(4)
                if kind == 0:
                    pipe.set(name, name, px=10**8)
                elif kind == 1:
                    pipe.rpush(name, *range(chance.randrange(1, 200)))
                elif kind == 2:
                    pipe.hset(name, mapping={f"f{each}": each for each in range(chance.randrange(1, 200))})
                else:
                    pipe.zadd(name, {f"m{each}": each for each in range(chance.randrange(1, 200))})
            pipe.execute()
            dumps = {name: (client.dump(name), client.pttl(name) > 0) for name in sorted(names)}
        seen = 0
        for _ in range(MOVES):
            begin_move(cluster, chance.choice(cluster.nodes), chance)
            while True:
                node = chance.choice(cluster.nodes)
                with cluster.client(node) as client:
                    assert client.dbsize() == len(names)
                    found = client.keys("*")
                    assert len(found) == len(names)
                    assert set(found) == names
                    found = list(client.scan_iter(count=100))
                    assert len(found) == len(names)
                    assert set(found) == names
                    seen += 1
                if not status(cluster, node)["moves"]:
                    break
        report("keyspace while slots move", {"moves": MOVES, "times seen": seen})
        with cluster.client(1) as client:
            found_dumps = {name: (client.dump(name), client.pttl(name) > 0) for name in sorted(names)}
        assert found_dumps == dumps
