"""In long rounds, the scripts of callers that share a connection start together."""

from __future__ import annotations

import random
import socket

import pytest

from redraft.node.requests.batch_delay import RETURN_MS_MAX
from redraft.server.clients.waiting import BlockedOn
from tests.support.campaign import seeds
from tests.support.server.harness import Site, request

SCRIPT = request("EVAL", "return redis.call('INCR', KEYS[1])", "1", "count")
INCR = request("INCR", "count")


@pytest.fixture
def site():
    with Site() as started:
        started.node.latches.round_ms = 30
        yield started


@pytest.fixture
def waiting(site):
    """A client whose third script waits for a fourth."""
    client = site.client()
    client.send(SCRIPT * 2)
    client.expect(counts(1, 2))
    client.send(SCRIPT)
    assert client.connection.blocked_on is BlockedOn.BURST
    return client


def counts(first, last):
    return b"".join(b":%d\r\n" % each for each in range(first, last + 1))


def end_waits(site):
    site.node.clock_ms += RETURN_MS_MAX
    site.node.timers.run(site.node.now_ms())
    site.cycle()


def finish_round(site):
    site.node.release()
    site.reactor.wake()
    site.cycle()


@pytest.mark.parametrize(("round_ms", "per_round"), [(30, 2), (1, 1)])
def test_two_callers_share_long_rounds(site, round_ms, per_round):
    site.node.latches.round_ms, site.node.held = round_ms, True
    client, sent, answered = site.client(), 0, 0
    while answered < 9:
        for _ in range(answered + 2 - sent):
            client.send(SCRIPT)
            sent += 1
        before = answered
        assert client.connection.blocked_on is not BlockedOn.BURST
        finish_round(site)
        answered = client.read().count(b":")
        assert answered - before in ((0, per_round) if before else (0, 1))


def test_script_starts_alone_when_time_is_up(site, waiting):
    end_waits(site)
    waiting.expect(counts(3, 3))


def test_another_command_ends_the_wait(waiting):
    waiting.send(INCR)
    waiting.expect(counts(3, 4))


def test_client_that_stops_sending_gets_its_reply(site, waiting):
    waiting.sock.shutdown(socket.SHUT_WR)
    site.cycle()
    end_waits(site)
    waiting.expect(counts(3, 3))
    assert waiting.closed


def test_script_of_a_killed_client_never_starts(site, waiting):
    other = site.client()
    assert other.ask("CLIENT", "KILL", "ID", str(waiting.connection.number)) == b":1\r\n"
    end_waits(site)
    assert other.ask("INCR", "count") == counts(3, 3)


@pytest.mark.parametrize(("sizes", "waits_max"), [([1], 0), ([3], 0), ([2, 3, 1], 7)])
def test_client_that_sends_whole_pipelines_rarely_waits(site, sizes, waits_max):
    client, done, waits = site.client(), 0, 0
    for size in sizes * 30:
        client.send(SCRIPT * size)
        waits += client.connection.blocked_on is BlockedOn.BURST
        end_waits(site)
        client.expect(counts(done + 1, done := done + size))
    assert waits <= waits_max


@pytest.mark.parametrize("seed", seeds(5, 200))
def test_commands_run_once_and_in_order_however_they_arrive(site, seed):
    rng, client, expected = random.Random(seed), site.client(), b""
    site.node.held = True
    for number in range(1, 101):
        script = request(
            "EVAL", "return {redis.call('INCR', KEYS[1]), 0 + ARGV[1]}", "1", "count", str(number)
        )
        data = script if rng.random() < 0.9 else INCR
        expected += counts(number, number) if data is INCR else b"*2\r\n" + counts(number, number) * 2
        cut = rng.randrange(len(data)) if rng.random() < 0.1 else 0
        for piece in filter(None, (data[:cut], data[cut:])):
            client.send(piece)
            rng.choices((finish_round, end_waits, Site.cycle), (6, 1, 3))[0](site)
    site.node.held = False
    finish_round(site)
    end_waits(site)
    client.expect(expected)
