"""Counting in C does what its Python twin does."""

from __future__ import annotations

import random
import struct
from collections.abc import Iterator, Sequence
from typing import Final
from zlib import crc32

import pytest
from hypothesis import given
from hypothesis import strategies as st

from redraft.accel import usage
from redraft.accel.scan import configure
from redraft.accel.usage import COUNTER_NEW, KeyRanges, Rules, _counter, _find, _score, count_use
from redraft.base.long_reply import LongReply, Reply, head_of
from redraft.base.resp import encode_request
from redraft.commands.table.all_commands import scan_table
from redraft.server.diagnostics.command_stats import KEY_RANGES
from tests.accel.scan_twin import key_slot, words_and_keys

_QUEUED_AT: Final = 4


def count_commands_python(
    data: bytes, ranges: KeyRanges, is_folded: bool = False, /
) -> tuple[dict[bytes, int], bytes]:
    counts: dict[bytes, int] = {}
    uses = []
    for words in _requests(bytes(data), is_folded=is_folded):
        name = words[0].lower()
        if name in ranges and ranges[name] is None and len(words) > 1:
            name += b"|" + words[1].lower()
        if (found := ranges.get(name)) is not None:
            first, last, step = found
            counts[name] = counts.get(name, 0) + 1
            uses += words[first : last + 1 or None : step] if first else []
    return counts, uses_of_python(uses)


def _requests(data: bytes, *, is_folded: bool) -> Iterator[list[bytes]]:
    for _command, words, _keys in words_and_keys(data):
        if is_folded and words[0] == b"EXEC" and len(words) > _QUEUED_AT:
            yield from ([b"MULTI"], *_requests(words[_QUEUED_AT], is_folded=False), [b"EXEC"])
        else:
            yield words


def uses_of_python(keys: list[bytes]) -> bytes:
    return b"".join([struct.pack("<II", crc32(key), key_slot(key)) for key in keys])


def uses_by_group_python(uses: bytes, group_of_slot: list[int]) -> dict[int, bytearray]:
    found: dict[int, bytearray] = {}
    for crc, slot in struct.iter_unpack("<II", uses):
        found.setdefault(group_of_slot[slot], bytearray()).extend(struct.pack("<II", crc, slot))
    return found


def notable_replies_python(replies: Sequence[Reply], size_min: int, /) -> list[int]:
    return [
        at
        for at, reply in enumerate(replies)
        if head_of(reply).startswith(b"-") or 0 <= size_min <= len(reply)
    ]


def record_uses_python(table: bytearray, uses: bytes, slots: bytes, rules: Rules, seed: int) -> int:
    with memoryview(table).cast("Q") as cells:
        for crc, slot in struct.iter_unpack("<II", uses):
            if slot >= len(slots) or not slots[slot]:
                continue
            at, mark = _find(cells, crc, slot, rules)
            counter = COUNTER_NEW
            if rules.by_frequency and cells[at] >> 40 == mark:
                counter, seed = count_use(_counter(cells[at], rules), rules.log_factor, seed)
            cells[at] = mark << 40 | counter << 32 | rules.clock
    return seed


def scores_of_python(table: bytearray, keys: list[bytes], rules: Rules) -> list[int]:
    with memoryview(table).cast("Q") as cells:
        return [_score(cells[_find(cells, crc32(key), key_slot(key), rules)[0]], rules) for key in keys]


WORDS = st.sampled_from(
    [b"GET", b"mset", b"XINFO", b"stream", b"del", b"blpop", b"ttl", b"", b"x" * 40, b"xinfo|stream"]
)


@given(st.lists(st.lists(WORDS, max_size=6), max_size=10))
def test_commands_are_counted_alike(requests):
    configure(scan_table())
    data = b"".join(map(encode_request, requests))
    assert usage.count_commands(data, KEY_RANGES) == count_commands_python(data, KEY_RANGES)
    for end in range(len(data)):  # for the sanitizers
        usage.count_commands(data[:end], KEY_RANGES)


@given(st.lists(st.lists(WORDS, max_size=6), max_size=4))
def test_folded_transaction_counts_as_it_was_sent(requests):
    configure(scan_table())
    queued = b"".join(map(encode_request, requests))
    folded = encode_request([b"EXEC", b"1", b"1", b"2", queued, b"7", b"watched"]) + queued
    sent = encode_request([b"MULTI"]) + queued + encode_request([b"EXEC"]) + queued
    for count in (usage.count_commands, count_commands_python):
        assert count(folded, KEY_RANGES, True) == count_commands_python(sent, KEY_RANGES)
    for end in range(len(folded)):  # for the sanitizers
        usage.count_commands(folded[:end], KEY_RANGES, True)


@given(
    st.lists(st.sampled_from([b"", b"-ERR\r\n", b":-1\r\n", LongReply.of(b"$2\r\n", [b"ab\r\n"])])),
    st.integers(-1, 9),
)
def test_errors_and_large_replies_are_found_alike(replies, size_min):
    assert usage.notable_replies(replies, size_min) == notable_replies_python(replies, size_min)


@pytest.mark.parametrize("by_frequency", [False, True])
def test_uses_are_recorded_alike(by_frequency):
    """In a table that is too small, with a clock that wraps around."""
    rng, tables, seed = random.Random(1), (bytearray(256), bytearray(256)), 0
    slots = bytes(rng.random() < 0.9 for _ in range(16384))
    for clock in range(-300, 300, 3):
        rules = usage.Rules(clock % 2**32, by_frequency, rng.choice((0, 1, 10)), rng.choice((0, 20)))
        keys = [b"%d" % rng.expovariate(0.05) for _ in range(rng.randrange(30))]
        expected = record_uses_python(tables[1], uses_of_python(keys), slots, rules, seed)
        seed = usage.record_uses(tables[0], usage.uses_of(keys), slots, rules, seed)
        assert (seed, tables[0]) == (expected, tables[1])
        assert usage.scores_of(tables[0], keys, rules) == scores_of_python(tables[1], keys, rules)


@given(st.lists(st.binary(max_size=2), max_size=40), st.sampled_from([1, 3, 1000]))
def test_uses_are_sorted_by_group_alike(keys, groups):
    uses, group_of_slot = usage.uses_of(keys), [slot * groups // 16384 for slot in range(16384)]
    found = usage.uses_by_group(uses, group_of_slot)
    assert list(found.items()) == list(uses_by_group_python(uses, group_of_slot).items())
    assert sum(map(len, found.values())) == len(uses)


@pytest.mark.parametrize("sort", [usage.uses_by_group, uses_by_group_python])
def test_a_use_of_an_unknown_slot_is_an_error(sort):
    with pytest.raises(IndexError):
        sort(usage.uses_of([b"", b"a"]), [1])
