"""Decides when enough data has been deleted from a disk engine to make reclaiming the space worthwhile.

Reclaiming takes a checkpoint and a compaction, which may rewrite all remaining data.  It is therefore due
only when the data has shrunk by a fraction of the store; smaller deletions wait for the compactions that
writes cause.  None of this state is replicated: each replica decides for its own files.
"""

from __future__ import annotations

from typing import Final

from redraft.base.apply_format import Local

GRADUAL_SHARE: Final[Local] = 4
GRADUAL_BYTES_MIN: Final[Local] = 4 << 20
"""Space is reclaimed once the data has shrunk by 1/GRADUAL_SHARE, and by at least this many bytes."""
SUDDEN_SHARE: Final[Local] = 32
SUDDEN_BYTES_MIN: Final[Local] = 16 << 20
"""Space is reclaimed if the data shrinks by 1/SUDDEN_SHARE and this many bytes between two samples.

Such a drop usually comes from a huge collection or from whole slots, whose keys are adjacent in the store.
"""


class Shrinkage:
    """Tracks how much an engine's data has shrunk since space was last reclaimed."""

    __slots__ = ("_bytes", "_dropped_keys", "_stored_bytes", "is_due")

    def __init__(self) -> None:
        self._bytes = 0
        self._stored_bytes = 0
        """The largest data size of any checkpoint since space was last reclaimed."""
        self._dropped_keys = 0
        self.is_due = False
        """Whether a checkpoint should begin in order to reclaim disk space."""

    def note(self, data_bytes: int, *, is_stored: bool = False) -> None:
        """Record the current data size.  `is_stored` means that all of the data is in the store."""
        stored = self._stored_bytes = max(self._stored_bytes, data_bytes if is_stored else 0)
        sudden, self._bytes = min(self._bytes, stored) - data_bytes, data_bytes
        self.is_due |= stored - data_bytes >= max(stored // GRADUAL_SHARE, GRADUAL_BYTES_MIN)
        self.is_due |= sudden >= max(stored // SUDDEN_SHARE, SUDDEN_BYTES_MIN)

    def slots_dropped(self, keys: int) -> None:
        """Count the keys of deleted slots, which matter even where `note` is never called, as in a split."""
        self._dropped_keys += keys

    def checkpoint_begins(self, keys: int) -> bool:
        """Return whether to reclaim space after a checkpoint with this number of keys."""
        reclaims = self.is_due or self._dropped_keys * SUDDEN_SHARE > keys
        self._stored_bytes = self._bytes if reclaims else max(self._stored_bytes, self._bytes)
        self._dropped_keys, self.is_due = 0, False
        return reclaims
