"""Redis's compact encodings of small collections: listpacks, ziplists and intsets.

Each is one string that represents a list of strings.

    listpack = bytes(4) elements(2) element* 0xFF         elements: 65535 if the number does not fit
    element  = 0b0 and 7 bits                             an unsigned integer
             | 0b10 and 6 bits of length, bytes
             | 0b110 and 13 bits, big endian, signed
             | 0b1110 and 12 bits of length, big endian, bytes
             | 0xF0 length(4) bytes
             | 0xF1..0xF4 and 2, 3, 4 or 8 bytes, signed
               each followed by its own size, for reading backwards: 7 bits per byte, the upper bits first

    ziplist  = bytes(4) last(4) elements(2) entry* 0xFF   last: offset of the last entry
    entry    = size of the previous entry (1 byte below 0xFE, or 0xFE and 4 bytes), then
               0b00 and 6 bits of length, bytes
             | 0b01 and 14 bits of length, big endian, bytes
             | 0x80 length(4, big endian) bytes
             | 0xC0, 0xD0, 0xE0, 0xF0 or 0xFE and 2, 4, 8, 3 or 1 bytes, signed
             | 0xF1..0xFD                                 an integer from 0 to 12

    intset   = width(4) elements(4) integers              of 2, 4 or 8 bytes, signed, ascending

Older servers put a zero byte before the sizes 16383, 2097151 and 268435455; Redis 8.8 and Valkey 9.1 do not.
Both forms are read.  A server that gets the other form accepts it, and crashes when it reads the element.
Integers are little endian unless stated otherwise.  Inconsistent data raises FormatError.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import pairwise
from typing import Final

from redraft.accel.payload import encode_back_size, encode_elements
from redraft.base.apply_format import LISTPACK_ELEMENTS_MAX, LOADED_MEMBER_BYTES, Format
from redraft.commands.rdb.payload import FormatError, LimitError, PayloadReader

_END: Final[Format] = 0xFF
_HEADER_BYTES: Final[Format] = 6
_UNCOUNTED: Final[Format] = 0xFFFF
_LISTPACK_WIDTHS: Final = {0xF1: 2, 0xF2: 3, 0xF3: 4, 0xF4: 8}
_ZIPLIST_WIDTHS: Final = {0xC0: 2, 0xD0: 4, 0xE0: 8, 0xF0: 3, 0xFE: 1}
_LONG_SIZE: Final[Format] = 0xFE
_AMBIGUOUS_LENGTHS: Final = frozenset((16_378, 2_097_146, 268_435_450))
"""The lengths of the strings whose size in a listpack has two forms."""
_AMBIGUOUS_HEADERS: Final = [b"\xf0" + length.to_bytes(4, "little") for length in _AMBIGUOUS_LENGTHS]


def _number(raw: bytes) -> bytes:
    return b"%d" % int.from_bytes(raw, "little", signed=True)


def declared_elements(data: bytes, *, is_ziplist: bool) -> int:
    """Return an upper bound on the element count of a valid listpack or ziplist, based on its header."""
    counted = int.from_bytes(data[8:10] if is_ziplist else data[4:6], "little")
    return len(data) // 2 if counted == _UNCOUNTED else counted


def check_count(elements: int) -> None:
    """Raise LimitError if a compactly encoded value has too many elements."""
    if elements > LISTPACK_ELEMENTS_MAX:
        raise LimitError(
            f"A listpack, a ziplist or a list of them is limited to {LISTPACK_ELEMENTS_MAX} elements"
        )


def read_listpack(data: bytes, payload: PayloadReader) -> list[bytes]:
    """Return the elements of a listpack."""
    reader = PayloadReader(data)
    size, counted = _read_integer(reader, 4), _read_integer(reader, 2)
    most = declared_elements(data, is_ziplist=False)
    if size != len(data):
        raise FormatError
    if takes_newer := payload.takes_newer:
        check_count(most)
    payload.hold(most * LOADED_MEMBER_BYTES)
    elements: list[bytes] = []
    at = _HEADER_BYTES
    while (first := reader.byte()) != _END:
        size, value = _listpack_element(reader, first)
        elements.append(value)
        back = encode_back_size(size)
        if takes_newer and not back[0] and data[reader.offset : reader.offset + 1] == b"\x7f":
            back = _shortened(back)
        if reader.take(len(back)) != back or len(elements) > most:
            raise FormatError
        at += size + len(back)
    if at + 1 != len(data) or counted not in {len(elements), _UNCOUNTED}:
        raise FormatError
    return elements


def _listpack_element(reader: PayloadReader, first: int) -> tuple[int, bytes]:
    """Decode a listpack element, and return its encoded size and its value."""
    if first < 0x80:
        return 1, b"%d" % first
    if first < 0xC0:
        length = first & 0x3F
        return 1 + length, reader.take(length)
    if first < 0xE0:
        number = (first & 0x1F) << 8 | reader.byte()
        return 2, b"%d" % (number - (1 << 13) if number >= 1 << 12 else number)
    if first < 0xF0:
        length = (first & 0x0F) << 8 | reader.byte()
        return 2 + length, reader.take(length)
    if first == 0xF0:
        length = _read_integer(reader, 4)
        return 5 + length, reader.take(length)
    width = _LISTPACK_WIDTHS.get(first)
    if width is None:
        raise FormatError
    return 1 + width, _number(reader.take(width))


def is_ambiguous(elements: Iterable[bytes]) -> bool:
    """Return whether older and newer servers need different listpacks for these elements."""
    return not _AMBIGUOUS_LENGTHS.isdisjoint(map(len, elements))


def may_be_ambiguous(listpack: bytes) -> bool:
    """Return False for nearly all listpacks whose elements aren't ambiguous, without decoding them."""
    return any(header in listpack for header in _AMBIGUOUS_HEADERS)


def _shortened(back: bytes) -> bytes:
    """Convert an ambiguous element's size from the older form to the newer one."""
    return b"\x7f" + back[2:]


def _with_short_size(element: bytes) -> bytes:
    encoded = encode_elements([element])
    if not is_ambiguous([element]):
        return encoded
    end = encoded.rindex(b"\0")
    return encoded[:end] + _shortened(encoded[end:])


def write_listpack(elements: list[bytes], *, has_short_sizes: bool = False) -> bytes:
    """Encode elements as a listpack, using the integer encodings where possible."""
    if has_short_sizes and is_ambiguous(elements):
        body = b"".join(map(_with_short_size, elements))
    else:
        body = encode_elements(elements)
    count = min(len(elements), _UNCOUNTED)
    size = _HEADER_BYTES + len(body) + 1
    return size.to_bytes(4, "little") + count.to_bytes(2, "little") + body + bytes((_END,))


def read_ziplist(data: bytes, payload: PayloadReader) -> list[bytes]:
    """Return the entries of a ziplist."""
    reader = PayloadReader(data)
    size, last, counted = _read_integer(reader, 4), _read_integer(reader, 4), _read_integer(reader, 2)
    most = declared_elements(data, is_ziplist=True)
    if size != len(data):
        raise FormatError
    if payload.takes_newer:
        check_count(most)
    payload.hold(most * LOADED_MEMBER_BYTES)
    elements: list[bytes] = []
    at, before, start = 10, 0, 10
    while (first := reader.byte()) != _END:
        far = first == _LONG_SIZE
        if (_read_integer(reader, 4) if far else first) != before or len(elements) == most:
            raise FormatError
        size, value = _ziplist_entry(reader)
        elements.append(value)
        before = size + (5 if far else 1)
        start = at
        at += before
    if at + 1 != len(data) or last != start or counted not in {len(elements), _UNCOUNTED}:
        raise FormatError
    return elements


def _ziplist_entry(reader: PayloadReader) -> tuple[int, bytes]:
    """Decode a ziplist entry, and return its size (without the previous-entry field) and its value."""
    first = reader.byte()
    if first < 0x40:
        return 1 + first, reader.take(first)
    if first < 0x80:
        length = (first & 0x3F) << 8 | reader.byte()
        return 2 + length, reader.take(length)
    if first == 0x80:
        length = int.from_bytes(reader.take(4), "big")
        return 5 + length, reader.take(length)
    if 0xF1 <= first <= 0xFD:
        return 1, b"%d" % (first - 0xF1)
    width = _ZIPLIST_WIDTHS.get(first)
    if width is None:
        raise FormatError
    return 1 + width, _number(reader.take(width))


def read_intset(data: bytes) -> list[bytes]:
    """Return the integers of an intset."""
    reader = PayloadReader(data)
    width, count = _read_integer(reader, 4), _read_integer(reader, 4)
    if width not in {2, 4, 8} or len(data) != 8 + width * count or not count:
        raise FormatError
    numbers = [
        int.from_bytes(data[at : at + width], "little", signed=True) for at in range(8, len(data), width)
    ]
    if any(low >= high for low, high in pairwise(numbers)):
        raise FormatError
    return [b"%d" % number for number in numbers]


def pairs(elements: list[bytes]) -> list[tuple[bytes, bytes]]:
    """Group a flat list into (name, value) pairs.

    Raises FormatError if the list is empty, has an odd length or repeats a name.
    """
    if not elements or len(elements) % 2:
        raise FormatError
    distinct(elements[::2])
    return list(zip(elements[::2], elements[1::2], strict=True))


def distinct(elements: list[bytes]) -> list[bytes]:
    """Return the elements unchanged, or raise FormatError if there are none or any is repeated."""
    if not elements or len(set(elements)) != len(elements):
        raise FormatError
    return elements


def _read_integer(reader: PayloadReader, width: int) -> int:
    return int.from_bytes(reader.take(width), "little")
