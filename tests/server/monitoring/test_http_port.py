"""The HTTP port of a node in memory, over real sockets: paths, logins, TLS and limits."""

import dataclasses
import socket
import time

import h11
import pytest
import trio

from redraft.base.configuration.config import Config
from redraft.base.errors import AddressError, ConfigError
from redraft.base.limits import LOGIN_FAILURES_FREE
from redraft.server.monitoring import http_port, http_server
from redraft.server.monitoring.http_server import HttpClient, HttpError
from tests.support.certificates import Authority
from tests.support.cluster.ports import HOST, free_ports
from tests.support.server.watched_cluster import WatchedCluster, samples_of
from tests.support.server.web import Web, serving

PRIVATE = ("/", "/page.js", "/screen.json", "/metrics")


async def test_http_serves_its_paths_on_one_connection(site):
    async with serving(site) as web:
        stream = await web.connect()
        assert await web.get("/", None, stream, method="HEAD") == 200
        assert await web.get("/page/../observer.py", None, stream) == 404
        for path in ("/healthz", "/readyz?verbose", "/readyz/node", "/safe-to-stop", *PRIVATE):
            assert await web.get(path, None, stream) == 200
        assert samples_of(web.text)["redraft_ready"] == 1
        assert await web.get("/", method="POST") == 405
        site.cluster.nodes[1].hand_over(keeps_serving=True)
        assert (await web.get("/readyz"), web.text) == (503, "not ready: the node is stopping\n")
        web.port._observer = None
        assert [await web.get(path) for path in ("/healthz", "/readyz", "/metrics")] == [200, 503, 503]
        for path in ("/readyz/node", "/safe-to-stop"):
            assert (await web.get(path), "has not bootstrapped" in web.text) == (503, True)


async def test_checks_need_no_login_and_say_why_they_fail(site):
    site.client().call("CONFIG", "SET", "requirepass", "secret")
    site.cluster.crash(3)
    async with serving(site) as web:
        assert await web.get("/safe-to-stop") == 503
        assert web.text.startswith("not safe to stop: the topology group and groups 1, 2 and 3 would")
        assert await web.get("/readyz/node") == 200
    with WatchedCluster(size=1) as alone:
        async with serving(alone) as web:
            assert (await web.get("/safe-to-stop"), web.text[:19]) == (409, "never safe to stop:")


async def test_http_goes_by_the_users_of_the_cluster(site):
    admin = site.client()
    async with serving(site) as web:
        stream = await web.connect()
        assert await web.get("/", None, stream) == 200
        admin.call("ACL", "SETUSER", "scraper", "on", ">pä:ss".encode(), "+info")
        admin.call("CONFIG", "SET", "requirepass", "secret")
        assert [await web.get(path, None, stream) for path in PRIVATE] == [401] * 4
        assert web.headers[b"www-authenticate"].startswith(b"Basic")
        assert [await web.get(path) for path in ("/healthz", "/readyz")] == [200, 200]
        logins = {"default:secret": 200, ":secret": 200, "default:": 401, "nobody:secret": 401, "secret": 401}
        assert {each: await web.get("/", each, stream) for each in logins} == logins
        assert [await web.get(path, "scraper:pä:ss", stream) for path in PRIVATE] == [403, 403, 403, 200]
        admin.call("ACL", "SETUSER", "scraper", "off")
        assert await web.get("/metrics", "scraper:pä:ss", stream) == 401
    assert (admin.info("acl_access_denied_auth"), admin.info("acl_access_denied_cmd")) == ("3", "3")


async def test_http_waits_for_the_throttle_of_the_client_port(site):
    admin = site.client()
    admin.call("CONFIG", "SET", "requirepass", "secret")
    for number in range(LOGIN_FAILURES_FREE + 7):
        admin.call("AUTH", f"wrong{number}")
    began_ms = site.cluster.now
    async with serving(site) as web:
        assert await web.get("/", ":secret") == 200
    assert site.cluster.now - began_ms > 900


async def test_http_without_a_quorum_serves_those_who_are_logged_in(site):
    site.client().call("CONFIG", "SET", "requirepass", "secret")
    async with serving(site) as web:
        stream = await web.connect()
        assert await web.get("/", ":secret", stream) == 200
        site.cluster.paused |= {2, 3}
        site.run(4000)
        assert await web.get("/metrics", ":secret", stream) == 200
        assert samples_of(web.text)["redraft_groups_without_leader"] == 4
        assert [await web.get(path, ":secret") for path in ("/metrics", "/readyz", "/healthz")] == [
            503,
            503,
            200,
        ]


async def test_http_in_protected_mode_serves_this_machine_only(site):
    site.fronts[1].reconfigure(dataclasses.replace(site.fronts[1].config, protected_mode="yes"))
    async with serving(site) as web:
        hosts = {"localhost:80": 200, "[::1]:80": 200, "other.example": 403}
        assert {each: await web.get("/", host=each) for each in hosts} == hosts
        remote = HttpClient("192.0.2.1:1", "192.0.2.2:2", tls=False)
        with pytest.raises(HttpError, match="protected mode"):
            await web.port.respond(remote, h11.Request(method="GET", target="/", headers=[("Host", HOST)]))


async def test_https_uses_the_current_certificates_of_the_client_port(site, tmp_path):
    old, new = Authority(tmp_path / "old"), Authority(tmp_path / "new")
    ports = dict(zip(("http_port", "https_port"), free_ports(2), strict=True))
    async with serving(
        site, **old.settings(tls_port=6000, plain_ports=False, tls_cluster="yes"), **ports
    ) as web:
        assert [await web.get(path) for path in ("/readyz", "/metrics")] == [200, 403]
        with pytest.raises((trio.BrokenResourceError, h11.RemoteProtocolError)):  # by Python's release
            await web.get("/", None, await web.connect(old.context(None)))
        site.fronts[1].security.update(dataclasses.replace(web.config, **new.settings()))
        assert await web.get("/metrics", None, await web.connect(new.context(new.issue()))) == 200
    for kind in ("server", "client", "ca"):
        assert samples_of(web.text)["redraft_certificate_expiry_timestamp_seconds", kind] > time.time()
    site.fronts[1].security.contexts.expiry["server"] = time.time() + 100_000
    assert site.overview(2).problems == ["Node 1: its server certificate expires within 2 d."]


async def test_http_answers_bad_requests_and_survives_its_bugs(site, monkeypatch, caplog):
    start = b"GET / HTTP/1.1\r\nHost: localhost\r\n"
    async with serving(site) as web:
        for request, status in (
            (b"\x16\x03\x01", 400),
            (b"*1\r\n$4\r\nPING\r\n", 400),
            (b"PROXY UNKNOWN\r\nGET /healthz HTTP/1.0\r\n\r\n", 400),
            (b"HEAD / HTTP/1.1\r\n\r\n", 400),
            (start + b"X: " + b"x" * 20_000 + b"\r\n\r\n", 431),
            (start + b"Content-Length: 999999999\r\n\r\n", 400),
            (start + b"Transfer-Encoding: chunked\r\n\r\nzz\r\n", 400),
            (start + b"Authorization: Basic \xff\r\n\r\n", 401),
            (start + b"Connection: Upgrade\r\nUpgrade: h2c\r\n\r\n", 200),
            (b"GET /healthz HTTP/1.0\r\n\r\n", 200),
        ):
            stream = await web.connect()
            await stream.send_all(request)
            assert (await stream.receive_some()).startswith(b"HTTP/1.1 %d" % status), request[:80]
        for cause in ("a TLS handshake", "a Redis command", "a PROXY protocol header"):
            assert f"sent {cause} to the HTTP port" in caplog.text
        monkeypatch.setattr(http_port, "all_metrics", None)
        assert await web.get("/metrics") == 500
        monkeypatch.setattr(http_server, "_receive", None)
        stream = await web.connect()
        await stream.send_eof()
        assert await stream.receive_some() == b""


async def test_http_closes_connections_that_stall(site, monkeypatch):
    monkeypatch.setattr(http_server, "CONNECTIONS_MAX", 3)
    monkeypatch.setattr(http_server, "REQUEST_SECONDS_MAX", 600)
    async with serving(site) as web:
        user = await web.connect()
        await web.get("/", None, user)
        stalled = [await web.connect() for _ in range(5)]
        assert await stalled[2].receive_some() == b""
        assert (await web.get("/healthz"), await web.get("/", None, user)) == (200, 200)
        monkeypatch.setattr(http_server, "REQUEST_SECONDS_MAX", 0.01)
        await user.send_all(b"GET /")
        assert await user.receive_some() == b""


async def test_http_port_that_can_not_be_served_is_an_error(site):
    web = Web(site)
    with socket.create_server((HOST, web.config.http_port)), pytest.raises(ExceptionGroup) as caught:
        await web.port.serve()
    assert caught.group_contains(AddressError, match="set another http_port")
    for settings in ({"https_port": 9121}, {"http_port": 6379}):
        with pytest.raises(ConfigError, match=next(iter(settings))):
            Config(**settings)
