"""Bloom filters: their promises, their cost, their limits, and their formats."""

from __future__ import annotations

import random
import struct
import zlib
from collections.abc import Iterator
from itertools import pairwise

import pytest

from redraft.base.apply_format import BLOOM_PIECE_BYTES, LAYERS_MAX
from redraft.commands import semantics
from redraft.commands.bloom import bloom_filter, layout
from redraft.commands.context import Context
from redraft.commands.rdb.payload import add_footer
from redraft.tools.transfer.records import KeyRecord
from redraft.tools.transfer.replicated_commands import translate
from redraft.tools.transfer.values import commands_for, have_same_value
from tests.support.campaign import seeds
from tests.support.commands.executors import check_counts, executed, new_context, sequenced
from tests.support.commands.newer_servers import Engines, drawn_requests
from tests.support.commands.oracle import check_alike, requests_of
from tests.support.commands.short_replies import ask

REPLIES = """
    BF.INFO f > -ERR not found | BF.CARD f > :0 | BF.EXISTS f a > :0 | BF.SCANDUMP f 0 > -ERR not found
    BF.INSERT f NOCREATE ITEMS a > -ERR not found | BF.LOADCHUNK f 9 a > -ERR not found
    BF.LOADCHUNK f 1 a > -ERR received bad data | BF.RESERVE f x 1 > -ERR bad error rate
    BF.RESERVE f 1 1 > -ERR error rate must be in the range (0.000000, 1.000000)
    BF.RESERVE f 0.1 x > -ERR bad capacity | BF.RESERVE f 0.1 1 EXPANSION > -ERR no expansion
    BF.RESERVE f 0.1 0 > -ERR capacity must be in the range [1, 1073741824]
    BF.RESERVE f 0.1 1 EXPANSION 2 NONSCALING > -Nonscaling filters cannot expand
    BF.INSERT f ERROR 2 ITEMS a > -Bad error rate | BF.INSERT f CAPACITY 0 ITEMS a > -Bad capacity
    BF.INSERT f EXPANSION x ITEMS a > -Bad expansion | BF.INSERT f BAD > -Unknown argument received
    BF.INSERT f NOCREATE ITEMS > -ERR wrong number of arguments for 'bf.insert' command
    BF.ADD f a > :1 | BF.ADD f a > :0 | BF.MADD f a b b > *3,:0,:1,:0 | BF.MEXISTS f b c > *2,:1,:0
    BF.RESERVE f 0.1 1 > -ERR item exists | BF.CARD f > :2 | TYPE f > +MBbloom-- | OBJECT ENCODING f > $3,raw
    BF.INFO f size > *1,:240 | BF.INFO f x > -Invalid information value | BF.SCANDUMP f 145 > *2,:0,$0,
    BF.LOADCHUNK f 146 a > -ERR invalid offset - no link found | BF.LOADCHUNK f 1 aa > -ERR received bad data
    BF.LOADCHUNK f 146 aa > -ERR invalid chunk - Too big for current filter
    BF.INSERT g CAPACITY 2 EXPANSION 0 ITEMS a b c d > *3,:1,:1,-ERR non scaling filter is full
    BF.ADD g c > -ERR non scaling filter is full | BF.ADD g a > :0 | BF.INFO g EXPANSION > *1,$-1
    BF.DEBUG f > *2,$6,size:2,$73,bytes:144 bits:1152 hashes:8 hashwidth:64 capacity:100 size:2 ratio:0.005
    SET s 1 > +OK | BF.EXISTS s a > :0 | SCAN 0 TYPE mbbloom-- MATCH f > *2,$1,0,*1,$1,f
"""
"""Requests with the replies of RedisBloom 8.8, whose lines end with commas here."""


@pytest.fixture
def ctx() -> Iterator[Context]:
    ctx = new_context()
    ctx.begin(now_ms=1000, write=True)
    yield ctx
    check_counts(ctx.keyspace)


def items(prefix: bytes, count: int) -> list[bytes]:
    return [b"%b%d" % (prefix, number) for number in range(count)]


def chunks_of(ctx: Context, key: str) -> list[tuple[bytes, bytes]]:
    chunks, iterator = [], 0
    while True:
        iterator, data = ask(ctx, f"BF.SCANDUMP {key} {iterator}")
        if not iterator:
            return chunks
        chunks.append((b"%d" % iterator, data))


def test_replies_are_those_of_redisbloom(ctx: Context) -> None:
    for line in REPLIES.replace("\n", "|").split("|"):
        if line.strip():
            request, expected = line.strip().split(" > ")
            [reply] = executed(ctx, requests_of(request), 2)
            assert reply[:-2].replace(b"\r\n", b",") == expected.encode(), request
    assert ask(ctx, "BF.ADD s a") == ask(ctx, "BF.CARD s") == ask(ctx, "GET f") == "WRONGTYPE Op"
    in_resp3 = executed(ctx, requests_of("BF.MADD f a c | BF.EXISTS f c | BF.INFO g EXPANSION"), 3)
    assert in_resp3 == [b"*2\r\n#f\r\n#t\r\n", b"#t\r\n", b"%1\r\n+Expansion rate\r\n_\r\n"]


@pytest.mark.parametrize("fast", [True, False], ids=["C", "Python"])
def test_sizes_hashes_and_formats_are_those_of_redisbloom(fast: bool) -> None:
    """These bytes are from RedisBloom 8.8, which has compressed its payload."""
    ctx = new_context(fast=fast)
    ctx.begin(now_ms=1000, write=True)
    ask(ctx, "BF.INSERT a ERROR 0.1 CAPACITY 10 ITEMS item1")
    header = (
        "0100000000000000 01000000 05000000 02000000 0800000000000000 4000000000000000 0100000000000000"
        "9a9999999999a93f 4af7d49edef01840 05000000 0a00000000000000 00"
    )
    assert chunks_of(ctx, "a") == [(b"1", bytes.fromhex(header)), (b"9", bytes.fromhex("0108008000042000"))]
    payload = bytes.fromhex(
        "07813016e5a289bef8040201020102050202024064047b14ae47e17a743f020804e9862fb2350e2640024480020005c33a40"
        "90010000a0000002a007e006000001e0010f0080e0010a0100402003e00a000020e002130010e0020be002000008e0020b00"
        "04e0020b60000100000201000e00a8fafc35ab3b8e07"
    )
    assert (ask(ctx, "RESTORE theirs 0", payload), ask(ctx, "BF.ADD ours item1")) == (b"OK", 1)
    assert have_same_value(KeyRecord(0, b"", None, payload), KeyRecord(0, b"", None, ask(ctx, "DUMP ours")))
    assert ask(ctx, "DUMP theirs") == ask(ctx, "DUMP ours")
    ask(ctx, "BF.MADD grown", *items(b"", 30_000))
    assert ask(ctx, "BF.INFO grown")[1::2] == [51100, 135744, 9, 29719, 2]
    assert zlib.crc32(ask(ctx, "DUMP grown")[:-10]) == 1164331


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(3, 60))
def test_all_engines_and_three_groups_agree(engines_on_demand: Engines, seed: int) -> None:
    """In replies and contents, through checkpoints; filters are also copied and renamed between groups."""
    forms = """
        BF.RESERVE <key> 0.01 <capacity> | BF.INSERT <key> CAPACITY <capacity> <scaling> ITEMS <item> <item>
        BF.ADD <key> <item> | BF.MADD <key> <item> <item> <item> | BF.MEXISTS <key> <item> <item> | DUMP <key>
        BF.INFO <key> | BF.LOADCHUNK <key> <iterator> <item> | BF.SCANDUMP <key> <iterator> | DEL <key>
        RENAME <key> <key> | COPY <key> <key> REPLACE | EXPIRE <key> 100 | TTL <key> | MEMORY USAGE <key>
    """
    pools = {"capacity": "1|3|5000", "scaling": "|NONSCALING", "iterator": "0|1|3|1026", "item": "<n><n>"}
    requests = drawn_requests(seed, 100, forms, n="1|2|3|4", **pools)
    (first, *executors), nodes = engines_on_demand()
    sequence = sequenced(requests, 2 + seed % 2, 1000)
    expected = first.carry_out(sequence)
    for executor in executors:
        check_alike(executor.name, requests, executor.carry_out(sequence), expected, expected.replies)
    for node in nodes:
        told = node.play([(1, words) for words in requests], sequence.proto, 1000)
        assert [reply for _, reply in told[: len(requests)]] == expected.replies, node.kind


@pytest.mark.slow
@pytest.mark.parametrize("rate", [0.1, 0.01, 0.001])
@pytest.mark.parametrize("options", ["20000 NONSCALING", "500"], ids=["full", "grown"])
def test_no_false_negatives_and_few_false_positives(ctx: Context, rate: float, options: str) -> None:
    """The rate is that which was asked for, within the noise of the sample; and it is not far lower."""
    ask(ctx, f"BF.RESERVE f {rate} {options}")
    added = ask(ctx, "BF.MADD f", *items(b"in", 20_000))
    assert ask(ctx, "BF.CARD f") == sum(added)
    assert all(ask(ctx, "BF.MEXISTS f", *items(b"in", 20_000)))
    expected = rate * 40_000
    assert expected / 2 < sum(ask(ctx, "BF.MEXISTS f", *items(b"out", 40_000))) < expected + 4 * expected**0.5


@pytest.mark.parametrize("seed", seeds(5, 100))
def test_many_items_at_once_are_like_one_after_the_other(ctx: Context, seed: int) -> None:
    """Also where layers fill up, with repetitions and false positives."""
    rng = random.Random(seed)
    drawn = rng.choices(items(b"", 150), k=200)
    for key in "ab":
        ask(ctx, f"BF.RESERVE {key} 0.2 {1 + seed % 7} EXPANSION {1 + seed % 3}")
    assert ask(ctx, "BF.MADD a", *drawn) == [ask(ctx, "BF.ADD b", item) for item in drawn]
    assert ask(ctx, "DUMP a") == ask(ctx, "DUMP b")


def test_filter_of_a_gigabyte_costs_only_the_pieces_of_its_items(ctx: Context) -> None:
    assert ask(ctx, "BF.RESERVE f 0.01 800000000") == b"OK"
    assert ask(ctx, "BF.INFO f SIZE")[0] > 1 << 30
    assert ask(ctx, "MEMORY USAGE f") < 300
    assert ask(ctx, "BF.ADD f a") == ask(ctx, "BF.EXISTS f a") == 1
    assert 8 * BLOOM_PIECE_BYTES < ask(ctx, "MEMORY USAGE f") < 10 * BLOOM_PIECE_BYTES
    payload = ask(ctx, "DUMP f")
    assert (ask(ctx, "RESTORE g 0", payload), ask(ctx, "BF.EXISTS g a")) == (b"OK", 1)
    ctx.begin(now_ms=1000, write=True, version=semantics.RELEASE_0_3)
    assert (ask(ctx, "DUMP f"), ask(ctx, "RESTORE h 0", payload)) == ("ERR The valu", "ERR Bad data")


def test_limits_refuse_a_command_and_change_nothing(ctx: Context, monkeypatch: pytest.MonkeyPatch) -> None:
    assert ask(ctx, "BF.RESERVE f 1e-9 1000000000") == "ERR could no"
    ask(ctx, "BF.MADD f", *items(b"", 90))
    before = ask(ctx, "DUMP f")
    for limit, value in (("PROBES_MAX", 5000), ("BLOOM_PIECES_MAX", 2)):
        with monkeypatch.context() as patched:
            patched.setattr(bloom_filter, limit, value)
            assert ask(ctx, "BF.MADD f", *items(b"more", 500)) == "ERR That is "
            assert ask(ctx, "BF.MADD new", *items(b"more", 500)) == "ERR That is "
        assert (ask(ctx, "DUMP f"), ask(ctx, "EXISTS new")) == (before, 0)


def test_filter_stops_growing_at_its_limits(ctx: Context, monkeypatch: pytest.MonkeyPatch) -> None:
    """The first item without room has the last reply."""
    replies = ask(ctx, "BF.INSERT f CAPACITY 1 EXPANSION 1 ITEMS", *items(b"", 2 * LAYERS_MAX))
    assert replies[:-1].count(1) == LAYERS_MAX == ask(ctx, "BF.INFO f MAXSCALEDCAPACITY")
    assert "as large as a filter can be" in str(replies[-1])
    monkeypatch.setattr(layout, "FILTER_BYTES_MAX", 1000)
    assert ask(ctx, "BF.MADD g", *items(b"", 1000)).count(1) == 300


@pytest.mark.parametrize(
    ("line", "reply"),
    [
        ("BF.INFO f ERROR", b"$4\r\n0.01\r\n"),
        ("BF.INFO f TIGHTENING", b"$3\r\n0.5\r\n"),
        ("BF.INSERT g TIGHTENING 0.9", b"-ERR only a TIGHTENING of 0.5"),
        (f"BF.INSERT g TIGHTENING 0.5 SEED {'s' * 32} VALIDATESCALETO 1000000", b"*0\r\n"),
        ("BF.INSERT g VALIDATESCALETO 10000000000", b"-ERR provided VALIDATESCALETO causes"),
        ("BF.INSERT g NONSCALING VALIDATESCALETO 1", b"-ERR cannot use NONSCALING and"),
        ("BF.INSERT g TIGHTENING 1", b"-ERR (0 < tightening ratio range < 1)"),
        ("BF.INSERT g SEED short", b"-ERR invalid seed"),
        ("BF.RESERVE g 0.1 10 NONSCALNIG", b"-ERR syntax error"),
    ],
)
def test_options_of_valkey_are_taken(ctx: Context, line: str, reply: bytes) -> None:
    assert executed(ctx, requests_of(f"BF.ADD f a | {line}"), 2)[1].startswith(reply)


def test_chunks_of_any_size_and_order_give_the_same_filter(ctx: Context) -> None:
    """They replace what was there; an import loads them too."""
    ask(ctx, "BF.INSERT f CAPACITY 1000 ITEMS", *items(b"", 5000))
    (_, header), *chunks = chunks_of(ctx, "f")
    assert ask(ctx, "BF.LOADCHUNK g 1", header) == b"OK"
    empty, rng, parts = ask(ctx, "MEMORY USAGE g"), random.Random(1), []
    for iterator, data in chunks:
        cuts = sorted({0, len(data), *rng.sample(range(len(data)), 5)})
        parts += [(int(iterator) - len(data) + b, data[a:b]) for a, b in pairwise(cuts)]
    for make in (lambda data: b"\xff" * len(data), lambda data: bytes(len(data)), bytes):
        for iterator, data in rng.sample(parts, len(parts)):
            assert ask(ctx, f"BF.LOADCHUNK g {iterator}", make(data)) == b"OK"
        assert (ask(ctx, "MEMORY USAGE g") == empty) == (make(b"a") == b"\0")
    dumped = KeyRecord(0, b"h", None, ask(ctx, "DUMP f"))
    for words in commands_for(dumped):
        ask(ctx, *words)
    assert ask(ctx, "RESTORE i 0", dumped.payload) == b"OK"
    for key in "ghi":
        assert (ask(ctx, f"DUMP {key}"), ask(ctx, f"MEMORY USAGE {key}")) == (
            dumped.payload,
            ask(ctx, "MEMORY USAGE f"),
        )
    ask(ctx, "BF.ADD g other")
    assert not have_same_value(dumped, dumped._replace(payload=ask(ctx, "DUMP g")))


@pytest.mark.parametrize("seed", seeds(3, 100))
def test_damaged_header_or_payload_is_refused_or_works(ctx: Context, seed: int) -> None:
    """No handler raises, whatever the numbers are."""
    rng = random.Random(seed)
    ask(ctx, "BF.INSERT f CAPACITY 2 ITEMS a b c d")
    extremes = [struct.pack("<d", each) for each in (0, 1, 0.999999999, float("nan"), float("inf"), 5e-324)]
    header, contents, refused = chunks_of(ctx, "f")[0][1], ask(ctx, "DUMP f")[:-10], 0
    for _ in range(100):
        for data in (header, contents):
            at, junk = rng.randrange(len(data)), rng.choice([*extremes, b"\xff" * 4, *[rng.randbytes(1)] * 6])
            damaged = data[:at] + junk + data[at + len(junk) :] if rng.random() < 0.9 else data[:at]
            ask(ctx, "DEL g")
            words = ("BF.LOADCHUNK g 1", damaged) if data is header else ("RESTORE g 0", add_footer(damaged))
            reply = ask(ctx, *words)
            assert reply in (b"OK", "ERR received", "ERR Bad data", "ERR A Bloom ")
            refused += reply != b"OK"
            for line in ("BF.MADD g 1 2 3 4 5 6", "BF.INFO g", "BF.SCANDUMP g 1"):
                ask(ctx, line)
    assert 100 < refused < 200


def test_import_goes_on_after_an_item_that_a_full_filter_has_refused(ctx: Context) -> None:
    """RedisBloom replicates that command too."""
    ask(ctx, "BF.INSERT f CAPACITY 1 NONSCALING ITEMS a")
    [reply] = executed(ctx, translate([b"bf.add", b"f", b"b"], 0), 2)
    assert reply == b"*1\r\n-ERR non scaling filter is full\r\n"


def test_entry_of_an_older_version_knows_no_filters(ctx: Context) -> None:
    ask(ctx, "BF.ADD f a")
    payload = ask(ctx, "DUMP f")
    ctx.begin(now_ms=1000, write=True, version=semantics.RELEASE_0_2)
    assert (ask(ctx, "BF.ADD g a"), ask(ctx, "RESTORE g 0", payload)) == ("ERR unknown ", "ERR Bad data")


def test_a_nearly_empty_filter_has_a_small_payload(ctx: Context) -> None:
    """Or one BF.RESERVE would make an export, which runs beside the node, take many times 4 GiB."""
    ask(ctx, "BF.RESERVE f 0.01 50 EXPANSION 32768")
    ask(ctx, "BF.MADD f", *map(str, range(60)))
    size = sum(len(data) for _, data in chunks_of(ctx, "f")[1:])
    for last in (b"\0", b"\1"):  # without the last piece, and with it
        assert ask(ctx, f"BF.LOADCHUNK f {1 + size}", last) == b"OK"
        payload = ask(ctx, "DUMP f")
        assert len(payload) < size // 10
        assert ask(ctx, "RESTORE g 0", payload, "REPLACE") == b"OK"
        assert chunks_of(ctx, "g") == chunks_of(ctx, "f")
