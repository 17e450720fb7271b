"""DUMP and RESTORE of strings, in both directions between redraft and redis-server."""

from __future__ import annotations

import struct
import tracemalloc

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from redraft.accel.payload import encode_length, encode_string
from redraft.base.apply_format import UNPACKED_BYTES_MAX
from redraft.commands import semantics
from redraft.commands.gates import VALKEY_9_2_PAYLOADS
from redraft.commands.generic.dialects import Dialect, in_dialect
from redraft.commands.rdb import compact_encodings
from redraft.commands.rdb.payload import FormatError, PayloadReader, SparseString, add_footer
from redraft.commands.streams import stream_payload
from redraft.commands.streams.stream_id import MIN_ID
from redraft.commands.strings.string_payload import TYPES
from redraft.transactions.scripting.programs import dumped_libraries
from tests.support.campaign import runs
from tests.support.commands.oracle import Oracle, context, execute_one, run
from tests.support.commands.redis_changes import as_in_7_0
from tests.support.commands.short_replies import BAD

WRONG = b"-ERR DUMP payload version or checksum are wrong\r\n"
VALUES = st.one_of(
    st.binary(max_size=100),
    st.integers(-(2**33), 2**33).map(lambda number: b"%d" % number),
    st.tuples(st.binary(max_size=40), st.integers(1, 300)).map(lambda parts: parts[0] * parts[1]),
)


def dumped(value: bytes) -> bytes:
    """Return the payload of a string."""
    ctx = context()
    execute_one(ctx, [b"SET", b"k", value])
    return execute_one(ctx, [b"DUMP", b"k"]).partition(b"\r\n")[2][:-2]


def restored(data: bytes) -> bytes:
    """Restore a payload and return the reply; checks that there is a key only after success."""
    ctx = context()
    reply, there = run(ctx, [[b"RESTORE", b"k", b"0", data], [b"EXISTS", b"k"]], 2)
    assert (reply == b"+OK\r\n") == (there == b":1\r\n")
    return reply


@settings(
    max_examples=runs(25, 100), deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture]
)
@given(value=VALUES)
def test_strings_are_restored_across_servers(oracle: Oracle, value: bytes) -> None:
    """In both directions, compressed or not."""
    oracle.reset(2)
    ours, ctx = dumped(value), context()
    assert oracle.ask([b"RESTORE", b"ours", b"0", ours]) == b"+OK\r\n"
    assert oracle.ask([b"GET", b"ours"]) == b"$%d\r\n%b\r\n" % (len(value), value)
    for compressed in (b"yes", b"no"):
        oracle.ask([b"CONFIG", b"SET", b"rdbcompression", compressed])
        theirs = as_in_7_0(oracle.ask([b"DUMP", b"ours"]).partition(b"\r\n")[2][:-2])
        assert execute_one(ctx, [b"RESTORE", b"k", b"0", theirs, b"REPLACE"]) == b"+OK\r\n"
        assert execute_one(ctx, [b"GET", b"k"]) == b"$%d\r\n%b\r\n" % (len(value), value)
    assert theirs == ours


@given(contents=st.binary(min_size=1, max_size=40))
def test_restore_rejects_or_accepts_any_contents(contents: bytes) -> None:
    """With a valid checksum, invalid contents are an error: no crash, and no string longer than declared."""
    for type_ in TYPES:
        assert restored(add_footer(bytes((type_,)) + contents)) in (b"+OK\r\n", BAD)


@pytest.mark.parametrize("data", [b"", b"short", dumped(b"v")[:-1] + b"x", add_footer(b"\0\1v", version=83)])
def test_restore_refuses_wrong_versions_and_checksums(data: bytes) -> None:
    """Versions above Valkey 10's, and damaged payloads."""
    assert restored(data) == WRONG


@pytest.mark.parametrize("version", [81, 82])
def test_restore_reads_payloads_of_valkey_9_2_after_the_switch(version: int) -> None:
    timed_hash = b"\x16\1\1f\1v" + struct.pack("<q", -1)
    assert restored(add_footer(b"\0\1v", version)) == restored(add_footer(timed_hash, version)) == b"+OK\r\n"
    assert b"is a path hash of Valkey 9.2, which" in restored(add_footer(b"\x17\0", version))
    ctx = context()
    ctx.semantics = VALKEY_9_2_PAYLOADS - 1
    assert execute_one(ctx, [b"RESTORE", b"k", b"0", add_footer(b"\0\1v", version)]) == WRONG
    assert dumped_libraries(add_footer(b"\xf5\4code", version)) == [b"code"]


def test_restore_reads_payloads_of_redis_7_2() -> None:
    """Their version is 11."""
    assert restored(add_footer(b"\0\1v", version=11)) == b"+OK\r\n"


def test_restore_limits_the_unpacked_size() -> None:
    """Compressed strings declare their size; the total must not exceed the maximum length of a string."""
    bomb = b"\0\xc3" + encode_length(3) + encode_length(UNPACKED_BYTES_MAX + 1) + b"\x00a\x00"
    assert restored(add_footer(bomb)) == BAD
    half = b"\xc3" + encode_length(3) + struct.pack(">BI", 0x80, UNPACKED_BYTES_MAX // 2 + 1) + b"\x00a\x00"
    assert restored(add_footer(b"\4\1" + half + half)) == BAD
    zeros = add_footer(b"\0" + SparseString(UNPACKED_BYTES_MAX + 1, []).encode())
    assert restored(zeros).startswith(b"-ERR A payload is limited to")
    assert restored_as_before(zeros) == BAD


def test_restore_options() -> None:
    """TTL, ABSTTL and REPLACE work as in Redis."""
    payload = dumped(b"v")
    ctx = context()
    requests = [
        [b"RESTORE", b"k", b"0", payload], [b"TTL", b"k"], [b"RESTORE", b"k", b"0", payload],
        [b"RESTORE", b"k", b"100000", payload, b"REPLACE"], [b"TTL", b"k"],
        [b"RESTORE", b"k", b"99999999999999", payload, b"REPLACE", b"ABSTTL"], [b"PEXPIRETIME", b"k"],
        [b"RESTORE", b"k", b"1", payload, b"replace", b"absttl"], [b"EXISTS", b"k"],
    ]  # fmt: skip
    ok = b"+OK\r\n"
    assert run(ctx, requests, 2) == [
        ok, b":-1\r\n", b"-BUSYKEY Target key name already exists.\r\n", ok, b":100\r\n", ok,
        b":99999999999999\r\n", ok, b":0\r\n",
    ]  # fmt: skip


@pytest.mark.parametrize(("back", "is_newer"), [(b"\0\xff\xff", False), (b"\x7f\xff", True)])
def test_restore_reads_both_forms_of_a_listpack_size(back: bytes, is_newer: bool) -> None:
    """Entries of older semantics keep refusing the newer one, even under an old version."""
    element = b"\xf0" + struct.pack("<I", 16378) + bytes(16378) + back
    listpack = struct.pack("<IH", len(element) + 7, 1) + element + b"\xff"
    payload = add_footer(b"\x14" + encode_length(len(listpack)) + listpack, version=11)
    assert restored(payload) == b"+OK\r\n"
    assert restored_as_before(payload) == (BAD if is_newer else b"+OK\r\n")


@pytest.mark.parametrize("dialect", Dialect)
def test_a_stream_id_may_look_like_the_header_of_an_ambiguous_element(dialect: Dialect) -> None:
    entry_id = b"%d-0" % int.from_bytes(b"\x01\xa0\x00\xf0\xfa\x3f")
    _, reply = run(context(), [[b"XADD", b"s", entry_id, b"f", b"v"], [b"DUMP", b"s"]], 2)
    payload = reply.partition(b"\r\n")[2][:-2]
    assert b"\xf0" + struct.pack("<I", 16378) in payload
    assert in_dialect(payload, dialect) == payload


def restored_as_before(payload: bytes) -> bytes:
    older = context()
    older.semantics = semantics.RELEASE_0_2
    return execute_one(older, [b"RESTORE", b"k", b"0", payload])


def test_restore_refuses_an_entry_with_the_lowest_id() -> None:
    """No stream can have it."""
    metadata = stream_payload.StreamMetadata(1, MIN_ID, added=1)
    assert restored(add_footer(stream_payload.encode(19, [(MIN_ID, [b"f", b"v"])], metadata))) == BAD


LISTPACK = encode_string(compact_encodings.write_listpack([b"%d" % number for number in range(6)]))
ZIPLIST = encode_string(struct.pack("<IIH", 23, 20, 6) + b"\0\xf1\2\xf2\2\xf3\2\xf4\2\xf5\2\xf6\xff")


@pytest.mark.parametrize(
    ("contents", "count"),
    [
        (b"\x14" + LISTPACK, 6),
        (b"\x0d" + ZIPLIST, 6),
        (b"\x12\2" + 2 * (b"\2" + LISTPACK), 12),
        (b"\x0e\2" + 2 * ZIPLIST, 12),
    ],
    ids=["listpack", "ziplist", "listpacks", "ziplists"],
)
def test_restore_limits_packed_elements(monkeypatch: pytest.MonkeyPatch, contents: bytes, count: int) -> None:
    """A few compressed megabytes can have hundreds of millions.  Entries of older semantics take them."""
    beyond = b"-ERR A listpack, a ziplist or a list of them is limited to %d elements\r\n" % (count - 1)
    for limit, reply in ((count, b"+OK\r\n"), (count - 1, beyond)):
        monkeypatch.setattr(compact_encodings, "LISTPACK_ELEMENTS_MAX", limit)
        assert (restored(add_footer(contents)), restored_as_before(add_footer(contents))) == (
            reply,
            b"+OK\r\n",
        )


def test_a_listpack_is_not_read_beyond_its_count() -> None:
    """Or a false count would get around that limit."""
    data = struct.pack("<IH", 2_000_007, 1) + b"\1\1" * 1_000_000 + b"\xff"
    tracemalloc.start()
    try:
        with pytest.raises(FormatError):
            compact_encodings.read_listpack(data, PayloadReader(data))
        assert tracemalloc.get_traced_memory()[1] < len(data)
    finally:
        tracemalloc.stop()
