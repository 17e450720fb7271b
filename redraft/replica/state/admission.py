"""Admits a transaction only if all of it fits into the budget of one request (`storage.keyspace.budget`).

Executed commands can't be rolled back, and a transaction over several groups is decided before it is
executed.  So the decision is made in advance, by the cheapest of three checks that applies:

1. The command table shows that the commands are cheap, and too few to take long.
2. A *forecast* from the sizes of the keys shows that even the worst case fits.  It reads no members.
3. The commands are *rehearsed* on an overlay (`redraft.replica.state.rehearsal`), and so run twice.

Only a rehearsal refuses.  No check changes the keyspace, and each has the same result on every replica.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from itertools import accumulate, compress, groupby, starmap
from math import inf
from typing import Final

from msgspec import Struct

from redraft.accel.scan import LOOSE, key_slot, scan_args, scan_commands
from redraft.base.apply_format import (
    BYTES_PER_STEP,
    ELEMENT_BYTES_PER_STEP,
    ESTIMATED_BYTES_PER_STEP,
    MEMBER_BYTES,
    PLAIN_TRANSACTION_COMMANDS,
    REPLY_BYTES_PER_BYTE,
    REQUEST_STEPS_MAX,
    SHARED_REPLIES_BYTES_MAX,
    SHORT_TRANSACTION_COMMANDS,
    SLOTS_STEPS,
    Format,
)
from redraft.base.resp import CommandError
from redraft.commands import costs, semantics
from redraft.commands.arguments import INT64_MAX
from redraft.commands.command import Command, CommandKind
from redraft.commands.context import Context
from redraft.commands.costs import Edit, Estimate
from redraft.commands.gates import COSTS_PER_WORD, EDIT_FORECASTS, MEASURED_REPLIES, REVISED_COSTS
from redraft.commands.generic.database_commands import flushall, flushdb, visits_of
from redraft.commands.table.all_commands import COMMAND_IDS, COMMANDS
from redraft.commands.transaction import Execute, replies_bytes_max
from redraft.replica.state import growth
from redraft.replica.state.rehearsal import client_commands, joined_runs, measure_replies, rehearse
from redraft.storage.engine.value_record import collection_id, collection_size, memory_bytes
from redraft.storage.keyspace.budget import too_much_memory
from redraft.storage.keyspace.group_votes import Branch
from redraft.storage.keyspace.keyspace import Keyspace

_REDRAFT: Final = COMMAND_IDS[b"redraft"]
_COSTS: Final = {number | flag: row.cost for number, row in enumerate(COMMANDS) for flag in (0, LOOSE)}
_NOT_LIGHT: Final = frozenset(number for number, cost in _COSTS.items() if not cost.is_light)
_NOT_PLAIN: Final = frozenset(
    number for number, cost in _COSTS.items() if cost._replace(bytes_per_word=0) != costs.PLAIN
)
_PER_WORD: Final = {number: cost.bytes_per_word for number, cost in _COSTS.items() if cost.bytes_per_word}
_ON_KEYS_AND_PLAIN: Final = frozenset(
    number for number in _COSTS.keys() - _NOT_PLAIN if COMMANDS[number & (LOOSE - 1)].key_specs
)
_WITH_OFFSET: Final = frozenset(number for number, cost in _COSTS.items() if cost.has_offset)
_BUILDING: Final = frozenset(number for number, cost in _COSTS.items() if cost.builds)
_READS: Final = frozenset(
    number for number in _COSTS if COMMANDS[number & (LOOSE - 1)].kind is CommandKind.READ
)
_RETURNING_VALUES: Final = _READS | {
    number for number in _COSTS if COMMANDS[number & (LOOSE - 1)].returns_values
}
_REPEATING: Final = frozenset(
    number
    for number in _RETURNING_VALUES
    if (row := COMMANDS[number & (LOOSE - 1)]).arity < 0 and not row.divides_by_key
)
_SET: Final = COMMAND_IDS[b"set"]
_OFFSET_WORDS: Final[Format] = 4

_Repeated = tuple[Command, list[bytes], int]


def admit(ctx: Context, requests: Sequence[bytes], execute: Execute) -> None:
    """Raise CommandError if a transaction exceeds the budget or the room.  A piece may hold many requests."""
    numbers = [number for data in joined_runs(requests) for number in scan_commands(data)[::3]]
    if not _PER_WORD.keys().isdisjoint(numbers) and _has_many_words(ctx, requests):
        fits = False
    elif _is_light(numbers):
        return
    elif ctx.semantics < REVISED_COSTS:
        fits = _fits_in_release_0_4(ctx.keyspace, requests)
    elif _ON_KEYS_AND_PLAIN.issuperset(numbers):
        fits = (
            sum(_plain_steps(ctx.keyspace, data) for data in joined_runs(requests))
            <= ctx.keyspace.budget.steps_left
        )
    else:
        forecast = _Forecast(ctx)
        fits = all(starmap(forecast.add, _worst_commands(requests, numbers, ctx.semantics)))
        fits = fits and growth.is_negligible(ctx, forecast.built_bytes)
    if not fits:
        rehearse(ctx, requests, execute)


def check_shared_replies(ctx: Context, branch: Branch, execute: Execute) -> None:
    """Raise CommandError if a command of a mixed transaction could lose its reply to other clients'."""
    if ctx.semantics < MEASURED_REPLIES:
        _check_reads_in_release_0_9(ctx, branch, execute)
        return
    commands = scan_commands(data := b"".join(branch.requests))
    numbers = set(commands[::3])
    if _RETURNING_VALUES.isdisjoint(numbers) and not (_SET in numbers and b"\nget\r" in data.lower()):
        return
    limit = min(replies_bytes_max(ctx) // 2, SHARED_REPLIES_BYTES_MAX)
    if _NOT_LIGHT.isdisjoint(numbers):
        # Each use of a key may return all of it, with whatever the requests have added or moved there.
        slot_of, uses = dict(zip(branch.keys, branch.slots, strict=True)), Counter(branch.keys)
        stored = sum(map(memory_bytes, filter(None, map(ctx.keyspace.engine.get, slot_of.values(), slot_of))))
        # So may each of its arguments, as those of HMGET do.
        repeats = max(compress(commands[2::3], map(_REPEATING.__contains__, commands[::3])), default=1)
        if REPLY_BYTES_PER_BYTE * (stored + len(data)) * max(uses.values()) * repeats <= limit:
            return
    if measure_replies(ctx, branch.requests, limit, execute) > limit:
        raise CommandError(too_much_memory(limit))


def _check_reads_in_release_0_9(ctx: Context, branch: Branch, execute: Execute) -> None:
    commands = scan_commands(data := b"".join(branch.requests))
    if _READS.isdisjoint(commands[::3]):
        return
    stored = sum(map(memory_bytes, filter(None, map(ctx.keyspace.engine.get, branch.slots, branch.keys))))
    # Any argument may ask for a whole value, which any earlier request may have extended.
    bound = (stored + len(data) * len(branch.requests)) * max(commands[2::3])
    limit = replies_bytes_max(ctx) // 2
    is_small = bound <= limit and _BUILDING.isdisjoint(commands[::3])
    if not is_small and rehearse(ctx, branch.requests, execute) > limit:
        raise CommandError(too_much_memory(limit))


def _has_many_words(ctx: Context, requests: Sequence[bytes]) -> bool:
    """Return whether arguments alone take half of the budget, which the other checks would overlook."""
    commands = [each for data in joined_runs(requests) for each in scan_commands(data)]
    size = sum(
        _PER_WORD.get(number, 0) * count for number, count in zip(commands[::3], commands[2::3], strict=True)
    )
    budget = ctx.keyspace.budget
    return ctx.semantics >= COSTS_PER_WORD and 2 * size > min(
        budget.bytes_left, budget.steps_left * BYTES_PER_STEP
    )


def _is_light(numbers: list[int]) -> bool:
    """Return whether the command table alone shows that a transaction fits the budget.

    `native/engine/transactions.c` admits short transactions by the same rule.
    """
    if numbers == [_REDRAFT]:  # This is a script's write set, or a single command restricted to some slots.
        return True
    if len(numbers) <= SHORT_TRANSACTION_COMMANDS:
        return _NOT_LIGHT.isdisjoint(numbers)
    return len(numbers) <= PLAIN_TRANSACTION_COMMANDS and _NOT_PLAIN.isdisjoint(numbers)


def _plain_steps(keyspace: Keyspace, data: bytes) -> float:
    """Forecast the work of plain commands, such as those of a bulk load, without parsing their arguments."""
    commands, spans = scan_args(data)
    starts = accumulate(commands[2::3], initial=0)
    keys = [
        data[spans[2 * at + 2] : spans[2 * at + 3]]
        for at, count in zip(starts, commands[2::3], strict=False)
        if count > 1
    ]
    records = filter(None, map(keyspace.engine.get, map(key_slot, keys), keys))
    return sum(costs.PLAIN.estimate((), 0, record) for record in records) / ESTIMATED_BYTES_PER_STEP


def _worst_commands(requests: Sequence[bytes], numbers: list[int], version: int) -> Iterator[_Repeated]:
    """Yield commands that cost at least as much as a transaction's, with a count for each.

    A forecast of one SETBIT takes longer than its execution in C, so a run of them is forecast by key.
    """
    if version < EDIT_FORECASTS or _WITH_OFFSET.isdisjoint(numbers):
        yield from _one_by_one(requests)
        return
    for data in joined_runs(requests):
        commands, spans = scan_args(data)
        begin = first = 0
        for (number, argc), run in groupby(zip(commands[::3], commands[2::3], strict=True)):
            last = first + 2 * argc * len(list(run))
            end = spans[last - 1] + len(b"\r\n")
            is_run = number in _WITH_OFFSET and argc == _OFFSET_WORDS
            furthest = _furthest(COMMANDS[number & (LOOSE - 1)], data, spans[first:last]) if is_run else []
            yield from furthest or _one_by_one([data[begin:end]])
            begin, first = end, last


def _one_by_one(requests: Sequence[bytes]) -> Iterator[_Repeated]:
    return ((row, words, 1) for row, words, _request in client_commands(requests))


def _furthest(row: Command, data: bytes, spans: Sequence[int]) -> list[_Repeated]:
    """Return each key's edit with the largest offset and value, or nothing if an offset is no number."""

    def column(at: int) -> Iterator[bytes]:
        step = 2 * _OFFSET_WORDS
        return map(data.__getitem__, map(slice, spans[2 * at :: step], spans[2 * at + 1 :: step]))

    keys, value = list(column(1)), max(column(3), key=len)
    try:
        offsets = dict(sorted(zip(keys, map(int, column(2)), strict=True)))
    except ValueError:
        return []
    return [
        (row, [row.name, key, b"%d" % min(offsets[key], INT64_MAX), value], count)
        for key, count in Counter(keys).items()
    ]


class _Bound(Struct, gc=False):
    """Upper bounds on a key's value after the commands so far.  Infinity means that nothing is known."""

    size: float = 0
    members: float = 0
    built_bytes: float = 0
    """The memory that commands have added to the key, beyond what their requests contain."""
    shifted_bytes: float = 0
    """The memory that a disk engine needs for the list elements that commands have moved."""


class _Forecast:
    """The worst case of a transaction.

    Work adds up, and so does memory that stays in use.  Other memory is free again for the next command.
    """

    def __init__(self, ctx: Context) -> None:
        self._ctx, self._budget, self._get = ctx, ctx.keyspace.budget, ctx.keyspace.engine.get
        self._bounds: dict[bytes, _Bound] = {}
        self._steps = self.built_bytes = self._shifted_bytes = 0.0
        self._edited_bytes: dict[bytes, float] = {}
        """Maps keys to the memory that edits in place have built since the key's last other write."""
        self._known_bytes = 0
        """The size of all requests and stored values so far, beyond which moving members can't grow a key."""

    def add(self, row: Command, words: list[bytes], count: int) -> bool:
        """Add the next command, and return whether the transaction is still certain to fit.

        Only an edit may have a `count` above 1.
        """
        if row.cost.edit and self._ctx.semantics >= EDIT_FORECASTS:
            return self._add_edit(words, count, row.cost.estimate, row.cost.edit)
        if row.all_groups:
            self._steps += SLOTS_STEPS + visits_of(self._ctx, words)
            self._edited_bytes.clear()
            keeps_bounds = row.kind is not CommandKind.WRITE or row.handler in (flushall, flushdb)
            return keeps_bounds and self._steps <= self._budget.steps_left
        cost, (read, written) = row.cost, _keys_of(row, words)
        request_bytes = sum(map(len, words)) + (0 if cost.builds else MEMBER_BYTES * len(words))
        self._known_bytes += request_bytes
        size, members, record = float(request_bytes), 0.0, None
        for key in reversed(read):
            record = self._get(key_slot(key), key)
            bound = self._bound_of(key, record)
            size, members = size + bound.size, members + bound.members
        estimate = cost.estimate(words, size, record)
        if cost.visits:
            self._steps += cost.visits * cost.member_steps * members
            self._steps += size / (BYTES_PER_STEP if cost.builds else ELEMENT_BYTES_PER_STEP)
        else:
            self._steps += estimate / ESTIMATED_BYTES_PER_STEP
        if self._steps > self._budget.steps_left or self.built_bytes + estimate > self._budget.bytes_left:
            return False
        moves_values = not row.divides_by_key and len({*read, *written}) > 1
        for key in written:
            bound = self._bounds.get(key) or self._bound_of(key, self._get(key_slot(key), key))
            self._edited_bytes.pop(key, None)
            if moves_values and cost is costs.PLAIN and size < inf:  # It moves one member, as LMOVE does.
                bound.size, bound.members = min(bound.size + size, self._known_bytes), bound.members + 1
            elif moves_values:
                bound.size, bound.members = inf, bound.members + members
            elif row.denied_on_oom:
                bound.size, bound.members = bound.size + request_bytes, bound.members + len(words)
            if moves_values and key in read:  # What was built may now be elsewhere, so it stays in use.
                bound.built_bytes = 0
            if cost.builds:
                bound.size += cost.estimate(words, 0, record)
                # A command that doesn't read the key either replaces its value or fails.
                built = estimate if key in read else max(0.0, estimate - bound.built_bytes)
                bound.built_bytes += built
                self.built_bytes += built
            elif cost.visits and bound.shifted_bytes < 2 * bound.size:
                self._shifted_bytes += 2 * bound.size - bound.shifted_bytes
                bound.shifted_bytes = 2 * bound.size
        return self._budget.can_buffer(self._shifted_bytes)

    def _add_edit(self, words: list[bytes], count: int, estimate_of: Estimate, edit: Edit) -> bool:
        key, request_bytes = words[1], sum(map(len, words))
        record, kept = self._get(key_slot(key), key), self._edited_bytes.get(key, 0.0)
        bound = self._bound_of(key, record)
        estimate = estimate_of(words, bound.size + request_bytes, record)
        if self.built_bytes + estimate > self._budget.bytes_left:
            return False
        steps, built = edit(words, estimate, kept, record)
        self._steps += steps if count == 1 else steps + (count - 1) * edit(words, estimate, inf, record)[0]
        self._known_bytes += request_bytes
        self.built_bytes += built
        bound.built_bytes += built
        self._edited_bytes[key] = kept + built
        bound.size += request_bytes + (built and min(built, estimate_of(words, 0, record)))
        bound.members += len(words)
        return self._steps <= self._budget.steps_left

    def _bound_of(self, key: bytes, record: bytes | None) -> _Bound:
        bound = self._bounds.get(key)
        if bound is None:
            bound = self._bounds[key] = _Bound()
            if record is not None:
                bound.size = memory_bytes(record)
                self._known_bytes += memory_bytes(record)
                bound.members = collection_size(record)[0] if collection_id(record) else len(record)
        return bound


def _keys_of(row: Command, words: list[bytes]) -> tuple[list[bytes], list[bytes]]:
    """Return the keys whose values a command may read, and those whose values it may write."""
    is_write = row.kind is CommandKind.WRITE
    if len(row.key_specs) <= 1:
        keys = [words[at] for at in row.key_positions(words)]
        return keys, keys if is_write else []
    keyed = [(spec.flags, words[at]) for spec in row.key_specs for at in spec.possible_positions(words)]
    read = [key for flags, key in keyed if "OW" not in flags]
    return read, [key for flags, key in keyed if is_write and "RO" not in flags]


def _fits_in_release_0_4(keyspace: Keyspace, requests: Sequence[bytes]) -> bool:
    """Make the forecast for entries of release 0.4, which adds up work and memory as one number."""
    left: float = min(keyspace.budget.bytes_left, ESTIMATED_BYTES_PER_STEP * REQUEST_STEPS_MAX)
    # This maps each key to an upper bound on the bytes that earlier commands add to it.
    grown: defaultdict[bytes, float] = defaultdict(float)
    for row, words, _request in client_commands(requests):
        cost = row.cost.at(semantics.RELEASE_0_4)
        keys = [words[at] for at in row.key_positions(words)]
        request_bytes = sum(map(len, words)) + (0 if cost.builds else MEMBER_BYTES * len(words))
        size, record = float(request_bytes), None
        for key in reversed(keys):
            record = keyspace.engine.get(key_slot(key), key)
            size += grown[key] + (memory_bytes(record) if record is not None else 0)
        left -= cost.estimate(words, size, record) + row.all_groups * SLOTS_STEPS
        if left < 0 or (row.all_groups and row.kind is CommandKind.WRITE):
            return False
        if row.kind is CommandKind.WRITE:
            moves_values = len(keys) > 1 and not row.divides_by_key
            added = cost.estimate(words, 0, record) if cost.builds else 0
            for key in keys:
                grown[key] += inf if moves_values else request_bytes + added
    return True
