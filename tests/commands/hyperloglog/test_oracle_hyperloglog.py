"""HyperLogLog commands, compared with redis-server: replies and stored strings are the same."""

from __future__ import annotations

import random

import pytest
from hypothesis import given

from redraft.accel.hyperloglog import pack
from tests.support.accel.hyperloglog_twin import register_of
from tests.support.campaign import runs, seeds
from tests.support.commands.oracle import (
    Oracle,
    compare,
    context,
    execute_one,
    generated,
    now_ms,
    requests_of,
    run,
)  # fmt: skip
from tests.support.commands.redis_changes import as_in_7_0
from tests.support.commands.strategies import sequences
from tests.support.requests.hyperloglog import REQUESTS, SCRIPTS


def values_of(*keys: bytes) -> list[list[bytes]]:
    """Return requests for all stored values."""
    return [[b"GET", key] for key in keys]


@pytest.mark.parametrize("name", SCRIPTS)
def test_hyperloglog_script_gets_redis_replies(oracle: Oracle, proto: int, name: str) -> None:
    """For each script."""
    compare(oracle, requests_of(SCRIPTS[name]), proto)


@generated
@given(requests=sequences(REQUESTS))
def test_generated_hyperloglog_sequence_gets_redis_replies(
    oracle: Oracle, proto: int, requests: list[list[bytes]]
) -> None:
    """For generated sequences; the stored strings are the same too."""
    compare(oracle, [*requests, *values_of(b"a", b"b", b"c")], proto)


def element_at(index: int, rank: int) -> bytes:
    """Return an element of eight bytes for a register and a rank, by inverting the hash."""
    word, factor = 1 << 64, 0xC6A4A7935BD1E995
    inverse = pow(factor, -1, word)
    hashed = index | 1 << (13 + rank)
    hashed = (hashed ^ hashed >> 47) * inverse % word
    hashed = (hashed ^ hashed >> 47) * inverse % word
    block = (hashed ^ 0xADC83B19 ^ 8 * factor % word) * inverse % word
    return ((block ^ block >> 47) * inverse % word).to_bytes(8, "little")


def test_element_at_raises_the_given_register() -> None:
    """Other tests depend on it."""
    for index, rank in ((0, 1), (16383, 50), (77, 33)):
        assert register_of(element_at(index, rank)) == (index, rank)


@pytest.mark.parametrize("seed", seeds(1, 6))
def test_adjacent_runs_are_split_and_merged_as_by_redis(oracle: Oracle, seed: int) -> None:
    """The bytes are the same after each step."""
    chance = random.Random(seed)
    near, ranks = chance.choice([6, 30, 200, 16384]), chance.choice([2, 3, 32])
    first = chance.choice([0, 16384 - near, (16384 - near) // 2])
    requests = []
    for _ in range(400):
        element = element_at(first + chance.randrange(near), chance.randint(1, ranks))
        requests += [[b"PFADD", b"h", element], *values_of(b"h")]
    compare(oracle, requests, 2)


@pytest.mark.parametrize("seed", seeds(1, 6))
def test_merge_joins_runs_as_redis_does(oracle: Oracle, seed: int) -> None:
    """For adjacent registers that a merge raises in order, up to the conversion to dense."""
    chance = random.Random(seed)
    near, ranks = chance.choice([50, 500, 1500, 2500]), chance.choice([1, 2, 4])
    requests = []
    for key in (b"a", b"b", b"c"):
        places = [(chance.randrange(near), chance.randint(1, ranks)) for _ in range(near // 2)]
        requests.append([b"PFADD", key, *(element_at(*each) for each in places)])
    requests += [[b"PFMERGE", b"d", b"a"], [b"PFMERGE", b"a", b"b"], [b"PFMERGE", b"b", b"c", b"a"]]
    requests += [[b"PFMERGE", b"c", b"d"], *values_of(b"a", b"b", b"c", b"d"), [b"PFCOUNT", b"a"]]
    compare(oracle, requests, 2)


@pytest.mark.parametrize("rank", [31, 32, 33, 50])
def test_large_rank_makes_a_sketch_dense(oracle: Oracle, rank: int) -> None:
    """The sparse encoding has ranks up to 32; a merge can bring a larger one too."""
    requests = [[b"PFADD", b"h", b"a", b"b"], [b"PFCOUNT", b"h"], [b"PFADD", b"h", element_at(500, rank)]]
    requests += [
        *values_of(b"h"),
        [b"PFADD", b"h", element_at(500, 7)],
        [b"PFADD", b"h", element_at(16383, 9)],
    ]
    requests += [[b"PFADD", b"i", b"c"], [b"PFMERGE", b"i", b"h"], [b"PFCOUNT", b"i"], *values_of(b"h", b"i")]
    compare(oracle, requests, 2)


@pytest.mark.parametrize("seed", seeds(1, 3))
def test_growing_sketch_has_redis_bytes(oracle: Oracle, seed: int) -> None:
    """Element by element, from empty through sparse to dense."""
    chance = random.Random(seed)
    requests = []
    for number in range(3000):
        requests.append([b"PFADD", b"h", chance.randbytes(chance.randrange(20))])
        if number % 50 == 0:
            requests += [*values_of(b"h"), [b"PFCOUNT", b"h"], *values_of(b"h")]
    compare(oracle, requests, 2)


@pytest.mark.slow
def test_counts_of_many_elements_equal_redis(oracle: Oracle) -> None:
    """Far beyond the capacity of the sparse encoding."""
    requests = []
    for step in range(runs(12, 60)):
        requests.append(
            [b"PFADD", b"h", *(b"%d" % number for number in range(step * 5000, step * 5000 + 5000))]
        )
        requests.append([b"PFCOUNT", b"h"])
    compare(oracle, [*requests, *values_of(b"h")], 2)


@pytest.mark.parametrize("seed", seeds(1, 8))
def test_merged_sketches_equal_redis(oracle: Oracle, seed: int) -> None:
    """Sparse with sparse, around the size limit, and sparse with dense in both directions."""
    chance = random.Random(seed)
    sizes = [chance.choice([10, 100, 300, 600, 900, 1100]) for _ in range(3)]
    requests = [
        [b"PFADD", key, *(b"%d" % chance.randrange(4000) for _ in range(size))]
        for key, size in zip((b"a", b"b", b"c"), sizes, strict=True)
    ]
    if seed % 4 == 3:
        requests.append([b"PFADD", b"b", *(b"%d" % number for number in range(5000))])
    requests += [[b"PFCOUNT", b"a", b"b", b"c"], [b"PFMERGE", b"d", b"a", b"c"], *values_of(b"d")]
    requests += [[b"PFMERGE", b"a", b"b"], [b"PFMERGE", b"b", b"c"], [b"PFMERGE", b"c"]]
    requests += [*values_of(b"a", b"b", b"c"), [b"PFCOUNT", b"a"], [b"PFCOUNT", b"b", b"d"]]
    compare(oracle, requests, 2)


def test_any_registers_are_counted_as_by_redis(oracle: Oracle) -> None:
    """For dense sketches with arbitrary registers, including large ranks and few zeros."""
    chance = random.Random(5)
    requests = []
    for most in (1, 2, 3, 5, 20, 40, 51):
        registers = bytes(chance.randint(0, most) for _ in range(16384))
        dense = b"HYLL" + bytes(11) + b"\x80" + pack(registers)
        requests += [[b"SET", b"h", dense], [b"PFCOUNT", b"h"], [b"PFCOUNT", b"h", b"h"], *values_of(b"h")]
        requests += [[b"PFADD", b"h", b"x"], [b"PFMERGE", b"g", b"h"], *values_of(b"h", b"g")]
    compare(oracle, requests, 2)


SPARSE = b"HYLL\x01" + bytes(10) + b"\x80"


@pytest.mark.parametrize(
    "data",
    [
        SPARSE,
        SPARSE + b"\x7f\xfe",
        SPARSE + b"\x7f\xff\x00",
        SPARSE + b"\x7f\xff\x80",
        SPARSE + b"\x00" * 20,
        SPARSE + b"\x83" * 4097,
        b"HYLL\x00" + bytes(10) + b"\x80" + bytes(12287),
        b"HYLL\x00" + bytes(10) + b"\x80" + bytes(12289),
        b"HYLL\x02" + bytes(10) + b"\x80" + b"\x7f\xff",
        b"HYLM\x01" + bytes(10) + b"\x80" + b"\x7f\xff",
        SPARSE[:15],
    ],
    ids=lambda data: data[:24].hex(),
)
def test_corrupt_sketch_is_refused_as_by_redis(oracle: Oracle, data: bytes) -> None:
    """The string does not change."""
    requests = [[b"SET", b"h", data], [b"PFCOUNT", b"h"], [b"PFCOUNT", b"h", b"g"], [b"PFMERGE", b"g", b"h"]]
    requests += [[b"EXISTS", b"g"], [b"PFMERGE", b"h"], *values_of(b"h")]
    requests += [[b"SET", b"s", b"no sketch"], [b"RPUSH", b"l", b"x"]]
    requests += [[name, *keys, other] for name in (b"PFCOUNT", b"PFMERGE") for other in (b"s", b"l")
                 for keys in ([b"h"], [b"d", b"h"], [b"h", b"d"])]  # fmt: skip
    requests += [[b"PFADD", b"h", element_at(16383, 2)], *values_of(b"h")]
    compare(oracle, requests, 2)


@pytest.mark.parametrize("runs", [b"\x7f", b"\x84\x7f", b"\x7f\xfe\x40", b"\x7f\xfe\x40\x01", b"\x83" * 5000])
def test_sketch_with_a_wrong_run_is_corrupt(runs: bytes) -> None:
    """For a run that is too long or truncated, every command returns an error."""
    ctx = context()
    add = [b"PFADD", b"h", *(element_at(index, 2) for index in (0, 1, 16382, 16383))]
    replies = run(ctx, [[b"SET", b"h", SPARSE + runs], [b"PFCOUNT", b"h"], [b"PFMERGE", b"h"], add], 2)
    assert [reply[:11] for reply in replies[1:]] == [b"-INVALIDOBJ"] * 3
    assert execute_one(ctx, [b"GET", b"h"]).endswith(runs + b"\r\n")


def test_sketch_of_an_impossible_set_is_corrupt() -> None:
    """Registers that no elements can produce are refused, without a division by zero."""
    ctx = context()
    dense = b"HYLL" + bytes(11) + b"\x80" + b"\xff" * 12288
    assert run(ctx, [[b"SET", b"h", dense], [b"PFCOUNT", b"h"]], 2)[1].startswith(b"-INVALIDOBJ")


def test_valid_cached_estimate_is_returned(oracle: Oracle) -> None:
    """Without reading the registers, even if they are corrupt."""
    data = b"HYLL\x01\0\0\0" + (12345).to_bytes(8, "little")
    requests = [[b"SET", b"h", data], [b"PFCOUNT", b"h"], [b"OBJECT", b"ENCODING", b"h"], *values_of(b"h")]
    requests += [[b"SET", b"h", data + b"\x7f\xff"], [b"PFCOUNT", b"h"], [b"OBJECT", b"ENCODING", b"h"]]
    requests += [[b"SET", b"h", data + b"\x7f\xff"], [b"PFADD", b"h"], [b"OBJECT", b"ENCODING", b"h"]]
    requests += [[b"PFADD", b"h", b"x"], *values_of(b"h"), [b"PFCOUNT", b"h"], *values_of(b"h")]
    compare(oracle, requests, 2)


def test_sketches_are_restored_across_servers(oracle: Oracle) -> None:
    """DUMP and RESTORE work in both directions, for both encodings."""
    for size in (5, 500, 5000):
        oracle.reset(2)
        ctx = context()
        add = [b"PFADD", b"h", *(b"%d" % number for number in range(size))]
        run(ctx, [add], 2)
        oracle.ask(add)
        ours = execute_one(ctx, [b"DUMP", b"h"]).split(b"\r\n", 1)[1][:-2]
        theirs = as_in_7_0(oracle.ask([b"DUMP", b"h"]).split(b"\r\n", 1)[1][:-2])
        assert oracle.ask([b"RESTORE", b"r", b"0", ours]) == b"+OK\r\n"
        assert run(ctx, [[b"RESTORE", b"r", b"0", theirs]], 2) == [b"+OK\r\n"]
        for ask in (oracle.ask, lambda words, ctx=ctx: execute_one(ctx, words)):
            assert ask([b"GET", b"r"]) == ask([b"GET", b"h"])
            assert ask([b"PFCOUNT", b"r"]) == ask([b"PFCOUNT", b"h"])


def test_pfcount_as_a_read_writes_nothing() -> None:
    """The reply is Redis's, but only an entry stores the estimate."""
    ctx = context()
    run(ctx, [[b"PFADD", b"h", b"a", b"b"]], 2)
    before = execute_one(ctx, [b"GET", b"h"])
    ctx.begin(now_ms=now_ms(), write=False)
    assert execute_one(ctx, [b"PFCOUNT", b"h"]) == b":2\r\n"
    assert execute_one(ctx, [b"GET", b"h"]) == before
    ctx.begin(now_ms=now_ms(), write=True)
    assert execute_one(ctx, [b"PFCOUNT", b"h"]) == b":2\r\n"
    assert execute_one(ctx, [b"GET", b"h"]) != before
    assert not ctx.bugs
