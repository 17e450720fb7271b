"""From a real redis-server into the cluster, and back."""

from __future__ import annotations

import copy
import random
import re
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from redraft.base.limits import SCRIPT_BYTES_MAX
from redraft.cli.main import run
from redraft.tools.client import Client, TransferError, UnavailableError
from redraft.tools.transfer import follower, loader, parallel_load, psync_import, scan_import
from redraft.tools.transfer.live_import import LiveImport
from redraft.tools.transfer.psync_import import PsyncImport
from redraft.tools.transfer.replication import ReplicationLink
from redraft.tools.transfer.reporter import SILENT, Reporter
from redraft.tools.transfer.source import Source
from redraft.tools.transfer.target import Phase, Position, TakenOverError, Target
from tests.support import redis_server
from tests.support.campaign import first_then_slow
from tests.support.cluster.harness import Cluster
from tests.support.cluster.wait import wait_until
from tests.support.transfer.importer import import_line, importer, wait_for_offset, writing
from tests.support.transfer.imports import (
    Output,
    at,
    catch_up,
    following,
    node,
    send,
    source,
)
from tests.support.transfer.real_redis import (
    LATER_MS,
    assert_equal,
    client_of,
    contents,
    fill,
    library,
    running,
    write_randomly,
)

__all__ = ["node", "source"]


@pytest.mark.slow
def test_every_type_comes_in_and_goes_out(source: Client, node: Client, tmp_path: Path) -> None:
    """By `export` and by `redis-cli --rdb`; Redis's own digest agrees too."""
    fill(source)
    source.call_in(0, [("SET", "many-parts", random.Random(1).randbytes(1 << 20)), ("SAVE",)])
    assert at(node, "import", file := tmp_path / "dump.rdb") == 0
    assert assert_equal(source, node) > 25
    assert at(node, "export", file) == 1
    assert at(node, "export", file, "--force") == 0
    server = Path(redis_server.program())
    cli = server.with_name(server.name.replace("server", "cli"))
    for option, name in (("--rdb", "cli.rdb"), ("--functions-rdb", "functions.rdb")):
        subprocess.run([cli, "-u", f"redis://{node.endpoint.address}", option, tmp_path / name], check=True)
    for name in ("dump.rdb", "cli.rdb"):
        with running(tmp_path, "--dbfilename", name) as back:
            assert_equal(source, back)
            assert back.call("DEBUG", "DIGEST") == source.call("DEBUG", "DIGEST")
    with running(tmp_path, "--dbfilename", "functions.rdb") as back:
        assert back.call_all([("DBSIZE",), ("FCALL", "first", 0)]) == [0, 1]


def test_a_file_is_resumed_and_overwrites_only_on_request(
    source: Client, node: Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: Output
) -> None:
    """Expired keys count for the position; a damaged file changes nothing, even with --flush."""
    send(source, "DEBUG SET-ACTIVE-EXPIRE 0; DEBUG POPULATE 30")
    source.call_all([*[("SET", n, "gone", "PX", 1) for n in range(30)], ("SAVE",)])
    send(node, "SET key:1 own")
    file, cut = tmp_path / "dump.rdb", tmp_path / "cut.rdb"
    cut.write_bytes(file.read_bytes()[:-20])
    assert (at(node, "import", file), at(node, "import", cut, "--flush")) == (1, 1)
    assert node.call_all([("DBSIZE",), ("GET", "key:1")]) == [1, b"own"]

    def interrupt(meter: Any, *_: object) -> None:
        if meter._title == "Loading":
            raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(loader, "WINDOW_KEYS_MAX", 10)
        patch.setattr(parallel_load, "PARALLEL_SHARE", 2)
        patch.setattr("redraft.tools.transfer.rdb_file.ENCODED_KEYS_MAX", 1)
        patch.setattr("redraft.cli.client.progress.Progress.update", interrupt)
        assert at(node, "import", file, "--replace") == 130
    assert at(node, "import", file) == 0
    said = re.search(
        r"after 10 of 60 keys.\n.*keys: (\d+), left out as expired: (\d+)", capsys.readouterr().out
    )
    assert said
    assert sum(map(int, said.groups())) == 50
    assert assert_equal(source, node) == 30


@pytest.mark.slow
def test_a_file_needs_only_one_connection(tmp_path: Path) -> None:
    file = tmp_path / "dump.rdb"
    file.write_bytes(b"REDIS0011\xfe\0\0\1k\1v\xff" + bytes(8))
    with Cluster(tmp_path, size=1, groups=1) as cluster, client_of(cluster.nodes[0].port) as node:
        send(node, "CONFIG SET maxclients 2; ACL SETUSER default -ping")
        assert (at(node, "import", file, "--replace"), node.call("GET", "k")) == (0, b"v")


@pytest.mark.slow
def test_a_live_import_loses_no_write(source: Client, node: Client) -> None:
    """The importer is killed, its connection too, and the cut-over takes over from a running one."""
    fill(source, members=10)
    with writing(source, seed=1), importer(source, node) as process:
        wait_for_offset(process, source, node)
        assert source.call("CLIENT", "KILL", "TYPE", "replica") == 1
        write_randomly(source, random.Random(2), 40)
        wait_for_offset(process, source, node)
    with importer(source, node) as process:
        write_randomly(source, random.Random(3), 40)
        wait_for_offset(process, source, node)
        write_randomly(source, random.Random(4), 40)
        assert run(import_line(source, node, "--cut-over")) == 0
        assert process.wait(30) == 0
    assert_equal(source, node)
    assert source.info("stats")["sync_full"] == "1"
    with Client(source.endpoint) as late:
        late.send(b"SET late 1\r\n")
        wait_until(lambda: source.info("clients")["blocked_clients"] == "1", timeout_s=10, what="the pause")


@pytest.mark.slow
@pytest.mark.parametrize("limits", [{}, {"COPIED_BYTES_MAX": 0}, {"BLOCK_BYTES_MAX": 30}], ids=str)
def test_commands_that_need_care_are_followed(
    source: Client, node: Client, monkeypatch: pytest.MonkeyPatch, limits: dict[str, int]
) -> None:
    """Together, and divided as for large keys; the snapshot comes from the source's disk."""
    for name, value in limits.items():
        monkeypatch.setattr(follower, name, value)
    send(source, "CONFIG SET repl-diskless-sync no; SET old 1")
    with following(source, node) as applying:
        send(source, "FLUSHALL; RPUSH a 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16; RPUSH one 1; EXPIRE one 9000")
        catch_up(applying, source)
        send(source, "RPOPLPUSH a b; LPOP a 2; LMOVE a b LEFT RIGHT; RPOPLPUSH b c; RPOPLPUSH one one")
        send(source, "LREM a 0 15; RPOPLPUSH a b; EXPIRE b 9000; MULTI; RENAME b d; SWAPDB 0 1; INCR a; EXEC")
        send(source, "SELECT 1; RPOPLPUSH a c; SADD s 1 2; SMOVE s t 1")
        source.call_all([("RESTORE", "r", 9_000_000, source.call("DUMP", "a")), ("SELECT", 0)])
        source.call_all([("FUNCTION", "LOAD", library(name)) for name in "fg"])
        functions = source.call("FUNCTION", "DUMP")
        source.call_all(
            [("FUNCTION", "FLUSH"), ("FUNCTION", "RESTORE", functions), ("FUNCTION", "DELETE", "f")]
        )
    assert run(import_line(source, node, "--cut-over")) == 0
    assert_equal(source, node)


@pytest.mark.campaign
def test_a_value_beyond_the_limits_of_transactions_is_followed(source: Client, node: Client) -> None:
    """It is renamed before the importer has seen its size in the cluster."""
    send(source, "CONFIG SET repl-backlog-size 100mb")
    with following(source, node):
        source.call_all([("SET", "a", bytes(65 << 20)), ("RENAME", "a", "b")])
    assert run(import_line(source, node, "--cut-over")) == 0
    assert_equal(source, node)


def test_a_block_is_applied_whole(source: Client, node: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    """However its bytes arrive."""
    monkeypatch.setattr(follower, "READ_BYTES", 9)
    with following(source, node) as applying:
        send(source, "MULTI; INCR a; INCR b; EXEC")
        while (values := node.call("MGET", "a", "b")) == [None, None]:
            applying.advance()
    assert values == [b"1", b"1"]


def test_a_key_does_not_expire_while_its_extension_is_on_the_way(source: Client, node: Client) -> None:
    """And one that has expired at the source is gone after the cut-over."""
    with following(source, node):
        send(source, "DEBUG SET-ACTIVE-EXPIRE 0; SET gone 1 PX 1")
        send(source, f"MULTI; SET session 1 PX 50; SET clock 1 PX 100; PEXPIREAT session {LATER_MS}; EXEC")
        wait_until(lambda: not source.call("EXISTS", "clock"), timeout_s=10, what="the first deadline")
    assert run(import_line(source, node, "--cut-over")) == 0
    assert node.call_all([("KEYS", "*"), ("PEXPIRETIME", "session")]) == [[b"session"], LATER_MS]


@pytest.mark.parametrize("is_late", [False, True])
def test_a_transaction_without_a_reply_is_applied_once(node: Client, is_late: bool) -> None:
    """Whether it was executed, or reaches the node only after it was sent again."""
    delayed: list[Any] = []

    def deliver(client: Client, data: bytes) -> Any:
        client.send(data)
        return client.receive(1 + data.count(b"\r\n*"))[-1]

    class Unlucky(Client):
        def send(self, data: bytes) -> None:
            if not data.endswith(b"EXEC\r\n") or delayed:
                return super().send(data)
            delayed.extend((copy.copy(self), data))
            self._socket = None
            if not is_late:
                assert deliver(*delayed)
            raise UnavailableError("The connection is lost.")

    with Unlucky(node.endpoint) as client:
        target = Target(client)
        target.claim()
        target.commit(Position(Phase.FOLLOW, ""), [("INCR", "a"), ("INCR", "b")])
        with delayed[0] as first:
            assert not is_late or deliver(first, delayed[1]) is None
        Target(node).claim()
        with pytest.raises(TakenOverError):
            target.commit(Position(Phase.FOLLOW, ""), [("INCR", "a")])
    assert node.call("MGET", "a", "b") == [b"1", b"1"]


def test_a_lost_source_does_not_cost_the_copy(source: Client, node: Client, capsys: Output) -> None:
    """A source that comes back empty is not followed."""
    send(source, f"SET k v PXAT {LATER_MS}")
    with following(source, node):
        send(source, "DEBUG CHANGE-REPL-ID; FLUSHALL")
    assert run(import_line(source, node)) == 1
    assert "repl-backlog-size" in capsys.readouterr().err
    assert run(import_line(source, node, "--without-source")) == 0
    assert node.call_all([("KEYS", "*"), ("PEXPIRETIME", "k")]) == [[b"k"], LATER_MS]


def test_a_write_during_the_cut_over_is_reported(
    source: Client, node: Client, monkeypatch: pytest.MonkeyPatch, capsys: Output
) -> None:
    """The pause may have ended early."""
    monkeypatch.setattr(psync_import, "release_deadlines", lambda *_: send(source, "CLIENT UNPAUSE; SET k v"))
    assert run(import_line(source, node, "--cut-over")) == 1
    assert "written to during the cut-over" in capsys.readouterr().err


def test_a_failed_command_is_not_resumed_past(source: Client, node: Client) -> None:
    """Its transaction has stored the position after it."""
    with following(source, node) as applying:
        send(node, "SET k text")
        send(source, "INCR k")
        with pytest.raises(TransferError, match="the two differ"):
            catch_up(applying, source)
    assert run(import_line(source, node, "--cut-over")) == 1


@pytest.mark.slow
def test_a_source_without_psync_is_copied_and_compared(
    source: Client, node: Client, monkeypatch: pytest.MonkeyPatch, capsys: Output
) -> None:
    """Only what has changed is written again, and a write during the comparison is noticed."""
    fill(source, members=10)
    send(source, "ACL SETUSER mover on >p@ss ~* +@all -psync -memory")
    url = f"redis://mover:p%40ss@{source.endpoint.address}"
    assert at(node, "import", url.replace("p%40ss", "wrong")) == 1
    assert at(node, "import", url, "--method", "psync") == 1
    assert at(node, "import", url) == 0
    with monkeypatch.context() as patch:
        patch.setattr(scan_import, "_copy_differing", lambda *_: source.call("SET", "late", 1))
        assert at(node, "import", url, "--cut-over", "--pause", 0) == 1
    assert "written to during the comparison" in capsys.readouterr().err
    source.select(0)
    send(source, "DEL geo; PERSIST hash:4; LSET list:10 5 x; XACK stream:4 g 1-1; SET set:4 x")
    assert at(node, "import", url, "--cut-over") == 0
    assert "copied again: 5, deleted: 1" in capsys.readouterr().out
    assert_equal(source, node)


def test_a_comparison_counts_the_subcommands_of_redis_6(
    source: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its statistics name only the command."""
    reading = Source(source, 0)
    monkeypatch.setattr(source, "info", lambda *_: {"cmdstat_xgroup": "calls=1", "cmdstat_xinfo": "calls=1"})
    assert reading.write_calls() == {"": None, "xgroup": "calls=1"}


def test_a_source_that_restarts_during_the_cut_over_is_reported(
    source: Client, node: Client, monkeypatch: pytest.MonkeyPatch, capsys: Output
) -> None:
    """Its offset says nothing about the writes that the import follows."""
    monkeypatch.setattr(psync_import, "release_deadlines", lambda *_: send(source, "DEBUG CHANGE-REPL-ID"))
    assert run(import_line(source, node, "--cut-over")) == 1
    assert "restarted or been replaced" in capsys.readouterr().err


def test_a_source_that_restarts_from_an_older_file_is_reported(node: Client, tmp_path: Path) -> None:
    """It goes on with the history that the import follows, but from a lower offset."""
    with running(tmp_path) as source, closing(ReplicationLink(source.endpoint)) as link:
        link.request_snapshot()
        applying = PsyncImport(link, Source(source, 0), Target(node), SILENT).load_snapshot()
        send(source, f"SET saved 1; SAVE; SET lost {'x' * 1000}")
        catch_up(applying, source)
        shutil.copytree(tmp_path, tmp_path / "copy")
        with running(tmp_path / "copy") as restarted:
            send(restarted, "SET new 1")
            assert restarted.info("replication")["master_replid2"] == link.history
            with pytest.raises(TransferError, match="restarted or been replaced"):
                PsyncImport(link, Source(restarted, 60), Target(node), SILENT).cut_over(applying)


@pytest.mark.parametrize("method", first_then_slow(["scan", "psync"]))
@pytest.mark.slow
def test_a_replica_without_its_master_is_not_cut_over_from(
    source: Client, node: Client, tmp_path: Path, method: str
) -> None:
    """It lacks the master's last writes, until it is promoted."""
    with running(tmp_path / "replica", "--replicaof", *map(str, source.endpoint.address[:2])) as replica:

        def wait_for_link(state: str) -> None:
            wait_until(
                lambda: replica.info("replication")["master_link_status"] == state, timeout_s=20, what=state
            )

        def phase(title: str, total: int | None, unit: str) -> Any:
            if title in {"Loading", "Copying"}:
                send(source, "ACL SETUSER default -psync -sync; CLIENT KILL TYPE replica; SET missed 1")
                wait_for_link("down")
            return SILENT.phase(title, total, unit)

        wait_for_link("up")
        reporter = SILENT._replace(phase=phase)
        with pytest.raises(TransferError, match="without a link to its master"):
            LiveImport(Source(replica, 0), Target(node), reporter, method, flush=False, cut_over=True).run()
        send(replica, "REPLICAOF NO ONE")
        assert run(import_line(replica, node, "--cut-over")) == 0


@pytest.mark.parametrize(
    "title", first_then_slow(["Receiving", "Checking", "Loading", "Catching up", "Setting expiry times"])
)
@pytest.mark.slow
def test_lost_connections_are_retried_in_every_phase(source: Client, node: Client, title: str) -> None:
    """All connections to both servers break when the phase begins."""
    send(source, f"SET k v PXAT {LATER_MS}; XGROUP CREATE s g $ MKSTREAM")
    source.call("CONFIG", "SET", "rdb-key-save-delay", 100_000 if title == "Receiving" else 0)
    said, titles = list[str](), [title]

    def phase(began: str, total: int | None, unit: str) -> Any:
        if began in titles:
            titles.clear()
            send(source, "CLIENT KILL TYPE normal; CLIENT KILL TYPE replica")
            send(node, "CLIENT KILL TYPE normal")
        return SILENT.phase(began, total, unit)

    with Client(source.endpoint) as reading, Client(node.endpoint) as writing_:
        reporter = Reporter(said.append, phase)
        LiveImport(Source(reading, 60), Target(writing_), reporter, "psync", flush=False, cut_over=True).run()
    assert not titles
    assert any("Starting again with a new snapshot" in each for each in said) == (title == "Receiving")
    assert_equal(source, node)


@pytest.mark.slow
def test_the_counters_of_consumer_groups_are_read_on_a_new_connection(
    source: Client, node: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The connection breaks between SCAN and XINFO."""
    source.call_in(1, [("XGROUP", "CREATE", "s", "g", "$", "MKSTREAM")])
    scan = Client.scan

    def breaking(client: Client, *arguments: Any) -> Iterator[tuple[int, list[bytes]]]:
        for page in scan(client, *arguments):
            if client is not source:
                send(source, "CLIENT KILL TYPE normal")
            yield page

    monkeypatch.setattr(Client, "scan", breaking)
    assert run(import_line(source, node, "--cut-over")) == 0
    assert_equal(source, node)


@pytest.mark.parametrize("method", first_then_slow(["file", "psync", "scan"]))
@pytest.mark.parametrize(
    ("at_source", "at_node", "cause"),
    [
        ([("HSET", "redraft:import", "owner", "0" * 16)], "", "marks an unfinished import"),
        ([("FUNCTION", "LOAD", library("long") + " " * SCRIPT_BYTES_MAX)], "", "function libraries"),
        ([("SETRANGE", "k", 1 << 20, "v")], "proto-max-bulk-len 1mb", "proto-max-bulk-len"),
        ([("SET", "k", random.Random(1).randbytes(200_000))], "maxmemory 100000", "maxmemory allows"),
    ],
    ids=["name", "library", "string", "memory"],
)
@pytest.mark.slow
def test_what_is_refused_is_refused_before_the_flush(
    source: Client,
    node: Client,
    tmp_path: Path,
    capsys: Output,
    method: str,
    at_source: Any,
    at_node: str,
    cause: str,
) -> None:
    """The cluster keeps its keys and functions, and has no trace of the import."""
    source.call_all([*at_source, ("SAVE",)])
    node.call_all([("SET", "own", 1), ("FUNCTION", "LOAD", library("own"))])
    before, setting = contents(node), (at_node or "maxmemory 0").split()
    usual = node.call("CONFIG", "GET", setting[0])
    node.call("CONFIG", "SET", *setting)
    try:
        if method == "file":
            assert at(node, "import", tmp_path / "dump.rdb", "--flush") == 1
        else:
            assert run(import_line(source, node, "--flush", "--method", method)) == 1
    finally:
        node.call("CONFIG", "SET", *usual)
    assert cause in capsys.readouterr().err
    assert contents(node) == before


def test_missing_permissions_are_found_before_the_flush(source: Client, node: Client, capsys: Output) -> None:
    """At the source for the cut-over, and at the cluster for the keys."""
    send(source, "RPUSH k v; ACL SETUSER mover on nopass ~* +@all -client|pause")
    send(node, "SET own 1; ACL SETUSER mover on nopass ~* +@all -rpush")
    try:
        assert at(node, "import", f"redis://mover@{source.endpoint.address}", "--flush", "--cut-over") == 1
        assert "rejected CLIENT PAUSE" in capsys.readouterr().err
        with Client(replace(node.endpoint, login=("mover", ""))) as client:
            job = LiveImport(Source(source, 0), Target(client), SILENT, "psync", flush=True, cut_over=True)
            with pytest.raises(TransferError, match=r"NOPERM.*rpush"):
                job.run()
    finally:
        send(node, "ACL DELUSER mover")
    assert node.call("KEYS", "*") == [b"own"]


@pytest.mark.slow
def test_an_import_says_that_it_falls_behind(
    source: Client, node: Client, monkeypatch: pytest.MonkeyPatch, capsys: Output
) -> None:
    """Each round takes too long, and leaves more to do than the one before; then the writes end."""
    sizes, offset = [9000, 1000], Source.offset

    def after_writes(reading: Source, history: str, received: int) -> int:
        monkeypatch.setattr(psync_import, "IN_SYNC_SECONDS", 0 if sizes else 60)
        if sizes:
            source.call("SET", "k", bytes(sizes.pop()))
        return offset(reading, history, received)

    monkeypatch.setattr(Source, "offset", after_writes)
    assert run(import_line(source, node, "--cut-over")) == 0
    assert capsys.readouterr().out.count("falling behind") == 1
