"""The filters of CLIENT LIST and CLIENT KILL, and CLIENT CAPA."""

from __future__ import annotations

import re
import shlex

import pytest

from tests.support.server.harness import Site

FILTERS = """
    ID 1 NAME | NOT-ID 999999 999998 | NOT-ID 0 | NAME me | NAME you | NAME '' | NOT-NAME ''
    | NOT-NAME me | NAME you NAME me | LIB-NAME lib | NOT-LIB-NAME lib | LIB-VER 1 | LIB-VER ''
    | IDLE 0 | IDLE x | IDLE 900 | MAXAGE -1 | MAXAGE x | MAXAGE 9000 | NOT-MAXAGE 1 | NOT-IDLE 1 | FLAGS e
    | FLAGS eT | FLAGS N | FLAGS '' | FLAGS Q | NOT-FLAGS eT | NOT-FLAGS e | NOT-FLAGS Q | FLAGS AM
    | DB 3 | DB 0 | NOT-LIB-VER 1
    | DB 16 | DB -1 | DB x | NOT-DB 3 | NOT-DB 16 | NOT-DB x | CAPA r | CAPA x | NOT-CAPA r | NOT-CAPA x
    | USER default | USER x | NOT-USER default | NOT-USER x | TYPE normal | TYPE PRIMARY | TYPE x
    | NOT-TYPE pubsub | NOT-TYPE normal | NOT-TYPE x | ADDR x | NOT-ADDR x | LADDR x | NOT-LADDR x | IP 10.0
    | NOT-IP 10.0 | SKIPME yes | SKIPME no | SKIPME x | NAME | NO SUCH | DB 3 NOT-NAME you FLAGS e
"""


def names(listed):
    return sorted(re.findall(r" name=(\S+) ", listed))


def test_filters_choose_and_fail_as_in_valkey(site, valkey_9):
    def outcome(reply):
        return reply if reply[:1] in b"-+:" else b"%d" % reply.count(b" name=me ")

    client = site.client()
    valkey_9.reset(2)
    lines = ["CLIENT SETNAME me", "CLIENT SETINFO LIB-NAME lib", "CLIENT NO-EVICT ON", "SELECT 3"]
    lines += ["CLIENT CAPA other", "CLIENT LIST CAPA r", "CLIENT CAPA other REDIRECT"]
    lines += ["CLIENT LIST ID", "CLIENT LIST NOT-ID"]
    lines += [f"CLIENT LIST {each}" for each in FILTERS.split("|")]
    lines += [f"CLIENT KILL NAME nobody {each}" for each in FILTERS.split("|")]
    for line in [*lines, "RESET", "CLIENT SETNAME me", "CLIENT LIST CAPA r", "CLIENT SETNAME ''"]:
        words = [word.encode() for word in shlex.split(line)]
        assert outcome(client.ask(*words)) == valkey_9.ask_reduced(words, outcome), line


def test_bad_ids_and_ages_fail_as_in_redis(site, redis_8):
    redis_8.reset(2)
    client = site.client()
    for line in ("LIST ID x", "LIST ID 1 x", "LIST ID 0 -1", "KILL ID x", "KILL ID 0", "KILL MAXAGE 0"):
        words = f"CLIENT {line}".encode().split()
        assert client.ask(*words) == redis_8.ask(words), line


def test_filters_reach_the_clients_of_all_nodes(served):
    admin, clients = served.client(1), {name: served.client(node) for node, name in enumerate("abc", 1)}
    for name, client in clients.items():
        client.call("CLIENT", "SETNAME", name)
    ids = [client.call("CLIENT", "ID") for client in clients.values()]
    clients["b"].call("SELECT", 2)
    assert names(admin.call("CLIENT", "LIST", "NOT-DB", 2)) == ["a", "c"]
    assert names(admin.call("CLIENT", "LIST", "ID", *ids[:2], "NOT-NAME", "a")) == ["b"]
    assert admin.call("CLIENT", "KILL", "NAME", "b") == 1
    assert admin.call("CLIENT", "KILL", "ID", *ids, ids[0], "NOT-NAME", "c") == 1
    assert names(admin.call("CLIENT", "LIST")) == ["c"]


def test_age_idle_time_and_flags_are_current_for_clients_on_the_fast_path(served):
    admin, old, busy = served.client(), served.client(), served.client()
    old.call("CLIENT", "SETNAME", "old")
    busy.call("CLIENT", "SETNAME", "busy")
    served.run(2100)
    served.client().call("CLIENT", "SETNAME", "young")
    busy.call("GET", "a")
    assert names(admin.call("CLIENT", "LIST", "IDLE", 2)) == ["old"]
    assert names(admin.call("CLIENT", "LIST", "MAXAGE", 2)) == ["busy", "old"]
    busy.call("GET", "a")
    busy.call("MULTI")
    assert names(admin.call("CLIENT", "LIST", "FLAGS", "x")) == ["busy"]
    assert admin.call("CLIENT", "KILL", "MAXAGE", 2) == 2
    assert names(admin.call("CLIENT", "LIST")) == ["young"]


@pytest.mark.parametrize(("address", "host"), [("10.0.0.1:5", "10.0.0.1"), ("[::1]:5", "::1")])
def test_ip_is_the_whole_host_of_an_address(address, host):
    with Site() as site:
        admin, other = site.client(), site.client(shown_address=address)
        assert admin.ask("CLIENT", "KILL", "IP", host[:-1]) == b":0\r\n"
        assert admin.ask("CLIENT", "KILL", "IP", host) == b":1\r\n"
        assert other.closed
