"""Clients that probe for a cluster find none on the client port; cluster clients still do."""

from __future__ import annotations

import pytest

from redraft.commands.semantics import NEWEST, RELEASE_0_3
from tests.support.server.harness import Site

DISABLED = b"-ERR This instance has cluster support disabled"
PROBES = [
    (("SETINFO", "LIB-NAME", "rueidis"), "SLOTS"),
    (("SETINFO", "LIB-NAME", "valkey"), "SHARDS"),
    (("SETINFO", "lib-name", "SE.Redis-SignalR"), "NODES"),
    (("SETNAME", "web1(SE.Redis-v2.6.66)"), "NODES"),
    (("SETINFO", "LIB-NAME", "go-redis(,go1.23.4)"), "INFO"),
]
CLUSTER_CLIENTS = [
    (("SETINFO", "LIB-NAME", "go-redis(,go1.23.4)"), "SLOTS"),
    (("SETINFO", "LIB-NAME", "valkey-py"), "SLOTS"),
    (("SETINFO", "LIB-NAME", "ioredis"), "INFO"),
    (("ID",), "NODES"),
]


def is_refused(site, port, introduction, subcommand):
    client = site.client(port)
    client.ask("CLIENT", *introduction)
    reply = client.ask("CLUSTER", subcommand)
    assert reply.startswith(DISABLED) or not reply.startswith(b"-")
    return reply.startswith(DISABLED)


@pytest.mark.parametrize(
    ("mode", "founded_with", "refused"),
    [
        ("auto", NEWEST, PROBES),
        ("auto", RELEASE_0_3, PROBES),
        ("auto", 0, []),
        ("detect", 0, PROBES),
        ("standalone", 0, PROBES + CLUSTER_CLIENTS),
        ("cluster", NEWEST, []),
    ],
)
def test_the_mode_decides_who_finds_a_cluster_on_the_client_port(mode, founded_with, refused):
    """The primary port answers everybody."""
    with Site(client_port_mode=mode) as site:
        site.node.founding_semantics = founded_with
        everybody = PROBES + CLUSTER_CLIENTS
        assert [each for each in everybody if is_refused(site, site.front.client_port, *each)] == refused
        assert not [each for each in everybody if is_refused(site, site.front.primary_port, *each)]


def test_info_shows_a_cluster_to_those_whom_cluster_answers(served):
    known, unknown, at_primary = served.client(), served.client(), served.client(port="primary_port")
    known.call("CLIENT", "SETINFO", "LIB-NAME", "SE.Redis")
    assert [each.info("cluster_enabled") for each in (known, unknown, at_primary)] == ["0", "1", "1"]
    assert unknown.call("CONFIG", "SET", "client-port-mode", "standalone") == "OK"
    assert [each.info("cluster_enabled") for each in (known, unknown, at_primary)] == ["0", "0", "1"]


def test_only_rueidis_is_told_the_remedy(served):
    """With several addresses it fails with this error; others compare the text."""
    rueidis, other = served.client(), served.client()
    assert other.call("CONFIG", "GET", "client-port-mode") == ["client-port-mode", "detect"]
    rueidis.call("CLIENT", "SETINFO", "LIB-NAME", "rueidis")
    other.call("CLIENT", "SETINFO", "LIB-NAME", "SE.Redis")
    assert "client_port_mode" in str(rueidis.call("CLUSTER", "SLOTS"))
    assert other.ask("CLUSTER", "NODES") == DISABLED + b"\r\n"


@pytest.mark.parametrize(
    ("settings", "arrives_at", "refused"),
    [
        ({}, "172.17.0.2:6379", True),
        ({}, "127.0.0.1:6379", False),
        ({"client_port_mode": "detect"}, "172.17.0.2:6379", False),
    ],
)
def test_a_published_port_has_no_cluster_behind_it(settings, arrives_at, refused):
    """The node does not know the numbers of its ports outside of its container."""
    with Site(published=True, **settings) as site:
        client = site.client()
        client.connection.local_address = arrives_at
        assert client.ask("CLUSTER", "SLOTS").startswith(DISABLED) == refused
        assert (b"cluster_enabled:0" in client.ask("INFO", "cluster")) == refused
