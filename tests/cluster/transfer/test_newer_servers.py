"""Redis 8 and Valkey 9 move in: every kind of write, by every method.

Each server is sent every write command that it has for the supported types.  The result is imported by RDB,
AOF, replication and scanning, and compared key by key.
"""

from __future__ import annotations

import random
import shutil
from functools import partial
from pathlib import Path

import pytest

from redraft.cli.main import run
from redraft.commands import semantics
from redraft.tools.client import Client, TransferError
from redraft.tools.transfer import scan_import
from redraft.tools.transfer.replicated_commands import translate
from redraft.tools.transfer.source import Source
from redraft.tools.transfer.suspended_expiry import hashes_with_other_times
from redraft.tools.transfer.target import POSITION_KEY
from tests.support import campaign, redis_server
from tests.support.cluster.wait import wait_until
from tests.support.commands.oracle import context, execute_one
from tests.support.redis_server import REDIS_7, REDIS_8, VALKEY_9
from tests.support.transfer.importer import import_line
from tests.support.transfer.imports import at, catch_up, following, node, send
from tests.support.transfer.newer_sources import (
    program,
    source,
)
from tests.support.transfer.real_redis import (
    ALL_WRITES,
    assert_equal,
    contents,
    fill,
    random_command,
    running,
    write_every_kind,
)

__all__ = ["node", "program", "source"]


OF_OTHER_TYPES = {
    "ardel",
    "ardelrange",
    "arinsert",
    "armset",
    "arring",
    "arseek",
    "arset",
    "vadd",
    "vrem",
    "vsetattr",
}
NOT_OF_APPLICATIONS = {"cluster|flushslot", "migrate", "pfdebug", "restore-asking", "trimslots"}


def unused_writes(source: Client) -> set[str]:
    """Return the commands that write, by the server's own table, and have never succeeded there."""
    rows = [row for command in source.call("COMMAND") for row in (command, *command[9])]
    unused = {row[0].decode().lower() for row in rows if b"write" in row[2]}
    for name, text in source.info("commandstats").items():
        counts = dict(each.split("=") for each in text.split(","))
        if int(counts["calls"]) > int(counts["failed_calls"]):
            unused.discard(name.removeprefix("cmdstat_"))
    return unused


def has_offset(replica: Client, offset: int) -> bool:
    return int(replica.info("replication")["slave_repl_offset"]) >= offset


def rewrite_aof(source: Client) -> None:
    source.call("BGREWRITEAOF")
    wait_until(lambda: source.info("persistence")["aof_rewrite_in_progress"] == "0", timeout_s=60, what="it")


@pytest.mark.slow
@pytest.mark.parametrize("seed", campaign.seeds(1, 10))
def test_every_kind_of_write_moves_in_by_every_method(
    source: Client, node: Client, tmp_path: Path, program: str, seed: int
) -> None:
    """The base of the append-only file has commands for odd seeds, and is an RDB file for the others."""
    rng = random.Random(seed)
    send(source, f"FLUSHALL; CONFIG SET aof-use-rdb-preamble {'no' if seed % 2 else 'yes'}")
    fill(source, members=10)
    write_every_kind(source, rng)
    rewrite_aof(source)
    with following(source, node) as applying:
        for number in range(campaign.runs(2, 8)):
            write_every_kind(source, rng, database=number % 2)
            catch_up(applying, source)
    assert unused_writes(source) <= OF_OTHER_TYPES | NOT_OF_APPLICATIONS
    assert run(import_line(source, node, "--cut-over")) == 0
    assert_equal(source, node, with_unreplicated=False)
    send(source, "CLIENT UNPAUSE; SAVE")
    assert at(node, "import", tmp_path / "dump.rdb", "--flush") == 0
    assert_equal(source, node)
    assert at(node, "import", tmp_path / "appendonlydir", "--flush") == 0
    shutil.copytree(tmp_path / "appendonlydir", tmp_path / "copy" / "appendonlydir")
    with running(tmp_path / "copy", "--appendonly", "yes", program=program) as restarted:
        assert_equal(restarted, node)  # commands can't bring back the pending entries that were deleted
    assert run(import_line(source, node, "--flush", "--method", "scan")) == 0
    write_every_kind(source, rng)
    assert run(import_line(source, node, "--cut-over")) == 0
    assert_equal(source, node)


@pytest.mark.slow
@pytest.mark.parametrize("program", [REDIS_8], indirect=True)
@pytest.mark.parametrize("seed", campaign.seeds(1, 20))
def test_stream_commands_have_the_same_effect_at_each_step(
    source: Client, node: Client, tmp_path: Path, program: str, seed: int
) -> None:
    """A later deletion could hide a difference.  Compared with a real replica, which gets the same."""
    rng = random.Random(seed)
    forms = [form.replace("y:#", "y") for form in ALL_WRITES if "y:#" in form]
    master = map(str, source.endpoint.address[:2])
    with (
        following(source, node) as applying,
        running(tmp_path / "replica", "--replicaof", *master, program=program) as replica,
    ):
        wait_until(lambda: replica.info("replication")["master_link_status"] == "up", timeout_s=20, what="it")
        for step in range(campaign.runs(30, 100)):
            if not step % 10:
                send(source, "DEL y; XGROUP CREATE y g0 0 MKSTREAM; XGROUP CREATE y g1 0")
                source.call_all([("XADD", "y", "1-*", "f", number) for number in range(25)])
                for group in ("g0", "g1"):
                    source.call(
                        "XREADGROUP", "GROUP", group, "c", "COUNT", rng.randrange(25), "STREAMS", "y", ">"
                    )
                    source.call("XACK", "y", group, *(f"1-{number}" for number in rng.sample(range(25), 15)))
                send(source, "XDEL y 1-9")  # XSETID can't set the highest deleted ID back to none
            source.pipeline([random_command(form, rng) for form in rng.choices(forms, k=4)])
            catch_up(applying, source)
            wait_until(
                partial(has_offset, replica, applying.position.offset), timeout_s=20, what="the replica"
            )
            assert_equal(replica, node, ignored=POSITION_KEY)


@pytest.mark.slow
def test_restore_takes_their_values(source: Client, node: Client) -> None:
    """Entries of release 0.2 refuse them, and take what an import makes of those without newer features."""
    fill(source, members=10)
    newer = "XADD i IDMP p 1 * f v; XNACK stream:4 g FAIL IDS 1 1-1; HEXPIRE hash:4 900 FIELDS 1 -5"
    source.pipeline([("SELECT", 0), *map(str.split, newer.split(";"))])
    for size in (16378, 2097146):  # with its header it fills the bytes of its size in a listpack
        source.call("XADD", f"long:{size}", "*", "f", bytes(size))
    send(source, "HPERSIST hash:4 FIELDS 1 -5; HSET expiring a 1; HSETEX expiring EX 900 FIELDS 1 b 2")
    node.call("FUNCTION", "RESTORE", source.call("FUNCTION", "DUMP"))
    newer_keys = (
        {b"expiring"} if "valkey_version" in source.info("server") else {b"expiring", b"i", b"stream:4"}
    )
    older = context()
    older.semantics = semantics.RELEASE_0_2
    for database, key in contents(source).keys() - {"functions"}:  # type: ignore[misc]
        payload, ms = source.call_in(database, [("DUMP", key), ("PEXPIRETIME", key)])
        node.call_in(database, [("RESTORE", key, max(0, ms), payload, "ABSTTL")])
        request = [b"restore", key, b"0", payload, b"replace"]
        assert execute_one(older, request).startswith(b"-ERR DUMP")
        is_refused = any(execute_one(older, words).startswith(b"-") for words in translate(request, 0))
        assert is_refused == (key in newer_keys)
    assert_equal(source, node)


@pytest.mark.slow
@pytest.mark.parametrize(("command", "code"), [("HSETEX h FIELDS 1 f v", 1), ("HTTL h FIELDS 1 f", 0)])
def test_a_comparison_tells_their_writes_from_their_reads(
    source: Client, node: Client, monkeypatch: pytest.MonkeyPatch, command: str, code: int
) -> None:
    """As if the cluster's table had neither."""
    monkeypatch.setattr("redraft.tools.transfer.source._WRITES", {})
    monkeypatch.setattr(scan_import, "_delete_surplus", lambda *_: len(source.pipeline([command.split()])))
    assert run(import_line(source, node, "--method", "scan", "--cut-over", "--pause", "0")) == code


@pytest.mark.parametrize("program", [VALKEY_9], indirect=True)
def test_a_library_in_the_spelling_of_valkey_moves_in(source: Client, node: Client) -> None:
    """It calls the API `server`."""
    code = "#!lua name=own\nserver.register_function('f', function() return server.call('INCR', 'n') end)"
    source.call_all([("FUNCTION", "LOAD", code), ("FCALL", "f", 0)])
    assert run(import_line(source, node, "--cut-over")) == 0
    assert node.call("FCALL", "f", 0) == 2


@pytest.mark.parametrize("program", [VALKEY_9], indirect=True)
@pytest.mark.parametrize("command", ["HPERSIST h", "HEXPIRE h 900"])
def test_an_expired_field_does_not_come_back(source: Client, node: Client, command: str) -> None:
    """Valkey replicates the command for both fields, although it has changed only one."""
    send(source, "DEBUG SET-ACTIVE-EXPIRE 0; HSETEX h EX 500 FIELDS 2 live 1 gone 2")
    with following(source, node) as applying:
        send(source, "HPEXPIRE h 1 FIELDS 1 gone")
        wait_until(lambda: not source.call("HEXISTS", "h", "gone"), timeout_s=20, what="the expiry")
        send(source, f"{command} FIELDS 2 live gone")
        catch_up(applying, source)
    assert run(import_line(source, node, "--cut-over")) == 0
    assert node.call("HKEYS", "h") == [b"live"]
    assert_equal(source, node)


@pytest.mark.parametrize(("program", "differing"), [(REDIS_7, []), (VALKEY_9, [b"h"])], indirect=["program"])
def test_field_times_are_compared_whatever_the_source_has(source: Client, node: Client, differing) -> None:
    """One source has no expiry for fields, and in the other the key has another type by now."""
    send(node, f"HSET h f v; HSET {POSITION_KEY.decode()} f v")
    send(source, "SET h text")
    assert list(hashes_with_other_times(node, Source(source, 0), 0)) == differing


def test_only_the_destination_of_sort_is_copied(source: Client, node: Client) -> None:
    send(source, "RPUSH l 1 2")
    with following(source, node) as applying:
        send(source, "SORT l BY w:* STORE sorted")
        catch_up(applying, source)
        assert applying.stale == {(0, b"sorted")}


@pytest.mark.parametrize(
    "lines",
    [
        "SORT l BY missing:* ALPHA STORE sorted; SORT l BY w:* ALPHA DESC STORE descending",
        "ZADD z -0 new",
        "ZINCRBY z -0 new",
    ],
)
def test_a_result_that_depends_on_the_server_is_copied(source: Client, node: Client, lines: str) -> None:
    source.call("RPUSH", "l", *random.Random(1).sample(range(50), 50))
    source.call_all([("SET", f"w:{number}", number % 2) for number in range(50)])
    send(source, f"ZADD z 1 a 2 {'x' * 100}; ZREM z {'x' * 100}")
    with following(source, node) as applying:
        send(source, lines)
        catch_up(applying, source)
    assert run(import_line(source, node, "--cut-over")) == 0
    assert_equal(source, node)
    assert node.call("ZSCORE", "z", "new") == source.call("ZSCORE", "z", "new")


@pytest.mark.parametrize("program", [REDIS_8], indirect=True)
def test_releases_and_trims_of_acknowledged_entries_arrive_exactly(source: Client, node: Client) -> None:
    source.call_all([("XADD", "x", number, "f", "v") for number in range(1, 6)])
    send(source, "XGROUP CREATE x g 0; XREADGROUP GROUP g c STREAMS x >")
    with following(source, node) as applying:
        for lines in (
            "XNACK x g FATAL IDS 1 1; XNACK x g FAIL IDS 1 1 RETRYCOUNT 1",
            "XACK x g 3; XTRIM x MINID 4 ACKED",
            "XDEL x 2; XNACK x g FAIL IDS 1 2",
        ):
            send(source, lines)
            catch_up(applying, source)
            assert_equal(source, node, ignored=POSITION_KEY)


@pytest.mark.slow
def test_stream_of_an_ambiguous_length_is_loaded_or_refused(
    node: Client, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Older and newer servers each accept the other's form of its listpack, and then crash on XRANGE."""
    for size in (16378, 2097146):
        node.call("XADD", "s", "*", "f", bytes(size), bytes(size), "v")
    node.call("XGROUP", "CREATE", "s", "g", "0")
    entries = node.call("XRANGE", "s", "-", "+")
    assert at(node, "export", tmp_path / "unknown.rdb", "--for", "valkey") == 1
    assert "--for valkey-9.1" in capsys.readouterr().err
    for name, dialect in ((REDIS_7, "redis-7"), (REDIS_8, "redis"), (VALKEY_9, "valkey-9.1")):
        (folder := tmp_path / dialect).mkdir()
        assert at(node, "export", folder / "dump.rdb", "--for", dialect) == 0
        assert ("needs Redis 8.8" in capsys.readouterr().out) == (name == REDIS_8)
        with running(folder, program=redis_server.program(name)) as server:
            assert server.call("XRANGE", "s", "-", "+") == entries
            server.call("FLUSHALL")
            migrate = ("MIGRATE", *server.endpoint.address[:2], "s", 0, 9000, "COPY")
            if name == REDIS_8:
                assert node.call(*migrate) == b"OK"
                assert server.call("XRANGE", "s", "-", "+") == entries
            else:
                with pytest.raises(TransferError, match="payload version"):
                    node.call(*migrate)
            server.call("FLUSHALL")
            server.call("REPLICAOF", *node.endpoint.address[:2])
            wait_until(
                lambda: server.info("replication")["master_link_status"] == "up",
                timeout_s=60,
                what="the link",
            )
            assert server.call("XRANGE", "s", "-", "+") == entries
