"""Queries in transactions, GEO fields, filters, hybrid search, excerpts, dialect 3 and FT.CONFIG SET."""

from __future__ import annotations

import random
import struct

import pytest

from redraft.accel.geohash import distance
from redraft.search.cluster import pause
from redraft.search.index.documents import Document
from redraft.search.index.evaluation import Evaluation
from redraft.search.index.index import Index
from redraft.search.model import schema_parser
from redraft.search.model.places import geohash_of
from redraft.search.model.query import Circle, Query
from redraft.search.model.schema_parser import create_words, parse_create
from redraft.search.model.selection import Selection
from redraft.tools.transfer.indexes import create_command, definition_of

VECTOR = "VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2"
CREATE = f"FT.CREATE i SCHEMA n NUMERIC title TEXT v {VECTOR}"
A, B, C = "d:{a}", "d:{b}", "d:{c}"
COUNT = "FT.SEARCH i * LIMIT 0 0"


def call(client, line, *more):
    reply = client.call(*line.split(), *more)
    return str(reply) if isinstance(reply, Exception) else reply


def execute(client, *lines):
    for line in ("MULTI", *lines):
        call(client, line)
    return call(client, "EXEC")


def keys(client, query, options=""):
    return sorted(client.call("FT.SEARCH", "i", query, "NOCONTENT", *options.split())[1:])


@pytest.mark.parametrize("line", ["FT.DROP i", "FT.CONFIG SET TIMEOUT 1"])
def test_some_search_commands_are_not_allowed_in_a_transaction(client, line):
    assert execute(client, line).startswith("EXECABORT")


def test_a_transaction_returns_long_replies_and_another_nodes_cursor(client, shared_site):
    long = "x" * 300_000
    opening = "FT.AGGREGATE i * LOAD 1 s WITHCURSOR COUNT 1"
    for line in (CREATE, f"HSET {A} s a", f"HSET {B} s {long}"):
        call(client, line)
    cursor = execute(client, COUNT, opening)[-1][1]
    page, pong = execute(shared_site.client(2), f"FT.CURSOR READ i {cursor}", "PING")
    assert (page[0][1], pong) == (["s", long], "PONG")


def test_circles_find_what_a_scan_finds():
    rng, index = random.Random(1), Index(parse_create(b"FT.CREATE i SCHEMA g GEO".split()))
    places = [(rng.uniform(-180, 180), rng.uniform(-85, 85)) for _ in range(200)]
    places += [(180, 0), (-180, 0), (0, 85.05112878), (180, -85.05112878)]
    named = {b"%r,%r" % place: place for place in places}
    index.update({name: Document([(geohash_of(name),)]) for name in named}, lambda: None)
    for center in [*places[-24:], (10, 90)]:
        for radius in (5, 1e6, 4e6, 1.5e7, 1e30):
            selection = Selection(Query(Circle(b"g", *center, radius)), len(places))
            found = {hit.key for hit in Evaluation(index, selection, lambda: None).run().hits}
            assert found == {name for name, place in named.items() if distance(*center, *place) <= radius}


def test_positions_are_filtered_and_measured(client):
    call(client, "FT.CREATE i ON JSON SCHEMA $.g AS g GEO")
    for key, value in {A: '"1, 0"', B: '["50 50","2,0"]', C: '"1,91"'}.items():
        call(client, f"JSON.SET {key} $", f'{{"g":{value}}}')
    assert keys(client, "@g:[0 0 $r KM]", "PARAMS 2 r 200") == [A]
    assert keys(client, "*", "GEOFILTER g 0 0 200 mi") == keys(client, "*") == [A, B]
    for call_ in ("geodistance(@g,0,0)", "geodistance('0,0',@g)", "geodistance(0,0,@g)"):
        assert call(client, f"FT.AGGREGATE i * APPLY {call_} AS d")[1][-1] == "111226.3"
    for bounds in ("181 0 1 m", "0 0 -1 m", "0 nan 1 m", "0 0 1 yd"):
        assert "Bad arguments" in call(client, "FT.SEARCH i", f"@g:[{bounds}]")


def test_documents_enter_and_leave_a_filtered_index(client):
    call(client, f"HSET {A} age 20")
    condition = f"@n>9&&!exists(@held)&&@__key!='{C}'"
    assert call(client, f"FT.CREATE i FILTER {condition} SCHEMA age AS n NUMERIC") == "OK"
    for line, expected in (
        (f"HSET {C} age 20", [A]),
        (f"HSET {B} other 1", [A]),
        (f"HSET {B} age 10", [A, B]),
        (f"HSET {A} held 1", [B]),
        (f"HSET {B} age 9", []),
    ):
        call(client, line)
        assert keys(client, "*") == expected
    assert "may not change the meaning" in call(client, "FT.ALTER i SCHEMA ADD other AS held TAG")
    assert "Syntax error" in call(client, "FT.CREATE j FILTER @n> SCHEMA n TAG")


def test_options_take_effect_or_are_refused(client):
    call(client, "FT.CREATE i NOFREQS NOFIELDS NOOFFSETS SCHEMA t TEXT u TEXT")
    client.call("HSET", A, "t", "red red")
    client.call("HSET", B, "t", "red dog")
    _, _, twice, _, once = call(client, "FT.SEARCH i red NOCONTENT WITHSCORES")
    assert twice == once
    assert "NOFIELDS" in call(client, "FT.SEARCH i @t:red")
    assert "NOOFFSETS" in call(client, "FT.SEARCH i", '"red dog"')
    for line in (
        "FT.CREATE j SKIPINITIALSCAN SCHEMA n NUMERIC",
        "FT.ALTER i SKIPINITIALSCAN SCHEMA ADD n NUMERIC",
        "FT.CONFIG SET MAXEXPANSIONS 10",
        "FT.CONFIG SET MAXPREFIXEXPANSIONS 10",
    ):
        assert "not supported" in call(client, line)


def test_keys_that_an_older_index_should_have_skipped_are_not_deleted_with_it(client, monkeypatch):
    call(client, f"HSET {A} n 1")
    with monkeypatch.context() as patch:
        patch.setattr(schema_parser, "_INDEX_FLAGS", (schema_parser.SKIP_SCAN,))
        old = parse_create(words := b"FT.CREATE i SKIPINITIALSCAN SCHEMA n NUMERIC".split())
        client.call(*words)
    assert parse_create(create_words(old)).options == ()
    for line in ("FT.DROPINDEX i DD", "FT.DROP i"):
        assert "SKIPINITIALSCAN" in call(client, line)
    assert call(client, "FT.DROPINDEX i") == "OK"
    assert call(client, f"EXISTS {A}") == 1


def test_a_document_enters_a_filtered_index_when_a_field_expires(client, shared_site):
    call(client, "FT.CREATE i FILTER !exists(@held) SCHEMA n NUMERIC")
    execute(client, f"HSET {A} n 1 held 1", f"HPEXPIRE {A} 500 FIELDS 1 held")
    info = call(shared_site.client(proto=3), "FT.INFO i")
    assert (info["num_docs"], info["hash_indexing_failures"]) == (0, 0)
    shared_site.run(501)
    assert keys(client, "*") == [A]


def test_filters_and_positions_survive_transfers(client):
    def as_bytes(value):
        return list(map(as_bytes, value)) if isinstance(value, list) else str(value).encode()

    definition = parse_create(b"FT.CREATE i FILTER @n>1 SCHEMA g GEO INDEXMISSING SORTABLE".split())
    client.call(*create_words(definition))
    assert definition_of(create_command(as_bytes(call(client, "FT.INFO i")))) == definition


def test_hybrid_search_fuses_the_rankings_of_all_groups(client, monkeypatch):
    def hybrid(options):
        line = f"FT.HYBRID i SEARCH cat SCORER DISMAX VSIM @v $q {options} PARAMS 2 q"
        reply = call(client, line, struct.pack("f", 0))
        return reply if isinstance(reply, str) else [" ".join(row[1::2]) for row in reply[3]]

    call(client, CREATE)
    for key, number, title in ((A, 3, "cat cat"), (B, 0, "dog"), (C, 1, "cat")):
        client.call("HSET", key, "n", number, "title", title, "v", struct.pack("f", number))
    for options, rows in {
        "COMBINE RRF 2 CONSTANT 0": [f"{A} 1.33333333333", f"{B} 1", f"{C} 1"],
        "COMBINE RRF 4 CONSTANT 1 WINDOW 1": [f"{A} 0.5", f"{B} 0.5"],
        "KNN 2 K 2 COMBINE LINEAR 4 ALPHA 1 BETA 4": [f"{B} 4", f"{C} 3", f"{A} 2"],
        "RANGE 2 RADIUS 2 FILTER @n>0 YIELD_SCORE_AS s LOAD 1 @n": ["1 0.5", "3"],
        "LIMIT 1 1 LOAD 1 @n FILTER @n<3 SORTBY 2 @n DESC": ["0"],
        "GROUPBY 0 REDUCE SUM 1 @n": ["4"],
        "RANGE 0": "Missing required argument RADIUS",
        "COMBINE RRF 2 ALPHA 1": "Unknown argument `ALPHA`",
    }.items():
        assert hybrid(options) == rows, options
    monkeypatch.setattr(pause, "PAUSES_PER_SLICE", 1)
    assert hybrid("GROUPBY 0 REDUCE COUNT 0 TIMEOUT 1000") == ["3"]


def test_excerpts_mark_the_words_of_the_query(client):
    call(client, "FT.CREATE i SCHEMA body AS t TEXT u TEXT")
    client.call("HSET", A, "body", "Dogs bark, él naps; a red dog runs", "u", "dog")
    for query, options, text in (
        ("dog", "HIGHLIGHT", "<b>Dogs</b> bark, él naps; a red <b>dog</b> runs"),
        ("@u:dog r* -(bark x)", "HIGHLIGHT TAGS [ ]", "Dogs bark, él naps; a [red] dog [runs]"),
        ("dog", "SUMMARIZE LEN 3 HIGHLIGHT FIELDS 1 u", "Dogs bark, él... red dog runs... "),
        ("red dog", "SUMMARIZE FRAGS 1 LEN 3 SEPARATOR / HIGHLIGHT TAGS [ ]", "a [red] [dog]/"),
        ("*", "SUMMARIZE FRAGS 1 LEN 2", "Dogs bark,"),
    ):
        reply = call(client, "FT.SEARCH i", query, *options.split(), "RETURN", 1, "t")
        assert reply[2][1].encode("latin-1") == text.encode()


def test_dialect_3_returns_all_matches_of_a_path(client):
    call(client, "FT.CREATE i ON JSON SCHEMA $.n[*] AS n NUMERIC")
    call(client, 'JSON.SET k $ {"n":[1,2],"s":"x"}')
    assert call(client, "FT.SEARCH i * RETURN 3 n $.s $.no DIALECT 3")[2] == ["n", "[1,2]", "$.s", '["x"]']
    line = "FT.AGGREGATE i * LOAD 2 n $.no APPLY @n+1 AS m DIALECT 3"
    assert call(client, line)[1] == ["n", "[1,2]", "m", "2"]


def test_a_profile_has_the_reply_and_the_time(client, shared_site):
    call(client, CREATE)
    call(client, f"HSET {A} n 1")
    assert call(client, "FT.PROFILE i SEARCH LIMITED QUERY * NOCONTENT")[0] == [1, A]
    reply = call(shared_site.client(proto=3), "FT.PROFILE i AGGREGATE QUERY *")
    assert (reply["Results"]["total_results"], *reply["Profile"]["Coordinator"]) == (1, "Total profile time")
    assert "are expected" in call(client, "FT.PROFILE i SEARCH LIMITED QUERY")


def test_settings_apply_on_every_node(client, shared_site):
    call(client, CREATE)
    other = shared_site.client(3)
    for dialect, is_refused in (("2", True), ("1", False)):
        assert call(client, "FT.CONFIG SET default_dialect", dialect) == "OK"
        assert call(other, "FT.CONFIG GET DEFAULT_DIALECT") == [["DEFAULT_DIALECT", dialect]]
        assert ("Unknown field" in call(other, "FT.SEARCH i @x:y")) == is_refused
    for words in ("DEFAULT_DIALECT 0", "TIMEOUT x", "MAXSEARCHRESULTS 5", "MINPREFIX 3", "NOGC 1"):
        assert call(client, f"FT.CONFIG SET {words}").startswith("ERR")
