"""Permissions hold on every way in; logins, their limits, and protected mode."""

from __future__ import annotations

import os
from pathlib import Path
from unittest.mock import Mock, patch

import pytest
from msgspec.structs import replace

from redraft.base.configuration.config_loader import load_config
from redraft.base.limits import LOGIN_RETRY_MS, LONG_REQUEST_BYTES
from redraft.server.clients.connection import FAST_PATH
from tests.support.server.harness import Client, Site, request

OK, NIL, QUEUED = b"+OK\r\n", b"$-1\r\n", b"+QUEUED\r\n"
NO_KEY = b"-NOPERM No permissions to access a key\r\n"
ELSEWHERE = "192.0.2.1:5000"


def set_user(site: Site, rules: str) -> None:
    """Change the user `u` by another connection."""
    assert site.client().ask("ACL", "SETUSER", "u", *rules.split()) == OK


def logged_in(site: Site, rules: str, port: int = 0) -> Client:
    """A connection of the user `u`, who may execute all commands."""
    set_user(site, f"on >secret +@all {rules}")
    client = site.client(site.front.ports[port])
    assert client.ask("AUTH", "u", "secret") == OK
    return client


@pytest.mark.parametrize("port", range(3))
def test_keys_are_checked_on_each_port(site: Site, port: int) -> None:
    """Before any redirect, also after READONLY, inline, behind empty requests, and for long requests."""
    client = logged_in(site, "~a", port)
    assert client.ask("SET", "b", b"x" * LONG_REQUEST_BYTES) == NO_KEY
    assert client.ask("READONLY") == OK
    client.send(b"GET b\r\n*0\r\n" + request("GET", "b") + b"*-1\r\n" + request("get", "b"))
    client.expect(NO_KEY * 3)


def test_fast_path_follows_each_change_of_a_user(site: Site) -> None:
    """It has the new rules for the next command, also for those that are queued there."""
    client = logged_in(site, "~* &*")
    assert client.ask("GET", "b") == NIL
    set_user(site, "resetkeys ~a")
    assert [client.ask("GET", key) for key in "baab"] == [NO_KEY, NIL, NIL, NO_KEY]
    assert [client.ask("MULTI"), client.ask("GET", "a")] == [OK, QUEUED]
    assert client.connection.state is FAST_PATH
    set_user(site, "resetkeys ~b")
    assert client.ask("EXEC").startswith(b"*1\r\n-NOPERM ACLs rules changed")
    assert [client.ask("GET", key) for key in "abba"] == [NO_KEY, NIL, NIL, NO_KEY]


def test_refused_command_takes_no_call_from_another(site: Site) -> None:
    """INFO counts both, also if they are in one pipeline."""
    client = logged_in(site, "~a")
    client.send(request("GET", "a") + request("GET", "b"))
    client.expect(NIL + NO_KEY)
    totals = site.front.stats.totals[b"get"]
    assert (totals.calls, totals.rejected_calls) == (1, 1)


@pytest.mark.parametrize(("closing", "timeout"), [("CLIENT KILL USER u", 7), ("ACL DELUSER u", 0)])
def test_connection_is_closed_during_its_exec(site: Site, closing: str, timeout: int) -> None:
    """Its local commands need no socket; those of a deleted user are not executed."""
    client, held = logged_in(site, "~*"), []
    for line in ("MULTI", "SET a 1", "CLIENT INFO", "CONFIG SET timeout 7"):
        client.ask(*line.split())
    with patch.object(site.node, "submit", held.append):
        client.send(request("EXEC"))
        site.cycle()
    assert site.client().ask(*closing.split()) == b":1\r\n"
    site.front.node.submit(*held)
    assert site.client().ask("GET", "a") == b"$1\r\n1\r\n"
    assert site.front.config.timeout == timeout


def test_hello_with_the_default_user_is_queued_in_an_open_cluster(site: Site) -> None:
    """As in the first release."""
    client = site.client()
    client.ask("MULTI")
    assert client.ask("HELLO", "3", "AUTH", "default", "any") == QUEUED
    assert client.ask("EXEC").startswith(b"*1\r\n%7")


def test_acl_load_does_not_wait_for_a_pipe(tmp_path: Path) -> None:
    """Nobody may write to it again."""
    os.mkfifo(tmp_path / "users")
    with Site(aclfile=tmp_path / "users") as site:
        assert b"is not a regular file" in site.client().ask("ACL", "LOAD")


@pytest.mark.parametrize("text", ["requirepass x\n", "user default on >x ~* &* +@all\n"])
def test_acl_load_needs_a_list_of_users(site: Site, tmp_path: Path, text: str) -> None:
    """A password is none, in either of the forms that Redis's CONFIG REWRITE writes."""
    (tmp_path / "redis.conf").write_text(text)
    site.front.reconfigure(load_config(file=tmp_path / "redis.conf"))
    set_user(site, "on")
    before = site.node.users.acl
    for subcommand in ("LOAD", "SAVE"):
        assert b"not configured to use an ACL file" in site.client().ask("ACL", subcommand)
    assert site.node.users.acl == before


def test_acl_load_reads_the_user_lines_again(site: Site, tmp_path: Path) -> None:
    """Those of the start would bring back a user who was removed from the file."""
    path = tmp_path / "redis.conf"
    path.write_text("user gone on >x +@all\n")
    site.front.reconfigure(load_config(file=path))
    path.write_text("user new on >x +@all\n")
    client = site.client()
    assert client.ask("ACL", "LOAD") == OK
    assert site.front.logins.users.keys() == {b"default", b"new"}
    path.unlink()
    assert b"The users are unchanged" in client.ask("ACL", "LOAD")


def test_each_command_of_a_pipeline_is_checked(site: Site) -> None:
    """Those behind a login, and those that are joined because their keys are in several groups."""
    set_user(site, "on nopass +@all ~a ~b")
    client = site.client()
    commands = "AUTH u x,MSET a 1 b 1,MSET a 2 c 2,EXISTS a b,EXISTS a c,MGET a c,RESET,GET c"
    client.send(b"".join(request(*each.split()) for each in commands.split(",")))
    client.expect(OK + OK + NO_KEY + b":2\r\n" + NO_KEY * 2 + b"+RESET\r\n" + NIL)


@pytest.mark.parametrize("command", ["GEORADIUS a 0 0 1 m STORE a STORE {a}x", "SORT a STORE a STORE {a}x"])
def test_repeated_options_are_checked(site: Site, command: str) -> None:
    """The last one is the one that counts."""
    assert logged_in(site, "~a").ask(*command.split()) == NO_KEY


@pytest.mark.parametrize(("keys", "kept"), [("a", ""), ("abc", ""), ("abc", "a"), ("abc", "ac")])
def test_queued_commands_are_checked_again_at_exec(site: Site, keys: str, kept: str) -> None:
    """Also those that were queued while the user might do everything."""
    client = logged_in(site, "~* &*")
    client.ask("MULTI")
    assert {client.ask("SET", key, "1") for key in keys} == {QUEUED}
    set_user(site, f"resetkeys ~[x{kept}]")
    assert client.ask("EXEC").count(b"-NOPERM ACLs rules changed") == len(keys) - len(kept)
    assert [key for key in keys if site.client().ask("GET", key) != NIL] == list(kept)


@pytest.mark.parametrize(
    "command", ["ACL SETUSER u", "ACL DELUSER u", "ACL LOAD", "CONFIG SET RequirePass x", "HELLO 3 AUTH u x"]
)
def test_changes_of_users_are_not_queued(site: Site, command: str) -> None:
    """Their replies are not there at once."""
    client = site.client()
    client.ask("MULTI")
    assert client.ask(*command.split()).startswith(b"-ERR")
    assert client.ask("EXEC").startswith(b"-EXECABORT")


def test_waiting_clients_lose_what_their_user_loses(site: Site) -> None:
    """Blocked clients get an error and subscribers are disconnected; the others stay."""
    blocked, subscriber, other = (logged_in(site, "~a &a &b*") for _ in range(3))
    blocked.send(request("BLPOP", "a", "0"))
    subscriber.ask("PSUBSCRIBE", "b*")
    other.ask("SUBSCRIBE", "a")
    set_user(site, "resetkeys resetchannels &a &b")
    blocked.expect(NO_KEY)
    assert (subscriber.closed, other.closed) == (True, False)


def test_connections_of_a_deleted_user_end(site: Site) -> None:
    """The one that deletes it gets its reply, and executes nothing more."""
    client, other = logged_in(site, "~* &*"), logged_in(site, "")
    client.send(request("ACL", "DELUSER", "u") + request("SET", "a", "1"))
    client.expect(b":1\r\n")
    assert (client.closed, other.closed) == (True, True)
    assert site.client().ask("GET", "a") == NIL


def test_new_user_of_the_same_name_inherits_no_connections(site: Site) -> None:
    """A node that was cut off learns of the deletion and the new user at once."""
    client, users = logged_in(site, ""), site.node.users
    default, user = users.acl.users
    users.acl = replace(users.acl, version=9, users=(default, replace(user, created=9)))
    site.front.map_changed()
    assert client.closed


def test_clients_are_listed_and_killed_by_user(site: Site) -> None:
    """CLIENT LIST and CLIENT KILL USER."""
    client, admin = logged_in(site, ""), site.client()
    assert b" user=u " in admin.ask("CLIENT", "LIST")
    assert admin.ask("CLIENT", "KILL", "USER", "u") == b":1\r\n"
    assert client.closed


@pytest.mark.parametrize("command", ["AUTH default x", "SET a 1"])
def test_logins_wait_until_the_users_are_current(site: Site, command: str) -> None:
    """With a password or without; they are refused if that takes too long."""
    users = site.node.users
    users.current = False
    client = site.client()
    for confirmed in (False, True):
        client.send(request(*command.split()))
        client.expect(b"")
        users.current = confirmed
        users.confirming.pop()()
        assert client.reply().startswith(OK if confirmed else b"-CLUSTERDOWN")
        site.tick(LOGIN_RETRY_MS)


def test_local_user_needs_no_quorum_but_this_machine(site: Site) -> None:
    """And its password."""
    assert site.client().ask("ACL", "SETUSER", "redraft-local").startswith(b"-ERR")
    site.node.users.current = False
    assert site.client().ask("AUTH", "redraft-local", "local") == OK
    assert b"WRONGPASS" in site.client().ask("AUTH", "redraft-local", "")
    assert b"WRONGPASS" in site.client(shown_address=ELSEWHERE).ask("AUTH", "redraft-local", "local")


@pytest.mark.parametrize("way_out", ["requirepass x", "protected-mode no"])
def test_protected_mode_serves_this_machine_only(site: Site, way_out: str) -> None:
    """Until there is a password, or it is turned off."""
    site.node.users.is_protected = True
    for command in ("GET a", "AUTH default x", "RESET"):
        client = site.client(shown_address=ELSEWHERE)
        assert client.ask(*command.split()).startswith(b"-DENIED")
        assert client.closed
    assert site.client(shown_address="[::1]:5000").ask("CONFIG", "SET", *way_out.split()) == OK
    assert site.client(shown_address=ELSEWHERE).ask("AUTH", "default", "x") == OK


def test_protected_mode_trusts_no_address_from_which_a_runtime_forwards_clients() -> None:
    """Clients are told which variables to set.  Commands in the container log in as the local user."""
    with Site(container=True) as site:
        site.node.config = site.node.config.changed(listen="0.0.0.0:6379", advertise="127.0.0.1:6379")
        site.node.users.is_protected = True
        site.node.users.host_addresses = frozenset({"192.0.2.254"})
        for host in ("192.0.2.254:5000", "[::ffff:192.0.2.254]:5000", "127.0.0.1:5000", ELSEWHERE):
            denial = site.client(shown_address=host).ask("GET", "a")
            assert b"-e REDRAFT_REQUIREPASS=" in denial
            assert b"-e REDRAFT_PROTECTED_MODE=no" in denial
        assert site.front.logins.shuts_out(Mock(address="10.0.2.100:5000", local_address="10.0.2.100:6379"))
        assert site.client(shown_address="/run/socket:0").ask("GET", "a") == NIL
        inside, outsider = site.client(), site.client(shown_address="192.0.2.254:5000")
        assert (inside.ask("AUTH", "redraft-local", "local"), inside.ask("GET", "a")) == (OK, NIL)
        assert b"WRONGPASS" in outsider.ask("AUTH", "redraft-local", "local")
        assert outsider.ask("GET", "a").startswith(b"-DENIED")


@pytest.mark.parametrize(
    ("pieces", "what"),
    [
        ([b"*11\r\n"], b"multibulk"),
        ([b"*0\r\n*11\r\n"], b"multibulk"),
        ([request(*"abcdefghijk")], b"multibulk"),
        ([b"*2\r\n$4\r\nAUTH\r\n$16385\r\n"], b"bulk"),
        ([b"*2\r\n$4\r\nAU", b"TH\r\n$163", b"85\r\n"], b"bulk"),
    ],
)
def test_requests_before_a_login_are_small(site: Site, pieces: list[bytes], what: bytes) -> None:
    """A large one may follow the login in the same packet."""
    site.client().ask("CONFIG", "SET", "requirepass", "x")
    client, other = site.client(), site.client()
    for piece in pieces:
        client.send(piece)
    client.expect(b"-ERR Protocol error: unauthenticated %b length\r\n" % what)
    assert client.closed
    other.send(request("AUTH", "x") + request("SET", "a", b"x" * 200_000))
    other.expect(OK * 2)


def test_refusals_are_logged_without_passwords(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """No reply, file, record or line of the log has one."""
    path = tmp_path / "users.acl"
    with Site(aclfile=path, requirepass="secret-4", acllog_max_len=2) as site:
        client = logged_in(site, ">secret-1")
        for command in (
            "GET a",
            "AUTH u secret-2",
            "GET b",
            "AUTH u secret-2",
            "CONFIG SET requirepass secret-3",
        ):
            client.ask(*command.split())
        entries = client.ask("ACL", "LOG")
        assert entries.startswith(b"*2\r\n*20\r\n$5\r\ncount\r\n:2\r\n$6\r\nreason\r\n$4\r\nauth\r\n")
        assert b"acl_access_denied_key:2" in client.ask("INFO")
        assert (client.ask("ACL", "SAVE"), client.ask("ACL", "LOAD")) == (OK, OK)
        client.ask("AUTH", "secret-5", "u")
        shown = [client.ask(*each.split()) for each in ("CONFIG GET *", "ACL LIST", "CLIENT LIST", "INFO")]
        state = (site.node.users.acl, site.node.config, path.read_bytes())
    assert "failed login as 'u' from 127.0.0.1" in caplog.text
    assert not [
        number for number in "12345" if f"secret-{number}" in repr((entries, shown, state, caplog.text))
    ]
