"""With `read_mode = "local"`, a follower answers reads without a message, and never shows an old value.

The keys "b", "c" and "a" are in the groups 1, 2 and 3, each of which is led by the node with its number.
"""

from __future__ import annotations

import pytest

from redraft.commands.command import CommandKind
from redraft.commands.table.all_commands import COMMANDS
from redraft.node.requests import leased_reads
from redraft.node.requests.leased_reads import READERS_STAY_MS
from redraft.node.transport.node_messages import ForwardRead, ReadIndexRequest
from redraft.raft.messages import AppendEntries, LeaseRequest, Received
from redraft.replica import unapplied_writes
from tests.rules import checks, raft_rules
from tests.support.node import cluster_in_memory
from tests.support.server.served_cluster import ServedCluster

GET_SCRIPT = "return redis.call('GET', ARGV[1])"


class Site(ServedCluster):
    """Records the messages between nodes, and can keep node 2 from learning what group 1 has committed."""

    def __init__(self, monkeypatch, **settings):
        self.sent, self.hides_commits = [], False
        send = cluster_in_memory.Link.send

        def record(link, group, message):
            self.sent.append(type(message))
            if type(message) is ReadIndexRequest and self.hides_commits:
                self.hides_commits = False
                self.cluster.nodes[1].replicas[1].raft.progress[2].sent_commit = 0
            is_hidden = self.hides_commits and group == 1 and type(message) is AppendEntries
            if not (is_hidden and not message.entries and link is self.cluster.links[1, 2]):
                send(link, group, message)

        monkeypatch.setattr(cluster_in_memory.Link, "send", record)
        super().__init__(**{"read_mode": "local"} | settings)
        assert self.cluster.run(20_000, until=lambda: list(map(self.cluster.leader, (1, 2, 3))) == [1, 2, 3])
        self.writer, self.reader = self.client(1), self.client(2)
        self.replica = self.cluster.nodes[2].replicas[1]

    def get_leases(self):
        self.run(200)
        self.reader.call("MGET", "a", "b")
        self.run(30)

    def read(self, *words, client=None):
        """Return the reply to a read at node 2, and whether it stayed there."""
        self.sent.clear()
        reply = (client or self.reader).call(*words)
        return reply, {ReadIndexRequest, ForwardRead}.isdisjoint(self.sent)

    def write_unnoticed(self, *words):
        """Have node 1 acknowledge a write that node 2 has received, but does not apply."""
        self.hides_commits = True
        reply = self.writer.call(*words)
        assert self.replica.applier.applied_index < self.replica.raft.last_index
        return reply


@pytest.fixture
def site(monkeypatch):
    with Site(monkeypatch) as site:
        site.writer.call("MSET", "a", 1, "b", 2, "c", 3)
        site.writer.call("EVAL", GET_SCRIPT, 1, "b", "b")
        site.reader.call("EVAL", GET_SCRIPT, 1, "b", "b")
        site.get_leases()
        yield site


@pytest.mark.parametrize(
    ("words", "reply"),
    [
        (["GET", "b"], "2"),
        (["GET", "c"], "3"),
        (["MGET", "a", "b", "c"], ["1", "2", "3"]),
        (["SUNION", "{a}none", "{b}none"], []),
        (["WATCH", "a", "b"], "OK"),
        (["DBSIZE"], 3),
        (["EVAL", GET_SCRIPT, 1, "b", "b"], "2"),
        (["EVAL", GET_SCRIPT, 1, "b", "a"], "1"),
    ],
)
def test_read_stays_at_the_follower(site, words, reply):
    assert site.read(*words) == (reply, True)


def test_search_stays_at_the_follower(site):
    site.writer.call("FT.CREATE", "idx", "PREFIX", 1, "{b}", "SCHEMA", "color", "TAG")
    site.writer.call("HSET", "{b}1", "color", "red")
    site.reader.call("FT.SEARCH", "idx", "*", "NOCONTENT")
    site.get_leases()
    rounds = site.replica.applier.reads - site.replica.applier.local_reads
    assert site.reader.call("FT.SEARCH", "idx", "@color:{red}", "NOCONTENT") == [1, "{b}1"]
    assert site.replica.applier.reads - site.replica.applier.local_reads == rounds


@checks(raft_rules.HOLDER_AVOIDS_UNAPPLIED_KEYS)
@pytest.mark.parametrize(
    ("write", "read", "reply"),
    [
        (["SET", "b", "new"], ["GET", "b"], "new"),
        (["SET", "b", "new"], ["MGET", "a", "b"], ["1", "new"]),
        (["SET", "b", "new"], ["EVAL", GET_SCRIPT, 1, "{b}other", "b"], "new"),
        (["SET", "{b}new", 1], ["DBSIZE"], 4),
        (["MSET", "b", "new", "{b}2", "new"], ["GET", "{b}2"], "new"),
        (["MSET", "a", "new", "b", "new"], ["GET", "b"], "new"),
        (["RENAME", "b", "{b}2"], ["GET", "{b}2"], "2"),
        (["RENAME", "a", "b"], ["GET", "b"], "1"),
        (["EVAL", "return redis.call('SET', ARGV[1], 'new')", 0, "b"], ["GET", "b"], "new"),
        (["XGROUP", "CREATE", "{b}s", "g", "$", "MKSTREAM"], ["EXISTS", "{b}s"], 1),
        (["FLUSHALL"], ["GET", "b"], None),
        (["SWAPDB", 0, 1], ["GET", "b"], None),
    ],
)
def test_read_of_a_key_with_an_unapplied_write_asks_the_leader(site, write, read, reply):
    site.write_unnoticed(*write)
    assert site.read(*read) == (reply, False)


@checks(raft_rules.HOLDER_AVOIDS_UNAPPLIED_KEYS)
@pytest.mark.parametrize("write", [["MOVE", "b", 1], ["COPY", "b", "b", "DB", 1]])
def test_target_in_another_database_counts_as_written(site, write):
    site.reader.call("SELECT", 1)
    site.write_unnoticed(*write)
    assert site.read("GET", "b") == ("2", False)


@pytest.mark.parametrize("read", [["GET", "b"], ["MGET", "a", "b"], ["EVAL", GET_SCRIPT, 1, "b", "b"]])
def test_unapplied_write_to_another_key_of_the_slot_keeps_a_read_local(site, read):
    site.write_unnoticed("SET", "{b}other", 1)
    assert site.read(*read)[1]


def test_only_the_clients_of_a_written_key_wait_for_the_leader(site):
    site.write_unnoticed("SET", "b", "new")
    site.cluster.paused.add(1)
    stuck, spared = site.reader, site.client(2)
    for client, key in ((stuck, "b"), (spared, "{b}other")):
        client.sock.sendall(b"*2\r\n$3\r\nGET\r\n$%d\r\n%b\r\n" % (len(key), key.encode()))
    site.cycle()
    assert (stuck.read(), spared.read()) == (b"", b"$-1\r\n")


def test_large_unapplied_entries_are_not_examined(site):
    site.write_unnoticed("SET", "{b}other", "x" * (unapplied_writes.UNAPPLIED_BYTES_MAX + 1))
    assert site.read("GET", "b") == ("2", False)


def test_watch_at_a_holder_sees_a_later_write(site):
    assert site.read("WATCH", "b") == ("OK", True)
    site.write_unnoticed("SET", "b", "new")
    assert [site.reader.call(*each.split()) for each in ("MULTI", "GET b", "EXEC")][-1] is None


def test_script_that_turns_out_to_write_runs_again_with_the_leaders_time(site):
    script = "redis.call('SET', KEYS[1], 1, 'PX', 10000) return 1"
    assert site.read("EVAL", script, 1, "b") == (1, False)
    assert site.writer.call("PTTL", "b") <= 10_000


# ---- time ----


@checks(raft_rules.HOLDER_CLOCK_IS_AHEAD)
@pytest.mark.parametrize(
    "call",
    ["'SET', KEYS[1], 1, 'NX', 'PXAT', ARGV[1]", "'HSETEX', KEYS[1], 'PXAT', ARGV[1], 'FIELDS', 1, 'f', 1"],
)
def test_script_stores_a_key_that_has_expired_only_by_the_holders_time(site, monkeypatch, call):
    monkeypatch.setattr(leased_reads, "SLEW", 1000)
    sha = site.reader.call("SCRIPT", "LOAD", f"return redis.call({call})")
    site.get_leases()
    expiry_ms = site.cluster.nodes[2].api.leased_view(1).clock_ms - 1
    assert expiry_ms > site.cluster.clocks[1].wall_ms() + 1000
    site.reader.call("EVALSHA", sha, 1, "{b}lock", expiry_ms)
    assert site.writer.call("EXISTS", "{b}lock") == 1


@checks(raft_rules.HOLDER_CLOCK_IS_AHEAD)
@pytest.mark.parametrize("expire", [["PEXPIRE", "{b}h", 2000], ["HPEXPIRE", "{b}h", 2000, "FIELDS", 1, "f"]])
def test_script_finds_what_has_expired_only_by_the_holders_time(site, monkeypatch, expire):
    sha = site.reader.call("SCRIPT", "LOAD", "return redis.call('HEXISTS', KEYS[1], 'f')")
    site.writer.call("HSET", "{b}h", "f", 1, "g", 2)
    site.writer.call(*expire)
    site.get_leases()
    assert site.read("EVALSHA", sha, 1, "{b}h") == (1, True)
    monkeypatch.setattr(leased_reads, "SLEW", 1000)
    assert site.read("EVALSHA", sha, 1, "{b}h") == (1, False)


@checks(raft_rules.HOLDER_CLOCK_IS_AHEAD)
@pytest.mark.parametrize("read", [["PTTL", "b"], ["EVAL", "return redis.call('PTTL', KEYS[1])", 1, "b"]])
def test_read_that_shows_the_time_asks_the_leader(site, read):
    site.writer.call("PEXPIRE", "b", 10_000)
    site.reader.call(*read)
    site.get_leases()
    reply, is_local = site.read(*read)
    assert not is_local
    assert site.writer.call("PTTL", "b") <= reply


@checks(raft_rules.HOLDER_CLOCK_IS_AHEAD)
@pytest.mark.parametrize("read", [["PTTL", "b"], ["XINFO", "CONSUMERS", "{b}s", "g"]])
def test_transaction_on_a_workspace_that_shows_the_time_asks_the_leader(site, read):
    site.writer.call("XGROUP", "CREATE", "{b}s", "g", "$", "MKSTREAM")
    site.get_leases()
    for words in (["MULTI"], read, ["SUNION", "{b}none", "{c}none"]):
        site.reader.call(*words)
    assert not site.read("EXEC")[1]


@checks(raft_rules.HOLDER_CLOCK_IS_AHEAD)
@pytest.mark.parametrize(
    "read",
    [["GET", "b"], ["EVAL", GET_SCRIPT, 1, "b", "b"], ["KEYS", "b"], ["SCAN", 0, "MATCH", "b", "COUNT", 100]],
)
def test_key_is_gone_at_a_holder_exactly_when_it_is_gone_at_the_leader(monkeypatch, read):
    """The holder's estimate of the time is far ahead, because it must allow for much drift."""
    with Site(monkeypatch, clock_drift_percent_max=30) as site:
        site.reader.call(*read)
        for ttl_ms in range(40, 140, 10):
            site.get_leases()
            site.writer.call("SET", "b", 2, "PX", ttl_ms)
            there = site.writer.call(*read)
            while (before := site.writer.call("EXISTS", "b")) + (
                at_holder := site.reader.call(*read) == there
            ):
                assert before or not at_holder, "the key has outlived its expiry"
                assert at_holder or not site.writer.call("EXISTS", "b"), "the key has come back"
                site.run(10)


def test_every_read_that_reports_a_duration_is_known():
    """Redis marks them as nondeterministic, along with the reads that are random or depend on the node."""
    others = {"scan", "hscan", "sscan", "zscan", "randomkey", "hrandfield", "srandmember", "zrandmember"}
    others |= {"dump", "object", "memory"}
    marked = {
        row.name
        for row in COMMANDS
        if row.kind is CommandKind.READ
        and any("nondeterministic_output" in each.tips for each in (row, *row.subcommands))
    }
    assert marked - set(map(str.encode, others)) == {row.name for row in COMMANDS if row.shows_time}


# ---- who holds a lease ----


def holders(site):
    return site.cluster.nodes[1].api.status()["groups"][0]["lease_holders"]


def test_only_a_follower_with_readers_holds_a_lease(site):
    assert holders(site) == [2]
    site.run(int(READERS_STAY_MS) + 200)
    assert holders(site) == []
    site.sent.clear()
    site.writer.call("SET", "b", 1)
    site.reader.call("TTL", "b")
    site.run(500)
    assert {LeaseRequest, Received}.isdisjoint(site.sent)


@pytest.mark.parametrize("state", ["sick", "stopping"])
def test_follower_that_is_sick_or_stopping_releases_its_lease(site, state, monkeypatch):
    node = site.cluster.nodes[2]
    if state == "sick":
        monkeypatch.setattr(node.sickness, "_stands_out", lambda _level: True)
        node.health.stall_cause = "its disk hangs"
    else:
        node.context.stopping = True
    site.run(120)
    assert holders(site) == []


@pytest.mark.parametrize("mode", ["index", "lease"])
def test_leader_in_another_mode_grants_nothing(site, mode):
    site.cluster.config = site.cluster.config.changed(read_mode=mode)
    site.restart(1)
    assert site.cluster.run(20_000, until=lambda: site.cluster.leader(1) == 1)
    site.get_leases()
    assert site.read("GET", "b") == ("2", False)


@pytest.mark.parametrize(("zone", "asked"), [("region=eu,zone=b,rack=2", 2), ("region=us,zone=b,rack=1", 1)])
def test_node_without_a_replica_reads_in_its_own_zone(zone, asked):
    cluster = cluster_in_memory.Cluster(settings={"read_mode": "local", "controller": False})
    cluster.elect()
    cluster.config = cluster.config.changed(locality="region=eu,zone=b,rack=1")
    cluster.crash(2)
    cluster.start(2)
    cluster.config = cluster.config.changed(locality=zone)
    front = cluster.join(1)
    cluster.run(5000)
    assert (cluster.leader(), 1 in cluster.nodes[front].replicas) == (1, False)
    before = cluster.nodes[asked].replicas[1].applier.reads
    assert cluster.call(front, [b"GET", b"a"], write=False) == [b"$-1\r\n"]
    assert cluster.nodes[asked].replicas[1].applier.reads == before + 1
