"""Which commands the audit log has, with which outcome, and without which words."""

from __future__ import annotations

import logging
import socket
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from redraft.base.configuration.settings import SETTINGS
from redraft.base.limits import GIVEN_UP_MS, MIB
from redraft.commands.table.all_commands import find_row
from redraft.server.diagnostics import audit_log
from redraft.server.execution import planner, queued_commands
from redraft.transactions.workspace import workspace
from tests.support.certificates import Authority
from tests.support.server.harness import Site, request
from tests.support.server.served_cluster import ServedCluster
from tests.support.server.tls_client import TlsClient
from tests.support.server.watched_cluster import WatchedCluster
from tests.support.server.web import serving

FLUSH = "redis.call('flushall')"


class Lines(logging.Handler):
    def __init__(self) -> None:
        super().__init__()
        self.all: list[dict] = []

    def emit(self, record: logging.LogRecord) -> None:
        self.all.append(record.msg)

    def take(self, fields: str = "command outcome") -> list[str]:
        taken, self.all = self.all, []
        return [" ".join(str(line.get(name)) for name in fields.split()) for line in taken]


@pytest.fixture
def lines(monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> Lines:
    caplog.set_level(logging.INFO, audit_log.log.name)
    monkeypatch.setattr(audit_log.log, "handlers", [handler := Lines()])
    return handler


@pytest.fixture(params=[1, 3])
def cluster(request: pytest.FixtureRequest) -> Iterator[ServedCluster]:
    with ServedCluster(groups=request.param) as cluster:
        yield cluster


def pipeline(text: str) -> bytes:
    return b"".join(request(*each.split()) for each in text.split(";"))


def run(client, text: str) -> None:
    client.send(pipeline(text))
    for _ in text.split(";"):
        client.reply()


@pytest.mark.slow
def test_each_command_is_logged_once_with_its_own_outcome(cluster: ServedCluster, lines: Lines) -> None:
    """Scripts that flush always run twice, because they first have to lock all keys."""
    client = cluster.client(proto=3)
    for text, expected in {
        "SET a 1; FLUSHALL; GET a; FLUSHDB x; SWAPDB 0": "flushall ok, flushdb error, swapdb error",
        "MULTI; FLUSHALL; EXEC": "flushall ok",
        "MULTI; SET a -1; MGET a b; SWAPDB 0 x; FLUSHDB; EXEC; PING": "swapdb error, flushdb ok",
        "MULTI; INFO; CONFIG SET no 1; FLUSHALL; EXEC": "config|set error, flushall ok",
        "MULTI; FLUSHALL; DISCARD": "",
        "MULTI; FLUSHALL; SHUTDOWN; EXEC": "shutdown error, flushall error",
        "WATCH a; SET a 2; MULTI; FLUSHALL; EXEC": "flushall error",
        f"EVAL redis.pcall('shutdown'){FLUSH}error() 0": "shutdown error, flushall ok",
        f"EVAL_RO {FLUSH} 0": "flushall error",
        f"MULTI; EVAL {FLUSH} 0; FLUSHDB; EXEC": "flushall ok, flushdb ok",
        "SCRIPT FLUSH; FUNCTION DELETE none": "script|flush ok, function|delete error",
        "CONFIG GET x; ACL LOG; CLIENT LIST; REDRAFT STATUS; REDRAFT DEFRAG STATUS; REDRAFT BACKUP-NEWS": "",
        "REDRAFT BACKUP-SNAPSHOT x 1; REDRAFT BACKUP-LOG x 1 1 1": "redraft|backup-snapshot ok",
        "; ".join(f"REDRAFT BACKUP-SEND x 1 1 {at} {url}" for at, url in enumerate("aab")): ", ".join(
            ["redraft|backup-send error"] * 2
        ),
        "REDRAFT STANDBY STATE; REDRAFT STANDBY AT x 1; REDRAFT STANDBY ATTACH x": "",
        "REDRAFT STANDBY LOADING x": "redraft|standby error",
        "ACL LOG RESET; MONITOR": "acl|log ok, monitor ok",
    }.items():
        run(client, text)
        assert ", ".join(lines.take()) == expected, text
    run(cluster.client(), f"MULTI; SELECT 2; FLUSHDB; EXEC; EVAL redis.call('select',3){FLUSH} 0")
    assert lines.take("db context") == ["2 multi", "3 script"]
    run(cluster.client(port="replica_port"), "FLUSHALL")
    assert lines.take("error") == ["READONLY"]


def test_outcome_is_logged_after_the_client_has_left(cluster: ServedCluster, lines: Lines) -> None:
    """If the node stops first, the outcome is unknown."""
    for text in ("FLUSHALL", "MULTI; FLUSHALL; EXEC", f"EVAL {FLUSH} 0", "CONFIG SET active-expire no"):
        client = cluster.client()
        client.sock.sendall(pipeline(text))
        for _ in range(3):
            cluster.reactors[1].cycle()
        client.connection.close()
        assert not lines.all
        cluster.run(500)
        assert lines.take("outcome") == ["ok"], text
    cluster.client().sock.sendall(request("FLUSHALL"))
    cluster.reactors[1].cycle()
    cluster.fronts[1].close()
    cluster.run(100)
    assert lines.take() == ["flushall unknown"]


def test_timeout_is_an_unknown_outcome(lines: Lines) -> None:
    """The entry may still be committed."""
    with ServedCluster(groups=1) as cluster:
        client = cluster.client()
        client.call("SELECT", 1)  # A flush of database 0 would first read the search indexes.
        cluster.cluster.paused |= {2, 3}
        client.call("FLUSHDB")
        assert lines.take("outcome error") == ["unknown TIMEOUT"]


def test_denials_name_the_user(served: ServedCluster, lines: Lines) -> None:
    """Successful logins are not logged."""
    client = served.client()
    run(client, "ACL SETUSER bob on >pw +@all -flushall; CONFIG SET requirepass pw")
    lines.take()
    run(client, f"AUTH bob x; HELLO 2 AUTH bob x; AUTH bob pw; FLUSHALL; EVAL {FLUSH} 0")
    run(client, "MULTI; FLUSHALL; EXEC; MULTI; AUTH x; EXEC; RESET; FLUSHALL")
    who = ["bob auth", "bob hello", *3 * ["bob flushall"], "default auth", "None flushall"]
    assert lines.take("user command outcome") == [f"{each} denied" for each in who]


def test_secrets_stay_out_even_in_the_wrong_place(served: ServedCluster, lines: Lines) -> None:
    """Most of these commands fail with an error that quotes the secret."""
    text = (
        f"ACL SETUSER bob on >? #{'abcd' * 16} +get; ACL SETUSER bob ?; ACL SETUSER >?; ACL SETUSER bob <?;"
        "AUTH ?; AUTH ? bob; AUTH bob ? ?; HELLO 3 AUTH ? ?; CONFIG SET ? requirepass; CONFIG SET timeout ?;"
        "CONFIG SET masterauth ?; CONFIG SET requirepass=?; SCRIPT LOAD ?; FUNCTION LOAD ?; MIGRATE AUTH ?"
    )
    run(served.client(), text.replace("?", "abcd"))
    assert len(lines.all) == len(text.split(";"))
    assert "abcd" not in str(lines.all)
    assert lines.all[0]["arguments"] == ["bob", "on", "(redacted)", "(redacted)", "+get"]


def send_in_pieces(served: ServedCluster, client, data: bytes) -> None:
    with suppress(OSError):  # The node may close the connection first.
        for at in range(0, len(data), 1 << 15):
            client.sock.sendall(data[at : at + (1 << 15)])
            served.cycle()


@pytest.mark.parametrize(
    "settings",
    [{"proto_max_bulk_len": MIB}, {"client_query_buffer_limit": MIB}, {"request_memory": 16 * MIB}],
    ids=str,
)
def test_command_that_is_refused_for_its_size_is_logged(lines: Lines, settings: dict) -> None:
    with ServedCluster(size=1, **settings) as served:
        for first in (
            "ACL SETUSER bob >secret",
            "AUTH secret",
            "HELLO 3 AUTH bob secret",
            "HELLO 3",
            "SET a",
        ):
            send_in_pieces(served, served.client(), request(*first.split(), bytes(17 * MIB)))
    assert "secret" not in str(lines.all)
    assert lines.take("user command outcome") == [
        "default acl|setuser error",
        "None auth error",
        "None hello error",
    ]


def test_long_command_without_room_for_copies_is_logged(
    served: ServedCluster, lines: Lines, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(planner.long_commands, "has_room_for_copies", lambda *_sizes: False)
    send_in_pieces(served, client := served.client(), request("SCRIPT", "LOAD", bytes(5 * MIB)))
    assert client.reply().startswith(b"-")
    assert lines.take() == ["script|load error"]


@pytest.mark.parametrize(
    ("data", "expected"),
    [
        (request("AUTH", bytes(20_000))[:100], ["auth error"]),
        (request("AUTH", bytes(20_000)), ["auth error"]),
        (b"*2\r\n$8\r\nFLUSHALL\r\n$%b\r\n" % (b"9" * 5000), ["flushall error"]),
        (b"*x\r\n", []),
    ],
    ids=["long login in pieces", "long login", "absurd length", "no command"],
)
def test_bad_input_before_a_login_is_logged(served: ServedCluster, lines: Lines, data, expected) -> None:
    run(client := served.client(), "CONFIG SET requirepass pw; RESET")
    lines.take()
    send_in_pieces(served, client, data)
    assert (client.connection.closed, lines.take()) == (True, expected)


def test_commands_in_a_transaction_or_script_that_is_too_large_are_logged(
    served: ServedCluster, lines: Lines, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(queued_commands, "TRANSACTION_COMMANDS_MAX", 1)
    run(client := served.client(), f"SET a {'x' * 5000}; MULTI; FLUSHALL; GET a; FLUSHDB; EXEC")
    assert lines.take("command error context") == ["flushdb EXECABORT multi", "flushall EXECABORT multi"]
    monkeypatch.setattr(workspace, "TRANSACTION_BYTES_MAX", 4000)
    run(client, "EVAL redis.call('swapdb',0,1) 0")
    assert lines.take("command outcome context") == ["swapdb error script"]


def test_commands_that_overload_refuses_are_logged(served: ServedCluster, lines: Lines) -> None:
    client = served.client()
    client.connection.leave_fast_path()
    client.connection.reader.put_back(pipeline("GET a; FLUSHALL; FLUSHDB"), 0)
    client.connection.clients.admission.enqueue(client.connection)
    client.connection.active_ms -= GIVEN_UP_MS
    client.sock.shutdown(socket.SHUT_WR)
    client.connection.clients.admission.on_hang_up(client.connection)
    assert lines.take("command error") == ["flushall TRYAGAIN", "flushdb TRYAGAIN"]


async def test_each_refused_http_login_is_logged(lines: Lines) -> None:
    with WatchedCluster(size=1, protected_mode="yes") as site:
        async with serving(site) as web:
            assert await web.get("/", "default:x", host="elsewhere.example") == 403
            assert lines.take("command error") == ["http DENIED"]
            site.client().call("CONFIG", "SET", "requirepass", "secret")
            assert [await web.get("/", each) for each in (None, ":x", ":secret")] == [401, 401, 200]
            assert lines.take("command error") == ["config|set None", "http WRONGPASS"]


def test_missing_certificate_is_a_failed_login(tmp_path: Path, lines: Lines) -> None:
    """A valid one is not logged."""
    authority = Authority(tmp_path)
    with Site(**authority.settings(tls_port=6400)) as site:
        TlsClient(site, authority.context(authority.issue())).ask("PING")
        TlsClient(site, authority.context(None))
        site.cycle()
    assert lines.take() == ["tls denied"]


def test_all_permissions_and_plain_values_are_shown(served: ServedCluster, lines: Lines) -> None:
    """A refused command is still shortened, because any client can send one."""
    client = served.client()
    rules = [*(f"~{n}" for n in range(1500)), "~a#b!*", "&<all>", f"(~{'x' * 5000} +del)", "+@admin"]
    client.call("ACL", "SETUSER", "bob", *rules, ">pw")
    client.call("ACL", "SETUSER", "eve", *rules, "+unknown")
    run(client, "CONFIG SET timeout 77 masterauth pw maxmemory 1gb")
    granted, refused, settings = (line["arguments"] for line in lines.all)
    assert (granted, len(refused)) == (["bob", *rules, "(redacted)"], 30)
    assert settings == ["timeout", "77", "masterauth", "(redacted)", "maxmemory", "1gb"]


def test_no_secret_setting_is_shown() -> None:
    for name in [each.name.replace("_", "-") for each in SETTINGS if each.secret] + ["PrimaryAuth"]:
        words = [b"config", b"set", name.encode(), b"value"]
        assert find_row(words).audit.shown(words) == {2}, name
