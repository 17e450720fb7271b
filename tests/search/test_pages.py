"""Pages and cursors load only their own documents."""

from __future__ import annotations

import struct

import pytest

from redraft.base.resp import encode_request
from redraft.node.node_api import NodeApi
from redraft.node.runtime.scheduler import Event
from redraft.search.aggregate import key_cursors
from redraft.search.cluster import group_query, groups, query_memory
from redraft.search.expressions import values
from redraft.transactions.requests.plan import ClientCommand
from tests.support.server.served_cluster import ServedCluster

CURSOR = "FT.AGGREGATE i @n:[0,99] LOAD 2 n x WITHCURSOR COUNT 20"


def call(client, line, *more):
    return client.call(*(word.replace(",", " ") for word in line.split()), *more)


def fill(client):
    call(client, "FT.CREATE i SCHEMA n NUMERIC t TEXT v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2")
    for n in range(60):
        fields = b"n", b"%d" % n, b"t", b"fox", b"x", b"x" * 4000, b"v", struct.pack("<f", n * 7 % 60)
        client.send(encode_request([b"HSET", b"%02d" % n, *fields]))
    assert [client.next() for _ in range(60)] == [4] * 60
    return client


@pytest.fixture(autouse=True)
def loaded(monkeypatch):
    """The keys that queries have loaded.  A query has room for about fifteen documents."""
    monkeypatch.setattr(query_memory, "SMALL_BYTES", 500)
    monkeypatch.setattr(NodeApi, "request_memory", 210_000)
    keys, original = [], group_query.GroupQuery._read_values
    monkeypatch.setattr(
        group_query.GroupQuery,
        "_read_values",
        lambda query, key: keys.append(int(key)) or original(query, key),
    )
    return keys


def numbers(reply):
    assert isinstance(reply, list), reply
    return [int(row[row.index("n") + 1]) for row in reply if isinstance(row, list)]


def rest_of(client, page, cursor):
    found = numbers(page)
    while cursor:
        page, cursor = call(client, "FT.CURSOR READ i", cursor)
        found += numbers(page)
    return found


@pytest.mark.parametrize("count", [1, 3])
def test_later_page_loads_only_its_documents(loaded, count):
    with ServedCluster(size=1, groups=count) as site:
        client = fill(site.client())
        for line in (
            "FT.SEARCH i * RETURN 2 n x SORTBY n",
            "FT.SEARCH i fox RETURN 2 n x",
            "FT.SEARCH i *=>[KNN,60,@v,$v] RETURN 2 n x SORTBY n PARAMS 2 v 0000",
            "FT.AGGREGATE i * LOAD 2 n x APPLY @n+1 AS m SORTBY 1 @n",
        ):
            loaded.clear()
            assert numbers(call(client, line, "LIMIT", 50, 3)) == sorted(set(loaded)) == [50, 51, 52]
            assert numbers(call(client, line, "LIMIT", 20, 3)) == [20, 21, 22]
            assert call(client, line, "LIMIT", 70, 3) == [60]


def test_page_that_shifts_before_every_round_is_exact(shared_site, client, monkeypatch):
    fill(client)
    original, rounds = groups.Groups._ask, []

    def ask(*arguments):
        command = ClientCommand(encode_request([b"DEL", b"%02d" % len(rounds)]), 2)
        shared_site.cluster.nodes[1].api.transactions.execute([command], (done := Event()).set)
        rounds.append(done.result())
        return original(*arguments)

    monkeypatch.setattr(groups.Groups, "_ask", ask)
    reply = call(client, "FT.SEARCH i * RETURN 1 n SORTBY n LIMIT 40 2")
    assert (len(rounds), reply[0], numbers(reply)) == (3, 57, [43, 44])


def test_large_cursor_shows_the_current_values_of_its_first_keys(shared_site, client):
    first = call(fill(client), CURSOR)
    for line in ("DEL 57", "HSET 58 n 100", "HSET 59 n 5", "HSET 60 n 60"):
        call(client, line)
    assert rest_of(shared_site.client(2), *first) == [*range(57), 5]


def test_large_cursor_runs_the_steps_that_need_one_row(client, monkeypatch):
    fill(client)
    monkeypatch.setattr(key_cursors, "CURSOR_READ_BYTES_MAX", 20_000)
    assert rest_of(client, *call(client, f"{CURSOR} SORTBY 2 @n DESC LIMIT 5 40")) == [*range(54, 14, -1)]
    assert rest_of(client, *call(client, f"{CURSOR} APPLY @n*2 AS n FILTER @n>114")) == [116, 118]
    for steps in ("FILTER @n>5 LIMIT 0 50", "SORTBY 1 @x MAX 50", "GROUPBY 1 @x"):
        assert str(call(client, f"{CURSOR} {steps}")).startswith("OOM")
    monkeypatch.setattr(values, "AGGREGATE_ROWS_MAX", 10)
    assert rest_of(client, *call(client, "FT.AGGREGATE i * LOAD 1 n WITHCURSOR COUNT 40")) == [*range(60)]


def test_failed_read_of_a_large_cursor_skips_nothing(client):
    page, cursor = call(fill(client), CURSOR)
    client.call("HSET", key := f"{len(page) - 1:02}", "x", "x" * 80_000)
    assert str(call(client, "FT.CURSOR READ i", cursor)).startswith("OOM")
    client.call("HDEL", key, "x")
    assert rest_of(client, page, cursor) == [*range(60)]
