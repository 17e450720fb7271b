"""Jobs on groups with different voters share batches, and neither a conflict nor a lost group spreads.

The keys "b", "c" and "a" are in the groups 1, 2 and 3.  The node leads group 1, and does not host group 3.
"""

from __future__ import annotations

import pytest

from redraft.replica.proposals import CLUSTERDOWN, TIMEOUT
from redraft.replica.state.stored_reads import ConflictError
from redraft.transactions import coordinator
from redraft.transactions.batching.batches import QueueHistory
from redraft.transactions.batching.contended_keys import PERIOD_MS, SEQUENCED_KEYS_MAX
from redraft.transactions.batching.quorums import Quorums
from redraft.transactions.jobs.attempt import Attempt
from redraft.transactions.jobs.batch import Batch
from redraft.transactions.jobs.shared_batch import SequencedBatch
from redraft.transactions.requests.outcomes import TOO_LATE
from tests.rules import checks, transaction_rules
from tests.support.server.harness import Site, request
from tests.support.server.lost_quorum import fail_group, locks

ONE, TWO = b":1\r\n", b":2\r\n"
BOTH = "redis.call('incr', KEYS[2]) return redis.call('incr', KEYS[1])"


@pytest.fixture
def site(monkeypatch):
    monkeypatch.setattr(Quorums, "review", lambda _quorums: None)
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


@pytest.mark.parametrize("step", [b"FETCH", b"PREPARE"])
def test_silent_group_holds_up_only_its_own_jobs(site, step):
    fail_group(site, step)
    stuck, spared = send_together(site, script("{a}1 {b}1"), script("{b}2 {c}2"))
    for _ in range(6):
        site.tick(140)
    assert (spared.reply(), stuck.read()) == (ONE, b"")
    assert locks(site, 1) == ([[b"{b}1"]] if step == b"PREPARE" else [])


@checks(transaction_rules.DEPENDENT_JOBS_SHARE_OUTCOME)
@pytest.mark.parametrize(
    "look",
    [
        "'get', 'b'",
        "'exists', 'b'",
        "'sort', 'c', 'by', 'no', 'get', '*'",
        "'georadius', '{c}4', 0, 0, 1, 'km', 'store', '{c}5', 'store', 'b'",
    ],
)
def test_job_that_has_seen_an_undecided_one_is_not_answered(site, look):
    site.client().ask("RPUSH", "c", "b")
    fail_group(site, b"PREPARE")
    looking = script("{b}2 {c}2", f"redis.call({look}) {BOTH}")
    clients = send_together(site, script("a b"), looking, script("{b}3 {c}3"))
    for _ in range(6):
        site.tick(140)
    assert [each.read() for each in clients] == [b"", b"", ONE]


@checks(transaction_rules.DEPENDENT_JOBS_SHARE_OUTCOME)
@pytest.mark.parametrize("step", [b"FETCH", b"PREPARE"])
def test_pipeline_keeps_its_order_behind_a_silent_group(site, step):
    fail_group(site, step)
    send_together(site, script("{a}1 {b}1") + script("b c"), script("{b}3 {c}3"))
    for _ in range(6):
        site.tick(140)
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


@pytest.mark.parametrize("is_silent", [False, True])
def test_reader_whose_keys_are_not_confirmed_runs_again_alone(site, is_silent):
    body = "return redis.call('exists', unpack(KEYS))"
    site.client().ask("SCRIPT", "LOAD", body)
    execute, checks = site.node.execute, fail_group(site, 1)
    failed, spared = send_together(site, script("a b", body), script("{b}2 c", body))
    site.node.execute = execute
    site.client().ask("SET", "a", "1")
    site.node.submitted.clear()
    if not is_silent:
        execute(*checks)
    for _ in range(6):
        site.tick(140)
    assert (failed.reply(), spared.reply()) == (ONE, b":0\r\n")
    assert 2 not in [group for group, *_ in site.node.submitted]


def test_key_that_only_one_node_uses_does_not_stay_contended(site):
    contended = site.front.coordinator.contended
    contended.add([b"b"])
    for _ in range(5):
        assert all(each.reply().startswith(b":") for each in send_together(site, *[script("b c")] * 4))
        site.tick(PERIOD_MS / 2)
    assert not contended.among([b"b"])


def test_full_disk_fails_only_the_jobs_that_need_its_group(site, monkeypatch):
    monkeypatch.setattr(SequencedBatch, "_begins_with_locks", True)
    site.front.coordinator.contended.add([b"b"])
    execute, full = site.node.execute, b"-MISCONF full\r\n"
    site.node.execute = lambda each: each.fail(full) if each.group == 3 and each.write else execute(each)
    clients = send_together(site, script("b a"), script("b c"))
    assert [reply_within(site, each, 200) for each in clients] == [full, ONE]


def test_group_that_does_not_answer_lock_keeps_no_other_locked(site, monkeypatch):
    """It still has a leader."""
    monkeypatch.setattr(SequencedBatch, "_begins_with_locks", True)
    site.front.coordinator.contended.add([b"{b}1", b"b"])
    fail_group(site, b"LOCK")
    _stuck, spared = send_together(site, script("{b}1 a"), script("b c"))
    assert (reply_within(site, spared, 1000), locks(site, 1)) == (ONE, [])


def test_read_that_fails_at_the_sequencer_runs_again_at_its_node(site, monkeypatch):
    monkeypatch.setattr(coordinator, "WRITE_TRIES", 0)
    monkeypatch.setattr(QueueHistory, "wait_ms_max", lambda *_: -1)
    site.front.coordinator.contended.add([b"b"])
    assert site.client().ask("EXISTS", "b", "b", "c") == b":0\r\n"


def test_bundle_that_has_queued_too_long_is_refused_once_and_takes_no_lock(site, monkeypatch):
    """Retrying each of its clients would cost more than serving them."""
    site.front.coordinator.contended.add([b"b"])
    limits_ms = iter([-1])
    monkeypatch.setattr(QueueHistory, "wait_ms_max", lambda *_: next(limits_ms, 4000))
    clients = send_together(site, *(request("DEL", "b", f"{{c}}{number}") for number in range(3)))
    assert [each.reply() for each in clients] == [TOO_LATE.reply] * 3
    assert prepared(site) == []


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


def test_lost_group_does_not_lock_another_hot_key_of_the_session_group(site):
    site.front.coordinator.contended.add([b"{b}1", b"{b}2"])
    fail_group(site, b"PREPARE")
    _stuck, spared = send_together(site, script("{b}1 a"), script("{b}2 c"))
    assert (reply_within(site, spared, 3000), locks(site, 1)) == (ONE, [[b"{b}1"]])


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
    del site.node.replicas[1]
    fail_group(site, b"PREPARE")
    reply_within(site, *send_together(site, request("DEL", "a", "b")), 1000)
    site.node.led_by[3] = 0
    site.front.coordinator.contended.count_sequenced(SEQUENCED_KEYS_MAX + 1)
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


KEYLESS = request("EVAL", "return redis.call('publish', 'news', 'hello')", "0")
UNDECLARED = "for _, key in ipairs(ARGV) do redis.call('incr', key) end"


@pytest.mark.parametrize(
    "pipelines",
    [
        [request("EVAL", UNDECLARED, "0", "a", "b"), KEYLESS],
        [request("EVAL", UNDECLARED, "0", "a", "b") + KEYLESS],
        [script("a b") + KEYLESS],
        [script("{b}2 c"), script("a b") + KEYLESS],
    ],
    ids=["other client", "undeclared keys", "declared keys", "mixed commit"],
)
def test_script_that_uses_no_key_does_not_time_out_with_its_batch(site, pipelines):
    subscriber = site.client()
    subscriber.ask("SUBSCRIBE", "news")
    lost = fail_group(site, b"PREPARE")
    *_, spared = send_together(site, *pipelines)
    answered = 0
    for _ in range(40):
        site.tick(500)
        for each in lost[answered:]:
            answered += 1
            each.fail(TIMEOUT)
    assert locks(site, 1) == [[b"b"]]
    assert spared.read().endswith(ONE)
    assert subscriber.read().count(b"hello") == 1


def vary_keys(monkeypatch, *runs):
    """Return a script whose attempts all take locks, and each use "b" and the next of these sets of keys."""
    begin, later = Batch._begin_attempt, iter(runs)

    def begin_with_other_keys(batch, tries, **options):
        batch._pending.jobs[0].words[4:] = next(later).encode().split()
        return begin(batch, tries, **options)

    monkeypatch.setattr(Batch, "_begin_attempt", begin_with_other_keys)
    monkeypatch.setattr(Batch, "_begins_with_locks", True)
    monkeypatch.setattr(Batch, "_found_earlier", lambda _batch: [b"{b}0", b"a"])
    return request("EVAL", f"{UNDECLARED} return redis.call('incr', KEYS[1])", "1", "b")


def test_key_that_only_an_earlier_run_wanted_does_not_stay_locked(site, monkeypatch):
    fail_group(site, b"PREPARE")
    (client,) = send_together(site, vary_keys(monkeypatch, "{b}1 a", "{b}2 a", "{b}3 a"))
    assert reply_within(site, client, 500) == b""
    assert list(map(sorted, locks(site, 1))) == [[b"b", b"{b}3"]]


def test_group_that_only_an_earlier_run_wanted_does_not_vote(site, monkeypatch):
    (client,) = send_together(site, vary_keys(monkeypatch, "{b}1 c a", "c"))
    assert (reply_within(site, client, 500), prepared(site)) == (ONE, [1, 2])
    assert locks(site, 1) == locks(site, 2) == locks(site, 3) == []


def test_conflict_brings_back_the_locks_of_earlier_runs(site, monkeypatch):
    """Otherwise a script that takes turns on a few hot keys might never hold the lock that it needs."""
    commit, unlocked = Attempt.commit, []

    def commit_only_under_locks(attempt, workspace, *rest):
        if keys := workspace.reads.unlocked(workspace.reads.wanted):
            unlocked.append(keys)
            raise ConflictError
        commit(attempt, workspace, *rest)

    monkeypatch.setattr(Attempt, "commit", commit_only_under_locks)
    (client,) = send_together(site, vary_keys(monkeypatch, "{b}1 a", "{b}2 a", "{b}3 a", "{b}1 a"))
    assert (reply_within(site, client, 500), unlocked) == (ONE, [[b"{b}3"]])
