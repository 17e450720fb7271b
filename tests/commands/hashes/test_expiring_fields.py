"""Fields that expire, while time passes: replicas on all engines against a model, and the work of entries."""

from __future__ import annotations

import random
from binascii import crc32
from collections import Counter
from contextlib import closing
from pathlib import Path

import hiredis
import pytest

from redraft.accel.scan import key_slot
from redraft.base.apply_format import EXPIRE_FIELDS_PER_COMMAND, EXPIRE_KEYS_MAX
from redraft.base.long_reply import whole
from redraft.base.resp import encode_request
from redraft.commands import semantics
from redraft.commands.collections.long_read import LongRead
from redraft.commands.hashes.expiring_fields import INDEX
from redraft.storage.engine.disk_member_map import DiskMemberMap
from redraft.storage.engine.layered_store import LayeredStore
from redraft.storage.keyspace.keyspace import ExpiredKeyError
from redraft.storage.stores import registry
from tests.rules import checks, raft_rules
from tests.support.campaign import runs, seeds
from tests.support.commands.replicated import FIELDS, LONG, ReplicatedGroup, check_consistent, contents

KEYS = ["{k}1", "{k}2", "other"]


class Group(ReplicatedGroup):
    """Takes words of any type, and parses the replies."""

    def __init__(self, path: Path, kinds=("hash",), seed: int = 0, keys=KEYS) -> None:
        super().__init__(sorted({key_slot(key.encode()) for key in keys}), kinds, path, random.Random(seed))
        self.version, self.clock_ms = semantics.NEWEST, 1000
        self.expire()

    def write(self, *words):
        return parsed(self.entry([encoded(words)])[0])

    def ask(self, *words):
        """Read as a node does: after an entry if it needs one."""
        try:
            return parsed(self.read([encoded(words)])[0])
        except ExpiredKeyError:
            self.write("WATCH", *KEYS)
            return parsed(self.read([encoded(words)])[0])

    def fill(self, key, fields, *options) -> None:
        words = [word for field in fields for word in (field, "v")]
        assert self.write("HSETEX", key, *options, "FIELDS", len(fields), *words) == 1


def encoded(words):
    return [word if isinstance(word, bytes) else str(word).encode() for word in words]


def parsed(reply):
    reader = hiredis.Reader(encoding="latin-1")
    reader.feed(reply)
    return reader.gets()


class Model:
    """What each key should have: values and deadlines by field, and its own deadline."""

    def __init__(self, group: Group, rng: random.Random) -> None:
        self.group, self.rng = group, rng
        self.hashes = {key: {} for key in KEYS}
        self.own = dict.fromkeys(KEYS)

    def settle(self) -> None:
        now = self.group.clock_ms
        for key, fields in self.hashes.items():
            is_over = self.own[key] is not None and self.own[key] <= now
            self.hashes[key] = {
                f: each for f, each in fields.items() if not is_over and (each[1] or 1e99) > now
            }
            self.own[key] = self.own[key] if self.hashes[key] else None

    def write(self) -> None:
        rng, write = self.rng, self.group.write
        key, other = rng.sample(KEYS, 2)
        fields, named = self.hashes[key], rng.sample(FIELDS, rng.choice((1, 2, 8)))
        at, value = self.group.clock_ms + rng.choice((0, 5, 5, 20, 20, 60)), rng.choice(["1"] * 3 + [LONG])
        listed, existing = ["FIELDS", len(named), *named], [field for field in named if field in fields]
        pairs, old = [word for f in named for word in (f, value)], [fields.get(f, [None])[0] for f in named]
        match rng.randrange(16):
            case 0 | 1 | 2 | 3:
                assert write("HSETEX", key, "PXAT", at, *listed[:2], *pairs) == 1
                fields.update(dict.fromkeys(named, (value, at)))
            case 4:
                assert write("HSETEX", key, "KEEPTTL", *listed[:2], *pairs) == 1
                fields.update({f: (value, fields.get(f, [0, None])[1]) for f in named})
            case 5:
                assert write("HSET", key, *pairs[:4]) == sum(f not in fields for f in named[:2])
                fields.update(dict.fromkeys(named[:2], (value, None)))
            case 6:
                assert write("HSETNX", key, named[0], value) == (old[0] is None)
                fields.setdefault(named[0], (value, None))
            case 7 if old[0] != LONG:
                total = int(old[0] or 0) + 1
                assert write("HINCRBY", key, named[0], 1) == total
                fields[named[0]] = str(total), fields.get(named[0], [0, None])[1]
            case 8:
                done = 1 if at > self.group.clock_ms else 2
                assert write("HPEXPIREAT", key, at, *listed) == [done if f in fields else -2 for f in named]
                fields.update({f: (fields[f][0], at) for f in existing})
            case 9:
                assert write("HGETEX", key, "PERSIST", *listed) == old
                fields.update({f: (fields[f][0], None) for f in existing})
            case 10:
                assert write("HDEL", key, *named) == len([fields.pop(f) for f in existing])
            case 11:
                assert write("PEXPIREAT", key, at + 15) == bool(fields)
                self.own[key] = at + 15
            case 12:
                assert write("PERSIST", key) == (self.own[key] is not None)
                self.own[key] = None
            case 13 if fields:
                is_copy = rng.random() < 0.5
                assert (
                    write("COPY", key, other, "REPLACE") if is_copy else write("RENAME", key, other) == "OK"
                )
                self.hashes[other], self.own[other] = dict(fields), self.own[key]
                self.hashes[key] = fields if is_copy else {}
            case 14 if rng.random() < 0.3:
                assert write("SET", key, 1, "XX") == ("OK" if fields else None)
                assert write("DEL", key) == bool(fields)
                fields.clear()

    def check(self) -> None:
        rng, key = self.rng, self.rng.choice(KEYS)
        ask, fields = rng.choice((self.group.ask, self.group.write)), self.hashes[key]
        values = {field: value for field, (value, _) in fields.items()}
        assert sorted(ask("SCAN", key_slot(key.encode()) << 48, "MATCH", key)[1]) == [key] * bool(fields)
        assert ask("HLEN", key) == len(fields)
        assert ask("TYPE", key) == ("hash" if fields else "none")
        assert ask("PEXPIRETIME", key) == (self.own[key] or -1 if fields else -2)
        assert ask("HMGET", key, *FIELDS) == list(map(values.get, FIELDS))
        times = [fields[field][1] or -1 if field in fields else -2 for field in FIELDS]
        assert ask("HPEXPIRETIME", key, "FIELDS", len(FIELDS), *FIELDS) == times
        scanned, drawn = ask("HSCAN", key, 0, "COUNT", 100)[1], ask("HRANDFIELD", key, 20, "WITHVALUES")
        for flat in (ask("HGETALL", key), scanned, drawn):
            assert sorted(zip(flat[::2], flat[1::2], strict=True)) == sorted(values.items())
        assert sorted(ask("HKEYS", key)) == sorted(fields)
        assert {ask("HRANDFIELD", key), *ask("HRANDFIELD", key, -5)} <= (fields.keys() or {None})


@pytest.mark.parametrize("seed", seeds(3, 60))
def test_replicas_have_the_fields_of_a_model(seed: int, tmp_path: Path, monkeypatch) -> None:
    """Entries remove few fields here, so many are hidden; replicas restart and load snapshots."""
    monkeypatch.setattr("redraft.storage.keyspace.keyspace.EXPIRE_FIELDS_PER_COMMAND", 1)
    monkeypatch.setattr("redraft.replica.request_batch.EXPIRE_KEYS_MAX", 2)
    rng = random.Random(seed)
    with closing(Group(tmp_path, ("hash", *registry.STORES), seed)) as group:
        model = Model(group, rng)
        for _ in range(250):
            group.clock_ms += rng.choice((0, 0, 1, 6))
            model.settle()
            rng.choice([model.write] * 8 + [model.check] * 2 + [group.expire])()
            if rng.random() < 0.05:
                group.disturb(group.expire)
                group.elect()
        assert len(set(group.digests())) == 1
        assert group.keyspace.expired_fields
        for replica in group.replicas:
            check_consistent(replica)
            assert not replica.keyspace.databases.with_fields


@pytest.mark.parametrize("value", ["v", LONG])
def test_hash_without_deadlines_is_stored_as_if_it_never_had_one(tmp_path: Path, value: str) -> None:
    group = Group(tmp_path)
    group.write("HSET", "other", "a", value, "b", "v")
    plain = contents(group.keyspace), group.keyspace.counts
    for end in (["HPERSIST", "other", "FIELDS", 1, "b"], ["HSET", "other", "b", "v"]):
        group.write("HEXPIRE", "other", 5, "FIELDS", 1, "b")
        assert contents(group.keyspace) != plain[0]
        group.write(*end)
        assert (contents(group.keyspace), group.keyspace.counts) == plain


@checks(raft_rules.FIELDS_EXPIRE_THROUGH_LOG)
@pytest.mark.parametrize("value", ["v", LONG])
def test_read_of_a_hash_with_an_expired_field_needs_an_entry(tmp_path: Path, value: str) -> None:
    """The entry counts even if its command fails, and the field is gone for an earlier clock too."""
    group = Group(tmp_path)
    group.write("HSET", "other", "lasting", value)
    group.fill("other", [f"f{number}" for number in range(50)], "PX", 10)
    group.clock_ms += 10
    for words in (["HGET", "other", "f1"], ["HLEN", "other"], ["EXISTS", "other"], ["KEYS", "*"]):
        with pytest.raises(ExpiredKeyError):
            group.read([encoded(words)])
    assert str(group.write("LPUSH", "other", 1)).startswith("WRONGTYPE")
    group.clock_ms -= 5
    assert parsed(group.read([[b"HKEYS", b"other"]])[0]) == ["lasting"]


@pytest.mark.parametrize("value", ["v", LONG], ids=["packed", "large"])
@pytest.mark.parametrize("own", [-1, 9000])
@pytest.mark.parametrize("words", [["SET"], ["MSETEX", 1]])
def test_string_in_place_of_a_hash_keeps_only_the_deadline_of_the_key(tmp_path, value, own, words) -> None:
    group = Group(tmp_path)
    group.write("HSETEX", "other", "PX", 10, "FIELDS", 1, "f", value)
    if own > 0:
        group.write("PEXPIREAT", "other", own)
    group.write(*words, "other", "text", "KEEPTTL")
    group.clock_ms += 10
    assert [group.ask("GET", "other"), group.ask("PEXPIRETIME", "other")] == ["text", own]


def test_client_removes_as_many_expired_fields_as_it_adds(tmp_path: Path) -> None:
    """So the hash does not grow, however far the leader's entries are behind."""
    group = Group(tmp_path)
    group.fill("other", ["lasting"])
    for turn in range(10):
        group.fill("other", range(600 * turn, 600 * turn + 600), "PX", 1)
        group.clock_ms += 1
    assert group.keyspace.expired_fields == 9 * 600


def test_field_named_like_the_index_cannot_meet_deadlines(tmp_path: Path) -> None:
    start = INDEX[4:] + b"t"
    field = start + (crc32(start) ^ 0xFFFFFFFF).to_bytes(4, "little")
    assert crc32(field) == 0xFFFFFFFF
    group = Group(tmp_path)
    group.write("HSET", "other", "a", LONG, field, 1)
    assert "CRC-32" in str(group.write("HEXPIRE", "other", 5, "FIELDS", 1, "a"))
    assert group.write("HGETDEL", "other", "FIELDS", 1, field) == ["1"]
    assert group.write("HEXPIRE", "other", 5, "FIELDS", 1, "a") == [1]
    assert "CRC-32" in str(group.write("HSET", "other", field, 1))
    assert group.write("HKEYS", "other") == ["a"]


@pytest.mark.parametrize("kind", ["hash", "rocksdb"])
@pytest.mark.parametrize("name", ["HKEYS", "HGETALL", "HLEN"])
def test_long_read_shows_its_moment_while_fields_are_removed(tmp_path, monkeypatch, kind, name) -> None:
    monkeypatch.setattr("redraft.commands.collections.collection.LONG_READ_MEMBERS", 8)
    monkeypatch.setattr("redraft.commands.collections.member_reader.SLICE_MEMBERS", 10)
    monkeypatch.setattr("redraft.replica.request_batch.EXPIRE_KEYS_MAX", 10)
    monkeypatch.setattr("redraft.commands.hashes.hash_commands.HIDDEN_COUNTED_MAX", 20)
    with closing(Group(tmp_path, (kind,))) as group:
        later = [f"later{number}" for number in range(100)]
        group.fill("other", later, "PX", 20)
        group.fill("other", ["lasting"])
        group.fill("other", [f"f{number}" for number in range(500)], "PX", 10)
        group.clock_ms += 10
        group.expire()
        if kind != "hash":
            group.replicas[0].checkpoint()
            group._restart(0)
        with monkeypatch.context() as patch:  # Counting must not need the memory to load all fields.
            patch.setattr(group.replicas[0].applier, "read_memory", 10_000)
            assert group.ask("HLEN", "other") == 101, "also where it can't be a long read"
        request = encode_request([name.encode(), b"other"])
        (reply,) = group.replicas[0].applier.read(request, [(1, 2)], group.clock_ms, in_pieces=True)
        assert isinstance(reply, LongRead) != ((kind, name) == ("hash", "HLEN"))
        while isinstance(reply, LongRead):
            group.clock_ms += 10
            group.expire()
            try:
                next(reply.slices)
            except StopIteration as end:
                reply = end.value
        found = parsed(whole(reply))
        assert found == 101 if name == "HLEN" else sorted(set(found) - {"v"}) == sorted(["lasting", *later])


@pytest.mark.slow
@checks(raft_rules.FIELDS_EXPIRE_THROUGH_LOG)
@pytest.mark.parametrize("kind", ["hash", *registry.STORES])
@pytest.mark.parametrize(("hashes", "lasting"), [(1, True), (1, False), (1000, True)])
def test_work_does_not_grow_with_the_fields_that_expire_at_once(tmp_path, monkeypatch, kind, hashes, lasting):
    """It is counted in removed fields, and on disk in the rows and members that are read or written."""
    total, work = runs(4000, 200_000), Counter()

    def counted_rows(*arguments, iterate=LayeredStore.iterate, **options):
        for row in iterate(*arguments, **options):
            work["rows"] += 1
            yield row

    def counted_write(*arguments, write=DiskMemberMap.write):
        work["rows"] += 1
        write(*arguments)

    def spent(action, *words):
        work.clear()
        before = group.keyspace.expired_fields
        return action(*words), group.keyspace.expired_fields - before, work["rows"]

    keys = [f"{{k}}{number}" for number in range(hashes)]
    with closing(Group(tmp_path, (kind,))) as group:
        for key in keys:
            group.fill(key, range(total // hashes), "PX", 10)
        if lasting:
            group.entry([encoded(["HSET", key, "lasting", 1]) for key in keys])
        if kind != "hash":
            group.replicas[0].checkpoint()
            group._restart(0)
        monkeypatch.setattr(LayeredStore, "iterate", counted_rows)
        monkeypatch.setattr(DiskMemberMap, "write", counted_write)
        group.clock_ms += 10
        reply, removed, rows = spent(group.write, "HINCRBY", keys[0], 3, 1)
        assert reply == 1
        assert removed <= (
            max(EXPIRE_FIELDS_PER_COMMAND + 1, total // hashes * (hashes > 1)) if lasting else total
        )
        assert rows < 300
        assert spent(group.ask, "HMGET", keys[0], 1, 2, 3) == ([None, None, "1"], 0, 0)
        assert spent(group.write, "HLEN", keys[0]) == (1 + lasting, 0, 0)
        if hashes == 1:
            group.clock_ms += 1
            assert spent(group.write, "RANDOMKEY")[:2] == (keys[0], EXPIRE_FIELDS_PER_COMMAND * lasting)
        while group.keyspace.next_deadline_ms() is not None:
            group.clock_ms += 1
            _, removed, rows = spent(group.expire)
            assert 0 < removed <= EXPIRE_KEYS_MAX + total // hashes * (hashes > 1)
            assert rows < 6 * EXPIRE_KEYS_MAX
        assert group.keyspace.expired_fields == total
        assert group.ask("HLEN", keys[0]) == 1 + lasting
        check_consistent(group.replicas[0])
