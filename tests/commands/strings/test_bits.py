"""Bit operations on strings longer than one chunk, compared with simple implementations."""

from __future__ import annotations

import random

import pytest

from redraft.commands.strings import bits

SIZES = [0, 1, bits.CHUNK_BYTES - 1, bits.CHUNK_BYTES, bits.CHUNK_BYTES + 1, 3 * bits.CHUNK_BYTES + 5]


def plain_bits(data: bytes) -> str:
    """Return the bits of a string as text."""
    return "".join(f"{byte:08b}" for byte in data)


@pytest.mark.parametrize("size", SIZES)
def test_count_ones_across_chunks(size: int) -> None:
    """Ranges may start and end within bytes and chunks."""
    data = random.Random(size).randbytes(size)
    text = plain_bits(data)
    assert bits.count_ones(memoryview(data)) == text.count("1")
    for first, last in ((0, size * 8 - 1), (3, size * 8 - 4), (size * 4 - 1, size * 4 + 9), (9, 8)):
        if first >= 0 and last < size * 8:
            assert bits.count_ones_between(memoryview(data), first, last) == text[first : last + 1].count("1")


@pytest.mark.parametrize("bit", [0, 1])
@pytest.mark.parametrize("size", SIZES[3:])
def test_find_bit_finds_a_single_bit(size: int, bit: int) -> None:
    """A single different bit is found at any position, but only within the range."""
    chance = random.Random(size + bit)
    last = size * 8 - 1
    edge = bits.CHUNK_BYTES * 8
    for position in (0, 7, 8, edge - 1, edge, edge + 8, last - 8, last, chance.randrange(last)):
        if position > last:
            continue
        data = bytearray(size) if bit else bytearray(b"\xff" * size)
        data[position >> 3] ^= 0x80 >> (position & 7)
        view = memoryview(bytes(data))
        assert bits.find_bit(view, bit, 0, last) == position
        assert bits.find_bit(view, bit, position, position) == position
        assert bits.find_bit(view, bit, position + 1, last) == -1
        assert position == 0 or bits.find_bit(view, bit, 0, position - 1) == -1


@pytest.mark.slow
@pytest.mark.parametrize("name", list(bits.COMBINATIONS))
def test_combine_extends_short_strings_with_zeros(name: bytes) -> None:
    """Strings of different lengths are combined byte by byte."""
    chance = random.Random(name)
    strings = [chance.randbytes(size) for size in chance.sample(SIZES, len(SIZES))]
    longest = max(map(len, strings))
    padded = [string.ljust(longest, b"\0") for string in strings]
    expected = bytes(bits.COMBINATIONS[name](column[0], column[1:]) for column in zip(*padded, strict=True))
    views = [memoryview(string) for string in strings]
    assert b"".join(bits.combine(bits.COMBINATIONS[name], views)) == expected


def test_fields_at_any_bit_offset() -> None:
    """A written field reads back, and the bits around it do not change."""
    chance = random.Random(7)
    data = bytearray(chance.randbytes(40))
    for _ in range(3000):
        width, number = chance.randint(1, 64), chance.getrandbits(64)
        offset = chance.randint(0, 320 - width)
        before = plain_bits(data)
        number &= (1 << width) - 1
        bits.write_field(data, offset, width, number)
        assert plain_bits(data) == before[:offset] + f"{number:0{width}b}" + before[offset + width :]
        assert bits.read_field(data, offset, width) == number


def test_field_past_the_end_reads_as_zeros() -> None:
    """The missing bits are zeros."""
    assert bits.read_field(memoryview(b"\xff"), 4, 8) == 0xF0
    assert bits.read_field(memoryview(b"\xff"), 800, 63) == 0
    assert bits.read_field(memoryview(b""), 3, 5) == 0
