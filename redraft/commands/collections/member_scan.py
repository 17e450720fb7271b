"""HSCAN, SSCAN and ZSCAN, which iterate over a collection in the order of its members' hashes.

A cursor is the hash to continue from, and 0 starts and ends an iteration.  A cursor is valid on every
engine and replica.  Members with equal hashes are returned together, so a member that exists throughout the
iteration is returned exactly once.  A packed collection is returned whole, in stored order, as in Redis.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from itertools import compress
from typing import Final, NamedTuple

from redraft.accel.glob import compile_pattern
from redraft.base.apply_format import BYTES_PER_STEP, SCAN_COUNT_MAX, SCANNED_STEPS, Format
from redraft.base.limits import SCAN_DELETED_MAX
from redraft.base.resp import CommandError
from redraft.commands import arguments
from redraft.commands.collections.collection import NAME_HASH_BYTES, Collection, Columns
from redraft.commands.context import Context
from redraft.commands.errors import SYNTAX
from redraft.commands.gates import SCAN_COUNT_LIMIT, SCAN_NAMES_ONLY
from redraft.commands.reply import array, bulk, bulk_array, bulk_mapping
from redraft.storage.keyspace.budget import UNLIMITED

_HASHES_END: Final[Format] = 1 << (8 * NAME_HASH_BYTES)
_DEFAULT_COUNT: Final[Format] = 10
_NAMES_ONLY: Final = {b"novalues": b"HSCAN", b"noscores": b"ZSCAN"}

Shown = Callable[[Collection, list[bytes], list[bytes]], Columns]
"""A function of (collection, members, stored values) that returns the members and values to show."""


class ScanOptions(NamedTuple):
    """The parsed options of SCAN, HSCAN, SSCAN or ZSCAN."""

    pattern: re.Pattern[bytes] | None
    limit: int
    type_name: bytes | None
    names_only: bool


def scan_members(
    ctx: Context,
    args: list[bytes],
    value_type: int,
    shown: Shown,
    collection_type: type[Collection],
    own_option: bytes = b"",
) -> bytes:
    """Execute HSCAN, SSCAN or ZSCAN.  `own_option` is the command's extra option, NOVALUES or NOSCORES."""
    hash_ = arguments.cursor(args[2], ctx.semantics)
    collection = collection_type.find(ctx, args[1], value_type)
    if collection is None:
        return array([bulk(b"0"), array([])])
    pattern, limit, _, names_only = scan_options(ctx, args[3:], own_option)
    names: list[bytes] = []
    values: list[bytes] = []
    next_hash = _HASHES_END
    if collection.packed:
        names, values = collection.packed_columns(0, collection.size)
    elif hash_ < _HASHES_END:
        count = min(limit, collection.member_count)
        collection.hold(count)
        ctx.keyspace.budget.spend(count * collection.member_bytes // BYTES_PER_STEP)
        end_hash = _end_of_step(collection, hash_, limit) if ctx.allows_long_reads else _HASHES_END
        (hashed, values), next_hash = _read_page(collection, hash_, end_hash, limit)
        name_at = collection.name_at
        names = [name[name_at:] for name in hashed]
    ctx.keyspace.budget.spend(len(names) * SCANNED_STEPS)
    if pattern is not None:
        matches = list(map(pattern.match, names))
        names, values = list(compress(names, matches)), list(compress(values, matches))
    names, values = shown(collection, names, values)
    page = bulk_mapping(2, names, values) if values and not names_only else bulk_array(names)
    return array([bulk(b"%d" % (next_hash % _HASHES_END)), page])


def _end_of_step(collection: Collection, hash_: int, limit: int) -> int:
    """Return the hash at which a scan stops even with too few members, because deleted ones are work too."""
    prefix, end = collection.prefix, collection.end
    name = collection.members.horizon(_lower_bound(prefix, hash_), limit + SCAN_DELETED_MAX)
    return _HASHES_END if name is None or (end is not None and name >= end) else _hash_after(collection, name)


def _read_page(collection: Collection, hash_: int, end_hash: int, limit: int) -> tuple[Columns, int]:
    """Return `limit` members with hashes in [hash_, end_hash), and the hash to continue from.

    Further members that have the same hash as the last member are included too.
    """
    members, prefix = collection.members, collection.prefix
    end = collection.end if end_hash == _HASHES_END else _lower_bound(prefix, end_hash)
    wanted = min(limit, UNLIMITED) + 1
    while True:
        names, values = members.columns(_lower_bound(prefix, hash_), end, limit=wanted)
        if len(names) <= limit:
            return (names, values), end_hash
        last = names[limit - 1][: collection.name_at]
        for at in range(limit, len(names)):
            if not names[at].startswith(last):
                return (names[:at], values[:at]), _hash_after(collection, last)
        if len(names) < wanted:
            return (names, values), end_hash
        wanted += wanted - limit


def _hash_after(collection: Collection, name: bytes) -> int:
    return int.from_bytes(name[len(collection.prefix) : collection.name_at], "big") + 1


def _lower_bound(prefix: bytes, hash_: int) -> bytes:
    """Return the prefix of all names with this hash."""
    return prefix + hash_.to_bytes(NAME_HASH_BYTES, "big")


def scan_count(ctx: Context, text: bytes) -> int:
    """Return the argument of COUNT, at most `SCAN_COUNT_MAX`; raises CommandError."""
    count = arguments.integer(text)
    if count < 1:
        raise CommandError(SYNTAX)
    return min(count, SCAN_COUNT_MAX) if ctx.semantics >= SCAN_COUNT_LIMIT else count


def scan_options(ctx: Context, words: list[bytes], own_option: bytes = b"") -> ScanOptions:
    """Parse MATCH, COUNT and `own_option`, which is TYPE, NOVALUES or NOSCORES.  Raises CommandError."""
    pattern, limit, type_name, names_only = None, _DEFAULT_COUNT, None, False
    rest = iter(words)
    for word in rest:
        option = word.lower()
        if option in _NAMES_ONLY and ctx.semantics >= SCAN_NAMES_ONLY:
            if option != own_option:
                raise CommandError(
                    b"ERR %b option can only be used in %b" % (option.upper(), _NAMES_ONLY[option])
                )
            names_only = True
        elif (argument := next(rest, None)) is None:
            raise CommandError(SYNTAX)
        elif option == b"count":
            limit = scan_count(ctx, argument)
        elif option == b"match":
            pattern = compile_pattern(argument)
        elif option == own_option == b"type":
            type_name = argument.lower()
        else:
            raise CommandError(SYNTAX)
    return ScanOptions(pattern, limit, type_name, names_only)
