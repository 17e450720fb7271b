"""Statistics and events show what clients did, not how the node has carried it out."""

from __future__ import annotations

import re
import shlex
from collections import Counter

import pytest

from redraft.replica.state.group_transactions import YES
from redraft.server.clients.connection import FAST_PATH
from redraft.server.diagnostics.command_stats import ERROR_CODES_MAX
from tests.support.server.harness import request
from tests.support.server.locks import lock, step
from tests.support.server.served_cluster import ServedCluster

# Lines are pipelines.  The keys "b", "c" and "a" are in three groups.
TRAFFIC = {
    "rejected": ["SET a 1; GET a; GET; NOPE; LPUSH a x; PING"],
    "several groups": ["MSET a 1 b 2", "MGET a b c", "EXISTS a b c", "DEL a b c"],
    "copies": ["SADD a 1 2", "SADD b 2", "SINTER a b", "SUNION a b c"],
    "errors in EXEC": [
        "MULTI; SET a 1; MGET a {a}b; LPUSH a x; ECHO '\n-NO error'; INCRBY a x; EXEC",
        "MULTI; SET b 1; HGET a f; EXEC",
    ],
    "reads in EXEC": ["MSET a 1 b 2", "MULTI; GET a; GET b; GET c; EXEC"],
    "aborted": ["WATCH a", "SET a 1", "MULTI; SET b 1; GET a; EXEC", "MULTI; GET a; NOPE; EXEC"],
    "script": ["""EVAL "redis.call('set', 'a', 1) return redis.call('mget', 'a', 'b')" 0"""],
    "pops": ["RPUSH a 1 2 3", "BLPOP c a 1", "LMPOP 2 b a LEFT", "LMOVE a b LEFT LEFT", "RENAME b c"],
}


def counters(info):
    found = Counter()
    for name, calls, rejected, failed in re.findall(
        r"(cmdstat\S+?):calls=(\d+)\S*rejected_calls=(\d+),failed_calls=(\d+)", info
    ):
        found.update({name: int(calls), f"{name} rejected": int(rejected), f"{name} failed": int(failed)})
    pattern = r"(?m)^(errorstat_\w+|keyspace_\w+|total_error_replies|total_commands_processed):\D*(\d+)"
    found.update({name: int(count) for name, count in re.findall(pattern, info)})
    return +found


@pytest.mark.parametrize("kind", TRAFFIC)
def test_counters_are_those_of_redis(served, redis_server, kind):
    client, others = served.client(2), [served.client(1), served.client(3)]
    redis_server.reset(2)
    for line in ["CONFIG RESETSTAT", *TRAFFIC[kind]]:
        commands = [shlex.split(command) for command in line.split("; ")]
        client.send(b"".join(request(*words) for words in commands))
        for words in commands:
            client.next()
            redis_server.ask([word.encode() for word in words])
    ours = counters(client.call("INFO", "all"))
    for other in others:
        ours += Counter({name: int(other.info(name)) for name in ("keyspace_hits", "keyspace_misses")})
    theirs = counters(redis_server.ask([b"INFO", b"all"]).decode())
    assert ours == theirs


def test_keymiss_is_published_once_for_each_key_that_a_client_misses(served):
    client, subscriber = served.client(1), served.client(2)
    client.call("CONFIG", "SET", "notify-keyspace-events", "Em")
    subscriber.call("SUBSCRIBE", "__keyevent@0__:keymiss")
    served.run(200)
    for line in ("RPUSH a 1 2", "RENAME a b", "BLPOP c b 1", "MGET a {b}x", "SUNION c {b}y"):
        client.call(*line.split())
    served.run(200)
    assert sorted(each[2] for each in subscriber.messages()) == ["a", "c", "{b}x", "{b}y"]


def test_monitor_omits_malformed_commands(served):
    client, monitor = served.client(), served.client()
    monitor.call("MONITOR")
    client.call("GET")
    client.call("GET", "a")
    assert [line.partition("] ")[2] for line in monitor.messages()] == ['"GET" "a"']


def test_monitor_shows_select_with_its_new_database(served):
    client, monitor = served.client(), served.client()
    monitor.call("MONITOR")
    client.call("SELECT", "1")
    assert [line.split()[1] for line in monitor.messages()] == ["[1"]


def test_an_error_counts_when_its_command_had_to_wait_for_a_lock(site):
    """It leaves the fast path for that."""
    client = site.client()
    client.ask("GET", "a")
    assert client.connection.state is FAST_PATH
    assert lock(site, 1, "SET a x") == YES
    client.send(request("INCR", "a"))
    step(site, b"COMMIT", 1)
    site.reactor.wake()
    assert client.reply().startswith(b"-ERR")
    found = counters(client.ask("INFO", "all").decode())
    assert (found["cmdstat_incr"], found["cmdstat_incr failed"], found["errorstat_ERR"]) == (1, 1, 1)


def test_error_codes_of_scripts_do_not_crowd_out_those_of_the_server():
    with ServedCluster(size=1, groups=1) as served:
        client = served.client()
        for number in range(ERROR_CODES_MAX + 2):
            client.call("EVAL", "return redis.error_reply(ARGV[1])", 0, f"JOB{number} is locked")
        client.call("SET", "text", 1)
        client.call("LPOP", "text")
        client.call("EVAL", "return redis.call('LPOP', 'text')", 0)
        assert client.info("errorstat_WRONGTYPE") == client.info("errorstat_ERR") == "count=2"
