"""An index gives each document a row number, under which its columns store the document's values.

A new document gets the lowest free row.  Row numbers differ between replicas, so no answer may depend on
them.  If `pause` raises during an update, the index is inconsistent and can only be cleared.

Rows of slots that the group does not serve are *hidden*: the columns hold them, but no answer may show them.
A running query *pins* the rows that it can see.  An update gives a pinned document a new row and *retires*
the old one, which keeps its values until no query pins it.

A split gives each part of the index a `twin`, which shares its contents and copies a piece before changing
it.  Both indexes retire each other's rows.  A part's `shed` then removes these in bulk, and yields wherever
queries and updates may run.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from itertools import chain, islice
from typing import Any, Final

import numpy as np
from pyroaring import BitMap

from redraft.accel.by_slot import SlotSet
from redraft.accel.scan import key_slot
from redraft.search.index.chunks import Chunks, dump_list, load_list
from redraft.search.index.columns import Column
from redraft.search.index.documents import FILTERED_OUT, Document
from redraft.search.index.sorted_rows import SortedRows, untracked
from redraft.search.index.texts import Texts
from redraft.search.index.vectors import Vectors
from redraft.search.model.schema import Definition, Field, TextField, VectorField
from redraft.search.model.selection import BLOCK_ROWS, Figures
from redraft.topology.slots import SLOTS

ROW_BYTES: Final = 20
EMPTY_FIELD_BYTES: Final = 1200


class Index:
    """The indexed documents of one replica.  Queries may overlap each other and `update`."""

    def __init__(self, definition: Definition) -> None:
        self.definition = definition
        self.keys = untracked([])
        self._slots = array("H")
        self._unserved = SlotSet()
        self.by_key = SortedRows()
        self.scores = array("d")
        self.has_scores = definition.score != 1 or definition.score_field is not None
        self.rows = BitMap()
        """The searchable rows, which exclude free, hidden, retired and failed rows."""
        self.hidden = BitMap()
        self.retired = BitMap()
        self._pins: dict[int, BitMap] = {}
        self.given_away = BitMap()
        """Those of the retired rows that a split has left to another index."""
        self._given_away_bytes = 0
        self._shedding: Iterator[None] = iter(())
        self._failed = BitMap()
        self._filtered = BitMap()
        """Marks those of the failed rows that hold `FILTERED_OUT`, which is not reported as a failure."""
        self._free = BitMap()
        self._last_failure = b"", ""
        self.columns: dict[bytes, Any] = {}
        self.missing: dict[bytes, BitMap] = {}
        self.texts = Texts(definition)
        self._text_names: set[bytes] = set()
        for field in definition.fields:
            self._add_column(field)

    def _add_column(self, field: Field) -> None:
        column = self.columns[field.name] = (
            Vectors(field) if isinstance(field, VectorField) else Column(field)
        )
        column.cells += [()] * len(self.keys)
        if field.indexes_missing:
            self.missing[field.name] = BitMap()
        if isinstance(field, TextField) and field.is_indexed:
            self._text_names.add(field.name)

    def __len__(self) -> int:
        return len(self.rows)

    @property
    def memory_bytes(self) -> int:
        columns: int = sum(column.memory_bytes + EMPTY_FIELD_BYTES for column in self.columns.values())
        keys = ROW_BYTES * len(self.keys) + self.by_key.memory_bytes
        return max(0, columns + keys + self.texts.memory_bytes - self._given_away_bytes)

    @property
    def exempt_bytes(self) -> int:
        """The memory that may exceed the indexes' limit, so that what fitted in release 0.4 still fits."""
        positions = sum(words.positions_bytes for words in self.texts.fields.values())
        return positions + self._slots.itemsize * len(self._slots)

    def figures(self) -> Figures:
        """Return this index's statistics for FT.INFO."""
        failures = len(self._failed - self.hidden - self._filtered)
        return Figures(
            documents=len(self),
            memory_bytes=self.memory_bytes,
            vector_bytes=sum(
                each.memory_bytes for each in self.columns.values() if isinstance(each, Vectors)
            ),
            failures=failures,
            last_failure=self._last_failure if failures else (b"", ""),
        )

    @contextmanager
    def pinned(self) -> Iterator[BitMap]:
        """Provide the searchable rows, whose keys and values no update changes until the block ends."""
        rows = self.rows.copy()
        self._pins[id(rows)] = rows
        try:
            yield rows
        finally:
            del self._pins[id(rows)]

    def reclaimable(self, count: int) -> BitMap:
        """Return up to `count` retired rows that no query pins."""
        rows = self.retired - self.given_away
        for pinned in self._pins.values():
            rows = rows and rows - pinned
        return BitMap(islice(rows, count))

    def reclaim(self, count: int, pause: Callable[[], None]) -> None:
        """Free up to `count` retired rows.  This is an update, but changes no answer."""
        rows = self.reclaimable(count)
        self.retired -= rows
        for row in rows:
            self._free_row(row)
        if rows:
            self._write({row: [()] * len(self.columns) for row in rows}, pause)

    def row_of(self, key: bytes) -> int | None:
        """Return the current row of a key, if it has one."""
        if self.retired:
            return next(iter(self.by_key.rows_of(key) - self.retired), None)
        return self.by_key.row_of(key)

    def update(self, documents: Mapping[bytes, Document | None], pause: Callable[[], None]) -> None:
        """Add or replace documents, and remove keys that map to None.

        A document that failed to index is counted, but isn't searchable.  For each key, the update also
        frees a retired row if it can.
        """
        if self.retired:
            self.reclaim(len(documents), pause)
        values = {}
        for key, document in documents.items():
            if (row := self._register(key, document)) is not None:
                values[row] = (document and document.values) or [()] * len(self.columns)
        self._write(values, pause)

    def _register(self, key: bytes, document: Document | None) -> int | None:
        """Allocate, update or free a key's row without touching the columns, and return the row.

        Return None when asked to remove an unknown key.
        """
        row = self.row_of(key)
        if row is not None and any(row in pinned for pinned in self._pins.values()):
            self.retired.add(row)
            self.rows.discard(row)
            self.hidden.discard(row)
            row = None
        if row is None:
            if document is None:
                return None
            row = self._take_row()
            self.keys[row] = self.by_key.add(key, row)
            self._slots[row] = slot = key_slot(key)
            if slot in self._unserved:
                self.hidden.add(row)
        self.rows.discard(row)
        self._failed.discard(row)
        if document is None:
            self._free_row(row)
        elif document is FILTERED_OUT:
            self._failed.add(row)
            self._filtered.add(row)
        elif document.failure:
            self._filtered.discard(row)
            self._last_failure = key, document.failure
            self._failed.add(row)
        else:
            if row not in self.hidden:
                self.rows.add(row)
            self.scores[row] = document.score
        return row

    def _free_row(self, row: int) -> None:
        self.by_key.remove(self.keys[row], row)
        self.keys[row] = None
        self._free.add(row)
        self.hidden.discard(row)

    def _take_row(self) -> int:
        if self._free:
            self._free.remove(row := self._free.min())
            return row
        self.keys.append(None)
        self._slots.append(0)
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
            named = zip(self.columns, values[row], strict=True)
            if texts := {name: each for name, each in named if each and name in self._text_names}:
                self.texts.put(row, texts, pause)

    @property
    def used_rows(self) -> BitMap:
        """The rows that have a key, even if it is hidden or failed to index."""
        return self.rows | self.hidden | self._failed

    def rows_in(self, slots: SlotSet) -> BitMap:
        """Return the used rows whose keys are in `slots`."""
        if len(self.keys) <= BLOCK_ROWS:  # A table of all slots would cost more than the rows.
            return BitMap(row for row in self.used_rows if self._slots[row] in slots)
        is_wanted = np.zeros(SLOTS, bool)
        is_wanted[np.fromiter(slots, np.intp)] = True
        rows = np.flatnonzero(is_wanted[np.asarray(self._slots)]).astype(np.uint32)
        return BitMap(array("I", rows.tobytes())) - self._free - self.retired

    def hide(self, unserved: SlotSet) -> None:
        """Hide the present and future rows of these slots, and show all others."""
        used = self.used_rows
        self._unserved, self.hidden = unserved, self.rows_in(unserved)
        self.rows = used - self.hidden - self._failed

    def extend(self, definition: Definition) -> None:
        """Add the fields that a definition has appended.  A row lacks them until it is updated."""
        for field in definition.fields[len(self.columns) :]:
            self._add_column(field)
            if isinstance(field, TextField):
                self.texts.add_field(field)
        self.definition = definition

    def split_off(self, rows: BitMap, pause: Callable[[], None]) -> Index:
        """Move used rows to a new index, in which they keep their numbers and are not hidden."""
        other = Index(self.definition)
        other.keys += self.keys
        other._slots, other.scores, other._last_failure = self._slots[:], self.scores[:], self._last_failure
        for ours, theirs in zip(self._bitmaps(), other._bitmaps(), strict=True):
            theirs.update(ours)
        for name, column in self.columns.items():
            other.columns[name] = column.twin()
            pause()
        other.by_key, other.texts = self.by_key.twin(), self.texts.twin()
        other.rows, other.hidden = rows - self._failed, BitMap()
        moved_bytes = self.memory_bytes * len(rows) // max(1, len(self.used_rows))
        other._give_away((self.used_rows | self.retired) - rows, other.memory_bytes - moved_bytes)
        self._give_away(rows, moved_bytes)
        return other

    def _give_away(self, rows: BitMap, size: int) -> None:
        if rows:
            for each in self.rows, self.hidden, self._failed, *self.missing.values():
                each.difference_update(rows)
            self.retired |= rows
            self.given_away = self.given_away | rows
            self._given_away_bytes += size
        # Start again, because the pieces that earlier steps have copied are now shared too.
        parts = self.by_key, *self.columns.values(), self.texts
        self._shedding = chain(*(part.shed(self.given_away) for part in parts))

    def shed(self, is_over: Callable[[], bool]) -> None:
        """Remove rows that were given away, until `is_over`.  This is an update, but changes no answer."""
        before = self.memory_bytes
        if any(is_over() for _ in self._shedding):
            self._given_away_bytes = max(0, self._given_away_bytes - (before - self.memory_bytes))
            return
        rows, self._given_away_bytes = self.given_away[:BLOCK_ROWS], 0
        for row in rows:
            self.keys[row] = None
        self.given_away -= rows
        self.retired -= rows
        self._free |= rows

    def _bitmaps(self) -> list[BitMap]:
        return [
            self.rows,
            self.hidden,
            self.retired,
            self._failed,
            self._free,
            self._filtered,
            *self.missing.values(),
        ]

    def dump(self) -> Chunks:
        """Yield the contents of the index, which must not change meanwhile."""
        assert not self.given_away
        yield self._slots.tobytes(), self.scores.tobytes(), self._last_failure
        yield from (each.serialize() for each in self._bitmaps())
        yield from dump_list(self.keys)
        for part in self.by_key, *self.columns.values(), self.texts:
            yield from part.dump()

    def load(self, chunks: Chunks) -> None:
        """Fill an empty index from the dump of one with the same definition."""
        slots, scores, self._last_failure = next(chunks)
        self._slots, self.scores = array("H", slots), array("d", scores)
        for each in self._bitmaps():
            each.update(BitMap.deserialize(next(chunks)))
        load_list(self.keys, chunks)
        for part in self.by_key, *self.columns.values(), self.texts:
            part.load(chunks)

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
