"""Queries keep to the memory settings of a small node."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from redraft.base.resp import encode_request
from redraft.node.node_api import NodeApi
from redraft.node.runtime.scheduler import sleep
from redraft.search.cluster import group_query, pause, query_memory
from redraft.server.frontend import FrontEnd

SEARCH, AGGREGATE = b"FT.SEARCH i * LIMIT 0 30", b"FT.AGGREGATE i * LOAD *"


@pytest.fixture
def filled(client, monkeypatch):
    """The documents have 30 KB together, and a query may have 100 KB."""
    client.call("FT.CREATE", "i", "SCHEMA", "n", "NUMERIC")
    for number in range(30):
        client.call("HSET", number, "x", "x" * 1000)
    monkeypatch.setattr(query_memory, "SMALL_BYTES", 500)
    monkeypatch.setattr(NodeApi, "request_memory", 300_000)
    return client


@pytest.mark.slow
@pytest.mark.parametrize(
    ("line", "memory"),
    [
        (SEARCH, 60_000),
        (SEARCH, 9000),
        (SEARCH + b" NOCONTENT", 6000),
        (AGGREGATE + b" APPLY upper(@x) AS y", 150_000),
    ],
)
def test_results_are_limited_by_request_memory(filled, monkeypatch, line, memory):
    monkeypatch.setattr(NodeApi, "request_memory", memory)
    assert str(filled.call(*line.split())).startswith("OOM The results exceed")


def test_failed_allocation_ends_only_the_query(filled, monkeypatch):
    monkeypatch.setattr(group_query, "pack", Mock(side_effect=MemoryError))
    assert str(filled.call(*SEARCH.split())).startswith("OOM The node has no memory left")


def test_cursors_are_limited_by_request_memory(shared_site, filled):
    """Three cursors keep their rows, and the rest of the room suffices for the keys of one more."""
    replies = [filled.call(*AGGREGATE.split(), "WITHCURSOR", "COUNT", 1, "MAXIDLE", 900) for _ in range(5)]
    assert ["Too many cursors" in str(reply) for reply in replies] == [False, False, False, False, True]
    shared_site.run(1000)


@pytest.mark.parametrize("line", [SEARCH, AGGREGATE])
def test_queries_that_do_not_fit_together_all_succeed(shared_site, filled, monkeypatch, line):
    monkeypatch.setattr(pause, "PAUSES_PER_SLICE", 5)
    expected, clients = filled.call(*line.split()), [shared_site.client() for _ in range(8)]
    for each in clients:
        each.send(encode_request(line.split()))
    assert expected[0] == 30
    assert [each.next() for each in clients] == [expected] * 8


@pytest.mark.usefixtures("filled")
def test_large_queries_take_turns(shared_site):
    node, events = shared_site.fronts[1].node, []
    memory = query_memory.QueryMemory(node, 10_000)

    def query(need):
        need(6000)
        events.append("hold")
        sleep()
        events.append("free")

    for _ in range(3):
        node.scheduler.spawn(memory.run, query, node.now_ms() + 1000)
    shared_site.run(300)
    assert events == ["hold", "free"] * 3


def test_only_large_queries_wait_for_clients_to_read(filled, monkeypatch):
    monkeypatch.setattr(FrontEnd, "over_memory", True)
    assert str(filled.call(*SEARCH.split(), "TIMEOUT", 100)).startswith("TRYAGAIN")
    assert filled.call("FT.SEARCH", "i", "*", "LIMIT", 0, 0) == [30]
