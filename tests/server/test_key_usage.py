"""OBJECT FREQ and OBJECT IDLETIME see the uses before them and no others, however a client wraps them."""

from __future__ import annotations

import pytest

from redraft.accel.payload import encode_string
from redraft.base.resp import encode_request
from redraft.commands.rdb.payload import add_footer
from tests.support.commands.oracle import requests_of
from tests.support.requests.wrappings import WRAPPINGS, alone
from tests.support.server.served_cluster import ServedCluster


@pytest.fixture(params=[1, 2, 4], ids=["leader", "follower", "no replica"])
def node(request):
    return request.param


@pytest.fixture(scope="module")
def site():
    with ServedCluster(4, lfu_log_factor=0, lfu_decay_time=0) as started:
        yield started


def statistics(client, wrapping, script):
    """Return the replies to the OBJECT commands of a script."""

    def send(some):
        client.send(b"".join(map(encode_request, some)))
        return [client.reply() for _ in some]

    requests = requests_of(script)
    replies = zip(requests, wrapping(send, requests), strict=True)
    return [reply[1:-2].decode() for words, reply in replies if words[0] == b"OBJECT"]


@pytest.mark.slow
@pytest.mark.parametrize("wrapping", WRAPPINGS)
@pytest.mark.parametrize("other", ["{b}other", "a"], ids=["one group", "two groups"])
def test_the_idle_time_ends_at_the_first_use(site, node, wrapping, other):
    client = site.client(node)
    client.call("CONFIG", "SET", "maxmemory-policy", "noeviction")
    client.call("SET", "b", 1)
    site.run(1100)
    assert statistics(client, wrapping, f"SET {other} 1|TTL b|EXISTS b|OBJECT IDLETIME b") == ["1"]
    client.call("CLIENT", "NO-TOUCH", "ON")
    assert statistics(client, wrapping, "GET b|OBJECT IDLETIME b") == ["1"]
    client.call("CLIENT", "NO-TOUCH", "OFF")
    assert statistics(client, wrapping, f"OBJECT IDLETIME b|MGET b {other}|OBJECT IDLETIME b") == ["1", "0"]
    assert statistics(client, alone, "OBJECT IDLETIME b") == ["0"]
    assert "policy is not selected" in statistics(client, wrapping, "INCR b|OBJECT FREQ b")[0]


@pytest.mark.parametrize("wrapping", WRAPPINGS)
def test_touch_is_a_use_even_after_no_touch(site, wrapping):
    client = site.client(1)
    client.call("CONFIG", "SET", "maxmemory-policy", "noeviction")
    client.call("SET", "b", 1)
    client.call("CLIENT", "NO-TOUCH", "ON")
    site.run(1100)
    statistics(client, wrapping, "TOUCH b")
    assert statistics(client, alone, "OBJECT IDLETIME b") == ["0"]


@pytest.mark.slow
@pytest.mark.parametrize("wrapping", WRAPPINGS)
@pytest.mark.parametrize("database", [0, 9])
def test_the_frequency_counts_each_use_once(site, node, wrapping, database):
    client, key = site.client(node), f"{{b}}{node}{wrapping.__name__}"
    client.call("CONFIG", "SET", "maxmemory-policy", "allkeys-lfu")
    client.call("SELECT", database)
    site.run(200)
    asks = f"OBJECT FREQ {key}"
    assert statistics(client, wrapping, f"SET {key} 1|{asks}|GET {key}|INCR {key}|{asks}") == ["5", "7"]
    assert statistics(client, wrapping, f"{asks}|LCS {key} a|TYPE {key}|{asks}|GET {key}") == ["7", "8"]
    assert statistics(client, alone, asks) == ["9"]
    assert "policy is selected" in statistics(client, wrapping, f"INCR {key}|OBJECT IDLETIME {key}")[0]


def test_restore_sets_the_idle_time_and_the_frequency(site, node):
    """They hold at every node, and only the option that suits the policy counts, as in Redis."""
    client, key, everyone = site.client(node), f"restored{node}", [site.client(each) for each in (1, 2, 3, 4)]
    client.call("CONFIG", "SET", "maxmemory-policy", "noeviction")
    client.call("SET", "b", 1)
    payload = add_footer(b"\0" + encode_string(b"value"))
    client.call("RESTORE", key, 0, payload, "IDLETIME", 86_400)
    site.run(1100)
    assert [each.call("OBJECT", "IDLETIME", key) for each in everyone] == [86_401] * 4
    assert client.call("OBJECT", "IDLETIME", "b") == 1
    client.call("GET", key)
    site.run(600)
    assert [each.call("OBJECT", "IDLETIME", key) for each in everyone] == [0] * 4
    client.call("CONFIG", "SET", "maxmemory-policy", "allkeys-lfu")
    site.run(200)
    client.call("RESTORE", key, 0, payload, "REPLACE", "FREQ", 100)
    site.run(200)
    assert [each.call("OBJECT", "FREQ", key) for each in everyone] == [100] * 4
