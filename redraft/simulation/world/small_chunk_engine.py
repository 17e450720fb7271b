"""The in-memory engine with a tiny chunk size, so that a few keys make a snapshot of many chunks."""

from __future__ import annotations

from dataclasses import dataclass

from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.engine.interface import Chunk, ReadView


class SmallChunkEngine(HashEngine):
    """A hash engine whose read views return at most `chunk_keys` keys at a time."""

    __slots__ = ("_chunk_keys",)

    def __init__(self, chunk_keys: int) -> None:
        super().__init__()
        self._chunk_keys = chunk_keys

    def open_read_view(self) -> ReadView:
        return _SmallChunkView(super().open_read_view(), self._chunk_keys)


@dataclass(slots=True)
class _SmallChunkView:
    view: ReadView
    chunk_keys: int
    reads: int = 0

    def read(self, keys_max: int) -> list[Chunk]:
        """Return the next chunks.  The third call returns an empty chunk, as other engines may."""
        self.reads += 1
        return [Chunk(0, [], [])] if self.reads == 3 else self.view.read(min(keys_max, self.chunk_keys))
