"""The request scanners in C and in Python agree on any bytes."""

from __future__ import annotations

import random
from collections.abc import Iterator

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from redraft.accel import scan
from tests.accel import scan_twin as pyscan
from tests.rules import checks, storage_rules
from tests.support.accel.scans import FACTS, GROUPS, request
from tests.support.campaign import runs

NAMES = [facts[0] for facts in FACTS] + [b"GeT", b"unknown", b"", b"x" * 40]


@pytest.fixture(autouse=True)
def configured() -> Iterator[None]:
    before = list(scan._configured)
    scan.configure(FACTS)
    pyscan.configure(FACTS)
    yield
    scan.configure(before)
    pyscan.configure(before)


def same_scan(
    data: bytes, start: int, *, args_max: int = 100, commands_max: int = 50, one_slot: bool = False
) -> None:
    """Check that both scanners return the same for `data`."""
    native = scan.Scanner(200, args_max, commands_max, one_slot=one_slot)
    python = pyscan.Scanner(200, args_max, commands_max, one_slot=one_slot)
    for scanner in (native, python):
        scanner.set_groups(GROUPS)
    head = tuple(native.scan(data, start))
    assert head == python.scan(data, start)
    assert native.commands() == python.commands()
    if not start:
        assert tuple(native.scan_buffer(bytearray(data))) == python.scan_buffer(bytearray(data)) == head
    if head[4] >= 0 and head[3]:
        assert native.partition(data, start) == python.partition(data, start)
    if head[8] > 0 and head[1] == scan.OK:
        assert native.probe(data, head[7], head[8]) == python.probe(data, head[7], head[8])


def same_args(data: bytes) -> None:
    """Check that both parse `data` in the same way, or both reject it."""
    outcomes = []
    for variant in (scan, pyscan):
        try:
            outcomes.append(variant.scan_args(data))
            assert variant.scan_buffer_args(bytearray(data)) == outcomes[-1]
        except ValueError:
            outcomes.append(None)
    assert outcomes[0] == outcomes[1]


pieces = st.one_of(
    st.lists(st.sampled_from(NAMES) | st.binary(max_size=20), min_size=1, max_size=6).map(
        lambda a: request(*a)
    ),
    st.sampled_from(
        [
            b"*0\r\n",
            b"*-1\r\n",
            b"*",
            b"$",
            b"\r\n",
            b"*2\r\n",
            b"*-0\r\n",
            b"$3\r\n",
            b"$03\r\n",
            b"PING\r\n",
        ]
    ),
    st.sampled_from(
        [b"*999999999999999999999\r\n", b"*1\r\n$-999999999999999999\r\n", b"*101\r\n", b"*1\r\n$201\r\n"]
    ),
    st.binary(max_size=12),
)


@pytest.mark.slow
@checks(storage_rules.C_MATCHES_PYTHON)
@given(st.lists(pieces, max_size=8).map(b"".join), st.data())
@settings(max_examples=runs(150, 600), deadline=None)
def test_scanners_agree_on_any_bytes(data: bytes, draw: st.DataObject) -> None:
    """Valid, incomplete and invalid requests, from any offset."""
    cut = draw.draw(st.integers(0, len(data)))
    same_scan(data[:cut], draw.draw(st.integers(0, cut)))
    same_scan(data, 0, one_slot=True)
    same_scan(data, 0)
    same_args(data)


@pytest.mark.slow
def test_scanners_agree_on_damaged_requests() -> None:
    """Valid pipelines with a few changed bytes."""
    seed = random.randrange(2**32)
    print("seed", seed)
    source = random.Random(seed)
    for _ in range(1500):
        commands = [
            request(
                source.choice(NAMES),
                *[source.randbytes(source.randrange(12)) for _ in range(source.randrange(5))],
            )
            for _ in range(source.randrange(1, 8))
        ]
        data = bytearray(b"".join(commands))
        for _ in range(source.randrange(4)):
            data[source.randrange(len(data))] = source.choice(b"\r\n*$0123456789-:a\x00\xff")
        same_scan(bytes(data), 0, args_max=source.choice((3, 100)), commands_max=source.choice((1, 3, 50)))
        same_args(bytes(data))


def test_scanners_find_the_same_commands_in_any_split() -> None:
    """Wherever a stream is split, the scans find the same commands as in the whole."""
    stream = b"".join(request(b"SET", b"k%d" % n, b"v" * n) + b"*0\r\n" for n in range(20))
    for variant in (scan, pyscan):
        scanner = variant.Scanner(200)
        scanner.set_groups(GROUPS)
        scanner.scan(stream)
        whole = scanner.commands()
        for cut in range(len(stream)):
            consumed, status, needed, *_ = scanner.scan(stream[:cut])
            first = scanner.commands()
            assert status == scan.OK
            assert cut < needed <= len(stream) or consumed == len(stream) - 4
            scanner.scan(stream, consumed)
            assert first + scanner.commands() == whole


@settings(deadline=None)
@given(keys=st.lists(st.binary(max_size=3), max_size=4), one_slot=st.booleans())
def test_locate_agrees_with_a_scan(keys: list[bytes], one_slot: bool) -> None:
    """`locate` returns the slot and group that a scan finds for the same keys."""
    for variant in (scan, pyscan):
        scanner = variant.Scanner(200, one_slot=one_slot)
        scanner.set_groups(GROUPS)
        scanner.scan(request(b"del", *keys))
        assert scanner.locate(keys) == ((scanner.commands()[3], scanner.commands()[5]) if keys else (-1, -1))
