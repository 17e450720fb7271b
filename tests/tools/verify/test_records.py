"""What a run keeps and shows: bounded rounds and timelines, the verdict, discovery, and the page."""

from __future__ import annotations

import dataclasses
import json
from html.parser import HTMLParser
from types import SimpleNamespace

import pytest

from redraft.base.address import Address
from redraft.base.local_login import LOCAL_USER
from redraft.tools.client import Endpoint
from redraft.tools.consistency.history import Outcome
from redraft.tools.verify import rounds, timeline
from redraft.tools.verify.calls import Call, finding
from redraft.tools.verify.page import render
from redraft.tools.verify.servers import Server, Servers, UnsuitableError
from redraft.tools.verify.timeline import Outage, Timeline
from redraft.tools.verify.verdict import Result, Tally, Verdict

MARKUP = '"><script>alert(1)</script>'


def write(at: float, outcome: Outcome = Outcome.OK, address: str = "a:1", error: str = "") -> Call:
    return Call((("SET", "k", "v"),), True, address, at, at + 0.001, outcome, ["OK"], error)


def test_round_is_due_only_when_it_has_settled_and_its_calls_have_ended() -> None:
    waiting = rounds.Rounds("p:")
    calls = [waiting.next_call("queues", 0) for _ in range(rounds.ROUND_CALLS)]
    for call in calls[1:]:
        call.end = 1
    assert waiting.due(100) is None
    calls[0].end = 2
    assert waiting.due(rounds.SETTLE_S / 2) is None
    assert waiting.due(100).calls["queues"] == calls


def test_no_call_is_recorded_while_too_many_rounds_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rounds, "ROUND_CALLS", 1)
    waiting = rounds.Rounds("p:")
    keys = {waiting.next_call("registers", 0).commands[0][1] for _ in range(rounds.WAITING_ROUNDS_MAX)}
    assert len(keys) == rounds.WAITING_ROUNDS_MAX
    assert waiting.next_call("registers", 0) is None
    waiting.forget_oldest()
    assert waiting.next_call("registers", 0) is not None


def test_timeline_of_a_day_is_bounded_and_keeps_the_longest_outage() -> None:
    line = Timeline(rate=100)
    moments = [at for at in range(60, 86_400, 60) if not 6000 < at < 9000]
    for at in moments:
        line.add_call(write(at))
        line.add_call(write(at, Outcome.UNKNOWN, error=f"error {at}"))
    line.finish(86_400)
    assert len(line.buckets) <= timeline.BUCKETS_MAX
    assert (len(line.errors), len(line.outages)) == (timeline.ERRORS_MAX, timeline.OUTAGES_MAX)
    assert sum(bucket.latencies.total() for bucket in line.buckets) == len(moments)
    assert Outage(6000.001, 9000.001) in line.outages
    assert line.latencies.percentile_ms(50) == pytest.approx(1, rel=0.05)
    assert ">18h<" in render(Result("p:", line, []))


@pytest.mark.parametrize(
    ("reads", "errors", "seconds", "verdict"),
    [
        (10, 0, 10, Verdict.PASSED),
        (9, 0, 10, Verdict.INCONCLUSIVE),
        (10, 1000, 10, Verdict.INCONCLUSIVE),
        (10, 0, 120, Verdict.INCONCLUSIVE),
    ],
)
def test_run_in_which_hardly_anything_succeeded_does_not_pass(reads, errors, seconds, verdict) -> None:
    result = Result("p:", Timeline(rate=100), [])
    result.tallies = {name: Tally(writes=10, reads=reads) for name in result.tallies}
    for call in [write(at / 10) for at in range(100)] + [write(1, Outcome.FAILED)] * errors:
        result.timeline.add_call(call)
    result.timeline.finish(seconds)
    assert result.verdict is verdict


def test_page_shows_what_servers_say_as_text_and_fetches_nothing() -> None:
    server = Server(Endpoint(Address(MARKUP, 1)), is_given=True, product=MARKUP)
    result = Result("p:", Timeline(rate=100), [server], cleanup=MARKUP, doubts=[MARKUP])
    call = write(1, Outcome.UNKNOWN, server.name, MARKUP)
    result.timeline.add_call(call)
    result.timeline.finish(2)
    result.add_finding("queues", finding("Lost", MARKUP, [call]))
    parser, names, texts = HTMLParser(), set(), []
    parser.handle_starttag = lambda tag, attributes: names.update([tag, *dict(attributes)])
    parser.handle_data = texts.append
    parser.feed(render(result))
    assert not names & {"script", "link", "img", "src", "href"}
    assert sum(MARKUP in text for text in texts) == 10


def node(members: dict[str, str], **info: str) -> SimpleNamespace:
    """A connection to a node with these members, by id."""
    status = json.dumps({"nodes": [{"id": 1, "hex_id": name, "address": at} for name, at in members.items()]})
    return SimpleNamespace(
        client=SimpleNamespace(call=lambda *_: status), open=lambda: info, close=lambda: None
    )


def test_password_of_a_local_user_goes_to_no_other_node() -> None:
    endpoint = Endpoint(Address("127.0.0.1", 1), (LOCAL_USER.decode(), "secret"))
    for cluster_login, expected in ((None, []), (("default", "shared"), [("default", "shared")])):
        servers = Servers([dataclasses.replace(endpoint, cluster_login=cluster_login)], lambda: 0.0)
        added = servers.discover(servers.all[0], node({"b": "b.invalid:1"}))
        assert [each.endpoint.login for each in added] == expected


def test_discovery_follows_the_members_and_trusts_no_address() -> None:
    servers = Servers([Endpoint(Address("service.invalid", 6379))], lambda: 0.0)
    [given] = servers.all
    members = {"a": "a.invalid:6379", "b": "b.invalid:6379", "local": "127.0.0.1:6379", "odd": "nonsense"}
    first, second = servers.discover(given, node(members))
    assert (first.name, second.name) == ("a.invalid:6379", "b.invalid:6379")
    servers.greet(first, node({}, run_id="a"))
    with pytest.raises(UnsuitableError, match="not a member"):
        servers.greet(second, node({}, run_id="a stranger"))
    with pytest.raises(UnsuitableError, match="port for cluster clients"):
        servers.greet(given, node({}, redis_mode="cluster"))
    assert servers.discover(given, node({"b": members["b"]})) == []
    assert (given.has_left, first.has_left, second.has_left) == (False, True, False)
