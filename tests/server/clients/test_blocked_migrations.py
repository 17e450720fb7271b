"""Blocked clients whose slots are frozen or migrate."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from redraft.server.clients.blocked_clients import QUICK_TRIES_MAX, RETRY_MS_MAX
from tests.rules import checks, request_rules
from tests.support.server.harness import Client, request
from tests.support.server.migrating import MigratingSite, slot_of


@pytest.fixture
def migrating() -> Iterator[MigratingSite]:
    """Three groups, all led here, whose slots move."""
    with MigratingSite() as site:
        yield site


def waiting(site: MigratingSite, *words: str) -> Client:
    """A client whose command has found nothing."""
    client = site.client()
    client.send(request(*words))
    assert client.read() == b""
    return client


def taken(key: str, element: str) -> bytes:
    """The reply to BLPOP."""
    return b"*2\r\n$%d\r\n%b\r\n$1\r\n%b\r\n" % (len(key), key.encode(), element.encode())


def test_blocked_client_follows_its_slot(migrating: MigratingSite) -> None:
    """It blocks at one group and is served by another."""
    key = migrating.key(1)
    waits = waiting(migrating, "BLPOP", key, "0")
    migrating.node.migrate([slot_of(key)], 2)
    migrating.client().ask("RPUSH", key, "x")
    waits.expect(taken(key, "x"))


@pytest.mark.slow
@checks(request_rules.WAITERS_FOLLOW_MIGRATION)
@pytest.mark.parametrize("moves", [False, True])
def test_blocked_client_waits_while_its_slot_is_frozen(migrating: MigratingSite, moves: bool) -> None:
    """However long that lasts, with a try a second at most; also when it blocks during the freeze."""
    key, pushes = migrating.key(1), migrating.client()
    pushes.ask("RPUSH", key, "x")
    migrating.node.frozen.add(slot_of(key))
    waits = waiting(migrating, "BLPOP", key, "0")
    for _ in range(2):
        migrating.node.refusals = 0
        for _ in range(100):
            migrating.tick(100)
    assert waits.read() == b""
    assert migrating.node.refusals <= 10
    if moves:
        migrating.node.migrate([slot_of(key)], 3)
    else:
        migrating.node.frozen.clear()
    migrating.tick(20)
    migrating.tick(20)
    waits.expect(taken(key, "x"))


@checks(request_rules.WAITERS_FOLLOW_MIGRATION)
def test_blocked_client_follows_keys_that_migrate_to_several_groups(migrating: MigratingSite) -> None:
    """Two migrations during a refused try: each key wakes the client at its new group only."""
    first, second, third = migrating.key(1), migrating.key(1, 1), migrating.key(2)
    pushes = migrating.client()
    for key in (first, second, third):
        waits = waiting(migrating, "BLPOP", first, second, third, "0")
        migrating.node.frozen.add(slot_of(second))
        pushes.ask("RPUSH", first, "gone")
        if not waits.read():
            assert pushes.ask("LPOP", first) == b"$4\r\ngone\r\n"
        else:
            waits.received = b""
            waits.send(request("BLPOP", first, second, third, "0"))
        migrating.node.migrate([slot_of(third)], 1)
        migrating.node.migrate([slot_of(second)], 3)
        pushes.ask("RPUSH", key, "x")
        waits.expect(taken(key, "x"))
        migrating.node.migrate([slot_of(third)], 2)
        migrating.node.migrate([slot_of(second)], 1)
    assert not len(migrating.node.blocked_keys)


@pytest.mark.parametrize("name", ["BLMOVE", "BRPOPLPUSH"])
def test_client_that_moves_between_groups_is_woken(migrating: MigratingSite, name: str) -> None:
    """The source's group refuses the destination's slot, but that must not keep the client waiting."""
    source, destination = migrating.key(1), migrating.key(2)
    ends = ("LEFT", "RIGHT") if name == "BLMOVE" else ()
    waits = waiting(migrating, name, source, destination, *ends, "0")
    migrating.client().ask("RPUSH", source, "x")
    waits.expect(b"$1\r\nx\r\n")


def test_element_of_one_group_does_not_wait_for_a_try_at_another(migrating: MigratingSite) -> None:
    """A client that is trying another group lets the next one have the element."""
    here, there = migrating.key(1), migrating.key(2)
    both = waiting(migrating, "BLPOP", here, there, "0")
    migrating.tick(10)
    one = waiting(migrating, "BLPOP", here, "0")
    pushes = migrating.client()
    pushes.ask("RPUSH", there, "a")
    migrating.node.held = migrating.node.sent = True
    migrating.node.held = False
    pushes.ask("RPUSH", here, "b")
    one.expect(taken(here, "b"))
    migrating.node.release()
    both.expect(taken(there, "a"))


@checks(request_rules.UNSENT_TRY_WITHDRAWN)
def test_client_that_ends_before_its_try_is_sent_pops_nothing(migrating: MigratingSite) -> None:
    """The group has no leader: the try is withdrawn at the timeout, or when the client disconnects."""
    key, pushes = migrating.key(1), migrating.client()
    late, gone = waiting(migrating, "BLPOP", key, "1"), waiting(migrating, "BLPOP", key, "0")
    migrating.tick(20)  # A probe finds the key empty.
    migrating.node.held = True
    pushes.send(request("RPUSH", key, "x", "y"))
    migrating.node.release()
    migrating.node.held = True
    migrating.reactor.wake()
    migrating.cycle()
    assert len(migrating.node.waiting) == 2
    gone.sock.close()
    assert gone.closed
    migrating.tick(1001)
    late.expect(b"*-1\r\n")
    migrating.node.held = False
    migrating.node.release()
    assert pushes.reply() == pushes.ask("LLEN", key) == b":2\r\n"


def test_key_migrates_between_the_wakeup_and_the_try(migrating: MigratingSite) -> None:
    """The group that has woken the client has none of its keys any more."""
    first, second = migrating.key(1), migrating.key(2)
    migrating.node.frozen.add(slot_of(first))
    waits = waiting(migrating, "BLPOP", first, second, "0")
    for _ in range(QUICK_TRIES_MAX + 1):
        migrating.tick(RETRY_MS_MAX)
    migrating.client().ask("RPUSH", second, "x")
    assert waits.read() == b""
    migrating.node.frozen.clear()
    migrating.node.held = True
    migrating.node.migrate([slot_of(second)], 3)
    migrating.tick(20)
    migrating.node.held = False
    migrating.node.release()
    waits.expect(taken(second, "x"))
