"""The commands on single sets."""

from __future__ import annotations

from functools import partial

from redraft.base.long_reply import Reply
from redraft.base.resp import CommandError
from redraft.commands import arguments
from redraft.commands.collections.long_read import long_read, name_pieces, read_slices
from redraft.commands.collections.member_reader import MemberReader
from redraft.commands.collections.member_scan import scan_members
from redraft.commands.collections.random_members import pick, pick_distinct, pick_many
from redraft.commands.context import Context
from redraft.commands.errors import SYNTAX
from redraft.commands.reply import NIL, ONE, ZERO, array, bulk, bulk_array, bulk_members, integer, set_head
from redraft.commands.sets.members import Members, find_set, open_set
from redraft.storage.engine.value_record import SET

# ---- writing ----


def sadd(ctx: Context, args: list[bytes]) -> bytes:
    """SADD key member [member ...]."""
    collection = open_set(ctx, args[1])
    flags = collection.flags
    added = collection.add(args[2]) if len(args) == 3 else collection.add_many(args[2:])
    if added or collection.flags != flags:
        collection.save()
    return integer(added)


def srem(ctx: Context, args: list[bytes]) -> bytes:
    """SREM key member [member ...]."""
    collection = find_set(ctx, args[1])
    if collection is None:
        return ZERO
    deleted = collection.remove_many(args[2:])
    if deleted:
        collection.save()
    return integer(deleted)


def smove(ctx: Context, args: list[bytes]) -> bytes:
    """SMOVE source destination member."""
    source = find_set(ctx, args[1])
    if source is None:
        return ZERO
    if args[1] == args[2]:
        return integer(source.has(args[3]))
    destination = open_set(ctx, args[2])
    if not source.remove_many([args[3]]):
        return ZERO
    source.save()
    if destination.add(args[3]):
        destination.save()
    return ONE


def spop(ctx: Context, args: list[bytes]) -> bytes:
    """SPOP key [count]."""
    if len(args) > 2:
        return _spop_many(ctx, args)
    collection = find_set(ctx, args[1])
    if collection is None:
        return NIL[ctx.proto]
    member, _ = pick(ctx, collection)
    collection.remove_popped([member])
    collection.save()
    return bulk(member)


def _spop_many(ctx: Context, args: list[bytes]) -> bytes:
    if len(args) > 3:
        raise CommandError(SYNTAX)
    count = arguments.non_negative(args[2])
    collection = find_set(ctx, args[1])
    if collection is None or not count:
        return bulk_members(ctx.proto, [])
    chosen = [member for member, _ in pick_distinct(ctx, collection, count)]
    if count >= collection.size:
        collection.delete_key()
    else:
        collection.remove_popped(chosen)
        collection.save()
    return bulk_members(ctx.proto, chosen)


# ---- reading ----


def sismember(ctx: Context, args: list[bytes]) -> bytes:
    """SISMEMBER key member."""
    collection = find_set(ctx, args[1])
    return ONE if collection is not None and collection.has(args[2]) else ZERO


def smismember(ctx: Context, args: list[bytes]) -> bytes:
    """SMISMEMBER key member [member ...]."""
    collection = find_set(ctx, args[1])
    if collection is None:
        return array([ZERO] * (len(args) - 2))
    return array([ONE if found else ZERO for found in collection.has_many(args[2:])])


def scard(ctx: Context, args: list[bytes]) -> bytes:
    """SCARD key."""
    collection = find_set(ctx, args[1])
    return integer(collection.size) if collection is not None else ZERO


def smembers(ctx: Context, args: list[bytes]) -> Reply:
    """SMEMBERS key."""
    collection = find_set(ctx, args[1])
    if collection is None:
        return bulk_members(ctx.proto, [])
    collection.visit(at_once=not ctx.allows_long_reads)
    if ctx.allows_long_reads and collection.is_long():
        reader = MemberReader(ctx, args[1], collection, with_values=False)
        return long_read(ctx, read_slices(reader, name_pieces, partial(set_head, ctx.proto)))
    return bulk_members(ctx.proto, *collection.names())


def sscan(ctx: Context, args: list[bytes]) -> bytes:
    """SSCAN key cursor [MATCH pattern] [COUNT count]."""
    return scan_members(ctx, args, SET, lambda _found, names, _values: (names, []), Members)


def srandmember(ctx: Context, args: list[bytes]) -> bytes:
    """SRANDMEMBER key [count]: with a negative count, members can be repeated."""
    if len(args) == 2:
        collection = find_set(ctx, args[1])
        return bulk(pick(ctx, collection)[0]) if collection is not None else NIL[ctx.proto]
    if len(args) > 3:
        raise CommandError(SYNTAX)
    count = arguments.negatable(args[2])
    collection = find_set(ctx, args[1])
    chosen = pick_many(ctx, collection, count) if collection is not None else []
    return bulk_array([member for member, _ in chosen])
