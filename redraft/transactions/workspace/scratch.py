"""Keeps the keyspaces and contexts of workspaces ready, because making them costs more than a short script.

Invariant: a context that is taken differs from a new one only in counts that no command reads.
"""

from __future__ import annotations

from typing import Final

from redraft.accel.by_slot import SlotNumbers
from redraft.commands.context import Context
from redraft.storage.engine.overlay import OverlayEngine
from redraft.storage.keyspace.database_counts import DatabaseCounts
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.keyspace.slot_weights import SlotWeights
from redraft.topology.slots import SLOTS

NEW_IDS: Final = 1 << 62
"""The base of the temporary ids of collections created in a workspace, far above any group's ids."""
IDLE_MAX: Final = 4
WRITTEN_KEYS_MAX: Final = 1024
"""A keyspace notes the keys that are written, and is dropped once it knows this many."""
_WEIGHTS: Final = SlotWeights()
"""A write-only dummy in which all workspaces record changes to slot sizes."""
_MODIFIED: Final = SlotNumbers()
"""A write-only dummy for `Keyspace.modified`, which the commands in C always update."""

_idle: Final[list[Context]] = []


def take_context(engine: OverlayEngine) -> Context:
    """Return a context whose keyspace has all slots, and is stored in `engine`.  Call `begin` on it."""
    if _idle:
        context = _idle.pop()
        keyspace = context.keyspace
        keyspace.engine = engine  # type: ignore[assignment]
        keyspace.hits = keyspace.misses = keyspace.expired_fields = keyspace.now_ms = 0
        keyspace.key_count = keyspace.expiring_count = keyspace.data_bytes = keyspace.clock_offset_ms = 0
        keyspace.databases = DatabaseCounts()
        context.proto, context.slot, context.in_script = 2, -1, False
    else:
        context = Context(keyspace := Keyspace(engine, (0,), (0, 0, 0), _WEIGHTS))  # type: ignore[arg-type]
        keyspace.slots, keyspace.writing, keyspace.modified = range(SLOTS), True, _MODIFIED
    keyspace.collections_made = NEW_IDS
    return context


def give_back(context: Context) -> None:
    """Drop what a context refers to, and keep it unless a command was interrupted in it."""
    keyspace = context.keyspace
    del keyspace.engine
    keyspace.changes = keyspace.capture = context.prefetch = context.usage = None
    is_clean = not (keyspace.journal or keyspace.dropped)
    if is_clean and len(_idle) < IDLE_MAX and len(keyspace.recent_writes.current) < WRITTEN_KEYS_MAX:
        _idle.append(context)
