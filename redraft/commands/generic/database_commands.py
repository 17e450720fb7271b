"""Lists the keys of one database, and implements FLUSHALL, FLUSHDB and SWAPDB.

Emptying a whole slot takes constant time.  SWAPDB, and FLUSHDB in a slot that contains keys of several
databases, have to write each key.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from itertools import accumulate
from operator import itemgetter

from redraft.base.apply_format import DATABASES_MAX, KEY_OVERHEAD_BYTES, REWRITTEN_BYTES_MAX, VISITS_PER_WRITE
from redraft.base.databases import MARK, database_of, has_prefix, name_of, prefix_of, split_database
from redraft.base.resp import CommandError
from redraft.commands.arguments import parse_integer
from redraft.commands.command import Command
from redraft.commands.context import Context
from redraft.commands.errors import DB_OUT_OF_RANGE, SYNTAX
from redraft.commands.reply import OK
from redraft.commands.strings.uploads import without_uploads
from redraft.storage.keyspace import renaming, slot_deletion
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.topology.slots import runs_of


def keys_in(database: int, keys: Iterable[bytes]) -> Iterator[bytes]:
    """Filter the stored keys of clients down to those of a database."""
    if prefix := prefix_of(database):
        return (key for key in keys if key.startswith(prefix))
    return (key for key in keys if not (key.startswith(MARK) and has_prefix(key)))


def listed_keys(keyspace: Keyspace, database: int, keys: Iterable[bytes]) -> Iterator[bytes]:
    """Filter the keys that an engine has listed down to those that clients see in a database."""
    return keys_in(database, without_uploads(keyspace, keys))


def keys_of_slot(keyspace: Keyspace, database: int, slot: int) -> Iterator[bytes]:
    """Iterate over a database's stored keys in a slot.  The slot must not change during the iteration."""
    return keys_in(database, _keys_of_clients(keyspace, slot))


def _keys_of_clients(keyspace: Keyspace, slot: int) -> Iterator[bytes]:
    return without_uploads(keyspace, map(itemgetter(0), keyspace.engine.items(slot)), slot)


def slots_with_keys(ctx: Context, database: int, first: int = 0) -> Iterator[tuple[int, int]]:
    """Yield (slot, key count) for the command's slots from `first` on in which a database has keys."""
    return occupied_by(ctx.keyspace, database, runs_of(ctx.covered_slots, first))


def occupied_by(keyspace: Keyspace, database: int, runs: Iterable[range]) -> Iterator[tuple[int, int]]:
    """Yield (slot, key count), in order, for the slots of `runs` in which a database has keys."""
    size_of, counts = keyspace.engine.slot_size, keyspace.databases
    for slot in keyspace.engine.occupied(runs) if not database or database in counts.keys else ():
        if count := counts.in_slot(database, slot, size_of(slot)) if counts.keys else size_of(slot):
            yield slot, count


def check_flush_mode(args: list[bytes]) -> None:
    """Raise CommandError unless a flush command's only argument, if any, is ASYNC or SYNC."""
    if len(args) > 2 or (len(args) == 2 and args[1].lower() not in {b"async", b"sync"}):
        raise CommandError(SYNTAX)


def flushes_database_0(command: Command, words: list[bytes]) -> bool:
    """Return whether a command with stored keys is a flush that covers the database of the search indexes."""
    return command.handler in (flushall, flushdb) and not split_database(words)[0]


def flushall(ctx: Context, args: list[bytes]) -> bytes:
    """FLUSHALL [ASYNC|SYNC]."""
    check_flush_mode(args)
    with _captured_as_flush(ctx, None):
        _empty_slots(ctx)
    return OK


def flushdb(ctx: Context, words: list[bytes]) -> bytes:
    """FLUSHDB [ASYNC|SYNC]."""
    database, args = split_database(words)
    check_flush_mode(args)
    with _captured_as_flush(ctx, database):
        if database or ctx.keyspace.databases.keys:
            check_size(ctx, words)
            _empty_database(ctx, database)
        else:
            _empty_slots(ctx)
    return OK


@contextmanager
def _captured_as_flush(ctx: Context, database: int | None) -> Iterator[None]:
    """Give change streams one entry for a flush that succeeds, instead of one for each key."""
    capture, ctx.keyspace.capture = ctx.keyspace.capture, None
    try:
        yield
    finally:
        ctx.keyspace.capture = capture
    if capture is not None:
        capture.on_flush(database, ctx.covered_slots)


def _empty_slots(ctx: Context) -> None:
    slot_deletion.clear(ctx.keyspace, list(ctx.keyspace.engine.occupied(runs_of(ctx.covered_slots))))


def _empty_database(ctx: Context, database: int) -> None:
    keyspace, unshared = ctx.keyspace, []
    keyspace.notify_flush()
    for slot, count in list(slots_with_keys(ctx, database)):
        if count == keyspace.engine.slot_size(slot):
            unshared.append(slot)
            continue
        for key in list(keys_of_slot(keyspace, database, slot)):
            keyspace.remove(slot, key)
        keyspace.commit_command()
    slot_deletion.clear(keyspace, unshared)


def swapped_databases(args: list[bytes]) -> dict[int, int]:
    """Parse SWAPDB into a mapping from each database to the other.  Raises CommandError."""
    first, second = map(parse_integer, args[1:])
    if first is None or second is None:
        raise CommandError(b"ERR invalid %b DB index" % (b"first" if first is None else b"second"))
    if not (0 <= first < DATABASES_MAX and 0 <= second < DATABASES_MAX):
        raise CommandError(DB_OUT_OF_RANGE)
    return {first: second, second: first} if first != second else {}


def swapdb(ctx: Context, args: list[bytes]) -> bytes:
    """SWAPDB index1 index2."""
    keyspace, others = ctx.keyspace, swapped_databases(args)
    check_size(ctx, args)

    def renamed(keys: Iterable[bytes]) -> dict[bytes, bytes]:
        stored = sorted(keys)
        return {key: prefix_of(to) + name_of(key) for of, to in others.items() for key in keys_in(of, stored)}

    keyspace.notify_flush()
    for slot in sorted({slot for database in others for slot, _ in slots_with_keys(ctx, database)}):
        renaming.rename_all(keyspace, slot, renamed(_keys_of_clients(keyspace, slot)))
        keyspace.commit_command(b"swapdb")
    return OK


def check_size(ctx: Context, words: list[bytes]) -> None:
    """Raise CommandError if a FLUSHDB or SWAPDB would take too long or rewrite too many bytes."""
    if ctx.is_decided:
        return
    ctx.keyspace.budget.visit(visits_of(ctx, words))
    keyspace = ctx.keyspace
    if keyspace.data_bytes + keyspace.key_count * KEY_OVERHEAD_BYTES <= REWRITTEN_BYTES_MAX:
        return
    if any(size > REWRITTEN_BYTES_MAX for size in accumulate(rewritten_sizes(ctx, words))):
        raise CommandError(
            b"ERR %b would rewrite more than %d bytes in one group: use SCAN with UNLINK or MOVE. "
            b"Not executed" % (words[0].upper(), REWRITTEN_BYTES_MAX)
        )


def visits_of(ctx: Context, words: list[bytes]) -> int:
    """Return the cost of a FLUSHDB or SWAPDB, which examines every database's keys in the affected slots."""
    size_of, name = ctx.keyspace.engine.slot_size, words[0].lower()
    slots: list[tuple[int, int]] = []
    if name == b"flushdb" and ctx.keyspace.databases.keys:
        slots += (
            each for each in slots_with_keys(ctx, split_database(words)[0]) if each[1] < size_of(each[0])
        )
    elif name == b"swapdb":
        for database in {parse_integer(word) for word in words[1:]}:
            slots += slots_with_keys(ctx, database) if database is not None else ()
    return sum(size_of(slot) + count * VISITS_PER_WRITE for slot, count in slots)


def rewritten_sizes(ctx: Context, words: list[bytes]) -> Iterator[int]:
    """Yield the bytes that a FLUSHDB or SWAPDB writes, in parts."""
    keyspace, name = ctx.keyspace, words[0].lower()
    if name == b"flushdb":
        for slot, count in slots_with_keys(ctx, split_database(words)[0]):
            yield count * KEY_OVERHEAD_BYTES if count < keyspace.engine.slot_size(slot) else 0
    elif name == b"swapdb":
        for database in {parse_integer(word) for word in words[1:]}:
            for slot, _ in slots_with_keys(ctx, database) if database is not None else ():
                for key, record in keyspace.engine.items(slot):
                    yield KEY_OVERHEAD_BYTES + len(key) + len(record) if database_of(key) == database else 0
