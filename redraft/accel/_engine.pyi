from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from typing import Any

from redraft.accel.multiplexer import Permit
from redraft.base.long_reply import Reply
from redraft.storage.engine.member_cache import WantedMembers, WantedPages

def use_malloc(value: bool, /) -> None:
    """Choose malloc or Python's allocator for future items and tree nodes (`native/engine/bytes.h`)."""

class SlotNumbers:
    """A signed 64-bit integer for each slot, initially 0."""

    def __init__(self, numbers: dict[int, int] = ..., /) -> None: ...
    def __getitem__(self, slot: int, /) -> int: ...
    def __setitem__(self, slot: int, number: int, /) -> None: ...
    def nonzero(self) -> dict[int, int]:
        """Return a dict of the slots whose number is not 0, in slot order."""

    def occupied_slots(self, first: int, end: int, count_max: int, /) -> list[int]:
        """Return the first `count_max` slots of [first, end) whose number is not 0."""

    def locate_key(self, first: int, end: int, nth: int, /) -> tuple[int, int]:
        """Return the slot of the `nth` key of [first, end), and its index there, if the numbers count keys.

        If these slots have too few keys, the result is `end` and the index among the keys after them.
        """

class SlotSet:
    """A bitmap of slots, which may also contain the scanner's NO_KEY (-1) and SEVERAL (-2).

    The methods handle 64 slots per step if their argument is a SlotSet too.  `==` needs another SlotSet.
    """

    def __init__(self, slots: Iterable[int] = ..., /) -> None: ...
    def __contains__(self, slot: object, /) -> bool: ...
    def __len__(self) -> int: ...
    def __iter__(self) -> Iterator[int]: ...
    def isdisjoint(self, slots: Iterable[int], /) -> bool: ...
    def update(self, slots: Iterable[int], /) -> None: ...
    def difference_update(self, slots: Iterable[int], /) -> None: ...
    def complement(self) -> SlotSet: ...
    def ranges(self) -> list[tuple[int, int]]:
        """Return the first and last slot of each run of consecutive slots, in order."""

class KeyIndexes:
    """Maps key hashes to log indexes (`redraft.accel.key_indexes`)."""

    def __init__(self, dumped: bytes = b"", *, by_bucket: bool = False, expected: int = 0) -> None:
        """Load the output of `dump`, and allocate room for `expected` keys."""

    def __len__(self) -> int: ...
    def put(self, key: bytes, index: int, /) -> None:
        """Store a log index under a key's hash.  An index of 0 is ignored."""

    def get(self, key: bytes, /) -> int:
        """Return the log index stored under a key's hash, or 0 if there is none."""

    def dump(self) -> bytes:
        """Serialize the table.  The result does not depend on insertion order."""

class Table:
    """An in-memory table of keys, collection members and expiry times (`native/engine/table.h`).

    `slot` and `number` identify a sorted map: the members of the collection with that id, or the slot's keys
    if `number` is 0.  A rank is a position in that map.
    """

    def get(self, slot: int, key: bytes) -> bytes | None: ...
    def put(self, slot: int, key: bytes, record: bytes) -> bytes | None: ...
    def delete(self, slot: int, key: bytes) -> bytes | None: ...
    def slot_size(self, slot: int) -> int: ...
    def occupied_slots(self, first: int, end: int, count_max: int, /) -> list[int]: ...
    def locate_key(self, first: int, end: int, nth: int, /) -> tuple[int, int]: ...
    def position_rank(self, slot: int, position: int, /) -> int:
        """Return the number of keys in a slot whose SCAN position is below `position`."""

    def scan(
        self, slots: Iterable[int], start: int, limit: int, /
    ) -> tuple[list[bytes], list[bytes], int, int]:
        """Implement `Engine.scan_slots`."""

    def delete_slot(self, slot: int, /) -> None: ...
    def lookup(self, slot: int, number: int, name: bytes, default: bytes | None, /) -> bytes | None: ...
    def lookup_many(self, slot: int, number: int, names: Iterable[bytes], /) -> list[bytes | None]: ...
    def write(self, slot: int, number: int, name: bytes, value: bytes | None, /) -> bytes | None:
        """Store a value, or delete the name if `value` is None.  Return the old value."""

    def write_many(
        self, slot: int, number: int, names: Iterable[bytes], values: Iterable[bytes | None], /
    ) -> None: ...
    def swap_many(
        self, slot: int, number: int, names: Iterable[bytes], values: Iterable[bytes | None], /
    ) -> list[bytes | None]:
        """Return the results of a `write` for each name and value in turn."""

    def rank(self, slot: int, number: int, name: bytes | None, /) -> int:
        """Return how many names sort before `name`, or the size of the map if `name` is None."""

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
        """Return the names and values with ranks in [first, end), stopping once `bytes_max` is reached."""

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
        """Return the bytes used by the memtable, cached keys, cached members and cached record heads."""

    def survey(
        self, requests: bytes, keys_max: int, uses_heads: bool, limits: bytes, now_ms: int, /
    ) -> tuple[list[int], list[bytes], list[int], list[bytes], WantedMembers, WantedPages, bytes]:
        """Find what must be read from disk before the requests run, stopping after `keys_max` reads.

        Return (slots, keys, head slots, head keys, members, pages, other requests).  With `uses_heads`, the
        second pair lists the keys for which the record's head is enough (`native/engine/record_heads.h`).

        Commands on uncached collections get a dry run with the `limits` of `execute`, if those are not empty
        (`native/engine/uncached.h`).  Their needs may depend on what is loaded, so a second survey may find
        more.  The other requests are those that C does not implement, declines or gives no dry run.
        """

    def uncached(self, slots: list[int], keys: list[bytes], /) -> tuple[list[int], list[bytes]]:
        """Filter the given slots and keys down to those that need a disk read."""

    def keys_in_store(
        self, slots: list[int], keys: list[bytes], versions: dict[int, int], first_version: int, /
    ) -> list[bytes]:
        """Encode keys as the disk store names them (`redraft.storage.engine.store_format`)."""

    def fill(self, slots: list[int], keys: list[bytes], records: list[bytes | None], /) -> bool:
        """Cache records read from disk, with None for a missing key.

        Return whether any of them is a collection whose members are not cached.
        """

    def use_heads(self, kinds: SlotNumbers, bytes_min: int, /) -> None:
        """Store a separate head for each record of at least `bytes_min` bytes, or for none if that is 0.

        Writes then set bits in `kinds` to show whether each slot has records with and without heads.
        """

    def store_deadlines(self, horizons: SlotNumbers, on_changed: Callable[..., None], /) -> None:
        """Make C write the expiry times that it changes to the memtable.  The arguments are the queue's."""

    def fill_heads(self, slots: list[int], keys: list[bytes], heads: list[bytes | None], /) -> None:
        """Cache record heads read from disk until their keys are written.  None marks a missing key."""

    def forget_heads(self, bytes_max: int, /) -> None:
        """Drop all cached record heads and missing-key markers if they exceed `bytes_max`."""

    def stored_keys(
        self, memtable: Table, version: int, slots: list[int], at: int, rank: int, /
    ) -> tuple[list[bytes], list[bytes | None], list[bytes], list[bytes | None], int, int]:
        """Encode the next batch of a memtable's keys for the store, starting at `rank` in `slots[at]`.

        Return the keys, the records, the heads' keys, the heads, and `at` and `rank` for the next call.
        """

    def trim(self) -> None:
        """Evict keys down to the cache's limit, which `survey` and `fill` let it exceed temporarily."""

    def write_uncached(
        self, slot: int, number: int, names: Iterable[bytes], values: Iterable[bytes | None], /
    ) -> None:
        """Write only to the memtable.  The names must be new keys, or members of an uncached map."""

    def limit_keys(self, bytes_max: int, /) -> None:
        """Set `key_bytes_max` of a cache, and evict keys down to it."""

    def evict_members(self, bytes_max: int, /) -> bool:
        """Evict collections without writes in the memtable; return whether the rest is within the limit."""

    def limit_parts(self, bytes_max: int, ahead_min: int, ahead_max: int, rows_max: int, /) -> None:
        """Set the limits of the member cache (`native/engine/member_cache.h`).

        A page has `ahead_min` members, and grows to `ahead_max` while a range is read on.  C declines a
        command that has to load more than `rows_max` members of a range.
        """

    def parts_bytes(self) -> int:
        """Return the size of the member cache, apart from the collection that is being loaded."""

    def evict_parts(self, bytes_max: int, /) -> None:
        """Shrink the member cache until `parts_bytes` is within a limit."""

    def was_written_in_part(self, slot: int, number: int, /) -> bool:
        """Return whether a collection that is not cached whole has writes in the memtable."""

    def known_members(
        self, slot: int, number: int, names: Iterable[bytes], missing: Any, /
    ) -> list[bytes | None]:
        """Look up members in the member cache and the memtables, with `missing` if only the store knows."""

    def read_part(
        self, slot: int, number: int, low: bytes, high: bytes, first: int, end: int, reverse: bool, /
    ) -> tuple[list[bytes], list[bytes]]:
        """Return the names and values with the ranks [first, end) in a range, through the member cache.

        An empty `high` is no bound.  Gaps are filled by the engine's `fetch_pages`.
        """

    def write_in_part(
        self, slot: int, number: int, names: Sequence[bytes], values: Sequence[bytes | None], /
    ) -> None:
        """Write members of a collection that is not cached whole."""

    def fill_members(self, wanted: WantedMembers, values: list[bytes | None], /) -> None:
        """Cache members that were read from below the memtables, with None for an absent one."""

    def fill_pages(self, wanted: WantedPages, pages: list[tuple[list[tuple[bytes, bytes]], bool]], /) -> int:
        """Cache pages of the store, merged with the memtables.  Return how many deleted names those had."""

    def load_step(self, slot: int, number: int, rows: int, /) -> bool:
        """Load more members of a collection, and return whether it is now cached whole.

        Until then, or until `stop_loading`, its part is exempt from the limit of the member cache.
        """

    def stop_loading(self) -> None: ...
    def first_expiring(self) -> tuple[int, int, bytes] | None:
        """Return the earliest (expiry time, slot, key) among slots whose expiry is not paused, or None."""

    def pause_expiry(self, slots: Iterable[int], paused: bool, /) -> None: ...
    def used_slots(self) -> list[int]:
        """Return the slots that have keys or members."""

    def share_slot(self, table: Table, slot: int, /) -> None:
        """Copy another table's keys, members and expiry times into an empty slot, in constant time."""

    def clone(self) -> Table:
        """Return a copy-on-write snapshot of the keys and members."""

    def discard(self, table: Table, /) -> None:
        """Empty another table, leaving its memory for this table's `free_garbage` to release."""

    def free_garbage(self, limit: int, /) -> bool:
        """Free about `limit` deleted keys and members; return whether there are more."""

    def relocate(
        self, slot: int, tree: int, rank: int, part: int, parts: int, work: int, /
    ) -> tuple[int, int, int] | None:
        """Move some blocks to the current allocator (`native/engine/relocate.h`).

        Start at (0, 0, 0).  Returns the (slot, tree, rank) to continue from, or None at the end.
        """

    def execute(
        self,
        context: object,
        data: bytes,
        runs: Iterable[tuple[int, int]],
        limits: bytes,
        observed: Container[int] | None,
        resume: Callable[[Any, bytes, int, tuple[int, int, bytes]], Reply],
        handler: Callable[[int, int, list[bytes]], Reply | None],
        checks_slots: bool,
        /,
    ) -> tuple[list[Reply], int]:
        """Execute requests.  Return the replies, and the offset at which `handler` stopped the batch or -1.

        `handler` is called with (position, protocol, words) for each request that C declines, and stops the
        batch by returning None.  C declines any request with a key in an `observed` slot and, with
        `checks_slots`, in `Keyspace.guarded`.  `resume` finishes a transaction that C has started
        (`redraft.commands.transaction.resume_transaction`).
        """

    def expire_due(
        self, keyspace: object, cutoff_ms: int, limit: int, member_bytes: int, due: list[bytes] | None, /
    ) -> int:
        """Delete expired keys like `expiry.expire_due`, but notify no observers, and stop at expiring fields.

        A cache needs the items of `DiskExpiryQueue.due`, and also stops at one that its record contradicts.
        """

class Overlay:
    """Executes commands on the cache table of one workspace.  Close it to break reference cycles."""

    fallback: Callable[[int, list[bytes]], bytes]
    touching: frozenset[bytes]
    uses: dict[bytes, int]
    """The access count of each key, which `call` updates for the commands named in `touching`."""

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
        """Set up an overlay in which each command may visit up to `visits_max` members.

        `clocks` maps groups to (time, clock offset), and the caller may add to it later.
        """

    def execute(self, proto: int, words: list[bytes], clock: tuple[int, int], /) -> bytes | None:
        """Return a command's reply, or None if C declines it.  Errors from loading a key propagate."""

    def allow(self, commands: dict[bytes, int], permits: tuple[Permit, ...] | None, prefix: bytes, /) -> None:
        """Set the commands that `call` may run (name to id), their ACL rules, and the database prefix."""

    def call(self, proto: int, words: list[bytes], /) -> bytes:
        """Execute an allowed command at the earliest clock of its keys' groups, and count it in `calls`.

        All other commands go to `fallback`, as do those with a key that has no known clock or starts with a
        database prefix.  So does one command after every 256 KB of writes, to let Python check the limits.
        """

    def save(self) -> None:
        """Write the counters and random state back to the context.  The next command reloads them."""

    def close(self) -> None:
        """Write pending state back to the context and drop the references to it."""

    @staticmethod
    def share_members(cache: Table, source: Table, slot: int, number: int, /) -> bool:
        """Share another table's collection with the cache in constant time.  Return whether it was added."""

    @staticmethod
    def written_records(cache: Table, slots: list[int], /) -> dict[bytes, bytes | None]:
        """Return the memtable's records in the given slots, with None for deleted keys."""

    @staticmethod
    def reset(cache: Table, slots: list[int], /) -> None:
        """Empty a cache and its memtable.  `slots` must list every slot in use."""
