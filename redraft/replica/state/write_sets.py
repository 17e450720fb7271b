"""Encodes and applies write sets: the records and members that scripts have changed in one group.

    REDRAFT WRITESET index[:time] keys writes [events [expired [receipts]]]   -> OK, or CHANGED

`keys`, `writes` and `events` are MessagePack lists.  `keys` names every key that the scripts read or wrote,
none of which may have changed after `index`.  It is empty in a cross-group transaction, whose vote has
already checked the keys.  `writes` are applied in order, and may have the same key twice.  `expired` is the
number of expired hash fields that the scripts removed.

Since release 0.3, scripts that started without a linearizable read add `time`.  The write set is rejected if
its entry's time is later.  Since 0.5, jobs of other nodes add `redraft.replica.state.receipts`.  A rejected
write set changes nothing.  Since 0.8, a plus sign before `index` has the write set's position appended to OK.

Replicas never run Lua, so different interpreters can't make them diverge.  The common case is also
implemented in C (`native/engine/write_sets.c`).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, cast

import msgspec

from redraft.base.changes import KeyEvent
from redraft.base.limits import SCRIPT_BATCH_BYTES
from redraft.base.long_reply import Reply
from redraft.base.resp import encode_request
from redraft.commands.collections.collection import slice_size_of
from redraft.commands.context import Context
from redraft.commands.gates import KEPT_POSITIONS
from redraft.commands.reply import OK, simple
from redraft.commands.transaction import POSITIONED, Execute, position_in
from redraft.replica.state import receipts
from redraft.replica.state.change_capture import CARRIED
from redraft.replica.state.group_transactions import CHANGED
from redraft.replica.state.stored_reads import ConflictError, check_keys
from redraft.storage.engine.value_record import collection_id, collection_size, deadline_of, with_id
from redraft.storage.keyspace.keyspace import Keyspace

NAME: Final = b"WRITESET"
_NO_EVENTS: Final = [msgspec.msgpack.encode([]), msgspec.msgpack.encode(0)]


class KeyWrite(msgspec.Struct, array_like=True, gc=False):
    """The change that a write set makes to one key."""

    key: bytes
    record: bytes | None
    """The key's new record, or None to delete the key."""
    names: Sequence[bytes] = ()
    values: Sequence[bytes | None] = ()
    """The new value of each collection member in `names`, or None to delete that member."""
    is_new: bool = False
    """Whether `names` and `values` form a whole new collection, to which the group assigns an id."""

    def stored_bytes(self) -> int:
        """Return the size of all that is written rather than deleted.  A set's members are only names."""
        members = zip(self.names, self.values, strict=True)
        size = sum(len(name) + len(value) for name, value in members if value is not None)
        return 0 if self.record is None else len(self.key) + len(self.record) + size


_decode_keys: Final = msgspec.msgpack.Decoder(list[bytes]).decode
_decode_writes: Final = msgspec.msgpack.Decoder(list[KeyWrite]).decode


def encode_write_set(
    index: int,
    keys: Sequence[bytes],
    writes: Sequence[KeyWrite],
    events: Sequence[KeyEvent] = (),
    latest_ms: int | None = None,
    *,
    expired_fields: int = 0,
    carried: Sequence[receipts.Receipt] = (),
    is_positioned: bool = False,
) -> bytes:
    encode = msgspec.msgpack.encode
    lists = [keys, writes, events, expired_fields, carried]
    while len(lists) > 2 and not lists[-1]:
        lists.pop()
    condition = b"%d" % index if latest_ms is None else b"%d:%d" % (index, latest_ms)
    return encode_request([b"REDRAFT", NAME, POSITIONED * is_positioned + condition, *map(encode, lists)])


def keys_of_write_set(words: Sequence[bytes]) -> list[bytes]:
    """Return the keys that a REDRAFT WRITESET request checks for conflicts."""
    return _decode_keys(words[3])


def writes_of(words: Sequence[bytes]) -> list[KeyWrite]:
    """Decode the writes in a REDRAFT WRITESET request."""
    return _decode_writes(words[4])


def write_set_once(ctx: Context, words: list[bytes], execute: Execute) -> Reply:
    """Apply a write set together with its receipts, if it has any."""
    if words[2].startswith(POSITIONED):
        reply = write_set_once(ctx, [*words[:2], words[2][1:], *words[3:]], execute)
        if reply != OK:
            return reply
        positioned = simple(b"OK" + ctx.next_position())
        if len(words) > receipts.RECEIPTS_AT and ctx.semantics >= KEPT_POSITIONS:
            positions = receipts.encode_positions({receipts.OWN_GROUP: position_in(positioned)})
            carried = receipts.decode(words[receipts.RECEIPTS_AT])
            receipts.add_positions(ctx.keyspace.transactions, carried, positions)
        return positioned
    if len(words) <= receipts.RECEIPTS_AT:
        return write_set(ctx, words)
    votes, carried = ctx.keyspace.transactions, receipts.decode(words[receipts.RECEIPTS_AT])
    if not (ctx.is_decided or receipts.are_unused(votes, carried)):
        return CHANGED
    if words[5 : receipts.RECEIPTS_AT] == _NO_EVENTS and len(words[4]) <= SCRIPT_BATCH_BYTES:
        (reply,) = execute(ctx, encode_request(words[:5]), [(1, ctx.proto)])  # C can apply this form.
    else:
        reply = write_set(ctx, words)
    if reply == OK:
        receipts.store(votes, carried, is_decided=True)
    return reply


def write_set(ctx: Context, words: list[bytes]) -> bytes:
    """Apply a REDRAFT WRITESET request, or return CHANGED without writing if its conditions fail."""
    keyspace, (index, _, latest_ms) = ctx.keyspace, words[2].partition(b":")
    if latest_ms and ctx.now_ms > int(latest_ms):
        return CHANGED
    keys, writes = _decode_keys(words[3]), _decode_writes(words[4])
    try:
        check_keys(keyspace, ctx.slots_of(keys), keys, int(index))
    except ConflictError:
        return CHANGED
    for slot, write in zip(ctx.slots_of([write.key for write in writes]), writes, strict=True):
        if write.record is None:
            keyspace.remove(slot, write.key)
        elif write.names or write.is_new:
            _write_collection(keyspace, slot, write, write.record)
        else:
            keyspace.put(slot, write.key, write.record)
    changes = []
    for event, key in msgspec.msgpack.decode(words[5]) if len(words) > 5 else ():
        if event.startswith(CARRIED):
            changes.append((event, key))
        else:
            keyspace.notify(event, key)
    if keyspace.capture is not None:
        keyspace.capture.commit_carried(changes, [write.key for write in writes])
    keyspace.expired_fields += msgspec.msgpack.decode(words[6]) if len(words) > 6 else 0
    return OK


def _write_collection(keyspace: Keyspace, slot: int, write: KeyWrite, record: bytes) -> None:
    deadline_ms = deadline_of(record)
    # The key has already expired, so storing its members would leak them.
    if deadline_ms is not None and deadline_ms <= keyspace.now_ms:
        keyspace.remove(slot, write.key)
        return
    if write.is_new:
        members = keyspace.engine.members(slot, keyspace.new_collection())
        members.store_many(write.names, cast("Sequence[bytes]", write.values))
        keyspace.filled(members, collection_size(record)[0])
        record = with_id(record, members.id)
    else:
        stored = keyspace.engine.get(slot, write.key)
        assert stored is not None, "the key is as the scripts have read it"
        assert collection_id(stored) == collection_id(record)
        members = keyspace.engine.members(slot, collection_id(record))
        step = slice_size_of(stored)
        for at in range(0, len(write.names), step):
            if at:
                keyspace.commit_members()
            names, values = write.names[at : at + step], write.values[at : at + step]
            for name, value, old in zip(names, values, members.get_many(names), strict=True):
                if value != old:
                    members.write(name, value)
                    keyspace.journal.append((members, name, old))
    keyspace.put(slot, write.key, record)
