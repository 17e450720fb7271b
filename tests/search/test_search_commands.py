"""The `FT.*` commands have the replies of Redis, and fit into sessions, permissions and the cluster."""

from __future__ import annotations

import struct

import pytest

from redraft.base.resp import CommandError, encode_request
from redraft.commands.acl.permissions import User
from redraft.commands.acl.rules import apply_rules, new_user
from redraft.node.runtime.scheduler import Event
from redraft.search import commands
from redraft.search.catalog import IndexCatalog
from redraft.search.cluster import group_query, pause
from redraft.search.cluster.query_memory import QueryMemory
from redraft.search.model.schema_parser import create_words, parse_create
from redraft.topology.users import READ
from tests.support.server.harness import request
from tests.support.server.served_cluster import ServedCluster

VECTOR = "VECTOR HNSW 8 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2 M 4"
CREATE = f"FT.CREATE i PREFIX 1 d: SCHEMA n NUMERIC SORTABLE title AS t TEXT v {VECTOR}"
A, B, C = "d:{a}", "d:{b}", "d:{c}"
NOPERM = "NOPERM User does not have the required permissions to query the index"


def call(client, line, *more):
    reply = client.call(*line.split(), *more)
    return str(reply) if isinstance(reply, Exception) else reply


@pytest.fixture
def filled(client):
    assert call(client, CREATE) == "OK"
    for number, (key, title) in enumerate({A: "cats", B: "dog", C: "cat"}.items()):
        client.call("HSET", key, "n", number, "title", title)
    return client


def test_options_shape_the_reply(filled):
    for options, reply in {
        "dog": [1, B, ["n", "1", "title", "dog"]],
        "cat NOCONTENT VERBATIM DIALECT 3": [1, C],
        "* LIMIT 0 0": [3],
        "* LIMIT 7 2": [3],
        "* RETURN 0 sortby n desc LIMIT 1 5": [3, B, A],
        "dog RETURN 5 t n AS m none": [1, B, ["t", "dog", "m", "1"]],
        "dog NOCONTENT WITHSORTKEYS WITHPAYLOADS WITHSCORES SCORER DOCSCORE SORTBY n": [
            1,
            B,
            "1",
            None,
            "#1",
        ],
        "* NOCONTENT FILTER n (0 +inf FILTER n -inf (2": [1, B],
        f"cat NOCONTENT INKEYS 2 {A} {B}": [1, A],
        "$w NOCONTENT PARAMS 2 w dog DIALECT 2 TIMEOUT 0": [1, B],
    }.items():
        assert call(filled, f"FT.SEARCH i {options}") == reply, options


def test_resp3_has_maps(filled, shared_site):
    client = shared_site.client(2, proto=3)
    hit = {"id": B, "score": 1.0, "extra_attributes": {"n": "1"}, "values": []}
    assert call(client, "FT.SEARCH i dog RETURN 1 n WITHSCORES SCORER DOCSCORE") == {
        "attributes": [], "format": "STRING", "results": [hit], "total_results": 1, "warning": [],
    }  # fmt: skip
    info = call(client, "FT.INFO i")
    assert (info["num_docs"], info["indexing"], info["percent_indexed"]) == (3, 0, 1.0)
    assert (info["attributes"][0]["flags"], info["attributes"][2]["M"]) == (["SORTABLE", "UNF"], 4)
    assert call(filled, "FT.INFO i")[5][:4] == ["key_type", "HASH", "prefixes", ["d:"]]
    assert call(client, "FT.CONFIG GET timeout") == {"TIMEOUT": "30000"}


def test_info_counts_writes_that_take_long_to_index(filled, monkeypatch):
    monkeypatch.setattr(group_query, "WAIT_MS", 0)
    monkeypatch.setattr(pause, "PAUSES_PER_SLICE", 1)
    call(filled, "FT.SEARCH i *")
    filled.send(b"".join(b"HSET d:%d title a-b-c\r\n" % number for number in range(100)) + b"FT.INFO i\r\n")
    assert [filled.next() for _ in range(101)][-1][8:10] == ["num_docs", 103]


def test_neighbors_come_nearest_first(filled):
    for number, key in enumerate((A, B, C)):
        filled.call("HSET", key, "v", struct.pack("f", number))
    options = ("PARAMS", 2, "q", struct.pack("f", 2.5), "RETURN", 1, "d", "DIALECT", 2)
    assert call(filled, "FT.SEARCH i", "*=>[KNN 2 @v $q AS d]", *options) == [
        2,
        C,
        ["d", "0.25"],
        B,
        ["d", "2.25"],
    ]


def test_json_is_returned_whole_or_by_path(client):
    call(client, "FT.CREATE j ON JSON SCHEMA $.n AS n NUMERIC")
    call(client, 'JSON.SET k $ {"n":1,"s":"x"}')
    assert call(client, "FT.SEARCH j * SORTBY n") == [1, "k", ["n", "1", "$", '{"n":1,"s":"x"}']]
    assert call(client, "FT.SEARCH j * RETURN 2 n $.s") == [1, "k", ["n", "1", "$.s", "x"]]
    assert call(client, "FT.SEARCH j * DIALECT 3") == [1, "k", ["$", '[{"n":1,"s":"x"}]']]


def test_each_tag_is_listed_once(filled):
    call(filled, "FT.ALTER i SCHEMA ADD g TAG")
    for key, tags in ((A, "x,Y"), (B, "gone"), (B, "y,z")):
        filled.call("HSET", key, "g", tags)
    assert call(filled, "FT.TAGVALS i g") == ["x", "y", "z"]
    assert call(filled, "FT.TAGVALS i n") == "Not a tag field"


def test_a_bug_in_a_query_does_not_end_the_node(filled, monkeypatch):
    monkeypatch.setattr(commands, "info_reply", None)
    assert "internal error" in call(filled, "FT.INFO i").lower()
    assert call(filled, "PING") == "PONG"


def test_a_long_reply_arrives_whole_or_is_refused(filled, monkeypatch):
    filled.call("HSET", B, "long", "x" * 50_000)
    line = "FT.SEARCH i dog RETURN 90 " + " ".join(f"long AS l{number}" for number in range(30))
    assert call(filled, line)[2][1::2] == ["x" * 50_000] * 30
    monkeypatch.setattr(QueryMemory, "bytes_max", 100_000)
    assert "The results exceed" in call(filled, line)


def test_errors_name_what_is_wrong(filled):
    for line, text in {
        CREATE: "Index already exists",
        "FT.INFO x": "Unknown index name",
        "FT.DROPINDEX x": "Unknown Index name",
        "FT.SEARCH x *": "No such index x",
        "FT.DROPINDEX i KEEPDOCS": "Unknown argument `KEEPDOCS`",
        "FT.ALTER i SCHEMA ADD t TAG": "Duplicate field in schema - t",
        "FT.CREATE x SCHEMA g GEOSHAPE": "GEOSHAPE is not supported",
        "FT.CREATE x SCHEMA t TEXT PHONETIC dm:en": "PHONETIC is not supported",
        "FT.CREATE x TEMPORARY 1 SCHEMA t TEXT": "TEMPORARY is not supported",
        "FT.CREATE x SCHEMA t TEXT WEIGHT nan": "Bad arguments for WEIGHT",
        "FT.CREATE x ON JSON SCHEMA $[ TEXT": "Invalid JSONPath",
        "FT.CREATE x SCHEMA v VECTOR FLAT 2 DIM 2": "without specifying TYPE",
        "FT.SEARCH i * EXPLAINSCORE": "EXPLAINSCORE is not supported",
        "FT.SEARCH i * SORTBY x": "Property `x` not loaded nor in schema",
        "FT.SEARCH i * LIMIT 0 1000001": "LIMIT exceeds maximum",
        "FT.SEARCH i * RETURN 99999999999 n": "Bad arguments for RETURN",
        "FT.AGGREGATE i * LIMIT 5 0": "The offset must be 0",
        "FT.SUGGET a b": "suggestions",
        "FT.CONFIG SET ON_TIMEOUT return": "ON_TIMEOUT return is not supported",
        "EVAL return(redis.call('FT.INFO','i')) 0": "not allowed from script",
    }.items():
        assert text in call(filled, line)
    call(filled, "SELECT 1")
    assert call(filled, CREATE) == "Cannot create index on db != 0"
    assert "only in database 0" in call(filled, "FT.DROPINDEX i DD")
    call(filled, "MULTI")
    assert "not allowed inside a transaction" in call(filled, "FT.DROPINDEX i DD")


def test_a_definition_survives_being_written_as_words():
    words = (
        "FT.CREATE i ON JSON PREFIX 2 a b LANGUAGE German SCORE 0.5 SCORE_FIELD $.s NOHL STOPWORDS 1 x "
        "SCHEMA $.t AS t TEXT NOSTEM WEIGHT 2 INDEXEMPTY SORTABLE UNF $.g TAG SEPARATOR ; "
        f"CASESENSITIVE $.v {VECTOR}"
    ).encode().split()  # fmt: skip
    assert parse_create(create_words(parse_create(words))) == parse_create(words)


def test_a_node_with_a_lagging_replica_uses_the_current_definition(filled, shared_site, monkeypatch):
    other = shared_site.client(2)
    monkeypatch.setattr(IndexCatalog, "is_behind", lambda _catalog: False)
    for change, query, reply in (
        ("FT.ALIASADD alias i", "alias *", [3]),
        ("FT.ALTER alias SCHEMA ADD title TAG", "i @title:{dog}", [1]),
        ("FT.CREATE j PREFIX 1 e: SCHEMA n TAG", "j *", [0]),
        ("FT.ALIASUPDATE alias j", "alias *", [0]),
        ("FT.ALIASDEL alias", "alias *", "No such index alias"),
        ("FT.DROPINDEX i", "i *", "No such index i"),
    ):
        assert call(filled, change) == "OK"
        assert call(other, f"FT.SEARCH {query} LIMIT 0 0 DIALECT 2") == reply
    assert call(filled, "DBSIZE") == 3


def test_concurrent_creations_get_different_names_and_ids(client, shared_site):
    clients = [client, shared_site.client(2), shared_site.client(3)]
    for each, name in zip(clients, "iij", strict=True):
        each.sock.sendall(b"FT.CREATE %b SCHEMA n TAG\r\n" % name.encode())
    assert sorted(str(each.next()) for each in clients) == ["Index already exists", "OK", "OK"]
    assert call(client, "FT._LIST") == ["i", "j"]
    assert len({each.id for each in shared_site.fronts[1].index_catalog.stored()}) == 2


def test_a_query_keeps_its_place_in_a_pipeline(filled):
    lines = [f"DEL {A}", "FT.SEARCH i * LIMIT 0 0", f"DEL {B}", "FT.SEARCH i * LIMIT 0 0", f"DEL {C}"]
    filled.send(b"".join(encode_request(line.encode().split()) for line in lines))
    assert [filled.next() for _ in lines] == [1, [2], 1, [1], 1]


def test_every_port_answers_for_the_whole_cluster(filled, shared_site):
    primary, replica = (shared_site.client(2, port=port) for port in ("primary_port", "replica_port"))
    assert call(primary, "FT.SEARCH i * LIMIT 0 0") == call(replica, "FT.SEARCH i * LIMIT 0 0") == [3]
    assert call(replica, "FT.DROP i").startswith("READONLY")
    assert call(primary, "FT.DROP i", "") == "OK"
    assert call(filled, "DBSIZE") == 0


def test_only_a_flush_of_database_0_drops_the_indexes(filled, shared_site):
    other = shared_site.client(3)
    for line in ("SWAPDB 0 2", "SELECT 1", "FLUSHDB", "SELECT 0"):
        assert call(other, line) == "OK"
    assert call(filled, "FT._LIST") == ["i"]
    assert call(other, "FLUSHDB") == "OK"
    assert call(filled, "FT._LIST") == []
    version = shared_site.fronts[3].index_catalog.version
    assert call(other, "FLUSHALL") == "OK"
    assert shared_site.fronts[3].index_catalog.version == version


FLUSH_SCRIPT = "EVAL return(redis.call('flushall')) 0"


def transaction(client, *lines):
    for line in "MULTI", *lines:
        assert call(client, line) in {"OK", "QUEUED"}
    return client.call("EXEC")


@pytest.mark.parametrize("groups", [1, 3])
def test_a_flush_in_a_transaction_or_script_drops_the_indexes(groups):
    with ServedCluster(groups=groups) as site:
        client = site.client()
        for flush in "FLUSHALL", "FLUSHDB", FLUSH_SCRIPT:
            assert call(client, CREATE) == "OK"
            assert transaction(client, flush, "PING") == ["OK", "PONG"]
            assert call(site.client(2), CREATE) == "OK"
            client.send(b"".join(request(*line.split()) for line in ("MULTI", "SET a 1", flush, "EXEC")))
            assert [client.next() for _ in range(4)][-1] == ["OK", "OK"]
            assert call(client, "FT._LIST") == []
        assert call(client, CREATE) == "OK"
        transaction(client, "FLUSHALL NOW", "SELECT 1", "FLUSHDB", "EVAL redis.call('flushdb') 0", "SELECT 0")
        assert call(client, "FT._LIST") == ["i"]
        assert call(client, FLUSH_SCRIPT) == "OK"
        assert call(client, "FT._LIST") == []


def fail(*_arguments):
    raise CommandError("CLUSTERDOWN")


def test_a_flush_needs_the_topology_group_only_for_indexes(client, monkeypatch):
    for before, reply in (("PING", "OK"), (CREATE, "TIMEOUT The keys were deleted")):
        call(client, before)
        with monkeypatch.context() as patch:
            patch.setattr(IndexCatalog, "current", fail)
            assert call(client, "FLUSHALL").startswith(reply)
            assert call(client, FLUSH_SCRIPT).startswith(reply)
            assert str(transaction(client, "FLUSHALL")[0]).startswith(reply)


def test_dropping_documents_spares_the_keys_that_are_no_longer_documents(client, shared_site, monkeypatch):
    """Another client changes three listed keys just before they are deleted.  One is still a document."""
    call(client, "FT.CREATE i FILTER @n>0 SCHEMA n NUMERIC")
    for key in A, B, C, "unchanged":
        call(client, f"HSET {key} n 1")
    unlink, changed = commands.Search._unlink, Event()

    def unlink_later(*arguments):
        changed.result()
        return unlink(*arguments)

    monkeypatch.setattr(commands.Search, "_unlink", unlink_later)
    client.post("FT.DROPINDEX", "i", "DD")
    shared_site.run(100)
    other = shared_site.client(2)
    for line in f"SET {A} string", f"HSET {B} n 0", f"HSET {C} n 2":
        call(other, line)
    changed.set(None)
    assert client.next() == "OK"
    assert sorted(call(client, "KEYS *")) == [A, B]


def test_dropping_documents_goes_in_batches_and_can_be_repeated(filled, monkeypatch):
    call(filled, "SET d:string 1")
    call(filled, "HSET other n 1")
    monkeypatch.setattr(commands, "LISTED_KEYS", 1)
    steps = iter([commands.Search._unlink, fail])
    with monkeypatch.context() as patch:
        patch.setattr(commands.Search, "_unlink", lambda *arguments: next(steps)(*arguments))
        assert call(filled, "FT.DROPINDEX i DD") == "CLUSTERDOWN"
    assert call(filled, "FT.SEARCH i * LIMIT 0 0") == [2]
    assert call(filled, "FT.DROPINDEX i DD") == "OK"
    assert sorted(call(filled, "KEYS *")) == ["d:string", "other"]


@pytest.mark.parametrize(("rules", "prefixes", "is_allowed"), [
    ("+@search ~a* %R~b?*", "a: b:", True),
    ("+@read %R~*", "", True),
    ("+@search ~a:", "a:", False),
    ("+@search ~a:?*", "a:", False),
    ("+@search ~*:", "a:", False),
    (r"+@search ~a\*", "a*", False),
    ("+@search ~a[:*", "a:", False),
    ("+@search %W~a*", "a:", False),
    ("+@search ~a* (+@search ~b*)", "a: b:", False),
    ("+@search (+get ~*)", "a:", False),
])  # fmt: skip
def test_one_selector_must_cover_every_possible_key(rules, prefixes, is_allowed):
    user = User(apply_rules(new_user(b"u"), rules.encode().split()))
    assert user.may_use_prefixes([b"FT.INFO", b"i"], 0, prefixes.encode().split(b" "), READ) == is_allowed


def test_every_command_checks_the_prefixes(filled, shared_site):
    call(filled, "FT.ALIASADD alias i")
    cursor = call(filled, "FT.AGGREGATE i * LOAD 1 n WITHCURSOR COUNT 1")[1]
    call(filled, "ACL SETUSER u reset on nopass +@search ~e:*")
    user = shared_site.client(2)
    assert call(user, "AUTH u x") == call(user, "FT.CREATE own PREFIX 1 e: SCHEMA n TAG") == "OK"
    for line in (
        "SEARCH alias *", "AGGREGATE i *", "INFO alias", "DROPINDEX i", "ALTER i SCHEMA ADD x TAG",
        "CREATE all SCHEMA n TAG", "ALIASADD x i", "ALIASUPDATE alias own", "ALIASDEL alias",
        "PROFILE i SEARCH QUERY *", "HYBRID i SEARCH * VSIM @v $q",
        "TAGVALS i n", f"CURSOR READ i {cursor}", f"CURSOR DEL i {cursor}",
    ):  # fmt: skip
        assert call(user, f"FT.{line}") == NOPERM, line
    assert isinstance(user.call("FT.CURSOR", "READ", "own", cursor), Exception)
    call(shared_site.client(2), "ACL SETUSER u %R~d:*")
    assert call(user, "FT.SEARCH alias * LIMIT 0 0") == [3]
    assert call(user, "FT.DROPINDEX i DD") == call(user, "FT.DROP i") == NOPERM


def test_a_pause_of_writes_holds_only_changes(filled, shared_site):
    other = shared_site.client()
    call(filled, "CLIENT PAUSE 100000 WRITE")
    other.post("FT.DROPINDEX", "i")
    shared_site.run(100)
    assert call(filled, "FT.SEARCH i * LIMIT 0 0") == [3]
    call(filled, "CLIENT UNPAUSE")
    assert other.next() == "OK"


def test_queries_appear_in_diagnostics(filled, shared_site):
    monitor = shared_site.client()
    call(filled, "CONFIG RESETSTAT")
    call(filled, "CONFIG SET slowlog-log-slower-than 0")
    call(monitor, "MONITOR")
    call(filled, "FT.SEARCH i dog")
    assert monitor.next().endswith('"FT.SEARCH" "i" "dog"')
    assert call(filled, "SLOWLOG GET 1")[0][3] == ["FT.SEARCH", "i", "dog"]
    assert filled.info("cmdstat_ft.search").startswith("calls=1,")
    assert filled.info("search_number_of_indexes") == "1"
