"""An import keeps the source's values, also where its commands mean something else here or exceed a limit."""

from __future__ import annotations

import random
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

from redraft.accel.payload import encode_string
from redraft.cli.main import run
from redraft.commands.generic.data_types import MODULE_OF_COMMAND
from redraft.commands.rdb.module_value import module_type, module_value
from redraft.tools.client import Client, Command, RefusedError, encode
from redraft.tools.transfer import live_follower, replicated_commands
from redraft.tools.transfer.target import Position, Target
from tests.support.campaign import seeds
from tests.support.cluster.harness import Cluster
from tests.support.transfer.append_only import commands
from tests.support.transfer.importer import import_line
from tests.support.transfer.imports import Output, at, catch_up, following, node, send, source
from tests.support.transfer.real_redis import LATER_MS, assert_equal, client_of

__all__ = ["node", "source"]

VALKEY, STACK, REDIS = "valkey-ver 8.1.0", "redis-ver 7.4.2", "redis-ver 8.4.0"
ITEMS = '{"r":[{"v":1},{"w":2}]}'

# ---- append-only files ----


def logged_by(server: str, document: str, writes: str, directory: Path) -> Path:
    """Write an append-only file whose base has the document `k`, which gets an expiry time."""
    about = b"".join(map(encode_string, server.encode().split()))
    value = module_value(module_type(b"ReJSON-RL", 3), document.encode())
    base = b"REDIS0011\xfa%b%b\1k%b\xff" % (about, value[:1], value[1:]) + bytes(8)
    (file := directory / "log.aof").write_bytes(base + commands(f"PEXPIREAT k {LATER_MS}; {writes}"))
    return file


@pytest.mark.slow
@pytest.mark.parametrize(
    ("server", "before", "writes", "after", "expiry"),
    [
        (VALKEY, '{"a":1}', "JSON.DEL k $.a", b"{}", LATER_MS),
        (STACK, "{}", "JSON.SET k $ [1]; JSON.FORGET k $[*]", b"[]", LATER_MS),
        (REDIS, '{"a":1}', "JSON.DEL k $.a", None, -2),
        (VALKEY, "1", "JSON.MSET k . {} k .a 2", b'{"a":2}', -1),
        (VALKEY, ITEMS, "JSON.SET k $.r[?(@.v==1)].v 5; JSON.CLEAR k r[1]", b'{"r":[{"v":5},{}]}', LATER_MS),
        (REDIS, ITEMS, "JSON.DEL k $.r[-2]; JSON.DEL k $.r[?(@.v!=1)]", b'{"r":[]}', LATER_MS),
        (
            VALKEY,
            "[0.10000000000000001,18446744073709551615]",
            "PING",
            b"[0.1,18446744073709551615]",
            LATER_MS,
        ),
    ],
)
def test_json_commands_keep_the_meaning_of_their_module(
    node, tmp_path, server, before, writes, after, expiry
):
    assert at(node, "import", logged_by(server, before, writes, tmp_path)) == 0
    assert node.call_all([("JSON.GET", "k"), ("PEXPIRETIME", "k")]) == [after, expiry]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("server", "before", "writes", "is_found_first"),
    [
        (VALKEY, "12345678901234567890123", "PING", True),
        (VALKEY, "[]", "JSON.ARRAPPEND k $ 1e-400", True),
        (VALKEY, ITEMS, "JSON.DEL k $.r[?(@.v!=1)]", True),
        (VALKEY, ITEMS, "JSON.ARRTRIM k $.r 0 -1", True),
        (VALKEY, "1", "DEL k; BF.INSERT k SEED " + "s" * 32, True),
        (REDIS, "1", "JSON.SET k $ [0.1] FPHA FP16", True),
        (REDIS, "{}", "JSON.MSET k p {} k p.q 1", True),
        (REDIS, ITEMS, "JSON.DEL k $.r[-3]", False),
        (VALKEY, ITEMS, "JSON.SET k $.r[*].v 0", False),
        (VALKEY, ITEMS, "JSON.DEL k $.r[0][?(@.v==1)]", False),
        (VALKEY, "[true]", "JSON.CLEAR k $[0]", False),
        (VALKEY, "[9007199254740993]", "JSON.NUMMULTBY k $[0] 2", False),
    ],
)
def test_what_would_differ_is_reported_by_key(node, tmp_path, capsys, server, before, writes, is_found_first):
    """That happens before the flush, unless it depends on the document."""
    send(node, "SET own 1")
    assert at(node, "import", logged_by(server, before, writes, tmp_path), "--flush") == 1
    assert "key 'k'" in capsys.readouterr().err
    assert node.call("EXISTS", "own") == is_found_first


@pytest.mark.campaign
@pytest.mark.parametrize("start", ["BF.MADD f", "BF.INSERT f NOCREATE ITEMS"])
def test_a_batch_beyond_the_work_of_one_command_is_added(tmp_path: Path, start: str) -> None:
    """Each item needs about 1,000 hashes, which further replicas would only repeat."""
    file = tmp_path / "log.aof"
    file.write_bytes(commands("BF.RESERVE f 1e-300 21000") + encode([(*start.split(), *range(21_000))]))
    with Cluster(tmp_path, size=1, groups=3) as cluster, client_of(cluster.nodes[0].port) as node:
        assert at(node, "import", file) == 0
        assert node.call("BF.CARD", "f") == 21_000


@pytest.mark.slow
@pytest.mark.parametrize("is_live", [False, True])
def test_writes_beyond_the_budget_of_a_transaction_are_imported(source, node, tmp_path, monkeypatch, is_live):
    """Here a transaction may have three commands, none of them an APPEND or a COPY."""
    commit = Target.commit

    def limited(target: Target, position: Position, queued: Sequence[Command] = ()) -> list[Any]:
        if len(queued) > 3 or any(words[0] in {b"append", b"copy"} for words in queued):
            raise RefusedError("Refused.", "ERR The transaction exceeds the request budget")
        return commit(target, position, queued)

    monkeypatch.setattr(Target, "commit", limited)
    monkeypatch.setattr(replicated_commands, "PART_ITEMS", 2)
    writes = (
        "MULTI; INCR n; APPEND n 0; INCR n; LPUSH l 1 2 3 4 5 6 7 8 9; RPOPLPUSH l m; COPY l c DB 1; EXEC; "
        "RENAME n o; ZADD z GT 1 a 2 b 3 c; MSET a 1 b 2 c 3; HSET h a 1 b 2 c 3"
    )
    with following(source, node):
        send(source, writes)
    (file := tmp_path / "log.aof").write_bytes(commands(writes))
    assert not (
        run(import_line(source, node, "--cut-over")) if is_live else at(node, "import", file, "--flush")
    )
    assert assert_equal(source, node) == 9


# ---- running servers ----


@pytest.fixture
def hashes_as_a_module(monkeypatch: pytest.MonkeyPatch) -> None:
    """The source has no modules, so two commands stand in for a module's.  Replayed, they do harm."""
    for name in (b"hincrby", b"hdel"):
        monkeypatch.setitem(MODULE_OF_COMMAND, name, "stand-in")
        monkeypatch.setitem(replicated_commands._TRANSLATIONS, name, lambda words, _: [[b"set", *words[1:3]]])


WRITES = (
    *["HINCRBY {} n 1"] * 4, "HDEL {} n", "INCR {}", "DEL {} {}", "RENAME {} {}", "RENAMENX {} {}",
    "COPY {} {} DB 1 REPLACE", "MOVE {} 0", f"PEXPIREAT {{}} {LATER_MS}", "SET {} 1 KEEPTTL", "SWAPDB 0 1",
)  # fmt: skip


@pytest.mark.slow
@pytest.mark.usefixtures("hashes_as_a_module")
@pytest.mark.parametrize("small_bytes", [0, 1000])
@pytest.mark.parametrize("seed", seeds(2, 30))
def test_values_are_copied_while_the_source_is_ahead(source, node, monkeypatch, seed, small_bytes):
    """Keys are renamed, replaced and moved between a write and its copy, and another process cuts over."""
    monkeypatch.setattr(live_follower, "COPIED_BYTES_MAX", small_bytes)
    rng = random.Random(seed)
    with following(source, node) as applying:
        for turn in range(150):
            names = [f"k{turn // 10 + each}" for each in rng.sample(range(3), 2)]
            write = "FLUSHDB" if turn == 30 else rng.choice(WRITES).format(*names)
            source.pipeline_in(rng.randrange(2), [write.split()])
            if rng.random() < 0.4:
                applying.copy_stale_keys()
            if rng.random() < 0.4:
                catch_up(applying, source)
        source.call_in(0, [("HINCRBY", "last", "n", 1), ("SWAPDB", 0, 1)])
        catch_up(applying, source)
    assert run(import_line(source, node, "--cut-over")) == 0
    assert assert_equal(source, node)


@pytest.mark.slow
@pytest.mark.usefixtures("hashes_as_a_module")
def test_without_the_source_the_stale_keys_are_reported(source: Client, node: Client, capsys: Output) -> None:
    with following(source, node) as applying:
        for key in ("copied", "unconfirmed", "stale"):
            applying.copy_stale_keys()
            send(source, f"HINCRBY {key} n 1")
            catch_up(applying, source)
    assert run(import_line(source, node, "--without-source")) == 1
    assert capsys.readouterr().out.split("'")[1::2] == ["stale", "unconfirmed"]
    assert sorted(node.call("KEYS", "*")) == [b"copied", b"unconfirmed"]
