"""Keyspace notifications: Redis's events, each once, at every node."""

from __future__ import annotations

import re
import socket
from contextlib import closing
from operator import itemgetter

import pytest

from redraft.replica.state import change_recorder
from redraft.topology.group_changes import MergeGroups, SplitGroup
from redraft.topology.state import Place
from tests.support.cluster.ports import HOST
from tests.support.commands.oracle import Oracle, read_reply
from tests.support.node.groups import put
from tests.support.redis_server import is_newer
from tests.support.server.harness import Site
from tests.support.server.key_events import EVENT
from tests.support.server.served_cluster import ServedCluster

COMMANDS = """
    SET a 1|SET a 2 EX 99|SET a 3 KEEPTTL|SET a 4 NX|SETEX b 99 1|GETSET b 2|INCR b|DECRBY c 2|APPEND c 1
    INCRBYFLOAT c 1.5|SETRANGE c 0 x|SETBIT c 99 1|BITFIELD c SET u8 0 7|BITOP AND b a c|BITOP AND b x y
    MSET a 1 b 2|MSETNX x 1 y 2|GETEX a EX 99|GETEX a PERSIST|EXPIRE a 99|PERSIST a|PERSIST a|GETDEL x
    EXPIRE y 0|RENAME a b|RENAMENX b a|COPY a b|COPY a b REPLACE|MOVE b 1|COPY a c DB 1|DEL a b c|DEL a
    PFADD a x|PFADD a x|PFMERGE b a|UNLINK a b
    RPUSH a 3 2 1 0 9 8 7 6|LPUSHX a 4|LINSERT a AFTER 4 5|LSET a 0 4|LREM a 0 0|LREM a 0 0|LTRIM a 0 7
    LTRIM a 0 -1|SORT a STORE c|SORT x STORE c|LMOVE a b LEFT RIGHT|RPOPLPUSH b a|RPOPLPUSH a a|RPOP a
    LMPOP 2 x a RIGHT COUNT 2|LPOP a 0|LPOP a 99
    SADD a 1 2 3|SADD a 1|SREM a 1|SREM a 1|SMOVE a b 2|SUNIONSTORE c a b|SINTERSTORE c a b|SDIFFSTORE c a b
    SMOVE a c 3|SPOP b|SPOP c 5
    HSET a f 1|HSET a f 1|HSETNX a f 1|HMSET a g 1|HINCRBY a f 1|HINCRBYFLOAT a f 1|HDEL a x|HDEL a f g
    ZADD a 1 m 2 n 3 o 4 p 5 q 6 r|ZADD a 1 m|ZADD a INCR 1 m|ZINCRBY a 1 m|ZUNIONSTORE b 1 a|ZREM a m
    ZINTERSTORE c 2 a b|ZDIFFSTORE c 2 a b|ZRANGESTORE c a 0 1|ZPOPMIN a|ZMPOP 2 x a MAX|ZREMRANGEBYRANK a 0 0
    ZREMRANGEBYSCORE a 0 9|ZREMRANGEBYLEX b - +|GEOADD a 1 1 m|GEORADIUS a 1 1 9 km STORE b
    GEOSEARCHSTORE c a FROMMEMBER m BYRADIUS 9 km|DEL a b c
    XADD a 1-1 f v|XADD a MAXLEN 1 2-1 f v|XGROUP CREATE a g 0|XGROUP CREATE b g 0 MKSTREAM
    XGROUP CREATECONSUMER a g c|XREADGROUP GROUP g d STREAMS a >|XCLAIM a g e 0 2-1|XACK a g 2-1|COPY a c
    XGROUP SETID a g 0|XGROUP DELCONSUMER a g c|XGROUP DESTROY a g|XSETID a 5-1|XTRIM a MAXLEN 5|XDEL a 2-1
    XTRIM c MAXLEN 0|FLUSHALL
"""


@pytest.mark.slow
@pytest.mark.parametrize("form", ["alone", "transaction", "script"])
@pytest.mark.parametrize("groups", [1, 3])
def test_commands_have_the_events_of_redis(groups, form):
    """Between groups only the order for each key is defined."""
    with Site(groups=groups, notify_keyspace_events="EAn") as site, closing(Oracle(databases=16)) as oracle:
        client, ours = site.client(), site.client()
        ours.ask("PSUBSCRIBE", "*")
        oracle.ask([b"CONFIG", b"SET", b"notify-keyspace-events", b"EAn"])
        with socket.create_connection((HOST, oracle.port)) as sock, sock.makefile("rb") as theirs:
            sock.sendall(b"PSUBSCRIBE *\r\n")
            read_reply(theirs)
            for line in re.split(r"[|\n]", COMMANDS.strip()):
                words = line.encode().split()
                script = [b"EVAL", b"return redis.call(unpack(ARGV))", b"0", *words]
                for each in {"alone": [words], "script": [script]}.get(form, [[b"MULTI"], words, [b"EXEC"]]):
                    assert client.ask(*each) == oracle.ask(each), line
                oracle.ask([b"PUBLISH", b"end", b""])
                expected = [each.groups() for each in iter(lambda: EVENT.search(read_reply(theirs)), None)]
                if is_newer() and words == [b"EXPIRE", b"y", b"0"]:  # Valkey has another event for that
                    expected = [(db, event.replace(b"expired", b"del"), key) for db, event, key in expected]
                found, ours.received = EVENT.findall(ours.read()), b""
                order = itemgetter(2) if groups > 1 else len
                assert sorted(found, key=order) == sorted(expected, key=order), line


def subscribers(served):
    clients = {node: served.client(node) for node in served.fronts}
    for client in clients.values():
        client.call("PSUBSCRIBE", "__key*")
    return clients


def events(client):
    return [f"{channel} {message}" for *_, channel, message in client.messages()]


def test_one_setting_makes_every_node_publish_its_classes():
    with ServedCluster(size=4) as served:
        listeners, client = subscribers(served), served.client(2)
        client.call("CONFIG", "SET", "notify-keyspace-events", "Kxm$")
        client.call("SELECT", 3)
        client.call("SET", "a", 1, "PX", 50)
        client.call("LPUSH", "b", 1)
        served.run(300)
        client.call("GET", "a")
        served.run(300)
        for listener in listeners.values():
            assert events(listener) == [
                f"__keyspace@3__:a {event}" for event in ("set", "expired", "keymiss")
            ]


def test_a_failover_neither_loses_nor_repeats_events():
    """The leader dies before it has told the node without a replica."""
    with ServedCluster(size=4, notify_keyspace_events="E$") as served:
        cluster, listeners = served.cluster, subscribers(served)
        leader = cluster.leader(1)
        (stranger,) = (number for number, node in cluster.nodes.items() if 1 not in node.replicas)
        client = served.client(min(cluster.nodes.keys() - {leader, stranger}))
        client.call("SET", "{b}1", 1)
        cluster.silence(leader, stranger)
        client.call("SET", "{b}2", 1)
        cluster.crash(leader)
        client.call("SET", "{b}3", 1)
        served.run(300)
        for node in cluster.nodes:
            assert events(listeners[node]) == [f"__keyevent@0__:set {{b}}{n}" for n in (1, 2, 3)]


@pytest.mark.parametrize("proto", ["2", "3"])
def test_many_messages_arrive_as_if_published_one_by_one(site, proto):
    client, channels = site.client(), site.front.channels
    for words in (("HELLO", proto), ("PSUBSCRIBE", "a*"), ("SUBSCRIBE", "ab"), ("PSUBSCRIBE", "*b")):
        client.ask(*words)
    messages = [(channel, b"%d" % n) for n, channel in enumerate(b"ab a c b ab".split())]
    assert sum(channels.publish(*each) for each in messages) == 8
    site.tick(20)
    expected = client.read()
    channels.publish_many(messages)
    site.tick(20)
    assert client.read() == 2 * expected != b""


# ---- gaps.  Node 4 has no replica of group 1, which node 1 leads. ----


@pytest.fixture
def four():
    with ServedCluster(size=4, notify_keyspace_events="E$", controller=False) as served:
        yield served


def cut_off(served, duration_ms, *words):
    for other in (1, 2, 3):
        served.cluster.partition(4, other)
    served.client().call(*words)
    served.run(duration_ms)
    served.cluster.heal()
    served.run(1500)


@pytest.mark.slow
@pytest.mark.parametrize("cause", ["partition", "congestion", "size", "merge"])
def test_a_gap_disconnects_those_who_may_have_missed_an_event(four, cause, monkeypatch):
    spared = {"news", "__keys", "__keyspace@0__:b", "[ab]*", "news*"}
    for name in (*spared, "__keyevent@0__:set", "*", "__key*__:set"):
        four.client(4).call("PSUBSCRIBE" if "*" in name else "SUBSCRIBE", name)
    if cause == "partition":
        cut_off(four, 6000, "SET", "b", 1)
    elif cause == "merge":
        for other in (1, 2, 3):
            four.cluster.partition(4, other)
        four.client().call("SET", "b", 1)
        put(four.cluster, MergeGroups(1, 2))
        cut_off(four, 20_000, "PING")
    else:
        if cause == "size":
            monkeypatch.setattr(change_recorder, "CHANGES_BYTES_MAX", 1)
        else:
            four.cluster.nodes[1].change_feed.has_room = lambda _peer: False
        four.client().call("SET", "b", 1)
        assert four.client(4 if cause == "size" else 1).info("pubsub_messages_dropped") == "1"
    four.cycle()
    left = {name.decode() for names in four.fronts[4].channels.subscribers.values() for name in names}
    if cause in {"partition", "merge"}:  # A node that is cut off may also have missed published messages.
        assert left == {"__keys", "__keyspace@0__:b"}
    else:
        assert (left, four.client(4).info("pubsub_event_gaps")) == (spared, "1")


@pytest.mark.slow
def test_subscribers_stay_connected_while_no_event_is_lost(four):
    client, feed = four.client(2), four.cluster.nodes[1].change_feed
    feed.has_room = lambda _peer: False
    client.call("SET", "b", "before anybody subscribes")
    feed.has_room = lambda _peer: True
    four.run(6000)
    (listener := four.client(4)).call("PSUBSCRIBE", "__key*")
    four.run(100)
    cut_off(four, 1000, "SET", "b", 1)
    cut_off(four, 6000, "PING")
    four.run(6000)
    client.call("FLUSHALL")
    four.restart(1)
    for command in (Place(1, (1, 2)), Place(1, (3, 1, 2)), SplitGroup(1), MergeGroups(1, 2)):
        put(four.cluster, command)
        four.run(3000)
    client.call("SET", "b", 2)
    four.run(300)
    assert events(listener) == ["__keyevent@0__:set b"] * 2


def test_messages_for_a_node_that_is_cut_off_are_counted(four):
    for channel in ("news", "other"):
        four.client(4).call("PSUBSCRIBE", "n*")  # The first is disconnected.
        cut_off(four, 0, "PUBLISH", channel, "x")
    assert four.client().call("PUBLISH", "news", "x") == 1
    assert four.client().info("pubsub_messages_dropped") == "1"
