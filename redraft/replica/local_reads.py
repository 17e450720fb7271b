"""What a node's transactions and scripts read from its own replicas, to save a request to the group.

A reader sees a group as of one `index` of its log.  Reading a key raises ConflictError if it has changed
since or is withheld, unless it `is_own`, which means that the reader has locked it.

Data that is only on disk is left to a request, which waits for the disk in a thread.  The exception is a
reader that `has_priority`: it may read keys that are reserved for blocked clients, which requests can't.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from functools import partial
from typing import Any, TypeGuard

from redraft.accel.scan import key_slot
from redraft.accel.table import Table
from redraft.replica.replica import Replica
from redraft.replica.state.prediction import predict
from redraft.replica.state.stored_reads import Query, check_key, check_reserved_key
from redraft.storage.engine.store_reader import NotCachedError
from redraft.storage.keyspace.group_votes import TransactionId, Vote


def index_of(replica: Replica) -> int:
    """Return the entry as of which the keys are read now."""
    return replica.applier.keyspace.index


def can_read(
    replica: Replica | None, index: int, keys: Sequence[bytes] = (), has_priority: bool = False
) -> TypeGuard[Replica]:
    """Whether there is a replica that has reached an index, and can read the records of some keys now."""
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
    """Return the record of a key, even an expired one."""
    keyspace = replica.applier.keyspace
    if not is_own and (keyspace.index > index or slot in (keyspace.guarded or ())):
        (check_reserved_key if has_priority else check_key)(keyspace, slot, key, index)
    return keyspace.engine.get(slot, key)


def latest_record(replica: Replica, key: bytes) -> bytes | None:
    """Return the record of a key in the applied state, without any check."""
    return replica.applier.keyspace.engine.get(key_slot(key), key)


def members(replica: Replica, index: int, key: bytes, query: Query, is_own: bool, has_priority: bool) -> Any:
    """Answer a query about the members of a key.  Raises NotCachedError if they are only on disk."""
    keyspace = replica.applier.keyspace
    if not is_own:
        (check_reserved_key if has_priority else check_key)(keyspace, key_slot(key), key, index)
    if has_priority or (engine := replica.applier.disk) is None:
        return query.read(keyspace, index)
    return engine.reader.read_now(partial(query.read, keyspace, index))


def predicted_replies(replica: Replica, vote: Vote, left_out: Collection[int]) -> list[bytes] | None:
    """Return the replies that COMMIT will give for one of the replica's votes, if they are certain."""
    run = partial(predict, replica.applier.keyspace, vote, left_out)
    try:
        return run() if (engine := replica.applier.disk) is None else engine.reader.read_now(run)
    except NotCachedError:
        return None


def table_of(replica: Replica) -> Table | None:
    """Return the table in which C finds the replica's collections, if it has one."""
    return replica.applier.keyspace.engine.native_table


def has_changed(replica: Replica, key: bytes, since: int) -> bool:
    """Whether a key has changed after an entry."""
    return replica.applier.keyspace.has_changed(key_slot(key), key, since)


def serves(replica: Replica, slots: Collection[int]) -> bool:
    """Whether the group serves all these slots."""
    return replica.applier.keyspace.foreign.isdisjoint(slots)


def is_next_to_lock(replica: Replica, transaction_id: TransactionId) -> bool:
    """Whether a transaction has a place in the queue for locked keys, and nobody before it wants them."""
    votes, clock_ms = replica.transactions, replica.applier.clock_ms
    claim = votes.claims.get(transaction_id)
    return (
        claim is not None
        and claim.until_ms > clock_ms
        and serves(replica, claim.slots)
        and not votes.has_to_wait(transaction_id, claim.slots, claim.keys, clock_ms)
    )
