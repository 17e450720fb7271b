"""A mixed pipeline is a batch, but has the order and the errors of its commands sent one by one.

The keys "b", "c" and "a" are in the groups 1, 2 and 3.
"""

from __future__ import annotations

import itertools
import random
import re
import weakref
from unittest import mock

import pytest

from redraft.base.limits import MIB
from redraft.base.resp import split_replies
from redraft.commands.reply import OK, bulk
from redraft.replica.proposals import FENCED, TIMEOUT
from redraft.replica.state.group_transactions import YES
from redraft.server.execution import planner
from redraft.topology.role import ClusterRole
from redraft.transactions.scripting.programs import sha1hex
from redraft.transactions.workspace import workspace
from tests.rules import checks, request_rules, transaction_rules
from tests.support.server.harness import Site, request
from tests.support.server.locks import lock
from tests.support.server.lost_quorum import fail_group
from tests.support.server.served_cluster import ServedCluster

CALL = "EVAL return(redis.call(ARGV[1],KEYS[1],unpack(ARGV,2))) 1"
SOURCE = "return(redis.call('INCR',KEYS[1]))"
SHA = sha1hex(SOURCE.encode()).decode()
LOAD, EXISTS = f"SCRIPT LOAD {SOURCE}", f"SCRIPT EXISTS {SHA}"
OPERATIONS = (
    "SET $ #", "GET $", "INCR $", "APPEND $ #", "GETDEL $", "SET $ # GET", "MSET $ # $ #", "MGET $ $",
    "RENAME $ $", "RPUSH $ # #", "LMOVE $ $ LEFT RIGHT", "LRANGE $ 0 -1", "MOVE $ 2", "PUBLISH news #",
    "GET", "MSET $ # $", "ZUNION 0 $", "OBJECT REFCOUNT $", "SORT $", "NONSENSE", "SELECT 1", "SCAN 0",
    "DEL $ $", "PING", "DBSIZE", "SORT $ BY * GET * STORE $", "XGROUP CREATE $ g 0 MKSTREAM",
    "XINFO GROUPS $", "XGROUP DESTROY $ g", "XGROUP CREATE $", "XGROUP NONSENSE $", "XINFO HELP", "XINFO",
    "OBJECT ENCODING $", "OBJECT HELP", "OBJECT FREQ $", "MEMORY USAGE $", "MEMORY USAGE", "DBSIZE 1",
    "JSON.SET $ . [#]", "JSON.DEBUG MEMORY $", "MULTI; SET $ #; OBJECT ENCODING $; EXEC",
    f"{CALL} $ INCR", f"{CALL} news PUBLISH #", "EVALSHA unknown 0", "EVAL return(1) x",
    "MULTI; INCR $; PUBLISH news #; GET $; EXEC", f"MULTI; SET $ #; {CALL} $ GET; PUBLISH news #; EXEC",
    "MULTI; INCR $; INCR $; EXEC", "MULTI; INCR $; GET; EXEC", "MULTI; INCR $; PING; EXEC", "WATCH $",
    f"MULTI; ECHO #; {CALL} $ INCR; PING 1 2; GET $; EXEC", "MULTI; PUBLISH news #; ECHO #; INCR $; EXEC",
    "MULTI; ECHO #; EXEC", "MULTI; MSET $ # $ #; ECHO #; EXEC", "CLIENT SETNAME #", "CLIENT GETNAME",
    "CLIENT SETNAME", LOAD, EXISTS, f"EVALSHA {SHA} 1 $", "SCRIPT FLUSH", "MULTI; SCRIPT FLUSH; EXEC",
    f"EVAL {SOURCE} 1 $", f"{EXISTS} unknown", "HELLO 3",
)  # fmt: skip


def post(client, text):
    """Send a pipeline, and return the number of its commands."""
    lines = text.split(";")
    client.send(b"".join(request(*line.split()) for line in lines))
    return len(lines)


def ask_all(site, client, text):
    count = post(client, text)
    for _ in range(1000):
        if len(split_replies(client.read())) < count:
            site.tick(10)
        else:
            break
    return [client.reply() for _ in range(count)]


def let_time_pass(site, client, count):
    """Tick until the client has `count` replies, and return how often `leader_wait_ms` has passed."""
    began_ms = site.node.clock_ms
    for _ in range(200):
        if len(split_replies(client.read())) == count:
            break
        site.tick(250)
    return (site.node.clock_ms - began_ms) / site.node.config.leader_wait_ms


@checks(request_rules.BATCH_RETURNS_ITS_REST)
@pytest.mark.parametrize("seed", range(24))
@pytest.mark.slow
def test_pipeline_equals_its_commands_one_by_one(seed, monkeypatch):
    rng, results = random.Random(seed), []
    monkeypatch.setattr(workspace, "SMALL_BYTES_MAX", rng.choice((100, 200, MIB)))
    fill = {"$": lambda: rng.choice(("a", "b", "c", "{a}1")), "#": lambda: str(rng.randrange(1000))}
    templates = "; ".join(rng.choices(rng.sample(OPERATIONS, rng.choice((3, 8, 20))), k=60))
    text = "".join(fill[each]() if each in fill else each for each in templates)
    for pipelines in ([text], text.split(";")):
        with Site(ordered_pipelines=seed % 4 == 0) as site:
            client = site.client()
            replies = [reply for each in pipelines for reply in ask_all(site, client, each)]
            calls = {name: (each.calls, each.failed_calls) for name, each in site.front.stats.totals.items()}
            results.append(
                (list(zip(text.split(";"), replies, strict=True)), site.node.publisher.messages, calls)
            )
    for together, alone in zip(*results, strict=True):
        assert together == alone


@checks(request_rules.BATCH_RETURNS_ITS_REST)
@pytest.mark.parametrize("command", ["EXPIRE a 100", "SETBIT c 1 1", "RENAME {a}set {a}other"])
def test_large_value_is_not_copied_into_the_log(site, command):
    client = site.client()
    client.ask("SET", "a", "x" * MIB)
    client.ask("SET", "c", "x" * 50_000)
    client.ask("SADD", "{a}set", *(f"{number:1000}" for number in range(1000)))
    site.node.submitted = []
    replies = ask_all(
        site, client, f"INCR b; {CALL} b INCR; {command}; {CALL} b INCR; DEL a {{a}}set; INCR b"
    )
    assert replies[2] in {OK, b":1\r\n"}
    assert replies[-1] == b":4\r\n"
    assert sum(len(data) for _, data, _, _ in site.node.submitted) < 10_000


@pytest.mark.parametrize(
    "command",
    [
        "SORT {b}1",
        "XGROUP CREATE {b}1 g 0 MKSTREAM",
        "XINFO GROUPS {b}1",
        "OBJECT ENCODING b",
        "MEMORY USAGE b",
        "PING",
        "ECHO 1",
        "SELECT 0",
        "ASKING",
        "ACL WHOAMI",
        "CLUSTER KEYSLOT b",
        "CLIENT GETNAME; CLIENT ID",
        LOAD,
        "MULTI; PING; EXEC",
        "MULTI; ECHO 1; INCR {b}1; PING; EXEC",
        "MULTI; INCR {b}1; TIME; INCR {b}1; EXEC",
    ],
)
def test_command_does_not_end_its_batch(site, command):
    site.node.submitted = []
    assert ask_all(site, site.client(), ";".join([f"{command}; {CALL} b INCR"] * 20))[-1] == b":20\r\n"
    assert len(site.node.submitted) < 10


@pytest.mark.parametrize(
    ("setup", "turn"),
    [
        ("HELLO 3; CLIENT TRACKING ON", f"GET {{b}}1; {CALL} b INCR"),
        ("SET a " + "x" * MIB, f"GET {{b}}1; {CALL} b INCR"),
        ("MONITOR", "MSETNX {b}1 1 c 1; INCR b"),
    ],
    ids=["tracking", "one large value", "monitor"],
)
def test_circumstance_does_not_end_the_batches(site, setup, turn):
    client = site.client()
    ask_all(site, site.client() if setup == "MONITOR" else client, setup)
    site.node.submitted = []
    replies = ask_all(site, client, ";".join([turn, turn, "GET a", *[turn] * 48]))
    assert replies[-1] == b":50\r\n"
    assert len(site.node.submitted) < 20


@pytest.mark.parametrize("is_ordered", [False, True])
@pytest.mark.parametrize(
    "turn",
    [
        "CLIENT CACHING YES; MULTI; PTTL $; GET $; EXEC",
        f"CLIENT CACHING YES; EVALSHA {SHA} 1 $",
        f"{LOAD}; EVALSHA {SHA} 1 $",
        f"{EXISTS}; EVALSHA {SHA} 1 $",
        "CLIENT REPLY SKIP; INCR $",
        "CLIENT REPLY OFF; INCR $; CLIENT REPLY ON",
        "MULTI; TIME; INCR $; EXEC",
        "MULTI; INCR $; TIME; EXEC",
        "MULTI; INCR $; TIME; GET $; EXEC",
        "MULTI; INCR $; PING; EXEC",
        f"MULTI; TIME; EVALSHA {SHA} 1 $; TIME; EXEC",
    ],
)
def test_command_that_needs_no_group_costs_no_round(turn, is_ordered):
    with Site(ordered_pipelines=is_ordered) as site:
        client = site.client()
        ask_all(site, client, LOAD + "; HELLO 3; CLIENT TRACKING ON OPTIN" * ("CACHING" in turn))
        site.node.held, rounds = True, 0
        post(client, ";".join(turn.replace("$", key) for key in "abc" * 20) + "; ECHO end")
        while not client.read().endswith(bulk(b"end")):
            rounds += 1
            assert rounds <= 12
            site.node.release()
            site.tick(10)
        assert b"\n-" not in client.read()


def test_caching_applies_to_its_own_read_only(site):
    client = site.client()
    ask_all(site, client, "HELLO 3; CLIENT TRACKING ON OPTIN")
    yes = "CLIENT CACHING YES"
    ask_all(site, client, f"GET 1; {yes}; GET 2; GET 3; {yes}; MULTI; GET 4; GET 5; EXEC; GET 6")
    ask_all(site, client, f"{CALL} 7 GET; {yes}")
    ask_all(site, client, "GET 8; GET 9")
    assert site.front.tracking.keys.keys() == {b"2", b"4", b"5", b"8"}


@pytest.mark.parametrize("form", ["$", "MULTI; $; EXEC", "WATCH a; MULTI; $; EXEC"])
@pytest.mark.parametrize(("mode", "word", "keys"), [("OPTIN", "YES", {b"2"}), ("OPTOUT", "NO", {b"1", b"3"})])
def test_caching_applies_to_its_own_script_only(site, form, mode, word, keys):
    client = site.client()
    ask_all(site, client, f"HELLO 3; CLIENT TRACKING ON {mode}")
    first, second, third = (form.replace("$", f"{CALL} {key} GET") for key in "123")
    second = (
        second.replace("MULTI", f"CLIENT CACHING {word}; MULTI")
        if form != "$"
        else f"CLIENT CACHING {word}; {second}"
    )
    ask_all(site, client, f"{first}; {second}; {third}")
    assert site.front.tracking.keys.keys() == keys


@pytest.mark.parametrize("seed", range(4))
def test_client_reply_suppresses_the_same_replies_in_a_pipeline(seed, monkeypatch):
    monkeypatch.setattr(planner, "REPLIES_BYTES_MAX", 20)
    modes = [f"CLIENT REPLY {mode}" for mode in ("ON", "ON", "OFF", "SKIP", "SKIP", "x")]
    others = ["INCR a", "INCR b", f"{CALL} c INCR", "MULTI; INCR a; EXEC", "DBSIZE", "ECHO 1", "NONSENSE"]
    text, received = ";".join(random.Random(seed).choices(modes + others, k=80)), []
    for pipelines in ([text], text.split(";")):
        with Site() as site:
            client = site.client()
            for each in pipelines:
                post(client, each)
                site.tick(10)
            received.append(client.read())
    assert received[0] == received[1]


@pytest.mark.parametrize("waits", [False, True])
def test_script_is_looked_up_again_after_another_clients_flush(site, waits):
    client, other = site.client(), site.client()
    later = f"{EXISTS}; {LOAD}"
    post(client, f"{LOAD}; BLPOP a 0; {later}" if waits else LOAD)
    assert other.ask("SCRIPT", "FLUSH") == OK
    if waits:
        other.ask("RPUSH", "a", "1")
    else:
        post(client, later)
    site.tick(100)
    assert split_replies(client.read())[-2] == b"*1\r\n:0\r\n"
    assert other.ask(*EXISTS.split()) == b"*1\r\n:1\r\n"


@pytest.mark.parametrize("rounds", range(5))
def test_another_clients_flush_fails_at_most_one_call_after_its_load(site, rounds):
    client, other = site.client(), site.client()
    site.node.held = True
    count = post(client, ";".join([f"{LOAD}; EVALSHA {SHA} 1 a"] * 4))
    for _ in range(rounds):
        site.node.release()
        site.tick(10)
    site.node.held = False
    assert other.ask("SCRIPT", "FLUSH") == OK
    site.node.release()
    site.tick(10)
    assert sum(client.reply().startswith(b"-NOSCRIPT") for _ in range(count)) <= 1


def test_time_never_runs_backward_in_a_pipeline(monkeypatch):
    turns = ["TIME", "EVAL return(redis.call('TIME')) 0", "MULTI; TIME; EXEC", "MULTI; TIME; INCR a; EXEC",
             "MULTI; INCR a; TIME; EXEC", "MULTI; TIME; INCR a; TIME; INCR b; TIME; EXEC",
             "MULTI; TIME; EVAL return(1) 0; EXEC",
             "MULTI; INCR a; INCR b; PUBLISH news 1; TIME; EXEC"]  # fmt: skip
    with ServedCluster() as served:
        client, ticks = served.client(1), itertools.count(int(served.fronts[1].node.wall_ms()))
        for front in served.fronts.values():  # A script may run on any node.
            monkeypatch.setattr(front.node, "wall_ms", ticks.__next__)
        text = ";".join(map(";".join, itertools.product(turns, repeat=2)))
        replies = b"".join(client.reply() for _ in range(post(client, text)))
        times = [(int(s), int(us)) for s, us in re.findall(rb"\$10\r\n(\d+)\r\n\$\d\r\n(\d+)", replies)]
        assert len(times) == text.count("TIME")
        assert times == sorted(times)


def test_large_values_in_every_turn_cost_no_batch_each(site):
    client = site.client()
    client.ask("MSET", *(word for at in range(10) for word in (f"{{b}}{at}", "x" * 300_000)))
    site.node.submitted = []
    ask_all(site, client, ";".join(f"GET {{b}}{at}; {CALL} b INCR" for at in range(10)))
    assert len(site.front.scripts.large_keys) <= 2


def test_tracking_client_hears_of_what_a_later_script_has_read(site):
    """The first reply is sent before the script runs."""
    client = site.client()
    ask_all(site, client, "HELLO 3; CLIENT TRACKING ON")
    site.node.held = True
    post(client, "GET a; EVAL return(redis.call('GET','c')) 0")
    site.node.held = False
    site.node.release()
    site.tick(10)
    client.expect(b"_\r\n_\r\n")
    assert b"c" in site.front.tracking.keys


def test_large_replies_wait_for_their_client(site):
    client, value = site.client(), b"x" * 100_000
    client.ask("SET", "a", value)
    post(client, ";".join([f"GET a; {CALL} b INCR"] * 300))
    assert int(site.client().ask("INCRBY", "b", "0")[1:]) < 150
    client.expect(b"".join(bulk(value) + b":%d\r\n" % number for number in range(1, 301)))


@pytest.mark.parametrize("neighbor", ["INCR b", f"{CALL} b INCR"])
def test_lost_group_fails_only_the_commands_that_need_it(site, neighbor):
    client = site.client()
    fail_group(site, 0)
    site.node.led_by[3] = 0
    count = post(client, ";".join([f"{neighbor}; MSET a 1 c 1; MSET {{b}}1 1 c 1"] * 30))
    assert let_time_pass(site, client, count) < 3
    replies = [client.reply() for _ in range(count)]
    assert replies[::3] == [b":%d\r\n" % number for number in range(1, 31)]
    assert {each.split()[0] for each in replies[1::3]} == {b"-CLUSTERDOWN"}
    assert set(replies[2::3]) == {OK}


@pytest.mark.parametrize("neighbor", ["INCR b", f"{CALL} b INCR"])
def test_group_that_is_lost_during_the_commit_leaves_the_outcome_of_its_pipeline_unknown(site, neighbor):
    client = site.client()
    lost = fail_group(site, b"PREPARE")
    count = post(client, ";".join([f"{neighbor}; MSET a 1 {{c}}1 1"] * 10))
    site.tick(site.node.config.request_timeout_ms + 1)
    lost[0].fail(TIMEOUT)
    let_time_pass(site, client, count)
    assert {client.reply().split()[0] for _ in range(count)} == {b"-TIMEOUT"}
    assert site.client().ask("MSET", "{b}1", "1", "c", "1") == OK


def test_client_pause_holds_the_later_steps(site):
    client, other = site.client(), site.client()
    site.node.held = True
    post(client, f"INCR b; {CALL} b INCR")
    post(other, "CLIENT PAUSE 60000 WRITE")
    site.node.held = False
    site.node.release()
    site.tick(100)
    site.tick(100)
    other.expect(OK)
    assert other.ask("GET", "b") == bulk(b"1")
    other.ask("CLIENT", "UNPAUSE")
    site.tick(100)
    client.expect(b":1\r\n:2\r\n")


@pytest.mark.parametrize(
    ("later", "replies"),
    [
        ("RENAME b c", [b"-NOPERM"]),
        ("MULTI; RENAME b c; EXEC", [b"+OK", b"+QUEUED", b"-EXECABORT"]),
        ("RENAME b a", [b"+OK"]),
        ("OBJECT NOTHING b; RENAME b a", [b"-ERR", b"+OK"]),
    ],
)
def test_later_steps_obey_new_permissions(site, later, replies):
    client, other = site.client(), site.client()
    assert client.ask("SELECT", "1") == OK
    site.node.led_by[3], leader = 0, site.node.led_by[3]
    count = post(client, f"MSETNX a 1 b 1; {later}")
    assert other.ask("ACL", "SETUSER", "default", "resetkeys", "~a", "~b") == OK
    assert not client.read()
    site.node.led_by[3] = leader
    let_time_pass(site, client, count)
    assert [client.reply().split()[0] for _ in range(count)] == [b":1", *replies]


def test_reply_does_not_wait_for_a_later_step(site):
    client = site.client()
    fail_group(site, 0)
    post(client, "GET b; RENAME a c")
    client.expect(b"$-1\r\n")


def test_locked_key_fails_only_its_command(site):
    """That includes another client's script in the same batch."""
    client, other = site.client(), site.client()
    assert lock(site, 1) == YES
    site.tick()
    other.sock.send(request("EVAL", "return redis.call('incr', KEYS[1])", "2", "c", "{b}1"))
    post(client, f"INCR b; {CALL} b INCR; GET a; {CALL} b INCR; INCR b")
    assert let_time_pass(site, client, 5) < 2
    assert [client.reply().split()[0] for _ in range(5)] == [b":1", b":2", b"-TRYAGAIN", b":3", b":4"]
    other.expect(b":1\r\n")


ON_STREAM = (
    "EVAL redis.call('XADD','a','1','job',1)redis.call('XGROUP','CREATE','a','g','$') 1 a",
    "XREADGROUP GROUP g w BLOCK 0 STREAMS a >",
)
TAKE_ENTRY = "EVAL return(redis.call('XREADGROUP','GROUP','g','c','STREAMS','a','>')) 1 a"


@pytest.mark.parametrize(
    ("node", "before", "wait", "give", "take"),
    [
        (1, "PING", "BLPOP a 0", "RPUSH a job", "LPOP a"),
        (2, "RPUSH {a}1 job", "BLPOP a 0", "RENAME {a}1 a", "LPOP a"),
        (1, "RPUSH {a}1 job", "BLPOP a 0", f"{CALL} {{a}}1 RENAME a", "LPOP a"),
        (3, *ON_STREAM, "XADD a * job 1", "XREADGROUP GROUP g c STREAMS a >"),
        (1, *ON_STREAM, f"{CALL} a XADD * job 1", TAKE_ENTRY),
        (2, *ON_STREAM, "XGROUP SETID a g 0", "XREADGROUP GROUP g c STREAMS a >"),
        (1, *ON_STREAM, "EVAL redis.call('XGROUP','SETID','a','g',0) 1 a", TAKE_ENTRY),
    ],
)
def test_blocked_client_gets_an_element_before_the_rest_of_the_pipeline(node, before, wait, give, take):
    with ServedCluster() as served:
        worker, client = served.client(1), served.client(node)
        client.call(*before.split())
        post(worker, wait)
        served.run(100)
        post(client, f"{give}; {CALL} b INCR; {take}")
        assert [client.next() for _ in range(3)][1:] == [1, None]
        assert b"job" in worker.reply()


def test_stream_without_consumer_groups_does_not_end_a_batch():
    """Scripts of job queues log events to such a stream, in the slot in which their workers are blocked."""
    with ServedCluster() as served:
        worker, client = served.client(1), served.client(1)
        client.call("XADD", "{a}1", "*", "event", "1")
        post(worker, "BLPOP a 0")
        served.run(100)
        with mock.patch.object(workspace, "observed_keys") as observed_keys:
            post(client, f"{CALL} {{a}}1 XADD * event 2; {CALL} b INCR; {CALL} {{a}}1 XLEN")
            assert [client.next() for _ in range(3)][1:] == [1, 2]
        observed_keys.assert_not_called()


@checks(transaction_rules.WATCH_MISSES_NO_CHANGE)
@pytest.mark.slow
@pytest.mark.parametrize(
    "text",
    [
        f"SET a 1 NX; {CALL} {{a}}1 INCR; DEL a",
        f"{CALL} a SET 1; {CALL} b INCR; {CALL} a DEL",
        f"SADD a x; {CALL} b INCR; SREM a x",
        "SET b 1; RENAME b a; RENAME a b",
        f"MULTI; {CALL} a SET 1; FLUSHALL; EXEC",
    ],
)
def test_watcher_and_cache_hear_of_a_key_that_has_come_and_gone(text):
    with ServedCluster() as served:
        watcher, cache, client = served.client(1), served.client(3, proto=3), served.client(2)
        watcher.call("WATCH", "a")
        cache.call("CLIENT", "TRACKING", "ON")
        cache.call("GET", "a")
        for _ in range(post(client, text)):
            client.next()
        served.run(100)
        assert (watcher.call("MULTI"), watcher.call("EXEC")) == ("OK", None)
        assert b"invalidate" in cache.read()


def test_closed_connection_leaves_no_task_behind(site):
    client = site.client()
    client.ask("SET", "a", "x" * MIB)
    post(client, "MSET b 1 c 1" + "; GET a" * 50)
    task = weakref.ref(client.connection.unfinished.parts[0].remainder)
    client.connection.close()
    assert task() is None
    assert site.front.joined_pipelines == 0


@pytest.mark.parametrize(("others", "is_batched"), [(0, True), (8, False)])
def test_plain_commands_go_to_their_group_if_many_pipelines_share_its_rounds(site, others, is_batched):
    site.node.held = True
    for _ in range(others):
        post(site.client(), "INCR c; PUBLISH news 1; INCR c")
    site.node.submitted = []
    post(site.client(), "INCR b; " * 20 + f"{CALL} b INCR; GET b")
    assert (20 not in [count for _, _, count, _ in site.node.submitted]) == is_batched


def test_time_waits_for_an_earlier_script(site):
    client, site.node.held = site.client(), True
    post(client, f"{CALL} b INCR; TIME")
    meanwhile = site.client().ask("TIME")
    site.node.unix_ms += 1
    site.node.held = False
    site.node.release()
    assert client.reply() == b":1\r\n"
    assert [*map(int, client.reply().split()[2::2])] > [*map(int, meanwhile.split()[2::2])]


def test_ordered_writes_of_a_tracking_client_keep_their_author():
    with Site(ordered_pipelines=True) as site:
        client = site.client()
        ask_all(site, client, "HELLO 3; CLIENT TRACKING ON NOLOOP")
        site.node.held = True
        post(client, "SET a 1; SET b 1; SET c 1")
        site.node.release()
        assert [each.author for each in site.node.waiting] == [client.connection.number] * 3


@pytest.mark.parametrize(
    ("calls", "requests"),
    [(["SCAN 0 COUNT 1", "SCAN x", "SCAN 0 MATCH c", "SCAN 0 COUNT"], 30), (["DBSIZE", "RANDOMKEY"], 32)],
)
def test_reads_of_all_groups_share_their_rounds(site, calls, requests):
    client = site.client()
    client.ask("SET", "b", "1")
    calls = calls * 10
    expected = b"".join(client.ask(*each.split()) for each in calls)
    site.node.held = True
    post(client, ";".join(calls))
    assert len(site.node.waiting) == requests
    site.node.held = False
    site.node.release()
    client.expect(expected)


def test_pipeline_that_a_new_standby_has_refused_does_not_write_later():
    """The node has drained its writes while the pipeline, which it runs step by step, waits for a read."""
    with Site(ordered_pipelines=True) as site:
        node, client = site.node, site.client()
        node.held = True
        post(client, "MSET a 1 b 1; EXISTS a b; MSET a 2 b 2")
        node.role, node.drains_writes = ClusterRole(1, 1, is_standby=True, owner="other"), True
        for _ in range(20):
            while write := next((each for each in node.waiting if each.write), None):
                node.waiting.remove(write)
                if b"PREPARE" in write.data:
                    write.fail(FENCED)
                else:
                    node.execute(write)
            site.tick(10)
        node.held = node.drains_writes = False
        node.release()
        site.tick()
        assert [client.reply()[:9] for _ in range(3)] == [b"-READONLY", b":0\r\n", b"-READONLY"]
        assert site.client().ask("EXISTS", "a", "b") == b":0\r\n"


@pytest.mark.parametrize("last", ["", "; SUNION a c"], ids=["plain", "joined"])
def test_writes_that_large_replies_have_postponed_do_not_follow_a_change_of_role(site, monkeypatch, last):
    """The node has drained its writes while the pipeline waits for another group's read."""
    monkeypatch.setattr("tests.support.server.fake_node.REPLIES_BYTES_MAX", 3000)
    node, client = site.node, site.client()
    site.front.orders_pipelines = False
    client.ask("SET", "b", "x" * 100_000)
    node.held = True
    post(client, "GET a; GETDEL b; SET {b}late 1" + last)
    assert site.front.joined_pipelines == bool(last)
    node.role, node.drains_writes = ClusterRole(1, 1, is_standby=True, owner="other"), True
    site.front.map_changed()
    node.waiting.remove(write := next(each for each in node.waiting if each.write))
    node.execute(write)
    site.tick()
    node.drains_writes = False
    site.front.map_changed()
    node.held = False
    node.release()
    client.read()
    site.tick()
    assert site.client().ask("EXISTS", "b", "{b}late") == b":0\r\n"
    assert client.closed


def test_block_publishes_although_its_client_is_closed_behind_large_replies(site, monkeypatch):
    monkeypatch.setattr("tests.support.server.fake_node.REPLIES_BYTES_MAX", 3000)
    subscriber, client = site.client(), site.client()
    subscriber.ask("SUBSCRIBE", "news")
    client.ask("SET", "a", "x" * 100_000)
    site.node.held = True
    post(client, "GET a; GET a; MULTI; SET b 1; PUBLISH news 1; EXEC; MSET a 1 c 1")
    client.connection.close()
    site.node.held = False
    site.node.release()
    site.tick()
    assert site.client().ask("GET", "b") == bulk(b"1")
    assert subscriber.reply() == request("message", "news", "1")
