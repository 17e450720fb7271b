"""COMMANDLOG: large requests and replies on each way through a node; its slow log is SLOWLOG."""

from __future__ import annotations

import pytest

from tests.support.server.harness import request
from tests.support.server.served_cluster import ServedCluster


def logged(client, kind):
    """Return the size and the first two words of each entry, the oldest first, and empty the log."""
    entries = client.call("COMMANDLOG", "GET", -1, kind)
    assert client.call("COMMANDLOG", "LEN", kind) == len(entries)
    assert client.call("COMMANDLOG", "RESET", kind) == "OK"
    return [(size, *words[:2]) for _, _, size, words, _, _ in reversed(entries)]


def test_entries_and_errors_are_those_of_valkey(served, valkey_9):
    client = served.client()
    valkey_9.reset(2)

    def plain(reply):
        """Without the id, the time and the address of an entry."""
        lines = reply.split(b"\r\n")
        return b" ".join(lines[:2] + lines[4:-5] + lines[-3:]) if reply.startswith(b"*1\r\n*6") else reply

    for line in (
        "CONFIG SET commandlog-request-larger-than 100 commandlog-reply-larger-than 1024",
        "COMMANDLOG RESET large-request", "COMMANDLOG RESET LARGE-REPLY", "SET a " + "x" * 2000, "GET a",
        "SET b 1", "GET b", "COMMANDLOG GET -1 large-request", "COMMANDLOG GET 5 large-reply",
        "RPUSH c" + " y" * 40, "COMMANDLOG GET 1 large-request", "COMMANDLOG LEN large-request",
        "COMMANDLOG GET 0 slow", "COMMANDLOG GET -2 slow", "COMMANDLOG GET x y", "COMMANDLOG GET 1 y",
        "COMMANDLOG LEN y", "COMMANDLOG RESET y", "COMMANDLOG LEN", "COMMANDLOG GET 1",
        "CONFIG SET commandlog-request-larger-than -1 commandlog-reply-larger-than -1",
        "CONFIG GET commandlog-reply-larger-than", "SET a " + "x" * 2000, "GET a",
        "COMMANDLOG LEN large-request", "COMMANDLOG LEN large-reply",
    ):  # fmt: skip
        words = line.encode().split()
        client.post(*words)
        while not client.read():
            served.run(20)
        assert plain(client.reply()) == valkey_9.ask_reduced(words, plain), line[:50]


def test_each_large_command_of_a_pipeline_or_transaction_is_logged_with_its_own_size():
    with ServedCluster(commandlog_request_larger_than=500, commandlog_reply_larger_than=500) as served:
        client, value = served.client(), "x" * 500
        sets = [request("SET", key, value) for key in "ab"]
        small = request("PING") + request("GET", "c") * 40
        for data, replies, requests_logged, replies_logged in (
            (request("GET", "c") * 40, 40, [], []),
            (small + sets[0] + small + sets[1], 84, [("SET", "a"), ("SET", "b")], []),
            (request("GET", "c") + request("GET", "b") + request("GET", "a"), 3, [], ["b", "a"]),
        ):
            client.send(data)
            for _ in range(replies):
                client.next()
            assert sorted(logged(client, "large-request")) == [
                (len(sets[0]), *each) for each in requests_logged
            ]
            assert sorted(logged(client, "large-reply")) == [
                (508, "GET", key) for key in sorted(replies_logged)
            ]
        for other in "ab":  # folded into a bundle, and over two groups
            client.send(request("MULTI") + sets[0] + request("GET", other) + request("EXEC"))
            assert [client.next() for _ in range(4)][-1] == ["OK", value]
            assert logged(client, "large-request") == [(len(sets[0]), "SET", "a")]
            assert logged(client, "large-reply") == [(517, "EXEC")]
        client.call("EVAL", "return ARGV[1]", 0, value)
        client.call("AUTH", "user", value)
        assert [each[1:] for each in logged(client, "large-request")] == [
            ("EVAL", "return ARGV[1]"),
            ("AUTH", "(redacted)"),
        ]
        assert logged(client, "large-reply") == [(508, "EVAL", "return ARGV[1]")]


@pytest.mark.parametrize("database", [0, 1])
def test_megabytes_are_logged_by_default(served, database):
    """A long request is given away, and a long reply is in pieces."""
    client = served.client()
    client.call("CLIENT", "SETNAME", "me")
    client.call("SELECT", database)
    for size in (1_000_000, 1_100_000, 5_000_000):
        value = b"x" * size
        client.call("SET", "a", value)
        assert len(client.call("GET", "a")) == size
        entries = client.call("COMMANDLOG", "GET", -1, "large-request")
        assert [each[-1] for each in entries] == ["me"] * (size > 1 << 20)
        assert logged(client, "large-request") == [(len(request("SET", "a", value)), "SET", "a")] * len(
            entries
        )
        assert logged(client, "large-reply") == [(size + 12, "GET", "a")] * len(entries)


def test_slow_log_has_two_names_and_each_log_its_own_limit(served):
    client = served.client()
    client.call(
        "CONFIG", "SET", "commandlog-execution-slower-than", 0, "commandlog-slow-execution-max-len", 3
    )
    client.call("CONFIG", "SET", "commandlog-reply-larger-than", 0, "commandlog-large-reply-max-len", 2)
    for word in "abcd":
        client.call("ECHO", word)
    newest = client.call("SLOWLOG", "GET")
    assert [each[3][1] for each in newest] == ["d", "c", "b"]
    assert client.call("COMMANDLOG", "GET", 3, "slow")[1:] == newest[:2]
    assert [client.call("COMMANDLOG", "LEN", kind) for kind in ("large-request", "large-reply")] == [0, 2]


@pytest.mark.parametrize("command", ["ACL GETUSER", "ACL DELUSER", "CONFIG SET primaryuser"])
def test_user_names_are_redacted(served, command):
    client = served.client()
    client.call("CONFIG", "SET", "slowlog-log-slower-than", 0)
    client.call(*command.split(), "alice")
    assert client.call("SLOWLOG", "GET", 1)[0][3] == [*command.split(), "(redacted)"]
