"""The requests that C makes of records and RDB items create the same keys as those that Python makes."""

from __future__ import annotations

import random
import struct

import pytest

from redraft.accel.loading import ExpiryRule, encode_rdb_items, encode_records
from redraft.accel.payload import encode_string
from redraft.base.databases import STANDBY_KEY, prefix_of
from redraft.commands.rdb.compact_encodings import write_listpack
from redraft.commands.rdb.payload import SparseString
from redraft.commands.strings.uploads import upload_name
from redraft.replica.state.slot_guard import requests_of
from redraft.storage.engine.value_record import string_body, with_deadline
from redraft.tools.transfer.loader import pipelines
from redraft.tools.transfer.rdb_file import RdbFile
from redraft.tools.transfer.records import EncodedKeys
from redraft.tools.transfer.target import POSITION_KEY
from redraft.topology.slots import SLOTS
from tests.support import campaign
from tests.support.storage.engines import nonempty_slots
from tests.support.transfer.loaded import empty_group, loaded

INTEGERS = [b"%d" % (sign << bits) for bits in (0, 7, 12, 15, 23, 31, 62) for sign in (1, -1)]
WORDS = [b"", b"a", b"\r\n", b"007", b"x" * 63, b"y" * 64, *INTEGERS]
SCORES = [b"0", b"-0", b"-1.5", b"0.1", b"1e300", b"5e-324", b"inf", b"-inf"]


def listpack(*elements: bytes) -> bytes:
    return encode_string(write_listpack(list(elements)))


VALUES = [
    *((0, encode_string(word)) for word in WORDS[:12]),
    (0, SparseString(300, [(7, b"abc")]).encode()),
    (1, b"\2\1a\xc0\7"),
    (2, b"\2\1a\1b"),
    (4, b"\1\1a\1b"),
    (5, b"\2\1a%b\1b%b" % (struct.pack("<d", 0.1), struct.pack("<d", float("-inf")))),
    (11, encode_string(struct.pack("<II3h", 2, 3, -5, 1, 2))),
    (16, listpack(b"a", b"1", b"b", b"2", b"c", b"3")),
    (17, listpack(b"a", b"-1.5", b"b", b"2", b"c", b"3")),
    (18, b"\2\2%b\2%b" % (listpack(*INTEGERS), listpack(b"z" * 125, b"z" * 126))),
    (20, encode_string(struct.pack("<IH", 13, 2) + b"\xdf\xfe\2\xc1\0\2\xff")),
]
HINTS = [b"", b"\xfc" + struct.pack("<q", 10**13), b"\xf8\x41\0", b"\xf9\5"]


def file_of(items: bytes) -> RdbFile:
    return RdbFile(b"REDIS0011\xfe\0" + items + b"\xff" + bytes(8), "It", lambda _: None)


def commands_of(keys) -> list:
    commands = [each.words for each in requests_of(b"".join(pipelines(keys)))]
    for words in commands:
        if words[0] == b"ZADD":
            words[2::2] = [float(score).hex() for score in words[2::2]]
    return commands


def test_common_items_are_encoded_from_any_key_on():
    items = [hint + bytes([type_]) + b"\xc0\7" + value for hint in HINTS for type_, value in VALUES]
    file = file_of(b"".join(items) + b"\xfd\1\0\0\0\0\1k\1v" + items[0])
    assert [isinstance(each, EncodedKeys) for each in file.loadable(ExpiryRule())] == [True, False, True]
    assert file.keys == len(items) + 2
    for start in (0, 1, *range(len(items) - 1, file.keys + 1)):
        assert commands_of(file.loadable(ExpiryRule(), start)) == commands_of(list(file.records())[start:])


@pytest.mark.parametrize("seed", campaign.seeds(1, 50))
def test_a_changed_item_is_declined_or_means_the_same_to_python(seed):
    rng, taken = random.Random(seed), 0
    for type_, value in VALUES * 200:
        item = bytearray(rng.choice(HINTS) + bytes([type_]) + b"\1k" + value)
        at = rng.randrange(len(item))
        item[at] = (item[at] + rng.choice((1, -1, rng.randrange(256)))) % 256
        requests, end = encode_rdb_items(bytes(item), 0, 1, 1, ExpiryRule())
        assert commands_of([EncodedKeys(0, requests)]) == commands_of(file_of(item[:end]).records()), item
        assert encode_rdb_items(bytes(item[: rng.randrange(end or 1)]), 0, 1, 1, ExpiryRule()) == ([], 0)
        taken += len(requests)
    assert 1000 < taken < 4000


@pytest.mark.parametrize("seed", campaign.seeds(1, 20))
def test_small_records_are_encoded_unless_they_are_cut_off(seed):
    rng, group = random.Random(seed), empty_group()
    for number in range(200):
        words = rng.sample(rng.choice((WORDS, INTEGERS)), 4)
        verb, *arguments = rng.choice([
            (b"SET", words[0]), (b"INCRBY", rng.choice(INTEGERS)), (b"SETBIT", b"9", b"1"),
            (b"INCRBYFLOAT", b"2"), (b"HSET", *words), (b"SADD", *words), (b"RPUSH", *words),
            (b"ZADD", rng.choice(SCORES), words[0], rng.choice(SCORES), words[1]),
        ])  # fmt: skip
        group.execute([verb, b"%d" % number, *arguments])
        group.execute([b"PEXPIREAT", b"%d" % (number // 2), b"%d" % rng.randrange(1, 1 << 62)])
    keys = list(group.loadable(range(SLOTS), 0))
    assert {type(each) for each in keys} == {EncodedKeys}
    assert loaded(keys) == sorted(group.records(range(SLOTS), 0))
    records = [
        record for slot in nonempty_slots(group.keyspace) for _, record in group.keyspace.engine.items(slot)
    ]
    cut = [record[:end] for record in records for end in range(len(record))]
    assert not any(encode_records([b"k"] * len(cut), cut, ExpiryRule()))


def test_reserved_names_and_times_outside_the_rule_are_declined():
    names, body = [POSITION_KEY, STANDBY_KEY, prefix_of(1), upload_name(1, 1, 1)], string_body(b"v")
    assert encode_records(names, [body] * 4, ExpiryRule()) == [b""] * 4
    requests = encode_records([b"k"] * 3, [with_deadline(body, at) for at in (5, 6, 7)], ExpiryRule(5, 7, 10))
    assert commands_of([EncodedKeys(0, requests)]) == [[b"SET", b"k", b"v", b"PXAT", b"16"]]


@pytest.mark.parametrize(
    ("type_", "value"),
    [(5, b"\1\1a" + struct.pack("<d", -0.0)), (17, listpack(b"a", b"-0")), (17, listpack(b"a", b"-0.00"))],
)
def test_score_of_negative_zero_is_declined_and_kept(type_, value):
    item = bytes([type_]) + b"\1k" + value
    assert encode_rdb_items(item, 0, 1, 1, ExpiryRule()) == ([], 0)
    (record,) = loaded(file_of(item).records())
    assert record.contents == b"\5\1\1a" + struct.pack("<d", -0.0)
