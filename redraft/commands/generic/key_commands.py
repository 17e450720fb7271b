"""Commands on keys of any type, except those on expiration."""

from __future__ import annotations

from redraft.base.databases import database_of
from redraft.base.resp import CommandError
from redraft.commands import arguments
from redraft.commands.collections.key_reader import KeyReader, has_many_keys, read_many_keys
from redraft.commands.collections.long_read import Slices
from redraft.commands.context import Context
from redraft.commands.errors import DB_OUT_OF_RANGE, NO_SUCH_KEY, SAME_OBJECTS
from redraft.commands.generic.data_types import data_type_of
from redraft.commands.reply import OK, ONE, ZERO, integer, simple
from redraft.storage.keyspace import renaming


def delete(ctx: Context, args: list[bytes]) -> bytes:
    """DEL key [key ...] and UNLINK."""
    keyspace = ctx.keyspace
    removed = 0
    for key in args[1:]:
        slot = ctx.slot_of(key)
        if keyspace.find(slot, key) is not None:
            removed += keyspace.remove(slot, key)
    return integer(removed)


def exists(ctx: Context, args: list[bytes]) -> bytes:
    """EXISTS key [key ...], and also TOUCH, because the client's node records key accesses itself."""
    if has_many_keys(args) and (read := read_many_keys(ctx, args[1:], _count_keys)) is not None:
        return read
    return integer(sum(ctx.keyspace.find(ctx.slot_of(key), key) is not None for key in args[1:]))


def _count_keys(_ctx: Context, reader: KeyReader) -> Slices:
    count = 0
    with reader:
        while not reader.finished:
            yield
            count += sum(record is not None for _slot, _key, record in reader.read())
        reader.finish()
    return integer(count)


def type_(ctx: Context, args: list[bytes]) -> bytes:
    """TYPE key."""
    record = ctx.keyspace.find(ctx.slot_of(args[1]), args[1])
    return simple(data_type_of(record).name if record is not None else b"none")


def _rename(ctx: Context, args: list[bytes], *, overwrite: bool) -> bool:
    """Rename a key, keeping its expiry time.  Return False if the destination may not be overwritten."""
    old_slot, new_slot = ctx.slot_of(args[1]), ctx.slot_of(args[2])
    record = ctx.keyspace.find(old_slot, args[1])
    if record is None:
        raise CommandError(NO_SUCH_KEY)
    if args[1] == args[2]:
        return overwrite
    if ctx.keyspace.find(new_slot, args[2]) is not None and not overwrite:
        return False
    renaming.rename(ctx.keyspace, old_slot, args[1], new_slot, args[2])
    return True


def rename(ctx: Context, args: list[bytes]) -> bytes:
    """RENAME key newkey."""
    _rename(ctx, args, overwrite=True)
    return OK


def renamenx(ctx: Context, args: list[bytes]) -> bytes:
    """RENAMENX key newkey.  Nodes also rewrite MOVE as a RENAMENX between databases."""
    is_move = database_of(args[1]) != database_of(args[2])
    if is_move and ctx.keyspace.find(ctx.slot_of(args[1]), args[1]) is None:
        return ZERO
    return ONE if _rename(ctx, args, overwrite=False) else ZERO


def move(_ctx: Context, args: list[bytes]) -> bytes:
    """Report the error of an invalid MOVE, at the right position in a transaction's replies.

    A valid MOVE has already been rewritten as RENAMENX.
    """
    raise CommandError(SAME_OBJECTS if arguments.int32(args[2]) == database_of(args[1]) else DB_OUT_OF_RANGE)


def copy(ctx: Context, args: list[bytes]) -> bytes:
    """COPY source destination [DB destination-db] [REPLACE].

    The client's node has already converted a valid DB option into a prefix of the destination key.
    """
    replace = False
    for option, argument in arguments.options(args[3:], b"db", b"replace"):
        if option == b"replace":
            replace = True
        elif arguments.int32(argument) != 0:
            raise CommandError(DB_OUT_OF_RANGE)
    if args[1] == args[2]:
        raise CommandError(SAME_OBJECTS)
    slot, destination_slot = ctx.slot_of(args[1]), ctx.slot_of(args[2])
    if ctx.keyspace.find(slot, args[1]) is None:
        return ZERO
    if ctx.keyspace.find(destination_slot, args[2]) is not None and not replace:
        return ZERO
    renaming.copy(ctx.keyspace, slot, args[1], destination_slot, args[2])
    return ONE
