"""The log's record format: golden bytes, and C against Python on valid, torn and corrupt batches."""

from __future__ import annotations

import random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from redraft.accel import record as crecord
from redraft.accel.record import (
    BATCH_HEADER_BYTES,
    BATCH_RECORDS_MAX,
    SCAN_BATCHES_MAX,
    ScanCursor,
    ScanStatus,
)
from tests.accel import record_twin as pyrecord
from tests.rules import checks, storage_rules
from tests.support.accel.records import Record, unsealed
from tests.support.campaign import runs

SEED = 0x12345678

records = st.tuples(
    st.integers(0, 2**32 - 1),
    st.integers(0, 255),
    st.integers(0, 255),
    st.integers(0, 2**64 - 1),
    st.integers(0, 2**64 - 1),
    st.binary(max_size=70),
)


def segment(batches: list[list[Record]], first: int = 1, seed: int = SEED) -> bytearray:
    """Return sealed batches, one after the other."""
    content, chain = bytearray(), seed
    for sequence, records_of in enumerate(batches, first):
        batch = unsealed(sequence, records_of)
        chain = pyrecord.batch_seal(batch, seed, chain, max(sequence - 2, 0))
        content += batch
    return content


def same_scan(window: bytes | bytearray, cursor: ScanCursor) -> pyrecord.Scanned:
    """Scan with both implementations and check that they agree."""
    other = ScanCursor(cursor.seed, cursor.chain, cursor.sequence, cursor.bound, cursor.position)
    found = pyrecord.batch_scan(window, cursor)
    assert crecord.batch_scan(window, other) == found
    assert other == cursor
    return found


def test_crc32c_is_castagnoli() -> None:
    """The check value of the CRC catalogue, and vectors of RFC 3720 B.4."""
    vectors = {
        b"123456789": 0xE3069283,
        bytes(32): 0x8A9136AA,
        b"\xff" * 32: 0x62A8AB43,
        bytes(range(32)): 0x46DD794E,
        b"": 0,
    }
    for data, expected in vectors.items():
        assert pyrecord.crc32c(data) == crecord.crc32c(data) == expected


@given(st.binary(max_size=300), st.integers(0, 7), st.integers(0, 300))
def test_crc32c_implementations_agree(data: bytes, shift: int, split: int) -> None:
    """Whatever the alignment, and in one step or two."""
    data = data[shift:]
    expected = pyrecord.crc32c(data)
    assert crecord.crc32c(data) == expected
    assert crecord.crc32c_table(data) == expected
    assert crecord.crc32c(data[split:], crecord.crc32c(data[:split])) == expected


def test_batch_has_golden_bytes() -> None:
    """The format on disk may not change without a new version."""
    batch = unsealed(7, [(3, 1, 2, 5, 9, b"hello"), (4, 2, 0, 6, 1, b"")])
    assert crecord.batch_seal(batch, SEED, 0xCAFE, 6) == int.from_bytes(batch[85:89], "little")
    assert batch.hex(" ", 4) == (
        "78104961 feca0000 07000000 00000000 06000000 00000000 58000000 00000000 02000000 52524442 "
        "ad069ffc 936e542e 05000000 03000000 01020000 00000000 05000000 00000000 09000000 00000000 "
        "68656c6c 6f7553ba 9983f8f3 0c000000 00040000 00020000 00000000 00060000 00000000 "
        "00010000 00000000 00000000"
    )


@given(st.lists(st.lists(records, max_size=4), min_size=1, max_size=4))
def test_seal_implementations_agree(batches: list[list[Record]]) -> None:
    """Both produce the same bytes and the same chain."""
    chain = SEED
    for sequence, records_of in enumerate(batches, 1):
        native, python = (unsealed(sequence, records_of) for _ in range(2))
        assert crecord.batch_seal(native, SEED, chain, 0) == pyrecord.batch_seal(python, SEED, chain, 0)
        chain = pyrecord.batch_seal(python, SEED, chain, 0)
        assert native == python


@given(st.lists(st.lists(records, max_size=4), max_size=4), st.integers(1, 2**63))
def test_scan_returns_what_was_sealed(batches: list[list[Record]], first: int) -> None:
    """Every record at its offset, in order; then the end."""
    content = segment(batches, first)
    found = same_scan(content + bytes(64), ScanCursor(SEED, SEED, first))
    assert found.status is ScanStatus.END
    expected = [record for records_of in batches for record in records_of]
    columns = (found.groups, found.types, found.terms, found.indexes, found.offsets, found.lengths)
    for (group, of_type, kind, term, index, data), row in zip(
        expected, zip(*columns, strict=True), strict=True
    ):
        assert row[:4] == (group, of_type << 8 | kind, term, index)
        assert content[row[4] + 40 : row[4] + 40 + row[5]] == data
    assert crecord.records_verify(content, SEED, found.offsets) == -1
    assert pyrecord.records_verify(content, SEED, found.offsets) == -1


@checks(storage_rules.C_MATCHES_PYTHON)
@settings(max_examples=runs(75, 300))
@given(
    st.lists(st.lists(records, max_size=3), min_size=1, max_size=4),
    st.lists(st.tuples(st.integers(0, 2000), st.integers(0, 255)), max_size=3),
    st.integers(0, 2000),
    st.integers(0, 6),
)
def test_scan_implementations_agree_on_damaged_batches(
    batches: list[list[Record]], changes: list[tuple[int, int]], length: int, bound: int
) -> None:
    """With any changed bytes, length and bound both stop at the same place for the same reason."""
    content = segment(batches)
    for place, value in changes:
        content[place % len(content)] = value
    window = bytes(content[: length % (len(content) + 1)] if length % 2 else content)
    same_scan(window, ScanCursor(SEED, SEED, 1, bound))
    for position in (0, 3, 8, 50):
        for durable in (0, 1, 2):
            expected = pyrecord.claim_find(window, position, SEED, durable, bound)
            assert crecord.claim_find(window, position, SEED, durable, bound) == expected
    offsets = list(range(0, len(window) + 20, 13))
    assert crecord.records_verify(window, SEED, offsets) == pyrecord.records_verify(window, SEED, offsets)


@settings(max_examples=runs(75, 300))
@given(st.binary(max_size=200), st.integers(0, 220))
def test_scan_implementations_agree_on_random_bytes(window: bytes, position: int) -> None:
    """Bytes that were never a log, from any position."""
    same_scan(window, ScanCursor(SEED, SEED, 1, 0, position))
    assert crecord.claim_find(window, position, SEED, 0) == pyrecord.claim_find(window, position, SEED, 0)


@given(st.lists(st.lists(records, max_size=3), min_size=1, max_size=3), st.integers(0, 8), st.data())
def test_scan_detects_every_flipped_bit(batches: list[list[Record]], bit: int, data: st.DataObject) -> None:
    """The scan stops before the end of the batch with the flipped bit."""
    content = segment(batches)
    place = data.draw(st.integers(0, len(content) - 1))
    content[place] ^= 1 << bit % 8
    cursor = ScanCursor(SEED, SEED, 1)
    assert same_scan(content + bytes(40), cursor).status in (ScanStatus.INVALID, ScanStatus.MORE)
    assert cursor.position <= place


def test_scan_names_the_group_of_a_bad_record() -> None:
    """If only the data of a record is corrupt, its offset and group are known."""
    content = segment([[(9, 1, 0, 1, 1, b"x" * 50), (8, 1, 0, 1, 1, b"y" * 50)]])
    content[content.index(b"yy")] ^= 1
    found = same_scan(content, ScanCursor(SEED, SEED, 1))
    assert (found.status, found.failed_group, found.failed_offset) == (ScanStatus.INVALID, 8, 40 + 90)


@pytest.mark.slow
@pytest.mark.parametrize("variant", [crecord, pyrecord])
def test_scan_stops_when_its_columns_are_full(variant: object) -> None:
    """With more batches or records than one call returns, the next call continues without a gap."""
    many = [[(1, 1, 0, 1, index, b"")] * 5 for index in range(BATCH_RECORDS_MAX // 5 + 7)]
    content = segment(many)
    cursor = ScanCursor(SEED, SEED, 1)
    scan = crecord.batch_scan if variant is crecord else pyrecord.batch_scan
    found = scan(content, cursor)
    assert found.status is ScanStatus.FULL
    rest = scan(content, cursor)
    assert found.indexes + rest.indexes == [record[4] for batch in many for record in batch]
    seals = segment([[] for _ in range(SCAN_BATCHES_MAX + 1)])
    cursor = ScanCursor(SEED, SEED, 1)
    assert (scan(seals, cursor).status, len(scan(seals, cursor).batch_offsets)) == (ScanStatus.FULL, 1)


def test_scan_rejects_a_batch_that_does_not_continue_the_chain() -> None:
    """A valid batch with another sequence, chain or durable sequence is not the next one."""
    first = bytes(segment([[]]))
    chain = int.from_bytes(first[:4], "little")
    for sequence, before, durable, status in (
        (2, chain, 1, ScanStatus.MORE),
        (3, chain, 1, ScanStatus.INVALID),
        (2, chain ^ 1, 1, ScanStatus.INVALID),
        (2, chain, 2, ScanStatus.INVALID),
    ):
        second = unsealed(sequence, [])
        pyrecord.batch_seal(second, SEED, before, durable)
        assert same_scan(first + bytes(second), ScanCursor(SEED, SEED, 1)).status is status


def test_scan_stops_at_the_bound() -> None:
    """Sequences from the bound on belong to a later segment."""
    content = segment([[(1, 1, 0, 1, index, b"")] for index in range(5)])
    found = same_scan(content, ScanCursor(SEED, SEED, 1, bound=3))
    assert (found.status, found.indexes) == (ScanStatus.BOUND, [0, 1])


def test_scan_returns_the_missing_length() -> None:
    """The size of an incomplete batch is known as soon as its header is complete."""
    content = bytes(segment([[(1, 1, 0, 1, 1, b"x" * 1000)]]))
    assert same_scan(content[:39], ScanCursor(SEED, SEED, 1)).needed == BATCH_HEADER_BYTES
    assert same_scan(content[:40], ScanCursor(SEED, SEED, 1)).needed == len(content)


def test_claim_find_skips_other_segments() -> None:
    """Headers are found at multiples of 8 after other data, and only with the seed of their segment."""
    other = random.Random(1).randbytes(800)
    content = other + bytes(segment([[], [], [], []], 10))
    for variant in (crecord, pyrecord):
        assert variant.claim_find(content, 0, SEED, 10) == 800 + 2 * 40
        assert variant.claim_find(content, 0, SEED, 10, 12) == -1
        assert variant.claim_find(content, 0, SEED, 12) == -1
        assert variant.claim_find(content, 0, SEED + 1, 0) == -1
