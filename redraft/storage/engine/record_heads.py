"""The *head* of a long record: all that a write has to know of the record that it replaces.

Counts, sizes and the expiry queue depend on the old record, so SET has to learn whether there is one, and its
length and deadline.  For a long record the store has these under a second key.  Heads are next to each other,
fifty times as dense as records of 2 KB, so they stay cached where the records do not.

    FF "h", the record's key in the store -> length u32, the record up to and including its type

Invariants: a head in the store is that of the record there; a record may lack one, and is read then.  A
slot's *kinds* say whether it may have records with heads, and without, so a new key mostly costs one lookup.

`CachedDiskEngine` writes heads (`native/engine/record_heads.c`); `DiskEngine` and the releases 0.1 and 0.2 do
not.  Their checkpoints lack the kinds, and then all heads are deleted before one is used again.  An engine
that can't delete them when it is opened neither reads nor writes heads.  `DiskEngine` keeps the kinds while
it writes no key, as when it makes the child of a split.
"""

from __future__ import annotations

from typing import Final

from redraft.storage.engine.value_record import BODY_AT, EXPIRING, SELF_CONTAINED

HEADS: Final = b"\xffh"
HEADED_BYTES_MIN: Final = 1000
"""Shorter records cost about as much to read as a head.  Part of the format: it tells where heads are."""
WITH_HEADS: Final = 1
WITHOUT_HEADS: Final = 2
"""The bits of a slot's kinds."""


def head_of(record: bytes) -> bytes | None:
    """Return the head of a record, if it gets one."""
    if len(record) < HEADED_BYTES_MIN:
        return None
    type_at = BODY_AT if record[0] == EXPIRING else 0
    return (
        len(record).to_bytes(4, "big") + record[: type_at + 1] if record[type_at] in SELF_CONTAINED else None
    )
