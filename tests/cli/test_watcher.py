"""Which rule a watcher reads, what it returns, and where it turns when its node fails."""

from __future__ import annotations

import json
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from redraft.base.address import Address
from redraft.cli.client.watcher import RENEWAL_SECONDS_MAX, VALUE_BYTES_MAX, Position, Selection, Watcher
from redraft.cli.main import run
from redraft.testing import Server
from redraft.tools.client import Client, Endpoint, RefusedError
from redraft.tools.standby.patient_client import PatientClient
from tests.support.cluster.wait import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.live]


@pytest.fixture(scope="module")
def server():
    with Server() as started:
        yield started


@pytest.fixture
def client(server):
    with Client(Endpoint(Address(server.host, server.port))) as connected:
        yield connected
        connected.call_in(0, [*(("CHANGES", "DROP", each) for each in streams(connected)), ("FLUSHALL",)])


@pytest.fixture
def clock(monkeypatch):
    fake = SimpleNamespace(now=0, monotonic=lambda: fake.now)
    monkeypatch.setattr("redraft.cli.client.watcher.time", fake)
    return fake


@pytest.fixture
def watch(client):
    with ExitStack() as stack:

        def start(prefix=b"app:", *, db=0, values=False, after=None, login=()) -> Watcher:
            own = stack.enter_context(PatientClient(Endpoint(client.endpoint.address, login), print))
            position = after and Position.parse(after.encode())
            return Watcher(own, Selection(prefix, db, values), position, 600, print)

        yield start


def read(watcher: Watcher, count: int) -> list[dict]:
    events = []
    wait_until(lambda: events.extend(watcher.read()) or len(events) >= count, timeout_s=30, what="events")
    return events


def names(watcher: Watcher, count: int) -> list[str]:
    return [each.get("key", each["event"]) for each in read(watcher, count)]


def streams(client: Client) -> set[bytes]:
    return {rule[rule.index(b"stream") + 1] for rule in client.call("CHANGES", "LIST")}


def test_keys_and_values_are_lossless(client, watch) -> None:
    watcher = watch(b"", values=True)
    string, hash_ = {"event": "set", "type": "string"}, {"event": "hset", "type": "hash", "key": "h"}
    for command, expected in [
        (("SET", "é", "12", "PXAT", 2**42), {**string, "key": "é", "value": "12", "expires": 2**42}),
        (("SET", b"\xff", ""), {**string, "key_base64": "/w==", "value": ""}),
        (("SET", "", b"\xff"), {**string, "key": "", "value_base64": "/w=="}),
        (("SET", "k", bytes(VALUE_BYTES_MAX + 1)), {**string, "key": "k", "omitted": VALUE_BYTES_MAX + 1}),
        (("HSET", "h", "key", "v"), {**hash_, "value": {"key": "v"}}),
        (("HSET", "h", b"\xff", ""), {**hash_, "value_base64": {"a2V5": "dg==", "/w==": ""}}),
        (("DEL", "h"), {"event": "del", "key": "h", "type": "none"}),
    ]:
        client.call(*command)
        [event] = read(watcher, 1)
        assert isinstance(event.pop("time"), int)
        del event["id"]
        assert event == expected


def test_covering_rule_is_filtered(client, watch) -> None:
    client.call("CHANGES", "ADD", "wide", "PREFIX", "z", "PREFIX", "{a}", "DB", 3, "VALUES", 100)
    client.select(3)
    client.call("SET", "{a}:earlier", 1)
    watcher = watch(b"{a}:", db=3)
    client.call_all([("SET", "{a}other", 1), ("SET", "{a}:key", 1)])
    [event] = read(watcher, 1)
    assert event["key"] == "{a}:key"
    assert "value" not in event
    assert streams(client) == {b"wide"}


@pytest.mark.parametrize("rule", ["app:x VALUES 9", "app: VALUES 9 DB 1", "app:", "app: VALUES 9 EX 600"])
def test_watchers_share_a_rule_of_their_own_if_no_other_suits(client, watch, rule) -> None:
    client.call("CHANGES", "ADD", "other", "PREFIX", *rule.split())
    watchers = [watch(values=True), watch(values=True)]
    client.call("SET", "app:key", 1)
    assert [names(each, 1) for each in watchers] == [["app:key"]] * 2
    assert streams(client) == {b"other", b"redraft:watch:values:app:"}


def test_watcher_resumes_in_the_stream_that_has_the_id(client, watch) -> None:
    watcher = watch()
    client.call("SET", "app:seen", 1)
    [seen] = read(watcher, 1)
    client.call("SET", "app:missed", 1)
    assert names(watch(after="0"), 3) == ["start", "app:seen", "app:missed"]
    client.call("CHANGES", "ADD", "newer", "PREFIX", "app:")
    assert names(watch(after=seen["id"]), 1) == ["app:missed"]


def test_trimming_is_a_gap_also_after_resuming(client, watch) -> None:
    client.call("CHANGES", "ADD", "log", "PREFIX", "app:")
    watcher = watch()
    client.call_all([("SET", "app:{a}1", 1), ("SET", "app:{a}2", 1)])
    client.call("CHANGES", "SYNC", "log")
    client.call("XTRIM", "log", "MAXLEN", 1)
    gap, last = read(watcher, 2)
    assert (gap["event"], gap["reason"], last["key"]) == ("gap", "trimmed", "app:{a}2")
    assert names(watch(after=gap["id"]), 2) == ["gap", "app:{a}2"]


def test_id_from_the_future_is_a_gap_and_hides_nothing(client, watch) -> None:
    watcher = watch(after=f"{2**60}-1")
    client.call("SET", "app:key", 1)
    assert names(watcher, 2) == ["gap", "app:key"]


def test_dropped_rule_is_replaced_after_a_gap(client, watch, clock) -> None:
    client.call("CHANGES", "ADD", "log", "PREFIX", "app:")
    watcher = watch()
    client.call("CHANGES", "DROP", "log")
    clock.now += RENEWAL_SECONDS_MAX
    watcher.keep_alive()
    client.call("SET", "app:key", 1)
    assert names(watcher, 2) == ["gap", "app:key"]
    assert streams(client) == {b"redraft:watch:keys:app:"}


def test_end_of_a_rule_is_reported_without_waiting_for_a_renewal(client, watch, clock) -> None:
    client.call("CHANGES", "ADD", "log", "PREFIX", "app:")
    watcher = watch()
    client.call_all([("SET", "app:last", 1), ("CHANGES", "DROP", "log")])
    assert names(watcher, 3) == ["app:last", "end", "gap"]


def test_gap_of_a_consumer_group_is_not_reported(client, watch) -> None:
    client.call("CHANGES", "ADD", "log", "PREFIX", "app:")
    client.call_all([("XGROUP", "CREATE", "log", "away", "$"), ("SET", "app:old", 1)])
    watcher = watch()
    client.call_all([("XTRIM", "log", "MAXLEN", 0), ("CHANGES", "SYNC", "log"), ("SET", "app:new", 1)])
    assert names(watcher, 1) == ["app:new"]


def test_user_needs_only_the_keys_of_the_prefix(client, watch, capsys) -> None:
    client.call("CHANGES", "ADD", "hidden", "PREFIX", "")
    client.call("ACL", "SETUSER", "app", "on", ">secret", "~app:*", "+changes", "+xread", "+xrange")
    watcher = watch(login=("app", "secret"))
    client.call("SET", "app:key", 1)
    assert names(watcher, 1) == ["app:key"]
    assert streams(client) == {b"hidden", b"app:redraft:watch:keys"}
    assert "+redraft|status" in capsys.readouterr().out
    with pytest.raises(RefusedError, match="NOPERM"):
        watch(b"ap", login=("app", "secret"))


def test_user_needs_only_the_watched_database(client, watch) -> None:
    client.call("ACL", "SETUSER", "tenant", "on", ">secret", "~*", "+@all", "db=1")
    watcher = watch(db=1, login=("tenant", "secret"))
    client.call_in(1, [("SET", "app:key", 1)])
    assert names(watcher, 1) == ["app:key"]


class ScriptedClient(PatientClient):
    """Opens no connection, and reports the members at `hosts`."""

    hosts: tuple[str, ...] = ()

    def call(self, *words):
        if words == ("REDRAFT", "STATUS"):
            nodes = [{"id": number, "address": f"{host}:1"} for number, host in enumerate(self.hosts)]
            return json.dumps({"node": 1, "nodes": nodes, "groups": []})
        return {"LIST": [], "ADD": b"1-1"}[words[1]]


def test_proxy_is_tried_between_the_current_members(clock) -> None:
    client = ScriptedClient(Endpoint(Address("proxy", 1)), print)
    watcher = Watcher(client, Selection(b"", 0, with_values=False), None, 600, print)
    for client.hosts in [("a", "b"), ("a", "c")]:
        clock.now += RENEWAL_SECONDS_MAX
        watcher.keep_alive()
        assert [each.address.host for each in client.spares] == ["a", "proxy", client.hosts[1]]


def test_loopback_addresses_behind_a_tunnel_are_not_tried() -> None:
    client = ScriptedClient(Endpoint(Address("127.0.0.1", 2)), print)
    client.hosts = ("127.0.0.1",)
    Watcher(client, Selection(b"", 0, with_values=False), None, 600, print)
    assert client.spares == []


@pytest.mark.parametrize("option", ["--from=$", "--from=5", "--from=1-2-3", "--db=-1", "--keep=0"])
def test_wrong_option_is_a_usage_error(server, option) -> None:
    assert run(["watch", "app:", option, "--at", server.url]) == 2
