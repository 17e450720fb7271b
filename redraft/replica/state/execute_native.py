"""Runs request batches in the C executor (`native/engine/batch.h`), with the Python handlers' limits."""

from __future__ import annotations

import struct
from array import array
from collections.abc import Callable, Container, Sequence
from functools import lru_cache
from typing import Final, NamedTuple

from redraft.accel.scan import scan_commands
from redraft.accel.table import Table
from redraft.base.apply_format import (
    FLAT_BYTES_MAX,
    FREE_GROWTH_BYTES,
    LIST_BATCH_SIZE,
    LOADED_MEMBER_BYTES,
    LONG_READ_BYTES,
    LONG_READ_MEMBERS,
    MEMBER_BYTES,
    PACKED_ELEMENT_BYTES_MAX,
    PACKED_ELEMENTS_MAX,
    PACKED_MEMBERS_MAX,
    PACKED_STRING_BYTES_MAX,
    RANDOM_WINDOW,
    RANKED_MEMBERS_MAX,
    REPEATED_BYTES_MAX,
    SHORT_TRANSACTION_COMMANDS,
    SMALL_REPLY_BYTES,
    WRITE_SLICE_BYTES,
)
from redraft.base.configuration.entry_settings import DEFAULT_SETTINGS, EntrySettings
from redraft.base.limits import LARGE_REPLY_BYTES, TRANSACTION_BYTES_MAX
from redraft.base.long_reply import Reply
from redraft.commands import semantics
from redraft.commands.context import Context
from redraft.commands.gates import (
    CROSS_GROUP_TRANSACTIONS,
    PACKED_COLLECTIONS,
    PICKS_BEYOND_GAPS,
    REDIS_8_STREAMS,
    REQUEST_BUDGET,
    REVISED_COSTS,
    SHORTEST_DOUBLES,
    STREAM_NODE_BYTES,
)
from redraft.commands.lists import elements
from redraft.commands.streams import stream_trim
from redraft.commands.table.all_commands import COMMAND_IDS
from redraft.commands.transaction import Segment
from redraft.storage.keyspace.keyspace import Keyspace


class Limits(NamedTuple):
    """The size limits and options of the C executor.  Mirrors `limits` in `native/engine/batch.h`."""

    small_reply_bytes: int = SMALL_REPLY_BYTES
    large_reply_bytes: int = LARGE_REPLY_BYTES
    member_bytes: int = MEMBER_BYTES
    write_slice_bytes: int = WRITE_SLICE_BYTES
    loaded_member_bytes: int = LOADED_MEMBER_BYTES
    free_growth_bytes: int = FREE_GROWTH_BYTES
    short_transaction: int = SHORT_TRANSACTION_COMMANDS
    read_members: int = LONG_READ_MEMBERS
    read_bytes: int = min(LONG_READ_BYTES, REPEATED_BYTES_MAX)
    random_window: int = RANDOM_WINDOW
    random_small_members: int = RANKED_MEMBERS_MAX
    search_members: int = LIST_BATCH_SIZE
    packed_members: int = PACKED_MEMBERS_MAX
    packed_bytes: int = PACKED_STRING_BYTES_MAX
    # These are the size limits of the compact encodings.
    hash_fields: int = DEFAULT_SETTINGS.hash_max_listpack_entries
    hash_bytes: int = DEFAULT_SETTINGS.hash_max_listpack_value
    set_members: int = DEFAULT_SETTINGS.set_max_listpack_entries
    set_bytes: int = DEFAULT_SETTINGS.set_max_listpack_value
    set_integers: int = DEFAULT_SETTINGS.set_max_intset_entries
    zset_members: int = DEFAULT_SETTINGS.zset_max_listpack_entries
    zset_bytes: int = DEFAULT_SETTINGS.zset_max_listpack_value
    list_elements: int = PACKED_ELEMENTS_MAX
    list_bytes: int = PACKED_ELEMENT_BYTES_MAX
    stream_node_entries: int = DEFAULT_SETTINGS.stream_node_max_entries
    stream_node_bytes: int = DEFAULT_SETTINGS.stream_node_max_bytes
    stream_trim_entries: int = stream_trim.default_limit(semantics.NEWEST, DEFAULT_SETTINGS)
    streams_of_redis_8: bool = True
    flat_string_bytes: int = FLAT_BYTES_MAX
    sparse_sketch_bytes: int = DEFAULT_SETTINGS.hll_sparse_max_bytes
    write_set_bytes: int = 2 * TRANSACTION_BYTES_MAX
    """The size of the largest write set that C applies.  Larger write sets go to the Python handler."""
    packs: bool = True
    """Whether new collections start in the compact encoding, packed into their key's record."""
    shortest_doubles: bool = True
    runs_lpos: bool = True
    """Whether C executes LPOS, which it can't for release 0.4, where each element takes several steps."""
    checks_gaps: bool = True
    """Whether a random pick must first check that the members near it are dense."""

    def adapted(self, version: int, settings: EntrySettings) -> Limits:
        """Return a copy of the limits, adjusted to a semantics version and an entry's settings."""
        return self._replace(
            hash_fields=settings.hash_max_listpack_entries,
            hash_bytes=settings.hash_max_listpack_value,
            set_members=settings.set_max_listpack_entries,
            set_bytes=settings.set_max_listpack_value,
            set_integers=settings.set_max_intset_entries,
            zset_members=settings.zset_max_listpack_entries,
            zset_bytes=settings.zset_max_listpack_value,
            list_elements=elements.packed_elements_max(settings),
            stream_node_entries=settings.stream_node_max_entries,
            stream_node_bytes=0 if version < STREAM_NODE_BYTES else settings.stream_node_max_bytes,
            stream_trim_entries=stream_trim.default_limit(version, settings),
            streams_of_redis_8=version >= REDIS_8_STREAMS,
            sparse_sketch_bytes=settings.hll_sparse_max_bytes,
            write_set_bytes=0 if version < CROSS_GROUP_TRANSACTIONS else self.write_set_bytes,
            packs=self.packs and version >= PACKED_COLLECTIONS,
            shortest_doubles=version >= SHORTEST_DOUBLES,
            runs_lpos=not REQUEST_BUDGET <= version < REVISED_COSTS,
            checks_gaps=version >= PICKS_BEYOND_GAPS,
        )

    def pack(self) -> bytes:
        """Encode the limits in the memory layout of the C struct."""
        return struct.pack(f"{len(self)}Q", *self)


LIMITS: Final = Limits().pack()
_REDRAFT: Final = COMMAND_IDS[b"redraft"]


@lru_cache(maxsize=4)
def _adapted(limits: bytes, version: int, settings: EntrySettings) -> bytes:
    return Limits._make(array("Q", limits)).adapted(version, settings).pack()


def native_limits(version: int, settings: EntrySettings) -> bytes:
    """Return the packed limits of the C executor for a semantics version and an entry's settings."""
    is_usual = version == semantics.NEWEST and settings is DEFAULT_SETTINGS
    return LIMITS if is_usual else _adapted(LIMITS, version, settings)


def native_table(ctx: Context) -> Table | None:
    """Return the table on which C may execute the context's commands, or None if Python must run them.

    The C executor can't reject commands with -OOM, call an interceptor or record key misses.
    """
    keyspace = ctx.keyspace
    if (ctx.write and (ctx.deny_oom or keyspace.interceptor is not None)) or ctx.reply_bytes_left < 0:
        return None
    if keyspace.changes is not None:
        classes = keyspace.settings.event_classes
        if "m" in classes if ctx.write else keyspace.changes.missed is not None:
            return None
    return keyspace.engine.native_table


def _observed_slots(keyspace: Keyspace) -> Container[int]:
    """Return the slots whose writes a migration or a long read must observe.

    Observers read the undo journal, which the C executor doesn't keep.
    """
    tracked = keyspace.tracker.slots if keyspace.tracker is not None else ()
    if not keyspace.readers:
        return tracked
    if not tracked and len(keyspace.readers) == 1:
        return keyspace.readers[0].slots
    return set(tracked).union(*(reader.slots for reader in keyspace.readers))


def execute_native(
    ctx: Context,
    table: Table,
    data: bytes,
    runs: Sequence[tuple[int, int]],
    resume: Callable[[Context, bytes, int, Segment], Reply],
    execute: Callable[[Context, int, list[bytes]], Reply],
    *,
    checks_slots: bool,
) -> tuple[list[Reply], int]:
    """Execute requests in C, and pass those that C doesn't support to `execute`.

    Return the replies, and the offset in `data` at which a slot check stopped execution, or -1.  With
    `checks_slots`, execution stops at the first request whose slots may be locked or not served.
    """
    commands: list[int] = []

    def declined(position: int, proto: int, words: list[bytes]) -> Reply | None:
        nonlocal commands
        if words[0] == b"REDRAFT":
            # The writes of scripts need no check while all slots are served.  Other internal commands do.
            if ctx.keyspace.guarded is None and words[1:2] == [b"WRITESET"]:
                ctx.proto, ctx.slot = proto, -1
                return execute(ctx, _REDRAFT, words)
            if checks_slots:
                return None
        if not commands:
            commands = scan_commands(data)
        ctx.proto, ctx.slot = proto, commands[3 * position + 1]
        if checks_slots and (ctx.slot < 0 or ctx.slot in (ctx.keyspace.guarded or ())):
            return None
        return execute(ctx, commands[3 * position], words)

    keyspace = ctx.keyspace
    is_observed = ctx.write and (keyspace.tracker is not None or keyspace.readers)
    observed = _observed_slots(keyspace) if is_observed else None
    limits = native_limits(ctx.semantics, keyspace.settings)
    return table.execute(ctx, data, runs, limits, observed, resume, declined, checks_slots)
