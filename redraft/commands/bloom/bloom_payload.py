"""Serializes Bloom filters in RedisBloom's formats for DUMP, RDB files and BF.SCANDUMP.

    value = items layers options expansion layer*        module fields; only version 4 has expansion
    layer = capacity error_rate hashes bits_per_item bits power string(bits) items

Versions 0 and 1 have no options and always use 32-bit hashes, which redraft does not support.

The first chunk of BF.SCANDUMP is the header, and its iterator is 1.  Every later chunk contains bytes of a
single layer, and its iterator is 1 plus the offset of its end, counted across all layers.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import accumulate
from typing import Final

from redraft.accel.bloom import piece_name
from redraft.base.apply_format import (
    BLOOM_CHUNK_BYTES,
    BLOOM_PIECE_BYTES,
    FILTER_BYTES_MAX,
    LAYERS_MAX,
    Format,
)
from redraft.commands.bloom.bloom_filter import BloomFilter
from redraft.commands.bloom.layout import LONG_HASHES, Layer, Layout
from redraft.commands.command import Words
from redraft.commands.context import Context
from redraft.commands.data_type import PART, ChangedMembers, KeyDifference, StoreValue
from redraft.commands.rdb.module_value import ModuleReader, module_type, module_value, version_of
from redraft.commands.rdb.payload import LimitError, PayloadReader, SparseString

_TYPE: Final[Format] = module_type(b"MBbloom--", 4)
TYPES: Final = _TYPE, *(module_type(b"MBbloom--", version) for version in range(4))
HEADER_ITERATOR: Final[Format] = 1


def write(ctx: Context, key: bytes) -> bytes:
    """Serialize a key's filter as an RDB type byte and value."""
    bloom = BloomFilter.find(ctx, key)
    assert bloom is not None
    layout = bloom.layout
    fields: list[float | bytes | SparseString] = [layout.items, len(layout.layers)]
    fields += layout.options, layout.expansion
    for layer, end in zip(layout.layers, accumulate(each.size for each in layout.layers), strict=True):
        fields += layer.capacity, layer.error_rate, layer.hashes, layer.bits_per_item, layer.bits, layer.power
        fields += _bits(bloom, end - layer.size, layer.size), layer.items
    return module_value(_TYPE, *fields)


def _bits(bloom: BloomFilter, at: int, size: int) -> bytes | SparseString:
    """Return a layer's bit array for serialization.

    The array is assembled in memory unless the filter is large and mostly unallocated.  Such a filter is
    written directly in compressed form, so that exporting it needs as little memory as storing it.
    """
    if size > BLOOM_CHUNK_BYTES and bloom.is_sparse:
        return SparseString(size, bloom.stored_parts(at))
    return bloom.read(at, size)


def _read(type_: int, reader: PayloadReader) -> tuple[Layout, list[SparseString]]:
    """Parse a serialized filter into its layout and the nonzero pieces of each layer."""
    fields, version = ModuleReader(reader), version_of(type_)
    items, count = fields.unsigned(), fields.unsigned()
    if version < (3 if reader.is_before_0_4 else 2) or not (options := fields.unsigned()) & LONG_HASHES:
        raise LimitError("A Bloom filter needs hashes of 64 bits, which early releases of RedisBloom lack")
    if count > LAYERS_MAX:
        raise LimitError(f"A Bloom filter is limited to {LAYERS_MAX} layers")
    layout, contents = Layout(options, fields.unsigned() if type_ == _TYPE else 2, []), []
    for _ in range(count):
        capacity, error_rate, hashes = fields.unsigned(), fields.double(), fields.unsigned()
        bits_per_item, bits, power = fields.double(), fields.unsigned(), fields.unsigned()
        if layout.size + (size := bits // 8) > FILTER_BYTES_MAX:
            raise LimitError(f"A Bloom filter is limited to {FILTER_BYTES_MAX} bytes")
        contents.append(fields.sparse_string(size, BLOOM_PIECE_BYTES))
        layer = Layer(size, bits, fields.unsigned(), error_rate, bits_per_item, hashes, capacity, power)
        layout.layers.append(layer)
    fields.end()
    return layout.checked(items), contents


def read(type_: int, reader: PayloadReader) -> StoreValue:
    """Parse a serialized filter and return a function that stores it.  Raises FormatError."""
    layout, contents = _read(type_, reader)
    pieces: dict[bytes, bytes] = {}
    first = 0
    for size, parts in contents:
        pieces |= {piece_name(first + offset // BLOOM_PIECE_BYTES): piece for offset, piece in parts}
        first += -(-size // BLOOM_PIECE_BYTES)

    def store(ctx: Context, key: bytes) -> None:
        BloomFilter.new(ctx, key, layout, pieces)

    return store


def import_commands(type_: int, reader: PayloadReader, key: bytes) -> Iterator[Words]:
    """Yield the BF.LOADCHUNK commands that load a serialized filter, skipping zeros.  Raises FormatError."""
    layout, contents = _read(type_, reader)
    yield [b"BF.LOADCHUNK", key, b"%d" % HEADER_ITERATOR, layout.header]
    start = HEADER_ITERATOR
    for size, parts in contents:
        offsets, run = {offset for offset, _ in parts}, []
        for offset, piece in parts:
            run.append(piece)
            if (end := offset + len(piece)) not in offsets or not end % BLOOM_CHUNK_BYTES:
                yield [b"BF.LOADCHUNK", key, b"%d" % (start + end), b"".join(run)]
                run = []
        start += size


def edits(ctx: Context, change: KeyDifference, members: ChangedMembers) -> list[Words] | None:
    """Return the commands that give a standby a filter's new header and changed pieces, or else None."""
    if not change.standby_semantics:
        return None
    bloom = BloomFilter.find(ctx, change.key)
    assert bloom is not None
    chunks = [(0, PART + bloom.layout.header)]
    first = start = 0
    for layer in bloom.layout.layers:
        for name, piece in members.items():
            if 0 <= (offset := (int.from_bytes(name) - first) * BLOOM_PIECE_BYTES) < layer.size:
                size = min(BLOOM_PIECE_BYTES, layer.size - offset)
                chunks.append((start + offset + size, piece or bytes(size)))
        first, start = first + -(-layer.size // BLOOM_PIECE_BYTES), start + layer.size
    return [[b"BF.LOADCHUNK", change.name, b"%d" % (HEADER_ITERATOR + end), data] for end, data in chunks]
