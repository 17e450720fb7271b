"""Lets transactions and scripts read this node's replicas directly, which saves a request to the group.

A reader sees a group as of one log `index`.  Reading a key raises ConflictError if the key has changed since
then, or is locked, reserved or migrating.  `is_own` skips that check for keys that the reader has locked.

Data that is only on disk must be fetched with a request, which waits for the disk in a thread.  A reader with
`has_priority` reads the disk directly, because it may use keys that are reserved for blocked clients and a
request may not.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from functools import partial
from typing import Any, TypeGuard

from redraft.accel.scan import key_slot
from redraft.accel.table import Table
from redraft.accel.words import slots_of_keys
from redraft.replica.replica import Replica
from redraft.replica.state.prediction import predict
from redraft.replica.state.stored_reads import Query, blocked_keys, check_key, check_reserved_key
from redraft.storage.engine.store_reader import NotCachedError
from redraft.storage.keyspace.group_votes import TransactionId, Vote


def index_of(replica: Replica) -> int:
    """Return the log index that a read of the replica's keys currently reflects."""
    return replica.applier.keyspace.index


def applied_time_ms(replica: Replica) -> int:
    """Return the steady time of the replica's state.  No key that expires later has been removed."""
    return replica.applier.clock_ms - replica.applier.clock_base_ms


def current_era(replica: Replica) -> int:
    """Return the era of the replica's positions."""
    return replica.applier.keyspace.era


def begin_leased(replica: Replica, clock_ms: int) -> tuple[int, int, int, int]:
    """Count a read under a lease, and return its log index, its time, and that time's offset and base."""
    applier = replica.applier
    applier.reads += 1
    applier.local_reads += 1
    return (
        applier.keyspace.index,
        applier.begin_reads(clock_ms),
        applier.clock_offset_ms,
        applier.clock_base_ms,
    )


def can_read(
    replica: Replica | None, index: int, keys: Sequence[bytes] = (), has_priority: bool = False
) -> TypeGuard[Replica]:
    """Return whether the replica exists, has applied `index`, and can read `keys` right away."""
    if replica is None or replica.applier.keyspace.index < index:
        return False
    if keys and not has_priority and (engine := replica.applier.disk) is not None:
        try:
            engine.reader.read_now(partial(engine.expect_keys, keys))
        except NotCachedError:
            return False
        finally:
            engine.trim_cache()
    return True


def record(
    replica: Replica, index: int, slot: int, key: bytes, is_own: bool, has_priority: bool
) -> bytes | None:
    """Return the stored record of a key, even if it has expired, or None if there is no record."""
    keyspace = replica.applier.keyspace
    if not is_own and (keyspace.index > index or slot in (keyspace.guarded or ())):
        (check_reserved_key if has_priority else check_key)(keyspace, slot, key, index)
    return keyspace.engine.get(slot, key)


def blocked(replica: Replica, index: int, keys: Sequence[bytes]) -> list[bytes]:
    """Return the keys that a reader without locks or priority can't read."""
    return blocked_keys(replica.applier.keyspace, keys, index)


def latest_record(replica: Replica, key: bytes) -> bytes | None:
    """Return a key's current record without checking for expiry, locks or conflicts."""
    return replica.applier.keyspace.engine.get(key_slot(key), key)


def members(replica: Replica, index: int, key: bytes, query: Query, is_own: bool, has_priority: bool) -> Any:
    """Answer a query about the members of a key.  Raises NotCachedError if they are only on disk."""
    keyspace = replica.applier.keyspace
    if not is_own:
        (check_reserved_key if has_priority else check_key)(keyspace, key_slot(key), key, index)
    if has_priority or (engine := replica.applier.disk) is None:
        return query.read(keyspace, index)
    return engine.reader.read_now(partial(query.read, keyspace, index))


def predicted_replies(
    replica: Replica, vote: Vote, left_out: Collection[int], time_ms: int | None
) -> list[bytes] | None:
    """Return the replies that COMMIT will produce for a prepared transaction, or None if uncertain."""
    run = partial(predict, replica.applier.keyspace, vote, left_out, time_ms)
    try:
        return run() if (engine := replica.applier.disk) is None else engine.reader.read_now(run)
    except NotCachedError:
        return None


def table_of(replica: Replica) -> Table | None:
    """Return the table through which C code reads the replica's collections, or None if there is none."""
    return replica.applier.keyspace.engine.native_table


def has_changed(replica: Replica, key: bytes, since: int) -> bool:
    """Return whether a key has changed after the log entry with index `since`."""
    return replica.applier.keyspace.has_changed(key_slot(key), key, since)


def are_free(replica: Replica, keys: Sequence[bytes], has_priority: bool) -> bool:
    """Return whether none of the keys is locked, or reserved for a blocked client that goes first."""
    keyspace = replica.applier.keyspace
    if keyspace.transactions.locked and keyspace.transactions.locks(slots_of_keys(keys), keys):
        return False
    return has_priority or not keyspace.is_reserved(keys)


def has_free_value(replica: Replica, key: bytes) -> bool:
    """Return whether a key exists, and is not reserved for clients that already wait."""
    return replica.stores(key) and not replica.applier.keyspace.is_reserved((key,))


def serves(replica: Replica, slots: Collection[int]) -> bool:
    """Return whether the replica's group currently serves all of `slots`."""
    return replica.applier.keyspace.foreign.isdisjoint(slots)


def is_next_to_lock(replica: Replica, transaction_id: TransactionId) -> bool:
    """Return whether a transaction is queued for locks, and no earlier transaction stands in its way."""
    votes, clock_ms = replica.transactions, replica.applier.clock_ms
    claim = votes.claims.get(transaction_id)
    return (
        claim is not None
        and claim.until_ms > clock_ms
        and serves(replica, claim.slots)
        and not votes.has_to_wait(transaction_id, claim.slots, claim.keys, clock_ms)
    )
