"""What operators ask a node: statistics, SLOWLOG, LATENCY, MONITOR, pauses, saves, WAIT and Sentinel."""

from __future__ import annotations

import re

import pytest

from tests.support.server.harness import Site, request
from tests.support.server.served_cluster import ServedCluster


def test_info_has_every_field_of_redis_in_its_section(served, redis_7_0):
    def fields(text):
        sections = [section.split("\r\n", 1) for section in text.split("# ")[1:]]
        return {
            (title, name) for title, rest in sections for name in re.findall(r"^(\w+):", rest, re.MULTILINE)
        }

    missing = fields(redis_7_0.ask([b"INFO"]).decode()) - fields(served.client().call("INFO"))
    assert not {name for _, name in missing if not name.startswith(("db", "errorstat", "listener"))}


def test_calls_errors_and_lookups_are_counted_as_by_redis(served, redis_server):
    """On the fast path, in transactions and in scripts."""
    client = served.client(served.cluster.leader(3))  # it counts the reads in entries
    client.call("GET", "before")
    redis_server.reset(2)
    for line in [
        "CONFIG RESETSTAT",
        "SET a 1",
        "GET a",
        "GET b",
        "GET",
        "LPUSH a f",
        "HGET a f",
        "LLEN c",
        "HSET h f v",
        "HGET h g",
        "NOPE",
        "MGET a b c",
        "CLIENT ID",
        "STRLEN a",
        "MULTI",
        "INCR a",
        "GET a",
        "EXEC",
        "MULTI",
        "GET a",
        "DISCARD",
        "EVAL redis.call('get','b') 0",
        "OBJECT ENCODING a",
    ]:
        client.call(*line.split())
        redis_server.ask(line.encode().split())
    counted = re.compile(r"(cmdstat\S+?,)usec\S+(rejected\S+)|((?:errorstat|keyspace_|total_error)\S+)")
    theirs = redis_server.ask([b"INFO", b"all"]).decode()
    assert sorted(counted.findall(client.call("INFO", "all"))) == sorted(counted.findall(theirs))


def test_a_slow_pipeline_is_logged_once_by_its_costliest_command():
    with Site(groups=1, latency_monitor_threshold=10) as site:
        client = site.client()
        client.ask("GET", "a")
        site.node.held = True
        client.send(request("GET", "a") + request("LRANGE", "k" * 200, "0", "-1"))
        site.tick(30)
        site.node.release()
        client.expect(b"$-1\r\n*0\r\n")
        ((_, _, usec, words, address, _),) = site.front.command_logs.slow.entries
        assert (usec, address) == (30_000, client.connection.address)
        assert words[:2] == [b"LRANGE", b"k" * 128 + b"... (72 more bytes)"]
        assert client.ask("LATENCY", "LATEST").endswith(b":30\r\n:30\r\n")
        assert b"high 30 ms" in client.ask("LATENCY", "GRAPH", "command")
        assert b"SLOWLOG" in client.ask("LATENCY", "DOCTOR")
        assert client.ask("LATENCY", "HISTOGRAM", "get").endswith(b":1\r\n:1\r\n:32768\r\n:2\r\n")
        assert b"usec_get:p50=0.000,p99=30719.000" in client.ask("INFO", "latencystats")


def test_monitor_and_slowlog_show_text_as_text_and_no_passwords():
    with Site(slowlog_log_slower_than=0) as site:
        monitor, client = site.client(), site.client()
        monitor.ask("MONITOR")
        for words in (
            ["SELECT", "2"], ["GET", "a"], ["SET", "a", b'"\r\n\xff'],
            ["EVAL", "redis.call('get', 'a')", "0"],
            ["AUTH", "secret"], ["HELLO", "2", "AUTH", "u", "secret"], ["ACL", "SETUSER", "u", ">secret"],
            ["CONFIG", "SET", "masterauth", "secret"],
        ):  # fmt: skip
            client.ask(*words)
        lines = monitor.read().splitlines()
        assert lines[2].endswith(rb'[2 %b] "SET" "a" "\"\r\n\xff"' % client.connection.address.encode())
        assert lines[4].endswith(b'[2 lua] "get" "a"')
        assert client.ask("SLOWLOG", "LEN") == b":9\r\n"
        assert b"secret" not in monitor.read() + client.ask("SLOWLOG", "GET", "-1")


def test_a_monitor_that_does_not_read_is_disconnected():
    with Site(pubsub_output_buffer_limit=100_000) as site:
        monitor, client = site.client(), site.client()
        monitor.ask("MONITOR")
        for _ in range(30):
            client.ask("EXISTS", *[bytes(10_000)] * 10)
        assert monitor.closed


def test_a_pause_holds_writes_or_everything_until_it_ends(site):
    admin, writer, reader = site.client(), site.client(), site.client()
    writer.ask("SET", "a", "1")
    admin.ask("CLIENT", "PAUSE", "9000", "WRITE")
    writer.send(request("GET", "a") + request("INCR", "a"))
    writer.expect(b"$1\r\n1\r\n")
    admin.ask("CLIENT", "PAUSE", "50")
    reader.send(request("GET", "a"))
    assert not reader.read()
    site.tick(100)
    reader.expect(b"$1\r\n1\r\n")
    admin.ask("CLIENT", "UNPAUSE")
    writer.expect(b":2\r\n")


def test_wait_counts_the_replicas_that_have_the_writes(served):
    client = served.client()
    client.call("SET", "a", 1)
    assert (client.call("WAIT", 2, 0), client.call("WAITAOF", 1, 2, 0)) == (2, [1, 2])
    served.cluster.paused.add(3)
    client.call("SET", "a", 2)
    assert (client.call("WAIT", 1, 0), client.call("WAIT", 2, 200)) == (1, 1)
    assert len(client.call("ROLE")[2]) == 1


@pytest.mark.parametrize(
    ("port", "listed"), [("client_port", "client_port"), ("primary_port", "replica_port")]
)
def test_info_lists_the_replicas_at_a_port_that_the_client_can_use(served, port, listed):
    served.cluster.crash(2)
    served.run(3000)
    client, peer = served.client(port=port), served.fronts[1].node.members[2]
    number = getattr(peer, listed)
    assert client.call("ROLE") == ["master", 0, [[peer.host, str(peer.replica_port), "0"]]]
    assert [line for line in client.call("INFO", "replication").split() if "slave" in line] == [
        "connected_slaves:1",
        f"slave0:ip={peer.host},port={number},state=online,offset=0,lag=0",
    ]
    assert "slave0" not in served.client(port="replica_port").call("INFO", "replication")


def test_save_makes_snapshots_from_which_databases_and_settings_return(served):
    client = served.client()
    before = client.call("LASTSAVE")
    client.call("CONFIG", "SET", "maxmemory-samples", 9)
    client.call("SELECT", 5)
    client.call("MSET", "a", 1, "b", 1)
    client.call("EXPIRE", "a", 999)
    served.run(100)
    assert client.call("SAVE") == "OK"
    assert client.call("LASTSAVE") > before
    assert "keys.count" in client.call("MEMORY", "STATS")
    served.cluster.crash(1)
    node = served.cluster.boot(1)
    assert node.api.info()["keyspace"] == {"db5": "keys=2,expires=1,avg_ttl=0,subexpiry=0"}
    assert node.api.config.maxmemory_samples == 9


def test_info_counts_the_writes_since_the_last_save(served):
    client, writer = served.client(), served.client(2)
    for count in (2, 1):
        assert client.call("SAVE") == "OK"
        assert client.info("rdb_changes_since_last_save") == "0"
        for key in "ab"[:count]:
            writer.call("SET", key, 1)
            writer.call("GET", key)
        served.run(1000)
        assert client.info("rdb_changes_since_last_save") == str(count)


def test_sentinels_name_a_living_node_and_announce_the_next():
    with ServedCluster(sentinel_port=26379, sentinel_replica_port=9379) as served:
        master = served.cluster.leader(0)
        client, subscriber = (
            served.client(node, port="sentinel_port") for node in served.fronts.keys() - {master}
        )
        subscriber.call("SUBSCRIBE", "+switch-master")
        assert served.client(master).call("PUBLISH", "+switch-master", "forged") == 0
        old = client.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")
        assert [len(client.call("SENTINEL", each, "mymaster")) for each in ("REPLICAS", "SENTINELS")] == [
            2,
            2,
        ]
        assert client.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "other") is None
        assert "unknown command" in str(client.call("GET", "a"))
        served.cluster.crash(master)
        message = subscriber.next()[2].split()
        assert message == ["mymaster", *old, *client.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")]
        assert int(message[-1]) == 7000 + served.cluster.leader(0)


@pytest.mark.parametrize("destination", ["{b}d", "a"])
def test_a_blocked_client_has_its_element_before_later_commands_see_it(served, destination):
    """Its node is slow; the others look at once after the push."""
    leader = served.cluster.leader(1)
    slow = min(served.fronts.keys() - {leader, served.cluster.leader(3)})
    waiter, pusher, other = served.client(slow), served.client(leader), served.client(6 - slow - leader)
    waiter.post("BLMOVE", "b", destination, "LEFT", "LEFT", 0)
    served.run(100)
    served.cluster.paused.add(slow)
    assert pusher.call("RPUSH", "b", "job") == 1
    pusher.post("LPOP", "b")
    other.post("LLEN", destination)
    served.run(60)
    served.cluster.paused.clear()
    assert (waiter.next(), pusher.next(), other.next()) == ("job", None, 1)


def test_a_cancelled_bgsave_is_neither_done_nor_failed(served):
    client = served.client()
    client.call("SET", "a", 1)
    assert "not in progress" in str(client.call("BGSAVE", "CANCEL"))
    client.send(request("BGSAVE") + request("BGSAVE", "CANCEL"))
    assert [client.next(), client.next()] == ["Background saving started", "Background saving cancelled"]
    served.run(200)
    fields = ("rdb_bgsave_in_progress", "rdb_saves", "rdb_last_bgsave_status")
    assert list(map(client.info, fields)) == ["0", "0", "ok"]
    assert (client.call("SAVE"), client.info("rdb_saves")) == ("OK", "1")


def test_shutdown_safe_stops_no_node_that_a_quorum_needs(served):
    stopped = []
    served.fronts[1].stop_node = lambda: stopped.append(1)
    served.client().post("SHUTDOWN", "SAFE", "FAILOVER")
    served.cluster.paused.add(3)
    served.run(3000)
    assert "would have no quorum" in str(served.client().call("SHUTDOWN", "SAFE"))
    assert stopped == [1]
    served.client().post("SHUTDOWN", "SAFE", "FORCE")
    served.cycle()
    assert stopped == [1, 1]
