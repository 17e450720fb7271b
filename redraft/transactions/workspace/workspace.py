"""Workspaces: private views of all keys in the cluster, overlaid with a batch's uncommitted writes.

Commands run on a workspace as they do on a replica: the frequent ones in C, and the others in their Python
handlers.  No other client sees the writes until they are committed, so discarding a workspace undoes
everything.

The commands in C work in any database and for any user.  For a large collection they need a local replica,
whose tree the workspace shares copy-on-write.  With keyspace notifications on, all commands run in Python.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from itertools import product
from typing import Final

from redraft.accel.glob import matching_texts
from redraft.accel.multiplexer import Permit
from redraft.accel.scan import SEVERAL, key_slot
from redraft.accel.table import Overlay
from redraft.accel.usage import COUNTER_NEW, count_use, uses_of
from redraft.accel.words import slots_of_keys, split_request
from redraft.base.apply_format import REQUEST_STEPS_MAX
from redraft.base.changes import KeyEvent
from redraft.base.databases import name_of, prefix_of, split_database
from redraft.base.limits import KIB, TRANSACTION_BYTES_MAX
from redraft.base.long_reply import whole
from redraft.base.resp import CommandError, error
from redraft.commands.blocking.awaited_entries import Awaited, appended, are_kept
from redraft.commands.blocking.reserved_keys import observed_keys
from redraft.commands.blocking.wait_conditions import adds_behind, may_cut_in
from redraft.commands.command import Command, CommandKind
from redraft.commands.generic.data_types import data_type_of
from redraft.commands.generic.database_commands import check_flush_mode, keys_in, swapped_databases
from redraft.commands.reply import NIL, OK, array, bulk, bulk_array, integer
from redraft.commands.splitmix import SplitMix64
from redraft.commands.streams.stream import Stream
from redraft.commands.table.all_commands import COMMAND_IDS, COMMANDS_BY_NAME, ROWS
from redraft.node.node_api import NodeApi
from redraft.node.runtime.scheduler import Event, wait
from redraft.node.transport.node_messages import Stamp, Topic
from redraft.replica.state.change_capture import ChangeCapture
from redraft.replica.state.change_recorder import ChangeRecorder
from redraft.replica.state.execute import count_lookups
from redraft.replica.state.execute_native import native_limits
from redraft.replica.state.stored_reads import ALL_KEYS, KeyUse
from redraft.replica.state.write_sets import KeyWrite
from redraft.storage.engine.native_overlay import NativeOverlay
from redraft.storage.engine.overlay import WRITE_BYTES, OverlayEngine
from redraft.storage.engine.value_record import (
    EXPIRING,
    STREAM,
    collection_id,
    collection_size,
    shifted,
    type_of,
)
from redraft.storage.keyspace import renaming
from redraft.storage.keyspace.observers import ChangeObserver
from redraft.transactions.requests.authors import Authors
from redraft.transactions.requests.outcomes import AbortError
from redraft.transactions.requests.plan import ClientCommand, WatchedKey
from redraft.transactions.workspace import scratch
from redraft.transactions.workspace.guesses import GuessingReads
from redraft.transactions.workspace.keyspace_reads import KeyspaceReads
from redraft.transactions.workspace.read_set import ReadSet

DEFERRED_BYTES: Final = 400
"""The estimated memory overhead of an action that is deferred until the commit, such as a PUBLISH."""
COUNTED_USES_MAX: Final = 256
"""The maximum number of accesses to a key that one commit counts toward the key's LFU frequency."""
SAMPLES_MAX: Final = 3
"""How many samples RANDOMKEY tries before it lists all keys."""
SMALL_BYTES_MAX: Final = 256 * KIB
SMALL_STEPS_MAX: Final = 20_000
"""With more bytes or steps than these, a command takes about as long as a round of replication."""
SMALL_EDIT_BYTES_MAX: Final = 8 * KIB
"""A write set has the whole of an edited value, where its group would log only the command."""
_COPYING: Final = frozenset(
    name for name, row in ROWS.items() if row.group == "generic" and row.keys == (1, 2, 1)
)
"""The commands after which a write set has all members of their first key."""
_SUPPLYING: Final = (_COPYING | {b"xgroup|setid"}) | {
    name for name, row in ROWS.items() if row.group in {"generic", "stream"} and row.denied_on_oom
}
"""Besides the writes to lists and sorted sets, these can give a blocked client an element."""
_PLACEHOLDER: Final = bulk(b"")
"""The record with which a write set creates a key, so that its group sees a change in any case."""
_WRITING: Final = frozenset(name for name, row in COMMANDS_BY_NAME.items() if row.kind is CommandKind.WRITE)
_TOUCHING: Final = frozenset(name for name, row in COMMANDS_BY_NAME.items() if not row.no_touch)
_SHOWING_TIME: Final = frozenset(
    each.name for row in COMMANDS_BY_NAME.values() if row.shows_time for each in (row, *row.subcommands)
)

Call = Callable[[int, list[bytes]], bytes]
"""A function that executes a command, given its RESP version and arguments, and returns the reply."""
Unchecked = dict[tuple[bool, bool], dict[bytes, int]]


def unchecked(commands: Collection[Command]) -> Unchecked:
    """Return name-to-id maps for `Workspace.allow`, by two reasons for which Python must see commands.

    If clients are blocked, it sees the writes that might supply them.  After a job with an author, it sees
    all writes.
    """
    return {
        (has_waiters, has_author): {
            each.name: COMMAND_IDS[each.name]
            for each in commands
            if not (has_waiters and _may_push(each)) and not (has_author and each.kind is CommandKind.WRITE)
        }
        for has_waiters, has_author in product((False, True), repeat=2)
    }


def _may_push(command: Command) -> bool:
    is_write = command.kind is CommandKind.WRITE
    return (is_write and command.group in {"list", "sorted-set"}) or command.name in _SUPPLYING


class AllKeysNeededError(Exception):
    """A command needs the whole keyspace, so the attempt must be repeated with all keys locked."""


class Messages:
    """What the messages of a workspace's jobs share.  The deferred actions that publish them refer to it."""

    def __init__(self) -> None:
        self.count = 0
        self.topics: dict[Topic, None] = {}
        """The topics on which the jobs publish."""
        self.stamp: Stamp | None = None


class Workspace:
    """A private view of the cluster's keys, on which commands run with their writes buffered.

    Methods may raise ConflictError or AbortError, after which the workspace is unusable.
    """

    # These are set by `close`.
    lookups: tuple[int, int]
    """The numbers of keyspace hits and misses."""
    _expired_fields: int

    def __init__(
        self, node: NodeApi, reads: GuessingReads, seed: int, member_bytes: int = WRITE_BYTES
    ) -> None:
        """Create a workspace, which the caller must close.

        `member_bytes` is the overhead that each written member counts toward the size limit.
        """
        self._node, self.reads = node, reads
        self.waited_slots = node.reservations.waited_slots
        """The slots that contain keys on which clients are blocked."""
        self._filling: set[bytes] = set()
        self._filled: set[bytes] = set()
        self._appended: dict[bytes, Awaited] = {}
        """The stream entries that earlier jobs have added, for which clients may be blocked."""
        """The keys in which earlier jobs may have left an element for a blocked client."""
        self.has_seen_push = False
        """Whether a job has read a key that an earlier job filled, and a blocked client should see first."""
        self._has_written = self._has_shown_time = self._is_closed = False
        self.calls: defaultdict[tuple[bytes, bool | None], int] = defaultdict(int)
        """Counts scripts' calls by (command name, failed).  `failed` is None for a rejected call."""
        self._calls_in_c: dict[bytes, int] = {}
        """Counts the commands executed in C by name.  `close` adds the counts to `calls`."""
        self.events: dict[int, list[KeyEvent]] = {}
        """Maps each group to the keyspace events to publish with its writes."""
        self.deferred: list[Callable[[], None]] = []
        self.messages = Messages()
        self._deferred_bytes = 0
        self._steps_max: int = REQUEST_STEPS_MAX
        self._flushed: dict[bytes, None] = {}
        """The keys that were written before all keys were deleted, with None as their record."""
        self._remaining: dict[int, list[bytes]] = {}
        """All names in each database that RANDOMKEY has had to list."""

        settings = node.config.entry_settings
        # On a workspace, the commands in C don't produce keyspace events.
        kind = OverlayEngine if settings.event_classes else NativeOverlay
        self.engine = engine = kind(reads, member_bytes)
        self.authors: Authors | None = None
        if node.change_feed.is_listening:
            self.authors = Authors(lambda key: engine.is_written(key_slot(key), key))
        self._context = context = scratch.take_context(engine)
        self._keyspace = keyspace = context.keyspace
        keyspace.settings = settings
        if settings.event_classes:
            keyspace.changes = ChangeRecorder(keyspace)
        if rules := node.change_rules.for_workspaces():
            keyspace.capture = ChangeCapture(keyspace, rules)
        context.prefetch = reads.prefetch
        context.begin(
            now_ms=0, write=True, seed=seed, version=node.semantics, memory_bytes_max=node.write_memory
        )
        self.usage = context.usage = WorkspaceUsage(node, reads, seed)
        self._overlay: Overlay | None = None
        if isinstance(engine, NativeOverlay):
            limits = native_limits(node.semantics, settings), REQUEST_STEPS_MAX
            groups = reads.slot_map, reads.clocks
            self._overlay = Overlay(engine.table, context, *limits, *groups, self._calls_in_c)
            self._overlay.uses, self._overlay.touching = self.usage.uses, _TOUCHING

    def pause(self) -> None:
        """Let the node do other work.  A starved node ticks too rarely to wait for its next tick."""
        turn = Event[None]()
        if self._node.overload.is_starved:
            self._node.timers.start_soon(turn.notify)
        wait(turn, 0)

    def close(self) -> None:
        """Discard the buffered writes, but keep the read set and the statistics."""
        if self._is_closed:
            return
        self._is_closed = True
        if self._overlay is not None:
            self._overlay.close()
        self.engine.close()
        keyspace = self._keyspace
        self.lookups, self._expired_fields = (keyspace.hits, keyspace.misses), keyspace.expired_fields
        scratch.give_back(self._context)
        del self._context, self._keyspace
        for name, count in self._calls_in_c.items():
            self.calls[name, False] += count

    @property
    def has_written(self) -> bool:
        """Whether a write command has run.  Reads can also change the workspace, by removing expired keys."""
        return self._has_written or not _WRITING.isdisjoint(self._calls_in_c)

    def count_writes(self) -> int:
        """Return the number of write commands that scripts have called so far."""
        calls = [*self._calls_in_c.items(), *((name, count) for (name, _), count in self.calls.items())]
        return sum(count for name, count in calls if ROWS[name].kind is CommandKind.WRITE)

    @property
    def has_shown_time(self) -> bool:
        """Whether a command has run whose reply depends on the exact time."""
        return self._has_shown_time or not _SHOWING_TIME.isdisjoint(self._calls_in_c)

    def uses_time_of(self, groups: Collection[int]) -> bool:
        """Return whether the results may depend on the time of groups in which all keys read were absent."""
        return self.has_shown_time or any(
            record and record[0] in {EXPIRING, STREAM} and self.reads.slot_map[key_slot(key)] in groups
            for key, record in self.engine.written().items()
        )

    @property
    def random(self) -> SplitMix64:
        """The random number generator that serves the workspace's commands and seeds its scripts."""
        if self._overlay is not None:
            self._overlay.save()
        return self._context.random

    @property
    def size(self) -> int:
        """The approximate number of bytes that the workspace has read, written and deferred."""
        return self.engine.written_bytes + self.reads.size + self._deferred_bytes

    @property
    def batch_size(self) -> int:
        """The `size` with the changes for change streams, which may end a batch but fail no job."""
        return self.size + (self._keyspace.capture.size if self._keyspace.capture is not None else 0)

    def after_commit(self, action: Callable[[], None], size: int) -> None:
        """Defer a side effect, such as PUBLISH, until after the commit.

        `size` is the bytes that it holds.
        """
        assert not self._is_closed
        self.deferred.append(action)
        self._deferred_bytes += size + DEFERRED_BYTES
        if self.size > TRANSACTION_BYTES_MAX:
            raise AbortError(self.reads.too_large)

    def shortcut(self, fallback: Call) -> Call:
        """Return the function behind `redis.call`, which tries allowed commands in C before `fallback`."""
        if self._overlay is None:
            return fallback
        self._overlay.fallback = fallback
        return self._overlay.call

    def allow(self, commands: Unchecked, permits: tuple[Permit, ...] | None, database: int) -> None:
        """Set the commands that the running script may execute directly in C.

        They are checked against the ACL `permits` of the script's user, unless `permits` is None.
        """
        if self._overlay is not None:
            has_author = self.authors is not None and self.authors.has_author
            reasons = bool(self.waited_slots), has_author
            allowed = {} if self._filled else commands[reasons]
            self._overlay.allow(allowed, permits, prefix_of(database) if database else b"")

    def execute(self, command: Command, words: list[bytes], proto: int, *, in_script: bool) -> bytes:
        """Execute a data command on the workspace and return its reply.  The caller must check its arity."""
        assert not self._is_closed
        if self.waited_slots:
            self._note_waited_keys(command, words)
        if self.authors is not None and self.authors.has_author:
            self.authors.note(command, words)
        self._has_written |= command.kind is CommandKind.WRITE
        self._has_shown_time |= command.name in _SHOWING_TIME
        ctx, (first, last, _step), reply = self._context, command.keys, None
        if first and first == last and len(command.key_specs) == 1:
            ctx.slot = key_slot(words[first])
            self._use_clock_of(ctx.slot)
        elif keys := [words[at] for at in command.key_positions(words)]:
            self.reads.prefetch(keys)
            ctx.slot = SEVERAL
            self._use_clock_of(self.reads.slot_with_earliest_clock(keys))
        if command.only_adds and self._filled and words[1] in self._filled and self._cuts_in(words):
            self.has_seen_push = True
        if self._overlay is not None:
            reply = self._overlay.execute(proto, words, (ctx.now_ms, ctx.clock_offset_ms))
            if reply is None:
                self._overlay.save()
        if reply is None:
            reply = self._execute_handler(command, words, proto, in_script)
        if self.size > TRANSACTION_BYTES_MAX:
            raise AbortError(self.reads.too_large)
        return reply

    def execute_small(self, command: ClientCommand) -> bytes:
        """Execute a command like `execute`, but raise AbortError if it needs much data or work."""
        row, words, size_max = command.row.resolve(command.words), command.words, self.size + SMALL_BYTES_MAX
        if row.name in _COPYING and self._member_bytes_of(words[1]) > SMALL_BYTES_MAX:
            raise AbortError(self.reads.too_large)
        written_max = self.engine.written_bytes + 2 * len(command.request) + SMALL_EDIT_BYTES_MAX
        self._steps_max = SMALL_STEPS_MAX
        try:
            reply = self.execute(row, words, command.proto, in_script=False)
        finally:
            self._steps_max = REQUEST_STEPS_MAX
        is_large_edit = self.engine.written_bytes > written_max and len(command.keys) == 1
        if is_large_edit or self.size + len(reply) > size_max:
            raise AbortError(self.reads.too_large)
        return reply

    def _member_bytes_of(self, key: bytes) -> int:
        record = self.engine.get(key_slot(key), key)
        count, size = collection_size(record) if record and collection_id(record) else (0, 0)
        return count * self.engine.member_bytes + size

    def _note_waited_keys(self, command: Command, words: list[bytes]) -> None:
        if self._filled and not self._filled.isdisjoint(observed_keys(command, words)):
            self.has_seen_push = True
        if _may_push(command) and command.accepts(len(words)):
            keys = (words[at] for at in command.key_positions(words))
            self._filling.update(key for key in keys if key_slot(key) in self.waited_slots)

    def _cuts_in(self, push: list[bytes]) -> bool:
        """Return whether a push gets ahead of an element that an earlier job left for a blocked client."""
        ends = self._node.reservations.popped_ends(push[1])
        if not may_cut_in(push, ends):
            return False
        if self._overlay is not None:
            self._overlay.save()
        self._keyspace.budget.steps_left = self._steps_max
        return not adds_behind(self._context, push, ends)

    def end_job(self) -> None:
        """After a script or transaction, note the new keys that blocked clients may want."""
        engine = self.engine
        for key, awaited in self._appended.items():
            self.has_seen_push |= not are_kept(awaited, engine.get(key_slot(key), key), self._context.now_ms)
        for key in self._filling:
            record = engine.get(key_slot(key), key) if key in engine.stored else None
            if record and type_of(record) == STREAM and key not in self._appended:
                added = appended(engine.stored[key], record)
                if added.entries > 0 and are_kept(added, record, self._context.now_ms):
                    self._appended[key] = added
            if record and (_may_have_consumers(record) or not _has_type_of(engine.stored[key], record)):
                self._filled.add(key)
        self._filling.clear()

    @property
    def may_rewrite(self) -> bool:
        return self._node.may_rewrite

    def _execute_handler(self, command: Command, words: list[bytes], proto: int, in_script: bool) -> bytes:
        ctx, keyspace = self._context, self._keyspace
        ctx.proto, ctx.in_script, budget = proto, in_script, keyspace.budget
        # Other clients are served between a workspace's commands, so each command gets a full work budget.
        budget.steps_left, budget.member_steps = self._steps_max, command.cost.member_steps
        budget.counts_bytes, budget.is_final = True, False
        assert command.handler is not None
        try:
            reply = (
                self._on_all_keys(command.name, words) if command.all_groups else command.handler(ctx, words)
            )
            if keyspace.capture is not None:
                keyspace.capture.on_commit(command.name, words)
        except CommandError as refused:
            if budget.refusal:
                raise AbortError(error(budget.refusal)) from None
            keyspace.undo_command()
            reply = refused.reply
            keyspace.hits += command.kind is CommandKind.READ and reply.startswith(b"-WRONGTYPE")
        except Exception:
            if self.reads.misses:  # The run may go on without this job.
                keyspace.undo_command()
            raise
        else:
            if command.kind is CommandKind.READ:
                count_lookups(ctx, command, words)
            if keyspace.changes is not None:
                keyspace.changes.on_commit(command.name, words)
                self._take_events(keyspace.changes)
        keyspace.journal.clear()
        if keyspace.dropped:
            keyspace.free_dropped()
        return whole(reply)

    def _take_events(self, recorder: ChangeObserver) -> None:
        for event in recorder.take_events():
            self.events.setdefault(self.reads.slot_map[key_slot(event[1])], []).append(event)
            self._deferred_bytes += len(event[1]) + WRITE_BYTES

    def take_expired_fields(self) -> int:
        """Return and reset the number of expired hash fields removed, so that only one group counts them."""
        count, self._expired_fields = self._expired_fields, 0
        return count

    def _use_clock_of(self, slot: int) -> None:
        self._context.now_ms = self._keyspace.now_ms = self.reads.view_of(slot).now_ms
        self._context.clock_offset_ms = self._keyspace.clock_offset_ms = self.reads.clock_offset_ms

    def has_changed(self, watched: Sequence[WatchedKey]) -> bool:
        """Return whether a watched key has changed or expired.  If none has, the commit checks them again."""
        for each in watched:
            slot = key_slot(each.key)
            self._use_clock_of(slot)
            self._keyspace.find(slot, each.key)
            if self._keyspace.capture is not None:
                self._keyspace.capture.on_commit(b"watch", ())
            self._keyspace.journal.clear()
            is_flushed = self.engine.is_cleared and (
                self.reads.record(slot, each.key) or each.key in self._flushed
            )
            if is_flushed or self.engine.is_written(slot, each.key) or self.reads.has_changed(each):
                return True
        return False

    def write_sets(self) -> dict[int, list[KeyWrite]]:
        """Return the workspace's buffered writes, as a list of changed keys for each group.

        A group notices only the keys that it stores or removes.  A new key that is gone, or may expire before
        the commit, is therefore stored first, or WATCH and client-side caches would miss it.
        """
        assert not self._is_closed, "closing has discarded the writes"
        engine, size, slot_map, views = self.engine, 0, self.reads.slot_map, self.reads.views
        # Even a failed command may have left events for expired fields.
        if self._keyspace.changes is not None:
            self._take_events(self._keyspace.changes)
        written = self._flushed | engine.written() if self._flushed else engine.written()
        for event, key in self._keyspace.capture.to_carry(written) if self._keyspace.capture else ():
            for group in sorted(set(slot_map) - {0}) if key is None else (slot_map[key_slot(key)],):
                self.events.setdefault(group, []).append((event, key or b""))
        if self.size > TRANSACTION_BYTES_MAX:
            raise AbortError(self.reads.too_large)
        found: dict[int, list[KeyWrite]] = defaultdict(list, {group: [] for group in self.events})
        for slot, (key, record) in zip(slots_of_keys(list(written)), written.items(), strict=True):
            group = slot_map[slot]
            shift_ms = (views.get(group) or self.reads.view_of(slot)).shift_ms
            stored = engine.stored.get(key)
            if stored is None and (record is None or record[0] == EXPIRING):
                found[group].append(KeyWrite(key, _PLACEHOLDER))
            write = KeyWrite(key, shifted(record, -shift_ms) if shift_ms and record else record)
            if record is not None and (number := collection_id(record)):
                if stored is not None and collection_id(stored) == number:
                    write.names, write.values = engine.member_changes(slot, number)
                else:  # The collection is new or was renamed, so all its members must be sent.
                    count, member_bytes = collection_size(record)
                    if (size := size + count * engine.member_bytes + member_bytes) > TRANSACTION_BYTES_MAX:
                        raise AbortError(self.reads.too_large)
                    names, values = engine.members(slot, number).columns()
                    write.names, write.values, write.is_new = names, values, True
            found[group].append(write)
        return found

    # ---- commands on the whole keyspace: the groups' replies, corrected by what was written ----

    @cached_property
    def _stored(self) -> KeyspaceReads:
        return KeyspaceReads(self.reads)

    def _on_all_keys(self, name: bytes, words: list[bytes]) -> bytes:
        if self.reads.locked is not None:
            raise AllKeysNeededError
        database, args = split_database(words)
        if name == b"keys":
            return bulk_array(self._keys(database, args[1]))
        if name == b"scan":
            return self._scan(words)
        if name == b"randomkey":
            keys = self._random_keys(database, words)
            return bulk(keys[self.random.below(len(keys))]) if keys else NIL[self._context.proto]
        if name == b"dbsize":
            written = self.engine.written()
            return integer(self._count(words, written, keys_in(database, written)))
        if name == b"swapdb":
            self._swap(swapped_databases(args))
        else:
            check_flush_mode(args)
            self._flush(database if name == b"flushdb" else None)
        return OK

    def _count(self, words: list[bytes], written: Mapping[bytes, bytes | None], keys: Iterable[bytes]) -> int:
        added = sum(bool(written[key]) - bool(self.engine.stored[key]) for key in keys)
        return added + (0 if self.engine.is_cleared else self._stored.count(words))

    def _flush(self, database: int | None) -> None:
        written = self.engine.written()
        if database is None or self._count([ALL_KEYS], written, written) == self._count(
            _in_database(database, b"DBSIZE"), written, keys_in(database, written)
        ):
            self._flushed |= dict.fromkeys(written)
            self.engine.clear()
            if self._keyspace.capture is not None:
                self._keyspace.capture.on_workspace_flush(database)
            return
        for key in self._fetched_keys(database):
            self._keyspace.remove(key_slot(key), key)

    def _swap(self, others: dict[int, int]) -> None:
        names: dict[int, dict[bytes, bytes]] = {}
        for database, other in others.items():
            for key in self._fetched_keys(database):
                names.setdefault(key_slot(key), {})[key] = prefix_of(other) + name_of(key)
        for slot, of_slot in names.items():
            self._use_clock_of(slot)
            renaming.rename_all(self._keyspace, slot, of_slot)

    def _fetched_keys(self, database: int) -> Iterator[bytes]:
        for name in self._keys(database, b"*"):
            key = prefix_of(database) + name
            self.engine.get(key_slot(key), key)
            if self.size > TRANSACTION_BYTES_MAX:
                raise AbortError(self.reads.too_large)
            yield key

    def _random_keys(self, database: int, words: list[bytes]) -> list[bytes]:
        """Return names for RANDOMKEY to choose from.  If samples have only deleted keys, list all once."""
        if database not in self._remaining:
            for _ in range(0 if self.engine.is_cleared else SAMPLES_MAX):
                if keys := self._corrected(database, self._stored.random_keys(words), b"*"):
                    return keys
            self._remaining[database] = self._keys(database, b"*")
        stored = [] if self.engine.is_cleared else self._remaining[database]
        keys = self._remaining[database] = self._corrected(database, stored, b"*")
        return keys

    def _corrected(self, database: int, stored: list[bytes], pattern: bytes) -> list[bytes]:
        written, prefix = self.engine.written(), prefix_of(database)
        own = [name_of(key) for key in keys_in(database, written) if written[key] is not None]
        unchanged = [name for name in stored if prefix + name not in written] if written else stored
        return unchanged + _matching(pattern, own)

    def _keys(self, database: int, pattern: bytes) -> list[bytes]:
        words = _in_database(database, b"KEYS", pattern)
        replies = [] if self.engine.is_cleared else self._stored.ask_all(words)
        names = [name for reply in replies for name in split_request(reply)]
        self.reads.expect(map(prefix_of(database).__add__, names))
        return self._corrected(database, names, pattern)

    def _scan(self, words: list[bytes]) -> bytes:
        """Execute SCAN on the workspace.  Keys that the workspace created are returned with the last page."""
        engine = self.engine
        cursor, page = self._stored.scan(words)
        database, words = split_database(words)
        prefix = prefix_of(database)
        options = {name.lower(): value for name, value in zip(words[2::2], words[3::2], strict=True)}

        def is_shown(record: bytes | None) -> bool:
            name = data_type_of(record).name if record is not None else b""
            return record is not None and options.get(b"type", name).lower() == name

        def is_hidden(key: bytes) -> bool:
            return key in engine.stored and not is_shown(engine.get(key_slot(key), key))

        keys = [] if engine.is_cleared else [key for key in page if not is_hidden(prefix + key)]
        if cursor == b"0":
            written = engine.written()
            new = [
                name_of(key)
                for key in keys_in(database, written)
                if is_shown(written[key]) and not is_shown(engine.stored[key])
            ]
            keys += _matching(options.get(b"match", b"*"), new)
        return array([bulk(cursor), bulk_array(keys)])


class WorkspaceUsage:
    """Tracks key accesses in a workspace for LRU and LFU (`redraft.commands.context.Usage`).

    The code that executes a command adds its keys to `uses`.  A script may be rerun, so the accesses are
    reported only after the commit.  Until then, OBJECT combines them with the statistics of a node that has
    the key.
    """

    __slots__ = ("_node", "_reads", "_seed", "uses")

    def __init__(self, node: NodeApi, reads: ReadSet, seed: int) -> None:
        self._node, self._reads, self._seed = node, reads, seed
        self.uses: defaultdict[bytes, int] = defaultdict(int)

    def idle_seconds(self, key: bytes) -> int | None:
        """Return a key's OBJECT IDLETIME, which is 0 if the workspace has accessed the key."""
        seconds = self._recorded(key)[0]
        return 0 if seconds and key in self.uses else seconds

    def frequency(self, key: bytes) -> int | None:
        """Return a key's OBJECT FREQ, including the workspace's uncommitted accesses."""
        counter, count, seed = self._recorded(key)[1], self.uses.get(key, 0), self._seed
        if counter is None:
            return None
        if self._reads.view_of(key_slot(key)).records.get(key) is None:  # The first access created the key.
            counter, count = COUNTER_NEW, count - 1
        for _ in range(min(count, COUNTED_USES_MAX)):
            counter, seed = count_use(counter, self._node.config.lfu_log_factor, seed)
        return counter

    def _recorded(self, key: bytes) -> tuple[int | None, int | None]:
        node, group = self._node, self._reads.slot_map[key_slot(key)]
        if group in node.replicas:
            return KeyUse(key).look_up(node.key_usage)
        node.key_usage.flush()
        seconds, frequency = self._reads.fetch({group: KeyUse(key)})[0]
        return seconds, frequency

    def record(self) -> None:
        """Report the workspace's key accesses to the node.  Call this after the commit."""
        keys = list(self.uses)
        if self._node.config.maxmemory_policy.endswith("lfu"):
            keys = [key for key in keys for _ in range(min(self.uses[key], COUNTED_USES_MAX))]
        self._node.keys_used(uses_of(keys))


def _may_have_consumers(record: bytes) -> bool:
    return type_of(record) == STREAM and Stream.groups_created_in(record) > 0


def _has_type_of(stored: bytes | None, record: bytes) -> bool:
    return stored is not None and data_type_of(stored) is data_type_of(record)


def _in_database(database: int, *words: bytes) -> list[bytes]:
    return [*words, prefix_of(database)] if database else list(words)


def _matching(pattern: bytes, keys: list[bytes]) -> list[bytes]:
    return keys if pattern == b"*" else matching_texts(pattern, keys)
