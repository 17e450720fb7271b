"""Stored values load under their own limits, and the check before a load says what is wrong with others."""

from __future__ import annotations

import json
import random
import struct
import tracemalloc

import pytest

from redraft.accel.payload import encode_length
from redraft.base.apply_format import JSON_BYTES_MAX, JSON_PIECES_MAX, JSON_VALUES_MAX
from redraft.base.databases import prefix_of
from redraft.base.limits import MIB
from redraft.commands.json import large_values, text
from redraft.commands.rdb.module_value import module_type, module_value
from redraft.commands.rdb.payload import LimitError, PayloadReader, add_footer
from redraft.commands.semantics import RELEASE_0_3
from redraft.commands.streams import stream_payload
from redraft.tools.client import TransferError
from redraft.tools.transfer.records import KeyRecord
from redraft.tools.transfer.rehearsal import Capacity, Rehearsal
from redraft.tools.transfer.values import commands_for, have_same_value
from tests.support.commands.executors import executed, new_context
from tests.support.commands.json_documents import ask, dump
from tests.support.commands.json_model import check_pieces


@pytest.fixture
def ctx():
    context = new_context()
    context.begin(now_ms=1000, write=True)
    return context


def document(version, *fields):
    return add_footer(module_value(module_type(b"ReJSON-RL", version), *fields))


def cbor(digits):
    return document(4, bytes.fromhex(digits))


def bloom(version, *fields):
    return add_footer(module_value(module_type(b"MBbloom--", version), *fields))


def record(payload):
    return KeyRecord(0, b"k", None, payload)


def rehearse(one, **limits):
    return Rehearsal(Capacity(**limits)).run([one], lambda _count: None)


def load(ctx, payload):
    """Load the key `k` as a restore does, and return the commands."""
    commands = [
        [w if type(w) is bytes else b"%d" % w for w in each] for each in commands_for(record(payload))
    ]
    assert not [reply for reply in executed(ctx, commands, 2) if reply.startswith(b"-")]
    return commands


ENCODED = {
    '{"b":[null,true,false],"a":"é"}': cbor("a2 6162 83f6f5f4 6161 62c3a9"),
    "[23,24,-257,18446744073709551615]": cbor("84 17 1818 390100 1bffffffffffffffff"),
    "[1.0,0.10000000149011612,0.1,null]": cbor("84 f93c00 fa3dcccccd fb3fb999999999999a f97e00"),
    "[[255],[-1],[65280],[-256],[]]": cbor("85 d84041ff d84841ff d8454200ff d84d4200ff d84040"),
    "[[4294967295],[-1]]": cbor("82 d84644ffffffff d84e44ffffffff"),
    "[[9223372036854775808],[-2]]": cbor("82 d847480000000000000080 d84f48feffffffffffffff"),
    "[0.3,3.14,-0.1563,2048.0]": cbor("d85448" + struct.pack("<4e", 0.3, 3.14159, -0.15625, 2048).hex()),
    "[0.1,-1.5]": cbor("da00010000 44 cd3d c0bf"),
    "[0.1,0.33333334,3.4028235e38]": cbor("d8554c" + struct.pack("<3f", 0.1, 1 / 3, 3.4028234e38).hex()),
    "[0.1]": cbor("d85648" + struct.pack("<d", 0.1).hex()),
    '{"a":[null,"s",0.5,-1,true]}': document(
        0, 32, 1, 128, b"a", 64, 5, 1, 2, b"s", 4, 0.5, 8, 2**64 - 1, 16, b"1"
    ),
}


@pytest.mark.parametrize("shown", ENCODED)
def test_binary_encodings_of_documents_are_read_from_release_0_4_on(ctx, shown):
    load(ctx, payload := ENCODED[shown])
    assert ask(ctx, "JSON.GET k") == shown
    assert have_same_value(record(payload), record(dump(ctx)))
    with pytest.raises(TransferError, match="complete the upgrade"):
        rehearse(record(payload), semantics=RELEASE_0_3)


def test_damaged_documents_are_refused_or_work(ctx):
    rng, replies = random.Random(1), set()
    for payload in list(ENCODED.values()) * 200:
        damaged = bytearray(payload[:-10])
        damaged[rng.randrange(10, len(damaged))] = rng.randrange(256)
        replies.add(ask(ctx, "RESTORE k 0", add_footer(bytes(damaged)), b"REPLACE")[:11])
        json.loads(ask(ctx, "JSON.GET k") or "null")
    assert replies == {"OK", "-ERR Bad da", "-ERR A JSON"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("make", "cause"),
    [
        (lambda: document(3, b'"%b"' % (b"x" * JSON_BYTES_MAX)), f"{JSON_BYTES_MAX} bytes"),
        (lambda: document(3, b"[%b0]" % (b"0," * JSON_VALUES_MAX)), f"{JSON_VALUES_MAX} values"),
        (lambda: document(3, text.write(dict.fromkeys(range(JSON_PIECES_MAX)))), "pieces"),
        (lambda: document(3, b"[" * 128 + b"]" * 128), "127 levels"),
        (lambda: cbor("81" * 5000), "127 levels"),
        (lambda: cbor(f"9a{JSON_VALUES_MAX:08x}" + "80" * JSON_VALUES_MAX), "values"),
        (lambda: document(0, 64, 2**60), "values"),
        (lambda: bloom(4, 0, 257, 5), "256 layers"),
        (lambda: bloom(4, 0, 1, 5, 2, 1, 0.1, 4, 4.8, 2**36, 0), "4294967296 bytes"),
        (lambda: bloom(1, 0, 1), "hashes of 64 bits"),
    ],
)
def test_an_error_names_the_limit(ctx, make, cause):
    with pytest.raises(TransferError, match=f"'k' is beyond a limit.*{cause}"):
        rehearse(record(payload := make()))
    assert cause in ask(ctx, "RESTORE k 0", payload)


@pytest.mark.parametrize(
    ("changes", "limits", "cause"),
    [
        ({"payload": document(3, b"[1,]")}, {}, "'k' is damaged"),
        ({"key": prefix_of(1) + b"k"}, {}, "reserves"),
        ({"database": 16}, {"databases": 16}, "`databases`"),
        ({}, {"word_bytes": 20}, "proto-max-bulk-len"),
        ({}, {"request_bytes": 40}, "client-query-buffer-limit"),
        ({}, {"memory_bytes": 30}, "maxmemory"),
    ],
)
def test_the_rehearsal_finds_what_a_cluster_refuses(changes, limits, cause):
    good = record(document(3, b"[1]"))
    assert rehearse(good) == 1
    with pytest.raises(TransferError, match=cause):
        rehearse(good._replace(**changes), **limits)


def test_a_document_at_its_limit_loads_although_its_new_form_is_larger(ctx, monkeypatch):
    """The name of each entry repeats the number of its object, which has more digits after a load."""
    for module in ("document", "payload"):
        monkeypatch.setattr(f"redraft.commands.json.{module}.JSON_BYTES_MAX", 80_000)
    ask(ctx, "JSON.SET k $", text.write({"s": "", "o": dict.fromkeys(range(1000), 0)}))
    ask(ctx, "JSON.SET k $.s", text.write("x" * 58_000))
    number = 0
    while ask(ctx, f"JSON.SET k $.o.n{number} 0") == "OK":
        number += 1
    load(ctx, payload := dump(ctx))
    check_pieces(ctx, b"k")
    assert dump(ctx) == payload
    ctx.begin(now_ms=1000, write=True, version=RELEASE_0_3)
    assert "is limited to" in ask(ctx, "RESTORE old 0", payload)


def test_the_work_of_loading_does_not_grow_with_depth(ctx, monkeypatch):
    value, written, write = [0.5, True, None, {}, "é\n"] * 2000, [], text.write
    for _ in range(100):
        value = [*range(70), value]
    data = write(value)
    assert large_values.measure(value, {}) == len(data)
    monkeypatch.setattr(text, "write", lambda each: written.append(write(each)) or written[-1])
    assert ask(ctx, "RESTORE k 0", document(3, data)) == "OK"
    assert sum(map(len, written)) < 10 * len(data)


def test_a_sparse_filter_is_never_unpacked_whole(ctx):
    ask(ctx, "BF.INSERT k CAPACITY 50000000 ITEMS a b c")
    payload = dump(ctx)
    tracemalloc.start()
    try:
        commands = load(ctx, payload)
        assert tracemalloc.get_traced_memory()[1] < 8 * MIB
    finally:
        tracemalloc.stop()
    assert sum(len(words[-1]) for words in commands) < 30_000
    assert dump(ctx) == payload


def test_compressed_bits_are_read_across_blocks_and_count_against_the_limit():
    packed, size = b"\6abcdefg" + b"\xe0\xff\6" * 1000, 264_007
    data = b"\xc3" + encode_length(len(packed)) + encode_length(size) + packed
    offsets, parts = zip(*PayloadReader(data).sparse_string(size, 1024).parts, strict=True)
    assert (offsets, b"".join(parts)) == (tuple(range(0, size, 1024)), PayloadReader(data).string())
    with pytest.raises(LimitError):
        PayloadReader(data, room=size - 1).sparse_string(size, 1024)


def test_encoding_2_of_a_filter_is_read_from_release_0_4_on():
    assert rehearse(record(payload := bloom(2, 0, 1, 4, 10, 0.1, 4, 4.8, 64, 6, bytes(8), 0))) == 1
    ctx = new_context()
    ctx.begin(now_ms=1000, write=True, version=RELEASE_0_3)
    assert ask(ctx, "RESTORE k 0", payload) == "-ERR Bad data format"


@pytest.mark.parametrize("part_bytes", [0, 500, 2000])
def test_groups_and_producers_are_loaded_in_parts(ctx, monkeypatch, part_bytes):
    monkeypatch.setattr(stream_payload, "METADATA_BYTES_MAX", part_bytes)
    for number in range(20):
        ask(ctx, f"XADD k IDMP p{number % 3} {number} * f v")
    for group in "gh":
        ask(ctx, f"XGROUP CREATE k {group} 0")
        for consumer in "abac":
            ask(ctx, f"XREADGROUP GROUP {group} {consumer} COUNT 7 STREAMS k >")
    assert (ask(ctx, "XNACK k g FAIL IDS 2 1000-9 1000-2"), ask(ctx, "XDEL k 1000-4")) == (2, 1)
    payload, groups = dump(ctx), ask(ctx, "XINFO GROUPS k")
    parts = [words for words in load(ctx, payload) if words[0] == b"RESTORE"]
    assert len(parts) > 3
    assert (dump(ctx), ask(ctx, "XINFO GROUPS k")) == (payload, groups)
    executed(ctx, parts[1:], 2)
    assert (dump(ctx), ask(ctx, "XINFO GROUPS k")) == (payload, groups)


def test_a_long_string_loads_within_the_smallest_budget():
    payload = add_footer(b"\0" + encode_length(40 * MIB) + bytes(40 * MIB))
    assert rehearse(record(payload), request_memory=16 * MIB) == 1


def test_every_number_that_redraft_writes_is_loaded():
    doubles = struct.unpack("<20000d", random.Random(1).randbytes(160_000))
    numbers = [each for each in doubles if abs(each) < float("inf")]
    numbers += [10.0**power / 3 for power in range(-25, 25)] + [5e-324, -0.0, 2.0**64, 2**64 - 1, -(2**63)]
    assert rehearse(record(document(3, text.write(numbers)))) == 1
