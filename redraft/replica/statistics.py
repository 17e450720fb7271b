"""The sizes and counts of a replica's keys, for status reports and for decisions on memory and balance."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Sequence

from redraft.base.apply_format import KEY_OVERHEAD_BYTES
from redraft.replica.apply import Applier
from redraft.replica.replica import Replica
from redraft.replica.state.eviction import has_evictable_keys
from redraft.replica.state.stored_reads import Sizes, sizes_of
from redraft.storage.engine.value_record import memory_bytes


def used_bytes(replica: Replica) -> int:
    """Return the bytes of memory that a replica's keys and values use, excluding caches."""
    return replica.applier.keyspace.used_bytes


def kept_bytes(replica: Replica) -> int:
    """Return the size of a replica's keys on any engine, except those that are being split off."""
    return replica.applier.keyspace.kept_bytes


def spared_bytes(replica: Replica) -> int:
    """Return the part of `kept_bytes` that eviction neither counts nor frees."""
    return sum(map(memory_bytes, replica.spared.values()))


def evictable_bytes(replica: Replica) -> int:
    """Return the size of a replica's keys, as eviction counts it."""
    return replica.stored_bytes - spared_bytes(replica)


def volatile_bytes(replica: Replica) -> int:
    """Return the size of the keys with an expiry time, assuming that they are of average size."""
    keyspace = replica.applier.keyspace
    return evictable_bytes(replica) * keyspace.volatile_count // max(1, keyspace.key_count)


def can_evict(replica: Replica, policy: str) -> bool:
    """Return whether a replica has any key that the eviction policy may evict."""
    return has_evictable_keys(replica.applier.keyspace, policy, replica.spared)


def slot_sizes(replica: Replica, slots: Sequence[int]) -> list[int]:
    """Return the size of each slot in bytes, or its key count if sizes are not known yet."""
    keyspace = replica.applier.keyspace
    counts = list(map(keyspace.engine.slot_size, slots))
    if not keyspace.weights.known:
        return counts
    return [
        keys * KEY_OVERHEAD_BYTES + keyspace.weights.of((slot,))[1]
        for slot, keys in zip(slots, counts, strict=True)
    ]


def status_fields(replica: Replica) -> dict[str, int]:
    """Return a replica's key counts and sizes for REDRAFT STATUS."""
    keyspace = replica.applier.keyspace
    return {
        "keys": keyspace.key_count,
        "expires": keyspace.volatile_count,
        "used_bytes": keyspace.used_bytes,
        "stored_bytes": keyspace.stored_bytes,
        "expired_keys": keyspace.expired_keys,
    }


def counts(appliers: Collection[Applier]) -> dict[str, int]:
    """Return the sums of the states' cumulative statistics."""
    keyspaces = [applier.keyspace for applier in appliers]
    return {
        "expired_keys": sum(keyspace.expired_keys for keyspace in keyspaces),
        "expired_subkeys": sum(keyspace.expired_fields for keyspace in keyspaces),
        "evicted_keys": sum(applier.evicted_keys for applier in appliers),
        "keyspace_hits": sum(keyspace.hits for keyspace in keyspaces),
        "keyspace_misses": sum(keyspace.misses for keyspace in keyspaces),
        "reads": sum(applier.reads for applier in appliers),
        "local_reads": sum(applier.local_reads for applier in appliers),
    }


def keyspace_section(replicas: Iterable[Replica]) -> dict[str, object]:
    """Return INFO's `keyspace` section, summed over the replicas."""
    return keyspace_fields(sizes_of(replica.applier.keyspace) for replica in replicas)


def keyspace_fields(groups: Iterable[Sizes]) -> dict[str, object]:
    """Return the `INFO keyspace` line of each database that has keys."""
    keys, expiring, hashes = Counter[int](), Counter[int](), Counter[int]()
    for sizes in groups:
        for database, (count, with_deadline, with_fields) in sizes.items():
            keys[database] += count
            expiring[database] += with_deadline
            hashes[database] += with_fields
    return {
        f"db{each}": f"keys={keys[each]},expires={expiring[each]},avg_ttl=0,subexpiry={hashes[each]}"
        for each in sorted(+keys)
    }
