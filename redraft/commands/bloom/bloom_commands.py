"""The handlers of BF.*, with RedisBloom's replies."""

from __future__ import annotations

from typing import Final

from redraft.accel.bloom import ABSENT, ADDED, PRESENT
from redraft.base.apply_format import BLOOM_CHUNK_BYTES
from redraft.base.resp import CommandError, error
from redraft.commands.arguments import parse_integer
from redraft.commands.bloom.bloom_filter import BLOOM, BloomFilter
from redraft.commands.bloom.bloom_payload import HEADER_ITERATOR
from redraft.commands.bloom.creation import Creation, parse_insert, parse_reserve
from redraft.commands.bloom.layout import TIGHTENING, Layout
from redraft.commands.context import Context
from redraft.commands.data_type import PART
from redraft.commands.errors import wrong_arity
from redraft.commands.gates import BLOOM_HEADER_UPDATES
from redraft.commands.rdb.payload import FormatError
from redraft.commands.reply import NIL, OK, ONE, ZERO, array, bulk, bulk_array, integer, mapping, simple
from redraft.storage.engine.value_record import type_of

_NOT_FOUND: Final = b"ERR not found"
_BAD_DATA: Final = b"ERR received bad data"
_FULL: Final = b"ERR non scaling filter is full"
_AT_LIMIT: Final = b"ERR problem inserting into filter: it is full, and as large as a filter can be"
_YES: Final = (b"", b"", ONE, b"#t\r\n")
_NO: Final = (b"", b"", ZERO, b"#f\r\n")
"""The boolean replies, indexed by RESP version."""
_DEFAULTS: Final = Creation()
_FILTER_BYTES, _LAYER_BYTES = 32, 64  # Format
"""The overhead per filter and per layer that RedisBloom includes in the size in BF.INFO."""


def _existing(ctx: Context, key: bytes) -> BloomFilter:
    bloom = BloomFilter.find(ctx, key)
    if bloom is None:
        raise CommandError(_NOT_FOUND)
    return bloom


def reserve(ctx: Context, args: list[bytes]) -> bytes:
    """BF.RESERVE key error_rate capacity [EXPANSION expansion] [NONSCALING]."""
    creation = parse_reserve(args)
    if BloomFilter.find(ctx, args[1]) is not None:
        raise CommandError(b"ERR item exists")
    BloomFilter.new(ctx, args[1], creation.layout(ctx.semantics))
    return OK


def _add(ctx: Context, key: bytes, items: list[bytes], creation: Creation) -> list[bytes]:
    """Add items and return a reply for each.  The replies end with an error if the filter becomes full."""
    bloom = BloomFilter.find(ctx, key)
    if bloom is None:
        if not creation.may_create:
            raise CommandError(_NOT_FOUND)
        bloom = BloomFilter.new(ctx, key, creation.layout(ctx.semantics))
    states, is_full, _ = bloom.look_up(items, adds=True).partition(bytes([ABSENT]))
    if ADDED in states:
        bloom.save()
    yes, no = _YES[ctx.proto], _NO[ctx.proto]
    replies = [yes if state == ADDED else no for state in states]
    return [*replies, error(_AT_LIMIT if bloom.layout.scales else _FULL)] if is_full else replies


def add(ctx: Context, args: list[bytes]) -> bytes:
    """BF.ADD key item."""
    return _add(ctx, args[1], args[2:], _DEFAULTS)[0]


def madd(ctx: Context, args: list[bytes]) -> bytes:
    """BF.MADD key item [item ...]."""
    return array(_add(ctx, args[1], args[2:], _DEFAULTS))


def insert(ctx: Context, args: list[bytes]) -> bytes:
    """BF.INSERT key [option ...] [ITEMS item [item ...]]."""
    creation = parse_insert(args)
    return array(_add(ctx, args[1], creation.items, creation))


def _check(ctx: Context, key: bytes, items: list[bytes]) -> list[bytes]:
    """Return a membership reply for each item.  A key of another type counts as empty, as in RedisBloom."""
    yes, no = _YES[ctx.proto], _NO[ctx.proto]
    record = ctx.keyspace.find(ctx.slot_of(key), key)
    if record is None or type_of(record) != BLOOM:
        return [no] * len(items)
    return [yes if state == PRESENT else no for state in _existing(ctx, key).look_up(items, adds=False)]


def exists(ctx: Context, args: list[bytes]) -> bytes:
    """BF.EXISTS key item."""
    return _check(ctx, args[1], args[2:])[0]


def mexists(ctx: Context, args: list[bytes]) -> bytes:
    """BF.MEXISTS key item [item ...]."""
    return array(_check(ctx, args[1], args[2:]))


def card(ctx: Context, args: list[bytes]) -> bytes:
    """BF.CARD key."""
    bloom = BloomFilter.find(ctx, args[1])
    return ZERO if bloom is None else integer(bloom.layout.items)


def info(ctx: Context, args: list[bytes]) -> bytes:
    """BF.INFO key [field]."""
    if len(args) > 3:
        raise CommandError(wrong_arity(b"bf.info"))
    layout, proto = _existing(ctx, args[1]).layout, ctx.proto
    count = len(layout.layers)
    fields = {
        b"capacity": (simple(b"Capacity"), integer(layout.capacity)),
        b"size": (simple(b"Size"), integer(_FILTER_BYTES + count * _LAYER_BYTES + layout.size)),
        b"filters": (simple(b"Number of filters"), integer(count)),
        b"items": (simple(b"Number of items inserted"), integer(layout.items)),
        b"expansion": (simple(b"Expansion rate"), integer(layout.expansion) if layout.scales else NIL[proto]),
    }
    if len(args) == 2:
        return mapping(proto, fields.values())
    if (field := fields.get(args[2].lower())) is None:
        return _field_of_valkey(ctx, layout, args[2].lower())
    return array(field[1:]) if proto == 2 else mapping(proto, [field])


def _field_of_valkey(ctx: Context, layout: Layout, name: bytes) -> bytes:
    if name == b"error":
        return ctx.double(layout.error_rate)
    if name == b"tightening" and layout.scales:
        return ctx.double(TIGHTENING)
    if name == b"maxscaledcapacity" and layout.scales:
        return integer(layout.largest_capacity())
    raise CommandError(b"Invalid information value")


def debug(ctx: Context, args: list[bytes]) -> bytes:
    """BF.DEBUG key."""
    layout = _existing(ctx, args[1]).layout
    lines = [
        b"bytes:%d bits:%d hashes:%d hashwidth:64 capacity:%d size:%d ratio:%g"
        % (layer.size, layer.bits, layer.hashes, layer.capacity, layer.items, layer.error_rate)
        for layer in layout.layers
    ]
    return bulk_array([b"size:%d" % layout.items, *lines])


def scandump(ctx: Context, args: list[bytes]) -> bytes:
    """BF.SCANDUMP key iterator."""
    bloom, iterator = _existing(ctx, args[1]), parse_integer(args[2])
    if iterator is None:
        raise CommandError(b"Second argument must be numeric")
    if not iterator:
        return array([integer(HEADER_ITERATOR), bulk(bloom.layout.header)])
    at = iterator - HEADER_ITERATOR
    size = min(BLOOM_CHUNK_BYTES, bloom.rest_of_layer(at))
    return array([integer(iterator + size), bulk(bloom.read(at, size))] if size else [ZERO, bulk(b"")])


def loadchunk(ctx: Context, args: list[bytes]) -> bytes:
    """BF.LOADCHUNK key iterator data."""
    _, key, text, data = args
    if (iterator := parse_integer(text)) is None:
        raise CommandError(b"ERR Second argument must be numeric")
    if iterator == HEADER_ITERATOR and BloomFilter.find(ctx, key) is None:
        try:
            BloomFilter.new(ctx, key, Layout.parse(data))
        except FormatError:
            raise CommandError(_BAD_DATA) from None
        return OK
    bloom, at = _existing(ctx, key), iterator - len(data) - HEADER_ITERATOR
    if iterator == HEADER_ITERATOR and data.startswith(PART) and ctx.semantics >= BLOOM_HEADER_UPDATES:
        return _update_header(bloom, data.removeprefix(PART))
    if iterator <= 0 or iterator < len(data):
        raise CommandError(_BAD_DATA)
    if not (room := bloom.rest_of_layer(at)):
        raise CommandError(b"ERR invalid offset - no link found")
    if len(data) > room:
        raise CommandError(b"ERR invalid chunk - Too big for current filter")
    bloom.write(at, data)
    bloom.save()
    return OK


def _update_header(bloom: BloomFilter, header: bytes) -> bytes:
    """Give a standby's filter the item counts and the new layers of its source."""
    try:
        layout = Layout.parse(header)
    except FormatError:
        raise CommandError(_BAD_DATA) from None
    sizes = [layer.size for layer in bloom.layout.layers]
    if [layer.size for layer in layout.layers[: len(sizes)]] != sizes:
        raise CommandError(_BAD_DATA)
    bloom.layout = layout
    bloom.save()
    return OK
