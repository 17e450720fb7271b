"""An index gives each document a row number, under which its columns store the document's values.

A new document gets the lowest free row.  Row numbers differ between replicas, so no answer may depend on
them.  If `pause` raises during an update, the index is inconsistent and can only be cleared.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

from pyroaring import BitMap

from redraft.accel.by_slot import SlotSet
from redraft.accel.scan import key_slot
from redraft.search.index.columns import Column
from redraft.search.index.documents import Document
from redraft.search.index.sorted_rows import SortedRows, untracked
from redraft.search.index.texts import Texts
from redraft.search.index.vectors import Vectors
from redraft.search.model.schema import Definition, TextField, VectorField
from redraft.search.model.selection import BLOCK_ROWS, Figures, blocks

ROW_BYTES: Final = 18
EMPTY_FIELD_BYTES: Final = 1200


class Index:
    """The indexed documents of one replica.  Queries may overlap each other, but not an update."""

    def __init__(self, definition: Definition) -> None:
        self.keys = untracked([])
        self.by_key = SortedRows()
        self.scores = array("d")
        self.has_scores = definition.score != 1 or definition.score_field is not None
        self.rows = BitMap()
        """The searchable rows, which exclude free rows and documents that failed to index."""
        self._free = BitMap()
        self._last_failure = b"", ""
        self.columns: dict[bytes, Any] = {
            field.name: Vectors(field) if isinstance(field, VectorField) else Column(field)
            for field in definition.fields
        }
        self.missing = {field.name: BitMap() for field in definition.fields if field.indexes_missing}
        self.texts = Texts(definition)
        self._text_names = {
            each.name for each in definition.fields if isinstance(each, TextField) and each.is_indexed
        }

    def __len__(self) -> int:
        return len(self.rows)

    @property
    def memory_bytes(self) -> int:
        columns: int = sum(column.memory_bytes + EMPTY_FIELD_BYTES for column in self.columns.values())
        return columns + ROW_BYTES * len(self.keys) + self.by_key.memory_bytes + self.texts.memory_bytes

    def figures(self) -> Figures:
        """Return this index's statistics for FT.INFO."""
        failures = len(self.keys) - len(self._free) - len(self.rows)
        return Figures(
            documents=len(self),
            memory_bytes=self.memory_bytes,
            vector_bytes=sum(
                each.memory_bytes for each in self.columns.values() if isinstance(each, Vectors)
            ),
            failures=failures,
            last_failure=self._last_failure if failures else (b"", ""),
        )

    def update(self, documents: Mapping[bytes, Document | None], pause: Callable[[], None]) -> None:
        """Add or replace documents, and remove keys that map to None.

        A document that failed to index is counted, but isn't searchable.
        """
        values = {}
        for key, document in documents.items():
            if (row := self._register(key, document)) is not None:
                values[row] = (document and document.values) or [()] * len(self.columns)
        self._write(values, pause)

    def _register(self, key: bytes, document: Document | None) -> int | None:
        """Allocate, update or free a key's row without touching the columns, and return the row.

        Return None when asked to remove an unknown key.
        """
        if (row := self.by_key.row_of(key)) is None:
            if document is None:
                return None
            row = self._take_row()
            self.keys[row] = self.by_key.add(key, row)
        self.rows.discard(row)
        if document is None:
            self.by_key.remove(key, row)
            self.keys[row] = None
            self._free.add(row)
        elif document.failure:
            self._last_failure = key, document.failure
        else:
            self.rows.add(row)
            self.scores[row] = document.score
        return row

    def _take_row(self) -> int:
        if self._free:
            self._free.remove(row := self._free.min())
            return row
        self.keys.append(None)
        self.scores.append(0)
        for column in self.columns.values():
            column.cells.append(())
        return len(self.keys) - 1

    def _write(self, values: dict[int, list[Any]], pause: Callable[[], None]) -> None:
        """Store the rows' values column by column, which is faster than row by row."""
        with_new_text = BitMap()
        for at, (name, column) in enumerate(self.columns.items()):
            for row, own in values.items():
                if column.put(row, own[at] or (), pause) and name in self._text_names:
                    with_new_text.add(row)
                if name in self.missing:
                    (BitMap.add if own[at] is None else BitMap.discard)(self.missing[name], row)
            pause()
        for row in with_new_text:
            self.texts.remove(row, pause)
            self.texts.put(row, {name: self.columns[name].values(row) for name in self._text_names}, pause)

    def keys_in(self, slots: SlotSet, pause: Callable[[], None]) -> Iterator[bytes]:
        """Yield the keys in `slots`, even if they failed to index.  The index may change meanwhile."""
        for keys in blocks(self.keys, pause):
            yield from (key for key in keys if key is not None and key_slot(key) in slots)

    def clear(self, pause: Callable[[], None]) -> None:
        """Free the index incrementally.  It can't be used afterwards."""
        parts: list[tuple[list[Any], int]] = [(self.keys, BLOCK_ROWS), (self.by_key.pages, 1)]
        for column in self.columns.values():
            pages = column.blocks if isinstance(column, Vectors) else column.sorted.pages
            parts += (column.cells, BLOCK_ROWS), (pages, 1)
        for items, count in parts:
            while items:
                del items[-count:]
                pause()
        self.texts.clear(pause)
