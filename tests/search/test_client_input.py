"""The `FT.*` commands accept what other servers' clients send, and survive what no client should send."""

from __future__ import annotations

import pytest

from redraft.node.runtime.scheduler import sleep
from redraft.search import commands
from redraft.search.cluster.query_memory import QueryMemory
from redraft.search.model import limits


@pytest.fixture
def filled(client):
    schema = "t TEXT n NUMERIC v VECTOR FLAT 6 TYPE UINT8 DIM 1 DISTANCE_METRIC L2"
    assert client.call("FT.CREATE", "i", "SCHEMA", *schema.split()) == "OK"
    client.call("HSET", "a", "t", "red butterflies", "n", 1, "v", "a")
    client.call("HSET", "b", "t", "dog", "n", 2, "v", "b")
    return client


def search(client, query, *options):
    reply = client.call("FT.SEARCH", "i", query, "NOCONTENT", "PARAMS", 2, "p", "b", *options)
    return str(reply) if isinstance(reply, Exception) else reply[1:]


def test_single_quotes_make_no_phrase_in_dialect_1(filled):
    """Redis OM for Node.js puts them around every text that it does not want to match exactly."""
    for query in ("(@t:'butterfly')", "(@t:'butter*')", "(@t:'butterflies red')"):
        assert (search(filled, query), search(filled, query, "DIALECT", 2)) == (["a"], [])


def test_queries_for_valkey_need_no_dialect(filled):
    for query in ("*=>[KNN 1 @v $p]", "@v:[VECTOR_RANGE 0 $p]", "@n>1", "-red -$p"):
        assert search(filled, query, "SOMESHARDS", "CONSISTENT") == ["b"]
        assert "Syntax error" in search(filled, query, "DIALECT", 1)
    assert search(filled, "-red dog") == ["a", "b"]


def test_sorting_by_a_vector_is_refused(filled):
    assert "VECTOR field" in search(filled, "*", "SORTBY", "v")


def test_the_distances_that_each_hit_carries_are_limited(filled):
    for names in (range(limits.DISTANCES_MAX + 1), ["d" * (limits.NAME_BYTES_MAX + 1)]):
        query = " ".join(f"@v:[VECTOR_RANGE 1 $p]=>{{$yield_distance_as: {name}}}" for name in names)
        assert "distances" in search(filled, query)


def test_sort_values_count_as_memory_of_the_query(filled, monkeypatch):
    filled.call("HSET", "a", "t", "x" * (2 << 20))
    monkeypatch.setattr(QueryMemory, "bytes_max", 1 << 20)
    assert search(filled, "*", "SORTBY", "n") == ["a", "b"]
    assert "bytes" in search(filled, "*", "SORTBY", "t")


def test_the_paths_that_are_parsed_for_each_document_are_limited(client):
    paths = [f"$.f{number}" + "[0]" * 300 for number in range(40)]
    assert client.call("FT.CREATE", "j", "ON", "JSON", "SCHEMA", "$.a", "TAG") == "OK"
    for words in (
        ("FT.ALTER", "j", "SCHEMA", "ADD", *(word for path in paths for word in (path, "TAG"))),
        ("FT.SEARCH", "j", "*", "RETURN", 40, *paths),
        ("FT.AGGREGATE", "j", "*", "LOAD", 40, *paths),
    ):
        assert "JSON paths may have at most" in str(client.call(*words))


def test_an_aggregation_times_out_with_the_same_error_as_a_search(filled, monkeypatch):
    def slow(_plan, _select, _cursors, budget):
        sleep(10)
        budget.pause()

    monkeypatch.setattr(commands, "aggregate", slow)
    assert str(filled.call("FT.AGGREGATE", "i", "*", "TIMEOUT", 1)).startswith("TRYAGAIN")


def test_a_bug_in_a_change_or_a_cursor_does_not_end_the_node(filled, monkeypatch):
    cursor = filled.call("FT.AGGREGATE", "i", "*", "WITHCURSOR", "COUNT", 1)[1]
    monkeypatch.setattr(commands, "parse_create", None)
    monkeypatch.setattr(commands, "encode_page", None)
    for words in (("FT.CREATE", "j"), ("FT.CURSOR", "READ", "i", cursor)):
        assert "internal error" in str(filled.call(*words)).lower()
    assert search(filled, "dog") == ["b"]
