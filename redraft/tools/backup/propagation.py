"""Translates a group's log entries into the commands that a Redis master would send to its replicas.

A command is forwarded unchanged or rewritten if the command table says so (`Command.verbatim`,
`Command.rewrite`).  Everything else, including scripts, is sent as changes to keys (`key_differences`).
Expired and evicted keys become DEL, and expired fields HDEL, because a replica never removes them itself.

Module commands behave differently on different servers, so they are never forwarded unchanged.  The replica
gets the new value, or a rewritten command if only part of a large value changed.

This code observes a copy of a group outside any node.  It must not modify the copy, on which later entries
depend.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import compress, repeat
from operator import ne
from typing import Any, Final, NamedTuple

import hiredis

from redraft.accel.scan import scan_args
from redraft.accel.words import split_request
from redraft.base.databases import MARK, database_of, name_of, split_database
from redraft.base.limits import KIB
from redraft.base.long_reply import Reply, whole
from redraft.commands.command import Command, CommandKind, Executed, Words
from redraft.commands.context import Context
from redraft.commands.data_type import KeyDifference
from redraft.commands.generic.data_types import MODULE_OF_COMMAND
from redraft.commands.reply import OK
from redraft.commands.strings.uploads import UploadedValue
from redraft.commands.table.all_commands import COMMAND_IDS, find_row
from redraft.replica.state.execute import execute_batch
from redraft.replica.state.group_transactions import decode_replies
from redraft.replica.state.migration.migration_commands import ACCEPTED
from redraft.storage.engine.value_record import collection_id, deadline_of, has_expiring_fields
from redraft.storage.keyspace.budget import RequestBudget
from redraft.storage.keyspace.database_counts import is_upload
from redraft.storage.keyspace.group_votes import Phase, Tally, TransactionId, Vote
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.keyspace.observers import Journal
from redraft.tools.backup.key_differences import commands_for
from redraft.topology.slots import SLOTS, decode_slots

JOINED_BYTES_MAX: Final = 1024 * KIB
"""The size of the largest batch of SETs that a standby receives as one MSET."""
_SET: Final = COMMAND_IDS[b"set"]
REWRITE_GROWTH_BYTES_MAX: Final = 16 * KIB
"""A standby receives differences instead of a module command that its rewrite lengthens by more than this."""


class Effect(NamedTuple):
    """A command to send to a Redis replica."""

    database: int | None
    """The database in which to run the command, or None if it doesn't matter."""
    words: Words
    slots: int = 0
    """The number of slots in which this group ran a cluster-wide command like FLUSHALL, or else 0."""


class Committed(NamedTuple):
    """The event that a group has executed its part of a multi-group transaction."""

    transaction: TransactionId
    effects: list[Effect]


class Tallied(NamedTuple):
    """The event that a group has applied a COMMIT of a mixed transaction, which may execute some writes."""

    transaction: TransactionId
    tally: Tally
    """All that the group now knows of the votes."""
    has_ended: bool = True
    needs: bytes = b""
    effects: Sequence[list[Effect]] = ()
    """The effects of each executed request."""
    writes: Sequence[int] = ()
    """The write that each of these requests belongs to."""


class Handover(NamedTuple):
    """The event that a migration's source has frozen the slots, or its target has begun to serve them."""

    migration: int
    attempt: int
    is_target: bool


Event = list[Effect] | Committed | Tallied | Handover
"""An event produced by applying a log entry.  A list holds the atomic effects of one request."""
_Requests = list[tuple[Words, list[Effect]]]


class Propagation:
    """Intercepts the commands on a keyspace and observes its writes."""

    slots = range(SLOTS)

    def __init__(self, keyspace: Keyspace, *, standby_semantics: int = 0) -> None:
        self._keyspace, self._standby_semantics = keyspace, standby_semantics
        self._reader = Context(keyspace)
        self._effects: list[Effect] | None = None
        """The replica commands produced so far by the current request, or None between requests."""
        self._requests: _Requests | None = None
        """The requests that a mixed COMMIT has executed so far, or None outside it and within a request."""
        self._written: Journal = []
        self._events: list[Event] = []
        self._failure: Exception | None = None
        keyspace.interceptor, keyspace.tracker = self._execute, self

    def take_events(self) -> list[Event]:
        """Return the events since the last call.  If translating a write has failed, raise that error."""
        if self._failure is not None:
            raise self._failure
        events, self._events = self._events, []
        return events

    def execute_batch(self, ctx: Context, data: bytes, runs: Sequence[tuple[int, int]]) -> list[Reply]:
        """Execute a batch of requests for a standby.

        A plain SET doesn't depend on the key's old state.  A batch of them therefore runs unobserved, in C,
        and becomes one MSET, which also costs the standby much less.
        """
        keyspace = self._keyspace
        if keyspace.interceptor != self._execute or not (pairs := _plain_sets(data)):
            return execute_batch(ctx, data, runs)
        keyspace.interceptor = keyspace.tracker = None
        try:
            replies = execute_batch(ctx, data, runs)
        finally:
            keyspace.interceptor, keyspace.tracker = self._execute, self
        if words := [
            word for pair, reply in zip(pairs, replies, strict=False) if reply == OK for word in pair
        ]:
            self._events.append([Effect(0, [b"MSET", *words])])
        return replies

    def _execute(self, ctx: Context, command: Command, words: list[bytes]) -> bytes:
        if (requests := self._requests) is not None:
            self._requests, self._effects = None, []
            requests.append((words.copy(), self._effects))
            try:
                return self._execute_part(ctx, command, words)
            finally:
                self._requests = requests
        if self._effects is not None:
            return self._execute_part(ctx, command, words)
        committed = None
        if command.name == b"redraft|transaction" and words[2] == b"COMMIT":
            vote = self._keyspace.transactions.votes.get(transaction := TransactionId.decode(words[3]))
            if vote is not None and vote.is_mixed:
                return self._commit_writes(ctx, command, words, vote)
            committed = transaction if vote is not None and vote.phase is Phase.PREPARED else None
        effects = self._effects = []
        try:
            if command.name == b"redraft|move":
                return self._migrate(ctx, command, words)
            return self._execute_part(ctx, command, words)
        finally:
            self._effects = None
            self._written = []
            if committed is not None:
                self._events.append(Committed(committed, effects))
            elif effects and command.name != b"redraft|move":
                self._events.append(effects)

    def _commit_writes(self, ctx: Context, command: Command, words: list[bytes], vote: Vote) -> bytes:
        """Execute a COMMIT of a mixed transaction, and record the effects write by write."""
        name = TransactionId.decode(words[3])
        requests: _Requests = []
        self._requests, self._effects = requests, []
        try:
            reply = self._execute_part(ctx, command, words)
            if vote.phase is Phase.PREPARED:
                self._events.append(_tallied(name, vote, self._keyspace.transactions.votes[name], requests))
            else:
                self._events.append(Tallied(name, Tally.decode(words[4:])))
        except Exception as failure:
            self._failure = failure
            raise
        finally:
            self._requests, self._effects, self._written = None, None, []
        return reply

    def _migrate(self, ctx: Context, command: Command, words: list[bytes]) -> bytes:
        """Execute a migration step and record any slot handover.  Moving keys is invisible to a replica."""
        assert command.handler is not None
        ownership = self._keyspace.ownership
        incoming = set(ownership.incoming) if ownership is not None else set()
        reply = whole(command.handler(ctx, words))
        if self._keyspace.journal:
            self._keyspace.commit_command()
        if words[2] == b"FREEZE" and reply.startswith(b":"):
            self._events.append(Handover(int(words[3]), int(words[4]), is_target=False))
        elif words[2] == b"ACCEPT" and reply == ACCEPTED and int(words[3]) in incoming:
            self._events.append(Handover(int(words[3]), int(words[4]), is_target=True))
        return reply

    def _execute_part(self, ctx: Context, command: Command, words: list[bytes]) -> bytes:
        """Execute a request or one of its nested commands, and record the effects."""
        assert command.handler is not None
        sent = words.copy()
        reply = whole(command.handler(ctx, words))
        if ctx.keyspace is not self._keyspace:  # A dry run on another keyspace changes nothing.
            return reply
        try:
            self._record(ctx, command, sent, reply)
        except Exception as failure:  # noqa: BLE001 - the caller would make it a reply, and go on with a gap
            self._failure = failure
        return reply

    def _record(self, ctx: Context, command: Command, sent: list[bytes], reply: bytes) -> None:
        assert self._effects is not None
        keyspace = self._keyspace
        if keyspace.journal:
            keyspace.commit_command()
        written, self._written = self._written, []
        is_on_slots = command.name == b"redraft|slots"
        row = find_row(sent[3:]) if is_on_slots else command
        if row is not None and row.all_groups and row.kind is CommandKind.WRITE:
            slots = len(decode_slots(sent[2]) if is_on_slots else keyspace.served)
            database, sent = split_database(sent[3:] if is_on_slots else sent)
            if reply == OK and slots:
                self._effects.append(Effect(database if sent[0].lower() == b"flushdb" else None, sent, slots))
        elif written and (changes := self._differences(written)):
            # The reader sees expired keys, and doesn't use the entry's work budget.
            before = keyspace.now_ms, keyspace.writing, keyspace.budget
            keyspace.now_ms, keyspace.writing, keyspace.budget = -1, False, RequestBudget()
            self._reader.clock_offset_ms, self._reader.semantics = ctx.clock_offset_ms, ctx.semantics
            try:
                self._effects += self._translate(command, sent, reply, changes)
            finally:
                keyspace.now_ms, keyspace.writing, keyspace.budget = before

    def _differences(self, journal: Journal) -> list[tuple[int, KeyDifference]]:
        """Return the keys that were written, with their slots."""
        records: dict[bytes, tuple[int, bytes | None]] = {}
        members: dict[tuple[int, int], dict[bytes, bytes | None]] = {}
        for target, name, old in reversed(journal):
            if type(target) is int:
                records[name] = target, None if self._has_expired(old) else old
            elif type(name) is list:
                olds = zip(name, old or [None] * len(name), strict=True)
                members.setdefault((target.slot, target.id), {}).update(reversed(list(olds)))
            else:
                members.setdefault((target.slot, target.id), {})[name] = old
        changes = []
        for key, (slot, old) in reversed(records.items()):
            new = self._keyspace.engine.get(slot, key)
            if (old or new) and not is_upload(slot, key):
                own = members.get((slot, collection_id(new)), {}) if new is not None else {}
                changes.append(
                    (slot, KeyDifference(key, name_of(key), old, new, own, self._standby_semantics))
                )
        return changes

    def _has_expired(self, record: bytes | None) -> bool:
        deadline_ms = deadline_of(record) if record is not None else None
        return deadline_ms is not None and deadline_ms <= self._keyspace.now_ms

    def _translate(
        self, command: Command, words: Words, reply: bytes, changes: list[tuple[int, KeyDifference]]
    ) -> list[Effect]:
        if _is_sent_as_command(command, changes[0][1]):
            positions = command.key_positions(words)
            databases = {database_of(words[at]) for at in positions}
            if len(databases) == 1 and UploadedValue not in map(type, words):
                self._reader.slot, first = changes[0]
                for at in positions:
                    words[at] = name_of(words[at])
                rewrite = command.rewrite
                sent = rewrite(Executed(self._reader, first.key, words, _decode(reply))) if rewrite else words
                if sent is not None and not self._has_shorter_edits(command, words, sent):
                    return [Effect(databases.pop(), sent)]
        effects = []
        for self._reader.slot, change in changes:
            effects += [Effect(database_of(change.key), each) for each in commands_for(self._reader, change)]
        return effects

    def _has_shorter_edits(self, command: Command, words: Words, sent: Words) -> bool:
        """Return whether a rewrite carries a large part of a value, of which a standby needs only changes."""
        return (
            self._standby_semantics > 0
            and command.name in MODULE_OF_COMMAND
            and sum(map(len, sent)) > sum(map(len, words)) + REWRITE_GROWTH_BYTES_MAX
        )

    def on_write(self, journal: Journal) -> None:
        self._written += journal
        first = {key: (slot, old) for slot, key, old in reversed(journal) if type(slot) is int}
        for key, (slot, old) in first.items():
            if self._has_expired(old):
                self.on_key_deleted(slot, key)

    def on_key_deleted(self, slot: int, key: bytes, /) -> None:
        if not is_upload(slot, key):
            self._add_removal(Effect(database_of(key), [b"DEL", name_of(key)]))

    def on_fields_expired(self, _slot: int, key: bytes, fields: list[bytes], _journal: Journal, /) -> None:
        self._add_removal(Effect(database_of(key), [b"HDEL", name_of(key), *fields]))

    def _add_removal(self, effect: Effect) -> None:
        if self._effects is None:
            self._events.append([effect])
        else:
            self._effects.append(effect)

    def on_collection_replaced(self, slot: int, number: int, size: int) -> None:
        """Do nothing, because the write to the key's record already reveals the replaced collection."""

    def on_collection_dropped(self, slot: int, number: int) -> None:
        """Do nothing, because the write to the key's record already reveals the dropped collection."""

    def on_slot_emptied(self, slot: int) -> None:
        """Do nothing, because the command that emptied the slot is handled directly."""


def _tallied(name: TransactionId, before: Vote, after: Vote, requests: _Requests) -> Tallied:
    """Assign the requests of a COMMIT to their writes.  Those that failed before they ran are missing."""
    (branch,) = before.branches
    assert branch.owners is not None
    assert after.tally is not None
    writes, effects = branch.owners.requests, [own for _words, own in requests]
    if len(requests) < len(writes):
        earlier = decode_replies(before.reply) if before.tally else repeat(b"")
        due = compress(
            zip(writes, branch.requests, strict=True), map(ne, decode_replies(after.reply), earlier)
        )
        writes = [next(write for write, each in due if split_request(each) == words) for words, _ in requests]
    return Tallied(name, after.tally, after.phase is Phase.COMMITTED, branch.owners.needs, effects, writes)


def _plain_sets(data: bytes) -> list[tuple[bytes, bytes]]:
    """Return the keys and values if a batch has only SETs without options in database 0, or else []."""
    if len(data) > JOINED_BYTES_MAX or not data.startswith(b"*3\r\n$3\r\n") or MARK in data:
        return []
    commands, spans = scan_args(data)
    if set(commands[::3]) != {_SET} or set(commands[2::3]) != {3}:
        return []
    return [
        (data[spans[at] : spans[at + 1]], data[spans[at + 2] : spans[at + 3]])
        for at in range(2, len(spans), 6)
    ]


def _is_sent_as_command(command: Command, change: KeyDifference) -> bool:
    if command.name in MODULE_OF_COMMAND:
        old, new = (collection_id(record) if record else 0 for record in (change.old, change.new))
        return command.rewrite is not None and old == new != 0
    return bool(command.verbatim or command.rewrite) and not _meets_expiring_fields(command, change)


def _meets_expiring_fields(command: Command, change: KeyDifference) -> bool:
    """Return whether a command works on a hash with expiring fields.

    A replica still sees expired fields until they are removed, so the command could behave differently there.
    """
    return command.group == "hash" and change.old is not None and has_expiring_fields(change.old)


def _decode(reply: bytes) -> Any:
    reader = hiredis.Reader()
    reader.feed(reply)
    return reader.gets()
