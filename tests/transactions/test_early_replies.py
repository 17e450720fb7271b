"""Transactions are answered after their votes, and COMMIT shares an entry unless others need the keys."""

from __future__ import annotations

import pytest

from redraft.base.limits import TICK_MS
from redraft.node.node_api import NodeApi
from redraft.node.requests import latches
from redraft.node.requests.group_gateway import GroupGateway
from redraft.replica.state.prediction import PREDICTED_BYTES_MAX
from redraft.transactions.commit import lock_waits, protocol, steps
from tests.rules import checks, transaction_rules
from tests.support.server.pipelines import entries, last_reply, post
from tests.support.server.served_cluster import ServedCluster

COUNT = "MULTI|INCR a|INCR b|EXEC"
NEVER_MS = 1e9


@pytest.fixture
def site(monkeypatch):
    """No timer ends a delay here, because a round of this cluster may take a tick."""
    monkeypatch.setattr(latches, "COMMIT_DELAY_MS_MAX", NEVER_MS)
    monkeypatch.setattr(latches, "LATCHED_MS_MAX", NEVER_MS)
    monkeypatch.setattr(steps, "FORGET_MS", NEVER_MS)
    monkeypatch.setattr(lock_waits, "BREAK_MS", 0)
    with ServedCluster() as started:
        yield started


def execute(client, text=COUNT):
    post(client, text)
    return last_reply(client, text)


def is_delayed(site, node=1):
    return bool(site.cluster.nodes[node].api.latches.next_write.waiters)


@pytest.mark.parametrize("node", [1, 2])
def test_transactions_in_a_row_take_one_entry_in_each_group(site, node):
    client, before = site.client(node), entries(site)
    assert [execute(client) for _ in range(3)] == [[1, 1], [2, 2], [3, 3]]
    site.run(2 * TICK_MS)
    assert entries(site) - before == 6


def test_commit_leaves_by_itself(site, monkeypatch):
    monkeypatch.setattr(latches, "COMMIT_DELAY_MS_MAX", 2)
    execute(site.client())
    site.run(3 * TICK_MS)
    assert site.fronts[1].coordinator.idle


@pytest.mark.slow
@checks(transaction_rules.COMMIT_DELAYED_ONLY_IF_UNCONTENDED)
@pytest.mark.parametrize(
    ("node", "text", "reply"),
    [
        (1, "GET a", "1"),
        (1, "MGET a b", ["1", "1"]),
        (1, "DBSIZE", 2),
        (1, "EVAL return(redis.call('incr',KEYS[1])) 1 b", 2),
        (1, "EVAL return(redis.call('incr','b')) 0", 2),
        (2, "GET a", "1"),
        (2, "INCR b", 2),
        (2, COUNT, [2, 2]),
    ],
)
def test_commit_leaves_when_a_command_needs_the_keys(site, monkeypatch, node, text, reply):
    """A script of the same node needs no locks for that."""
    writer, other = site.client(), site.client(node)
    if text.startswith("EVAL"):
        other.call("SCRIPT", "LOAD", text.split()[1])
    if text != "DBSIZE":  # It locks the keys if several groups change while it counts.
        monkeypatch.delattr(protocol.Commit, "lock")
    execute(writer)
    assert is_delayed(site)
    assert execute(other, text) == reply


def test_commit_is_not_delayed_for_a_while_after_another_node_has_met_a_lock(site):
    writer, reader = site.client(), site.client(2)
    execute(writer)
    reader.call("GET", "b")
    execute(writer)
    assert not is_delayed(site)
    site.run(lock_waits.CONTENDED_MS)
    execute(writer)
    assert is_delayed(site)


def test_delays_pause_if_reads_keep_ending_them(site):
    client, delayed = site.client(), []
    for _ in range(12):
        execute(client)
        delayed.append(is_delayed(site))
        client.call("GET", "a")
    assert delayed[0]
    assert not all(delayed)


@checks(transaction_rules.COMMIT_DELAYED_ONLY_IF_UNCONTENDED)
@pytest.mark.parametrize(
    ("waits", "adds"), [("BLPOP a 0", "RPUSH a x"), ("XREAD BLOCK 0 STREAMS a 0", "XADD a * f x")]
)
def test_commit_does_not_keep_a_blocked_client_waiting(site, waits, adds):
    worker, producer = site.client(2), site.client()
    post(worker, waits)
    site.run(200)
    execute(producer, f"MULTI|{adds}|INCR b|EXEC")
    site.run(5 * TICK_MS)
    assert b"x" in worker.read()


@checks(transaction_rules.COMMIT_DELAYED_ONLY_IF_UNCONTENDED)
def test_keys_expire_in_a_slot_that_one_transaction_after_another_locks(site, monkeypatch):
    """No tick finds the slot unlocked, so the leader has to use the gap between two transactions."""
    monkeypatch.setattr(lock_waits, "BREAK_MS", lock_waits.BREAK_EVERY_MS)
    client = site.client()
    client.call("SET", "{b}brief", 1, "PX", 200)
    gateway, expire_keys = site.cluster.nodes[site.cluster.leader(1)].gateways[1], GroupGateway.expire_keys
    monkeypatch.setattr(GroupGateway, "expire_keys", lambda _gateway: None)
    monkeypatch.setattr(NodeApi, "expire_keys", lambda _node, _group: expire_keys(gateway))
    site.run(300)
    assert client.info("expired_keys") == "0"
    execute(client)
    site.run(3 * TICK_MS)
    assert client.info("expired_keys") == "1"


@checks(transaction_rules.PREDICTION_MATCHES_COMMIT)
def test_long_replies_come_from_commit(site):
    client, value = site.client(), "x" * (PREDICTED_BYTES_MAX + 1)
    client.call("SET", "a", value)
    assert execute(client, "MULTI|GET a|DEL a|INCR b|EXEC") == [value, 1, 1]
    assert not is_delayed(site)
