"""The fields of INFO that cover the whole cluster are complete, or absent."""

from __future__ import annotations

import pytest

from redraft.base.limits import TICK_MS
from redraft.node.runtime.scheduler import Event
from redraft.server.cluster.totals import RECENT_MS
from tests.support.server.served_cluster import ServedCluster, call_lines, delay_frames

LINE = "db{}:keys={},expires={},avg_ttl=0,subexpiry=0"


@pytest.fixture
def site():
    """Each group has one replica, and node 4 has none."""
    with ServedCluster(size=4, replication_factor=1) as site:
        assert not any(group.group_id in site.cluster.nodes[4].replicas for group in site.cluster.map.groups)
        yield site


def databases(reply):
    return [line for line in reply.split() if line.startswith("db")]


def test_keyspace_has_every_acknowledged_write_at_a_node_without_replicas(site):
    writer, reader = site.client(1), site.client(4)
    call_lines(writer, "SELECT 5|SET a 1 EX 100|SELECT 0")
    for count, section in enumerate(("keyspace", "default", "all"), 1):
        writer.call("MSET", *(each for tag in "abc" for each in (f"{{{tag}}}{count}", 1)))
        assert databases(reader.call("INFO", section)) == [LINE.format(0, 3 * count, 0), LINE.format(5, 1, 1)]
    assert databases(site.client(4, port="primary_port").call("INFO", "keyspace")) == []


def test_keyspace_waits_for_a_transaction_that_is_acknowledged_but_not_applied(site):
    writer, reader, node = site.client(4), site.client(1), site.cluster.nodes[site.cluster.leader(2)]
    commit = delay_frames(node, lambda peer, message: peer == 4 and "COMMIT" in repr(message))
    assert writer.call("MSET", "a", 1, "b", 1, "c", 1) == "OK"
    reader.post("INFO", "keyspace")
    site.run(100)
    assert not reader.read()
    assert commit()
    assert databases(reader.next()) == [LINE.format(0, 3, 0)]


def test_keyspace_in_a_transaction_and_in_a_script(site):
    client = site.client(4)
    client.call("SET", "a", 1)
    before, _, after = call_lines(client, "MULTI|INFO keyspace|MSET b 1 c 1|INFO|EXEC")[-1]
    assert databases(before) + databases(after) == [LINE.format(0, 1, 0), LINE.format(0, 3, 0)]
    named, plain = client.call("EVAL", "return {redis.call('INFO', 'keyspace'), redis.call('INFO')}", 0)
    assert databases(named) == [LINE.format(0, 3, 0)]
    assert ("redis_version" in plain, "Keyspace" in plain, "blocked_clients" in plain) == (True, False, False)


def test_keys_are_counted_once_while_their_slots_move(site):
    client = site.client(4)
    client.call("MSET", *(each for number in range(100) for each in (number, 1)))
    assert client.call("REDRAFT", "MOVE-SLOTS", "0-4000", 2) > 0
    while site.fronts[4].node.group_of_slot[0] != 2 or site.fronts[4].node.migrations:
        assert databases(client.call("INFO", "keyspace")) == [LINE.format(0, 100, 0)]
        site.run(TICK_MS)


def test_without_a_group_only_the_named_section_fails(site):
    client, now_ms = site.client(4), site.fronts[4].node.now_ms
    site.crash(lost := site.cluster.leader(2))
    assert str(client.call("INFO", "keyspace")).startswith("TRYAGAIN")
    began_ms, plain = now_ms(), client.call("INFO")
    assert ("connected_clients:1" in plain, "Keyspace" in plain, now_ms()) == (True, False, began_ms)
    site.start(lost)


def test_clients_and_saves_are_those_of_all_nodes(served):
    client, is_written = served.client(1), Event()
    served.client(2).post("BLPOP", "queue", 0)
    served.client(3).call("SUBSCRIBE", "news")
    served.fronts[3].node.saves._write_all = is_written.result
    client.call("BGSAVE")
    served.run(500)
    fields = ("connected_clients", "blocked_clients", "pubsub_channels", "rdb_bgsave_in_progress")
    assert list(map(client.info, fields)) == ["3", "1", "1", "1"]
    is_written.set(False)
    served.run(int(RECENT_MS))
    assert (client.info("rdb_bgsave_in_progress"), client.info("rdb_last_bgsave_status")) == ("0", "err")
    served.cluster.paused.add(2)
    partial = client.call("INFO", "clients", "persistence")
    assert ("loading:0" in partial, "connected_clients" in partial) == (True, False)


def test_polled_info_stays_quick_and_whole_while_a_node_hangs(site):
    client, now_ms, counts = site.client(1), site.fronts[1].node.now_ms, []
    site.client(4)
    for _ in range(12):
        began_ms = now_ms()
        counts.append(client.info("connected_clients"))
        assert now_ms() - began_ms <= RECENT_MS + 2 * TICK_MS
        site.cluster.paused.add(4)
        site.run(700)
    assert counts == sorted(counts, reverse=True)
    assert (counts[1], counts[-1]) == ("2", "1")


def test_clients_with_tls_are_counted_like_all_clients_also_in_a_script(served):
    client, other = served.client(1), served.client(2)
    other.connection.tls = True
    found = client.call("EVAL", "return redis.call('INFO', 'clients')", 0)
    other.connection.tls = False
    assert {"connected_clients:2", "tls_clients:1"} <= set(found.split())
