"""Admits a transaction only if all of it fits into the budget of one request (`storage.keyspace.budget`).

Commands that have been executed can't be taken back, so this is decided first, in the cheapest of three ways:

1. The command table shows that the commands are light, and too few to take long.
2. Their estimates (`redraft.commands.costs`) add up to less than the budget.
3. They are *rehearsed*: executed under the budget on an overlay, whose writes are dropped.

Nothing here changes the keyspace.  A rehearsal uses no C, so its result is the same on every replica.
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
"""A transaction that may handle more could exceed the budget for work."""
SLOTS_STEPS: Final = 64 * 1024
"""A command on the whole keyspace goes through all slots, however few keys there are."""

Execute = Callable[[Context, int, list[bytes]], bytes]
"""Executes one request, given the id of its command and its words."""

_MODIFIED: Final = SlotNumbers()
"""Commands on overlays mark their slots here, and nobody reads that."""
_WEIGHTS: Final = SlotWeights()
"""They count their bytes here, and nobody reads that either."""
_REDRAFT: Final = COMMAND_IDS[b"redraft"]
_COSTS: Final = {number | flag: row.cost for number, row in enumerate(COMMANDS) for flag in (0, LOOSE)}
_NOT_LIGHT: Final = frozenset(number for number, cost in _COSTS.items() if not cost.is_light)
_NOT_PLAIN: Final = frozenset(number for number, cost in _COSTS.items() if cost != costs.PLAIN)


class StoredKeys:
    """Implements `redraft.storage.engine.overlay.Source` with the keys of an engine."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._numbers: dict[bytes, int] = {}
        """The ids of collections, by key."""
        self.record_bytes = 0
        """The size of the records that were read, all of which the overlay keeps."""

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
    """C admits short transactions by the same rule (`native/engine/transactions.c`)."""
    numbers = scan_args(requests)[0][::3]
    if numbers == [_REDRAFT]:  # a script's writes, or one command on some slots
        return True
    if len(numbers) <= SHORT_TRANSACTION_COMMANDS:
        return _NOT_LIGHT.isdisjoint(numbers)
    return len(numbers) <= PIPELINE_COMMANDS_MAX and _NOT_PLAIN.isdisjoint(numbers)


def _commands(requests: bytes) -> Iterator[tuple[int, Command, list[bytes]]]:
    """Yield the id, the row and the words of each well-formed command of a client."""
    for request in requests_of(requests):
        words = request.words[3:] if request.words[:2] == [b"REDRAFT", b"SLOTS"] else request.words
        if (number := COMMAND_IDS.get(words[0].lower(), _REDRAFT)) != _REDRAFT:
            row = COMMANDS[number].resolve(words)
            if row.all_groups or row.accepts(len(words)):
                yield number, row, words


def _fits_by_estimates(keyspace: Keyspace, requests: bytes) -> bool:
    left: float = min(keyspace.budget.bytes_left, ESTIMATED_BYTES_MAX)
    grown: defaultdict[bytes, float] = defaultdict(float)  # the most that earlier commands add to each key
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
    stage.keyspace.interceptor = ctx.keyspace.interceptor  # This names a command that crashes here.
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
        overlay.clear()  # its collections refer to it, so they would wait for the garbage collector


class _Databases:
    """Lets a rehearsal flush and swap databases without a look at their keys: later keys get other names."""

    def __init__(self) -> None:
        self._in_place_of: dict[int, int] = {}
        self._unused = DATABASES_MAX

    def follow(self, row: Command, words: list[bytes], overlay: OverlayEngine) -> None:
        """Take note of a command on the whole keyspace."""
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
        """Replace the keys among a command's words, and return them."""
        positions = row.key_positions(words)
        for at in positions if self._in_place_of else ():
            if (other := self._in_place_of.get(database_of(words[at]))) is not None:
                words[at] = prefix_of(other) + name_of(words[at])
        return [words[at] for at in positions]
