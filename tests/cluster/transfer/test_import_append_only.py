"""Append-only files into the cluster.  The files are written here, so most tests need no redis-server."""

from __future__ import annotations

import gzip
import io
from dataclasses import replace
from pathlib import Path

import pytest

from redraft.commands.rdb.payload import add_footer
from redraft.tools.client import Client, TransferError, encode
from redraft.tools.transfer import follower
from redraft.tools.transfer.append_only import CommandLog, Commands
from redraft.tools.transfer.file_import import import_file
from redraft.tools.transfer.rdb_file import write_rdb
from redraft.tools.transfer.records import KeyRecord
from redraft.tools.transfer.reporter import SILENT
from redraft.tools.transfer.target import Target
from tests.support.transfer.append_only import commands
from tests.support.transfer.imports import Output, at, node, send
from tests.support.transfer.real_redis import LATER_MS, assert_equal, library, running

__all__ = ["node"]

OTHER_FILES = {
    "renamed.rdb": b"REDIS0010\xfa\x08aof-base\xc0\1\xff" + bytes(8),
    "empty.rdb": b"",
    "comments.conf": b"# port 6379\n",
    "lost.manifest": b"file gone seq 1 type b\n",
    "damaged.manifest": b"file gone seq\n",
    "outside.manifest": b"file appendonlydir/appendonly.aof seq 1 type b\n",
    "sorted.manifest": b"file a.10.incr.aof seq 10 type i\nfile a.9.incr.aof seq 9 type i\n",
    "empty.manifest": b"file empty.rdb seq 1 type b\n",
}


def base_of(**expiry_times: int | None) -> bytes:
    records = [KeyRecord(0, key.encode(), ms, add_footer(b"\0\0011")) for key, ms in expiry_times.items()]
    write_rdb(file := io.BytesIO(), records, [library("old").encode()])
    return file.getvalue()


def directory_of(parent: Path, base: bytes, *increments: bytes) -> Path:
    """The manifest names a file that is gone, as after a rewrite, and has the base in its last line."""
    directory = parent / "appendonlydir"
    directory.mkdir()
    lines = ["# a comment", "file gone seq 1 type h"]
    for number, data in enumerate(increments, 1):
        (directory / f"an aof.{number}.incr.aof").write_bytes(data)
        lines.append(f'file "an aof.{number}.incr.aof" seq {number} type i')
    (directory / "appendonly.aof").write_bytes(base)
    (directory / "appendonly.aof.manifest").write_text(
        "\n".join([*lines, "file appendonly.aof seq 2 type b\n"])
    )
    return directory


BASE = base_of(kept=None, extended=5, persisted=5, expired=5)
FIRST = b"#TS:1\r\n" + commands(
    f"INCR extended; PEXPIREAT extended {LATER_MS}; INCR expired; PERSIST persisted"
)
SECOND = commands(f"SET new 1 PXAT 5; INCR new; RENAME new renamed; PEXPIREAT renamed {LATER_MS}")
SECOND += encode([("FUNCTION", "LOAD", library("new")), ("FUNCTION", "DELETE", "old")])
UNFINISHED = commands("MULTI; INCR kept") + b"#TS:2\r\n" + commands("INCR kept; EXEC")[:-1]


def assert_imported(node: Client) -> None:
    assert sorted(node.call("KEYS", "*")) == [b"extended", b"kept", b"persisted", b"renamed"]
    assert node.call("MGET", "kept", "extended", "persisted", "renamed") == [b"1", b"2", b"1", b"2"]
    assert node.call_all([("PEXPIRETIME", key) for key in ("extended", "persisted")]) == [LATER_MS, -1]
    assert [each[1] for each in node.call("FUNCTION", "LIST")] == [b"new"]


@pytest.mark.slow
@pytest.mark.parametrize("name", ["appendonlydir", "appendonlydir/appendonly.aof.manifest", "single.aof"])
def test_keys_live_until_the_last_command(node: Client, tmp_path: Path, capsys: Output, name: str) -> None:
    """Although their expiry times have passed.  An unfinished transaction is left out."""
    directory_of(tmp_path, BASE, FIRST + commands("SELECT 1"), b"", SECOND + UNFINISHED)
    (tmp_path / "single.aof").write_bytes(BASE + FIRST + SECOND + UNFINISHED)
    assert at(node, "import", tmp_path / name) == 0
    assert f"last {len(UNFINISHED)} bytes are left out" in capsys.readouterr().out
    assert_imported(node)


def test_a_server_reads_the_same(node: Client, tmp_path: Path) -> None:
    """With commands as the base."""
    base = commands("SET kept 1; SET extended 1 PXAT 5") + encode([("FUNCTION", "LOAD", library("old"))])
    assert (
        at(node, "import", directory_of(tmp_path, base, FIRST + commands("SELECT 1"), SECOND + UNFINISHED))
        == 0
    )
    with running(tmp_path, "--appendonly", "yes") as server:
        assert assert_equal(server, node) == 4


@pytest.mark.slow
@pytest.mark.parametrize("advances", [0, 3, 8])
def test_a_replay_is_resumed(
    node: Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, advances: int
) -> None:
    """No command is applied twice."""
    directory, advance, left = (
        directory_of(tmp_path, BASE, FIRST, SECOND),
        follower.Follower.advance,
        [advances],
    )

    def interrupted(applying: follower.Follower) -> None:
        if not left[0]:
            raise KeyboardInterrupt
        left[0] -= 1
        advance(applying)

    monkeypatch.setattr(follower, "READ_BYTES", 1)
    with monkeypatch.context() as patch:
        patch.setattr(follower.Follower, "advance", interrupted)
        assert at(node, "import", directory) == 130
    assert at(node, "import", directory) == 0
    assert_imported(node)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "increments", "cause"),
    [
        ("appendonlydir/appendonly.aof", [FIRST], "only a part"),
        ("appendonlydir/an aof.1.incr.aof", [FIRST], "only a part"),
        ("renamed.rdb", [], "only a part"),
        (".", [], "no manifests"),
        ("lost.manifest", [], "gone' can't be read"),
        ("damaged.manifest", [], "is damaged"),
        ("appendonlydir", [UNFINISHED, FIRST], "other files follow"),
        ("appendonlydir", [FIRST + bytes(9) + FIRST], f"damaged at byte {len(FIRST)}"),
        ("appendonlydir", [commands("TS.ADD k $ 1")], "'TS.ADD'"),
        ("appendonlydir", [commands("SET redraft:import 1")], "marks an unfinished import"),
        ("appendonlydir", [commands("MOVE kept 99")], "database 99"),
        ("appendonlydir", [commands("FUNCTION LOAD code")], "Missing library metadata"),
        ("appendonlydir", [commands("EVAL return 0")], "'EVAL'"),
        ("appendonlydir", [gzip.compress(FIRST)], "is compressed"),
        ("outside.manifest", [], "is damaged"),
        ("sorted.manifest", [FIRST, FIRST], "order of `seq`"),
        ("empty.manifest", [], "empty.rdb' is empty"),
        ("comments.conf", [], "neither an RDB file nor"),
    ],
    ids=lambda each: each if isinstance(each, str) else "",
)
def test_what_is_not_whole_is_refused_before_the_flush(
    node: Client,
    tmp_path: Path,
    capsys: Output,
    name: str,
    increments: list[bytes],
    cause: str,
) -> None:
    """Nor is anything that the cluster can't apply."""
    directory_of(tmp_path, BASE, *increments)
    for each in OTHER_FILES.keys() & {name, "empty.rdb"}:
        (tmp_path / each).write_bytes(OTHER_FILES[each])
    send(node, "SET own 1")
    assert at(node, "import", tmp_path / name, "--flush") == 1
    assert cause in capsys.readouterr().err
    assert node.call("KEYS", "*") == [b"own"]


def test_a_directory_may_have_been_on_other_systems(node: Client, tmp_path: Path) -> None:
    """Windows has saved its manifest, and macOS has added a file."""
    manifest = directory_of(tmp_path, BASE, FIRST, SECOND) / "appendonly.aof.manifest"
    manifest.write_text(manifest.read_text(), "utf-8-sig", newline="\r\n")
    manifest.with_name(f"._{manifest.name}").write_bytes(b"\0\5\x16\7")
    assert at(node, "import", manifest.parent) == 0
    assert_imported(node)


@pytest.mark.slow
def test_a_manifest_that_lacks_later_writes_is_noticed(node: Client, tmp_path: Path, capsys: Output) -> None:
    """A crash at the start of a rewrite leaves an empty increment, which does not count."""
    directory = directory_of(tmp_path, BASE, FIRST)
    (unlisted := directory / "an aof.2.incr.aof").write_bytes(SECOND)
    assert at(node, "import", directory) == 1
    assert "has later writes" in capsys.readouterr().err
    assert at(node, "import", directory / "appendonly.aof.manifest") == 0
    unlisted.write_bytes(b"")
    assert at(node, "import", directory, "--flush") == 0


def test_a_single_file_is_whole_right_after_a_rewrite(node: Client, tmp_path: Path) -> None:
    """That of Redis 6 is then only its preamble."""
    file = tmp_path / "appendonly.aof"
    file.write_bytes(b"REDIS0009\xfa\x0caof-preamble\xc0\1\0\1k\1v\xff" + bytes(8))
    assert at(node, "import", file) == 0
    assert node.call("GET", "k") == b"v"


@pytest.mark.parametrize("denied", ["incr", "pexpiretime"])
def test_the_permissions_for_a_replay_are_checked_before_the_flush(
    node: Client, tmp_path: Path, denied: str
) -> None:
    """For the file's commands, and for those of the import."""
    send(node, f"SET own 1; ACL SETUSER mover on nopass ~* +@all -{denied}")
    try:
        with Client(replace(node.endpoint, login=("mover", ""))) as client:
            directory = directory_of(tmp_path, BASE, FIRST)
            with pytest.raises(TransferError, match=f"NOPERM.*{denied}"):
                import_file(directory, Target(client), SILENT, flush=True, replace=False)
    finally:
        send(node, "ACL DELUSER mover")
    assert node.call("KEYS", "*") == [b"own"]


def test_another_file_does_not_hide_an_unfinished_import(
    node: Client, tmp_path: Path, capsys: Output, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The keys of an append-only file would never expire; those of an RDB file can be added later."""
    (one := tmp_path / "one.rdb").write_bytes(base_of(one=None))
    (other := tmp_path / "other.rdb").write_bytes(base_of(other=None))

    def interrupt(*_: object) -> None:
        raise KeyboardInterrupt

    for first, code in ((directory_of(tmp_path, BASE, FIRST), 1), (one, 0)):
        with monkeypatch.context() as patch:
            patch.setattr(Target, "check_owner", interrupt)
            assert at(node, "import", first, "--flush") == 130
        assert at(node, "import", other, "--replace") == code
        assert f"'{first.name}' is unfinished" in "".join(capsys.readouterr())


def test_commands_are_not_added_to_other_keys(node: Client, tmp_path: Path, capsys: Output) -> None:
    """They could delete or change these."""
    assert at(node, "import", directory_of(tmp_path, BASE, commands("FLUSHALL")), "--replace") == 1
    assert "--replace needs an RDB file" in capsys.readouterr().err


def test_a_file_may_be_cut_off_anywhere() -> None:
    """What is read ends with a whole write; in a file that is not the last, it is an error."""
    writes = [b"#TS:1\r\n", commands("SET a 1"), commands("MULTI; INCR a; INCR a; EXEC"), commands("DEL a")]
    data, counts = b"".join(writes), [0, 0, 2, 6, 7]
    ends = [len(b"".join(writes[:count])) for count in range(len(counts))]
    for size in range(len(data) + 1):
        whole = max(at for at, end in enumerate(ends) if end <= size)
        log = CommandLog([file := Commands("It", data[:size], 0)])
        assert (len([*log]), log.ignored_bytes) == (counts[whole], size - ends[whole])
        if size not in ends:
            with pytest.raises(TransferError, match="other files follow"):
                list(CommandLog([file, Commands("Next", b"", 0)]))
