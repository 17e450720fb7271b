"""Commands on keys that a transaction over several groups has locked for a moment."""

from __future__ import annotations

import pytest

from redraft.commands.reply import REFUSED
from redraft.replica.state.group_transactions import YES
from redraft.server.clients.blocked_clients import RETRY_MS_MAX
from redraft.server.execution.redirects import LOCKS_MS_MAX
from tests.rules import checks, request_rules, transaction_rules
from tests.support.server.harness import Site, request
from tests.support.server.locks import lock, step


def test_commands_go_on_as_soon_as_their_key_is_unlocked(site: Site) -> None:
    """No time has to pass, as the node sees the end of the transaction."""
    client = site.client()
    assert lock(site, 1) == YES
    client.send(request("SET", "a", "1") + request("GET", "a") + request("PING"))
    assert client.read() == b""
    step(site, b"ABORT", 1)
    site.reactor.wake()
    client.expect(b"+OK\r\n$1\r\n1\r\n+PONG\r\n")


def test_transactions_let_others_go_first_now_and_then(site: Site) -> None:
    """Otherwise one after the other could lock the key, and a command would wait for ever."""
    client = site.client()
    assert lock(site, 1) == YES
    client.send(request("GET", "a"))
    site.node.submitted = []
    for number in range(2, 20):
        site.tick(LOCKS_MS_MAX / 5)
        if any(b"KEEPFREE" in data for _, data, _, _ in site.node.submitted):
            break
        step(site, b"ABORT", number - 1)
        assert lock(site, number) == YES
    else:
        raise AssertionError("the group was not asked to keep the slot free")
    assert client.read() == b""
    step(site, b"ABORT", number - 1)
    assert lock(site, 99) == REFUSED
    site.reactor.wake()
    client.expect(b"$-1\r\n")


def test_many_waiting_commands_leave_room_for_other_clients() -> None:
    """Beyond `maxmemory_clients` no read is forwarded, so they could wait for their own memory."""
    with Site(maxmemory_clients=100_000) as site:
        assert lock(site, 1) == YES
        for _ in range(20):
            site.client().send(request("GET", "a"))
        assert not site.front.over_memory
        assert len(site.node.scheduler.tasks) < 20
        assert site.client().ask("PING") == b"+PONG\r\n"


def test_waiting_commands_share_one_request_to_keep_their_slots_free(site: Site) -> None:
    """Each such request is a write to the group's log."""
    assert lock(site, 1) == YES
    for _ in range(20):
        site.client().send(request("GET", "a"))
    site.node.submitted = []
    site.tick(LOCKS_MS_MAX + 1)
    site.tick(1)
    assert sum(data.count(b"KEEPFREE") for _, data, _, _ in site.node.submitted) == 1


@checks(transaction_rules.KEYSPACE_READS_WAIT_FOR_LOCKS)
@pytest.mark.parametrize(
    ("command", "reply"),
    [
        ("DBSIZE", b":2\r\n"),
        ("KEYS a", b"*1\r\n$1\r\na\r\n"),
        ("MGET b a", b"*2\r\n$-1\r\n$1\r\n1\r\n"),
        ("EXISTS b a", b":1\r\n"),
        ("SORT {a}list GET {a}*", b"*1\r\n$-1\r\n"),
    ],
)
def test_every_read_waits_for_a_prepared_transaction(site: Site, command: str, reply: bytes) -> None:
    """Its client may have the answer already."""
    client = site.client()
    client.ask("RPUSH", "{a}list", "1")
    assert lock(site, 1, "SET a 1") == YES
    client.send(request(*command.split()))
    assert client.read() == b""
    step(site, b"COMMIT", 1)
    site.reactor.wake()
    client.expect(reply)


def test_scan_waits_at_a_locked_slot(site: Site) -> None:
    """Unless the slots before that one have enough keys."""
    client = site.client()
    client.ask("SET", "b", "1")
    assert lock(site, 1, "SET a 1") == YES
    cursor = client.ask("SCAN", "0", "COUNT", "1").split()[2]
    client.send(request("SCAN", cursor))
    assert client.read() == b""
    step(site, b"COMMIT", 1)
    site.reactor.wake()
    client.expect(b"*2\r\n$1\r\n0\r\n*1\r\n$1\r\na\r\n")


@checks(transaction_rules.POP_WAITS_FOR_LOCK)
def test_pop_does_not_pass_over_a_locked_key(site: Site) -> None:
    """The first key that has elements counts."""
    client = site.client()
    client.ask("RPUSH", "b", "2")
    assert lock(site, 1, "RPUSH a 1") == YES
    client.send(request("BLPOP", "a", "b", "0"))
    step(site, b"COMMIT", 1)
    site.tick()
    client.expect(b"*2\r\n$1\r\na\r\n$1\r\n1\r\n")


@checks(transaction_rules.POP_WAITS_FOR_LOCK)
def test_abort_wakes_a_blocked_client(site: Site) -> None:
    """Although it changes no key."""
    client = site.client()
    client.ask("RPUSH", "a", "1")
    assert lock(site, 1, "LPOP a") == YES
    client.send(request("BLPOP", "a", "0"))
    assert client.read() == b""
    step(site, b"ABORT", 1)
    site.reactor.wake()
    client.expect(b"*2\r\n$1\r\na\r\n$1\r\n1\r\n")


@pytest.mark.parametrize("command", ["BLPOP b a 0", "BRPOPLPUSH a b 0"])
def test_blocked_client_outwaits_a_long_lock(site: Site, command: str) -> None:
    """Its own timeout counts, not `leader_wait_ms`."""
    client = site.client()
    assert lock(site, 1, "RPUSH a 1") == YES
    client.send(request(*command.split()))
    site.tick(RETRY_MS_MAX)  # a pop has begun to wait for all its keys
    site.tick(2 * site.node.config.leader_wait_ms)
    site.node.unix_ms += 1000  # the slot is no longer kept free for the client's read
    assert client.read() == b""
    step(site, b"COMMIT", 1)
    site.reactor.wake()
    assert client.reply().endswith(b"$1\r\n1\r\n")


NOT_EMPTY = [
    ("RPUSH a job", "BLPOP a 0.1"),
    ("RPUSH a job", "BLPOP b a 0.1"),
    ("RPUSH a job", "BLMPOP 0.1 2 {a}2 a LEFT"),
    ("RPUSH a job", "BLMOVE a {a}2 LEFT LEFT 0.1"),
    ("RPUSH a job", "BRPOPLPUSH a b 0.1"),
    ("ZADD a 1 job", "BZPOPMIN a 0.1"),
    ("XADD a 1 job 1", "XREAD BLOCK 100 STREAMS a 0"),
    ("XADD a 1 job 1", "XREAD BLOCK 100 STREAMS b a 0 0"),
    ("XADD a 1 job 1|XGROUP CREATE a g 0", "XREADGROUP GROUP g c BLOCK 100 STREAMS a >"),
    *(
        (
            "XADD a 1 job 1|XGROUP CREATE a g 0|XREADGROUP GROUP g c STREAMS a >",
            f"XREADGROUP GROUP g c BLOCK {timeout} STREAMS a 0",
        )
        for timeout in (0, 100)
    ),
]


@checks(request_rules.NULL_ONLY_AFTER_FULL_TRY)
@pytest.mark.parametrize("outlasts", [False, True], ids=["short lock", "long lock"])
@pytest.mark.parametrize(("fill", "command"), NOT_EMPTY)
def test_locked_is_not_taken_for_empty(site: Site, fill: str, command: str, outlasts: bool) -> None:
    """A client that times out meanwhile gets the element, or is told that nothing was executed."""
    client = site.client()
    for line in fill.split("|"):
        client.ask(*line.split())
    assert lock(site, 1, "EXISTS a") == YES
    client.send(request(*command.split()))
    for _ in range(5):
        site.tick(site.node.config.leader_wait_ms if outlasts else 100)
    if outlasts:
        assert client.reply().startswith(b"-TRYAGAIN")
        return
    assert client.read() == b""
    step(site, b"ABORT", 1)
    for _ in range(10):
        site.node.unix_ms += 100  # the slot is no longer kept free
        site.tick(100)
    assert b"job" in client.reply()


def test_invalid_stream_id_is_an_error_although_the_key_is_locked(site: Site) -> None:
    client = site.client()
    assert lock(site, 1, "EXISTS a") == YES
    client.send(request("XREAD", "BLOCK", "0", "STREAMS", "a", "x"))
    step(site, b"ABORT", 1)
    site.tick(20)
    assert client.reply().startswith(b"-ERR Invalid stream ID")


@checks(request_rules.LOCKS_STARVE_NO_WAITER)
def test_lock_on_another_key_of_the_slot_delays_no_wake_up(site: Site) -> None:
    """Neither for this client, nor for one behind a client that needs the locked key."""
    first, second = site.client(), site.client()
    first.send(request("BLPOP", "{a}locked", "{a}jobs", "0"))
    site.tick(1)
    second.send(request("BLPOP", "{a}jobs", "0"))
    assert lock(site, 1, "SET {a}locked 1") == YES
    site.client().ask("RPUSH", "{a}jobs", "job")
    assert b"job\r" in second.reply()


def test_no_step_is_sent_to_keep_no_slots_free(site: Site) -> None:
    """Without a replica every refused command counts as locked, also one without keys."""
    site.node.submitted = []
    site.front.coordinator.lock_waits.keep_free(1, ())
    assert not site.node.submitted
