"""The request scanner, in C and in Python."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import Any

import pytest

from redraft.accel import scan
from tests.accel import scan_twin as pyscan
from tests.support.accel.scans import FACTS, GROUPS, request

GET, SET, MSET, DEL, PING = range(5)


def key_of(group: int, nth: int = 0) -> bytes:
    """Return the nth key of the form k<n> that belongs to `group`."""
    keys = (b"k%d" % n for n in range(10_000))
    return list(islice((key for key in keys if GROUPS[scan.key_slot(key)] == group), nth + 1))[nth]


@pytest.fixture(params=["c", "python"])
def variant(request: pytest.FixtureRequest) -> Iterator[Any]:
    before = list(scan._configured)
    scan.configure(FACTS)
    pyscan.configure(FACTS)
    yield scan if request.param == "c" else pyscan
    scan.configure(before)
    pyscan.configure(before)


@pytest.fixture
def scanner(variant: Any) -> Any:
    scanner = variant.Scanner(bulk_max=1000)
    scanner.set_groups(GROUPS)
    return scanner


def test_scan_finds_complete_commands(scanner: Any) -> None:
    """Offsets, ids, kinds, slots, argument counts and groups of complete commands.

    An incomplete one remains.
    """
    whole = request(b"SET", b"foo", b"1") + request(b"get", b"foo")
    consumed, status, needed, count, group, writes, last_id, cursor, left = scanner.scan(
        whole + b"*2\r\n$3\r\nGE"
    )
    assert (consumed, status, count, writes, last_id) == (len(whole), scan.OK, 2, 1, GET)
    assert group == GROUPS[12182]
    assert (cursor, left) == (len(whole) + 4, 2)
    assert needed == len(whole) + 4 + 9 + 6
    first = len(request(b"SET", b"foo", b"1"))
    assert scanner.commands() == [first, SET, 2, 12182, 3, group, len(whole), GET, 1, 12182, 2, group]


def test_scan_reports_commands_for_several_groups(scanner: Any) -> None:
    """The group is 0 if no command needs the slow path but they have several groups.

    Partition splits them in order.
    """
    a, b = request(b"GET", key_of(1)), request(b"SET", key_of(2), b"x")
    c = request(b"GET", key_of(1, 1))
    assert scanner.scan(a + b + c)[4] == 0
    parts, order = scanner.partition(a + b + c, 0)
    assert parts == [(1, a + c, 2, False), (2, b, 1, True)]
    assert order == [0, 1, 0]


def test_partition_supports_a_group_per_command(variant: Any) -> None:
    """A scan may find as many groups as commands."""
    scanner = variant.Scanner(bulk_max=1000, commands_max=1200)
    scanner.set_groups([1 + slot for slot in range(scan.SLOTS)])
    commands = [request(b"GET", b"key:%d" % n) for n in range(1200)]
    scanner.scan(b"".join(commands))
    parts, order = scanner.partition(b"".join(commands), 0)
    assert len(parts) > 1000
    assert [parts[at][1] for at in order[:3]] == commands[:3]


def test_scan_reports_commands_for_the_slow_path(scanner: Any) -> None:
    """The group is -1 for slow, unknown and keyless commands, wrong arity, and keys of several groups."""
    for data in (
        request(b"DEL", b"a"),
        request(b"NOPE", b"a"),
        request(b"PING"),
        request(b"GET", b"a", b"b"),
        request(b"MSET", key_of(1), b"", key_of(2), b""),
    ):
        assert scanner.scan(data + request(b"GET", b"a"))[4] == -1
    scanner.scan(request(b"MSET", key_of(1), b"", key_of(1, 1), b""))
    assert scanner.commands()[3:] == [scan.SEVERAL, 5, 1]


def test_scan_with_one_slot_rejects_keys_in_several_slots(variant: Any) -> None:
    """Keys in several slots of one group count as keys of several groups."""
    scanner = variant.Scanner(bulk_max=1000, one_slot=True)
    scanner.set_groups(GROUPS)
    assert scanner.scan(request(b"MSET", key_of(1), b"", key_of(1, 1), b""))[4] == -1
    assert scanner.commands()[3:] == [scan.SEVERAL, 5, scan.SEVERAL]
    assert scanner.scan(request(b"MSET", b"{x}1", b"", b"{x}2", b""))[4] == GROUPS[scan.key_slot(b"x")]


@pytest.mark.parametrize(
    ("data", "status", "detail"),
    [
        (b"PING\r\n", scan.INLINE, None),
        (b"*x\r\n", scan.BAD_COUNT, None),
        (b"*+1\r\n", scan.BAD_COUNT, None),
        (b"*01\r\n", scan.BAD_COUNT, None),
        (b"*4000000000\r\n", scan.BAD_COUNT, None),
        (b"*" + b"1" * 70_000, scan.BIG_COUNT, None),
        (b"*1\r\n:1\r\n", scan.BAD_TYPE, ord(":")),
        (b"*1\r\n$-1\r\n", scan.BAD_BULK, None),
        (b"*1\r\n$1001\r\n", scan.BAD_BULK, None),
        (b"*1\r\n$\r\n", scan.BAD_BULK, None),
        (b"*1\r\n$" + b" " * 70_000, scan.BIG_BULK, None),
    ],
)
def test_scan_reports_protocol_errors(scanner: Any, data: bytes, status: int, detail: int | None) -> None:
    """Each of Redis's protocol errors ends the scan after the commands before it."""
    ping = request(b"PING")
    found = scanner.scan(ping + data)
    assert list(found[:2]) == [len(ping), status]
    assert found[3] == 1
    if detail is not None:
        assert found[2] == detail


def test_scan_skips_empty_requests(scanner: Any) -> None:
    """`*0` and `*-1` are ignored, as in Redis, and belong to the next command."""
    data = b"*0\r\n*-1\r\n" + request(b"PING") + b"*0\r\n"
    found = scanner.scan(data)
    assert (found[0], found[3]) == (len(data), 1)
    assert scanner.commands()[0] == len(data) - 4


def test_scan_stops_at_commands_max(variant: Any) -> None:
    """A scan returns a limited number of commands; the next scan returns the rest."""
    scanner = variant.Scanner(bulk_max=1000, commands_max=2)
    found = scanner.scan(request(b"PING") * 3)
    assert (found[0], found[3]) == (len(request(b"PING")) * 2, 2)
    assert scanner.scan(request(b"PING") * 3, found[0])[3] == 1


def test_probe_continues_without_rescanning(scanner: Any) -> None:
    """An incomplete command that arrives in pieces is complete exactly at its last byte."""
    data = request(b"MSET", *[b"x" * n for n in range(40)])
    for step in (1, 7, 100):
        cursor, left, needed, size, probes = 0, -1, 1, 0, 0
        while size < len(data):
            size = min(size + step, len(data))
            if size < needed:
                continue
            probes += 1
            if left < 0:
                found = scanner.scan(data[:size])
                needed, cursor, left = found[2], found[7], found[8]
                done = found[3] == 1
            else:
                status, needed, cursor, left = scanner.probe(bytearray(data[:size]), cursor, left)
                assert status == scan.OK
                done = left == 0
            assert done == (size == len(data))
        assert probes <= 100


def test_scan_args_parses_requests(variant: Any) -> None:
    """Ids, slots, argument counts, and the offsets of any number of arguments."""
    data = request(b"SET", b"{foo}x", b"") + b"*0\r\n" + request(b"wat")
    assert variant.scan_args(data) == ([SET, 12182, 3, -1, -1, 1], [8, 11, 17, 23, 29, 29, 43, 46])
    many = request(b"DEL", *[b"k"] * 50_000)
    commands, args = variant.scan_args(many)
    assert commands == [DEL, scan.key_slot(b"k"), 50_001]
    assert len(args) == 100_002


@pytest.mark.parametrize(
    "data", [b"*1\r\n", b"PING\r\n", b"*1\r\n$4\r\nPIN", b"*9\r\n$1\r\na\r\n", b"*", b"*1\r\n$9999999999\r\n"]
)
def test_scan_args_rejects_incomplete_requests(variant: Any, data: bytes) -> None:
    """Anything but complete, valid requests raises ValueError."""
    with pytest.raises(ValueError):
        variant.scan_args(data)


@pytest.mark.parametrize(
    ("key", "slot"),
    [
        (b"123456789", 0x31C3),
        (b"foo", 12182),
        (b"{foo}bar", 12182),
        (b"a{foo}{bar}", 12182),
        (b"{}foo", scan.key_slot(b"{}foo")),
        (b"", 0),
    ],
)
def test_key_slot_agrees_with_redis_cluster(scanner: Any, key: bytes, slot: int) -> None:
    """CRC16/XMODEM of the key or of its first non-empty hash tag; a scan finds the same slot."""
    assert scan.key_slot(key) == slot
    scanner.scan(request(b"GET", key))
    assert scanner.commands()[3] == slot
