"""Serializes JSON documents in RedisJSON's RDB formats (`redraft.commands.rdb.module_value`).

    version 4    string                                CBOR: see `binary_encodings`
    version 3    string                                the JSON text
    version 2    string unsigned [string string]       the text, then an index's names if `unsigned` is not 0
    version 0    node                                  see `binary_encodings`

redraft writes version 3, because both RedisJSON and valkey-json can load it.

Commands limit a document's stored size, which depends on the order in which it was built.  RESTORE limits
only the size of the value itself, which never exceeds the stored size, so every dump can be restored.
"""

from __future__ import annotations

import json
from typing import Final

from redraft.base.apply_format import JSON_BYTES_MAX, JSON_DEPTH_MAX, JSON_PIECES_MAX
from redraft.base.resp import CommandError, error
from redraft.commands.arguments import INT64_MAX
from redraft.commands.context import Context
from redraft.commands.data_type import StoreValue
from redraft.commands.json.binary_encodings import BEYOND_BYTES, BEYOND_DEPTH, BEYOND_VALUES, Decoder
from redraft.commands.json.document import TOO_LARGE, Argument, Document
from redraft.commands.json.large_values import TOO_MANY_PIECES, measure
from redraft.commands.json.matches import existing
from redraft.commands.json.paths.values import Value, Work, parsed_bytes
from redraft.commands.json.text import TOO_MANY_VALUES, depth_of, parse
from redraft.commands.rdb.module_value import ModuleReader, module_type, module_value
from redraft.commands.rdb.payload import FormatError, LimitError, PayloadReader

NAME: Final = b"ReJSON-RL"
TYPES: Final = tuple(module_type(NAME, version) for version in (0, 2, 3, 4))
_TREE, _WITH_INDEX, _PLAIN, _CBOR = TYPES  # Format


def write(ctx: Context, key: bytes) -> bytes:
    """Serialize a key's document as an RDB type byte and value."""
    # Any stored document must be dumpable, so the work is unlimited.
    document = existing(ctx, key, Work(INT64_MAX))
    return module_value(_PLAIN, document.expand(document.item))


def _read_string(type_: int, reader: PayloadReader) -> bytes:
    fields = ModuleReader(reader)
    data = fields.string()
    if type_ == _WITH_INDEX and fields.unsigned():
        fields.string()
        fields.string()
    fields.end()
    return data


def _read_value(type_: int, reader: PayloadReader) -> Value:
    if type_ == _TREE:
        value = Decoder(reader).tree(fields := ModuleReader(reader))
        fields.end()
        return value
    data = _read_string(type_, reader)
    if type_ == _CBOR:
        return Decoder(reader).cbor(PayloadReader(data))
    # A document can't be loaded in parts, so it may take twice the budget, which is all the free memory.
    reader.hold(parsed_bytes(data) // 2)
    return _parse(data)


def _parse(data: bytes) -> Value:
    if len(data) > JSON_BYTES_MAX:
        raise LimitError(BEYOND_BYTES)
    try:
        return parse(data, counts_root=False)
    except CommandError as refused:
        if refused.reply == error(TOO_MANY_VALUES):
            raise LimitError(BEYOND_VALUES) from None
        if data.endswith((b"]", b"}")) and depth_of(data) > JSON_DEPTH_MAX:
            raise LimitError(BEYOND_DEPTH) from None
        raise FormatError from None


def comparable(type_: int, reader: PayloadReader) -> object:
    """Return a document's text with sorted object keys, because Redis reorders keys on deletion."""
    return json.dumps(_read_value(type_, reader), sort_keys=True)


def read(type_: int, reader: PayloadReader) -> StoreValue:
    """Parse a serialized document and return a function that stores it.  Raises FormatError."""
    if reader.is_before_0_4:
        return _read_as_argument(type_, reader)
    value, large = _read_value(type_, reader), dict[int, int]()
    if measure(value, large) > JSON_BYTES_MAX:
        raise LimitError(BEYOND_BYTES)
    if sum(large.values()) > JSON_PIECES_MAX:
        raise LimitError(TOO_MANY_PIECES.removeprefix(b"ERR ").decode())
    return lambda ctx, key: Document.new(ctx, key, Work(INT64_MAX)).load(value, large)


def _read_as_argument(type_: int, reader: PayloadReader) -> StoreValue:
    """Parse a document for a log entry of release 0.3: as text only, under the limits of JSON.SET."""
    if type_ in {_TREE, _CBOR}:
        raise FormatError
    data, work = _read_string(type_, reader), Work()
    try:
        value = Argument(data, work).value
    except CommandError as refused:
        if refused.reply not in map(error, (TOO_LARGE, TOO_MANY_VALUES)):
            raise FormatError from None
        return _refuse
    return lambda ctx, key: Document.new(ctx, key, work).replace(value)


def _refuse(_ctx: Context, _key: bytes) -> None:
    raise CommandError(TOO_LARGE)
