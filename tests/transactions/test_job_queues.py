"""Jobs on any groups share batches, and a lost group holds up only the commit that needs it.

The keys "b", "c" and "a" are in the groups 1, 2 and 3.  The node leads group 1, and does not host group 3.
"""

from __future__ import annotations

import pytest

from redraft.commands.semantics import FLOOR
from redraft.replica.proposals import CLUSTERDOWN
from redraft.transactions.batching.batches import QueueHistory
from redraft.transactions.batching.contended_keys import PERIOD_MS
from redraft.transactions.jobs.batch import JobContext
from tests.rules import checks, transaction_rules
from tests.support.server.harness import Site, request
from tests.support.server.lost_quorum import fail_group, locks

ONE, TWO = b":1\r\n", b":2\r\n"
BOTH = "redis.call('incr', KEYS[2]) return redis.call('incr', KEYS[1])"


@pytest.fixture
def site(monkeypatch):
    monkeypatch.setattr(JobContext, "review", lambda _context: None)
    with Site() as site:
        site.node.led_by = {1: 1, 2: 2, 3: 3}
        del site.node.replicas[3]
        site.client().ask("SCRIPT", "LOAD", BOTH)
        site.node.submitted = []
        yield site


def script(keys, body=BOTH):
    return request("EVAL", body, "2", *keys.split())


def send_together(site, *pipelines):
    clients = [site.client() for _ in pipelines]
    for client, data in zip(clients, pipelines, strict=True):
        client.sock.sendall(data)
    site.cycle()
    return clients


def prepared(site):
    return sorted(group for group, data, _count, _write in site.node.submitted if b"PREPARE" in data)


def test_scripts_on_different_groups_share_one_transaction(site):
    clients = send_together(site, script("{a}1 {b}1"), script("{b}2 {c}2"), script("{c}3 {a}3"))
    assert [each.reply() for each in clients] == [ONE] * 3
    assert prepared(site) == [1, 2, 3]


def test_commands_that_combine_keys_share_one_transaction(site):
    site.client().ask("SET", "a", "1")
    lines = "RENAME a b", "MSETNX {b}1 1 {c}1 1", "RENAMENX c {a}2"
    clients = send_together(site, *(request(*line.split()) for line in lines))
    assert [each.reply() for each in clients] == [b"+OK\r\n", ONE, b"-ERR no such key\r\n"]
    assert prepared(site) == [1, 2, 3]


def lose_group(site):
    site.node.led_by[3] = 0
    for _ in range(6):
        site.tick(140)


def test_group_that_is_lost_before_the_commit_holds_up_only_its_own_jobs(site):
    fail_group(site, b"FETCH")
    stuck, spared = send_together(site, script("{a}1 {b}1"), script("{b}2 {c}2"))
    lose_group(site)
    assert (spared.reply(), stuck.read(), locks(site, 1)) == (ONE, b"", [])


@checks(transaction_rules.SHARED_BATCH_SPARES_OTHERS)
def test_group_that_is_lost_during_the_commit_spares_later_jobs_on_free_keys(site):
    fail_group(site, b"PREPARE")
    stuck = send_together(site, script("{a}1 {b}1"), script("{b}2 {c}2"))
    locked, spared = send_together(site, script("{b}2 {c}3"), script("{b}4 {c}4"))
    lose_group(site)
    assert (spared.reply(), [each.read() for each in (*stuck, locked)]) == (ONE, [b""] * 3)
    assert list(map(sorted, locks(site, 1))) == [[b"{b}1", b"{b}2"]]


def test_pipeline_keeps_its_order_behind_a_lost_group(site):
    fail_group(site, b"FETCH")
    send_together(site, script("{a}1 {b}1") + script("b c"), script("{b}3 {c}3"))
    lose_group(site)
    assert site.node.contexts[2].keyspace.key_count == 1


def test_jobs_on_a_hot_key_go_on_without_a_lost_group(site, monkeypatch):
    site.front.coordinator.contended.add([b"b"])
    fail_group(site, b"FETCH")
    stuck, spared = send_together(site, script("b a"), script("b c"))
    monkeypatch.setattr(site.node, "has_leader", lambda group: group != 3)
    for _ in range(3):
        site.tick(140)
    assert (spared.reply(), stuck.read()) == (ONE, b"")
    assert send_together(site, script("b a"), script("b c"))[1].reply() == TWO


def test_key_that_only_one_node_uses_does_not_stay_contended(site):
    contended = site.front.coordinator.contended
    contended.add([b"b"])
    for _ in range(5):
        assert all(each.reply().startswith(b":") for each in send_together(site, *[script("b c")] * 4))
        site.tick(PERIOD_MS / 2)
    assert not contended.among([b"b"])


def test_full_disk_fails_only_the_jobs_that_need_its_group(site, monkeypatch):
    monkeypatch.setattr(QueueHistory, "locking_commits", property(lambda _history: 1, lambda *_: None))
    site.front.coordinator.contended.add([b"b"])
    execute, full = site.node.execute, b"-MISCONF full\r\n"
    site.node.execute = lambda each: each.fail(full) if each.group == 3 and each.write else execute(each)
    clients = send_together(site, script("b a"), script("b c"))
    assert [reply_within(site, each, 200) for each in clients] == [full, ONE]


def test_group_that_does_not_answer_lock_keeps_no_other_locked(site, monkeypatch):
    """It still has a leader."""
    monkeypatch.setattr(QueueHistory, "locking_commits", property(lambda _history: 1, lambda *_: None))
    site.front.coordinator.contended.add([b"{b}1", b"b"])
    fail_group(site, b"LOCK")
    _stuck, spared = send_together(site, script("{b}1 a"), script("b c"))
    assert (reply_within(site, spared, 1000), locks(site, 1)) == (ONE, [[b"{b}1"]])


def test_late_jobs_that_share_no_key_are_not_refused(site, monkeypatch):
    """Their keys count as contended, as they do after a conflict with a migration."""
    site.front.coordinator.contended.add([b"{b}0", b"{b}1", b"{b}2"])
    monkeypatch.setattr(QueueHistory, "wait_ms_max", lambda *_: -1)
    clients = send_together(site, *(script(f"{{b}}{number} {{c}}{number}") for number in range(3)))
    assert [each.reply() for each in clients] == [ONE] * 3


# ---- contention beside a lost group ----


def reply_within(site, client, ms):
    for _ in range(ms // 100):
        site.tick(100)
    return client.read()


@pytest.mark.parametrize("declared", [["0"], ["1", "b"]])
def test_scripts_do_not_lock_the_lost_hot_key_of_their_predecessors(site, declared):
    coordinator, body = site.front.coordinator, "return redis.call('incr', ARGV[1])"
    assert site.client().ask("EVAL", body, *declared, "a") == ONE
    (queue,) = [queue for each in coordinator.batches for queue in each.queues.values()]
    coordinator.contended.add([b"a"])
    queue.history.undeclared, queue.history.locking_commits = [b"a"], 3
    fail_group(site, 0)
    site.node.led_by[3] = 0
    (spared,) = send_together(site, request("EVAL", body, *declared, "b"))
    assert reply_within(site, spared, 4500) == ONE


def test_turn_does_not_wait_for_a_key_that_a_lost_group_keeps_locked(site):
    site.node.semantics = FLOOR  # No sequencer takes the writes.
    del site.node.replicas[1]
    fail_group(site, b"PREPARE")
    reply_within(site, *send_together(site, request("DEL", "a", "b")), 1000)
    site.node.led_by[3] = 0
    site.front.coordinator.contended.note_spanning()
    _stuck, spared = send_together(site, request("DEL", "b", "c"), request("DEL", "{b}2", "{c}2"))
    assert reply_within(site, spared, 1500) == b":0\r\n"


def test_hot_key_that_stays_locked_does_not_fail_the_jobs_of_another(site):
    fail_group(site, b"PREPARE")
    reply_within(site, *send_together(site, request("DEL", "a", "{b}1")), 1000)
    site.node.led_by[3] = 0
    site.front.coordinator.contended.add([b"{b}1", b"{b}2"])
    _stuck, spared = send_together(site, script("{b}1 {c}1"), script("{b}2 {c}2"))
    assert reply_within(site, spared, 6000) == ONE


def test_reader_does_not_fail_with_another_whose_group_is_lost_before_its_validation(site):
    lost = fail_group(site, 1)
    reads = (request("EVAL_RO", f"return redis.call('exists', 'b', '{key}')", "0") for key in "ac")
    stuck, spared = send_together(site, *reads)
    lost.pop().fail(CLUSTERDOWN)
    assert (stuck.reply(), spared.reply()) == (CLUSTERDOWN, b":0\r\n")


# ---- scripts that stray ----

UNDECLARED = "for _, key in ipairs(ARGV) do redis.call('incr', key) end return redis.call('incr', KEYS[1])"
COUNT = "return redis.call('incr', KEYS[1])"


@checks(transaction_rules.SHARED_BATCH_SPARES_OTHERS)
@pytest.mark.parametrize("first", [0, 1])
def test_script_of_one_group_does_not_wait_with_one_that_strays(site, first):
    fail_group(site, b"PREPARE")
    calls = [request("EVAL", UNDECLARED, "1", "{b}1", "a"), request("EVAL", COUNT, "1", "{b}2")]
    clients = send_together(site, *calls[first:], *calls[:first])
    assert (reply_within(site, clients[1 - first], 100), clients[first].read()) == (ONE, b"")
    assert locks(site, 1) == [[b"{b}1"]]


def test_scripts_that_have_strayed_join_the_jobs_that_span_groups(site):
    calls = [request("EVAL", UNDECLARED, "1", f"{{b}}{at}", f"{{c}}{at}") for at in range(4)]
    assert [each.reply() for each in send_together(site, *calls)] == [ONE] * 4
    site.node.submitted.clear()
    assert [each.reply() for each in send_together(site, *calls, script("b c"))] == [TWO] * 4 + [ONE]
    assert prepared(site) == [1, 2]


def test_scripts_stay_together_if_all_groups_have_the_same_voters(site):
    site.front.coordinator.jobs.groups_differ = False
    calls = [request("EVAL", UNDECLARED, "1", "{b}1", "c"), request("EVAL", COUNT, "1", "{b}2")]
    assert [each.reply() for each in send_together(site, *calls)] == [ONE] * 2
    assert len([each for each in site.node.submitted if b"WRITESET" in each[1]]) == 2
