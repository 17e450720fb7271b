from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from typing import Any

from redraft.accel.key_indexes import PythonKeyIndexes
from redraft.accel.multiplexer import Permit

KeyIndexes = PythonKeyIndexes

def use_malloc(value: bool, /) -> None:
    """Say where the items and tree nodes of all tables come from, from now on (`native/engine/bytes.h`)."""

class SlotNumbers:
    """See `redraft.accel.by_slot.PythonSlotNumbers`."""

    def __init__(self, numbers: dict[int, int] = ..., /) -> None: ...
    def __getitem__(self, slot: int, /) -> int: ...
    def __setitem__(self, slot: int, number: int, /) -> None: ...
    def nonzero(self) -> dict[int, int]: ...

class SlotSet:
    """See `redraft.accel.by_slot.PythonSlotSet`."""

    def __init__(self, slots: Iterable[int] = ..., /) -> None: ...
    def __contains__(self, slot: int, /) -> bool: ...
    def __len__(self) -> int: ...
    def __iter__(self) -> Iterator[int]: ...
    def isdisjoint(self, slots: Iterable[int], /) -> bool: ...
    def update(self, slots: Iterable[int], /) -> None: ...
    def difference_update(self, slots: Iterable[int], /) -> None: ...
    def complement(self) -> SlotSet: ...

class Table:
    """Keys, members and deadlines in memory (`native/engine/table.h`).

    `slot` and `number` name a sorted map: the members of a collection, or with 0 the keys of the slot.  A
    rank is a position in that map.
    """

    def get(self, slot: int, key: bytes) -> bytes | None: ...
    def put(self, slot: int, key: bytes, record: bytes) -> bytes | None: ...
    def delete(self, slot: int, key: bytes) -> bytes | None: ...
    def slot_size(self, slot: int) -> int: ...
    def position_rank(self, slot: int, position: int, /) -> int:
        """Return the number of keys with a lower scan position."""

    def delete_slot(self, slot: int, /) -> None: ...
    def lookup(self, slot: int, number: int, name: bytes, default: bytes | None, /) -> bytes | None: ...
    def lookup_many(self, slot: int, number: int, names: Iterable[bytes], /) -> list[bytes | None]: ...
    def write(self, slot: int, number: int, name: bytes, value: bytes | None, /) -> bytes | None:
        """Store a value, or delete the name (None); return the old value."""

    def write_many(
        self, slot: int, number: int, names: Iterable[bytes], values: Iterable[bytes | None], /
    ) -> None: ...
    def rank(self, slot: int, number: int, name: bytes | None, /) -> int:
        """Return the number of names before one; of all names for None."""

    def read(
        self,
        slot: int,
        number: int,
        first: int,
        end: int,
        bytes_max: int,
        reverse: bool,
        with_values: bool,
        /,
    ) -> tuple[list[bytes], list[bytes]]:
        """Return the names and values with ranks in [first, end), until they have `bytes_max` bytes."""

    def drop_members(self, slot: int, number: int) -> None: ...
    def copy_members(self, slot: int, number: int, to_slot: int, to_number: int, /) -> None:
        """Copy a collection in constant time."""

    def first_collection(self, slot: int, /) -> int:
        """Return the lowest id of a slot's collections, 0 if it has none."""

    def collection_ids(self, slot: int, /) -> list[int]: ...
    def become_cache(
        self,
        engine: object,
        sizes: SlotNumbers | None,
        memtable: Table,
        item_bytes: int,
        key_bytes_max: int,
        /,
    ) -> None:
        """Make an empty table the cache of a `DiskEngine` (`native/engine/cache.h`)."""

    def set_memtables(self, memtable: Table, immutable: Table | None, /) -> None:
        """Set the memtables of a cache.  Their `read` returns None as the value of a deleted name."""

    def cache_bytes(self) -> tuple[int, int, int, int]:
        """Return the memory of the memtable, the cached keys, the cached members, and the heads."""

    def survey(
        self, requests: bytes, keys_max: int, uses_heads: bool, /
    ) -> tuple[list[int], list[bytes], list[int], list[bytes], bytes]:
        """Return the slots and keys of commands in C that only the store knows, and the other requests.

        With `uses_heads`, the second pair of lists has the keys of which a head will do.
        Commands on uncached collections are among the others too.  It stops after `keys_max` keys.
        """

    def uncached(self, slots: list[int], keys: list[bytes], /) -> tuple[list[int], list[bytes]]:
        """Return those of some keys that only the store knows."""

    def keys_in_store(
        self, slots: list[int], keys: list[bytes], versions: dict[int, int], first_version: int, /
    ) -> list[bytes]:
        """Return the keys under which a store has them (`redraft.storage.engine.store_format`)."""

    def fill(self, slots: list[int], keys: list[bytes], records: list[bytes | None], /) -> bool:
        """Cache such keys, or that the store lacks them; return whether one has an uncached collection."""

    def use_heads(self, kinds: SlotNumbers, bytes_min: int, /) -> None:
        """Give heads to records of so many bytes, to none if 0; writes set the bits of their slots' kinds."""

    def fill_heads(self, slots: list[int], keys: list[bytes], heads: list[bytes | None], /) -> None:
        """Keep the heads that the store has, until their keys are written; None if it lacks the key."""

    def forget_heads(self, bytes_max: int, /) -> None:
        """Drop the heads and the names of absent keys, if they exceed a size."""

    def stored_keys(
        self, memtable: Table, version: int, slots: list[int], at: int, rank: int, /
    ) -> tuple[list[bytes], list[bytes | None], list[bytes], list[bytes | None], int, int]:
        """Return some keys of a cache's memtable, from a rank in `slots[at]` on, as the store has them.

        The result has keys, records, the keys of heads, heads, and `at` and `rank` for the next call.
        """

    def trim(self) -> None:
        """Evict down to the limit; `survey` and `fill` let the cache exceed it until then."""

    def cache_members(self, slot: int, number: int, source: Table, /) -> None:
        """Take all members of a collection from another table, without a write to the memtable."""

    def write_uncached(
        self, slot: int, number: int, names: Iterable[bytes], values: Iterable[bytes | None], /
    ) -> None:
        """Write to the memtable of a cache alone: keys that do not exist, or to a map that is not cached."""

    def limit_keys(self, bytes_max: int, /) -> None:
        """Set `key_bytes_max` of a cache, and evict keys down to it."""

    def evict_members(self, bytes_max: int, /) -> bool:
        """Evict collections without writes in the memtable; return whether the rest is within the limit."""

    def first_expiring(self) -> tuple[int, int, bytes] | None:
        """Return the first (deadline, slot, key) of the slots that are not paused."""

    def pause_expiry(self, slot: int, paused: bool, /) -> None: ...
    def used_slots(self) -> list[int]:
        """Return the slots that have keys or members."""

    def share_slot(self, table: Table, slot: int, /) -> None:
        """Give an empty slot the keys, members and deadlines that it has in a table, in constant time."""

    def clone(self) -> Table:
        """Return a copy of keys and members, which shares their memory."""

    def discard(self, table: Table, /) -> None:
        """Empty a table; `free_garbage` of this one frees its memory."""

    def free_garbage(self, limit: int, /) -> bool:
        """Free about `limit` deleted keys and members; return whether there are more."""

    def execute(
        self,
        context: object,
        data: bytes,
        runs: Iterable[tuple[int, int]],
        limits: bytes,
        observed: Container[int] | None,
        resume: Callable[[Any, bytes, int, tuple[int, int, bytes]], bytes],
        handler: Callable[[int, int, list[bytes]], bytes | None],
        checks_slots: bool,
        /,
    ) -> tuple[list[bytes], int]:
        """Execute requests; return the replies, and the offset of the request at which it has stopped, or -1.

        `handler` gets (position, protocol, words) of those that C declines, and stops it by returning None.
        C declines all with a key in an `observed` slot, and with `checks_slots` in a guarded one.  `resume`
        ends a transaction that C has begun (`redraft.commands.transaction.resume_transaction`).
        """

    def expire_due(self, keyspace: object, cutoff_ms: int, limit: int, member_bytes: int, /) -> int:
        """Delete keys as `expiry.expire_due` does, without telling its observers; not for a cache."""

class Overlay:
    """Executes commands on a cache, for one workspace.  It must be closed: its references may be a cycle."""

    fallback: Callable[[int, list[bytes]], bytes]
    touching: frozenset[bytes]
    uses: dict[bytes, int]
    """`call` counts here the keys of the commands whose names are in `touching`."""

    def __init__(
        self,
        table: Table,
        context: Any,
        limits: bytes,
        visits_max: int,
        slot_map: Sequence[int],
        clocks: dict[int, tuple[int, int]],
        calls: dict[bytes, int],
        /,
    ) -> None:
        """`clocks` has the time and its offset for groups; it may grow.  Each command may visit so many."""

    def execute(self, proto: int, words: list[bytes], clock: tuple[int, int], /) -> bytes | None:
        """Return the reply to a command; None if C declines it.  Raises what reading a key does."""

    def allow(self, commands: dict[bytes, int], permits: tuple[Permit, ...] | None, prefix: bytes, /) -> None:
        """Set what `call` executes: these commands, if the permit with their id agrees, in a database."""

    def call(self, proto: int, words: list[bytes], /) -> bytes:
        """Execute an allowed command by the clock of its first key's group, and count it in `calls`.

        `fallback` gets all others, those with a key that has no clock or has the prefix of a database,
        and one after every 256 KB of writes.
        """

    def save(self) -> None:
        """Bring the counts and the random numbers of the context up to date; they are read again later."""

    def close(self) -> None:
        """Save, and forget the context."""

    @staticmethod
    def share_members(cache: Table, source: Table, slot: int, number: int, /) -> bool:
        """Give the cache a collection of another table, in constant time; return whether that has it."""

    @staticmethod
    def written_records(cache: Table, slots: list[int], /) -> dict[bytes, bytes | None]:
        """Return the keys of some slots that are in the memtable; None: deleted."""

    @staticmethod
    def reset(cache: Table, slots: list[int], /) -> None:
        """Empty a cache and its memtable, given all slots that are in use."""
