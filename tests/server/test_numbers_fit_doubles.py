"""Clients in JavaScript and Lua keep numbers in doubles, so no cursor, id or offset may exceed 2^53."""

from __future__ import annotations

import re
from itertools import cycle

import pytest

from tests.rules import checks, storage_rules
from tests.support.server.served_cluster import ServedCluster

KEYS = [f"key:{number}" for number in range(300)] + [f"{{tag}}{number}" for number in range(100)]
WAYS = {
    "plain": lambda client, *words: client.call("SCAN", *words),
    "cluster": lambda client, *words: client.call("CLUSTERSCAN", *words),
    "script": lambda client, *words: client.call(
        "EVAL", "return redis.call('SCAN', unpack(ARGV))", 0, *words
    ),
    "transaction": lambda client, *words: [
        client.call(*each) for each in (["MULTI"], ["SCAN", *words], ["EXEC"])
    ][-1][0],
}
REPORTS = """INFO everything|CLIENT ID|CLIENT INFO|CLIENT LIST|HELLO|ROLE|TIME|LASTSAVE|SLOWLOG GET|ACL LOG
    CLUSTER INFO|CLUSTER NODES|CLUSTER SHARDS|CLUSTER LINKS|MEMORY STATS|MEMORY USAGE hash|WAITAOF 0 0 0
    HSCAN hash 0|SSCAN set 0|ZSCAN sorted 0|XINFO STREAM stream|BF.SCANDUMP filter 0|OBJECT IDLETIME hash"""


@pytest.mark.slow
@checks(storage_rules.SCAN_CURSOR_PORTABLE)
@pytest.mark.parametrize("database", [0, 2])
@pytest.mark.parametrize("groups", [1, 3])
def test_scan_with_cursors_in_doubles_returns_each_key_once(groups, database):
    """The cursor passes between all nodes, and between all ways of sending SCAN."""
    with ServedCluster(groups=groups) as served:
        clients = [served.client(node) for node in (1, 2, 3)]
        for client in clients:
            client.call("SELECT", database)
        clients[0].call("MSET", *(word for key in KEYS for word in (key, 1)))
        cursor, found = 0.0, []
        for client, scan in zip(cycle(clients), cycle(WAYS.values())):
            text, keys = scan(client, f"{cursor:.17g}", "COUNT", 7)
            cursor, found = float(text), found + keys
            assert cursor < 2**53
            if not cursor:
                break
    assert sorted(found) == sorted(KEYS)


def test_reports_have_only_numbers_that_fit(served):
    client = served.client(2)
    members = [word for number in range(600) for word in (number, f"member {number}")]
    for words in (
        ["HSET", "hash"],
        ["SADD", "set"],
        ["ZADD", "sorted"],
        ["XADD", "stream", "*"],
        ["BF.MADD", "filter"],
    ):
        client.call(*words, *members)
    for line in re.split(r"\||\n", REPORTS):
        reply = client.call(*line.split())
        assert not isinstance(reply, Exception), line
        numbers = re.findall(r"(?<![\w.])\d{16,20}(?![\w.])", str(reply))
        assert [each for each in numbers if int(each) > 2**53] == [], line


@pytest.mark.parametrize("scan", WAYS.values(), ids=WAYS)
def test_cursor_may_have_leading_spaces_but_must_be_a_number(served, scan):
    client = served.client()
    client.call("SET", "a", 1)
    assert scan(client, " 0") == scan(client, "0")
    assert "invalid cursor" in str(scan(client, ""))
