"""The `FT.*` commands accept what other servers' clients send, and survive what no client should send."""

from __future__ import annotations

import pytest

from redraft.search import commands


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


def test_a_bug_in_a_change_or_a_cursor_does_not_end_the_node(filled, monkeypatch):
    cursor = filled.call("FT.AGGREGATE", "i", "*", "WITHCURSOR", "COUNT", 1)[1]
    monkeypatch.setattr(commands, "parse_create", None)
    monkeypatch.setattr(commands, "encode_page", None)
    for words in (("FT.CREATE", "j"), ("FT.CURSOR", "READ", "i", cursor)):
        assert "internal error" in str(filled.call(*words)).lower()
    assert search(filled, "dog") == ["b"]
