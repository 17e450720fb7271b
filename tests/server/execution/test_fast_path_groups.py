"""Bundles over several groups: clients share a try, but no wait and no failure.

The keys "b", "c" and "a" are in the groups 1, 2 and 3.
"""

from __future__ import annotations

from functools import partialmethod

import pytest

from redraft.accel.words import split_request
from redraft.base.limits import MIB
from redraft.commands.context import Context
from redraft.commands.reply import OK, array, bulk
from redraft.replica.state.group_transactions import YES, branches_of_step
from redraft.server.clients.connection import FAST_PATH
from tests.rules import checks, request_rules
from tests.support.server.harness import Client, Site, request
from tests.support.server.locks import lock, step
from tests.support.server.pipelines import NIL, QUEUED, attached


def send_together(site: Site, *pipelines: str) -> list[Client]:
    """Let a client send each pipeline, all in the same cycle."""
    site.tick()
    clients = attached(site, len(pipelines))
    site.node.submitted = []
    for client, pipeline in zip(clients, pipelines, strict=True):
        client.sock.send(b"".join(request(*each.split()) for each in pipeline.split(";")))
    site.cycle()
    return clients


@checks(request_rules.PIPELINE_BUNDLED_WHOLE)
def test_writes_share_one_branch(site: Site) -> None:
    """The commands of a pipeline keep their order, also those of one group."""
    clients = send_together(site, "SET a 1; MSET a 2 b 2; INCR a", "MULTI; INCR c; DEL c {a}1; EXEC")
    clients[0].expect(OK + OK + b":3\r\n")
    clients[1].expect(OK + QUEUED * 2 + array([b":1\r\n"] * 2))
    prepares = [split_request(data) for _, data, _, _ in site.node.submitted if b"PREPARE" in data]
    assert [len(branches_of_step(None, words)) for words in prepares] == [1, 1, 1]
    assert all(client.connection.state is FAST_PATH for client in clients)


def test_reads_share_one_lookup(site: Site) -> None:
    """A key of the wrong type concerns only its command."""
    site.client().ask("SET", "a", "1")
    clients = send_together(site, "MGET b a; EXISTS a b a", "MULTI; HLEN a; HGETALL c; EXEC")
    clients[0].expect(array([NIL, bulk(b"1")]) + b":2\r\n")
    assert clients[1].read().startswith(OK + QUEUED * 2 + b"*2\r\n-WRONGTYPE")
    assert len(site.node.submitted) == 3


@checks(request_rules.PIPELINE_BUNDLED_WHOLE)
@pytest.mark.parametrize("name", ["DEL", "EXISTS"])
def test_a_locked_key_delays_only_its_client(site: Site, name: str) -> None:
    """Each command is executed and counted once."""
    site.client().ask("MSET", "a", "1", "b", "1", "{a}1", "1", "{b}1", "1")
    site.tick()
    assert lock(site, 1) == YES
    waiting, other = send_together(site, f"{name} a b; {name} c {{b}}2", f"{name} {{a}}1 {{b}}1")
    other.expect(b":2\r\n")
    assert waiting.read() == b""
    step(site, b"ABORT", 1)
    for _ in range(3):
        site.tick()
    waiting.expect(b":2\r\n:0\r\n")
    assert site.front.stats.totals[name.lower().encode()].calls == 3


def test_large_replies_wait_for_their_client(site: Site) -> None:
    """The rest of its pipeline is not executed before it reads, and other clients are answered."""
    site.client().ask("SETRANGE", "a", str(MIB - 1), "x")
    greedy, other = send_together(site, ";".join(["MGET a b", "GET c"] * 12), "EXISTS a b")
    other.expect(b":1\r\n")
    assert site.front.memory.buffered_bytes < 6 * MIB
    greedy.expect((array([bulk(b"x".rjust(MIB, b"\0")), NIL]) + NIL) * 12)


@pytest.mark.parametrize(
    ("command", "code"),
    [("XPENDING c g", b"NOGROUP"), ("PFCOUNT {c}1", b"WRONGTYPE"), ("LRANGE c x y", b"ERR")],
)
def test_an_error_concerns_only_its_read(site: Site, command: str, code: bytes) -> None:
    """It fails neither the rest of its transaction nor the other clients of the lookup."""
    site.client().ask("SET", "{c}1", "1")
    failing, other = send_together(site, f"MULTI; GET a; {command}; EXEC", "MGET a c")
    assert other.reply() == array([NIL, NIL])
    assert failing.read().startswith(OK + QUEUED * 2 + b"*2\r\n" + NIL + b"-" + code)


@pytest.fixture
def _small_budget(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Context, "begin", partialmethod(Context.begin, memory_bytes_max=MIB))


@pytest.mark.usefixtures("_small_budget")
def test_a_lookup_beyond_the_budget_fails_no_client(site: Site) -> None:
    """Each tries again with a budget of its own."""
    site.client().ask("SET", "a", "x" * 100_000)
    greedy, other = send_together(site, "MGET b" + " a" * 20, "EXISTS a b")
    assert other.reply() == b":1\r\n"
    assert greedy.reply().startswith(b"*21")


@pytest.mark.usefixtures("_small_budget")
@pytest.mark.parametrize("command", ["GETDEL {a}%d", "SET {a}%d new Get"])
def test_a_pipeline_gets_all_values_that_it_removes(site: Site, command: str) -> None:
    """As one transaction it would lose the replies that exceed the budget."""
    client, value = site.client(), b"x" * 100_000
    for number in range(12):
        client.ask("SET", f"{{a}}{number}", value)
    (client,) = send_together(site, ";".join([command % number for number in range(12)]) + "; DEL b c")
    assert [len(client.reply()) for _ in range(12)] == [len(bulk(value))] * 12
    client.expect(b":0\r\n")


def test_a_pipeline_that_falls_apart_needs_no_time_to_wait() -> None:
    """Each command is executed, however long the earlier ones have taken."""
    with Site(leader_wait_ms=0) as site:
        (client,) = attached(site, 1)
        site.node.held = True
        client.send(request("LPOP", "c") + request("MSET", *"a1b1") + request("MSET", *"a2b2"))
        site.node.clock_ms += 1
        site.node.held = False
        site.node.release()
        client.expect(NIL + OK + OK)
        assert client.ask("GET", "a") == bulk(b"2")
