"""Change streams as a client sees them, on a cluster in memory."""

import json
from types import SimpleNamespace

import pytest

from redraft.accel.scan import key_slot
from redraft.base.limits import CHANGE_RULES_BYTES_MAX, CHANGE_RULES_MAX
from redraft.base.resp import CommandError
from redraft.node.keys.change_delivery import ChangeDelivery
from redraft.node.keys.change_rules import ChangeRules
from redraft.node.runtime.scheduler import sleep
from redraft.replica.state import change_capture, change_streams
from redraft.storage.keyspace.budget import TOO_MUCH_WORK
from redraft.tools.backup.state import BackupState
from redraft.topology.slots import SLOTS, parse_ranges, slots_in
from redraft.topology.state import TOPOLOGY_GROUP
from tests.rules import change_rules, checks
from tests.support.server.served_cluster import ServedCluster

STREAM = "{b}log"


@pytest.fixture
def site():
    with ServedCluster() as site:
        yield site


@pytest.fixture
def client(site):
    return site.client()


class Reader:
    """Adds a rule, and returns the entries since its last call."""

    def __init__(self, client, *options, prefix="", stream=STREAM):
        self.client, self.stream = client, stream
        self.last = client.call("CHANGES", "ADD", stream, "PREFIX", prefix, *options)

    def entries(self):
        end = self.client.call("CHANGES", "SYNC", self.stream)
        found = self.client.call("XRANGE", self.stream, f"({self.last}", end)
        assert [number_of(each) for each, _ in found] == [
            *range(number_of(self.last) + 1, number_of(end) + 1)
        ]
        self.last = end
        return [dict(zip(words[::2], words[1::2], strict=True)) for _, words in found]

    def __call__(self):
        return [" ".join(text for name, text in each.items() if name not in TIMES) for each in self.entries()]


TIMES = ("time", "expires")


def number_of(entry_id):
    return int(entry_id.partition("-")[2])


def send(client, *lines):
    return [client.call(*line.split()) for line in lines]


def outboxes(site):
    return [each.outbox for node in site.cluster.nodes.values() for each in node.api.replicas.values()]


def test_each_command_gives_one_entry_for_each_key_that_it_changes(client):
    read = Reader(client, "VALUES", 30, prefix="{a}")
    assert client.call("XRANGE", STREAM, "-", "+")[0][1][:2] == ["event", "start"]
    for line, entries in [
        ("SET {a}s 1 EX 100", ["set {a}s string 1"]),
        ("SET {a}s 2 NX", []),
        ("SET other 1", []),
        ("LPUSH {a}s x", []),
        ("INCR {a}s", ["incrby {a}s string 2"]),
        ("MSET {a}s 3 c 4", ["set {a}s string 3"]),
        ("RENAME {a}s {a}t", ["rename_from {a}s none", "rename_to {a}t string 3"]),
        ("RENAME c {a}t", ["rename_to {a}t string 4"]),
        ("SETRANGE {a}t 30 x", ["setrange {a}t string 31"]),
        ("SETRANGE {a}t 9999999 x", ["setrange {a}t string 10000000"]),
        ("UNLINK {a}t {a}missing", ["del {a}t none"]),
        ("RPUSH {a}l x", ["rpush {a}l list"]),
        ("BLPOP {a}l 1", ["lpop {a}l none"]),
        ('JSON.SET {a}j $ {"n":1}', ['json.set {a}j ReJSON-RL {"n":1}']),
    ]:
        send(client, line)
        assert read() == entries, line


def test_an_entry_has_the_whole_value_and_the_times(client):
    read, long = Reader(client, "VALUES", 1 << 20), "x" * 5000
    send(client, f"HSET a key 1 long {long}", "PEXPIREAT a 99999999999999")
    entry = read.entries()[1]
    assert abs(int(entry.pop("time")) - int(read.last.partition("-")[0])) < 1000
    assert entry == {
        "event": "expire", "key": "a", "type": "hash", "expires": "99999999999999",
        "value:key": "1", "value:long": long,
    }  # fmt: skip
    client.call("JSON.SET", "c", "$", json.dumps([long] * 20))
    send(client, "JSON.SET c $[3] 7")
    assert read.entries()[1]["value"] == client.call("JSON.GET", "c")


@checks(change_rules.SYNCED_CHANGES)
def test_transactions_and_scripts_show_every_value(site, client):
    read = Reader(client, "VALUES", 10)
    script = "for _, key in ipairs{'a', 'c', 'a'} do redis.call('INCR', key) end"
    others = [site.client(node) for node in (1, 2, 2, 3)]
    for other in others:
        other.post("EVAL", script, 0)
    send(client, "MULTI", "INCR a", "INCR c", "INCR a", "EXEC")
    assert [other.next() for other in others] == [None] * 4
    entries = read.entries()
    for key, count in ("a", 10), ("c", 5):
        assert [int(each["value"]) for each in entries if each["key"] == key] == [*range(1, count + 1)]


def test_a_key_that_lives_only_within_a_script_ends_as_gone(client):
    read = Reader(client)
    client.call("EVAL", "redis.call('SET', 'a', 1) redis.call('DEL', 'a') redis.call('GET', 'c')", 0)
    assert read() == ["set a string", "del a none"]


def run_script(client, text):
    calls = (", ".join(map(repr, line.split())) for line in text.split(";"))
    assert client.call("EVAL", " ".join(f"redis.call({each})" for each in calls), 0) is None


def by_group(entries):
    """Return the entries that concern a key of each group."""
    return [
        [
            (each["event"], each.get("value"))
            for each in entries
            if each.get("key") == key
            or ("slots" in each and key_slot(key.encode()) in slots_in(parse_ranges(each["slots"])))
        ]
        for key in "abc"
    ]


@pytest.mark.parametrize(
    "text", ["SET a 1; FLUSHALL", "SET a 1; FLUSHALL; SET a 2; SET c 3; FLUSHALL; FLUSHALL; SET c 4"]
)
def test_the_flushes_of_a_script_keep_their_places(client, text):
    read = Reader(client, "VALUES", 10)
    run_script(client, text)
    entries, one_by_one = read.entries(), []
    for line in text.split(";"):
        send(client, line)
        one_by_one += read.entries()
    assert by_group(entries) == by_group(one_by_one)


def test_a_script_with_too_many_flushes_leaves_a_gap(client, monkeypatch):
    monkeypatch.setattr(change_capture, "CAPTURED_BYTES_MAX", 1000)
    read = Reader(client)
    run_script(client, "FLUSHALL; FLUSHALL")
    assert "gap overflow" in read()


def forget_rules(site):
    for node in site.cluster.nodes.values():
        node.api.change_rules.for_workspaces = tuple


@checks(change_rules.MARKED_GAPS)
@pytest.mark.parametrize("text", ["INCR a; INCR a", "SET a2 1; DEL a2", "SET a 1"])
def test_a_script_whose_node_does_not_know_a_rule_leaves_a_gap(site, client, text):
    send(client, "SET a 1")
    read = Reader(client, prefix="a")
    forget_rules(site)
    run_script(client, "INCR b")
    assert read() == []
    run_script(client, text)
    assert read() == ["gap unrecorded"]


@pytest.mark.parametrize("is_known", [True, False])
def test_a_script_that_overwrites_another_rules_stream_is_recorded_or_leaves_a_gap(site, client, is_known):
    Reader(client, prefix="x", stream="former")
    read = Reader(client, prefix="f")
    if not is_known:
        forget_rules(site)
    run_script(client, "SET former 1; APPEND former 2")
    events = [each.split()[0] for each in read()]
    assert events == (["set", "append"] if is_known else ["gap"])


def test_a_script_knows_a_rule_as_soon_as_its_node_has_applied_it(site, client, monkeypatch):
    rules = site.cluster.nodes[2].api.change_rules
    with monkeypatch.context() as patch:
        patch.setattr(rules, "follow_log", lambda: None)  # The node's periodic look comes late.
        client.post("CHANGES", "ADD", STREAM, "PREFIX", "a")
        site.run(300)
    assert [each.stream for each in rules.for_workspaces()] == [STREAM.encode()]


def test_a_script_writes_to_a_former_stream_although_its_node_has_not_heard_of_the_end(site, client):
    Reader(client, prefix="x", stream="former")
    read = Reader(client, prefix="f")
    stale = site.cluster.nodes[1].api.change_rules.for_workspaces()
    client.call("CHANGES", "DROP", "former")
    for node in site.cluster.nodes.values():
        node.api.change_rules.for_workspaces = lambda: stale
    read()
    run_script(client, "DEL former")
    assert read() == ["gap unrecorded"]


def test_expiry_is_a_change(site, client):
    read = Reader(client, "VALUES", 200)
    send(client, "SET a 1 PX 500", "HSET c f 1 g 2", "HPEXPIRE c 500 FIELDS 1 f")
    assert len(read()) == 3
    site.run(2000)
    assert sorted(read()) == ["expired a none", "hexpired c hash 2"]


def test_eviction_is_a_change(site, client):
    read = Reader(client)
    client.call("SET", "a", "x" * 3_000_000, "EX", 1000)
    send(client, "CONFIG SET maxmemory-policy volatile-random maxmemory 2000000")
    site.run(2000)
    assert read() == ["set a string", "evicted a none"]


@pytest.mark.parametrize("command", ["FLUSHALL", "FLUSHDB"])
def test_the_entries_of_a_flush_name_each_slot_once(client, command):
    send(client, "SELECT 1", "SET a 1", "SELECT 0", "SET a 1")
    read = Reader(client)
    client.call(command)
    slots = [slot for each in read.entries() for slot in slots_in(parse_ranges(each["slots"]))]
    assert sorted(slots) == [*range(SLOTS)]


def test_a_rule_covers_one_database(site, client):
    send(client, "SELECT 5")
    read, writer = Reader(client, "DB", 1), site.client(2)
    send(writer, "SET c 1", "FLUSHDB", "SET a 1", "SWAPDB 0 1", "SELECT 1", "MOVE a 2")
    assert read() == ["swapdb a string", "move_from a none"]
    assert writer.call("CHANGES", "LIST") == [
        ["stream", STREAM, "stream-db", 5, "db", 1, "prefixes", [""], "values", 0, "maxlen", 100_000,
         "maxage", 0, "maxbytes", 0, "ttl", -1]
    ]  # fmt: skip


def test_rules_and_consumers_do_not_feed_a_stream(client):
    first, second = Reader(client), Reader(client, stream="{c}log")
    send(client, "SET a 1", f"XGROUP CREATE {STREAM} g 0", f"XREADGROUP GROUP g me STREAMS {STREAM} >")
    assert first() == second() == ["set a string"]


def test_a_blocked_reader_is_woken_and_the_outboxes_empty(site, client):
    client.post("XREAD", "BLOCK", 0, "STREAMS", STREAM, Reader(client).last)
    site.run(6000)
    send(site.client(2), "SET a 1")
    site.run(40)
    assert client.messages()[0][0][1][0][1][:4] == ["event", "set", "key", "a"]
    site.run(1000)
    assert not any(each.size for each in outboxes(site))


def test_a_stream_is_trimmed_by_length_and_by_age(site, client):
    Reader(client, "MAXLEN", 3)
    send(client, *["INCR a"] * 9, f"CHANGES SYNC {STREAM}")
    assert [number_of(each) for each, _ in client.call("XRANGE", STREAM, "-", "+")] == [8, 9, 10]
    read = Reader(client, "MAXAGE", 1)
    site.run(1100)
    send(client, "INCR a")
    assert (read(), client.call("XLEN", STREAM)) == (["incrby a string"], 1)


@checks(change_rules.CHANGES_ONCE)
def test_changes_wait_for_their_stream_through_a_move_and_a_restart(site, client):
    read = Reader(client, "VALUES", 10, prefix="a")
    send(client, f"SET {STREAM} in-the-way", "INCR a", f"REDRAFT MOVE-SLOTS {key_slot(b'a')} 2")
    site.run(2000)
    assert site.cluster.nodes[1].api.group_of_slot[key_slot(b"a")] == 2
    assert send(client, "INCR a", "SAVE") == [2, "OK"]
    assert str(client.call("CHANGES", "SYNC", STREAM)).startswith("TRYAGAIN")
    site.roll_back(site.copy_disks())
    read.client = site.client()
    send(read.client, f"DEL {STREAM}")
    assert [each for each in read() if each != "gap stream-deleted"] == [
        "incrby a string 1",
        "incrby a string 2",
    ]


@checks(change_rules.MARKED_GAPS)
def test_a_full_outbox_leaves_a_gap_and_stops_no_writer(site, client, monkeypatch):
    monkeypatch.setattr(change_streams, "OUTBOX_BYTES_MIN", 2000)
    monkeypatch.setattr(change_streams, "OUTBOXES_BYTES_MAX", 0)
    read = Reader(client, "VALUES", 10, prefix="a")
    send(client, "MULTI", f"RENAME {STREAM} {{b}}aside", f"SET {STREAM} in-the-way", "EXEC")
    assert send(client, *["INCR a"] * 32) == [*range(1, 33)]
    assert max(each.size for each in outboxes(site)) <= 2000
    send(client, f"RENAME {{b}}aside {STREAM}")
    gap, *rest = read()
    assert gap == "gap overflow"
    assert rest == [f"incrby a string {value}" for value in range(33 - len(rest), 33)] != []


def test_only_a_burst_may_exceed_a_groups_share(site, client, monkeypatch):
    monkeypatch.setattr(change_streams, "OUTBOX_BYTES_MIN", 100)
    monkeypatch.setattr(change_streams, "OUTBOXES_BYTES_MAX", 3000)
    read, value = Reader(client, "VALUES", 5000, prefix="a"), "x" * 2000
    send(client, f"SET a {value}")
    assert read() == [f"set a string {value}"]
    send(client, f"SET {STREAM} in-the-way", f"SET a {value}")
    site.run(2100)
    send(client, "SET a 1", f"DEL {STREAM}")
    assert read() == ["gap stream-deleted", "gap overflow"]


def test_a_value_that_cannot_be_read_is_omitted(client, monkeypatch):
    """The write itself must not fail for that."""

    def refuse(_ctx, _words):
        raise CommandError(TOO_MUCH_WORK)

    read = Reader(client, "VALUES", 1000, prefix="a")
    monkeypatch.setattr(change_capture, "ROWS", {b"json.get": SimpleNamespace(handler=refuse)})
    assert client.call("JSON.SET", "a", "$", "[1]") == "OK"
    assert ["omitted" in each for each in read.entries()] == [True]


def test_one_rules_large_values_cost_another_rule_nothing(client, monkeypatch):
    monkeypatch.setattr(change_capture, "CAPTURED_BYTES_MAX", 2000)
    large, small = Reader(client, "VALUES", 5000), Reader(client, stream="{c}log")
    send(client, "MULTI", *["APPEND a " + "x" * 1000] * 4, "EXEC")
    assert (large(), small()) == (["gap overflow"], ["append a string"] * 4)


def test_too_many_changes_at_once_leave_a_gap(client, monkeypatch):
    monkeypatch.setattr(change_capture, "CAPTURED_BYTES_MAX", 1000)
    read = Reader(client)
    assert client.call("EVAL", "for i = 1, 20 do redis.call('INCR', 'a') end", 0) is None
    assert send(client, "MULTI", *["INCR a"] * 20, "EXEC")[-1][-1] == 40
    assert read() == ["gap overflow"] * 2


@checks(change_rules.MARKED_GAPS)
def test_whatever_interrupts_a_stream_leaves_a_gap(client):
    read = Reader(client)
    send(client, f"DEL {STREAM}")
    assert read() == ["gap stream-deleted"]
    send(client, "MULTI", "SET b 1", f"DEL {STREAM}", "EXEC")
    assert read() == ["gap stream-deleted", "set b string"]
    assert send(client, *[f"CHANGES DROP {STREAM}"] * 2, "SET a 1") == [1, 0, "OK"]
    assert "No rule" in str(client.call("CHANGES", "SYNC", STREAM))
    Reader(client)
    assert read() == ["end dropped", "gap interrupted"]
    read.last = client.call("XADD", STREAM, "99999999999999-7", "by", "hand")
    send(client, "SET a 1")
    assert read() == ["gap stream-changed", "set a string"]


def test_a_stream_is_trimmed_by_size(client):
    read = Reader(client, "VALUES", 1000, "MAXBYTES", 5000)
    for _ in range(20):
        send(client, "SET a " + "x" * 1000)
        assert len(read()) == 1
    assert 4000 < client.call("MEMORY", "USAGE", STREAM) < 7000


def test_a_stream_that_fills_the_memory_is_still_trimmed(site, client):
    Reader(client, "VALUES", 1 << 20, "MAXAGE", 2)
    send(client, *["SET a " + "x" * 100_000] * 20, f"CHANGES SYNC {STREAM}", "CONFIG SET maxmemory 1000000")
    site.run(500)
    assert str(client.call("SET", "a", 1)).startswith("OOM")
    assert number_of(client.call("CHANGES", "SYNC", STREAM)) == 21
    site.run(1000)
    replicas = site.cluster.nodes[1].api.replicas.values()
    indexes = [each.raft.last_index for each in replicas]
    site.run(3000)
    assert [each.raft.last_index for each in replicas] == indexes, "a full cluster that is idle logs nothing"
    client.call("SET", "a", 1)
    site.run(500)
    assert client.call("SET", "a", 1) == "OK"


def test_waiting_changes_leave_room_for_their_copies(monkeypatch):
    monkeypatch.setattr(change_streams, "OUTBOX_BYTES_MIN", 0)
    with ServedCluster(request_memory=16 << 20) as site:
        Reader(client := site.client(), "VALUES", 1 << 20, prefix="a")
        send(client, f"SET {STREAM} in-the-way", *["SETRANGE a 500000 x"] * 8)
        assert 0 < max(each.size for each in outboxes(site)) <= 2 << 20


def test_a_temporary_rule_and_its_stream_go_unless_renewed(site, client):
    read = Reader(client, "EX", 2)
    for _ in range(3):
        site.run(1000)
        Reader(client, "EX", 2)
    assert read() == []
    waiting = site.client(2)
    waiting.post("XREAD", "BLOCK", 0, "STREAMS", STREAM, read.last)
    site.run(4000)
    assert waiting.messages()[0][0][1][0][1][:4] == ["event", "end", "reason", "expired"]
    site.run(change_streams.EXPIRED_STREAM_MS)
    assert send(client, "CHANGES LIST", "DBSIZE") == [[], 0]
    assert not any(each.queues for each in outboxes(site))


def test_a_new_rule_keeps_the_stream_of_an_expired_one(site, client):
    read = Reader(client, "EX", 1)
    site.run(3000)
    Reader(client)
    assert (read(), client.call("TTL", STREAM)) == (["end expired", "gap interrupted"], -1)


@pytest.mark.parametrize("reading", ["XTRIM {} MAXLEN 0", "XADD {} * own entry"])
def test_a_new_rule_keeps_an_expiring_stream_that_no_longer_shows_its_end(site, client, reading):
    Reader(client, "EX", 1)
    site.run(3000)
    assert send(client, reading.format(STREAM), f"TTL {STREAM}")[1] > 0
    Reader(client)
    assert client.call("TTL", STREAM) == -1


def last_events(client, count):
    return [words[1] for _, words in client.call("XREVRANGE", STREAM, "+", "-", "COUNT", count)][::-1]


@checks(change_rules.MARKED_ENDS)
def test_a_dropped_rule_ends_after_its_waiting_changes(site, client):
    Reader(client, prefix="a")
    send(client, f"RENAME {STREAM} {{b}}aside", f"SET {STREAM} in-the-way", "SET a 1")
    (dropping := site.client(2)).post("CHANGES", "DROP", STREAM)
    site.run(300)
    send(client, f"RENAME {{b}}aside {STREAM}")
    assert (dropping.next(), last_events(client, 2)) == (1, ["set", "end"])


@checks(change_rules.MARKED_ENDS)
def test_changes_that_a_drop_discards_leave_a_gap(site, client):
    Reader(client, prefix="a")
    send(client, "SET a 1", f"CHANGES SYNC {STREAM}", "CONFIG SET maxmemory 1")
    site.run(500)
    assert send(client, "DEL a", f"CHANGES DROP {STREAM}") == [1, 1]
    assert last_events(client, 3) == ["set", "gap", "end"]


@checks(change_rules.MARKED_ENDS)
def test_a_drop_that_stops_halfway_is_finished(site, client, monkeypatch):
    Reader(client)
    monkeypatch.setattr(site.cluster.nodes[2].api.change_rules, "finish", lambda _stream: None)
    assert site.client(2).call("CHANGES", "DROP", STREAM) == 1
    assert client.call("CHANGES", "LIST") == []
    assert "No rule" in str(client.call("CHANGES", "SYNC", STREAM))
    node = site.cluster.nodes[2]
    backup = SimpleNamespace(_topology=node.replicas[TOPOLOGY_GROUP].applier, topology=node.topology.current)
    assert BackupState.change_rules(backup).rules == {}
    monkeypatch.undo()
    site.run(2000)
    assert last_events(client, 3) == ["start", "end"]


def hold(monkeypatch, owner, name, is_held=lambda *_args: True):
    """Make a method of tasks wait, and return a function that lets it go on."""
    method, released = getattr(owner, name), []

    def held(*args):
        while not released and is_held(*args):
            sleep()
        return method(*args)

    monkeypatch.setattr(owner, name, held)
    return lambda: released.append(True)


def hold_group_of_a(monkeypatch):
    return hold(monkeypatch, ChangeDelivery, "_install", lambda _self, replica: replica.group.group_id == 3)


@checks(change_rules.MARKED_ENDS)
@pytest.mark.parametrize("expires", [False, True])
def test_a_write_just_before_a_rule_ends_is_in_its_stream(site, client, monkeypatch, expires):
    Reader(client, *["EX", 1] * expires)
    change, deliver = hold(monkeypatch, ChangeRules, "change"), hold(monkeypatch, ChangeDelivery, "_deliver")
    if not expires:
        site.client(2).post("CHANGES", "DROP", STREAM)
    site.run(2500 if expires else 200)
    assert len(send(client, "SET a 1", "CHANGES LIST")[1]) == 1
    for release in change, deliver:
        release()
        site.run(300)
    assert last_events(client, 4) == ["start", "set", "end"]


def test_a_script_during_the_end_of_a_rule_leaves_no_gap(site, client, monkeypatch):
    Reader(client)
    hold(monkeypatch, ChangeDelivery, "_install", lambda self, _replica: not self._rules.in_force.rules)
    site.client(2).post("CHANGES", "DROP", STREAM)
    site.run(300)
    assert not any(node.api.change_rules.in_force.rules for node in site.cluster.nodes.values())
    run_script(client, "SET a 1")
    site.run(100)
    assert last_events(client, 3) == ["start", "set"]


@checks(change_rules.MARKED_GAPS)
def test_the_first_entry_of_a_rule_waits_until_all_groups_record(site, client, monkeypatch):
    """Nobody repeats the ADD that has timed out."""
    Reader(client)
    send(client, f"CHANGES DROP {STREAM}")
    install = hold_group_of_a(monkeypatch)
    assert str(client.call("CHANGES", "ADD", STREAM, "PREFIX", "")).startswith("TIMEOUT")
    send(client, "SET a 1", "SET b 1")
    assert last_events(client, 4) == ["start", "end"]
    install()
    site.run(2000)
    assert last_events(client, 4) == ["start", "end", "gap", "set"]


@checks(change_rules.MARKED_ENDS)
def test_a_rule_that_never_reached_its_stream_still_leaves_a_gap(client, monkeypatch):
    Reader(client)
    send(client, f"CHANGES DROP {STREAM}")
    hold_group_of_a(monkeypatch)
    monkeypatch.setattr(ChangeDelivery, "applied", lambda _self, _replica: None)
    for _ in range(2):
        assert send(client, f"CHANGES ADD {STREAM} PREFIX b", "INCR b", f"CHANGES DROP {STREAM}")[2] == 1
        assert last_events(client, 9) == ["start", "end", "gap", "end"]


def test_a_rule_that_fills_the_table_can_be_dropped(client):
    Reader(client, stream=(stream := "x" * (CHANGE_RULES_BYTES_MAX // 2 - 100)))
    assert client.call("CHANGES", "DROP", stream) == 1


def warned_groups(client, group):
    """Read all that is new for a consumer group, and return the groups that each gap names."""
    client.call("CHANGES", "SYNC", STREAM)
    found = client.call("XREADGROUP", "GROUP", group, "me", "STREAMS", STREAM, ">")
    return [words[6::2] for _, words in (found[0][1] if found else ()) if words[1] == "gap"]


@checks(change_rules.MARKED_GAPS)
@pytest.mark.parametrize("length", [1, 5])
def test_a_group_that_trimming_has_passed_finds_one_gap(client, length):
    Reader(client, "MAXLEN", length)
    send(client, *[f"XGROUP CREATE {STREAM} {name} $" for name in ("away", "gone", "busy")])
    for _ in range(14):
        send(client, "INCR a")
        assert not any("group:busy" in each for each in warned_groups(client, "busy"))
    assert client.call("XLEN", STREAM) <= length + 1
    assert warned_groups(client, "away") == [["group:away", "group:gone"]]


@pytest.mark.parametrize("line", ["XTRIM @ MAXLEN 0", "XTRIM @ MAXLEN 1", "XGROUP SETID @ g 0"])
def test_a_group_that_a_client_leaves_behind_finds_a_gap(client, line):
    Reader(client, "MAXLEN", 3)
    send(client, *["INCR a"] * 4, f"CHANGES SYNC {STREAM}", f"XGROUP CREATE {STREAM} g $")
    send(client, "INCR a", "INCR a", f"CHANGES SYNC {STREAM}", line.replace("@", STREAM))
    assert warned_groups(client, "g") == [["group:g"]]


@checks(change_rules.NO_FEEDBACK)
def test_a_deleted_last_gap_returns_only_with_the_next_change(client):
    Reader(client)
    send(client, f"XGROUP CREATE {STREAM} idle $", "SET a 1", f"CHANGES SYNC {STREAM}")
    for length in (1, 0, 0):
        send(client, f"XTRIM {STREAM} MAXLEN 0", f"CHANGES SYNC {STREAM}")
        assert client.call("XLEN", STREAM) == length
    send(client, "SET a 2")
    assert warned_groups(client, "idle") == [["group:idle"]]


@checks(change_rules.NO_FEEDBACK)
@pytest.mark.parametrize("policy", ["volatile-ttl", "allkeys-random"])
def test_a_full_cache_keeps_its_keys_and_a_bounded_stream(site, client, policy):
    def write(first, count):
        for at in range(first, first + count, 100):
            keys = [word for number in range(at, at + 100) for word in (f"k{number}", 1)]
            assert client.call("MSETEX", 100, *keys, "EX", 1000) == 1
            site.run(150)

    send(client, f"CONFIG SET maxmemory-policy {policy} maxmemory 400000")
    write(0, 2000)
    full = client.call("DBSIZE")
    Reader(client, "MAXAGE", 1000)
    write(2000, 1000)
    assert full > 1000
    assert client.call("DBSIZE") > 0.9 * full
    assert 50_000 < client.call("MEMORY", "USAGE", STREAM) < 150_000
    assert "gap" not in last_events(client, 1000)


def test_a_large_hash_is_read_once_for_many_writes(client, monkeypatch):
    fields = {f"f{number}": "x" * 70 for number in range(200)}
    client.call("HSET", "a", *(word for pair in fields.items() for word in pair))
    read, reads, read_hash = Reader(client, "VALUES", 1 << 20), [], change_capture.ChangeCapture._read_hash
    monkeypatch.setattr(
        change_capture.ChangeCapture, "_read_hash", lambda *args: reads.append(1) or read_hash(*args)
    )
    lines = ["HSET a f1 new", "HINCRBY a n 1", "HDEL a f2 f3", "HSET a f2 1 f2 2 g 3", "HDEL a n"]
    replies = send(client, "MULTI", *[each for line in lines for each in (line, "HGETALL a")], "EXEC")[-1]
    for entry, words in zip(read.entries(), replies[1::2], strict=True):
        *values, last = list(entry.items())[3:]
        assert values == [
            (f"value:{name}", value) for name, value in zip(words[::2], words[1::2], strict=True)
        ]
        assert last[0] == "time"
    assert len(reads) <= 3, "each replica reads it once"


def test_an_idle_worker_in_a_script_changes_nothing(site, client):
    send(client, "XGROUP CREATE a g $ MKSTREAM", "XGROUP CREATECONSUMER a g me")
    read = Reader(client)
    site.run(10)
    client.call("EVAL", "redis.call('XREADGROUP', 'GROUP', 'g', 'me', 'STREAMS', 'a', '>')", 1, "a")
    run_script(client, "SET c 1; DEL c")
    assert read() == ["set c string", "del c none"]


def test_a_user_needs_all_the_keys_and_the_stream(site, client):
    Reader(client)
    send(client, "ACL SETUSER app on >secret +@all %R~app:* %W~drop:* ~own:*")
    app = site.client(2)
    send(app, "AUTH app secret")
    for line in (
        "ADD own:log PREFIX app",
        "ADD own:log PREFIX drop:",
        "ADD app:log PREFIX app:",
        f"DROP {STREAM}",
    ):
        assert str(app.call("CHANGES", *line.split())).startswith("NOPERM"), line
    Reader(app, prefix="app:x", stream="own:log")
    assert [each[1] for each in app.call("CHANGES", "LIST")] == ["own:log"]


def test_bad_rules_are_refused(client):
    Reader(client, prefix="a")
    send(client, "SET text 1")
    for line, complaint in [
        ("s", "needs the name of a stream, and a PREFIX"),
        ("s PREFIX", "syntax error"),
        ("s PREFIX a MAXLEN 0", "MAXLEN needs a number"),
        ("s PREFIX a VALUES 9999999", "VALUES needs a number"),
        ("s PREFIX a DB 99", "out of range"),
        ("s PREFIX " + "x" * 40_000, f"limit is {CHANGE_RULES_MAX} rules"),
        ("text PREFIX a", "WRONGTYPE"),
        (f"{STREAM} PREFIX b", "Drop it first"),
    ]:
        assert complaint in str(client.call("CHANGES", "ADD", *line.split()))
    assert "transaction" in str(send(client, "MULTI", "CHANGES LIST", "DISCARD")[1])
    assert len(client.call("CHANGES", "LIST")) == 1


@checks(change_rules.MARKED_GAPS)
def test_a_standby_records_nothing_and_its_promotion_leaves_a_gap(client):
    read = Reader(client)
    send(client, "REDRAFT STANDBY BEGIN me there", "REDRAFT STANDBY ATTACH me")
    assert send(client, "SET a 1", f"XLEN {STREAM}") == ["OK", 1]
    send(client, "REDRAFT STANDBY PROMOTE")
    assert read() == ["gap interrupted"]
