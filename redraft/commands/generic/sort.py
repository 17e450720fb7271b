"""SORT and SORT_RO, which sort the elements of a list, set or sorted set.

The result is the same on every replica: ties are broken by comparing bytes, and an unsorted set is returned
in SMEMBERS order.  The patterns of BY and GET refer to other keys.  A group can read only its own keys, so it
rejects the command if a pattern refers to another group.  On the client port, such a command runs as an
optimistic transaction instead (`redraft.transactions.jobs.batch`).
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from itertools import chain
from math import inf
from typing import Any, Final, cast

from msgspec import Struct, field

from redraft.accel.scan import key_slot
from redraft.base.apply_format import BYTES_PER_STEP, LOADED_MEMBER_BYTES, Format, FormatFloat
from redraft.base.databases import database_of, has_prefix, prefix_of
from redraft.base.resp import CommandError
from redraft.commands import arguments
from redraft.commands.context import Context
from redraft.commands.costs import estimated_since_0_5
from redraft.commands.errors import SLOT_LOCKED, SYNTAX, WRONG_TYPE
from redraft.commands.hashes.fields import field_of
from redraft.commands.lists.elements import Elements, open_list
from redraft.commands.reply import NIL, array, bulk, bulk_array, integer
from redraft.commands.sets.members import open_set
from redraft.commands.sorted_sets import sorted_set
from redraft.commands.sorted_sets.scores import parse_score
from redraft.commands.strings.string_value import string_of
from redraft.storage.engine.value_record import (
    HASH,
    LIST,
    SET,
    STRING,
    ZSET,
    collection_size,
    payload,
    type_of,
)

_ITSELF: Final = b"#"
_SPACE: Final = b" \t\n\v\f\r"
_WEIGHT_MIN: Final[FormatFloat] = 2.0**-1022
"""The smallest nonzero magnitude of a sort weight, below which C's `strtod` reports an underflow."""

_PLAIN_BYTES_MAX: Final[Format] = 100
"""A decimal number of up to this many characters cannot overflow or underflow a double."""

_TWO_WORDS: Final = frozenset((b"by", b"get", b"store"))


class _Options(Struct):
    start: int = 0
    count: int = -1
    descending: bool = False
    alpha: bool = False
    database: int = 0
    by: bytes | None = None
    gets: list[bytes] = field(default_factory=list)
    store: bytes | None = None

    @property
    def unsorted(self) -> bool:
        """Whether sorting is disabled by a BY pattern without a `*`."""
        return self.by is not None and b"*" not in self.by


def store_position(words: Sequence[bytes]) -> Sequence[int]:
    """Return the position of the destination after the last STORE."""
    found: Sequence[int] = ()
    at = 2
    while at < len(words):
        option = words[at].lower()
        if option == b"store" and at + 1 < len(words):
            found = (at + 1,)
        at += 3 if option == b"limit" else 2 if option in _TWO_WORDS else 1
    return found


def pattern_positions(_words: Sequence[bytes]) -> Sequence[int]:
    """Return no positions: the keys of BY and GET depend on the elements."""
    return ()


def pattern_option_position(words: Sequence[bytes]) -> int:
    """Return the position of the first GET, or BY with a `*`; 0 if there is none."""
    at = 2
    while at + 1 < len(words):
        option = words[at].lower()
        if option == b"get" or (option == b"by" and b"*" in words[at + 1]):
            return at
        at += 3 if option == b"limit" else 2 if option in _TWO_WORDS else 1
    return 0


def patterns_leave_slot(words: Sequence[bytes]) -> bool:
    """Return whether SORT's BY or GET patterns may refer to keys outside the sorted key's slot."""
    try:
        options = _parse(list(words[2:]), may_store=True)
    except CommandError:
        return False
    slot = key_slot(words[1])
    return any(
        pattern is not None and b"*" in pattern and _slot_of_pattern(pattern) != slot
        for pattern in (options.by, *options.gets)
    )


def _slot_of_pattern(pattern: bytes) -> int | None:
    """Return the slot that a pattern's hash tag selects, or None if the slot depends on the element."""
    prefix = pattern.partition(b"*")[0]
    _, _, tag = prefix.partition(b"{")
    return key_slot(prefix) if tag.find(b"}") > 0 else None


def _parse(words: list[bytes], *, may_store: bool) -> _Options:
    options = _Options()
    rest = iter(words)
    for word in rest:
        option = word.lower()
        if option in {b"asc", b"desc"}:
            options.descending = option == b"desc"
        elif option == b"alpha":
            options.alpha = True
        elif option == b"limit":
            start, count = next(rest, None), next(rest, None)
            if start is None or count is None:
                raise CommandError(SYNTAX)
            options.start, options.count = arguments.integer(start), arguments.integer(count)
        elif option in _TWO_WORDS and (argument := next(rest, None)) is not None:
            if option == b"by":
                options.by = argument
            elif option == b"get":
                options.gets.append(argument)
            elif may_store:
                options.store = argument
            else:
                raise CommandError(SYNTAX)
        else:
            raise CommandError(SYNTAX)
    return options


# ---- elements ----


def _elements(ctx: Context, key: bytes, value_type: int) -> list[bytes]:
    """Return the elements of an existing list, set or sorted set."""
    if value_type == LIST:
        elements = open_list(ctx, key)
        return elements.values(0, elements.size)
    if value_type == SET:
        names, member_at = open_set(ctx, key).names()
        return [name[member_at:] for name in names]
    zset = sorted_set.open_(ctx, key)
    return sorted_set.members_of(zset.rows(0, zset.member_count))


def _estimate(words: Sequence[bytes], size: float, _record: bytes | None) -> float:
    """Bound the memory of a SORT, which is impossible if it looks up other values."""
    return inf if any(word.lower() in {b"by", b"get"} for word in words[2:]) else 4 * size


COST: Final = estimated_since_0_5(_estimate, visits=2)


def _select_elements(ctx: Context, key: bytes, options: _Options) -> list[bytes]:
    """Return a key's elements, sorted and limited according to SORT's options."""
    record = ctx.keyspace.find(ctx.slot_of(key), key)
    value_type = type_of(record) if record is not None else LIST
    if value_type not in {LIST, SET, ZSET}:
        raise CommandError(WRONG_TYPE)
    if record is not None:
        patterns = (options.by is not None) + len(options.gets)
        count, size = collection_size(record)
        ctx.keyspace.budget.visit(count * (1 + patterns), size // (count or 1))
        longest = max(map(len, [options.by or b"", *options.gets]))
        itself = options.gets.count(_ITSELF)
        ctx.keyspace.budget.need(
            count * (LOADED_MEMBER_BYTES * (2 + patterns) + longest) + size * (2 + itself)
        )
    elements = _elements(ctx, key, value_type) if record is not None else []
    if options.unsorted and value_type == SET and (options.store is not None or ctx.in_script):
        # A result that is stored or used by a script must not depend on the set's internal order.
        options.alpha, options.by = True, None
    if not options.unsorted:
        elements = _sorted(ctx, elements, options)
    elif options.descending and value_type in {LIST, ZSET}:
        elements.reverse()
    start = min(max(options.start, 0), len(elements))
    return elements[start:] if options.count < 0 else elements[start : start + options.count]


def _sorted(ctx: Context, elements: list[bytes], options: _Options) -> list[bytes]:
    by = options.by
    if by is None and options.alpha:
        return sorted(elements, reverse=options.descending)
    if by is None and _are_plain_numbers(elements):
        return sorted(elements, key=float, reverse=options.descending)
    weights = elements if by is None else _resolve_pattern(ctx, by, elements, b"BY", options.database)
    keys: list[Any]
    if options.alpha:
        keys = [(weight is not None, weight or b"") for weight in weights]
    else:
        keys = [_score(weight) for weight in weights]
    order = sorted(zip(keys, elements, strict=True), reverse=options.descending)
    return [element for _, element in order]


def _are_plain_numbers(elements: list[bytes]) -> bool:
    """Return whether all elements are plain decimals, with no two spellings of the same number."""
    if (
        b"".join(elements).translate(None, b"0123456789.-")
        or max(map(len, elements), default=0) > _PLAIN_BYTES_MAX
    ):
        return False
    try:
        return len(set(map(float, elements))) == len(set(elements))
    except ValueError:
        return False


def _score(weight: bytes | None) -> float:
    text = weight.partition(b"\0")[0] if weight else b""  # Redis parses the weight as a C string.
    number = parse_score(text.lstrip(_SPACE)) if text else 0.0
    if number is None or 0 < abs(number) < _WEIGHT_MIN:
        raise CommandError(b"ERR One or more scores can't be converted into double")
    return number


# ---- patterns ----


def _resolve_pattern(
    ctx: Context, pattern: bytes, elements: list[bytes], option: bytes, database: int
) -> Sequence[bytes | None]:
    """Look up a BY or GET pattern for each element.  A missing value is None."""
    if pattern == _ITSELF:
        return elements
    prefix, star, suffix = pattern.partition(b"*")
    if not star:
        return [None] * len(elements)
    at = suffix.find(b"->")
    is_field = at >= 0 and len(suffix) > at + 2
    field_name = suffix[at + 2 :] if is_field else b""
    if is_field:
        suffix = suffix[:at]
    prefix = prefix_of(database) + prefix
    keys = (prefix + element + suffix for element in elements)
    if ctx.prefetch is not None:
        ctx.prefetch(list(keys))
    else:
        ctx.keyspace.engine.expect_keys(keys)
    keyspace, slots = ctx.keyspace, ctx.keyspace.slots
    served: set[int] = set()
    values: list[bytes | None] = []
    size = 0
    for element in elements:
        key = prefix + element + suffix
        slot = key_slot(key)
        if slot not in served:
            nth = bisect_left(slots, slot)
            if nth == len(slots) or slots[nth] != slot or not keyspace.serves(slot):
                raise CommandError(
                    b"ERR %b option of SORT denied in Cluster mode "
                    b"when keys formed by the pattern may be in different slots." % option
                )
            if slot in keyspace.transactions.locked:
                raise CommandError(SLOT_LOCKED)
            served.add(slot)
        record = keyspace.find(slot, key) if database or not has_prefix(key) else None
        value = None
        if record is None:
            pass
        elif is_field:
            if type_of(record) == HASH:
                value = field_of(keyspace, slot, record, field_name)
        elif record[0] == STRING:
            value = payload(record)
        elif (string := string_of(keyspace, slot, key, record)) is not None:
            value = string.read(0, len(string))
        if value is not None:
            size += len(value)
            ctx.check_reply_size(size)
            keyspace.budget.spend(len(value) // BYTES_PER_STEP)
        values.append(value)
    return values


# ---- commands ----


def _values(ctx: Context, args: list[bytes], options: _Options) -> list[bytes | None]:
    options.database = database_of(args[1])
    elements = _select_elements(ctx, args[1], options)
    if not options.gets:
        return list(elements)
    columns, size = [], 0
    for get in options.gets:
        columns.append(_resolve_pattern(ctx, get, elements, b"GET", options.database))
        size += sum(map(len, filter(None, columns[-1])))
        ctx.keyspace.budget.need(3 * size)
    return list(chain.from_iterable(zip(*columns, strict=True)))


def sort(ctx: Context, args: list[bytes]) -> bytes:
    """SORT key [BY pattern] [LIMIT offset count] [GET pattern ...] [ASC|DESC] [ALPHA] [STORE destination]."""
    options = _parse(args[2:], may_store=True)
    values = _values(ctx, args, options)
    if options.store is None:
        return _reply(ctx, values)
    if not values:
        ctx.keyspace.remove(ctx.slot_of(options.store), options.store)
        return integer(0)
    elements = Elements.new(ctx, options.store, LIST)
    elements.fill_new([value or b"" for value in values])
    elements.save()
    return integer(len(values))


def sort_ro(ctx: Context, args: list[bytes]) -> bytes:
    """SORT_RO key [BY pattern] [LIMIT offset count] [GET pattern ...] [ASC|DESC] [ALPHA]."""
    return _reply(ctx, _values(ctx, args, _parse(args[2:], may_store=False)))


def _reply(ctx: Context, values: list[bytes | None]) -> bytes:
    if None not in values:
        return bulk_array(cast("list[bytes]", values))
    return array([bulk(value) if value is not None else NIL[ctx.proto] for value in values])
