"""Rehearses a transaction: executes it under the budget on an overlay, whose writes are discarded.

`redraft.replica.state.admission` asks for this if it can't tell otherwise whether the transaction fits.  The
overlay shares the replica's collections and runs commands in C where it can.  The decision uses only what is
the same in C and Python and on every engine: steps, replies and records.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import accumulate, pairwise
from math import inf
from typing import TYPE_CHECKING, Final, cast

from redraft.accel.by_slot import SlotNumbers
from redraft.accel.scan import key_slot, scan_args
from redraft.accel.table import Table
from redraft.accel.words import split_request
from redraft.base.apply_format import (
    BYTES_PER_STEP,
    DATABASES_MAX,
    ELEMENT_BYTES_PER_STEP,
    JOINED_REQUESTS_BYTES,
    JOINED_REQUESTS_MAX,
    LOADED_MEMBER_BYTES,
    MEMBER_BYTES,
    REQUEST_MEMORY_BYTES_MIN,
    SLOTS_STEPS,
)
from redraft.base.databases import database_of, name_of, prefix_of, split_database
from redraft.base.resp import CommandError, encode_request
from redraft.commands.command import Command, CommandKind
from redraft.commands.context import Context
from redraft.commands.costs import Cost
from redraft.commands.gates import REVISED_COSTS
from redraft.commands.generic import database_commands
from redraft.commands.table.all_commands import COMMAND_IDS, COMMANDS
from redraft.commands.transaction import Execute
from redraft.storage.engine.native_overlay import NativeOverlay
from redraft.storage.engine.overlay import Member, OverlayEngine
from redraft.storage.engine.value_record import collection_id, collection_size, memory_bytes
from redraft.storage.keyspace.budget import UNLIMITED
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.keyspace.observers import Journal
from redraft.storage.keyspace.recent_writes import Precision, RecentWrites
from redraft.storage.keyspace.slot_weights import SlotWeights

if TYPE_CHECKING:
    from redraft.storage.engine.interface import Bounds, Engine


_MODIFIED: Final = SlotNumbers()
"""A write-only dummy in which commands on overlays record the slots that they modify."""
_WEIGHTS: Final = SlotWeights()
"""A write-only dummy in which commands on overlays record changes to slot sizes."""
_REDRAFT: Final = COMMAND_IDS[b"redraft"]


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


def joined_runs(requests: Sequence[bytes]) -> Iterator[bytes]:
    """Yield the pieces of a transaction, with short ones joined JOINED_REQUESTS_MAX at a time."""
    for at in range(0, len(requests), JOINED_REQUESTS_MAX):
        run = requests[at : at + JOINED_REQUESTS_MAX]
        yield from [b"".join(run)] if sum(map(len, run)) < JOINED_REQUESTS_BYTES else run


def client_commands(requests: Sequence[bytes]) -> Iterator[tuple[Command, list[bytes], bytes]]:
    """Yield the command table row, the arguments and the request of each valid client command."""
    for data in joined_runs(requests):
        commands, spans = scan_args(data)
        ends = [spans[2 * count - 1] + len(b"\r\n") for count in accumulate(commands[2::3])]
        for begin, end in pairwise([0, *ends]):
            words = split_request(request := data[begin:end])
            if words[:2] == [b"REDRAFT", b"SLOTS"]:
                words = words[3:]
                request = encode_request(words)
            if (number := COMMAND_IDS.get(words[0].lower(), _REDRAFT)) != _REDRAFT:
                row = COMMANDS[number].resolve(words)
                if row.all_groups or row.accepts(len(words)):
                    yield row, words, request


def rehearse(ctx: Context, requests: Sequence[bytes], execute: Execute) -> int:
    """Return the size of a transaction's replies, or raise CommandError if it lacks budget or room."""
    real, source = ctx.keyspace.budget, StoredKeys(ctx.keyspace.engine)
    # Release 0.4 measured an overlay in Python, and its entries must keep their results.
    is_release_0_4 = ctx.semantics < REVISED_COSTS
    overlay = OverlayEngine(source, MEMBER_BYTES) if is_release_0_4 else NativeOverlay(source)
    stage = _stage(ctx, overlay)
    stage.room_bytes = ctx.room_bytes
    budget, footprint = stage.keyspace.budget, _Footprint(stage.keyspace)
    databases, reply_bytes = _Databases(), 0
    try:
        for row, words, request in client_commands(requests):
            if row.all_groups:
                budget.spend(SLOTS_STEPS + database_commands.visits_of(ctx, words))
                databases.follow(row, words, overlay)
                continue
            keys = databases.rename_keys(row, words)
            footprint.begin_command(keys)
            renamed = encode_request(words) if databases.in_place_of else request
            words.clear()  # The executor makes its own copy of the arguments, which may be long.
            (reply,) = execute(stage, renamed, [(1, 2)])
            if budget.refusal:
                raise CommandError(budget.refusal)
            records = footprint.end_command(row, keys)
            reply_bytes += len(reply)
            copied = sum(map(len, filter(None, records)))
            budget.is_final = False
            budget.spend((len(reply) + copied // 8) // BYTES_PER_STEP)
            written_bytes = overlay.written_bytes if is_release_0_4 else footprint.size
            budget.bytes_left = real.bytes_left - written_bytes - source.record_bytes - reply_bytes
            budget.need(0)
            if not is_release_0_4:
                budget.spend(footprint.visited_bytes // ELEMENT_BYTES_PER_STEP)
                # Commands in C assume that small replies always fit.
                budget.bytes_left = max(budget.bytes_left, REQUEST_MEMORY_BYTES_MIN)
    finally:
        _close(ctx, stage, overlay)
    ctx.room_bytes = stage.room_bytes  # A vote must hold its room until COMMIT.
    return reply_bytes


def measure_replies(ctx: Context, requests: Sequence[bytes], bytes_max: int, execute: Execute) -> float:
    """Return the size of an admitted transaction's replies, or infinity if they exceed a limit.

    The memory for its writes is known to fit, so all commands can run in one call.
    """
    overlay = NativeOverlay(StoredKeys(ctx.keyspace.engine))
    stage = _stage(ctx, overlay)
    stage.reply_bytes_left, stage.keyspace.budget.batch_end = bytes_max, -UNLIMITED
    try:
        replies = execute(stage, b"".join(requests), [(len(requests), 2)])
    finally:
        _close(ctx, stage, overlay)
    is_complete = len(replies) == len(requests) and not stage.keyspace.budget.refusal
    return sum(map(len, replies)) if is_complete else inf


def _close(ctx: Context, stage: Context, overlay: OverlayEngine) -> None:
    real = ctx.keyspace.budget
    real.shorten_batch(real.steps_left - stage.keyspace.budget.steps_left)
    # Break the reference cycles, so that the memory is freed without the garbage collector.
    stage.keyspace.readers.clear()
    overlay.clear()
    overlay.close()


def _stage(ctx: Context, overlay: OverlayEngine) -> Context:
    """Return a context on the overlay that has the time and the remaining budget of `ctx`."""
    stage, budget = overlay_context(ctx.keyspace, overlay), ctx.keyspace.budget
    stage.begin(
        now_ms=ctx.now_ms,
        write=True,
        seed=ctx.seed,
        version=ctx.semantics,
        clock_offset_ms=ctx.clock_offset_ms,
        memory_bytes_max=budget.bytes_left,
    )
    stage.keyspace.budget.steps_left = budget.steps_left
    # The interceptor lets the crash guard identify a command that crashes during the rehearsal.
    stage.keyspace.interceptor = ctx.keyspace.interceptor
    return stage


class _Footprint:
    """Estimates the memory that a rehearsal's writes occupy, alike for both kinds of overlay.

    It reads the journal as a `MemberObserver`, but only of commands that build, whose members C never writes.
    """

    slots = ()

    def __init__(self, keyspace: Keyspace) -> None:
        self.size = 0
        self.visited_bytes = 0
        """The size of the list elements that the last command has searched or shifted."""
        self._keyspace = keyspace
        self._rewritten: defaultdict[tuple[int, int], int] = defaultdict(int)
        """Maps (slot, collection id) to the size of the overwritten members, at most that of all members."""
        self.begin_command(())
        keyspace.readers.append(self)

    def begin_command(self, keys: Sequence[bytes]) -> None:
        self._old, self._journaled_bytes = self._records(keys), 0
        self._data_bytes, self._steps_left = self._keyspace.data_bytes, self._keyspace.budget.steps_left

    def on_write(self, journal: Journal) -> None:
        for target, name, old in journal:
            if old is not None and type(target) is not int:
                values = old if type(name) is list else [old]
                self._journaled_bytes += sum(map(len, values)) + MEMBER_BYTES * len(values)

    def end_command(self, row: Command, keys: Sequence[bytes]) -> list[bytes | None]:
        """Add what a command has written, and return the new records of its keys."""
        records, self.visited_bytes = self._records(keys), 0
        if row.cost.visits and not row.cost.builds and (old := self._old[0]) and collection_id(old):
            steps = self._steps_left - self._keyspace.budget.steps_left
            self.visited_bytes = steps * memory_bytes(old) // max(1, collection_size(old)[0])
        self.size += max(0, self._keyspace.data_bytes - self._data_bytes)
        for key, old, new in zip(keys, self._old, records, strict=True):
            if row.kind is CommandKind.WRITE and old and new and collection_id(old):
                self.size += self._replaced_bytes(row.cost, key, old, new)
        return records

    def _replaced_bytes(self, cost: Cost, key: bytes, old: bytes, new: bytes) -> int:
        """Return the memory for the members of a collection that the command has overwritten or deleted."""
        size = memory_bytes(new)
        if collection_id(old) != collection_id(new):
            return min(memory_bytes(old), size)
        count, rewritten = collection_size(new)[0], 0
        if cost.builds:
            rewritten = self._journaled_bytes
        elif old != new:  # Each visited element of a list may have been shifted.
            rewritten = self.visited_bytes
        place = key_slot(key), collection_id(new)
        rewritten = max(0, min(rewritten, size - self._rewritten[place]))
        self._rewritten[place] += rewritten
        return rewritten + LOADED_MEMBER_BYTES * max(0, collection_size(old)[0] - count)

    def _records(self, keys: Sequence[bytes]) -> list[bytes | None]:
        return [self._keyspace.engine.get(key_slot(key), key) for key in keys]


class _Databases:
    """Simulates FLUSHDB and SWAPDB in a rehearsal cheaply, by renaming the keys of later commands."""

    def __init__(self) -> None:
        self.in_place_of: dict[int, int] = {}
        self._unused = DATABASES_MAX

    def follow(self, row: Command, words: list[bytes], overlay: OverlayEngine) -> None:
        """Simulate the effect of SWAPDB, FLUSHDB or FLUSHALL, and ignore other commands."""
        database, args = split_database(words)
        try:
            if row.handler is database_commands.swapdb and row.accepts(len(args)):
                others = database_commands.swapped_databases(args).items()
                self.in_place_of |= {one: self.in_place_of.get(other, other) for one, other in others}
                return
            database_commands.check_flush_mode(args)
        except CommandError:
            return
        if row.handler is database_commands.flushall:
            overlay.clear()
        elif row.handler is database_commands.flushdb:
            self.in_place_of[database] = self._unused = (self._unused - 1) % DATABASES_MAX

    def rename_keys(self, row: Command, words: list[bytes]) -> list[bytes]:
        """Rewrite a command's keys in place to reflect earlier flushes and swaps, and return the keys."""
        positions = row.key_positions(words)
        for at in positions if self.in_place_of else ():
            if (other := self.in_place_of.get(database_of(words[at]))) is not None:
                words[at] = prefix_of(other) + name_of(words[at])
        return [words[at] for at in positions]
