"""Reads the hashes of Redis 8.10 that share their field names in a template.  They become plain hashes.

    template = length(id) count string(field)*      an item of an RDB file, before the keys that use it
    type 30  = string                               a listpack of the template's id and the values
    type 32  = length(id) string(value)*

DUMP payloads, and the RESTORE by which Redis replicates HIMPORT, carry the names themselves:

    type 29  = fields string                        a listpack as in type 30, whose id means nothing
    type 31  = fields string(value)*
    fields   = 0 string(listpack) | 1 count string(field)*
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from redraft.commands.arguments import parse_integer
from redraft.commands.rdb.compact_encodings import read_listpack
from redraft.commands.rdb.payload import FormatError, PayloadReader

_PACKED, _PACKED_BY_ID, _LISTED, _LISTED_BY_ID = 29, 30, 31, 32
TYPES: Final = (_PACKED, _PACKED_BY_ID, _LISTED, _LISTED_BY_ID)


def read_fields(
    type_: int, reader: PayloadReader, templates: Mapping[int, list[bytes]]
) -> list[tuple[bytes, bytes]]:
    """Return a hash's fields with their values.  Raises FormatError."""
    if type_ == _PACKED_BY_ID:
        packed = _listpack(reader)
        number = parse_integer(packed[0]) if packed else None
        fields, values = [] if number is None else templates.get(number, []), packed[1:]
    else:
        fields = templates.get(reader.length(), []) if type_ == _LISTED_BY_ID else _own_fields(reader)
        values = _listpack(reader)[1:] if type_ == _PACKED else reader.strings(len(fields))
    if not 0 < len(values) == len(fields) == len(set(fields)):
        raise FormatError
    return list(zip(fields, values, strict=True))


def _own_fields(reader: PayloadReader) -> list[bytes]:
    if (form := reader.length()) > 1:
        raise FormatError
    return reader.strings(reader.count()) if form else _listpack(reader)


def _listpack(reader: PayloadReader) -> list[bytes]:
    return read_listpack(reader.string(), reader)
