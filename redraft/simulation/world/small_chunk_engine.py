"""The engine in memory with small limits, so that a few keys make a snapshot of many chunks."""

from __future__ import annotations

from dataclasses import dataclass

from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.engine.interface import Chunk, ReadView


class SmallChunkEngine(HashEngine):
    """Its read views return up to `chunk_keys` keys at once."""

    __slots__ = ("_chunk_keys",)

    def __init__(self, chunk_keys: int) -> None:
        super().__init__()
        self._chunk_keys = chunk_keys

    def open_read_view(self) -> ReadView:
        """See `Engine.open_read_view`."""
        return _SmallChunkView(super().open_read_view(), self._chunk_keys)


@dataclass(slots=True)
class _SmallChunkView:
    view: ReadView
    chunk_keys: int
    reads: int = 0

    def read(self, keys_max: int) -> list[Chunk]:
        """See `ReadView.read`.  The third read has a chunk without keys, as other engines may return."""
        self.reads += 1
        return [Chunk(0, [], [])] if self.reads == 3 else self.view.read(min(keys_max, self.chunk_keys))
