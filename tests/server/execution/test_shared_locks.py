"""Clients at three nodes whose transactions write different members of the same keys."""

from __future__ import annotations

from tests.support.server.harness import request
from tests.support.server.served_cluster import ServedCluster

ROUNDS = 30


def transaction(*lines):
    return b"".join(request(*line.split()) for line in ("MULTI", *lines, "EXEC"))


def results(client):
    return [[client.next() for _ in range(4)][-1] for _ in range(ROUNDS)]


def test_nobody_sees_half_of_transactions_that_share_their_keys():
    """Those that need the whole keys get them in between."""
    with ServedCluster() as site:
        writers = [site.client(node) for node in (1, 2, 3)]
        reader, deleter = site.client(2), site.client(3)
        for number, writer in enumerate(writers):
            members = [f"{number}.{each}" for each in range(ROUNDS)]
            writer.send(b"".join(transaction(f"ZADD a 1 {each}", f"HSET b {each} x") for each in members))
        reader.send(transaction("ZCARD a", "HLEN b") * ROUNDS)
        deleter.send(transaction("DEL a", "DEL b") * ROUNDS)
        assert [results(writer) for writer in writers] == [[[1, 1]] * ROUNDS] * 3
        assert all(first == second for first, second in results(reader) + results(deleter))
        assert sorted(reader.call("ZRANGE", "a", 0, -1)) == sorted(reader.call("HKEYS", "b"))
