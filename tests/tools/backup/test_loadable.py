"""A backup that is unpacked only in part gives the same keys as one that is unpacked whole."""

from __future__ import annotations

import random
import struct

import pytest

from redraft.accel.scan import key_slot
from redraft.base.databases import STANDBY_KEY
from redraft.commands.generic.dialects import Dialect, in_dialect
from redraft.commands.strings.uploads import upload_name
from redraft.storage.keyspace import loading
from redraft.tools.backup import log_footprint, state, stored_keys
from redraft.tools.backup.group_replay import GroupReplay
from redraft.tools.backup.state import open_backup
from redraft.tools.client import TransferError
from redraft.tools.transfer import rehearsal
from redraft.tools.transfer.loader import commands_in, is_lazy, pipelines
from redraft.tools.transfer.records import KeyRecord
from redraft.tools.transfer.rehearsal import Capacity, Rehearsal
from redraft.tools.transfer.values import commands_for
from redraft.topology.slots import SLOTS
from tests.support import campaign
from tests.support.transfer.loaded import empty_group, founded, loaded

KEYS = 300
SCRIPT = "return redis.call('APPEND', KEYS[1], redis.call('GET', KEYS[2]) or '')"


def named_writes(a, b):
    """Return lists of commands whose effects depend on the keys that they name."""
    return [
        [("APPEND", a, "+")], [("DEL", a, b)], [("RENAME", a, b)], [("MSETNX", a, 1, f"new{b}", 2)],
        [("MOVE", a, 1)], [("COPY", a, b, "DB", 1)], [("PERSIST", a)], [("PEXPIRE", a, 20)],
        [("EVAL", SCRIPT, 2, a, b)], [("BITOP", "NOT", a, b)],
        [("WATCH", b), ("MULTI",), ("APPEND", a, "!"), ("MOVE", a, 1), ("EXEC",)],
    ]  # fmt: skip


UNNAMED_WRITES = [
    ("SWAPDB", 0, 1), ("FLUSHDB",), ("REDRAFT", "SPLIT-GROUP", 1), ("REDRAFT", "MOVE-SLOTS", "0-999", 2),
    ("SORT", "{s}list", "GET", "{s}*", "STORE", "{s}sorted"),
]  # fmt: skip


@pytest.mark.slow
@pytest.mark.parametrize("seed", campaign.seeds(2, 30))
@pytest.mark.parametrize("names_bytes_max", [log_footprint.NAMES_BYTES_MAX, 1000])
def test_only_keys_that_the_log_uses_are_unpacked(site, monkeypatch, seed, names_bytes_max):
    rng, client = random.Random(seed), site.client()
    for database in (1, 0):
        client.call("SELECT", database)
        client.call(
            "MSET", *(word for key in range(0, KEYS, 1 + database) for word in (key, f"{database}.{key}"))
        )
    for words in [("RPUSH", "{s}list", 1), ("SET", "{s}1", "v")]:
        client.call(*words)
    for key in rng.sample(range(KEYS), 20):
        client.call("PEXPIRE", key, rng.choice((rng.randrange(1, 1000), 10**7)))
    writes = [
        each for _ in range(4) for at in range(11) for each in named_writes(*rng.sample(range(KEYS), 2))[at]
    ]
    if seed % 2:
        writes.append(UNNAMED_WRITES[seed // 2 % len(UNNAMED_WRITES)])

    def write(_node, words):
        if words[0] == "BACKUP-INSTANT" and writes:
            while writes:
                client.call(*writes.pop(0))
            site.run(rng.randrange(300))

    site.before_call = write
    site.back_up()
    with open_backup(site.backup_dir) as opened:
        expected = sorted(opened.records())
    monkeypatch.setattr(state, "MEMORY_BYTES_MAX", 0)
    monkeypatch.setattr(log_footprint, "NAMES_BYTES_MAX", names_bytes_max)
    unpacked, load = [], loading.load_keys
    monkeypatch.setattr(loading, "load_keys", lambda *of: (unpacked.extend(of[2]), load(*of)))
    with open_backup(site.backup_dir) as opened:
        assert loaded(opened.loadable()) == expected
        assert seed % 2 or 20 < len(unpacked) < KEYS // 2
        assert founded(opened) == expected


@pytest.mark.slow
@pytest.mark.parametrize("is_large", [False, True])
def test_first_states_have_whole_collections_in_unix_time_and_no_hidden_keys(site, monkeypatch, is_large):
    client, writes = site.client(), [("SADD", "used", "more"), ("RENAME", "renamed", "{renamed}2")]
    for key in ("used", "unused", "renamed"):
        client.call("SADD", key, *(f"{at:0100}" for at in range(300)))
        client.call("PEXPIRE", key, 10**7)
    client.call("HSETEX", "fields", "PX", 10**7, "FIELDS", 1, "a", 1)
    client.call("XGROUP", "CREATE", "empty", "g", 0, "MKSTREAM")
    for replica in (each for node in site.cluster.nodes.values() for each in node.replicas.values()):
        if key_slot(STANDBY_KEY) in replica.applier.keyspace.slots:
            group = GroupReplay(replica.applier)
            group.execute([b"SET", STANDBY_KEY, b"position"])
            group.execute(
                [b"REDRAFT", b"UPLOAD", b"%d" % key_slot(STANDBY_KEY), upload_name(1, 1, 1), b"0", b"x"]
            )
            assert replica.applier.keyspace.engine.slot_size(key_slot(STANDBY_KEY)) == 2
        replica.applier.clock_offset_ms = 5000

    def write(_node, words):
        while words[0] == "BACKUP-INSTANT" and writes:
            client.call(*writes.pop())

    site.before_call = write
    site.back_up()
    with open_backup(site.backup_dir) as opened:
        expected = sorted(opened.records())
    monkeypatch.setattr(state, "MEMORY_BYTES_MAX", 0 if is_large else state.MEMORY_BYTES_MAX)
    with open_backup(site.backup_dir) as opened:
        assert founded(opened) == expected
    assert len(expected) == 5


@pytest.mark.slow
@pytest.mark.parametrize("on_disk", [False, True])
def test_large_collections_are_read_and_rehearsed_in_parts(site, monkeypatch, tmp_path, on_disk):
    client, many = site.client(), [word for at in range(1100) for word in (at / 7, f"{at:0100}")]
    writes = [
        *((verb, verb, *many) for verb in ("HSET", "RPUSH", "SADD", "ZADD")),
        *(("XADD", "stream", at, "field", "v" * 60_000) for at in range(1, 8)),
        ("XGROUP", "CREATE", "stream", "g", 0), ("XGROUP", "CREATE", "stream", "unread", 3),
        ("XREADGROUP", "GROUP", "g", "c", "COUNT", 2, "STREAMS", "stream", ">"),
        ("XDEL", "stream", 7), ("PEXPIRE", "ZADD", 10**7),
    ]  # fmt: skip
    for words in writes:
        assert not isinstance(client.call(*map(str, words)), Exception)
    site.back_up()
    monkeypatch.setattr(stored_keys, "HELD_BYTES_MAX", 0)
    monkeypatch.setattr(rehearsal, "SCRATCH_BYTES_MAX", 0)
    with open_backup(site.backup_dir, tmp_path if on_disk else None) as opened:
        assert all(map(is_lazy, opened.loadable()))
        assert loaded(opened.loadable()) == sorted(opened.records())
        size = sum(each.size for each in opened.loadable())
        assert Rehearsal(Capacity(memory_bytes=1.01 * size)).run(opened.loadable(), lambda _: None) == 5
        for limit, text in [
            ({"memory_bytes": 0.9 * size}, "maxmemory"),
            ({"word_bytes": 59_999}, "'stream'"),
        ]:
            with pytest.raises(TransferError, match=text):
                Rehearsal(Capacity(**limit)).run(opened.loadable(), lambda _: None)


def test_a_stream_that_fits_one_restore_needs_no_other_permission():
    group = empty_group()
    for at in range(1, 3000):
        group.execute([b"XADD", b"stream", b"%d" % at, b"f", b"1"])
    assert commands_in(b"".join(pipelines(group.loadable(range(SLOTS), 0)))) == {b"restore": 1}


def test_deliveries_in_the_log_extend_the_snapshots_change_stream(site, monkeypatch):
    client = site.client()
    client.call("CHANGES", "ADD", "log", "PREFIX", "", "VALUES", 9)

    def write(_node, words):
        if words[0] == "BACKUP-INSTANT":
            client.call("MSET", "a", 1, "b", 2)
            client.call("CHANGES", "SYNC", "log")

    site.before_call = write
    site.back_up()
    assert client.call("XLEN", "log") == 3
    monkeypatch.setattr(state, "MEMORY_BYTES_MAX", 0)
    with open_backup(site.backup_dir) as opened:
        for records in loaded(opened.loadable()), founded(opened):
            dumped = in_dialect(records[-1].payload, Dialect.REDIS)
            assert dumped.decode("latin-1") == client.call("DUMP", "log")


@pytest.mark.parametrize("others", [0, 200])
def test_scores_of_negative_zero_are_kept(others):
    """Only a set that has left the compact encoding holds -0, and it may have shrunk since."""
    group, long = empty_group(), b"x" * 100
    members = [word for at in range(1 + others) for word in (b"-0", b"%d" % at)]
    for words in ([b"ZADD", b"z", b"1", long, *members], [b"ZREM", b"z", long]):
        group.execute(words)
    records = list(group.records(range(SLOTS), 0))
    assert records[0].payload.count(struct.pack("<d", -0.0)) == 1 + others
    assert loaded(group.loadable(range(SLOTS), 0)) == loaded(records) == records


@pytest.mark.parametrize("entries", [1, 4000])
def test_a_consumer_that_was_never_active_stays_so(entries):
    group, copy = empty_group(), empty_group()
    for _ in range(entries):
        group.execute(b"XADD x * f v".split())
    for line in (b"XGROUP CREATE x g 0", b"XGROUP CREATECONSUMER x g c"):
        group.execute(line.split())
    (key,) = group.loadable(range(SLOTS), 0)
    for words in commands_for(key) if isinstance(key, KeyRecord) else key.commands():
        copy.execute([each if isinstance(each, bytes) else b"%d" % each for each in words])
    question = b"XINFO CONSUMERS x g".split()
    assert copy.execute(question) == group.execute(question)
