"""Admits a transaction only if all of it fits into the budget of one request (`storage.keyspace.budget`).

Executed commands can't be rolled back, because neither the commands in C nor FLUSHALL keep an undo log.  So
the decision is made in advance, by the cheapest of three checks that applies:

1. The command table shows that the commands are cheap, and too few to take long.
2. Their estimated costs (`redraft.commands.costs`) add up to less than the budget.
3. They are *rehearsed*: executed under the budget on an overlay, whose writes are discarded.

The keyspace is never changed.  A rehearsal uses no C, so its result is the same on every replica.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from math import inf
from typing import TYPE_CHECKING, Final, cast

from redraft.accel.by_slot import SlotNumbers
from redraft.accel.scan import LOOSE, SEVERAL, key_slot, scan_args
from redraft.accel.table import Table
from redraft.base.databases import DATABASES_MAX, database_of, name_of, prefix_of, split_database
from redraft.base.limits import PIPELINE_COMMANDS_MAX, REQUEST_STEPS_MAX, SHORT_TRANSACTION_COMMANDS
from redraft.base.resp import CommandError
from redraft.commands import costs
from redraft.commands.command import Command, CommandKind
from redraft.commands.context import Context
from redraft.commands.generic import database_commands
from redraft.commands.table.all_commands import COMMAND_IDS, COMMANDS
from redraft.replica.state.slot_guard import requests_of
from redraft.storage.engine.overlay import Member, OverlayEngine
from redraft.storage.engine.value_record import MEMBER_BYTES, collection_id, memory_bytes
from redraft.storage.keyspace.budget import BYTES_PER_STEP, Budget
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.keyspace.recent_writes import Precision, RecentWrites
from redraft.storage.keyspace.slot_weights import SlotWeights

if TYPE_CHECKING:
    from redraft.storage.engine.interface import Bounds, Engine

ESTIMATED_BYTES_MAX: Final = 4 * REQUEST_STEPS_MAX
"""The estimated data size above which a transaction is rehearsed, as it could exceed the work budget."""
SLOTS_STEPS: Final = 64 * 1024
"""The work charged for a whole-keyspace command, which visits every slot however few keys there are."""

Execute = Callable[[Context, int, list[bytes]], bytes]
"""A function that executes one request, given its command id and arguments."""

_MODIFIED: Final = SlotNumbers()
"""A write-only dummy in which commands on overlays record the slots that they modify."""
_WEIGHTS: Final = SlotWeights()
"""A write-only dummy in which commands on overlays record changes to slot sizes."""
_REDRAFT: Final = COMMAND_IDS[b"redraft"]
_COSTS: Final = {number | flag: row.cost for number, row in enumerate(COMMANDS) for flag in (0, LOOSE)}
_NOT_LIGHT: Final = frozenset(number for number, cost in _COSTS.items() if not cost.is_light)
_NOT_PLAIN: Final = frozenset(number for number, cost in _COSTS.items() if cost != costs.PLAIN)


class StoredKeys:
    """An overlay's data source (`redraft.storage.engine.overlay.Source`) that reads a local engine."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._numbers: dict[bytes, int] = {}
        """Maps each key that was read to its collection id, or to 0 if it has no separate members."""
        self.record_bytes = 0
        """The total size of the records read so far, all of which the overlay keeps in memory."""

    def record(self, slot: int, key: bytes) -> bytes | None:
        record = self._engine.get(slot, key)
        self._numbers[key] = collection_id(record) if record is not None else 0
        self.record_bytes += len(record or b"")
        return record

    def table_with(self, _slot: int, _key: bytes) -> Table | None:
        return self._engine.native_table

    def values(self, key: bytes, names: Sequence[bytes]) -> list[bytes | None]:
        return self._engine.members(key_slot(key), self._numbers[key]).get_many(names)

    def range(
        self, key: bytes, bounds: Bounds, offset: int, limit: int | None, reverse: bool
    ) -> list[Member]:
        members = self._engine.members(key_slot(key), self._numbers[key])
        return members.range(*bounds, offset=offset, limit=limit, reverse=reverse)

    def count(self, key: bytes, bounds: Bounds) -> int:
        return self._engine.members(key_slot(key), self._numbers[key]).count(*bounds)


def overlay_context(stored: Keyspace, overlay: OverlayEngine) -> Context:
    """Return a context whose commands read the keys of `stored`, and write to an overlay of them."""
    keyspace = Keyspace(cast("Engine", overlay), (0,), (0, 0, 0), _WEIGHTS)
    keyspace.slots, keyspace.settings = stored.slots, stored.settings
    keyspace.collections_made, keyspace.modified = stored.collections_made, _MODIFIED
    keyspace.recent_writes = RecentWrites(Precision.KEY, 0)
    keyspace.now_ms, keyspace.writing = stored.now_ms, True
    return Context(keyspace)


def admit(ctx: Context, requests: bytes, execute: Execute) -> None:
    """Raise CommandError if a transaction's requests exceed the budget."""
    if not _is_light(requests) and not _fits_by_estimates(ctx.keyspace, requests):
        _rehearse(ctx, requests, execute)


def _is_light(requests: bytes) -> bool:
    """Return whether the command table alone shows that a transaction fits the budget.

    `native/engine/transactions.c` admits short transactions by the same rule.
    """
    numbers = scan_args(requests)[0][::3]
    if numbers == [_REDRAFT]:  # This is a script's write set, or a single command restricted to some slots.
        return True
    if len(numbers) <= SHORT_TRANSACTION_COMMANDS:
        return _NOT_LIGHT.isdisjoint(numbers)
    return len(numbers) <= PIPELINE_COMMANDS_MAX and _NOT_PLAIN.isdisjoint(numbers)


def _commands(requests: bytes) -> Iterator[tuple[int, Command, list[bytes]]]:
    """Yield the id, command table row and arguments of each valid client command in `requests`."""
    for request in requests_of(requests):
        words = request.words[3:] if request.words[:2] == [b"REDRAFT", b"SLOTS"] else request.words
        if (number := COMMAND_IDS.get(words[0].lower(), _REDRAFT)) != _REDRAFT:
            row = COMMANDS[number].resolve(words)
            if row.all_groups or row.accepts(len(words)):
                yield number, row, words


def _fits_by_estimates(keyspace: Keyspace, requests: bytes) -> bool:
    left: float = min(keyspace.budget.bytes_left, ESTIMATED_BYTES_MAX)
    # This maps each key to an upper bound on the bytes that earlier commands add to it.
    grown: defaultdict[bytes, float] = defaultdict(float)
    for _number, row, words in _commands(requests):
        keys = [words[at] for at in row.key_positions(words)]
        request_bytes = sum(map(len, words)) + (0 if row.cost.builds else MEMBER_BYTES * len(words))
        size, record = float(request_bytes), None
        for key in reversed(keys):
            record = keyspace.engine.get(key_slot(key), key)
            size += grown[key] + (memory_bytes(record) if record is not None else 0)
        left -= row.cost.estimate(words, size, record) + row.all_groups * SLOTS_STEPS
        if left < 0 or (row.all_groups and row.kind is CommandKind.WRITE):
            return False
        if row.kind is CommandKind.WRITE:
            moves_values = len(keys) > 1 and not row.divides_by_key
            added = row.cost.estimate(words, 0, record) if row.cost.builds else 0
            for key in keys:
                grown[key] += inf if moves_values else request_bytes + added
    return True


def _rehearse(ctx: Context, requests: bytes, execute: Execute) -> None:
    real, source = ctx.keyspace.budget, StoredKeys(ctx.keyspace.engine)
    overlay = OverlayEngine(source, MEMBER_BYTES)
    stage = overlay_context(ctx.keyspace, overlay)
    stage.begin(
        now_ms=ctx.now_ms,
        write=True,
        seed=ctx.seed,
        version=ctx.semantics,
        clock_offset_ms=ctx.clock_offset_ms,
    )
    stage.keyspace.budget = budget = Budget(real.steps_left, real.bytes_left)
    # The interceptor lets the crash guard identify a command that crashes during the rehearsal.
    stage.keyspace.interceptor = ctx.keyspace.interceptor
    databases, reply_bytes = _Databases(), 0
    try:
        for number, row, words in _commands(requests):
            if row.all_groups:
                budget.spend(SLOTS_STEPS + database_commands.visits_of(ctx, words))
                databases.follow(row, words, overlay)
                continue
            keys = databases.rename_keys(row, words)
            stage.slot = SEVERAL
            reply = execute(stage, number, words)
            if budget.refusal:
                raise CommandError(budget.refusal)
            reply_bytes += len(reply)
            copied = sum(len(overlay.get(key_slot(key), key) or b"") for key in keys)
            budget.spend((len(reply) + copied // 8) // BYTES_PER_STEP)
            budget.bytes_left = real.bytes_left - overlay.written_bytes - source.record_bytes - reply_bytes
            budget.need(0)
    finally:
        real.shorten_batch(real.steps_left - budget.steps_left)
        # Break the overlay's reference cycles, so that its memory is freed without the garbage collector.
        overlay.clear()


class _Databases:
    """Simulates FLUSHDB and SWAPDB in a rehearsal cheaply, by renaming the keys of later commands."""

    def __init__(self) -> None:
        self._in_place_of: dict[int, int] = {}
        self._unused = DATABASES_MAX

    def follow(self, row: Command, words: list[bytes], overlay: OverlayEngine) -> None:
        """Simulate the effect of SWAPDB, FLUSHDB or FLUSHALL, and ignore other commands."""
        database, args = split_database(words)
        try:
            if row.handler is database_commands.swapdb and row.accepts(len(args)):
                others = database_commands.swapped_databases(args).items()
                self._in_place_of |= {one: self._in_place_of.get(other, other) for one, other in others}
                return
            database_commands.check_flush_mode(args)
        except CommandError:
            return
        if row.handler is database_commands.flushall:
            overlay.clear()
        elif row.handler is database_commands.flushdb:
            self._in_place_of[database] = self._unused = (self._unused - 1) % DATABASES_MAX

    def rename_keys(self, row: Command, words: list[bytes]) -> list[bytes]:
        """Rewrite a command's keys in place to reflect earlier flushes and swaps, and return the keys."""
        positions = row.key_positions(words)
        for at in positions if self._in_place_of else ():
            if (other := self._in_place_of.get(database_of(words[at]))) is not None:
                words[at] = prefix_of(other) + name_of(words[at])
        return [words[at] for at in positions]
