"""RDB files: old and new parts of the format, and files that must be refused."""

from __future__ import annotations

import base64
import gzip
import io
import os
import struct

import pytest

from redraft.accel.crc64 import crc64
from redraft.accel.payload import encode_string
from redraft.commands.rdb.compact_encodings import write_listpack
from redraft.commands.rdb.module_value import ModuleReader, module_type, module_value
from redraft.commands.rdb.payload import FormatError, PayloadReader, add_footer
from redraft.tools.client import TransferError
from redraft.tools.transfer import values
from redraft.tools.transfer.rdb_file import RdbFile, write_rdb
from redraft.tools.transfer.records import KeyRecord
from redraft.tools.transfer.values import commands_for, have_same_value
from tests.support.commands.oracle import context, execute_one, run

ZIPLIST = encode_string(struct.pack("<IIH", 16, 13, 2) + b"\0\1a" + b"\3\xf8" + b"\xff")
"""Of "a" and 7."""


def sealed(items: bytes, header: bytes = b"REDIS0011") -> bytes:
    data = header + items + b"\xff"
    return data + crc64(data).to_bytes(8, "little")


def opened(data: bytes) -> RdbFile:
    return RdbFile(data, "It", lambda _: None)


@pytest.mark.parametrize(
    ("type_", "value", "expected"),
    [
        (1, b"\2\1a\xc0\7", b"RPUSH k a 7"),
        (3, b"\2\1a\0031.5\1b\xfe", b"ZADD k 1.5 a inf b"),
        (9, encode_string(b"\1\1a\1\0027..\xff"), b"HSET k a 7"),
        (10, ZIPLIST, b"RPUSH k a 7"),
        (12, ZIPLIST, b"ZADD k 7.0 a"),
        (13, ZIPLIST, b"HSET k a 7"),
        (14, b"\2" + ZIPLIST * 2, b"RPUSH k a 7 a 7"),
        (18, b"\1\1\5plain", b"RPUSH k plain"),
        (20, encode_string(struct.pack("<IH", 12, 2) + b"\x81a\2\7\1\xff"), b"SADD k a 7"),
    ],
)
def test_encodings_of_other_releases_are_read(type_: int, value: bytes, expected: bytes) -> None:
    """Those that the redis-server of the tests may not write."""
    [record] = opened(sealed(bytes([type_]) + b"\1k" + value)).records()
    assert list(commands_for(record)) == [(b"DEL", b"k"), tuple(expected.split())]


def test_opcodes_and_versions_are_read() -> None:
    """A deadline counts for one key, across hints; a checksum may be absent or 0."""
    items = b"\xfa\x0erepl-stream-db\xc0\3\xf5\4code\xfe\2\xfb\1\1\xf4\1\1\1"
    items += b"\xfd\7\0\0\0\xf8\x41\0\xf9\xff\0\1a\1x" + b"\2\5empty\0" + b"\0\1b\1y"
    items += b"\x11\5empty" + encode_string(struct.pack("<IHB", 7, 0, 0xFF))
    for data in (
        sealed(items, b"VALKEY080"),
        sealed(items) + b"0123456789" * 4,
        sealed(items)[:-8] + bytes(8),
        sealed(items, b"REDIS0004")[:-8],
    ):
        file = opened(data)
        assert [record[:3] for record in file.records()] == [(2, b"a", 7000), (2, b"b", None)]
        assert (file.keys, file.libraries, file.stream_database) == (2, [b"code"], 3)


def test_files_of_valkey_9_2_are_read_and_its_new_type_is_named() -> None:
    assert [each.key for each in opened(sealed(b"\0\1k\1v", b"VALKEY081")).records()] == [b"k"]
    with pytest.raises(TransferError, match=r"is a path hash of Valkey 9\.2"):
        opened(sealed(b"\x17\1k\0", b"VALKEY081"))


def test_hints_of_redis_enterprise_are_skipped() -> None:
    """An expiry time still applies to the key after them."""
    file = opened(sealed(b"\x79\5\xfd\7\0\0\0\x6b\x41\x2c\0\1a\1x\x6b\2\0\1b\1y"))
    assert [record[1:3] for record in file.records()] == [(b"a", 7000), (b"b", None)]


def listpack(words: bytes) -> bytes:
    return encode_string(write_listpack(words.split()))


TEMPLATES = b"\xf2\0\1\1z" + b"\xf2\5\2\1a\2bb"


@pytest.mark.parametrize(
    ("type_", "value"),
    [
        (29, b"\0" + listpack(b"a bb") + listpack(b"9 x 7")),
        (29, b"\1\2\1a\2bb" + listpack(b"0 x 7")),
        (30, listpack(b"5 x 7")),
        (31, b"\0" + listpack(b"a bb") + b"\1x\xc0\7"),
        (31, b"\1\2\1a\2bb\1x\xc0\7"),
        (32, b"\5\1x\xc0\7"),
    ],
)
def test_hashes_with_templates_become_plain(type_: int, value: bytes) -> None:
    """The bytes follow the description of Redis 8.10's format, and don't come from a server."""
    items = TEMPLATES + bytes([type_]) + b"\1k" + value + b"\0\1s\1v"
    record, _ = opened(sealed(items, b"REDIS0015")).records()
    expected = [(b"DEL", b"k"), tuple(b"HSET k a x bb 7".split())]
    assert list(commands_for(record)) == expected
    if type_ in {29, 31}:
        dumped = KeyRecord(0, b"k", None, add_footer(bytes([type_]) + value, 15))
        assert list(commands_for(dumped)) == expected
        assert have_same_value(dumped, record)


@pytest.mark.parametrize(
    "item",
    [
        b"\x20\1k\6",
        b"\x1e\1k" + listpack(b"5 x"),
        b"\x1e\1k" + listpack(b"x x"),
        b"\x1f\1k\2\1\1a\1x",
        b"\x1f\1k\1\2\1a\1a\1x\1y",
        b"\xf2\0\1\1y",
    ],
)
def test_hashes_that_do_not_fit_their_templates_are_refused(item: bytes) -> None:
    with pytest.raises(TransferError, match="unknown format"):
        opened(sealed(TEMPLATES + item, b"REDIS0015"))


def test_data_of_modules_outside_of_keys_is_skipped_and_named() -> None:
    """Servers with modules write it even if no module is used."""
    identity = b"\x81" + base64.b64decode("scdtype00AA=")
    fields = b"\2\2" + b"\1\7" + b"\3...." + b"\4........" + b"\5\2ab" + b"\0"
    file = opened(sealed(b"\xf7" + identity + fields + b"\0\1k\1v"))
    assert (file.modules, file.keys) == ({"scdtype00"}, 1)


def test_the_value_of_a_module_has_the_bytes_that_redis_writes() -> None:
    """A field of another kind is damage, and so is one too many."""
    type_ = module_type(b"ReJSON-RL", 3)
    value = module_value(type_, 300, 0.5, b"{}")
    assert value.hex(" ", -10) == "078145e25238df912c03 02412c04000000000000 e03f05027b7d00"
    reader = PayloadReader(value)
    assert reader.value_type(reader.byte()) == type_
    fields = ModuleReader(reader)
    assert (fields.unsigned(), fields.double(), fields.string(), fields.end()) == (300, 0.5, b"{}", None)
    for read in (ModuleReader.double, ModuleReader.string, ModuleReader.end):
        with pytest.raises(FormatError):
            read(ModuleReader(PayloadReader(value[10:])))


def test_a_written_file_is_read_and_any_damage_is_noticed() -> None:
    """Each truncation and each flipped bit is an error before there is a record."""
    records = [KeyRecord(n % 2, b"%d" % n, n or None, add_footer(b"\4\1\1f\1v", 11)) for n in range(3)]
    write_rdb(file := io.BytesIO(), records, [b"code"])
    data = file.getvalue()
    assert list(opened(data).records()) == records
    for at, byte in enumerate(data):
        for damaged in (data[:at], *(data[:at] + bytes([byte ^ 1 << n]) + data[at + 1 :] for n in range(8))):
            with pytest.raises(TransferError, match=r"damaged|not an RDB|empty"):
                opened(damaged)


@pytest.mark.parametrize(
    ("data", "cause"),
    [
        (gzip.compress(sealed(b""), mtime=0), "compressed"),
        ("REDIS0011".encode("utf-16"), "saved as text"),
        (sealed(b"") * 2, "several files"),
        (sealed(b"\7\2\x1bk\x81" + base64.b64decode("TSDB+TYPEAY=")), r"'\\x1bk' .* \(TSDB-TYPE, encoding 6"),
        (sealed(b"\x19\1k...", b"VALKEY081"), "of RDB type 25"),
        (sealed(b"\x1c\1k..."), "an array"),
        (sealed(b"\xf3..."), "opcode 243"),
        (sealed(b"\xf3...") + b"0123456789" * 4, "opcode 243"),
        (sealed(b"\x65\x3f"), "opcode 101"),
        (sealed(b"\xf2\0\1\1a", b"VALKEY081"), "VALKEY081.* opcode 242"),
        (sealed(b"\0\1a\1b\0\1k\xc4...", b"REDIS0019"), "REDIS0019.* unknown format after 1 key"),
        (sealed(b"\x50\x3f"), "unknown format"),
    ],
    ids=lambda each: each if isinstance(each, str) else "",
)
def test_other_files_are_refused_with_the_cause(data: bytes, cause: str) -> None:
    """Nothing is left out silently."""
    with pytest.raises(TransferError, match=cause):
        opened(data)


def test_values_are_compared_by_content() -> None:
    """The encoding does not count, and the order only for lists."""

    def same(*contents: bytes) -> bool:
        return have_same_value(*[KeyRecord(0, b"k", None, add_footer(each)) for each in contents])

    assert same(b"\x0d" + ZIPLIST, b"\4\1\1a\0017")
    assert same(b"\2\2\1a\1b", b"\2\2\1b\1a")
    assert not same(b"\1\2\1a\1b", b"\1\2\1b\1a")
    assert not same(b"\1\1\1a", b"\1\2\1a\1a")
    assert not same(b"\1\1\1a", b"\2\1\1a")


@pytest.mark.parametrize("part_bytes", [0, values.PART_BYTES])
@pytest.mark.parametrize("type_", [19, 26])
def test_a_stream_with_a_wrong_length_is_repaired(
    monkeypatch: pytest.MonkeyPatch, part_bytes: int, type_: int
) -> None:
    """Whole or in parts; old servers have counted deleted entries.  Type 26 is Redis 8.6's."""
    monkeypatch.setattr(values, "PART_BYTES", part_bytes)
    ctx = context()
    run(ctx, [[b"XADD", b"k", b"1-1", b"f", b"v"], [b"XGROUP", b"CREATE", b"k", b"g", b"0"]], 2)
    right = execute_one(ctx, [b"DUMP", b"k"])
    contents = right.partition(b"\r\n")[2][:-12]
    wrong = contents.replace(b"\xff\1\1\1", b"\xff\2\1\1", 1)
    assert wrong != contents
    wrong = bytes([type_]) + wrong[1:] + (b"\1\1\1\1p\1\1i\1\1\1\0" if type_ == 26 else b"")
    if type_ == 26:
        execute_one(ctx, [b"XCFGSET", b"k", b"IDMP-DURATION", b"1", b"IDMP-MAXSIZE", b"1"])
        execute_one(ctx, [b"XIDMPRECORD", b"k", b"p", b"i", b"1-1"])
        right = execute_one(ctx, [b"DUMP", b"k"])
    execute_one(ctx, [b"DEL", b"k"])
    for words in commands_for(KeyRecord(0, b"k", None, add_footer(wrong))):
        execute_one(ctx, [b"%d" % word if isinstance(word, int) else os.fsencode(word) for word in words])
    assert execute_one(ctx, [b"DUMP", b"k"]) == right
