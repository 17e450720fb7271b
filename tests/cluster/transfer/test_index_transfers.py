"""Search indexes survive a restore and move in with an import, or are reported as left behind.

The sources have no search module.  Their replies and commands are written here in the modules' formats.
"""

from __future__ import annotations

import base64

import pytest
from hiredis import ReplyError

from redraft.cli.main import run
from redraft.tools.client import Client
from redraft.tools.transfer.indexes import copy_indexes, create_command
from tests.support.transfer.append_only import commands
from tests.support.transfer.importer import import_line
from tests.support.transfer.imports import at, node, send, source

__all__ = ["node", "source"]

FIELDS = (
    "SCHEMA t AS title TEXT NOSTEM g TAG SEPARATOR 0 CASESENSITIVE SORTABLE "
    "v VECTOR HNSW 8 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2 M 8"
)
REDIS_FIELDS = [
    b"identifier t attribute title type TEXT WEIGHT 1 NOSTEM".split(),
    b"identifier g attribute g type TAG SEPARATOR 0 CASESENSITIVE SORTABLE".split(),
    [*b"identifier v attribute v type VECTOR algorithm HNSW data_type FLOAT32".split(), b"dim", 2,
     b"distance_metric", b"L2", b"M", 8, b"ef_construction", 200, b"ef_runtime", 10],
]  # fmt: skip
VALKEY_FIELDS = [
    b"identifier t attribute title type TEXT WITH_SUFFIX_TRIE 0 NO_STEM 1".split(),
    b"identifier g attribute g type TAG SEPARATOR 0 CASESENSITIVE 1 size 0 SORTABLE 1 UNF 0".split(),
    [*b"identifier v attribute v type VECTOR index".split(),
     [b"capacity", 100, b"dimensions", 2, *b"distance_metric L2 size 0 data_type FLOAT32 algorithm".split(),
      [b"name", b"HNSW", b"m", 8, b"ef_construction", 200, b"ef_runtime", 10]]],
]  # fmt: skip


def info(name, fields, *options):
    definition = [b"key_type", b"HASH", b"prefixes", [b"d:"], b"default_score", b"1", *options]
    return [b"index_name", name, b"index_definition", definition, b"attributes", fields, b"num_docs", 1]


def found(node, index, query="*"):
    return node.call("FT.SEARCH", index, query, "NOCONTENT")[1:]


@pytest.fixture
def replies(source, monkeypatch):
    """The source gives these replies, by database and command, in place of its own."""
    given, real = {}, Client.pipeline_in

    def pipeline_in(client, database, sent):
        own = given if client.endpoint.address == source.endpoint.address else {}
        pairs = zip(sent, real(client, database, sent), strict=True)
        return [own.get((database, *words), reply) for words, reply in pairs]

    monkeypatch.setattr(Client, "pipeline_in", pipeline_in)
    return given


@pytest.mark.slow
def test_full_and_incremental_backups_keep_definitions_and_aliases(node, tmp_path, capsys):
    send(node, f"FT.CREATE one LANGUAGE german STOPWORDS 1 der {FIELDS}; FT.ALIASADD now one; HSET d:1 t a")
    definition = node.call("FT.INFO", "one")[:8]
    assert at(node, "backup", tmp_path / "full") == 0
    send(node, "FT.CREATE two SCHEMA n NUMERIC; FT.ALIASUPDATE now two; FT.DROPINDEX one")
    assert at(node, "backup", tmp_path / "later", "--since", tmp_path / "full") == 0
    assert at(node, "restore", tmp_path / "full", "--flush") == 0
    assert (node.call("FT._LIST"), node.call("FT.INFO", "now")[:8]) == ([b"one"], definition)
    assert found(node, "now", "a") == [b"d:1"]
    assert at(node, "restore", tmp_path / "later", "--flush") == 0
    assert (node.call("FT._LIST"), node.call("FT.INFO", "now")[1]) == ([b"two"], b"two")
    assert at(node, "export", tmp_path / "dump.rdb") == 0
    assert "Left behind: the index 'two'" in capsys.readouterr().out


@pytest.mark.parametrize("fields", [REDIS_FIELDS, VALKEY_FIELDS], ids=["redis", "valkey"])
@pytest.mark.slow
def test_all_servers_describe_the_same_index(node, fields):
    send(node, f"FT.CREATE one PREFIX 1 d: {FIELDS}")
    original, words = node.call("FT.INFO", "one"), create_command(info(b"one", fields))
    assert words == create_command(original)
    node.call_all([("FT.DROPINDEX", "one"), words])
    assert node.call("FT.INFO", "one")[:8] == original[:8]


@pytest.mark.slow
@pytest.mark.parametrize("method", ["psync", "scan"])
def test_a_live_import_copies_indexes_and_names_the_rest(source, node, replies, capsys, method):
    send(source, "HSET d:1 t a; SELECT 1; SET other 1; SELECT 0")
    replies |= {
        (0, "FT._LIST"): [b"one", b"places", b"some", b"old"],
        (1, "FT._LIST"): [b"elsewhere"],
        (0, "FT.INFO", b"one"): info(b"one", REDIS_FIELDS),
        (0, "FT.ALIASLIST", b"one"): [b"now"],
        (0, "FT.SYNDUMP", b"one"): [b"car", [b"1"]],
        (0, "FT.INFO", b"places"): info(b"places", [b"identifier p attribute p type GEOSHAPE".split()]),
        (0, "FT.INFO", b"some"): info(b"some", REDIS_FIELDS, b"language_field", b"spoken"),
        (0, "FT.INFO", b"old"): info(b"old", [b"identifier v attribute v type VECTOR".split()]),
    }
    assert run(import_line(source, node, "--method", method, "--cut-over")) == 0
    assert (node.call("FT._LIST"), found(node, "now")) == ([b"one"], [b"d:1"])
    lines = capsys.readouterr().out.splitlines()
    reasons = {
        "one": "synonyms",
        "places": "GEOSHAPE",
        "some": "LANGUAGE_FIELD",
        "old": "FT.INFO",
        "elsewhere": "database 1",
    }
    for name, reason in reasons.items():
        assert any(f"'{name}'" in line and reason in line for line in lines), name


def test_a_second_copy_changes_only_what_differs(source, node, replies):
    send(node, f"FT.CREATE same PREFIX 1 d: {FIELDS}; FT.ALIASADD now same; HSET d:1 g x")
    send(node, "FT.CREATE changed SCHEMA t TEXT; FT.CREATE dropped SCHEMA t TEXT")
    said, names = [], [b"changed", b"same"]
    replies[0, "FT._LIST"] = ReplyError("NOPERM no")
    copy_indexes(source, [0], node, said.append)
    assert ("NOPERM" in said.pop(), len(node.call("FT._LIST"))) == (True, 3)
    replies |= {(0, "FT._LIST"): names} | {(0, "FT.INFO", name): info(name, REDIS_FIELDS) for name in names}
    copy_indexes(source, [0], node, said.append)
    assert node.call("FT._LIST") == names
    assert found(node, "now") == found(node, "changed", "@g:{x}") == [b"d:1"]


def test_the_substitute_for_an_unsupported_index_is_kept(source, node, replies):
    send(node, f"FT.CREATE some PREFIX 1 d: {FIELDS}; FT.CREATE extra SCHEMA t TEXT; HSET d:1 g x")
    replies[0, "FT._LIST"] = [b"some"]
    replies[0, "FT.INFO", b"some"] = info(b"some", REDIS_FIELDS, b"filter", b"matched_terms()")
    said = []
    copy_indexes(source, [0], node, said.append)
    assert found(node, "some") == [b"d:1"]
    assert said[0].startswith("Dropping the index 'extra'")
    assert "matched_terms" in said[1]


def test_replicated_commands_are_followed_and_may_be_repeated(node, tmp_path, capsys):
    first = commands("FT.CREATE flushed SCHEMA t TEXT; FLUSHALL; HSET d:1 n 1")
    repeated = commands(
        "_FT._CREATEIFNX one PREFIX 1 d: SCHEMA t TEXT; FT._ALTERIFNX one SCHEMA ADD n NUMERIC;"
        "_FT._ALIASADDIFNX now one; FT.ALIASUPDATE old one; _FT._ALIASDELIFX old;"
        "FT.CREATE two SCHEMA t TEXT;"
        "MULTI; DEL d:2; _FT._DROPINDEXIFX two _FORCEKEEPDOCS; EXEC; FT.DROPINDEX two"
    )
    rejected = commands("FT.SYNUPDATE one 1 a b; SELECT 1; FT.CREATE elsewhere SCHEMA t TEXT; FLUSHDB")
    (file := tmp_path / "a.aof").write_bytes(first + 2 * repeated + rejected)
    assert at(node, "import", file) == 0
    assert (node.call("FT._LIST"), found(node, "now", "@n:[1 1]")) == ([b"one"], [b"d:1"])
    assert isinstance(*node.pipeline([("FT.INFO", "old")]), ReplyError)
    left = [
        line.split()[2] for line in capsys.readouterr().out.splitlines() if line.startswith("Left behind")
    ]
    assert left == ["FT.SYNUPDATE", "FT.CREATE"]


def test_an_index_that_skips_older_keys_is_imported_without_that_option(node, tmp_path, capsys):
    (file := tmp_path / "a.aof").write_bytes(
        commands(
            "HSET d:1 t a n 1; FT.CREATE one SKIPINITIALSCAN NOFIELDS NOOFFSETS SCHEMA t TEXT;"
            "FT.ALTER one skipinitialscan SCHEMA ADD n NUMERIC"
        )
    )
    assert at(node, "import", file) == 0
    assert found(node, "one", "a @n:[1 1]") == [b"d:1"]
    assert node.call("FT.INFO", "one")[3] == [b"NOFIELDS", b"NOOFFSETS"]
    assert "the index 'one' also covers older keys" in capsys.readouterr().out


@pytest.mark.parametrize("command", ["FT.DROPINDEX one DD", "FT._DROPIFX one", "FT.SUGADD key word 1"])
def test_search_commands_that_change_keys_are_not_skipped(node, tmp_path, capsys, command):
    (file := tmp_path / "a.aof").write_bytes(commands(f"SET a 1; {command}"))
    assert (at(node, "import", file), node.call("DBSIZE")) == (1, 0)
    assert command.split()[0] in capsys.readouterr().err


@pytest.mark.parametrize("module", ["ft_index0", "Vk-Search"])
def test_an_rdb_file_brings_its_keys_without_its_indexes(node, tmp_path, capsys, module):
    auxiliary = b"\xf7\x81" + base64.urlsafe_b64decode(module + "AA=") + b"\2\2\2\1\5\3one\0"
    (file := tmp_path / "a.rdb").write_bytes(b"REDIS0011" + auxiliary + b"\0\1k\1v\xff" + bytes(8))
    send(node, "FT.CREATE flushed SCHEMA t TEXT")
    assert at(node, "import", file, "--flush") == 0
    assert (node.call("GET", "k"), node.call("FT._LIST")) == (b"v", [])
    assert "indexes in it are left behind" in capsys.readouterr().out
