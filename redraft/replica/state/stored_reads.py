"""Queries with which scripts and transactions read a group's raw records and collection members.

    REDRAFT FETCH index query    -> a bulk string with an `Answer`, or CHANGED

The query and the answer are MessagePack.  The answer reflects the state as of `index`, or the current state
for NOW.  The reply is CHANGED if a key has changed since then or is locked.  FETCH is never logged, and a
node with a replica calls `Query.read` directly.  The reader's side is
`redraft.transactions.workspace.read_set`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from enum import IntEnum
from typing import Any, Final

import msgspec

from redraft.accel.scan import key_slot
from redraft.accel.words import slots_of_keys, split_request
from redraft.base.apply_format import Format, Local
from redraft.base.databases import prefix_of, split_database
from redraft.base.limits import SCRIPT_BATCH_BYTES
from redraft.base.long_reply import Reply, whole
from redraft.base.resp import CommandError, encode_request
from redraft.commands.blocking.wait_conditions import WaitCondition, count_available
from redraft.commands.context import Context, Usage
from redraft.commands.reply import NIL, bulk, bulk_array, integer
from redraft.commands.streams.stream import Stream
from redraft.commands.table.all_commands import COMMANDS
from redraft.raft.history import History
from redraft.replica.state.group_transactions import CHANGED
from redraft.storage.engine.interface import Bounds, MemberMap
from redraft.storage.engine.value_record import collection_id, collection_size, payload
from redraft.storage.keyspace.database_counts import totals
from redraft.storage.keyspace.expiry import is_alive
from redraft.storage.keyspace.group_votes import GroupVotes, Phase
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.topology.slots import SLOTS, runs_of

NAME: Final = b"FETCH"
NOW: Final[Format] = -1
ALL_KEYS: Final = b"allkeys"
"""The name of a pseudo-command that counts keys like DBSIZE, but in all databases."""
WHOLE_MEMBERS_MAX: Final[Local] = 64
WHOLE_BYTES_MAX: Final[Local] = 8 * 1024
"""A collection within these limits is fetched together with its record."""


class ConflictError(Exception):
    """A key has changed, is locked by another transaction or reserved, or is not served any more."""


def check_key(keyspace: Keyspace, slot: int, key: bytes, index: int) -> None:
    """Raise ConflictError if a key has changed after `index`, or is locked, reserved or not served."""
    if keyspace.has_changed(slot, key, index) or (keyspace.guarded and keyspace.is_withheld(slot, key)):
        raise ConflictError


def check_reserved_key(keyspace: Keyspace, slot: int, key: bytes, index: int) -> None:
    """Check a key for conflicts like `check_key`, but allow reserved keys, which woken clients may read."""
    if keyspace.has_changed(slot, key, index) or slot in keyspace.foreign:
        raise ConflictError
    if keyspace.transactions.locks((slot,), (key,)):
        raise ConflictError


def check_keys(keyspace: Keyspace, slots: Sequence[int], keys: Sequence[bytes], index: int) -> None:
    """Check many keys for conflicts like `check_key`, skipping slots that are unchanged and unguarded."""
    modified, guarded = keyspace.modified, keyspace.guarded or ()
    for slot, key in zip(slots, keys, strict=True):
        if slot in guarded or (modified is not None and modified[slot] > index):
            check_key(keyspace, slot, key, index)


def blocked_keys(keyspace: Keyspace, keys: Sequence[bytes], index: int) -> list[bytes]:
    """Return the keys for which `check_key` fails."""
    modified, guarded = keyspace.modified, keyspace.guarded or ()
    return [
        key
        for slot, key in zip(slots_of_keys(keys), keys, strict=True)
        if (slot in guarded and keyspace.is_withheld(slot, key))
        or (modified is not None and modified[slot] > index and keyspace.has_changed(slot, key, index))
    ]


class Query(msgspec.Struct, array_like=True, tag=True):
    """The base class of REDRAFT FETCH queries.  The names of subclasses are part of the wire format."""

    def read(self, keyspace: Keyspace, index: int) -> Any:
        """Answer the query from a keyspace as of `index`, or raise ConflictError."""
        raise NotImplementedError

    def execute(self, ctx: Context, index: int) -> Any:
        """Answer the query for a FETCH request.  Queries that need more than the keyspace override this."""
        return self.read(ctx.keyspace, index)


class Records(Query):
    """A query for the records of `keys`, even if expired, which also checks `checked` for conflicts.

    If the records are large, the answer covers only a prefix of `keys`.
    """

    keys: Sequence[bytes]
    checked: Sequence[bytes]

    def read(self, keyspace: Keyspace, index: int) -> Any:
        check_keys(keyspace, slots_of_keys(self.checked), self.checked, index)
        keyspace.engine.expect_keys(self.keys)
        records, size = [], 0
        for record in map(keyspace.engine.get, slots_of_keys(self.keys), self.keys):
            records.append(record)
            if record is not None and (size := size + len(record)) > SCRIPT_BATCH_BYTES:
                break
        return records


class HasChanged(Query):
    """A query that asks whether a key has changed after the log index at which a client watched it."""

    key: bytes
    since: int

    def read(self, keyspace: Keyspace, _index: int) -> bool:
        return keyspace.has_changed(key_slot(self.key), self.key, self.since)


class KeyUse(Query):
    """A query for a key's idle time and access frequency."""

    key: bytes

    def execute(self, ctx: Context, _index: int) -> tuple[int | None, int | None]:
        return self.look_up(ctx.usage) if ctx.usage is not None else (0, None)

    def look_up(self, usage: Usage) -> tuple[int | None, int | None]:
        """Return the key's idle seconds and access frequency according to one node's statistics."""
        return usage.idle_seconds(self.key), usage.frequency(self.key)


class HistorySince(Query):
    """A query for the group's timelines from an index on."""

    first: int

    def read(self, keyspace: Keyspace, index: int) -> History:
        return History(index, keyspace.timelines).since(self.first)


class LastChange(HistorySince):
    """A query for the group's timelines, and for an index after which its log has only stamps."""

    def execute(self, ctx: Context, index: int) -> tuple[History, int]:
        return self.read(ctx.keyspace, index), ctx.keyspace.changed_index


Sizes = Mapping[int, Sequence[int]]
"""Maps a database to its numbers of keys, of keys with an expiry time, and of hashes with expiring fields."""


def sizes_of(keyspace: Keyspace) -> Sizes:
    """Count the keys that clients see in a group's slots."""
    hashes = totals(keyspace.databases.with_fields, keyspace.importing)
    hidden = {0: keyspace.databases.uploads_in(keyspace.slots)}
    return {
        database: (keys - hidden.get(database, 0), expiring - hidden.get(database, 0), hashes[database])
        for database, (keys, expiring) in keyspace.counts_by_database.items()
    }


class KeyCounts(Query):
    """A query for a group's slot ranges, prepared transactions and `Sizes`.  Nodes support it since 0.10."""

    among: Sequence[bytes] | None = None
    """The only transactions to report, or None for all."""

    def read(self, keyspace: Keyspace, _index: int) -> tuple[list[tuple[int, int]], list[bytes], Sizes]:
        if len(keyspace.foreign) + len(keyspace.slots) > SLOTS:
            raise ConflictError  # Some slots are frozen, and their next group may already take writes.
        votes = keyspace.transactions.votes
        prepared = {name.encode() for name, vote in votes.items() if vote.phase is Phase.PREPARED}
        awaited = prepared if self.among is None else prepared.intersection(self.among)
        return [(run[0], run[-1]) for run in runs_of(keyspace.slots)], sorted(awaited), sizes_of(keyspace)


class _MemberQuery(Query):
    key: bytes
    record: bytes
    is_own: bool
    """Whether the reader has locked the key, so that no conflict check is needed.

    A reader that has lost its lock can't commit anyway.
    """

    def members(self, keyspace: Keyspace, index: int) -> MemberMap:
        slot = key_slot(self.key)
        if not self.is_own:
            check_key(keyspace, slot, self.key, index)
        if keyspace.engine.get(slot, self.key) != self.record:
            raise ConflictError
        return keyspace.engine.members(slot, collection_id(self.record))


class MemberValues(_MemberQuery):
    """A query for the values of named members of a collection (`MemberMap.get_many`)."""

    names: Sequence[bytes]

    def read(self, keyspace: Keyspace, index: int) -> list[bytes | None]:
        return self.members(keyspace, index).get_many(self.names)


class MemberRange(_MemberQuery):
    """A query for the members of a collection within a range of names (`MemberMap.range`)."""

    bounds: Bounds
    offset: int
    limit: int | None
    reverse: bool

    def read(self, keyspace: Keyspace, index: int) -> list[tuple[bytes, bytes]]:
        members = self.members(keyspace, index)
        return members.range(*self.bounds, offset=self.offset, limit=self.limit, reverse=self.reverse)


class MemberCount(_MemberQuery):
    """A query for the number of a collection's members within a range of names (`MemberMap.count`)."""

    bounds: Bounds

    def read(self, keyspace: Keyspace, index: int) -> int:
        return self.members(keyspace, index).count(*self.bounds)


class Gather(Records):
    """A query for records and for the answers to other `queries`.

    It never fails.  The result has the records, the checked keys that have a conflict, the positions and
    members of small collections, and the answers, with None for a conflict.  Large results are cut short.
    """

    queries: Sequence[HasChanged | MemberValues | MemberRange | MemberCount] = ()

    def read(self, keyspace: Keyspace, index: int) -> Any:
        records = Records(self.keys, ()).read(keyspace, index)
        withheld = dict.fromkeys(blocked_keys(keyspace, self.checked, index))
        answers, collections, size = [], [], 0
        for query in self.queries:
            try:
                found = query.read(keyspace, index)
            except ConflictError:
                found = None
            answers.append(msgspec.Raw(msgspec.msgpack.encode(found)))
            if (size := size + len(answers[-1])) > SCRIPT_BATCH_BYTES:
                break
        for at, (key, record) in enumerate(zip(self.keys, records, strict=False)):
            if record and size <= SCRIPT_BATCH_BYTES and (number := collection_id(record)):
                count, member_bytes = collection_size(record)
                if count <= WHOLE_MEMBERS_MAX and member_bytes <= WHOLE_BYTES_MAX and key not in withheld:
                    collections.append((at, keyspace.engine.members(key_slot(key), number).range()))
                    size += member_bytes
        return records, list(withheld), collections, answers


class Finding(IntEnum):
    """What a blocked client would find in one key.  The values are part of the wire format."""

    EMPTY = 0
    EMPTIED = 1
    """The key is empty now, but may have had an element since the previous query."""
    BUSY = 2
    """The key has an element, or is locked or not served."""
    WRONG_TYPE = 3


class Emptiness(Query):
    """A query for the `Finding` of each wait condition.

    Idle consumers change their stream too, so its finding ignores `since` and comes with its last ID instead.
    """

    conditions: Sequence[WaitCondition]
    since: int

    def execute(self, ctx: Context, _index: int) -> list[tuple[Finding, bytes]]:
        ctx.keyspace.engine.expect_keys([each.key for each in self.conditions])
        return [self._find(ctx, each) for each in self.conditions]

    def _find(self, ctx: Context, condition: WaitCondition) -> tuple[Finding, bytes]:
        keyspace, key = ctx.keyspace, condition.key
        ctx.slot = slot = key_slot(key)
        if keyspace.is_withheld(slot, key) or count_available(ctx, condition):
            return Finding.BUSY, b""
        if condition.group is not None and (stream := Stream.find(ctx, key)) is not None:
            return Finding.EMPTY, stream.last_id
        if keyspace.engine.get(slot, key) is not None:
            return Finding.WRONG_TYPE, b""
        return Finding.EMPTIED if keyspace.has_changed(slot, key, self.since) else Finding.EMPTY, b""


class WholeKeyspace(Query):
    """A query that runs DBSIZE, KEYS, RANDOMKEY or SCAN for a reader that has locked all keys."""

    words: list[bytes]
    clock_ms: int
    """The time at which key expiry is evaluated, or NOW for the group's current time."""

    def execute(self, ctx: Context, _index: int) -> bytes:
        """Run the whole-keyspace command.  It needs a clock, so it can't be answered by a local `read`."""
        keyspace = ctx.keyspace
        # Hide the locks, or SCAN would stop at those that the reader itself holds.
        votes, keyspace.transactions = keyspace.transactions, GroupVotes()
        now_ms, name = ctx.now_ms, self.words[0].lower()
        prefix = prefix_of(split_database(self.words)[0])
        if self.clock_ms != NOW:
            ctx.now_ms = self.clock_ms
        try:
            with ctx.whole_replies():
                reply = whole(_ON_WHOLE_KEYSPACE[name](ctx, self.words))
            # Expiry is paused while keys are locked, so expired keys must be filtered out here.
            if name == b"keys" and keyspace.expiring_count:
                return bulk_array([key for key in split_request(reply) if _is_alive(ctx, prefix + key)])
            if name == b"randomkey" and reply not in NIL and not _is_alive(ctx, prefix + payload(reply)):
                return NIL[ctx.proto]
            return reply
        except CommandError as refused:
            return refused.reply
        finally:
            keyspace.transactions, ctx.now_ms = votes, now_ms


class RandomKeys(WholeKeyspace):
    """A query for the names that several RANDOMKEYs find."""

    count: int

    def execute(self, ctx: Context, index: int) -> bytes:
        names, size = [], 0
        for _ in range(self.count):
            reply = super().execute(ctx, index)
            if reply.startswith(b"-"):
                return reply
            if reply not in NIL:
                names.append(payload(reply))
            if (size := size + len(reply)) > SCRIPT_BATCH_BYTES:
                break
        return bulk_array(names)


def _is_alive(ctx: Context, key: bytes) -> bool:
    record = ctx.keyspace.engine.get(slot := key_slot(key), key)
    return record is not None and is_alive(ctx.keyspace, slot, key, record, ctx.now_ms)


def _count_all_keys(ctx: Context, _words: list[bytes]) -> bytes:
    """Return the sum of DBSIZE over all databases."""
    keyspace = ctx.keyspace
    return integer(keyspace.key_count - keyspace.databases.uploads_in(keyspace.slots))


_ON_WHOLE_KEYSPACE: Final[dict[bytes, Callable[[Context, list[bytes]], Reply]]] = {
    ALL_KEYS: _count_all_keys,
    **{
        row.name: row.handler
        for row in COMMANDS
        if row.all_groups and row.handler and "readonly" in row.flags
    },
}


class Answer(msgspec.Struct, array_like=True):
    """A group's reply to REDRAFT FETCH: the query's result as of `index`, and the group's clock."""

    index: int
    clock_ms: int
    clock_offset_ms: int
    found: Any
    era: int = 0
    """The era of a `redraft.commands.transaction.Position`."""
    clock_steps_ms: int = 0

    @property
    def clock_base_ms(self) -> int:
        return self.clock_offset_ms - self.clock_steps_ms


_decode_query: Final = msgspec.msgpack.Decoder(
    Records
    | Gather
    | Emptiness
    | HasChanged
    | KeyUse
    | KeyCounts
    | HistorySince
    | LastChange
    | MemberValues
    | MemberRange
    | MemberCount
    | WholeKeyspace
    | RandomKeys
).decode
_decode_answer: Final = msgspec.msgpack.Decoder(Answer).decode


def encode_fetch(index: int, query: Query) -> bytes:
    return encode_request([b"REDRAFT", NAME, b"%d" % index, msgspec.msgpack.encode(query)])


INDEX_REQUEST: Final = encode_fetch(NOW, Records((), ()))
"""An empty REDRAFT FETCH request, used to learn a group's current log index and clock."""
STAMP_REQUEST: Final = encode_request([b"WATCH", b"\xffno key: a backup asks for the index"])
"""A request that changes nothing.  In a log entry, it replies with the index of the preceding entry."""


def keys_of_later_fetch(words: Sequence[bytes]) -> list[bytes] | None:
    """Return the keys of a `Records` query as of a given index, or None for any other REDRAFT FETCH."""
    query = None if int(words[2]) == NOW else _decode_query(words[3])
    others = [each.key for each in query.queries] if isinstance(query, Gather) else []
    return [*query.keys, *query.checked, *others] if isinstance(query, Records) else None


def decode_answer(reply: bytes) -> Answer:
    return _decode_answer(memoryview(reply)[reply.index(b"\n") + 1 : -2])


def fetch(ctx: Context, words: list[bytes]) -> bytes:
    """Execute a REDRAFT FETCH, and return the encoded `Answer`, or CHANGED after a conflict."""
    assert not ctx.write, "the answer is not the same on every replica"
    index, query = int(words[2]), _decode_query(words[3])
    if index == NOW:
        index = ctx.keyspace.index
    try:
        found = query.execute(ctx, index)
    except ConflictError:
        return CHANGED
    keyspace = ctx.keyspace
    answer = Answer(index, ctx.now_ms, ctx.clock_offset_ms, found, keyspace.era, keyspace.clock_steps_ms)
    return bulk(msgspec.msgpack.encode(answer))
