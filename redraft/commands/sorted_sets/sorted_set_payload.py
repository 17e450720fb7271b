"""Serializes sorted sets in the RDB formats.

    type 3      length (member text)*        text: a length byte and the score in decimal; the lengths
                                             253, 254 and 255 stand for NaN, +inf and -inf
    type 5      length (member double)*      8 bytes, little endian
    type 12     string                       a ziplist of members and scores as text
    type 17     string                       a listpack of members and scores as text

redraft writes type 5, and rejects NaN scores when reading.
"""

from __future__ import annotations

import math
import struct
from collections.abc import Iterable, Iterator
from typing import Final

from redraft.accel.payload import RAW, encode_length, encode_strings
from redraft.commands.collections.long_read import encoded_slices
from redraft.commands.collections.member_reader import MemberReader
from redraft.commands.command import Words
from redraft.commands.context import Context
from redraft.commands.data_type import SlicedDump, StoreValue
from redraft.commands.rdb.compact_encodings import distinct, pairs, read_listpack, read_ziplist
from redraft.commands.rdb.payload import FormatError, PayloadReader
from redraft.commands.sorted_sets import sorted_set
from redraft.commands.sorted_sets.scores import parse_score

_TEXTS, _DOUBLES, _ZIPLIST, _LISTPACK = 3, 5, 12, 17  # Format
TYPES: Final = (_TEXTS, _DOUBLES, _ZIPLIST, _LISTPACK)

_DOUBLE: Final = struct.Struct("<d")
NAMED_SCORES: Final = {253: math.nan, 254: math.inf, 255: -math.inf}


def write(ctx: Context, key: bytes) -> bytes:
    """Serialize a key's sorted set as an RDB type byte and value."""
    zset = sorted_set.find(ctx, key)
    assert zset is not None
    rows = zset.rows(0, zset.member_count, reverse=True)  # Redis also writes members in descending order.
    return bytes((_DOUBLES,)) + encode_length(zset.member_count) + _encode_rows(*rows)


def write_in_slices(ctx: Context, key: bytes) -> SlicedDump:
    zset = sorted_set.find(ctx, key)
    assert zset is not None
    reader = MemberReader(ctx, key, zset, (sorted_set.SCORE_PREFIX, None), reverse=True)
    return SlicedDump(_DOUBLES, zset.member_count, encoded_slices(reader, _encode_rows))


def _encode_rows(names: list[bytes], values: list[bytes]) -> bytes:
    parts = names * 2
    parts[::2], parts[1::2] = names, map(_DOUBLE.pack, sorted_set.scores_of((names, values)))
    return encode_strings(parts, (sorted_set.MEMBER_AT, RAW))


def read_members(type_: int, reader: PayloadReader) -> Iterable[tuple[bytes, float]]:
    """Parse a serialized sorted set's members and scores, lazily if it is large.  Raises FormatError."""
    if type_ in {_TEXTS, _DOUBLES}:
        take = _text if type_ == _TEXTS else _double
        return ((reader.string(), take(reader)) for _ in range(reader.count()))
    unpack = read_ziplist if type_ == _ZIPLIST else read_listpack
    listed = pairs(unpack(reader.string(), reader))
    return [(member, _number(score)) for member, score in listed]


def read_arguments(type_: int, reader: PayloadReader) -> Iterator[tuple[bytes, bytes]]:
    """Parse a serialized sorted set into (score, member) arguments for ZADD.  Raises FormatError."""
    for member, score in read_members(type_, reader):
        if math.isnan(score):
            raise FormatError
        yield b"%r" % score, member


def corrections(key: bytes, payload: bytes) -> list[Words]:
    """Return the commands that bring back the scores of -0 which RESTORE loses if it makes a set compact."""
    arguments: Words = []
    if _DOUBLE.pack(-0.0) in payload:
        reader = PayloadReader(payload, room=math.inf)
        for score, member in read_arguments(reader.byte(), reader):
            if score == sorted_set.NEGATIVE_ZERO_TEXT:
                arguments += (b"1", member, score, member)  # ZADD ignores a change from 0 to -0.
    return sorted_set.additions(key, arguments)


def read(type_: int, reader: PayloadReader) -> StoreValue:
    """Parse a serialized sorted set and return a function that stores it.  Raises FormatError."""
    if type_ == _DOUBLES:
        parts = reader.strings(reader.count(), _DOUBLE.size)
        members = parts[::2]
        scores = struct.unpack(f"<{len(members)}d", b"".join(parts[1::2]))
    else:
        elements = list(read_members(type_, reader))
        members, scores = [member for member, _ in elements], tuple(score for _, score in elements)
    if any(map(math.isnan, scores)):
        raise FormatError
    names = sorted_set.member_names(distinct(members))

    def store(ctx: Context, key: bytes) -> None:
        sorted_set.store(ctx, key, names, scores)

    return store


def _double(reader: PayloadReader) -> float:
    (score,) = reader.fields(_DOUBLE)
    return float(score)


def _text(reader: PayloadReader) -> float:
    length = reader.byte()
    named = NAMED_SCORES.get(length)
    return named if named is not None else _number(reader.take(length).strip())


def _number(text: bytes) -> float:
    number = parse_score(text)
    if number is None:
        raise FormatError
    return number
