"""Reads and writes Redis's RDB files.

    file     = ("REDIS" and 4 digits | "VALKEY" and 3 digits) item* END checksum
    item     = [EXPIRY_MS 8 bytes | EXPIRY_S 4 bytes] [IDLE length | FREQUENCY 1 byte] type string(key) value
             | DATABASE length | LIBRARY string(code)
             | AUXILIARY string string | TABLE_SIZES length length | SLOT_SIZES length length length
             | MODULE and what follows the type in the value of a module
             | HASH_TEMPLATE template | ENTERPRISE_IDLE length | ENTERPRISE_SLOT length
    checksum = 8 bytes: CRC-64/Jones of everything before it, or 0 for none; absent before version 5

Fixed-size numbers are little endian.  `redraft.commands.rdb` has lengths, strings, types and values.  A newer
version only adds types and opcodes, so a file of any version is read if it uses none of those.  In an
append-only file, commands may follow the checksum.
"""

from __future__ import annotations

import math
import mmap
import os
import re
import struct
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from enum import IntEnum
from operator import xor
from typing import IO, Final, NamedTuple

from redraft.accel.crc64 import crc64
from redraft.accel.loading import ExpiryRule, encode_rdb_items
from redraft.accel.payload import encode_length, encode_string
from redraft.base.limits import MIB
from redraft.base.plurals import counted
from redraft.commands.hashes import hash_payload
from redraft.commands.rdb.module_value import ModuleReader, is_of_module, name_of
from redraft.commands.rdb.payload import (
    MODULE_VALUE,
    VERSION,
    VERSION_7_2,
    VERSION_VALKEY_9,
    FormatError,
    PayloadReader,
    add_footer,
    version_in,
)
from redraft.commands.sorted_sets import sorted_set_payload
from redraft.commands.streams import stream_payload
from redraft.tools.client import TransferError
from redraft.tools.transfer import hash_templates
from redraft.tools.transfer.json_dialects import JsonModule
from redraft.tools.transfer.records import EncodedKeys, KeyRecord
from redraft.tools.transfer.values import TYPES, unsupported

BLOCK_BYTES: Final = MIB
ENCODED_KEYS_MAX: Final = 256
ENCODED_BYTES_MAX: Final = MIB // 8
"""The limits on the keys that C encodes in one call, which are never divided among the loader's windows."""

_HEADER: Final = re.compile(rb"REDIS\d{4}|VALKEY\d{3}")
_HARMLESS_REST: Final = re.compile(rb"([0-9a-f]{40})?\s*")
"""Matches harmless data after an RDB file: the diskless-transfer marker that redis-cli leaves on stdout."""
_HARMLESS_END: Final = re.compile(rb"\xff.{8}([0-9a-f]{40}\s*)\Z", re.DOTALL)
_TAIL_BYTES: Final = 64
_VALKEY: Final = b"VALKEY"
_HEADER_BYTES: Final = 9
_CHECKSUM_SINCE: Final = 5
_CHECKSUM: Final = struct.Struct("<Q")
_MILLISECONDS: Final = struct.Struct("<q")
_SECONDS: Final = struct.Struct("<i")
_COMPRESSED: Final = (
    b"\x1f\x8b",
    b"\x28\xb5\x2f\xfd",
    b"BZh",
    b"\xfd7zXZ",
    b"PK\x03\x04",
    b"\x04\x22\x4d\x18",
)
COMMANDS_BEGIN: Final = (b"*", b"#")
"""The bytes with which a command or annotation in an append-only file can start."""
_OPCODES_FROM: Final = 100
"""Types count up from 0, Redis Enterprise's opcodes up from here, and the other opcodes down from 255."""


class _Opcode(IntEnum):
    ENTERPRISE_IDLE = 107
    ENTERPRISE_SLOT = 121
    HASH_TEMPLATE = 0xF2
    SLOT_SIZES = 0xF4
    LIBRARY = 0xF5
    MODULE = 0xF7
    IDLE = 0xF8
    FREQUENCY = 0xF9
    AUXILIARY = 0xFA
    TABLE_SIZES = 0xFB
    EXPIRY_MS = 0xFC
    EXPIRY_S = 0xFD
    DATABASE = 0xFE
    END = 0xFF


_LENGTHS: Final[dict[int, int]] = {
    _Opcode.IDLE: 1,
    _Opcode.TABLE_SIZES: 2,
    _Opcode.SLOT_SIZES: 3,
    _Opcode.ENTERPRISE_IDLE: 1,
    _Opcode.ENTERPRISE_SLOT: 1,
}


class _SkippedKey(NamedTuple):
    """A key whose value lies between the offsets `start` and `end`."""

    database: int
    key: bytes
    expires_at_ms: int | None
    type: int
    start: int
    end: int


class RdbFile:
    """An RDB file whose structure, types and checksum are valid.  The constructor raises TransferError."""

    def __init__(self, data: bytes | mmap.mmap, name: str, on_progress: Callable[[int], None]) -> None:
        """`name` identifies the file in error messages, and `on_progress` receives the bytes checked."""
        self._data, self._name = data, name
        self._check_header()
        self._is_of_valkey = data[: len(_VALKEY)] == _VALKEY
        self.json_module = JsonModule.of(data)
        self.keys = self.last_database = 0
        self.libraries: list[bytes] = []
        self.stream_database = 0
        """The database of the commands that follow the file in a replication stream."""
        self.is_aof_base = False
        """Whether the RDB file was written as the base file of an appendonlydir."""
        self._is_preamble = False
        """Whether the RDB data is the preamble of a single append-only file, as before Redis 7.0."""
        self.modules: set[str] = set()
        """The modules that stored data outside keys, such as index definitions.  That data is skipped."""
        self.has_expiring_fields = False
        self._templates: dict[int, list[bytes]] = {}
        self.checksum = 0
        reader, checked = PayloadReader(data, room=math.inf), 0
        try:
            for found in self._walk(reader, ExpiryRule()):
                self.keys += len(found.requests) if isinstance(found, EncodedKeys) else 1
                self.last_database = max(self.last_database, found.database)
                if reader.offset - checked >= BLOCK_BYTES:
                    checked = self._add_to_checksum(checked, reader.offset)
                    on_progress(checked)
            self._add_to_checksum(checked, reader.offset)
            self._check_end(reader)
            self.end = reader.offset
        except FormatError:
            if self._has_right_checksum():
                raise self._unsupported(
                    f"data in an unknown format after {counted(self.keys, 'key')}"
                ) from None
            if reader.offset > len(data):
                raise TransferError(
                    f"{name} is truncated or damaged: it ends in the middle of an item."
                ) from None
            raise TransferError(f"{name} is damaged before byte {reader.offset:,}.") from None

    def records(self) -> Iterator[KeyRecord]:
        """Yield all keys in the file, including expired ones."""
        return (each for each in self.loadable(None) if isinstance(each, KeyRecord))

    def loadable(self, rule: ExpiryRule | None, start: int = 0) -> Iterator[KeyRecord | EncodedKeys]:
        """Yield the keys after the first `start`, in order.  With a rule, those that C takes are encoded."""
        version = VERSION_VALKEY_9 if self._is_of_valkey else VERSION_7_2
        for found in self._walk(PayloadReader(self._data, room=math.inf), rule):
            if isinstance(found, EncodedKeys):
                if requests := found.requests[start:]:
                    yield EncodedKeys(found.database, requests)
                start = max(0, start - len(found.requests))
            elif start:
                start -= 1
            else:
                contents = found.type.to_bytes() + self._data[found.start : found.end]
                if found.type in hash_templates.TYPES:
                    contents = self._plain_hash(PayloadReader(contents, room=math.inf))
                yield KeyRecord(found.database, found.key, found.expires_at_ms, add_footer(contents, version))

    def _plain_hash(self, reader: PayloadReader) -> bytes:
        fields = hash_templates.read_fields(reader.byte(), reader, self._templates)
        return hash_payload.encode(hash_payload.TIMED, [(field, value, None) for field, value in fields])

    def _encoded(self, reader: PayloadReader, database: int, rule: ExpiryRule) -> Iterator[EncodedKeys]:
        """Yield the next keys, up to the first item that C declines."""
        while True:
            requests, reader.offset = encode_rdb_items(
                self._data, reader.offset, ENCODED_KEYS_MAX, ENCODED_BYTES_MAX, rule
            )
            if not requests:
                return
            yield EncodedKeys(database, requests)

    def _walk(self, reader: PayloadReader, rule: ExpiryRule | None) -> Iterator[_SkippedKey | EncodedKeys]:
        reader.take(_HEADER_BYTES)
        reader.is_of_valkey = self._is_of_valkey
        database, expires_at_ms, libraries = 0, None, []
        while (kind := reader.byte()) != _Opcode.END:
            if kind < _OPCODES_FROM:
                key, start = reader.string(), reader.offset
                if (type_ := reader.value_type(kind)) not in TYPES:
                    raise self._unless_damaged(unsupported(type_, key))
                self.has_expiring_fields |= type_ in hash_payload.TIMED_TYPES
                if _skip_value(type_, reader, self._templates):
                    yield _SkippedKey(database, key, expires_at_ms, kind, start, reader.offset)
                expires_at_ms = None
            elif kind == _Opcode.EXPIRY_MS:
                expires_at_ms = reader.fields(_MILLISECONDS)[0]
            elif kind == _Opcode.EXPIRY_S:
                expires_at_ms = 1000 * reader.fields(_SECONDS)[0]
            elif kind == _Opcode.DATABASE:
                database = reader.length()
            elif kind == _Opcode.LIBRARY:
                libraries.append(reader.string())
            else:
                self._read_hint(kind, reader)
            if rule is not None and expires_at_ms is None:
                yield from self._encoded(reader, database, rule)
        self.libraries = libraries

    def _read_hint(self, kind: int, reader: PayloadReader) -> None:
        if kind == _Opcode.AUXILIARY:
            name, value = reader.string(), reader.string()
            if name == b"repl-stream-db" and value.isdigit():
                self.stream_database = int(value)
            elif name == b"aof-base":
                self.is_aof_base = value == b"1"
            elif name == b"aof-preamble":
                self._is_preamble = value == b"1"
        elif kind == _Opcode.MODULE:
            self.modules.add(name_of(reader.value_type(MODULE_VALUE)))
            ModuleReader(reader).skip()
        elif kind == _Opcode.HASH_TEMPLATE and not self._is_of_valkey:
            number, fields = reader.length(), reader.strings(reader.count())
            if self._templates.setdefault(number, fields) != fields:
                raise FormatError
        elif kind == _Opcode.FREQUENCY:
            reader.byte()
        elif kind in _LENGTHS:
            for _ in range(_LENGTHS[kind]):
                reader.length()
        else:
            raise self._unless_damaged(self._unsupported(f"an item with the opcode {kind}"))

    def _unsupported(self, what: str) -> TransferError:
        return TransferError(
            f"{self._name} (format {self._data[:_HEADER_BYTES].decode()}) has {what}, which redraft does not "
            "support. Import from a running server with --method scan, which copies only keys and functions."
        )

    def _unless_damaged(self, error: TransferError) -> Exception:
        """Return the error for an unsupported feature, or FormatError if the file's checksum is wrong."""
        if (self.is_aof_base or self._is_preamble) and self._data[-2:] == b"\r\n":
            return error  # Commands follow the checksum, so its position is unknown.
        return error if not self._footer()[1] or self._has_right_checksum() else FormatError()

    def _footer(self) -> tuple[int, int]:
        """Return the offset and the value of the checksum in a file that can't be parsed to its end."""
        rest = _HARMLESS_END.search(self._data[-_TAIL_BYTES:])
        end = len(self._data) - (len(rest[1]) if rest else 0) - _CHECKSUM.size
        return end, _CHECKSUM.unpack_from(self._data, end)[0]

    def _has_right_checksum(self) -> bool:
        (end, stored), self.checksum = self._footer(), 0
        self._add_to_checksum(0, end)
        return stored == self.checksum

    def _add_to_checksum(self, start: int, end: int) -> int:
        for at in range(start, end, BLOCK_BYTES):
            self.checksum = crc64(self._data[at : min(at + BLOCK_BYTES, end)], self.checksum)
        return end

    def _check_header(self) -> None:
        header = self._data[:_HEADER_BYTES]
        if _HEADER.match(header):
            return
        check_unconverted(header, self._name)
        other = "is not an RDB file: it begins with neither REDIS nor VALKEY and a version"
        raise TransferError(f"{self._name} {other if header else 'is empty'}.")

    def _check_end(self, reader: PayloadReader) -> None:
        version = int(self._data[_HEADER_BYTES - 3 : _HEADER_BYTES])
        if version < _CHECKSUM_SINCE and reader.is_at_end:
            return
        if reader.fields(_CHECKSUM)[0] not in {0, self.checksum}:
            raise TransferError(f"{self._name} is damaged: its checksum is wrong.")
        rest = self._data[reader.offset : reader.offset + BLOCK_BYTES]
        if not (rest.startswith(COMMANDS_BEGIN) or _HARMLESS_REST.fullmatch(rest)):
            raise TransferError(
                f"{self._name} is damaged, or is several files joined together: there is data after its end "
                "marker."
            )


def check_unconverted(data: bytes | mmap.mmap, name: str) -> None:
    """Raise TransferError if a file is compressed or was saved by a text editor."""
    if (header := data[:_HEADER_BYTES]).startswith(_COMPRESSED):
        raise TransferError(f"{name} is compressed: unpack it first.")
    if header.startswith((b"\xff\xfe", b"\xfe\xff", b"\xef\xbb\xbf")):
        raise TransferError(f"{name} was corrupted by being saved as text: copy it again in binary mode.")


def _skip_value(type_: int, reader: PayloadReader, templates: dict[int, list[bytes]]) -> bool:
    """Skip over an RDB value.  Return False for an empty collection, which Redis also drops."""
    if type_ in stream_payload.TYPES:
        stream_payload.skip_entries(reader)
        stream_payload.read_metadata(type_, reader)
        return True
    if is_of_module(type_):
        ModuleReader(reader).skip()
        return True
    if type_ in hash_payload.TIMED_TYPES:
        return sum(1 for _ in hash_payload.read_timed_fields(type_, reader)) > 0
    if type_ in _ONE_STRING:
        start = reader.offset
        reader.skip_string()
        return reader.offset - start != _EMPTY_BYTES.get(type_)
    if type_ in hash_templates.TYPES:
        return bool(hash_templates.read_fields(type_, reader, templates))
    count, steps = reader.length(), _SKIP_ELEMENT[type_]
    for _ in range(count):
        for step in steps:
            step(reader)
    return count > 0


def _skip_text_score(reader: PayloadReader) -> None:
    length = reader.byte()
    reader.take(0 if length in sorted_set_payload.NAMED_SCORES else length)


_EMPTY_BYTES: Final = {**dict.fromkeys((10, 12, 13), 12), **dict.fromkeys((16, 17, 20), 8)}
"""Maps each RDB type stored as a ziplist or listpack to its encoded size when empty."""
_ONE_STRING: Final = frozenset((0, 9, 11, *_EMPTY_BYTES))
_SKIP_ELEMENT: Final[dict[int, tuple[Callable[[PayloadReader], object], ...]]] = {
    1: (PayloadReader.skip_string,),  # list
    2: (PayloadReader.skip_string,),  # set
    3: (PayloadReader.skip_string, _skip_text_score),  # sorted set
    4: (PayloadReader.skip_string, PayloadReader.skip_string),  # hash
    5: (PayloadReader.skip_string, lambda reader: reader.take(8)),  # sorted set
    14: (PayloadReader.skip_string,),  # list of ziplists
    18: (PayloadReader.length, PayloadReader.skip_string),  # list of listpacks
}
"""Maps each RDB type stored as a count and elements to the reader calls that skip one element."""


@contextmanager
def mapped(file: IO[bytes]) -> Iterator[bytes | mmap.mmap]:
    """Yield a read-only memory map of a file, or b"" if the file is empty."""
    if not os.fstat(file.fileno()).st_size:
        yield b""
        return
    with mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as data:
        yield data


def write_rdb(file: IO[bytes], records: Iterable[KeyRecord], libraries: Iterable[bytes]) -> int:
    """Write keys, in any order, to an empty file in RDB format.

    Return the RDB version used, which is Redis 7.0's unless a value needs a newer one.
    """
    version = VERSION

    def noting_versions() -> Iterator[KeyRecord]:
        nonlocal version
        for record in records:
            if (needed := version_in(record.payload)) > VERSION_7_2:
                version = max(version, needed)
            yield record

    checksum = 0
    for item in _items(noting_versions(), libraries):
        checksum = crc64(item, checksum)
        file.write(item)
    if version != VERSION:
        checksum ^= _replace_header(file, version)
    file.write(_CHECKSUM.pack(checksum))
    return version


def _header(version: int) -> bytes:
    return _VALKEY + b"%03d" % version if version >= VERSION_VALKEY_9 else b"REDIS%04d" % version


def _replace_header(file: IO[bytes], version: int) -> int:
    """Rewrite the RDB header with a new version, and return the value to XOR into the file's checksum.

    A CRC is linear, so that value is the CRC of the difference between the old and new files.
    """
    end, header = file.tell(), _header(version)
    file.seek(0)
    file.write(header)
    file.seek(end)
    change = crc64(bytes(map(xor, _header(VERSION), header)))
    for at in range(_HEADER_BYTES, end, BLOCK_BYTES):
        change = crc64(bytes(min(BLOCK_BYTES, end - at)), change)
    return change


def _items(records: Iterable[KeyRecord], libraries: Iterable[bytes]) -> Iterator[bytes]:
    yield _header(VERSION)
    yield _Opcode.AUXILIARY.to_bytes() + encode_string(b"ctime") + encode_string(b"%d" % time.time())
    for code in libraries:
        yield _Opcode.LIBRARY.to_bytes() + encode_string(code)
    database = None
    for record in records:
        if record.database != database:
            database = record.database
            yield _Opcode.DATABASE.to_bytes() + encode_length(database)
        if record.expires_at_ms is not None:
            yield _Opcode.EXPIRY_MS.to_bytes() + _MILLISECONDS.pack(record.expires_at_ms)
        contents = memoryview(record.contents)
        yield b"".join((contents[:1], encode_string(record.key), contents[1:]))
    yield _Opcode.END.to_bytes()
