"""Clients of the TLS ports: handshakes and their limits, reloads, and the ports that they are given."""

from __future__ import annotations

import math
import socket
import ssl
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from redraft.base.address import AnnouncedAddress, TlsPorts
from redraft.base.configuration.config import Config
from redraft.base.errors import ConfigError
from redraft.base.limits import (
    CLIENT_READ_BYTES,
    REFUSING_MS,
    TLS_CONNECTION_BYTES,
    TLS_HANDSHAKE_TIMEOUT_MS,
    TLS_HANDSHAKES_MIN,
)
from redraft.node.transport import tls_socket
from redraft.node.transport.tls_socket import TlsSocket
from redraft.server.ports import connection_room
from tests.support.certificates import Authority
from tests.support.polling import is_readable
from tests.support.server.harness import PATIENCE_S, Site, request
from tests.support.server.tls_client import TlsClient, connect


@pytest.fixture
def ca(tmp_path: Path) -> Authority:
    return Authority(tmp_path)


@pytest.fixture
def site(ca: Authority) -> Iterator[Site]:
    with Site(**ca.settings(tls_port=6400)) as site:
        yield site


def test_long_values_pipelines_and_messages_arrive(site: Site, ca: Authority) -> None:
    """Also when the client reads late, and up to the reply to QUIT."""
    client = TlsClient(site, ca.context(ca.issue()))
    value = bytes(range(256)) * 20_000
    assert client.ask("SET", "k", value) == b"+OK\r\n"
    client.send(2 * request("GET", "k") + 4000 * request("GET", "none"))
    client.expect(2 * (b"$%d\r\n%b\r\n" % (len(value), value)) + 4000 * b"$-1\r\n")
    assert [client.ask("INCR", "n") for _ in range(3)] == [b":1\r\n", b":2\r\n", b":3\r\n"]
    client.ask("SUBSCRIBE", "c")
    site.client().ask("PUBLISH", "c", value)
    client.send(request("QUIT"))
    client.expect(request("message", "c", value) + b"+OK\r\n")
    assert is_readable(client.sock, PATIENCE_S)
    assert client.sock.recv(1) == b""
    assert site.front.memory.buffered_bytes == 0


@pytest.mark.parametrize("is_listed", [False, True])
@pytest.mark.parametrize("is_end", [False, True])
def test_what_follows_a_full_read_is_taken_without_new_input(
    site: Site, ca: Authority, is_end: bool, is_listed: bool
) -> None:
    """Only OpenSSL has it.  CLIENT LIST takes the connection off the fast path in the cycle that reads it."""
    client, other = TlsClient(site, ca.context(ca.issue())), site.client()
    assert client.ask("PING") == b"+PONG\r\n"
    connection = next(each for each in site.front.connections.values() if each.tls)
    connection.sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 8 * CLIENT_READ_BYTES)
    value = b"v" * (CLIENT_READ_BYTES - len(request("SET", "k", "v" * 10_000)) + 10_000)
    client.sock.send(request("SET", "k", value) + request("SELECT", "1") * (not is_end))
    if is_end:
        client.sock._notify_close()
    site.node.held = True
    site.cycle()
    if is_listed:
        other.sock.send(request("CLIENT", "LIST"))
    assert [each.is_bundle for each in site.node.waiting] == [True]
    site.node.release()
    site.cycle()
    assert connection.closed if is_end else client.read() == b"+OK\r\n" * 2


@pytest.mark.slow
@pytest.mark.parametrize("mode", ["yes", "optional", "no"])
@pytest.mark.parametrize("fault", ["is missing", "has expired", "is not signed"])
def test_client_certificates_are_checked(
    site: Site, ca: Authority, caplog: pytest.LogCaptureFixture, mode: str, fault: str
) -> None:
    """As `tls-auth-clients` says; the log has the reason."""
    foreign = Authority(ca.file.with_name("other")).issue()
    certificate = {"has expired": ca.issue(expired=True), "is not signed": foreign}.get(fault)
    assert site.client().ask("CONFIG", "SET", "tls-auth-clients", mode) == b"+OK\r\n"
    client = TlsClient(site, ca.context(certificate))
    if mode == "no" or (mode == "optional" and certificate is None):
        assert client.ask("PING") == b"+PONG\r\n"
    else:
        with pytest.raises(ssl.SSLError, match="ALERT"):
            client.ask("PING")
        assert f"The certificate of the client {fault}" in caplog.text


def test_resumed_session_ends_with_its_certificate(
    site: Site, ca: Authority, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    context = ca.context(ca.issue())
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    first = TlsClient(site, context)
    assert first.ask("PING") == b"+PONG\r\n"
    monkeypatch.setattr(context, "wrap_bio", partial(context.wrap_bio, session=first.sock._tls.session))
    resumed = TlsClient(site, context)
    assert resumed.ask("PING") == b"+PONG\r\n"
    assert resumed.sock._tls.session_reused
    late = TlsClient(site, context)  # the node has not seen the end of its handshake yet
    monkeypatch.setattr(tls_socket, "time", SimpleNamespace(time=lambda: math.inf))
    with pytest.raises(ssl.SSLError, match="ALERT"):
        late.ask("SET", "k", "v")
    assert site.client().ask("GET", "k") == b"$-1\r\n"
    assert "The certificate of the client has expired" in caplog.text


def test_stalled_handshakes_keep_nobody_out(site: Site, ca: Authority) -> None:
    """The oldest makes room, and the others end when their time is over."""
    site.front.reconfigure(site.front.config.changed(maxclients=2))
    with connect(site) as oldest, connect(site) as other:
        other.send(b"\x16\x03")
        client = TlsClient(site, ca.context(ca.issue()))
        assert b"tls_clients:1\r\ntls_handshakes:1\r\n" in client.ask("INFO", "clients")
        assert oldest.recv(1) == b""
        site.tick(TLS_HANDSHAKE_TIMEOUT_MS + 1)
        assert other.recv(1) == b""
        assert b"tls_handshakes_failed:2\r\n" in client.ask("INFO", "stats")


def test_handshakes_may_be_completed_long_after_they_began(site: Site, ca: Authority) -> None:
    """redis-benchmark opens all its connections first."""
    context = ca.context(ca.issue())
    socks = [TlsSocket(connect(site), context, server_side=False) for _ in range(10)]
    for _ in range(3):
        for sock in socks:
            with suppress(BlockingIOError):
                sock.handshake()
        site.tick(15_000)
    assert len(site.front.connections) == len(socks)
    for sock in socks:
        sock.close()


def test_connections_share_their_buffers_but_not_their_bytes(site: Site, ca: Authority) -> None:
    """Only a connection in the middle of a record holds memory, which counts as client memory."""
    context, value = ca.context(ca.issue()), b"x" * 100_000
    slow, other = TlsClient(site, context), TlsClient(site, context)
    assert slow.ask("SET", "k", value) == b"+OK\r\n"
    slow.sock._encrypt(request("PING"))
    record, slow.sock._unsent, slow.sock._unreported = bytes(slow.sock._unsent), b"", 0
    slow.sock._socket.send(record[:10])
    assert value in other.ask("GET", "k")
    assert site.front.memory.buffered_bytes == tls_socket.RECORD_BYTES
    slow.sock._socket.send(record[10:])
    slow.expect(b"+PONG\r\n")
    assert site.front.memory.buffered_bytes == 0
    assert len({id(each.sock._outgoing) for each in site.front.connections.values()}) == 1


def test_unsent_records_count_until_their_connection_closes(site: Site, ca: Authority) -> None:
    client = TlsClient(site, ca.context(ca.issue()))
    client.ask("SET", "k", b"x" * 4_000_000)
    client.send(request("GET", "k") * 4)
    (connection,) = site.front.connections.values()
    assert connection.record_bytes > 0
    assert site.front.memory.buffered_bytes >= connection.output.waiting + connection.record_bytes
    connection.close()
    assert site.front.held_bytes == 0


def test_connections_without_memory_are_refused(
    site: Site, ca: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A few always get in.  The others get an error, and their handshakes don't pile up."""
    monkeypatch.setattr(site.node.memory, "has_room", lambda _size: False)
    monkeypatch.setattr(connection_room, "CONNECTIONS_BYTES_MIN", TLS_CONNECTION_BYTES)
    context, room = ca.context(ca.issue()), site.front.listeners.room
    first = TlsClient(site, context)
    assert (first.ask("PING"), room.shortage) == (b"+PONG\r\n", None)
    for client in (TlsClient(site, context), site.client()):
        assert client.reply().endswith(b"the node has no memory for another connection\r\n")
    assert room.shortage is connection_room.Shortage.MEMORY
    stalled = [connect(site) for _ in range(TLS_HANDSHAKES_MIN + 3)]
    assert len(site.front.listeners.handshakes) == TLS_HANDSHAKES_MIN
    assert b"rejected_connections:5\r\n" in first.ask("INFO", "stats")
    for sock in stalled:
        sock.close()
    monkeypatch.setattr(site.node.memory, "has_room", lambda _size: True)
    site.tick(REFUSING_MS)
    assert (site.client().ask("PING"), room.shortage) == (b"+PONG\r\n", None)


@pytest.mark.parametrize(
    ("data", "cause"),
    [(request("PING"), "a Redis command"), (b"PROXY UNKNOWN\r\n", "a PROXY protocol header")],
)
def test_other_protocols_are_named_in_the_log(
    site: Site, caplog: pytest.LogCaptureFixture, data: bytes, cause: str
) -> None:
    with connect(site) as sock:
        sock.send(data)
        site.cycle()
    assert f"sent {cause} to the TLS port" in caplog.text


def test_reload_keeps_connections(site: Site, ca: Authority, tmp_path: Path) -> None:
    """New ones get the new certificate; what can't be used changes nothing."""
    client, other = TlsClient(site, ca.context(ca.issue())), Authority(tmp_path / "other")
    before = client.ask("CONFIG", "GET", "tls-*")
    for name, value, sentence in (
        ("tls-cert-file", ca.issue(expired=True), b"has expired"),
        ("tls-cert-file", tmp_path, b"no regular file"),
        ("tls-cert-file", "a\0b", b"does not exist"),
        ("tls-cert-file", "x" * 5000, b"The certificate file"),
        ("tls-cert-file", "~nobody-at-all/x", b"must be a path"),
        ("tls-cert-file", "", b"needs a certificate"),
        ("tls-key-file", ca.issue(), b"key values mismatch"),
        ("tls-ca-cert-file", __file__, b"No CA can be read"),
        ("tls-ca-cert-dir", __file__, b"does not exist"),
        ("tls-ciphers", "none", b"no cipher"),
        ("tls-protocols", "TLSv1.1", b"choose one of"),
    ):
        assert sentence in client.ask("CONFIG", "SET", name, str(value))
    assert client.ask("CONFIG", "GET", "tls-*") == before
    assert b"tls-key-file-pass\r\n$0\r\n" in before
    files = ("tls-cert-file", str(other.issue()), "tls-ca-cert-file", str(other.file))
    assert client.ask("CONFIG", "SET", *files) == b"+OK\r\n"
    assert TlsClient(site, other.context(other.issue())).ask("PING") == client.ask("PING") == b"+PONG\r\n"


def test_clients_are_given_ports_of_their_kind(site: Site, ca: Authority) -> None:
    """Also after a node has come back with other ports; never those of the other kind."""
    port = site.front.replica_port
    secure, plain = TlsClient(site, ca.context(ca.issue()), port), site.client(port)
    for words in (("CLUSTER", "SLOTS"), ("CLUSTER", "NODES"), ("GET", "k")):
        for client, shown, hidden in ((secure, b":7400", b":7379"), (plain, b":7379", b":7400")):
            assert shown in client.ask(*words)
            assert hidden not in client.ask(*words)
    assert b":7379\r\n$8\r\ntls-port\r\n:7400\r\n" in secure.ask("CLUSTER", "SHARDS")
    site.front.leaders.set_tls_ports(2, TlsPorts(1, AnnouncedAddress("two", 1, 2, 3), exclusive=True))
    assert b"two\r\n:3\r\n" in secure.ask("CLUSTER", "SLOTS")
    assert b":8380" not in plain.ask("CLUSTER", "SLOTS")
    site.front.leaders.set_tls_ports(1, None)
    assert secure.ask("GET", "k").endswith(b"has no TLS port\r\n")
    assert secure.ask("CLUSTER", "SLOTS") == b"*0\r\n"


@pytest.mark.parametrize(
    ("settings", "sentence"),
    [
        ({"plain_ports": False}, "set tls_port"),
        ({"tls_primary_port": 1}, "require tls_port"),
        ({"tls_cluster": "yes"}, "needs a CA"),
        ({"tls_port": 6400}, "without a CA"),
        ({"tls_port": 6379, "tls_auth_clients": "no"}, "are both 6379"),
        ({"tls_port": 65000, "tls_auth_clients": "no"}, "no room"),
        ({"cluster_secret": "s" * 16, "cluster_other_secret": "short"}, "has 5 bytes"),
    ],
)
def test_contradicting_settings_are_refused(settings: dict[str, Any], sentence: str) -> None:
    """With a sentence that names the setting."""
    with pytest.raises(ConfigError, match=sentence):
        Config(tls_cert_file=Path("node.crt"), **settings)
