"""Blocked clients have their elements before other commands see them, on three nodes."""

from __future__ import annotations

import math
import random

import pytest

from redraft.accel.scan import key_slot
from redraft.base.limits import LONG_REQUEST_BYTES
from redraft.commands.blocking.reserved_keys import RESERVED_MS_MAX
from redraft.commands.reply import REFUSED
from redraft.node.blocking.reservations import RESTATE_MS
from redraft.node.transport.keyspace_messages import Hold, Reserved, WaitedSlots, Waiting
from redraft.node.transport.node_messages import CancelWait, Wait, Wake
from redraft.replica.wait_queue import WOKEN_MS_MAX
from redraft.server.clients.blocked_clients import BlockedClient
from redraft.transactions.requests.outcomes import WatchedKeyChanged
from redraft.transactions.requests.plan import ClientCommand
from redraft.transactions.workspace.workspace import Workspace
from tests.rules import checks, request_rules
from tests.support.campaign import seeds
from tests.support.node.cluster_in_memory import Link
from tests.support.server.harness import request
from tests.support.server.served_cluster import ServedCluster, delay_frames


@pytest.fixture(scope="module")
def site():
    with ServedCluster() as started:
        yield started


def never_sent(_blocked):
    while True:
        yield math.inf


def pipeline(client, *lines):
    client.send(b"".join(request(*line.split()) for line in lines))
    return [client.next() for _ in lines]


@pytest.mark.parametrize("first", ["GET x", "PING"], ids=["fast path", "dispatcher"])
@pytest.mark.parametrize("pusher_node", [1, 2, 3])
@pytest.mark.parametrize("others", [[], ["GET a"]], ids=["one group", "two groups"])
def test_the_rest_of_a_pipeline_finds_the_element_moved(site, first, pusher_node, others):
    """However long the client has waited, and at whichever node."""
    waiter, pusher = site.client(2), site.client(pusher_node)
    waiter.post("BLMOVE", "b", "{b}to", "LEFT", "LEFT", 0)
    site.run(int(4 * RESTATE_MS) if pusher_node == 3 and others else 40)
    pusher.call("GET", "x")
    replies = pipeline(pusher, first, *others, "RPUSH b job", "LPOP b", "LPOP {b}to", *others)
    assert replies[1 + len(others) :][:3] == [1, None, "job"]
    assert waiter.next() == "job"


def test_slots_are_forgotten_once_nobody_waits(site):
    waiter, reservations = site.client(1), site.cluster.nodes[3].api.reservations
    waiter.post("BLPOP", "b", 0)
    site.run(40)
    assert reservations.has_waiters([key_slot(b"b")])
    assert pipeline(site.client(3), "MULTI", "RPUSH b job", "EXEC", "LLEN b")[2:] == [[1], 0]
    assert waiter.next() == ["b", "job"]
    site.run(int(5 * RESTATE_MS))
    assert not reservations.waited_slots


@pytest.mark.parametrize("last", ["SET {a}n 1", "PUBLISH c m|SET {a}n 1"], ids=["plain", "dispatcher"])
def test_a_refused_pipeline_is_executed_although_its_client_has_closed(site, last):
    """A client that waits in the same slots must not decide whether a producer's writes happen."""
    waiters = [site.client(1), site.client(2)]
    for waiter, key in zip(waiters, ("{a}idle", "{b}idle"), strict=True):
        waiter.post("BLPOP", key, 0)
    site.run(40)
    producer, reader = site.client(1), site.client(1)
    lines = [line for t in ("{a}", "{b}") for line in (f"RPUSH {t}idle 1", f"LLEN {t}idle", f"SET {t}m 1")]
    lines += last.split("|")
    producer.send(b"".join(request(*line.split()) for line in lines))
    producer.sock.close()
    site.run(200)
    assert reader.call("DEL", "{a}m", "{a}n", "{b}m") == 3
    assert [waiter.next()[1] for waiter in waiters] == ["1", "1"]


POP = "EVAL return(redis.call('lpop',KEYS[1])) 1 b"
PUSH = "EVAL return(redis.call('rpush',KEYS[1],'job')) 1 b"
LOOKS = {
    "LPOP b": None,
    "LLEN b": 0,
    "LRANGE b 0 -1": [],
    "BLPOP b 0.001": None,
    "BLPOP a b 0.001": None,
    "EXISTS a b": 0,
    "LMOVE b a LEFT LEFT": None,
    "LMPOP 2 a b LEFT": None,
    "MULTI|LPOP b|EXEC": [None],
    "MULTI|LPOP b|LPOP a|EXEC": [None, None],
    POP: None,
    "EVAL return(redis.call('llen','b')) 0": 0,
}
"""What finds nothing, and its last reply."""
CALL = "EVAL return(redis.call(ARGV[1],KEYS[1],unpack(ARGV,3))) 1 b"
WAITS = ["BLPOP b 0", "BLPOP a b 0", "BLMOVE b {b}to LEFT LEFT 0", "BLMOVE b c LEFT LEFT 0"]


def post(client, text):
    client.send(b"".join(request(*line.split()) for line in text.split("|")))


def last_reply(client, text):
    return [client.next() for _ in text.split("|")][-1]


@pytest.fixture
def clients(site):
    """A client at each node, and no keys."""
    made = [site.client(node) for node in (1, 2, 3)]
    made[0].call("FLUSHALL")
    yield made
    for client in site.clients:
        client.sock.close()
    site.run(40)


@pytest.mark.slow
@pytest.mark.matrix
@checks(request_rules.ELEMENT_RESERVED_FOR_WAITER)
@pytest.mark.parametrize("wait", WAITS)
@pytest.mark.parametrize("push", ["RPUSH b job", PUSH, "MULTI|RPUSH b job|INCR {a}n|EXEC"])
def test_commands_under_way_with_the_push_find_nothing(site, clients, wait, push):
    """Of other clients at each node, or behind the push in its pipeline."""
    pusher = site.client(1)
    for number, (look, nothing) in enumerate(LOOKS.items()):
        waiter = site.client(1 + number % 3)
        post(waiter, wait)
        site.run(40)
        post(pusher, f"{push}|{look}")
        for client in clients:
            post(client, look)
        assert last_reply(pusher, f"{push}|{look}") == nothing, look
        assert [last_reply(client, look) for client in clients] == [nothing] * 3, look
        assert waiter.next() in ("job", ["b", "job"]), look


@checks(request_rules.ELEMENT_RESERVED_FOR_WAITER)
@pytest.mark.parametrize(("middle", "last"), [("{b}2", "{b}3"), ("c", "a")], ids=["one group", "three"])
def test_nobody_sees_the_middle_of_a_chain(site, clients, middle, last):
    first, second, pusher = clients
    post(first, f"BLMOVE b {middle} LEFT LEFT 0")
    post(second, f"BLMOVE {middle} {last} LEFT LEFT 0")
    site.run(40)
    assert pipeline(pusher, "RPUSH b job", "LLEN b")[1] == 0
    assert [pusher.call("LPOP", key) for key in (middle, last)] == [None, "job"]
    assert first.next() == second.next() == "job"


@pytest.mark.parametrize("node", [1, 2, 3])
def test_an_element_that_goes_in_a_circle_is_back_for_the_next_command(site, clients, node):
    first, second, pusher = (site.client(node) for _ in clients)
    post(first, "BRPOPLPUSH b {b}2 0")
    post(second, "BRPOPLPUSH {b}2 b 0")
    site.run(40)
    assert pipeline(pusher, "RPUSH b job", "LRANGE b 0 -1") == [1, ["job"]]


@pytest.mark.parametrize(
    ("wait", "push", "look"),
    [
        ("BZPOPMIN b 0", "ZADD b 1 job", "ZPOPMIN b"),
        (
            "XREADGROUP GROUP g one BLOCK 0 STREAMS c >",
            "XADD c * job 1",
            "XREADGROUP GROUP g two STREAMS c >",
        ),
    ],
    ids=["sorted set", "consumer group"],
)
def test_other_types_are_reserved_too(site, clients, wait, push, look):
    waiter, pusher, _ = clients
    pusher.call("XGROUP", "CREATE", "c", "g", "$", "MKSTREAM")
    post(waiter, wait)
    site.run(40)
    assert not pipeline(pusher, push, look)[1]
    assert "job" in str(waiter.next())


def test_a_consumer_reads_its_pending_entries_while_a_new_one_is_reserved(site, clients):
    """It does not wait for another new one."""
    waiter, pusher, _ = clients
    pusher.call("XGROUP", "CREATE", "c", "g", "$", "MKSTREAM")
    post(waiter, "XREADGROUP GROUP g one BLOCK 0 STREAMS c >")
    site.run(40)
    post(pusher, "XADD c * job 1")
    post(clients[2], "XREADGROUP GROUP g two BLOCK 0 STREAMS c 0")
    site.run(100)
    assert clients[2].read()
    assert clients[2].next() == [["c", []]]


@pytest.mark.parametrize("wait", ["BLPOP b 0", "BLMOVE b {b}to LEFT LEFT 0"])
def test_only_a_push_to_the_other_end_passes_a_woken_client(site, clients, monkeypatch, wait):
    waiter, pusher, other = clients
    post(waiter, wait)
    site.run(40)
    with monkeypatch.context() as patch:
        patch.setattr(BlockedClient, "_try", never_sent)
        assert [pusher.call("RPUSH", "b", each) for each in (1, 2)] == [1, 2]
        other.post("LPUSH", "b", 0)
        site.run(40)
        assert not other.read()
    assert other.next() == 3


@pytest.mark.slow
@pytest.mark.parametrize(
    ("sent", "waits"),
    [
        (request("RPUSH", "b", "x") + request("BLPOP", "b", "0"), False),
        (request("RPUSH", "b", "x") + request("LLEN", "b"), True),
        (request("RPUSH", "b", "x") + request("LLEN", "{b}2"), False),
        (b"LLEN b\r\n", True),
        (request("SET", "{b}k", "b") + request("ECHO", "b") + request("LLEN", "b", "b"), False),
        (request("MGET", "a", "b"), True),
        (request("OBJECT", "ENCODING", "b"), True),
        (request("EVAL", "return 1", "1", "b"), True),
        (request("EVAL", "return 1", "9", "b") + request("REDRAFT") + request("EXEC", "b"), False),
    ],
)
def test_a_hold_concerns_the_keys_of_commands_and_no_other_words(site, clients, sent, waits):
    reservations = site.cluster.nodes[1].api.reservations
    reservations.on_message(2, 0, Hold(1, [b"b"], b"rpush"))
    clients[0].send(sent)
    site.run(60)
    assert bool(clients[0].read()) != waits
    reservations.on_message(2, 0, Hold(1, []))
    site.run(60)
    assert clients[0].read()


@pytest.mark.parametrize(
    ("wait", "push"),
    [
        ("BRPOP {b}other b 0", "LPUSH b job"),
        ("BLMOVE b {b}to LEFT LEFT 0", "MULTI|INCR {b}n|LPUSH b job|EXEC"),
        ("BZPOPMIN b 0", "ZADD b 1 job"),
        ("BLPOP b 0", PUSH),
    ],
)
@pytest.mark.parametrize("pusher_node", [1, 2])
def test_a_job_for_an_idle_worker_at_the_leader_takes_one_entry(site, clients, wait, push, pusher_node):
    """From the worker's command to its reply."""
    waiter, pusher = site.client(site.cluster.leader(1)), site.client(pusher_node)
    pusher.call("SCRIPT", "LOAD", PUSH.split()[1])
    site.run(200)
    log = site.cluster.nodes[site.cluster.leader(1)].replicas[1].raft.log
    before = log.last_index
    post(waiter, wait)
    site.cycle()
    post(pusher, push)
    assert "job" in str(waiter.next())
    assert log.last_index == before + 1


def test_a_push_to_the_destination_waits_for_a_woken_move(site, clients, monkeypatch):
    waiter, pusher, _other = clients
    post(waiter, "BRPOPLPUSH b {b}to 0")
    site.run(40)
    with monkeypatch.context() as patch:
        patch.setattr(BlockedClient, "_try", never_sent)
        assert [pusher.call("LPUSH", "b", each) for each in (1, 2)] == [1, 2]
        pusher.post("LPUSH", "{b}to", 0)
        site.run(40)
        assert not pusher.read()
    assert pusher.next() == 1


def test_a_worker_at_a_follower_is_woken_before_the_push_is_committed(site, clients, monkeypatch):
    leader = site.cluster.leader(1)
    waiter, pusher, node = site.client(leader % 3 + 1), site.client(leader), site.cluster.nodes[leader]
    post(waiter, "BLPOP b 0")
    site.run(140)
    raft, send, uncommitted = node.replicas[1].raft, Link.send, []
    before = raft.commit_index

    def note(link, group, message):
        if type(message) is Reserved:
            uncommitted.append(raft.commit_index == before)
        send(link, group, message)

    monkeypatch.setattr(Link, "send", note)
    assert (pusher.call("RPUSH", "b", "job"), waiter.next()) == (1, ["b", "job"])
    assert uncommitted == [True]


def test_the_oldest_worker_is_first_although_a_younger_one_is_at_the_leader(site, clients):
    leader = site.cluster.leader(1)
    older, younger = site.client(leader % 3 + 1), site.client(leader)
    for waiter in (older, younger):
        post(waiter, "BLPOP b 0")
        site.run(40)
    assert pipeline(site.client(leader), "RPUSH b 1") == [1]
    assert older.next() == ["b", "1"]
    assert not younger.read()


def test_a_pop_that_began_without_a_try_learns_of_a_wrong_type(site, clients, monkeypatch):
    """Its node's replica may be behind."""
    clients[0].call("SET", "b", "text")
    monkeypatch.setattr(BlockedClient, "_waits_first", lambda *_: True)
    for timeout in (0, 0.001):
        assert "WRONGTYPE" in str(clients[1].call("BLPOP", "b", timeout))


@checks(request_rules.NULL_ONLY_AFTER_FULL_TRY)
def test_elements_that_nobody_waits_for_are_free(site, clients):
    """A blocking command gets one, however short its timeout."""
    waiter, pusher, other = clients
    post(waiter, "BLPOP b 0")
    site.run(40)
    assert pipeline(pusher, "RPUSH b 1 2 3", "BLPOP b 0.001") == [3, ["b", "2"]]
    assert waiter.next() == ["b", "1"]
    post(waiter, "BLPOP c 0")
    site.run(40)
    assert pusher.call("RPUSH", "c", 1, 2) == 2
    assert waiter.next() == ["c", "1"]
    site.run(40)
    assert not any(node.api.replicas[2].applier.keyspace.reserved for node in site.cluster.nodes.values())
    assert other.call("LRANGE", "c", 0, -1) == ["2"]


@checks(request_rules.RESERVATIONS_LIMITED)
@pytest.mark.parametrize("look", ["LLEN b", "LPOP b", POP, "LMOVE b a LEFT LEFT", "BLPOP b 0.001"])
def test_a_client_that_does_not_take_its_element_holds_nobody_for_ever(site, clients, monkeypatch, look):
    waiter, pusher, other = clients
    post(waiter, "BLPOP b 0")
    site.run(140)
    with monkeypatch.context() as patch:
        patch.setattr(site.cluster.nodes[1].api.blocked_keys._by_group[1].copy().popitem()[1], "wake", id)
        assert pusher.call("RPUSH", "b", 1, 2) == 2
        post(other, look)
        site.run(int(RESERVED_MS_MAX / 2))
        assert not other.read()
        assert other.next() in (2, "1", ["b", "1"])


@checks(request_rules.REPEATED_REJECTION_HOLDS_KEY)
def test_a_command_that_is_refused_again_holds_the_producers(site, clients, monkeypatch):
    """Else a busy queue would always have a reserved element."""
    waiter, pusher, other = clients
    post(waiter, "BLPOP b 0")
    site.run(40)
    with monkeypatch.context() as patch:
        patch.setattr(BlockedClient, "_try", never_sent)
        post(other, "RPUSH b 1|LLEN b")
        site.run(60)
        pusher.post("RPUSH", "b", 2)
        site.run(40)
        assert not pusher.read()
        waiter.sock.close()
        assert [other.next(), other.next(), pusher.next()] == [1, 1, 2]


def test_a_stopping_node_gives_out_no_more_elements():
    """Its workers can still report on those that they have, and others get the rest."""
    with ServedCluster() as site:
        served, waiting, other = site.client(1), site.client(1), site.client(2)
        post(waiting, "BLPOP c 0.2")
        other.call("RPUSH", "b", 1, 2)
        assert served.call("BLPOP", "b", 0) == ["b", "1"]
        assert site.fronts[1].blocked_clients.stop_popping(site.fronts[1].node.now_ms())
        assert served.call("SADD", "done", 1) == 1
        post(served, "BLPOP b 0")
        other.call("RPUSH", "c", 3)
        site.run(400)
        assert not served.read()
        assert not waiting.read()
        assert [other.call("LPOP", key) for key in "bc"] == ["2", "3"]
        assert not site.fronts[2].blocked_clients.stop_popping(site.fronts[2].node.now_ms())


@pytest.mark.slow
@checks(request_rules.RESERVATIONS_LIMITED)
def test_a_long_pipeline_has_priority_over_workers_that_keep_coming_back(site, clients):
    """It would take a few rounds for each push, and get -TRYAGAIN in the end."""
    worker, pusher, _ = clients
    count = 2000
    post(worker, "|".join(["BLPOP b 0"] * count))
    site.run(40)
    replies = pipeline(pusher, *["RPUSH b job", "LLEN b"] * count)
    assert replies[1] == 0
    assert replies[-1] > 0
    assert all(isinstance(reply, int) for reply in replies)


@pytest.mark.slow
def test_a_long_write_that_has_waited_for_a_lock_is_executed(site, clients, monkeypatch):
    """Clients are blocked in its slot, so it is due to have priority; but its value is uploaded first."""
    waiter, locker, writer = clients
    post(waiter, "BLPOP b 0")
    steps, commits = locker.connection.front.coordinator.steps, []
    submit = steps._submit
    with monkeypatch.context() as patch:
        patch.setattr(
            steps, "_submit", lambda step: (commits.append if b"COMMIT" in step.data else submit)(step)
        )
        post(locker, "MULTI|INCR {b}k|INCR a|EXEC")
        site.run(40)
        writer.post("SET", "{b}k", b"x" * LONG_REQUEST_BYTES)
        site.run(int(3 * RESERVED_MS_MAX))
    for step in commits:
        submit(step)
    assert writer.next() == "OK"
    assert writer.call("STRLEN", "{b}k") == LONG_REQUEST_BYTES


def test_a_woken_client_with_a_long_key_gets_its_element(site, clients):
    """Its try is uploaded too."""
    waiter, pusher, _ = clients
    waiter.post("BLPOP", "b", b"{b}" + b"x" * LONG_REQUEST_BYTES, 0)
    site.run(200)
    assert pusher.call("RPUSH", "b", "job") == 1
    site.run(200)
    assert waiter.read()
    assert waiter.next() == ["b", "job"]


@pytest.mark.slow
@checks(request_rules.EARLIER_KEY_PREFERRED)
@pytest.mark.parametrize("node", [1, 2, 3])
@pytest.mark.parametrize("fill", ["RPUSH a first", "SET a text"])
def test_a_woken_client_turns_to_an_earlier_key(site, clients, node, fill):
    """Else it is woken for the later key again and again, and the client behind it never."""
    both, last, pusher = site.client(node), clients[0], clients[1]
    post(both, "BLPOP a b 0")
    site.run(40)
    post(last, "BLPOP b 0")
    site.run(40)
    pipeline(pusher, "MULTI", fill, "RPUSH b job", "EXEC")
    site.run(240)  # All picks may fail first, but the reservation has not expired yet.
    assert both.read()
    assert last.read()
    assert last.next() == ["b", "job"]


def test_a_stopping_node_gives_nothing_to_a_client_between_two_tries():
    """This one was refused once, so it would try again before it times out."""
    with ServedCluster() as site:
        waiter, other, front = site.client(1), site.client(2), site.fronts[1]
        post(waiter, "BLPOP b 0")
        site.run(40)
        (blocked,) = front.blocked_clients._by_number.values()
        blocked._refused(REFUSED)
        blocked.time_out()
        front.blocked_clients.stop_popping(front.node.now_ms())
        site.run(40)
        assert pipeline(other, "RPUSH b job", "LPOP b") == [1, "job"]


@checks(request_rules.ONE_WAKE_UP_PER_ELEMENT)
@pytest.mark.parametrize("node", [1, 2, 3])
def test_clients_that_block_within_a_millisecond_are_served_in_order(site, monkeypatch, node):
    """Time passes while they are registered, so the times that they have waited are rounded differently."""
    first, second, pusher = (site.client(node) for _ in range(3))
    wait = BlockedClient._register

    def wait_later(blocked):
        site.cluster.now += 0.6
        return wait(blocked)

    monkeypatch.setattr(BlockedClient, "_register", wait_later)
    for client in (first, second):
        client.sock.sendall(request("BLPOP", "order", "0"))
    site.run(40)
    pusher.call("RPUSH", "order", "1", "2")
    assert (first.next()[1], second.next()[1]) == ("1", "2")


@pytest.mark.slow
@checks(request_rules.LOST_WAKE_UP_HEALS)
@pytest.mark.parametrize("seed", seeds(2, 20))
def test_workers_get_all_jobs_although_messages_are_lost(site, clients, monkeypatch, seed):
    """Within the stated time after the last loss; links stay up, and leaders stay."""
    print("seed", seed)
    rng, send = random.Random(seed), Link.send
    workers = [site.client(1 + number % 3) for number in range(12)]

    def lossy(link, group, message):
        if (
            type(message) not in {Wait, Wake, Reserved, CancelWait, Waiting, Hold, WaitedSlots}
            or rng.random() < 0.5
        ):
            send(link, group, message)

    with monkeypatch.context() as patch:
        patch.setattr(Link, "send", lossy)
        for worker in workers:
            post(worker, rng.choice(WAITS))
            site.run(20)
        for job in range(len(workers)):
            rng.choice(clients).call("RPUSH", "b", f"job{job}")
    site.run(int(WOKEN_MS_MAX + RESTATE_MS) + 200)
    assert all(worker.read() for worker in workers)
    assert len({str(worker.next()).partition("job")[2].strip("']") for worker in workers}) == len(workers)


@pytest.mark.parametrize("earlier", [None, "RPUSH a first", "SET a text"])
def test_a_pick_at_a_later_key_holds_only_if_the_earlier_ones_are_absent(clients, monkeypatch, earlier):
    """The node's replica may be behind."""
    client = clients[0]
    monkeypatch.setattr(BlockedClient, "_likely_key", lambda *_: 1)
    pipeline(client, "RPUSH b job", earlier or "PING")
    reply = client.call("BLPOP", "a", "b", 0)
    if earlier is None:
        assert reply == ["b", "job"]
    else:
        assert reply == ["a", "first"] if "RPUSH" in earlier else str(reply).startswith("WRONGTYPE")
        assert client.call("LLEN", "b") == 1


def test_workers_of_a_later_key_share_a_commit_and_read_nothing(site, clients, monkeypatch):
    """A read would conflict with every push."""
    clients[0].call("RPUSH", "b", *range(8))
    while site.fronts[1].coordinator.contended.hashes:  # Earlier tests have competed for the keys.
        site.run(500)
    site.run(40)
    workers, votes = (
        [site.client(1) for _ in range(8)],
        site.cluster.nodes[1].api.replicas[1].applier.keyspace.transactions,
    )
    before = votes.commits
    monkeypatch.setattr(Workspace, "__init__", None)
    for worker in workers:
        worker.sock.sendall(request("BLPOP", "a", "b", "0"))
    assert sorted(int(worker.next()[1]) for worker in workers) == list(range(8))
    site.run(40)
    assert 0 < votes.commits - before <= 2


def test_a_pick_whose_keys_have_migrated_apart_keeps_its_condition(site, clients):
    """It can't be divided any more, and a workspace would not look at the earlier key."""
    pipeline(clients[0], "RPUSH a first", "RPUSH b job")
    outcomes, pick = [], ClientCommand(request("BLPOP", "b", "c", "0"), 2)
    site.cluster.nodes[1].api.transactions.execute_if_absent(
        pick, [b"a"], outcomes.append, has_priority=False, is_wanted=lambda: True
    )
    site.run(100)
    assert outcomes == [WatchedKeyChanged()]
    assert clients[0].call("LLEN", "b") == 1


@pytest.mark.slow
@checks(request_rules.UNSENT_TRY_WITHDRAWN)
@pytest.mark.parametrize("wait", ["BLPOP a b 0", "BLMOVE b a LEFT LEFT 0"])
@pytest.mark.parametrize("is_woken", [False, True])
def test_nothing_is_popped_for_a_client_that_left_while_a_group_had_no_leader(wait, is_woken):
    with ServedCluster(size=5) as site:
        cluster, worker, other = site.cluster, site.client(1), site.client(1)
        if is_woken:
            post(worker, wait)
            site.run(100)
        cluster.paused = {4, 5}  # two voters of the group of "a"
        while cluster.nodes[1].api.has_leader(3):
            site.run(100)
        other.call("RPUSH", "b", "job")
        if not is_woken:
            post(worker, wait)
        site.run(100)
        worker.sock.close()
        site.run(100)
        cluster.paused = set()
        assert other.call("LLEN", "a") == 0
        site.run(200)
        assert other.call("LLEN", "b") == 1


def test_workers_that_find_nothing_in_several_groups_need_no_transaction(monkeypatch):
    """The step on all keys conflicts with the pops of a busy queue, and then locks them out."""
    with ServedCluster() as site:
        coordinator, steps = site.cluster.nodes[1].api.transactions, []
        execute = coordinator.execute
        monkeypatch.setattr(
            coordinator, "execute", lambda *args, **named: (steps.append(1), execute(*args, **named))
        )
        worker, producer = site.client(1), site.client(2)
        worker.post("BLPOP", "a", "b", "c", 0)
        site.run(200)
        producer.call("RPUSH", "c", "job")
        assert (worker.next(), steps) == (["c", "job"], [])
        assert (worker.call("BLPOP", "a", "b", "c", 0.1), steps) == (None, [])


def test_a_push_that_is_not_executed_gives_nobody_the_element_of_an_older_worker(site, clients):
    """The older one is woken, and its try is still on the way."""
    leader = site.cluster.leader(1)
    other = leader % 3 + 1
    older, younger, pusher, watcher = (site.client(node) for node in (other, leader, leader, leader))
    for waiter in (older, younger):
        post(waiter, "BLPOP b 0")
        site.run(140)
    pipeline(watcher, "WATCH {b}w", "SET {b}w 1", "MULTI", "RPUSH b 2")
    site.cluster.paused.add(other)
    assert pusher.call("RPUSH", "b", 1) == 1
    post(watcher, "EXEC")
    site.run(40)
    site.cluster.paused.clear()
    assert watcher.next() is None
    assert not younger.read()
    assert older.next() == ["b", "1"]


def test_a_worker_whose_try_came_too_soon_stays_ahead_of_the_next_one(site, clients):
    """It is woken by a push that adds nothing, and a real push follows its try into the log."""
    cluster, leader = site.cluster, site.cluster.leader(1)
    other, raft = leader % 3 + 1, cluster.nodes[leader].replicas[1].raft
    older, younger = site.client(other), site.client(other)
    for waiter in (older, younger):
        post(waiter, "BZPOPMIN b 0")
        site.run(140)
    try_index = raft.last_index + 2
    cluster.ask(leader, b"ZADD b XX 1 nothing".split(), write=True)
    assert cluster.catch(100, lambda: raft.last_index >= try_index)
    cluster.ask(leader, b"ZADD b 1 job".split(), write=True)
    site.run(200)
    assert (older.read() != b"", younger.read()) == (True, b"")


@checks(request_rules.ELEMENT_RESERVED_FOR_WAITER)
@pytest.mark.parametrize(
    ("wait", "pushes"),
    [
        ("BLPOP b 0", "LPUSH b first|LPUSH b second"),
        ("BRPOP a b 0", "RPUSH b first|MULTI|RPUSH b second|EXEC"),
        ("BLMPOP 0 1 b RIGHT", "LPUSH b first|RPUSH b second"),
        ("BLMOVE b a LEFT LEFT 0", "LPUSH b first|LPUSH b second"),
        ("BRPOPLPUSH b a 0", "RPUSH b first|RPUSH b second"),
        ("BZPOPMIN b 0", "ZADD b 2 first|ZADD b 1 second"),
        ("BZPOPMAX b 0", "ZADD b 1 first|ZADD b NX 1 second"),
        ("BZMPOP 0 1 b MIN", "ZADD b 1 first|ZADD b 2 second 3 first"),
        ("BZPOPMIN b 0", "ZADD b 1 first 2 second|ZADD b INCR -2 second"),
        ("BZPOPMAX b 0", "ZADD b 3 first 2 second|ZADD b INCR 2 second"),
        ("BLPOP b 0", f"{CALL} LPUSH b first|{CALL} LPUSH b second"),
        ("BZPOPMIN b 0", f"{CALL} ZADD b 2 first|{CALL} ZADD b 1 second"),
        ("BZPOPMIN b 0", "ZADD b 2 first|EVAL return 0|ZADD b 1 second|EVAL return 0"),
        ("BLPOP b 0", "LPUSH b first|MSET a 1 c 1|LPUSH b second"),
        ("BLPOP b 0", "RPUSH b first|MULTI|FLUSHALL|EXEC"),
        ("BLPOP b 0", "RPUSH b first|FLUSHDB"),
        ("BZPOPMIN b 0", "ZADD b 1 first|SWAPDB 0 1"),
    ],
)
def test_a_later_push_or_flush_does_not_change_what_a_waiter_gets(site, clients, wait, pushes):
    for node in (1, 2):
        waiter, pusher = site.client(node), site.client(1)
        post(waiter, wait)
        site.run(40)
        wake = delay_frames(site.cluster.nodes[node], lambda _peer, each: isinstance(each, Reserved))
        post(pusher, pushes)
        site.run(60)
        wake()
        site.run(200)
        assert "first" in str(waiter.messages()), node
        clients[0].call("FLUSHALL")


def test_a_flush_of_the_only_group_waits_for_a_woken_client():
    with ServedCluster(groups=1) as served:
        node = served.cluster.leader() % 3 + 1
        waiter, pusher = served.client(node), served.client(served.cluster.leader())
        for flush in ("FLUSHALL", "MULTI|FLUSHDB|EXEC"):
            post(waiter, "BLPOP b 0")
            served.run(40)
            wake = delay_frames(served.cluster.nodes[node], lambda _peer, each: isinstance(each, Reserved))
            post(pusher, f"RPUSH b job|{flush}")
            served.run(60)
            wake()
            served.run(200)
            assert waiter.messages() == [["b", "job"]]


@pytest.mark.parametrize(
    ("wait", "push"),
    [
        ("BLPOP b 0", "RPUSH b {}"),
        ("BLMPOP 0 1 b RIGHT", "LPUSH b {}"),
        ("BRPOPLPUSH b a 0", "LPUSH b {}"),
        ("BZPOPMIN b 0", "ZADD b {0} {0}"),
        ("BZPOPMAX b 0", "ZADD b -{0} {0}"),
        ("BLPOP b 0", CALL + " RPUSH b {}"),
        ("BZPOPMIN b 0", CALL + " ZADD b {0} {0}"),
        ("BZPOPMIN b 0", CALL + " ZADD b 0 1"),
        ("BZPOPMIN b 0", "ZADD b 0 1"),
    ],
)
def test_pushes_behind_a_reserved_element_do_not_wait(served, wait, push):
    pusher, waiter = served.client(1), served.client(2)
    post(waiter, wait)
    served.run(40)
    wake = delay_frames(served.cluster.nodes[2], lambda _peer, each: isinstance(each, Reserved))
    post(pusher, "|".join(map(push.format, "123")))
    served.run(20)
    replies = pusher.messages()
    assert (wake(), len(replies)) == (1, 3)
    assert "1" in str(waiter.next())


def test_only_the_ends_at_which_clients_pop_count(served):
    """A job queue's workers wait on one key of a slot, and its producers push to another."""
    popping, moving = served.client(2), served.client(2)
    post(popping, "BZPOPMIN {b}marker 0")
    post(moving, "BLMOVE {b}waiting {b}active RIGHT LEFT 0")
    served.run(40)
    ends = served.fronts[1].node.reservations.popped_ends
    assert [ends(b"{b}" + name) for name in (b"marker", b"waiting", b"active", b"x")] == [
        b"<",
        b">",
        b"",
        b"",
    ]


def test_a_client_that_has_left_the_other_end_delays_no_push(served):
    pusher, waiter, other = served.client(1), served.client(2), served.client(2)
    post(waiter, "BRPOP b 0")
    assert other.call("BLPOP", "b", 0.1) is None
    served.run(40)
    wake = delay_frames(served.cluster.nodes[2], lambda _peer, each: isinstance(each, Reserved))
    post(pusher, "LPUSH b 1|LPUSH b 2")
    served.run(20)
    assert (len(pusher.messages()), wake()) == (2, 1)


READS = ["XREAD BLOCK 0 STREAMS b $", "XREADGROUP GROUP g one BLOCK 0 STREAMS b >"]
ADD = "XADD b * job first"
REMOVALS = [
    "XADD b MAXLEN 1 * job second",
    "XADD b MINID 99999999999999 * job second",
    "XADD b * job second|XADD b MAXLEN 2 * job third",
    "XTRIM b MAXLEN 0",
    "XDEL b 1 99999999999999",
    "XDELEX b IDS 1 99999999999999",
    "DEL b",
    "DEL a b",
    "SET b text",
    "RENAME b {b}2",
    "RENAME b c",
    "PEXPIRE b 1",
    "PEXPIREAT b 1",
    "FLUSHALL",
    "MULTI|XTRIM b MAXLEN 0|EXEC",
    "MULTI|XADD b MAXLEN 1 * job second|INCR a|EXEC",
    "MULTI|XADD b MAXLEN 2 * job second|XADD b MAXLEN 2 * job third|EXEC",
    "MULTI|XADD b * job second|XTRIM b MAXLEN 1|INCR a|EXEC",
    f"{CALL} xtrim 0 MAXLEN 0",
    f"{CALL} xadd 0 MAXLEN 1 * job second",
    "EVAL redis.call('incr',KEYS[2])redis.call('del',KEYS[1]) 2 b a",
]


def block_reader(site, client, read):
    pipeline(client, "DEL a b", "XADD b 1-1 job old", "XGROUP CREATE b g $")
    post(client, read)
    site.run(40)


@pytest.mark.slow
@checks(request_rules.ENTRY_KEPT_FOR_READER)
@pytest.mark.parametrize("read", [*READS, "XREAD BLOCK 0 STREAMS a b $ $"])
@pytest.mark.parametrize("add", [ADD, f"{CALL} xadd 0 * job first"], ids=["plain", "script"])
def test_a_blocked_reader_gets_the_next_entry_whatever_follows(site, clients, read, add):
    """In the pipeline of the XADD, which goes to another node each time."""
    for number, removal in enumerate(REMOVALS):
        reader, writer = site.client(1 + number % 3), clients[number // 3 % 3]
        block_reader(site, reader, read)
        lines = f"{add.replace('*', '99999999999999') if 'XDEL' in removal else add}|{removal}"
        post(writer, lines)
        assert "ERR" not in str(last_reply(writer, lines)), removal
        site.run(40)
        assert "first" in str(reader.messages()), removal


@checks(request_rules.ENTRY_KEPT_FOR_READER)
@pytest.mark.parametrize("read", READS)
def test_only_a_removal_waits_for_a_woken_reader(site, clients, monkeypatch, read):
    reader, writer, other = clients
    block_reader(site, reader, read)
    harmless = [ADD, ADD, "XADD b MAXLEN 3 * job 3", "XADD b MAXLEN ~ 1000 * job 4", "XADD b MINID 1 * job 5"]
    if read == READS[0]:
        harmless += ["XLEN b", "XTRIM b MAXLEN 5", "XDEL b 1-1", "EXPIRE b 60", f"{CALL} xtrim 0 MAXLEN 9"]
    with monkeypatch.context() as patch:
        patch.setattr(BlockedClient, "_try", never_sent)
        began_ms = site.cluster.nodes[1].api.now_ms()
        pipeline(writer, *harmless)
        assert site.cluster.nodes[1].api.now_ms() - began_ms < RESERVED_MS_MAX / 2
        post(other, "XADD b MAXLEN 5 * job 6")
        site.run(40)
        assert not other.read()
    assert other.next()


def test_a_reader_of_the_last_entry_gets_the_first_that_comes(site, clients):
    reader, writer, _ = clients
    post(reader, "XREAD BLOCK 0 STREAMS b +")
    site.run(40)
    pipeline(writer, ADD, "XADD b * job second")
    assert "first" in str(reader.next())


@pytest.mark.slow
def test_a_pipeline_that_serves_many_clients_overtakes_none(site, clients):
    """Together, its waits last longer than a reservation."""
    keys = [f"{{b}}{number}" for number in range(150)]
    readers, now_ms = [site.client(2) for _ in keys], site.cluster.nodes[1].api.now_ms
    for reader, key in zip(readers, keys, strict=True):
        post(reader, f"XREAD BLOCK 0 STREAMS {key} $")
    site.run(40)
    began_ms = now_ms()
    pipeline(clients[2], *(line for key in keys for line in (f"XADD {key} * job first", f"DEL {key}")))
    assert now_ms() - began_ms > RESERVED_MS_MAX
    site.run(40)
    assert all("first" in str(reader.messages()) for reader in readers)
