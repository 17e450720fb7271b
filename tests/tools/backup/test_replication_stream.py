"""The order of the replication stream, and where it ends; tests/cluster/ has a real replica."""

from __future__ import annotations

import queue
import random
import threading

import hiredis
import pytest

from redraft.commands.generic.dialects import Dialect
from redraft.commands.rdb.payload import PayloadReader
from redraft.node.control import migration_driver
from redraft.node.snapshots import backup_pins
from redraft.tools.backup import propagation, replication_stream
from redraft.tools.backup.merged_logs import StreamError
from redraft.tools.backup.recipient import Recipient
from redraft.tools.client import TransferError
from redraft.tools.transfer.rdb_file import RdbFile
from tests.support import campaign
from tests.support.backup.bank import ACCOUNTS, Bank
from tests.support.backup.site import Site


def units_of(stream):
    """Return what two rounds bring: all that was acknowledged."""
    units = []
    for data in (*stream.round(), *stream.round()):
        reader = hiredis.Reader(encoding="latin-1")
        reader.feed(data)
        units.append([" ".join(words) for words in iter(reader.gets, False)])
    return units


def strings_of(path):
    records = RdbFile(path.read_bytes(), path.name, lambda _bytes: None).records()
    return {each.key.decode(): PayloadReader(each.payload[1:]).string().decode() for each in records}


def restored_list(line):
    reader = PayloadReader(line.split(" ", 3)[3].encode("latin-1")[1:])
    return [reader.string().decode() for _ in range(reader.length())]


def test_commands_are_sent_as_redis_would(site):
    """Reads and writes without an effect are left out; a transaction over all groups is one."""
    client = site.client()
    with site.stream() as stream:
        now_ms = site.unix_ms
        for line in (
            "MULTI|GET a|SET a 1|DEL none|EXEC|INCRBYFLOAT a 0.5|RPUSH l x y|BLPOP none l 0|SADD s m|SPOP s|"
            f"XADD x 5-* f v|SELECT 1|SET e 1 PXAT {now_ms + 400}|MULTI|MSET a 1 b 1|FLUSHDB|INCR c|EXEC|"
            f"SET e 2 PXAT {now_ms + 500}"
        ).split("|"):
            if line.startswith("BLPOP"):
                site.run(40)  # until the replica has the list: a pop on a workspace is sent as its effect
            elif line.startswith("SADD"):
                site.run(20)  # Writes to different groups are ordered only to the millisecond.
            client.call(*line.split())
        site.run(1000)
        assert units_of(stream) == [
            ["SELECT 0", "SET a 1"],
            *(["SET a 1.5"], ["RPUSH l x y"], ["LPOP l"], ["SADD s m"], ["SREM s m"], ["XADD x 5-0 f v"]),
            ["SELECT 1", f"SET e 1 PXAT {now_ms + 400}"],
            ["MULTI", "MSET b 1", "MSET a 1", "FLUSHDB", "INCR c", "EXEC"],
            [f"SET e 2 PXAT {now_ms + 500}"],
            ["DEL e"],
        ]


def test_newer_string_commands_are_sent_as_those_of_redis_7_0(site):
    """A replica only logs a command that it lacks."""
    client = site.client()
    with site.stream() as stream:
        time = f"PXAT {site.unix_ms + 90_000}"
        for line in (
            f"SET a 1 IFNE 2|SET a 2 IFEQ 3|INCREX a BYINT 6 {time}|MSETEX 2 {{a}}b 1 {{a}}c 2 {time}|"
            "BITOP OR {a}d a a|BITOP ANDOR {a}e {a}b a|DELIFEQ a 7|DELEX {a}b IFNE 2"
        ).split("|"):
            client.call(*line.split())
        assert units_of(stream) == [
            *(["SELECT 0", "SET a 1"], [f"SET a 7 {time}"]),
            ["MULTI", f"SET {{a}}b 1 {time}", f"SET {{a}}c 2 {time}", "EXEC"],
            *(["BITOP OR {a}d a a"], ["SET {a}e 1"], ["DEL a"], ["DEL {a}b"]),
        ]


def test_newer_stream_commands_are_sent_as_those_of_redis_7_0(site):
    """A duplicate, and what only serves IDMP, are left out."""
    client, late = site.client(), 9_000_000_000_000
    for line in f"XADD x 1 f v|XADD x 2 f v|XADD x {late} f v|XGROUP CREATE x g 0".split("|"):
        client.call(*line.split())
    client.call("XREADGROUP", "GROUP", "g", "c", "STREAMS", "x", ">")
    with site.stream() as stream:
        for line in (
            "XADD x IDMP p 1 * f v|XADD x IDMP p 1 * f v|XCFGSET x IDMP-MAXSIZE 5|XIDMPRECORD x p 2 1|"
            "XADD x KEEPREF MAXLEN 9 * f v|XACKDEL x g IDS 1 2|XTRIM x MINID 2 DELREF|"
            f"XNACK x g FAIL IDS 1 {late}|XDELEX x DELREF IDS 1 {late}-1"
        ).split("|"):
            client.call(*line.split())
        assert units_of(stream) == [
            *(["SELECT 0", f"XADD x {late}-1 f v"], [f"XADD x MAXLEN = 5 {late}-2 f v"]),
            ["MULTI", "XDEL x 2-0", "XACK x g 2-0", "EXEC"],
            ["MULTI", "XTRIM x MAXLEN = 3", "XACK x g 1-0", "EXEC"],
            [f"XCLAIM x g  0 {late}-0 TIME 0 RETRYCOUNT 1 FORCE JUSTID LASTID {late}-0"],
            [f"XDEL x {late}-1"],
        ]


def test_the_stream_ends_at_a_flush_of_some_slots(site):
    """Redis has no command for it."""
    with site.stream() as stream:
        assert site.client(port="primary_port").call("FLUSHALL") == "OK"
        with pytest.raises(StreamError, match="FLUSHALL was executed in some slots only"):
            units_of(stream)


def test_a_write_that_cannot_be_translated_ends_the_stream(site, monkeypatch):
    """A replica would only log the exception, as it does those of handlers."""
    monkeypatch.setattr(propagation, "commands_for", None)
    with site.stream() as stream:
        site.client().call("SET", "a", 1)
        with pytest.raises(TypeError):
            units_of(stream)


@pytest.mark.slow
@pytest.mark.parametrize("seed", campaign.seeds(1, 20))
def test_every_write_comes_once_and_no_half_of_a_transaction(tmp_path, monkeypatch, seed):
    """While clocks differ, slots migrate and a leader stops."""
    monkeypatch.setattr(migration_driver, "CLOCK_WAITS_MAX", 0)  # Slots move although a clock is ahead.
    rng = random.Random(seed)
    with Site(tmp_path, leader_wait_ms=1500, request_timeout_ms=1500) as site:
        bank, admin = Bank(site, rng), site.client()
        site.before_call = lambda _node, _words: rng.random() < 0.1 and bank.work()
        with site.stream() as stream:
            site.before_call = lambda _node, _words: None
            strings = strings_of(site.backup_dir / "dump.rdb")
            pushed = []

            def follow():
                for unit in units_of(stream):
                    for line in unit:
                        verb, *words = line.split()
                        if verb in {"INCRBY", "DECRBY"}:
                            amount = int(words[1]) * (1 if verb == "INCRBY" else -1)
                            strings[words[0]] = str(int(strings.get(words[0], 0)) + amount)
                        elif verb == "SET" and words[0] in ACCOUNTS:
                            strings[words[0]] = words[1]  # A contended transaction is sent as its effect.
                        elif verb == "SET":
                            assert words[0] not in strings
                            strings[words[0]] = ""
                        elif verb == "RPUSH":
                            pushed.append(words)
                        elif verb == "RESTORE":  # Likewise, the effect on a small list is its new value.
                            before = [each for each in pushed if each[0] == words[0]]
                            after = [[words[0], each] for each in restored_list(line)]
                            assert after[: len(before)] == before != after
                            pushed.extend(after[len(before) :])
                    bank.check(dict(strings))

            sent = []
            for change in (("SPLIT-GROUP", 2), ("MOVE-SLOTS", "11000-16383", 1)):
                site.put_ahead(3, 500)
                assert admin.call("REDRAFT", *change) > 0
                while bank.work() or site.cluster.nodes[1].api.migrations:
                    sent += ([key, str(len(sent))] for key in rng.choices("abcdef", k=5))
                    pushes = [("RPUSH", *each) for each in sent[-5:]]
                    for words in (("MULTI",), *pushes[:2], ("EXEC",), *pushes[2:]):
                        admin.call(*words)
                    if rng.random() < 0.05:
                        follow()
            site.cluster.paused.add(3)
            site.run(2000)
            admin.call("SET", -1, "")
            follow()
        assert sorted(pushed, key=lambda each: each[0]) == sorted(sent, key=lambda each: each[0])
        assert strings == {key: admin.call("GET", key) for key in admin.call("KEYS", "*[0-9]")}


def test_the_stream_ends_if_a_group_came_and_went_unread(site):
    """Its target would wait for it for ever, while the replica got the writes of the other groups."""
    admin, api = site.client(), site.cluster.nodes[1].api
    with site.stream() as stream:
        for change in (("SPLIT-GROUP", 1), ("MERGE-GROUPS", 4, 1)):
            assert admin.call("REDRAFT", *change) > 0
            assert site.cluster.run(20_000, until=lambda: not api.migrations)
        assert site.cluster.run(20_000, until=lambda: 4 not in site.cluster.nodes[1].gateways)
        with pytest.raises(StreamError, match="Group 4 was merged away"):
            units_of(stream)


def test_commands_that_differ_from_redis_are_sent_as_their_effect(site):
    """A replica would come to another result."""
    client = site.client()
    client.call("ZADD", "z", *(word for number in range(200) for word in (number, f"m{number}")))
    with site.stream() as stream:
        assert client.call("ZREMRANGEBYLEX", "z", "-", "[m0") == 1
        site.run(20)  # writes of different groups are in order to the millisecond
        client.call("BITFIELD", "b", "OVERFLOW", "SAT", "SET", "i8", 0, 65)
        assert [unit[-1] for unit in units_of(stream)] == ["ZREM z m0", "SET b A"]


def test_a_replica_gets_the_types_of_the_modules_that_it_has(site):
    """The stream ends before a transaction that has another."""
    client = site.client()
    with site.stream(recipient=Recipient(Dialect.VALKEY, ["ReJSON-RL"])) as stream:
        client.call("JSON.SET", "j", "$", 1)
        [[_select, sent]] = units_of(stream)
        assert sent.startswith("RESTORE j 0 ")
        for words in (("MULTI",), ("SET", "a", 1), ("BF.ADD", "b", "x"), ("EXEC",)):
            client.call(*words)
        with pytest.raises(TransferError, match="'b' has the type MBbloom--"):
            units_of(stream)


def test_the_logs_are_kept_however_long_the_file_takes(site, monkeypatch):
    """The nodes compact their logs meanwhile, and would have given up on a silent backup."""
    monkeypatch.setattr(backup_pins, "PIN_MS", 500)
    monkeypatch.setattr(replication_stream, "RENEW_S", 0.001)
    client, numbers, has_lasted = site.client(), iter(range(20)), threading.Event()

    def pass_time(_node, _words):
        if (number := next(numbers, None)) is None:
            has_lasted.set()
        else:
            client.call("SET", "b", number)
            client.call("SAVE")
            site.run(100)

    def write_slowly(*_):
        site.before_call = pass_time
        while not has_lasted.is_set():
            renew_pins(due.get(timeout=10))

    # The other thread only says when, because the nodes' tasks belong to this one.
    renew_pins, due = replication_stream.LogReader.renew_pins, queue.SimpleQueue()
    monkeypatch.setattr(replication_stream.LogReader, "renew_pins", lambda cluster: due.put(cluster))
    monkeypatch.setattr(replication_stream, "write_rdb", write_slowly)
    with site.stream() as stream:
        assert [unit[-1] for unit in units_of(stream)] == [f"SET b {number}" for number in range(20)]


def test_deliveries_of_changes_are_sent_as_stream_commands(site):
    client = site.client()
    client.call("CHANGES", "ADD", "log", "PREFIX", "", "MAXLEN", 1)
    with site.stream() as stream:
        client.call("SET", "a", 1)
        [(last, fields)] = client.call("XRANGE", "log", client.call("CHANGES", "SYNC", "log"), "+")
        added = f"XADD log {last} {' '.join(fields)}"
        assert ["MULTI", added, "XTRIM log MAXLEN = 1", "EXEC"] in [
            [each for each in unit if each != "SELECT 0"] for unit in units_of(stream)
        ]
