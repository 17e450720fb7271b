"""The hash commands."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from itertools import compress

from redraft.base.apply_format import DRAWS_PER_FIELD, HIDDEN_COUNTED_MAX, LONG_READ_MEMBERS
from redraft.base.long_reply import Reply
from redraft.base.resp import CommandError
from redraft.commands import arguments, long_double
from redraft.commands.arguments import INT64_MAX, INT64_MIN
from redraft.commands.collections.collection import NAME_HASH_BYTES, Collection, Columns
from redraft.commands.collections.long_read import (
    count_range,
    long_read,
    name_pieces,
    read_slices,
    value_pieces,
)
from redraft.commands.collections.member_scan import scan_members
from redraft.commands.collections.random_members import Member, count_and_option, pick, pick_from, pick_many
from redraft.commands.context import Context
from redraft.commands.errors import NOT_FINITE, NOT_FLOAT, OVERFLOW, wrong_arity
from redraft.commands.gates import EXACT_HLEN
from redraft.commands.hashes.fields import Fields, find_hash, open_hash
from redraft.commands.reply import (
    NIL,
    OK,
    ONE,
    ZERO,
    array,
    array_head,
    bulk,
    bulk_array,
    bulk_mapping,
    encode_pieces,
    integer,
    mapping_head,
)
from redraft.storage.engine.value_record import HASH
from redraft.storage.keyspace.keyspace import ExpiredKeyError

# ---- writing ----


def hset(ctx: Context, args: list[bytes]) -> bytes:
    """HSET key field value [field value ...]."""
    if len(args) % 2:
        raise CommandError(wrong_arity(args[0].lower()))
    collection = open_hash(ctx, args[1])
    added = collection.set_many(args[2::2], args[3::2])
    collection.save()
    return integer(added)


def hmset(ctx: Context, args: list[bytes]) -> bytes:
    """HMSET key field value [field value ...]."""
    hset(ctx, args)
    return OK


def hsetnx(ctx: Context, args: list[bytes]) -> bytes:
    """HSETNX key field value."""
    collection = open_hash(ctx, args[1])
    if collection.get(args[2]) is not None:
        return ZERO
    collection.set_many([args[2]], [args[3]])
    collection.save()
    return ONE


def hdel(ctx: Context, args: list[bytes]) -> bytes:
    """HDEL key field [field ...]."""
    collection = find_hash(ctx, args[1])
    if collection is None:
        return ZERO
    deleted = collection.remove_many(args[2:])
    if deleted:
        collection.save()
    return integer(deleted)


def hincrby(ctx: Context, args: list[bytes]) -> bytes:
    """HINCRBY key field increment."""
    increment = arguments.integer(args[3])
    collection = open_hash(ctx, args[1])
    text = collection.get(args[2])
    value = arguments.in_range(text, b"ERR hash value is not an integer") if text is not None else 0
    value += increment
    if not INT64_MIN <= value <= INT64_MAX:
        raise CommandError(OVERFLOW)
    collection.update(args[2], b"%d" % value)
    collection.save()
    return integer(value)


def hincrbyfloat(ctx: Context, args: list[bytes]) -> bytes:
    """HINCRBYFLOAT key field increment."""
    increment = long_double.parse(args[3])
    if increment is None:
        raise CommandError(NOT_FLOAT)
    if increment.infinite:
        raise CommandError(b"ERR value is NaN or Infinity")
    collection = open_hash(ctx, args[1])
    text = collection.get(args[2])
    number = long_double.parse(text if text is not None else b"0")
    if number is None:
        raise CommandError(b"ERR hash value is not a float")
    total = long_double.add(number, increment)
    if total is None:
        raise CommandError(NOT_FINITE)
    spelled = long_double.format_decimal(total)
    collection.update(args[2], spelled)
    collection.save()
    return bulk(spelled)


# ---- reading ----


def hget(ctx: Context, args: list[bytes]) -> bytes:
    """HGET key field."""
    collection = find_hash(ctx, args[1])
    value = collection.get(args[2]) if collection is not None else None
    return bulk(value) if value is not None else NIL[ctx.proto]


def hmget(ctx: Context, args: list[bytes]) -> bytes:
    """HMGET key field [field ...]."""
    collection, nil = find_hash(ctx, args[1]), NIL[ctx.proto]
    if collection is None:
        return array([nil] * (len(args) - 2))
    values = collection.get_many(args[2:])
    ctx.check_reply_size(sum(len(value) for value in values if value is not None))
    return array([bulk(value) if value is not None else nil for value in values])


def hexists(ctx: Context, args: list[bytes]) -> bytes:
    """HEXISTS key field."""
    collection = find_hash(ctx, args[1])
    return integer(collection is not None and collection.get(args[2]) is not None)


def hlen(ctx: Context, args: list[bytes]) -> Reply:
    """HLEN key."""
    collection = find_hash(ctx, args[1])
    if collection is None:
        return ZERO
    stored, hidden = collection.member_count, collection.hidden
    if hidden is None:
        return integer(stored)
    hidden_count, is_exact = collection.count_hidden(HIDDEN_COUNTED_MAX)
    if is_exact or not (ctx.allows_long_reads or ctx.semantics >= EXACT_HLEN):
        return integer(stored - hidden_count)

    def without(count: int) -> bytes:
        return integer(stored - count)

    counted = count_range(ctx, args[1], collection, hidden, without)
    return counted if counted is not None else without(collection.members.count(*hidden))


def hstrlen(ctx: Context, args: list[bytes]) -> bytes:
    """HSTRLEN key field."""
    collection = find_hash(ctx, args[1])
    return integer(len(collection.get(args[2]) or b"")) if collection is not None else ZERO


def _find_to_read(ctx: Context, key: bytes) -> Fields | None:
    """Return a key's hash, and charge the request's budget for reading all its fields."""
    collection = find_hash(ctx, key)
    if collection is not None:
        collection.visit(at_once=not ctx.allows_long_reads)
    return collection


def hgetall(ctx: Context, args: list[bytes]) -> Reply:
    """HGETALL key."""
    collection = _find_to_read(ctx, args[1])
    if collection is not None and ctx.allows_long_reads and collection.is_long():
        reader = collection.reader(ctx)
        return long_read(ctx, read_slices(reader, _mapping_pieces, partial(mapping_head, ctx.proto)))
    names, values, field_at = collection.columns() if collection is not None else ([], [], 0)
    return bulk_mapping(ctx.proto, names, values, field_at)


def _mapping_pieces(names: list[bytes], values: list[bytes]) -> Sequence[bytes]:
    parts = [b""] * (2 * len(names))
    parts[::2], parts[1::2] = names, values
    return encode_pieces(parts, (NAME_HASH_BYTES, 0))


def hkeys(ctx: Context, args: list[bytes]) -> Reply:
    """HKEYS key."""
    collection = _find_to_read(ctx, args[1])
    if collection is not None and ctx.allows_long_reads and collection.is_long():
        reader = collection.reader(ctx, with_values=False)
        return long_read(ctx, read_slices(reader, name_pieces, array_head))
    return bulk_array(*collection.names()) if collection is not None else bulk_array(())


def hvals(ctx: Context, args: list[bytes]) -> Reply:
    """HVALS key."""
    collection = _find_to_read(ctx, args[1])
    if collection is not None and ctx.allows_long_reads and collection.is_long():
        reader = collection.reader(ctx)
        return long_read(ctx, read_slices(reader, value_pieces, array_head))
    return bulk_array(collection.columns()[1] if collection is not None else ())


def hscan(ctx: Context, args: list[bytes]) -> bytes:
    """HSCAN key cursor [MATCH pattern] [COUNT count] [NOVALUES]."""
    return scan_members(ctx, args, HASH, _scanned, Fields, b"novalues")


def _scanned(collection: Collection, fields: list[bytes], values: list[bytes]) -> Columns:
    assert isinstance(collection, Fields)
    if not collection.hidden:
        return fields, values
    are_live = [collection.get(field) is not None for field in fields]
    return list(compress(fields, are_live)), list(compress(values, are_live))


def hrandfield(ctx: Context, args: list[bytes]) -> bytes:
    """HRANDFIELD key [count [WITHVALUES]]: with a negative count, fields can be repeated."""
    if len(args) == 2:
        collection = find_hash(ctx, args[1])
        if collection is None:
            return NIL[ctx.proto]
        return bulk((_pick_many(ctx, collection, 1)[0] if collection.hidden else pick(ctx, collection))[0])
    count, with_values = count_and_option(args[2:], b"withvalues")
    collection = find_hash(ctx, args[1])
    chosen = _pick_many(ctx, collection, count) if collection is not None else []
    if not with_values:
        return bulk_array([name for name, _ in chosen])
    if ctx.proto == 2:
        return bulk_array([part for pair in chosen for part in pair])
    return array([array([bulk(name), bulk(value)]) for name, value in chosen])


def _pick_many(ctx: Context, collection: Fields, count: int) -> list[Member]:
    """Pick random fields for HRANDFIELD, skipping fields that have expired but are still stored."""
    if not collection.hidden:
        return pick_many(ctx, collection, count)
    if collection.is_long():
        chosen: dict[bytes | int, Member] = {}
        draws = min(DRAWS_PER_FIELD * abs(count), LONG_READ_MEMBERS)
        while len(chosen) < abs(count) and (draws := draws - 1) >= 0:
            field, value = pick(ctx, collection)
            if collection.get(field) is not None:
                chosen[field if count > 0 else draws] = field, value
        if len(chosen) == abs(count):
            ctx.check_reply_size(sum(len(field) + len(value) for field, value in chosen.values()))
            return list(chosen.values())
        if not ctx.write:  # A read can wait until the expired fields have been deleted.
            raise ExpiredKeyError(ctx.now_ms)
    collection.visit()
    names, values, field_at = collection.columns()
    return pick_from(
        ctx, [(name[field_at:], value) for name, value in zip(names, values, strict=True)], count
    )
