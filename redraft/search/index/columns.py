"""Columns map rows to the values of a tag, numeric or text field, and tags and numbers back to rows."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from copy import copy
from string import whitespace
from sys import getsizeof
from typing import Any, Final

from pyroaring import BitMap
from zstandard import ZstdCompressor, ZstdDecompressor

from redraft.search.index.chunks import CHUNK_ITEMS, Chunks, dump_list, load_list
from redraft.search.index.sorted_rows import SortedRows, untracked
from redraft.search.model.query import Range, Word
from redraft.search.model.schema import GeoField, NumericField, TagField, TextField
from redraft.search.model.selection import blocks
from redraft.search.model.words import decode, encode, expand, fold

CHECK_COST: Final = 8
"""The cost of testing one row against a numeric range, relative to collecting one row in a range scan."""
COMPRESSED_CHARACTERS: Final = range(128, 1 << 20)
"""The lengths of the texts that are kept compressed, unless their field is SORTABLE."""

_compress: Final = ZstdCompressor(level=1).compress
_decompress: Final = ZstdDecompressor().decompress


class Column:
    """One field of an index.  Each row's values are kept for sorting, and for unindexing the row later."""

    def __init__(self, field: TagField | NumericField | GeoField | TextField) -> None:
        self.field = field
        self._separator = decode(field.separator) if isinstance(field, TagField) else ""
        self.cells = untracked([])
        """A tuple of values for each row.

        To save memory, a single indexed value is stored bare and shares its object with `sorted`.  A single
        text is stored bare too, or as compressed bytes.
        """
        self.sorted = SortedRows()
        self.several = BitMap()
        """The rows that have more than one value."""
        self._tuple_bytes = 0

    @property
    def memory_bytes(self) -> int:
        return getsizeof(self.cells) + self._tuple_bytes + self.sorted.memory_bytes

    def values(self, row: int) -> tuple[Any, ...]:
        cell = self.cells[row]
        if type(cell) is bytes:
            return (_decompress(cell).decode(errors="surrogatepass"),)
        return cell if type(cell) is tuple else (cell,)

    def put(self, row: int, values: tuple[Any, ...], pause: Callable[[], None]) -> bool:
        """Replace the values of a row, and return whether they have changed."""
        if (old := self.values(row)) == values:
            return False
        if isinstance(self.field, TextField):
            self._put_texts(row, values)
            pause()
            return True
        if old:
            for term in self._terms(old):
                self.sorted.remove(term, row)
                pause()
            self._tuple_bytes -= _size_of(self.cells[row])
            self.several.discard(row)
        stored = None
        for term in self._terms(values):
            stored = self.sorted.add(term, row)
            pause()
        self.cells[row] = cell = stored if values == (stored,) else values
        self._tuple_bytes += _size_of(cell)
        if len(values) > 1:
            self.several.add(row)
        return True

    def _put_texts(self, row: int, texts: tuple[str, ...]) -> None:
        cell: Any = texts[0] if len(texts) == 1 else texts
        if isinstance(cell, str) and len(cell) in COMPRESSED_CHARACTERS and not self.field.is_sortable:
            # The compressor's result keeps the allocation for the worst case, which a copy doesn't.
            packed = bytes(memoryview(_compress(cell.encode(errors="surrogatepass"))))
            cell = min(packed, cell, key=getsizeof)
        self._tuple_bytes += _size_of_texts(cell) - _size_of_texts(self.cells[row])
        self.cells[row] = cell

    def _terms(self, values: Collection[Any]) -> Collection[Any]:
        """Return the distinct numbers or normalized tags under which a field's values are indexed."""
        field, separator = self.field, self._separator
        if not field.is_indexed:
            return ()
        if isinstance(field, TagField):
            if separator:
                values = [tag.strip(whitespace) for text in values for tag in text.split(separator)]
            values = [
                tag if field.is_case_sensitive else fold(tag) for tag in values if tag or field.indexes_empty
            ]
        return dict.fromkeys(values) if len(values) > 1 else values

    def tagged(self, words: Sequence[Word], pause: Callable[[], None]) -> BitMap:
        """Return the rows with a tag that matches any of `words`.  The caller must not modify the result."""
        if len(words) == 1 and words[0].kind == "exact":
            return self.sorted.rows_of(words[0].text)
        found = BitMap()
        for word in words:
            for tag in (word.text,) if word.kind == "exact" else expand(word, self.sorted, pause):
                found |= self.sorted.rows_of(tag)
                pause()
        return found

    def share_of(self, clause: Range) -> float:
        """Estimate the fraction of rows that fall within a numeric range."""
        return len(self.sorted.pages_between(clause.low, clause.high)) / len(self.sorted.pages)

    def in_range(self, clause: Range, within: BitMap, pause: Callable[[], None]) -> BitMap:
        """Return the rows of `within` that have a number in a range."""
        low, high = clause.low, clause.high
        if not self.field.is_indexed or CHECK_COST * len(within) > self.share_of(clause) * len(self.cells):
            return self.sorted.between(low, high, pause) & within
        found = BitMap()
        for row in within:
            if any(low <= number <= high for number in self.values(row)):
                found.add(row)
            pause()
        return found

    def sort_value(self, row: int, pause: Callable[[], None]) -> float | bytes | None:
        """Return a row's first value as its sort key.  Only SORTABLE strings are case-folded."""
        value: float | str | None = next(iter(self.values(row)), None)
        if not isinstance(value, str):
            return value
        pause()
        is_folded = self.field.is_sortable and not self.field.is_unnormalized
        return encode(fold(value) if is_folded else value)

    def twin(self) -> Column:
        other = copy(self)
        other.cells, other.several = untracked(self.cells[:]), self.several.copy()
        other.sorted = self.sorted.twin()
        return other

    def shed(self, rows: BitMap) -> Iterator[None]:
        size_of = _size_of_texts if isinstance(self.field, TextField) else _size_of
        self.several -= rows
        for block in blocks(rows, lambda: None):
            for row in block:
                self._tuple_bytes -= size_of(self.cells[row])
                self.cells[row] = ()
            yield
        yield from self.sorted.shed(rows)

    def dump(self) -> Chunks:
        yield self.several.serialize(), self._tuple_bytes
        kibibytes_per_row = self._tuple_bytes // max(1, len(self.cells)) >> 10
        yield from dump_list(self.cells, 1 + CHUNK_ITEMS // (1 + kibibytes_per_row))
        yield from self.sorted.dump()

    def load(self, chunks: Chunks) -> None:
        several, self._tuple_bytes = next(chunks)
        self.several = BitMap.deserialize(several)
        load_list(self.cells, chunks)
        self.sorted.load(chunks)


def _size_of_texts(cell: Any) -> int:
    return _size_of(cell) if type(cell) is tuple else getsizeof(cell)


def _size_of(cell: Any) -> int:
    return getsizeof(cell) + sum(map(getsizeof, cell)) if type(cell) is tuple and cell else 0
