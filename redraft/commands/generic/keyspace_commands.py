"""Commands on the whole keyspace, which each group executes for the slots that it serves.

A node wraps such a command in REDRAFT SLOTS, which names the slots that the group is to cover.  In a
transaction, the command covers all the group's slots.  For a database other than 0, the database's key prefix
is appended as an extra argument (`redraft.base.databases`).

A SCAN cursor is valid on every engine and replica, so it survives a failover.  A group scans consecutive
slots until it reaches one that it does not own.  It then returns the cursor, and the client's next call is
routed to that slot's group.

In requests to groups, the cursor is `slot << 48 | position`.  Clients keep cursors in doubles, so they get
`slot << 32 | position`.  They may send either form, because the two overlap only in slot 0, where they are
equal.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import cache
from itertools import chain, islice
from math import isqrt
from operator import itemgetter
from typing import Final

from redraft.accel.glob import matching_texts
from redraft.base.apply_format import (
    LONG_READ_MEMBERS,
    RANDOM_WINDOW,
    RANKED_MEMBERS_MAX,
    SCANNED_STEPS,
    Format,
)
from redraft.base.databases import PREFIX_BYTES, name_of, split_database
from redraft.base.long_reply import Reply
from redraft.base.resp import CommandError
from redraft.commands import arguments, semantics
from redraft.commands.collections.long_read import LongRead, long_read
from redraft.commands.collections.member_scan import scan_options
from redraft.commands.context import Context
from redraft.commands.errors import SYNTAX
from redraft.commands.gates import SAMPLED_RANDOMKEY, SHORT_CURSORS
from redraft.commands.generic.data_types import data_type_of
from redraft.commands.generic.database_commands import (
    flushall,
    flushdb,
    keys_of_slot,
    listed_keys,
    occupied_by,
    slots_with_keys,
    swapdb,
)
from redraft.commands.generic.key_listing import list_keys, nth_key
from redraft.commands.random_window import random_window
from redraft.commands.reply import NIL, NULL_ARRAY, REFUSED, array, bulk, bulk_array, integer
from redraft.commands.transaction import at_time
from redraft.storage.engine.interface import POSITION_END, UNLIMITED, KeyPage, ScanStart, Skips, scan_position
from redraft.storage.keyspace.expiry import expire_all, unexpired
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.topology.slots import SLOTS, decode_ranges, decode_slots, first_missing, runs_of

CURSOR_POSITION_BITS: Final[Format] = 48
"""The lower bits of a cursor are the position in the slot, the upper bits the slot."""
SHOWN_POSITION_BITS: Final[Format] = 32

COMMITS: Final = b"commits"
WRITTEN: Final = b"written"
AS_OF: Final = b"as-of"
SLOT_STATS: Final = b"slot-stats"
SLOT_FIGURES: Final = struct.Struct("<Hqq")
"""The encoding of a slot's number, key count over all databases, and size in bytes.

The size is -1 while it is still being computed for a store from an older release.
"""


def parse_cursor(text: bytes, version: int = semantics.NEWEST) -> tuple[int, int]:
    """Parse a SCAN cursor into (slot, position), where slot 16384 means the end.  Raises CommandError."""
    cursor = arguments.cursor(text, version)
    return min(cursor >> CURSOR_POSITION_BITS, SLOTS), cursor & ((1 << CURSOR_POSITION_BITS) - 1)


def format_cursor(slot: int, position: int) -> bytes:
    """Encode a SCAN cursor, which is 0 after the last slot."""
    return b"%d" % (slot << CURSOR_POSITION_BITS | position) if slot < SLOTS else b"0"


def shown_cursor(slot: int, position: int, version: int = semantics.NEWEST) -> bytes:
    """Encode a SCAN cursor for a client.  `version` is the semantics version of the log entry."""
    if version < SHORT_CURSORS or slot >= SLOTS:
        return format_cursor(slot, position)
    return b"%d" % (slot << SHOWN_POSITION_BITS | min(position, POSITION_END - 1))


def stored_cursor(text: bytes) -> bytes:
    """Return a client's cursor in the form that groups understand.  An invalid one is left for the group."""
    with suppress(CommandError):
        slot, position = divmod(cursor := arguments.cursor(text), 1 << SHOWN_POSITION_BITS)
        return format_cursor(slot, position) if slot < SLOTS else b"%d" % cursor
    return text


def scan(ctx: Context, args: list[bytes]) -> bytes:
    """SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]: expired keys are skipped."""
    database, args = split_database(args)
    first, start = parse_cursor(args[1], ctx.semantics)
    pattern, limit, type_wanted, _ = scan_options(ctx, args[2:], b"type")
    keyspace = ctx.keyspace
    stored, labels, slot, position = _scan_page(ctx, database, first, start, limit)
    keyspace.budget.spend(len(stored) * SCANNED_STEPS + slot - first)
    name_at = PREFIX_BYTES if database else 0
    found = list(listed_keys(keyspace, database, stored))
    if pattern is not None:
        found = [key for key in found if pattern.match(key, name_at)]
    if type_wanted is not None or keyspace.expiring_count:
        label_of = dict(zip(stored, labels, strict=True))
        if type_wanted is not None:
            found = [key for key in found if data_type_of(label_of[key]).name.lower() == type_wanted]
        found = unexpired(keyspace, found, label_of, ctx.now_ms)
    return array([bulk(shown_cursor(slot, position, ctx.semantics)), bulk_array(found, name_at)])


def _scan_page(ctx: Context, database: int, first: int, start: int, limit: int) -> KeyPage:
    """Scan the slots in which a database has keys, and return the page with the next cursor's two parts."""
    keyspace, engine = ctx.keyspace, ctx.keyspace.engine

    span = _scannable(keyspace, first)
    if not span:
        return [], [], first, start
    scanned: Iterable[int] = engine.occupied([span])
    if database or keyspace.databases.keys:
        scanned = map(itemgetter(0), occupied_by(keyspace, database, [span]))
    if not keyspace.databases.in_slot(database, first, engine.slot_size(first)):
        start = 0
    engine.load_slots(_scan_starts(keyspace, span, start, limit))
    skips = Skips() if ctx.allows_long_reads else None
    stored, labels, slot, position = engine.scan_slots(scanned, start, limit, skips)
    if position == POSITION_END:
        slot, position = slot + 1 if len(stored) >= limit else span.stop, 0
    return stored, labels, slot, position


def _scannable(keyspace: Keyspace, first: int) -> range:
    """Return the consecutive slots from `first` on that are served and not locked.

    A scan that stops at a locked slot waits for the transaction in its next call.
    """
    frozen = keyspace.ownership.frozen if keyspace.ownership is not None else ()
    barred = [slot for slot in chain(frozen, keyspace.transactions.locked) if slot >= first]
    return range(first, min([first_missing(keyspace.slots, first), *barred]))


def _scan_starts(keyspace: Keyspace, span: range, position: int, limit: int) -> Iterator[ScanStart]:
    """Yield the slots that a scan of `limit` keys may read."""
    missing = limit
    for each in keyspace.engine.occupied([span]):
        if position < POSITION_END:
            yield each, position, missing + 1
            expected = (size := keyspace.engine.slot_size(each)) * (POSITION_END - position) // POSITION_END
            # The number of keys after a position is an estimate, so leave three standard deviations.
            missing -= max(0, expected - 3 * isqrt(expected + 1)) if position else size
            if missing <= 0:
                return
        position = 0


def slots(ctx: Context, args: list[bytes]) -> Reply:
    """REDRAFT SLOTS slots command [argument ...]: execute a command for the given slots only.

    `redraft.replica.state.slot_guard` has already checked that the group serves all these slots.
    """
    handler = _HANDLERS.get(args[3].lower())
    if handler is None:
        raise CommandError(SYNTAX)
    requested = decode_slots(args[2])
    assert ctx.write or handler not in (flushall, flushdb, swapdb), "only entries change keys"
    owned = ctx.keyspace.slots
    if any(first_missing(owned, first) <= last for first, last in decode_ranges(args[2])):
        return REFUSED
    ctx.requested_slots = requested
    try:
        return handler(ctx, args[3:])
    finally:
        ctx.requested_slots = None


def keys(ctx: Context, args: list[bytes]) -> Reply:
    """KEYS pattern."""
    database, args = split_database(args)
    expire_all(ctx.keyspace)
    ctx.keyspace.budget.visit(ctx.keyspace.key_count)
    if ctx.allows_long_reads and (ctx.keyspace.engine.on_disk or ctx.keyspace.key_count > LONG_READ_MEMBERS):
        listed = [slot for slot, _ in slots_with_keys(ctx, database)]
        return long_read(ctx, list_keys(ctx.keyspace, listed, database, args[1]))
    names: list[bytes] = []
    if ctx.write or ctx.keyspace.databases.keys:
        for slot, _ in slots_with_keys(ctx, database):
            names += _stored_keys(ctx, database, slot)
    elif not database:
        engine = ctx.keyspace.engine
        stored = engine.scan_slots(engine.occupied(runs_of(ctx.covered_slots)), 0, UNLIMITED)[0]
        names += listed_keys(ctx.keyspace, 0, stored)
    if database:
        names = [key[PREFIX_BYTES:] for key in names]
    return bulk_array(names if args[1] == b"*" else matching_texts(args[1], names))


def _stored_keys(ctx: Context, database: int, slot: int) -> Iterable[bytes]:
    """Return a slot's keys.  In a log entry they are sorted, so that all replicas give the same reply."""
    found = keys_of_slot(ctx.keyspace, database, slot)
    return sorted(found) if ctx.write else found


def randomkey(ctx: Context, args: list[bytes]) -> Reply:
    """RANDOMKEY.

    The random index also ranges over the hidden keys of unfinished uploads.  If it falls on such a key, the
    next visible key is returned, wrapping around at the end.
    """
    database, args = split_database(args)
    expire_all(ctx.keyspace)
    count = _count(ctx, database)
    if not count:
        return NIL[ctx.proto]
    first, chosen = _skip_slots(ctx, ctx.random.below(count))
    for slot, size in chain(slots_with_keys(ctx, database, first), slots_with_keys(ctx, database)):
        if chosen < size:
            if ctx.allows_long_reads and ctx.keyspace.engine.is_mostly_deleted(slot):
                return long_read(ctx, nth_key(ctx.keyspace, slot, database, chosen))
            if (
                size > RANKED_MEMBERS_MAX
                and ctx.semantics >= SAMPLED_RANDOMKEY
                and (near := list(listed_keys(ctx.keyspace, database, _keys_near(ctx, slot))))
            ):
                return bulk(name_of(near[ctx.random.below(len(near))]))
            key = next(islice(_stored_keys(ctx, database, slot), chosen, None), None)
            if key is not None:
                return bulk(name_of(key))
        chosen = max(0, chosen - size)
    return NIL[ctx.proto]  # The only keys are unfinished uploads.


def _skip_slots(ctx: Context, nth: int) -> tuple[int, int]:
    """Return a slot that isn't after that of the `nth` key, and that key's index from there on."""
    slot = 0
    for run in () if ctx.keyspace.databases.keys else runs_of(ctx.covered_slots):
        slot, nth = ctx.keyspace.engine.sizes.locate_key(run.start, run.stop, nth)
        if slot in run:
            break
    return slot, nth


def _keys_near(ctx: Context, slot: int) -> list[bytes]:
    """Return the keys of a random window in a large slot."""
    engine = ctx.keyspace.engine

    @cache
    def keys_from(start: int) -> list[bytes]:
        keys = engine.scan(slot, start, RANDOM_WINDOW)[0]
        return keys + engine.scan(slot, 0, RANDOM_WINDOW)[0] if len(keys) < RANDOM_WINDOW else keys

    start, count = random_window(ctx, engine.slot_size(slot), lambda at, n: scan_position(keys_from(at)[n]))
    return keys_from(start)[:count]


def dbsize(ctx: Context, args: list[bytes]) -> bytes:
    """DBSIZE: expired keys count until they are removed, as in Redis."""
    database = split_database(args)[0]
    hidden = 0 if database else ctx.keyspace.databases.uploads_in(ctx.covered_slots)
    return integer(_count(ctx, database) - hidden)


def _count(ctx: Context, database: int) -> int:
    if len(ctx.covered_slots) == len(ctx.keyspace.slots):
        return ctx.keyspace.counts_by_database.get(database, (0, 0))[0]
    return sum(count for _, count in slots_with_keys(ctx, database))


def cluster(ctx: Context, args: list[bytes]) -> bytes:
    """CLUSTER COUNTKEYSINSLOT slot, CLUSTER GETKEYSINSLOT slot count: executed by the slot's group."""
    slot = arguments.integer(args[2])
    count = arguments.integer(args[3]) if len(args) == 4 else None
    if not 0 <= slot < SLOTS or (count is not None and count < 0):
        raise CommandError(b"ERR Invalid slot or number of keys" if len(args) == 4 else b"ERR Invalid slot")
    engine = ctx.keyspace.engine
    if slot in ctx.keyspace.importing:
        return integer(0) if count is None else array([])
    if count is None:
        counts = ctx.keyspace.databases
        return integer(counts.in_slot(0, slot, engine.slot_size(slot)) - counts.uploads_in((slot,)))
    names = keys_of_slot(ctx.keyspace, 0, slot)
    return array([bulk(name) for name in islice(names, count)])


def digest(ctx: Context, _args: list[bytes]) -> bytes:
    """REDRAFT DIGEST: make every replica compute a digest of its state after this log entry."""
    ctx.keyspace.digest_requested = True
    return integer(ctx.keyspace.index)


def commits(ctx: Context, _args: list[bytes]) -> bytes:
    """COMMITS (internal, only beside release 0.9): count the cross-group transactions executed here."""
    return integer(ctx.keyspace.transactions.commits)


def written(ctx: Context, args: list[bytes]) -> bytes:
    """WRITTEN index time (internal, never logged): return 0 if no key has changed after that log entry.

    Otherwise return the steady time.  The keys that expire by `time` count as changed, because another group
    may have been read after that.
    """
    with at_time(ctx, args[2]):
        ctx.keyspace.now_ms = ctx.now_ms
        expire_all(ctx.keyspace)
    return integer(ctx.now_ms - ctx.clock_base_ms if _is_written_after(ctx, int(args[1])) else 0)


def _is_written_after(ctx: Context, index: int) -> bool:
    modified = ctx.keyspace.modified
    if modified is None or ctx.keyspace.changed_index <= index:
        return False
    return any(map(index.__lt__, map(modified.__getitem__, ctx.covered_slots)))


def as_of(ctx: Context, args: list[bytes]) -> Reply:
    """AS-OF index command ... (internal, never logged): read the keys as they were after that log entry.

    The reply is a null array if they may have changed since.  The reader has locked all keys, so this
    command is not refused for locks.
    """
    if _is_written_after(ctx, int(args[1])) or ctx.keyspace.transactions.holders(ctx.covered_slots, None):
        return NULL_ARRAY[ctx.proto]
    reply = _HANDLERS[args[2].lower()](ctx, args[2:])
    if isinstance(reply, LongRead):
        reply.keeps_instant = True
    return reply


def slot_stats(ctx: Context, _args: list[bytes]) -> bytes:
    """SLOT-STATS (internal, never logged): return every slot's `SLOT_FIGURES` in a one-string array."""
    size_of, weights = ctx.keyspace.engine.slot_size, ctx.keyspace.weights
    uploads = ctx.keyspace.databases.uploads.get(0, {})
    figures = [
        SLOT_FIGURES.pack(
            slot, size_of(slot) - uploads.get(slot, 0), weights.sizes[slot] if weights.known else -1
        )
        for slot in ctx.covered_slots
    ]
    return bulk_array([b"".join(figures)])


_HANDLERS: Final[dict[bytes, Callable[[Context, list[bytes]], Reply]]] = {
    AS_OF: as_of,
    COMMITS: commits,
    SLOT_STATS: slot_stats,
    WRITTEN: written,
    b"dbsize": dbsize,
    b"flushall": flushall,
    b"flushdb": flushdb,
    b"swapdb": swapdb,
    b"keys": keys,
    b"randomkey": randomkey,
}
"""The commands that REDRAFT SLOTS can execute."""
