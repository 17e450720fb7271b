"""FT.AGGREGATE gives whole results or errors, and its cursors work on every node."""

from __future__ import annotations

import shlex
import struct

import pytest

from redraft.search.aggregate import cursors, execution
from redraft.search.cluster.groups import Groups
from redraft.search.expressions import values
from tests.support.server.served_cluster import ServedCluster

SCHEMA = "n NUMERIC color AS c TAG SORTABLE t TEXT v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2"
ORIGIN = "DIALECT", 2, "PARAMS", 2, "v", struct.pack("<f", 0)
OPEN = "FT.AGGREGATE i * LOAD 1 @__key WITHCURSOR COUNT 1"


def call(client, line, *more):
    reply = client.call(*shlex.split(line), *more)
    return str(reply) if isinstance(reply, Exception) else reply


def fill(client):
    assert call(client, f"FT.CREATE i SCHEMA {SCHEMA}") == "OK"
    documents = ["a n 10 color Red t x,y", "b n 9.0 color red t y", "c n 2 color blue t z", "d t y"]
    for at, document in enumerate(documents):
        call(client, f"HSET {document} v", struct.pack("<f", 3 - at))
    return client


@pytest.fixture(scope="module")
def reader(shared_site):
    return fill(shared_site.client())


@pytest.fixture
def limits(monkeypatch):
    """The list gets the limit of each selection."""
    seen, select = [], Groups.select

    def record(groups, definition, selection, *rest):
        seen.append(selection.limit)
        return select(groups, definition, selection, *rest)

    monkeypatch.setattr(Groups, "select", record)
    return seen


@pytest.mark.parametrize(
    ("line", "reply"),
    [
        ("* LOAD 4 @n c AS x LIMIT 0 2", [4, ["n", "10", "x", "Red"], ["n", "9", "x", "red"]]),
        ("* GROUPBY 1 @c SORTBY 2 @c DESC", [3, ["c", "red"], ["c", "blue"], ["c", None]]),
        ("* SORTBY 3 @c DESC @n MAX 1", [4, ["c", "red", "n", "9"]]),
        ("* FILTER exists(@n) APPLY 0-@n AS n SORTBY 1 @n MAX 1", [3, ["n", "-10"]]),
        ("* APPLY split(@t) AS w GROUPBY 1 @w REDUCE COUNT 0 AS k FILTER @k>1", [1, ["w", "y", "k", "3"]]),
        ("* GROUPBY 0 REDUCE SUM 1 @n", [1, ["__generated_aliassumn", "21"]]),
        ("nothing GROUPBY 0 REDUCE COUNT 0", [0]),
        ("z ADDSCORES SCORER DOCSCORE", [1, ["__score", "1"]]),
        ("'*=>[KNN 2 @v $v AS d]' APPLY @d/2 AS h", [2, ["d", "0", "h", "0"], ["d", "1", "h", "0.5"]]),
        ("'@v:[VECTOR_RANGE 4 $v]=>{$YIELD_DISTANCE_AS: d}' GROUPBY 0 REDUCE MAX 1 d AS m", [1, ["m", "4"]]),
        ("* SORTBY 1 @x", "Property `x` not loaded nor in schema"),
        ("* GROUPBY 1 @c FILTER @n", "Property `n` not loaded nor in pipeline"),
        ("* GROUPBY 0 REDUCE COLLECT 0", "Unsupported reducer or bad arguments for REDUCE COLLECT"),
    ],
)
def test_a_pipeline_has_its_reply(reader, line, reply):
    assert call(reader, f"FT.AGGREGATE i {line}", *ORIGIN) == reply


def test_reducers_skip_missing_values(reader):
    expected = {
        "AVG 1 n": "7",
        "MIN 1 n": "2",
        "STDDEV 1 n": "4.35889894354",
        "QUANTILE 2 n 0.5": "9",
        "COUNT_DISTINCT 1 c": "2",
        "TOLIST 1 c": ["red", "blue"],
        "FIRST_VALUE 4 t BY n ASC": "z",
    }
    reducers = " REDUCE ".join(["RANDOM_SAMPLE 2 n 2", *expected])
    sample, *results = call(reader, f"FT.AGGREGATE i * GROUPBY 0 REDUCE {reducers}")[1][1::2]
    assert results == list(expected.values())
    assert len({"10", "9", "2"}.intersection(sample)) == 2


@pytest.mark.parametrize(
    ("steps", "limit"),
    [
        ("GROUPBY 0 REDUCE COUNT 0", 0),
        ("LIMIT 0 0", 0),
        ("APPLY 1 AS x LIMIT 1 2", 3),
        ("SORTBY 1 @n MAX 2", 2),
        ("SORTBY 2 @c DESC LIMIT 1 2", 3),
        ("SORTBY 1 @__key MAX 2", 2),
        ("ADDSCORES SORTBY 2 @__score DESC MAX 2", 2),
        ("LOAD 1 @c SORTBY 1 @c MAX 1", execution.PROBE_ROWS),
        ("LOAD 1 @n APPLY strlen(@t) AS n SORTBY 1 @n MAX 1", execution.PROBE_ROWS),
    ],
)
def test_the_index_does_a_step_only_if_the_result_is_the_same(reader, limits, steps, limit):
    head = "FT.AGGREGATE i y|z LOAD 1 @__key"
    assert call(reader, f"{head} {steps}") == call(reader, f"{head} FILTER 1 {steps}")
    assert limits == [limit, execution.PROBE_ROWS]


def test_too_many_rows_are_refused_before_they_are_loaded(reader, limits, monkeypatch):
    monkeypatch.setattr(execution, "PROBE_ROWS", 1)
    monkeypatch.setattr(values, "AGGREGATE_ROWS_MAX", 3)
    assert "more than 3 rows" in call(reader, "FT.AGGREGATE i * LOAD *")
    assert limits == [1]
    assert call(reader, "FT.AGGREGATE i y") == [3, [], [], []]


def test_the_elements_of_lists_count_as_memory():
    sizes = []
    values.AggregationMemory(lambda: None, sizes.append).charge((bytes(2 << 20),))
    assert sizes[-1] > 2 << 20


def test_a_cursor_shows_its_first_state_on_any_node_and_in_any_protocol(shared_site, reader):
    call(reader, "HSET e n 1")
    page, cursor = call(reader, OPEN)
    call(reader, "DEL e")
    assert page == [5, ["__key", "a"]]
    page, same = call(shared_site.client(2, proto=3), "FT.CURSOR READ i", cursor)
    assert (page["results"], same) == ([{"extra_attributes": {"__key": "b"}, "values": []}], cursor)
    rest = [5, ["__key", "c"], ["__key", "d"], ["__key", "e"]]
    assert call(reader, "FT.CURSOR READ i", cursor, "COUNT", 3) == [rest, 0]
    assert "not found" in call(reader, "FT.CURSOR READ i", cursor)


def test_a_cursor_belongs_to_its_index(shared_site, reader):
    other, cursor = shared_site.client(3), call(reader, OPEN)[1]
    call(other, "FT.CREATE j PREFIX 1 j SCHEMA n NUMERIC")
    assert "not found" in call(other, "FT.CURSOR READ j", cursor)
    assert [call(other, "FT.CURSOR DEL i", cursor) for _ in range(2)] == ["OK", "Cursor does not exist"]


@pytest.mark.parametrize(("limit", "value"), [("CURSORS_MAX", 1), ("CURSOR_BYTES_MAX", 400)])
def test_cursors_are_limited_and_expire_by_themselves(shared_site, reader, monkeypatch, limit, value):
    monkeypatch.setattr(cursors, limit, value)
    assert call(reader, OPEN, "MAXIDLE", 300)[1] > 0
    assert "Too many cursors" in call(reader, OPEN)
    shared_site.run(400)
    assert not shared_site.fronts[1].search.cursors.open


def test_a_cursor_ends_with_a_lost_page_and_with_its_process(monkeypatch):
    with ServedCluster() as site:
        owner, other = fill(site.client(1)), site.client(2)
        cursor = call(owner, OPEN)[1]
        with monkeypatch.context() as patch:
            patch.setattr(site.fronts[1].node.questions, "has_room", lambda _peer: False)
            assert "cursor is lost" in call(other, "FT.CURSOR READ i", cursor)
        assert "not found" in call(other, "FT.CURSOR READ i", cursor)
        site.restart(1)
        assert call(site.client(1), OPEN)[1] > cursor
