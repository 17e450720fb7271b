"""Commands that groups refuse as their slots migrate: executed once, in order, where the slots are."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator
from itertools import cycle

import pytest

from redraft.base.limits import MIB, REDIRECT_RETRY_MS
from redraft.base.resp import error
from redraft.commands.errors import CROSSSLOT
from redraft.replica.request import TRYAGAIN
from tests.rules import checks, cluster_rules
from tests.support.server.harness import Client, request
from tests.support.server.migrating import MigratingSite, slot_of

GONE = b"*-1\r\n"


@pytest.fixture
def migrating() -> Iterator[MigratingSite]:
    """Three groups, all led here, whose slots move."""
    with MigratingSite() as site:
        yield site


def executed(site: MigratingSite, name: str) -> list[tuple[int, list[bytes]]]:
    """Which commands of that name groups have carried out."""
    return [(group, args) for group, args in site.node.executed if args[0] == name.encode()]


def start_transaction(client: Client, *commands: tuple[str, ...]) -> None:
    """MULTI and what is queued."""
    assert client.ask("MULTI") == b"+OK\r\n"
    for command in commands:
        assert client.ask(*command) == b"+QUEUED\r\n"


# ---- where refused commands go ----


@checks(cluster_rules.REDIRECT_ONLY_AFTER_REJECTION)
def test_refused_command_goes_to_the_new_owner_once_the_map_shows_it(migrating: MigratingSite) -> None:
    """The old owner has not executed it; the client sees latency only."""
    client, key = migrating.client(), migrating.key(1)
    migrating.node.hand_over([slot_of(key)], 2)
    client.send(request("SET", key, "x"))
    assert client.read() == b""
    assert not executed(migrating, "SET")
    migrating.node.show()
    client.expect(b"+OK\r\n")
    assert [group for group, _ in executed(migrating, "SET")] == [2]


def test_refused_command_goes_at_once_where_the_map_says_already(migrating: MigratingSite) -> None:
    """The map has changed while the request was in flight, so there is no wait."""
    client, key = migrating.client(), migrating.key(1)
    migrating.node.held = True
    client.send(request("SET", key, "x"))
    migrating.node.migrate([slot_of(key)], 3)
    migrating.node.release(1)
    assert [each.group for each in migrating.node.waiting] == [3]
    migrating.node.release()
    client.expect(b"+OK\r\n")


def test_node_waits_for_a_refused_write_that_follows_a_read(migrating: MigratingSite) -> None:
    """A change of the cluster's role must not overtake the write, although no write is in flight."""
    client, key, node = migrating.client(), migrating.key(1), migrating.node
    moved = next(name for name in map(str, range(99)) if node.owners[slot_of(name)] == 1)
    node.held = True
    client.send(request("MGET", key, moved) + request("SET", key, "x"))
    node.migrate([slot_of(moved)], 2)
    node.release(1)
    migrating.tick(1)
    assert not any(each.write for each in node.waiting)
    assert migrating.front.waiting


def test_command_on_a_frozen_slot_is_retried_until_it_is_served(migrating: MigratingSite) -> None:
    """A cancelled migration changes no map, so the group is asked again after some milliseconds."""
    client, key = migrating.client(), migrating.key(1)
    migrating.node.frozen.add(slot_of(key))
    client.send(request("INCR", key))
    migrating.tick(REDIRECT_RETRY_MS)
    assert migrating.node.refusals == 2
    migrating.node.frozen.clear()
    migrating.tick(REDIRECT_RETRY_MS)
    client.expect(b":1\r\n")


def test_waiting_command_is_not_retried_when_another_slot_migrates(migrating: MigratingSite) -> None:
    """A new map that still names the group that has refused is no reason to ask it again."""
    client, key = migrating.client(), migrating.key(1)
    migrating.node.frozen.add(slot_of(key))
    client.send(request("INCR", key))
    migrating.node.migrate([slot_of(migrating.key(2))], 3)
    assert migrating.node.refusals == 1


@checks(cluster_rules.SLOT_COMMANDS_AT_ONE_GROUP)
def test_commands_after_a_refused_one_wait(migrating: MigratingSite) -> None:
    """Without ordered pipelines, order holds for the commands of one group; other groups' are not delayed."""
    migrating.front.orders_pipelines = False
    client = migrating.client()
    first, second, other = migrating.key(1), migrating.key(1, 1), migrating.key(2)
    migrating.node.frozen.add(slot_of(second))
    sent = [("RPUSH", first, "1"), ("RPUSH", second, "2"), ("RPUSH", first, "3"), ("RPUSH", other, "4")]
    client.send(b"".join(request(*command) for command in sent))
    assert [args[2] for _, args in executed(migrating, "RPUSH")] == [b"1", b"4"]
    migrating.node.frozen.clear()
    migrating.tick(REDIRECT_RETRY_MS)
    client.expect(b":1\r\n:1\r\n:2\r\n:1\r\n")
    assert [args[2] for _, args in executed(migrating, "RPUSH")] == [b"1", b"4", b"2", b"3"]


@checks(cluster_rules.SLOT_COMMANDS_AT_ONE_GROUP)
def test_pipeline_waits_for_its_refused_commands(migrating: MigratingSite) -> None:
    """What the client sends meanwhile is not even read."""
    client, key = migrating.client(), migrating.key(1)
    migrating.node.frozen.add(slot_of(key))
    client.send(request("APPEND", key, "1"))
    client.send(request("APPEND", key, "2"))
    migrating.node.migrate([slot_of(key)], 2)
    client.expect(b":1\r\n:2\r\n")
    assert migrating.client().ask("GET", key) == b"$2\r\n12\r\n"


@checks(cluster_rules.REDIRECT_OR_TRYAGAIN)
def test_refused_command_is_not_executed_after_a_while(migrating: MigratingSite) -> None:
    """-TRYAGAIN is true: none of the refused commands was executed, or will be."""
    client = migrating.client()
    key, other = migrating.key(1), migrating.key(1, 1)
    migrating.node.frozen.add(slot_of(key))
    client.send(request("SET", other, "x") + request("SET", key, "x") + request("GET", other))
    waited = 0
    while waited <= migrating.node.config.leader_wait_ms + 200:
        migrating.tick(50)
        waited += 50
    client.expect(b"+OK\r\n" + TRYAGAIN * 2)
    migrating.node.frozen.clear()
    migrating.tick(1000)
    assert len(executed(migrating, "SET")) == 1


def test_refused_requests_are_counted_until_they_are_answered(migrating: MigratingSite) -> None:
    """They count as client memory, and beyond the limit and its reserve no client is read."""
    migrating.node.set_config(maxmemory_clients=1000)
    migrating.front.reconfigure(migrating.node.config)
    client, key = migrating.client(), migrating.key(1)
    migrating.node.frozen.add(slot_of(key))
    client.send(request("SET", key, "x" * 2000))
    assert migrating.front.redirects.buffered_bytes > 2000
    migrating.tick(REDIRECT_RETRY_MS)
    assert migrating.front.over_memory
    other = migrating.client()
    other.send(request("SET", key, "x" * 200))
    migrating.tick(REDIRECT_RETRY_MS)
    assert migrating.front.clients.paused
    migrating.node.migrate([slot_of(key)], 2)
    client.expect(b"+OK\r\n")
    other.expect(b"+OK\r\n")
    assert migrating.front.redirects.buffered_bytes == 0
    assert client.ask("PING") == b"+PONG\r\n"
    assert not migrating.front.clients.paused


def test_refused_commands_of_a_closed_connection_are_executed(migrating: MigratingSite) -> None:
    """They were accepted, and closing the connection does not undo that."""
    client, key = migrating.client(), migrating.key(1)
    migrating.node.frozen.add(slot_of(key))
    client.send(request("SET", key, "x"))
    client.connection.close()
    migrating.node.migrate([slot_of(key)], 2)
    assert migrating.client().ask("GET", key) == b"$1\r\nx\r\n"
    assert migrating.front.redirects.buffered_bytes == 0
    assert not migrating.front.redirects.waiting


@pytest.mark.parametrize("port", ["primary_port", "replica_port"])
def test_cluster_ports_redirect_refused_commands(migrating: MigratingSite, port: str) -> None:
    """An accepted request is executed; the next one gets MOVED."""
    key = migrating.key(1)
    migrating.node.led_by = dict.fromkeys((1, 2, 3), 1 if port == "primary_port" else 2)
    migrating.tick()
    client = migrating.client(getattr(migrating.front, port))
    if port == "replica_port":
        assert client.ask("READONLY") == b"+OK\r\n"
    migrating.node.hand_over([slot_of(key)], 2)
    client.send(request("GET", key))
    migrating.node.led_by[2] = 3
    migrating.node.show()
    client.expect(b"$-1\r\n")
    if port == "primary_port":
        migrating.tick()
        assert client.ask("GET", key) == b"-MOVED %d 127.0.0.1:7381\r\n" % slot_of(key)


# ---- commands with several keys ----


def test_split_command_is_split_again(migrating: MigratingSite) -> None:
    """Some keys of a group's part have migrated; the sum is the same."""
    client = migrating.client()
    keys = [migrating.key(group, nth) for group in (1, 2, 3) for nth in (0, 1, 2)]
    client.send(b"".join(request("SET", key, "v") for key in keys))
    client.expect(b"+OK\r\n" * 9)
    migrating.node.held = True
    client.send(request("EXISTS", *keys) + request("DEL", *keys, "none") + request("EXISTS", *keys))
    migrating.node.hand_over([slot_of(keys[0]), slot_of(keys[4])], 3)
    migrating.node.hand_over([slot_of(keys[8])], 1)
    migrating.node.held = False
    migrating.node.release()
    migrating.node.show()
    client.expect(b":9\r\n:9\r\n:0\r\n")


def test_command_is_split_when_its_keys_migrate_to_several_groups(migrating: MigratingSite) -> None:
    """DEL of two slots went to one group as part of a plain buffer; the order of the commands holds."""
    client = migrating.client()
    one, two = migrating.key(1), migrating.key(1, 1)
    client.send(request("MSET", one, "1", two, "2"))
    client.expect(b"+OK\r\n")
    migrating.node.hand_over([slot_of(two)], 2)
    client.send(request("DEL", one, two) + request("MSET", one, "1", two, "2") + request("GET", one))
    migrating.node.show()
    # The fake node latches no reads, so GET meets the lock of the answered MSET and is sent again.
    assert client.read() == b""
    migrating.tick(REDIRECT_RETRY_MS)
    client.expect(b":2\r\n+OK\r\n$1\r\n1\r\n")


def test_commands_with_movable_keys_are_redirected(migrating: MigratingSite) -> None:
    """LMPOP follows its keys to another group, and when they migrate apart."""
    client = migrating.client()
    one, two = migrating.key(1), migrating.key(1, 1)
    assert client.ask("RPUSH", two, "1", "2") == b":2\r\n"
    migrating.node.hand_over([slot_of(one), slot_of(two)], 3)
    client.send(request("LMPOP", "2", one, two, "LEFT"))
    migrating.node.show()
    for _ in range(2):
        migrating.tick()
    client.expect(b"*2\r\n$%d\r\n%b\r\n*1\r\n$1\r\n1\r\n" % (len(two), two.encode()))
    migrating.node.hand_over([slot_of(one)], 1)
    client.send(request("LMPOP", "2", one, two, "LEFT"))
    migrating.node.show()
    client.expect(b"*2\r\n$%d\r\n%b\r\n*1\r\n$1\r\n2\r\n" % (len(two), two.encode()))


@pytest.mark.parametrize("name", ["MSET", "DEL", "RENAME"])
def test_write_whose_keys_migrate_to_several_groups_is_executed(migrating: MigratingSite, name: str) -> None:
    """As one transaction, like one that is sent afterwards."""
    client, one, two = migrating.client(), migrating.key(1), migrating.key(1, 1)
    client.ask("SET", one, "1")
    migrating.node.hand_over([slot_of(two)], 2)
    client.send(request(name, one, "2", two, "2") if name == "MSET" else request(name, one, two))
    assert client.read() == b""
    migrating.node.show()
    client.expect(b":1\r\n" if name == "DEL" else b"+OK\r\n")
    assert client.ask("EXISTS", one, two) == {"MSET": b":2\r\n", "DEL": b":0\r\n", "RENAME": b":1\r\n"}[name]


def test_transaction_whose_keys_migrate_between_two_tries(migrating: MigratingSite) -> None:
    """RENAME was executed by one group; now its keys are in two."""
    client, one, two, other = migrating.client(), *(migrating.key(*at) for at in ((1,), (1, 1), (2,)))
    client.ask("SET", one, "1")
    migrating.node.hand_over([slot_of(two)], 2)
    client.send(request("MULTI") + request("RENAME", one, two) + request("SET", other, "2"))
    client.expect(b"+OK\r\n" + b"+QUEUED\r\n" * 2)
    client.send(request("EXEC"))
    migrating.node.show()
    for _ in range(2):
        migrating.tick()
    client.expect(b"*2\r\n+OK\r\n+OK\r\n")
    assert client.ask("MGET", one, two, other) == b"*3\r\n$-1\r\n$1\r\n1\r\n$1\r\n2\r\n"


@checks(cluster_rules.SLOT_COMMANDS_AT_ONE_GROUP)
def test_commands_of_one_slot_go_to_one_group_in_a_pipeline(migrating: MigratingSite) -> None:
    """The map changes between two pipelines of one scan, so the rest is scanned again."""
    client, key = migrating.client(), migrating.key(1)
    migrating.node.held = True
    client.send(
        request("SET", migrating.key(2), "x")
        + request("CLIENT", "SETNAME", "me")
        + request("SET", key, "x")
        + request("DEL", key, migrating.key(2), migrating.key(3))
        + request("EXISTS", key)
    )
    migrating.node.migrate([slot_of(key)], 3)
    migrating.node.release()
    migrating.cycle()
    assert {each.group for each in migrating.node.waiting} == {2, 3}, "nothing goes to the old owner"
    migrating.node.held = False
    migrating.node.release(last_first=True)
    client.expect(b"+OK\r\n+OK\r\n+OK\r\n:2\r\n:0\r\n")


def test_scanners_follow_the_map_at_once(migrating: MigratingSite) -> None:
    """The first request after the change goes to the new owner."""
    client, key = migrating.client(), migrating.key(1)
    migrating.node.migrate([slot_of(key)], 3)
    assert client.ask("SET", key, "x") == b"+OK\r\n"
    assert migrating.node.refusals == 0


def test_read_whose_keys_migrate_to_several_groups_is_answered(migrating: MigratingSite) -> None:
    """Like one that is sent afterwards; also behind a write of its pipeline."""
    client, one, two = migrating.client(), migrating.key(1), migrating.key(1, 1)
    for key in (one, two):
        assert client.ask("SET", key, key) == b"+OK\r\n"
    both = b"*2\r\n" + b"".join(b"$%d\r\n%b\r\n" % (len(key), key.encode()) for key in (one, two))
    migrating.node.hand_over([slot_of(one)], 2)
    client.send(request("MGET", one, two) + request("GET", two))
    migrating.node.show()
    client.expect(both + b"$%d\r\n%b\r\n" % (len(two), two.encode()))
    migrating.node.migrate([slot_of(one)], 1)
    migrating.node.hand_over([slot_of(one)], 2)
    client.send(request("SET", one, one) + request("MGET", one, two))
    migrating.node.show()
    client.expect(b"+OK\r\n" + both)


@checks(cluster_rules.REDIRECTED_WRITES_NOT_REPEATED)
def test_writes_are_executed_once_when_large_replies_postpone_reads_before_them(
    migrating: MigratingSite,
) -> None:
    """One new owner has executed its write before the other one has replied to all reads."""
    client, one, two = migrating.client(), migrating.key(1), migrating.key(1, 1)
    migrating.node.postpones = lambda: True
    migrating.node.hand_over([slot_of(one)], 2)
    migrating.node.hand_over([slot_of(two)], 3)
    client.send(request("INCR", one) + request("GET", one) * 4 + request("INCR", two))
    migrating.node.show()
    client.expect(b":1\r\n" + b"$1\r\n1\r\n" * 4 + b":1\r\n")
    assert len(executed(migrating, "INCR")) == 2


# ---- transactions ----


def test_transaction_follows_its_keys(migrating: MigratingSite) -> None:
    """Whether slots migrate before EXEC or while it is in flight, it is executed once, where they are."""
    client, key = migrating.client(), migrating.key(1)
    start_transaction(client, ("INCR", key))
    migrating.node.migrate([slot_of(key)], 2)
    assert client.ask("INCR", key) == b"+QUEUED\r\n"
    assert client.ask("EXEC") == b"*2\r\n:1\r\n:2\r\n"
    start_transaction(client, ("INCR", key), ("PING",))
    migrating.node.hand_over([slot_of(key)], 3)
    client.send(request("EXEC"))
    migrating.node.show()
    for _ in range(2):
        migrating.tick()
    client.expect(b"*2\r\n:3\r\n+PONG\r\n")


@checks(cluster_rules.MIGRATED_TRANSACTION_REJECTED_WHOLE)
def test_transaction_whose_keys_migrate_to_several_groups(migrating: MigratingSite) -> None:
    """It is executed, whether the node knew or not."""
    client = migrating.client()
    one, two, three = migrating.key(1), migrating.key(1, 1), migrating.key(1, 2)
    start_transaction(client, ("INCR", one), ("INCR", two))
    migrating.node.hand_over([slot_of(two)], 2)
    client.send(request("EXEC"))
    migrating.node.show()
    client.expect(b"*2\r\n:1\r\n:1\r\n")
    start_transaction(client, ("INCR", one), ("INCR", three))
    migrating.node.migrate([slot_of(three)], 2)
    assert client.ask("EXEC") == b"*2\r\n:2\r\n:1\r\n"
    assert client.ask("EXISTS", one, two, three) == b":3\r\n"


@pytest.mark.parametrize("changes", [False, True])
def test_such_a_transaction_keeps_its_watch_and_local_commands(migrating: MigratingSite, changes) -> None:
    client = migrating.client()
    one, two = migrating.key(1), migrating.key(1, 1)
    client.ask("WATCH", one)
    start_transaction(client, ("PING",), ("INCR", one), ("PING",), ("INCRBY", two, "5"))
    if changes:
        migrating.client().ask("SET", one, "7")
    migrating.node.hand_over([slot_of(two)], 2)
    client.send(request("EXEC"))
    migrating.node.show()
    client.expect(b"*-1\r\n" if changes else b"*4\r\n+PONG\r\n:1\r\n+PONG\r\n:5\r\n")


@checks(cluster_rules.MIGRATION_TRIGGERS_WATCH)
def test_transaction_fails_when_a_watched_slot_has_migrated(migrating: MigratingSite) -> None:
    """The watch refers to the log of the old group, so the migration counts as a change."""
    client, key = migrating.client(), migrating.key(1)
    for shown_before in (True, False):
        assert client.ask("WATCH", key) == b"+OK\r\n"
        start_transaction(client, ("INCR", key))
        migrating.node.hand_over([slot_of(key)], 2 if shown_before else 3)
        if shown_before:
            migrating.node.show()
        client.send(request("EXEC"))
        migrating.node.show()
        client.expect(GONE)
    assert client.ask("WATCH", key) == b"+OK\r\n"
    start_transaction(client, ("INCR", key))
    assert client.ask("EXEC") == b"*1\r\n:1\r\n"


@checks(cluster_rules.MIGRATION_TRIGGERS_WATCH)
def test_transaction_fails_when_a_watched_slot_has_migrated_and_returned(migrating: MigratingSite) -> None:
    """Its group is the same again, but has not seen the changes made elsewhere."""
    client, key = migrating.client(), migrating.key(1)
    assert client.ask("WATCH", key) == b"+OK\r\n"
    migrating.node.migrate([slot_of(key)], 2)
    migrating.node.migrate([slot_of(key)], 1)
    start_transaction(client, ("INCR", key))
    assert client.ask("EXEC") == GONE


def test_transaction_succeeds_when_a_watched_slot_was_only_frozen(migrating: MigratingSite) -> None:
    """A cancelled migration has changed nothing."""
    client, key = migrating.client(), migrating.key(1)
    assert client.ask("WATCH", key) == b"+OK\r\n"
    start_transaction(client, ("INCR", key))
    migrating.node.frozen.add(slot_of(key))
    client.send(request("EXEC"))
    assert client.read() == b""
    migrating.node.frozen.clear()
    migrating.tick(REDIRECT_RETRY_MS)
    client.expect(b"*1\r\n:1\r\n")


@checks(cluster_rules.MIGRATION_TRIGGERS_WATCH)
def test_watch_uses_the_index_of_the_group_that_replied(migrating: MigratingSite) -> None:
    """One group refused the WATCH, another one has answered it."""
    client, other, key = migrating.client(), migrating.client(), migrating.key(1)
    for number in range(20):
        assert other.ask("SET", migrating.key(2), str(number)) == b"+OK\r\n"
    migrating.node.hand_over([slot_of(key)], 2)
    client.send(request("WATCH", key))
    migrating.node.show()
    client.expect(b"+OK\r\n")
    start_transaction(client, ("INCR", key))
    assert client.ask("EXEC") == b"*1\r\n:1\r\n"
    assert client.ask("WATCH", key) == b"+OK\r\n"
    assert other.ask("SET", key, "7") == b"+OK\r\n"
    start_transaction(client, ("INCR", key))
    assert client.ask("EXEC") == GONE


def test_watched_keys_that_migrate_to_several_groups_fail_the_transaction(migrating: MigratingSite) -> None:
    """A second WATCH finds its keys in another group than the first."""
    client, tag = migrating.client(), migrating.key(1)
    for shown_before in (True, False):
        assert client.ask("WATCH", f"{{{tag}}}a") == b"+OK\r\n"
        migrating.node.hand_over([slot_of(tag)], 2 if shown_before else 3)
        if shown_before:
            migrating.node.show()
        client.send(request("WATCH", f"{{{tag}}}b"))
        migrating.node.show()
        client.expect(b"+OK\r\n")
        start_transaction(client, ("INCR", f"{{{tag}}}a"))
        assert client.ask("EXEC") == GONE


def test_watch_whose_keys_migrate_apart_on_its_way_fails_the_transaction(migrating: MigratingSite) -> None:
    """No single log index fits both keys, even after they are together again."""
    client, one, two = migrating.client(), migrating.key(1), migrating.key(1, 1)
    migrating.node.hand_over([slot_of(two)], 2)
    client.send(request("WATCH", one, two))
    migrating.node.show()
    client.expect(b"+OK\r\n")
    migrating.node.migrate([slot_of(two)], 1)
    start_transaction(client, ("INCR", one))
    assert client.ask("EXEC") == GONE


def test_waiting_command_is_not_dropped_after_its_limit_is_lowered(migrating: MigratingSite) -> None:
    """A new slot map has it scanned again.  Without an error, the next reply would pass for its own."""
    client, operator = migrating.client(), migrating.client()
    operator.ask("CLIENT", "PAUSE", "100", "WRITE")
    client.send(request("SET", migrating.key(1), "x" * (MIB + 1)))
    migrating.front.client_port.limit_bulk(MIB)
    migrating.node.migrate([slot_of(migrating.key(1))], 2)
    migrating.tick(200)
    assert client.read().startswith(b"-ERR Protocol error")
    assert client.closed


# ---- the whole keyspace ----


@pytest.mark.slow
@checks(cluster_rules.EACH_SLOT_COUNTED_ONCE)
@pytest.mark.parametrize("shown_before", [True, False])
def test_whole_keyspace_command_counts_each_slot_once(migrating: MigratingSite, shown_before: bool) -> None:
    """Slots that migrate meanwhile are requested from their new owner."""
    client = migrating.client()
    keys = [f"k{number}" for number in range(60)]
    client.send(b"".join(request("SET", key, "v") for key in keys))
    client.expect(b"+OK\r\n" * 60)
    target = cycle((2, 3, 1))

    def ask(*command: str) -> bytes:
        migrating.node.held = True
        client.send(request(*command))
        for group in (1, 2, 3):
            migrating.node.hand_over([slot_of(migrating.key(group, nth)) for nth in range(5)], next(target))
        if shown_before:
            migrating.node.show()
        migrating.node.held = False
        migrating.node.release()
        migrating.node.show()
        return client.reply()

    for _ in range(3):
        assert ask("DBSIZE") == b":60\r\n"
        listed = ask("KEYS", "*")
        assert sorted(listed.split(b"\r\n")[2::2]) == sorted(key.encode() for key in keys)
        assert ask("RANDOMKEY")[:1] == b"$"
    assert ask("FLUSHALL") == b"+OK\r\n"
    assert client.ask("DBSIZE") == b":0\r\n"
    assert ask("RANDOMKEY") == b"$-1\r\n"


@checks(cluster_rules.EACH_SLOT_COUNTED_ONCE)
def test_flush_that_misses_a_slot(migrating: MigratingSite) -> None:
    """A slot stays frozen, so no group deletes anything."""
    client, key = migrating.client(), migrating.key(1)
    client.ask("SET", key, "v")
    migrating.node.frozen.add(slot_of(migrating.key(2)))
    client.send(request("FLUSHALL"))
    for _ in range(100):
        migrating.tick(100)
    client.expect(TRYAGAIN)
    assert client.ask("EXISTS", key) == b":1\r\n"


def test_group_without_slots_is_not_asked(migrating: MigratingSite) -> None:
    """All its slots have migrated away."""
    migrating.node.migrate([slot for slot, owner in enumerate(migrating.node.owners) if owner == 2], 1)
    client = migrating.client()
    migrating.node.submitted = []
    assert client.ask("DBSIZE") == b":0\r\n"
    assert {group for group, *_ in migrating.node.submitted} == {1, 3}


@checks(cluster_rules.EACH_SLOT_COUNTED_ONCE)
def test_scan_finds_keys_of_migrating_slots(migrating: MigratingSite) -> None:
    """Every key that exists throughout is found once, wherever its slot is at that time."""
    client = migrating.client()
    keys = [b"k%d" % number for number in range(60)]
    client.send(b"".join(request("SET", key, "v") for key in keys))
    client.expect(b"+OK\r\n" * 60)
    found: list[bytes] = []
    cursor, group = b"0", 0
    while True:
        group = group % 3 + 1
        upcoming = [slot_of(migrating.key(1 + (group + 1) % 3, nth)) for nth in range(6)]
        migrating.node.hand_over(upcoming, group)
        client.send(request("SCAN", cursor, "COUNT", "7"))
        migrating.node.show()
        parts = client.reply().split(b"\r\n")
        cursor = parts[2]
        found += parts[5::2]
        if cursor == b"0":
            break
    assert sorted(found) == sorted(keys)


def test_countkeysinslot_follows_its_slot(migrating: MigratingSite) -> None:
    """CLUSTER COUNTKEYSINSLOT is redirected like a command with keys."""
    client, key = migrating.client(), migrating.key(1)
    assert client.ask("SET", key, "v") == b"+OK\r\n"
    migrating.node.hand_over([slot_of(key)], 2)
    client.send(request("CLUSTER", "COUNTKEYSINSLOT", str(slot_of(key))))
    migrating.node.show()
    client.expect(b":1\r\n")


@checks(cluster_rules.MIGRATED_TRANSACTION_REJECTED_WHOLE)
@pytest.mark.parametrize("known", [True, False], ids=["map", "group"])
@pytest.mark.parametrize("name", ["FLUSHALL", "DBSIZE"])
def test_whole_keyspace_in_a_transaction_never_means_a_part(
    migrating: MigratingSite, name: str, known: bool
) -> None:
    """It was queued when there was one group.  EXEC is for all, or refused if only a group notices."""
    node = migrating.node
    all_groups = node.map.groups
    node.hand_over([slot for slot, owner in enumerate(node.owners) if owner != 1], 1)
    node.map = dataclasses.replace(node.map, groups=all_groups[:1])
    node.show()
    client, other = migrating.client(), migrating.client()
    key = migrating.key(1)
    assert other.ask("SET", key, "v") == b"+OK\r\n"
    start_transaction(client, ("SET", key, "w"), (name,))
    node.hand_over([slot_of(key) ^ 1], 2)
    if known:
        node.map = dataclasses.replace(node.map, groups=all_groups)
        node.show()
    client.send(request("EXEC"))
    if not known:
        migrating.tick(2 * REDIRECT_RETRY_MS)
        node.map = dataclasses.replace(node.map, groups=all_groups)
        node.show()
    if known:
        client.expect(b"*2\r\n+OK\r\n" + (b":1\r\n" if name == "DBSIZE" else b"+OK\r\n"))
        assert other.ask("GET", key) == (b"$1\r\nw\r\n" if name == "DBSIZE" else b"$-1\r\n")
    else:
        client.expect(error(CROSSSLOT))
        assert other.ask("GET", key) == b"$1\r\nv\r\n"
        assert not executed(migrating, name)
