"""The commands of one node take turns on a key, and share their rounds."""

from __future__ import annotations

import pytest

from redraft.accel.scan import key_slot
from redraft.base.limits import TICK_MS
from redraft.commands.reply import REFUSED
from redraft.node.requests.latches import LATCHED_MS_MAX
from redraft.node.runtime.scheduler import sleep
from redraft.replica import request as requests
from redraft.storage.keyspace.group_votes import Branch
from redraft.transactions.commit.lock_waits import LockWaits
from redraft.transactions.commit.protocol import Commit
from redraft.transactions.requests.transaction import Retries
from tests.rules import checks, transaction_rules
from tests.support.server.harness import request
from tests.support.server.pipelines import entries, last_reply, post
from tests.support.server.served_cluster import ServedCluster


@pytest.fixture(scope="module")
def site():
    with ServedCluster() as started:
        yield started


@pytest.fixture
def refusals(monkeypatch):
    """The replies by which a group has not executed something."""
    found, deliver = [], requests.deliver

    def deliver_and_note(answered, replies, refuse):
        found.extend(reply for reply in replies if reply in {REFUSED, b"+CHANGED\r\n"})
        return deliver(answered, replies, refuse)

    monkeypatch.setattr(requests, "deliver", deliver_and_note)
    return found


@pytest.mark.parametrize("node", [1, 2])
def test_commands_of_one_node_do_not_meet_its_locks(site, refusals, node, monkeypatch):
    """Whether they write one key, or divide or combine several."""
    monkeypatch.setattr("redraft.node.requests.latches.LATCHED_MS_MAX", 1000)  # A round may take a tick.
    monkeypatch.setattr(LockWaits, "has_other_coordinators", False)  # The sequencer would hold the locks.
    texts = [
        "RPUSH a x",
        "LMOVE a b LEFT LEFT",
        "MULTI|RPUSH a y|RPUSH b z|EXEC",
        "LREM b 1 v",
        "RPUSH b w",
    ]
    clients = [site.client(node) for _ in texts]
    clients[0].call("DEL", "a", "b")
    clients[0].call("RPUSH", "a", "first")
    for turn in range(len(texts)):
        for client, text in zip(clients, texts[turn:] + texts[:turn], strict=True):
            post(client, text)
            site.reactors[node].cycle()
        for client, text in zip(clients, texts[turn:] + texts[:turn], strict=True):
            last_reply(client, text)
    assert (clients[0].call("LLEN", "a"), clients[0].call("LLEN", "b")) == (6, 15)
    assert not refusals


def test_read_waits_for_commit_and_write_goes_with_it(site, refusals):
    mover, reader, writer = site.client(), site.client(), site.client()
    mover.call("MSET", "a", 1, "b", 1)
    site.run(200)
    before = entries(site)
    post(mover, "MULTI|INCR a|INCR b|EXEC")
    for _ in range(5):
        site.reactors[1].wake()
        site.reactors[1].cycle()
        site.cluster.nodes[1].flush()
    assert site.fronts[1].coordinator.steps.active
    reader.post("GET", "a")
    writer.post("INCR", "b")
    site.reactors[1].cycle()
    assert (last_reply(mover, "MULTI|INCR a|INCR b|EXEC"), reader.next(), writer.next()) == ([2, 2], "2", 3)
    assert not refusals
    site.run(200)
    assert entries(site) - before == 6  # Each group has PREPARE, COMMIT and FORGET.


def test_watched_key_that_has_changed_costs_no_entry(site):
    watcher, writer = site.client(), site.client()
    writer.call("MSET", "a", 1, "b", 1)
    watcher.call("WATCH", "a")
    writer.call("INCR", "a")
    site.run(200)
    before = entries(site)
    post(watcher, "MULTI|INCR a|INCR b|EXEC")
    assert last_reply(watcher, "MULTI|INCR a|INCR b|EXEC") is None
    assert entries(site) == before


def test_latch_of_a_transaction_in_trouble_ends(site):
    """The requests behind it go to their group, and are answered when the keys are unlocked."""
    mover, writer, latches = site.client(), site.client(), site.cluster.nodes[1].api.latches
    mover.call("MSET", "a", 1, "b", 1)
    site.run(200)
    for disk in site.cluster.disks.values():
        disk.stuck = True
    post(mover, "MULTI|INCR a|INCR b|EXEC")
    site.cycle()
    writer.post("INCR", "b")
    site.cycle()
    assert len(latches.by_key[b"b"].requests) == 1
    site.run(int(LATCHED_MS_MAX) + TICK_MS)
    assert not latches.by_key
    for disk in site.cluster.disks.values():
        disk.stuck = False
    assert (last_reply(mover, "MULTI|INCR a|INCR b|EXEC"), writer.next()) == ([2, 2], 3)


@checks(transaction_rules.REPLY_AFTER_ALL_VOTES)
@pytest.mark.parametrize("node", [1, 2, 3])
def test_move_is_answered_after_the_votes_and_seen_by_all(site, node):
    """Its keys are still locked then."""
    mover, reader = site.client(), site.client(node)
    mover.call("MSET", "a", node, "b", 0)
    site.run(200)
    coordinator, locked = site.fronts[1].coordinator, []
    coordinator.jobs.count = lambda _workspace: locked.append(bool(coordinator.steps.active))
    assert mover.call("RENAME", "a", "b") == "OK"
    assert locked == [True]
    assert reader.call("MGET", "a", "b") == [None, str(node)]


@pytest.mark.parametrize("node", [1, 2])
@pytest.mark.parametrize("declared", [("1", "a"), ("0",)])
def test_script_alternates_with_plain_writes_of_its_key(site, refusals, node, declared):
    """Whichever is first, no entry fails and nothing is locked."""
    script = "return redis.call('incr', 'a')"
    plain, scripted = site.client(node), site.client(node)
    plain.call("SET", "a", "0")
    scripted.call("EVAL", script, *declared)
    turns = [(plain, request("INCR", "a")), (scripted, request("EVAL", script, *declared))]
    for count, order in ((2, turns), (4, turns[::-1])):
        for client, data in order:
            client.send(data)
            site.reactors[node].cycle()
        assert {plain.next(), scripted.next()} == {count, count + 1}
    assert not refusals


def test_woken_move_takes_no_lock_before_its_vote(site, monkeypatch):
    """It reads the element that is reserved for it from its node's replica."""
    worker, producer, locks = site.client(2), site.client(3), []
    producer.call("DEL", "a", "b")
    site.run(200)
    worker.post("BLMOVE", "a", "b", "LEFT", "LEFT", 0)
    site.run(100)
    lock = Commit.lock
    monkeypatch.setattr(Commit, "lock", lambda *arguments: locks.append(1) or lock(*arguments))
    producer.call("RPUSH", "a", "job")
    assert (worker.next(), producer.call("LRANGE", "b", 0, -1), locks) == ("job", ["job"], [])


def test_only_a_follower_that_has_met_a_lock_hears_of_its_end_at_once(site, monkeypatch):
    leader = site.cluster.leader(1)
    other, told, coordinator = leader % 3 + 1, [], site.fronts[leader].coordinator
    holder, writer = site.client(leader), site.client(other)
    applied = coordinator.applied
    monkeypatch.setattr(coordinator, "applied", lambda each: told.extend(peers := applied(each)) or peers)
    holder.call("MSET", "a", 1, "b", 1)
    site.run(200)
    told.clear()
    holder.call("MSET", "a", 2, "b", 2)
    site.run(200)
    assert not told

    def lock_for_a_while():
        commit = Commit(coordinator.steps, Retries(coordinator.node))
        commit.lock({1: [Branch([key_slot(b"b")], [b"b"], [])]})
        for _ in range(5):
            sleep()
        commit.unlock()

    coordinator.node.scheduler.spawn(lock_for_a_while)
    site.run(2 * TICK_MS)
    assert writer.call("INCR", "b") == 3
    assert told == [other]


@pytest.mark.parametrize("locked", ["a", "b"])
def test_write_does_not_share_the_long_wait_of_its_batch(site, locked):
    """Its own keys were busy for a moment only."""
    stuck, free, coordinator = [site.client(), site.client()], site.client(), site.fronts[1].coordinator
    holder, is_held = site.fronts[2].coordinator, [True]

    def lock():
        commit, slot = Commit(holder.steps, Retries(holder.node)), key_slot(locked.encode())
        commit.lock({holder.node.group_of_slot[slot]: [Branch([slot], [locked.encode()], [])]})
        while is_held:
            sleep()
        commit.unlock()

    holder.node.scheduler.spawn(lock)
    site.run(100)
    coordinator.contended.add([b"a", b"{a}free"])
    for client in stuck:  # the first has a batch of its own
        client.post("MSET", "a", 1, "b", 1)
    free.post("MSET", "{a}free", 1, "{b}free", 1)
    try:
        assert free.next() == "OK"
        assert not any(client.read() for client in stuck)
    finally:
        is_held.clear()
    assert [client.next() for client in stuck] == ["OK", "OK"]
