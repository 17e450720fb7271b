"""The words of one text field: the rows of each term, and the sequence of words in each row.

A term is a word, or a stem behind `STEM_MARK`.  It has a number for as long as any row contains it, so the
numbers in a pinned row keep their meaning.  A row's cell lists its words' numbers in units of 16 bits:

    cell   = {number | NEXT_VALUE} END
    number = unit below WIDE | WIDE + quotient, remainder     (of the division by WIDE)
"""

from __future__ import annotations

from array import array
from collections.abc import Callable, Iterator, Sequence
from copy import copy
from sys import getsizeof
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray
from pyroaring import BitMap

from redraft.search.index.chunks import CHUNK_ITEMS, Chunks, dump_list, until_end
from redraft.search.index.sorted_rows import (
    BITMAP_BYTES,
    SortedRows,
    bitmaps_bytes,
    bytes_to_add,
    untracked,
)
from redraft.search.model.schema import TextField
from redraft.search.model.selection import BLOCK_ROWS, blocks
from redraft.search.model.words import split, stem

STEM_MARK: Final = "S"
"""The prefix that distinguishes stems from words, which are always lowercase."""
STEMMED_CHARACTERS_MIN: Final = 4
END: Final = 0
NEXT_VALUE: Final = 1
WIDE: Final = 0xF000
EMPTY_CELL: Final = array("H", [END]).tobytes()
SHED_TERMS: Final = 128
"""The number of terms in one step of `shed`."""
TERM_BYTES: Final = 20
FREQUENT_ROWS: Final = 16
"""The number of rows from which a word is worth an entry in a hash table."""
FREQUENT_WORDS_MAX: Final = 40_000
"""The most words in that table, which therefore never takes long to grow."""
FREQUENT_WORD_BYTES: Final = 64


def unpack(cells: bytes) -> NDArray[Any]:
    """Return the numbers in one or more cells."""
    units = np.frombuffer(cells, np.uint16)
    if units.max() < WIDE:
        return units
    numbers, quotients = units.astype(np.uint32), np.flatnonzero(units >= WIDE)
    numbers[quotients + 1] += (numbers[quotients] - WIDE) * WIDE
    return np.delete(numbers, quotients)


def _units(numbers: list[int]) -> Iterator[int]:
    for number in numbers:
        if number >= WIDE:
            yield WIDE + number // WIDE
        yield number % WIDE


class FieldWords:
    """The vocabulary, postings and word positions of a text field."""

    def __init__(self, field: TextField, language: str, stop_words: frozenset[str]) -> None:
        self.field, self._language, self._stop_words = field, language, stop_words
        self.numbers = SortedRows()
        """Maps each term to its number, which takes the place of a row."""
        self.terms = untracked([None, None])
        self.postings = untracked([None, None])
        """The bitmap of each term's rows, or its only row."""
        self.stems = array("I", [0, 0])
        """The number of each word's stem, or 0 if it has none."""
        self.cells = untracked([])
        self._free = BitMap()
        self._frequent: dict[str, int] = {}
        self._borrowed = BitMap()
        """The numbers of the terms whose bitmaps a twin may also have."""
        self._bytes = self._cells_bytes = 0

    @property
    def memory_bytes(self) -> int:
        return self.numbers.memory_bytes + 9 * len(self.cells) + self._bytes + self.positions_bytes

    @property
    def positions_bytes(self) -> int:
        """The part of the memory that numbers the words and keeps their sequences."""
        return TERM_BYTES * len(self.terms) + FREQUENT_WORD_BYTES * len(self._frequent) + self._cells_bytes

    def irange(self, minimum: str) -> Iterator[str]:
        return self.numbers.irange(minimum)

    def rows_of(self, term: str) -> BitMap:
        """Return the rows that contain a term.  The caller must not modify the result."""
        return self._rows_at(self.numbers.row_of(term) or END)

    def _rows_at(self, number: int) -> BitMap:
        rows = self.postings[number]
        return BitMap((rows,)) if isinstance(rows, int) else rows or BitMap()

    def add(self, row: int, texts: Sequence[str], pause: Callable[[], None]) -> Iterator[list[int]]:
        """Index the texts of an empty row, and yield the numbers of their words in batches."""
        units, posted, frequent = array("H"), {END}, self._frequent.get
        for at, text in enumerate(texts):
            if at:
                units.append(NEXT_VALUE)
            is_empty_word = self.field.indexes_empty and not text
            for words in [[""]] if is_empty_word else split(text, self._stop_words, pause):
                numbers = [frequent(word) or self._number_of(word) for word in words]
                units.fromlist(numbers if len(self.terms) <= WIDE else list(_units(numbers)))
                new = {*numbers, *map(self.stems.__getitem__, numbers)} - posted
                posted |= new
                self._post(row, new)
                yield numbers
        if units:
            self.cells[row] = units.tobytes() + EMPTY_CELL
            self._cells_bytes += getsizeof(self.cells[row])

    def remove(self, row: int, pause: Callable[[], None]) -> Iterator[list[int]]:
        """Yield the same numbers as `add` did, and then empty the row."""
        if (cell := self.cells[row]) == EMPTY_CELL:
            return
        stored, posted = unpack(cell), BitMap()
        for at in range(0, len(stored), BLOCK_ROWS):
            numbers = [number for number in stored[at : at + BLOCK_ROWS].tolist() if number > NEXT_VALUE]
            posted.update(numbers, list(filter(None, map(self.stems.__getitem__, numbers))))
            yield numbers
            pause()
        for at in range(0, len(posted), BLOCK_ROWS):
            self._unpost(row, posted[at : at + BLOCK_ROWS])
            pause()
        self.cells[row] = EMPTY_CELL
        self._cells_bytes -= getsizeof(cell)

    def _number_of(self, word: str) -> int:
        """Return the number of a word that isn't known to be frequent, and add the word if it is new."""
        if number := self.numbers.row_of(word):
            rows, has_room = self.postings[number], len(self._frequent) < FREQUENT_WORDS_MAX
            if has_room and isinstance(rows, BitMap) and len(rows) >= FREQUENT_ROWS:
                self._frequent[self.terms[number]] = number
            return number
        number = self._add_term(word)
        if root := self._stem_term(word):
            self.stems[number] = self.numbers.row_of(root) or self._add_term(root)
        return number

    def _stem_term(self, word: str) -> str | None:
        """Return the term for a word's stem, or None if the word is indexed only as it is."""
        is_stemmed = self.field.is_stemmed and len(word) >= STEMMED_CHARACTERS_MIN
        return STEM_MARK + root if is_stemmed and (root := stem(word, self._language)) != word else None

    def has_current_stems(self, pause: Callable[[], None]) -> bool:
        """Return whether this process's stemmer gives every word the stem under which it is indexed."""
        terms, stems = self.terms, self.stems
        for page in self.numbers.pages if self.field.is_stemmed else ():
            for term, number in zip(page.values, page.rows, strict=True):
                if not term.startswith(STEM_MARK) and terms[stems[number]] != self._stem_term(term):
                    return False
            pause()
        return True

    def _add_term(self, term: str) -> int:
        if self._free:
            self._free.remove(number := self._free.min())
            self.terms[number] = term
        else:
            number = len(self.terms)
            self.terms.append(term)
            self.postings.append(None)
            self.stems.append(0)
        self.numbers.add(term, number)
        return number

    def _post(self, row: int, numbers: set[int] | BitMap) -> None:
        self._own(numbers)
        postings, bitmaps = self.postings, []
        for number in numbers:
            if (rows := postings[number]) is None:
                postings[number] = row
                continue
            if type(rows) is int:
                rows = postings[number] = BitMap((rows,))
                self._bytes += BITMAP_BYTES
            bitmaps.append(rows)
        self._bytes += bytes_to_add(bitmaps, row)
        for rows in bitmaps:
            rows.add(row)

    def _unpost(self, row: int, numbers: set[int] | BitMap) -> None:
        self._own(numbers)
        postings, bitmaps = self.postings, []
        for number in numbers:
            if type(rows := postings[number]) is int:
                self._remove_term(number)
                continue
            rows.remove(row)
            bitmaps.append(rows)
            if len(rows) == 1:
                postings[number] = rows.min()
                self._bytes -= BITMAP_BYTES
        self._bytes -= bytes_to_add(bitmaps, row)

    def _remove_term(self, number: int) -> None:
        self.numbers.remove(self.terms[number], number)
        self._frequent.pop(self.terms[number], None)
        self.terms[number] = self.postings[number] = None
        self.stems[number] = 0
        self._free.add(number)

    def twin(self) -> FieldWords:
        self._borrowed = BitMap(range(len(self.terms)))
        other = copy(self)
        other.terms, other.postings = untracked(self.terms[:]), untracked(self.postings[:])
        other.numbers, other.stems, other.cells = self.numbers.twin(), self.stems[:], untracked(self.cells[:])
        other._free, other._borrowed, other._frequent = self._free.copy(), self._borrowed.copy(), {}
        return other

    def _own(self, numbers: set[int] | BitMap) -> None:
        for number in self._borrowed and self._borrowed & BitMap(numbers):
            self._borrowed.remove(number)
            if isinstance(rows := self.postings[number], BitMap):
                self.postings[number] = rows.copy()

    def shed(self, rows: BitMap) -> Iterator[None]:
        for block in blocks(rows, lambda: None):
            for row in block:
                if self.cells[row] != EMPTY_CELL:
                    self._cells_bytes -= getsizeof(self.cells[row])
                    self.cells[row] = EMPTY_CELL
            yield
        for are_stems in False, True:  # A stem must outlive the words that refer to it.
            for first in range(0, len(self.terms), SHED_TERMS):
                numbers = [
                    number
                    for number, term in enumerate(self.terms[first : first + SHED_TERMS], first)
                    if term is not None and term.startswith(STEM_MARK) == are_stems
                ]
                bitmaps = [self.postings[each] for each in numbers if type(self.postings[each]) is not int]
                self._bytes -= bitmaps_bytes(bitmaps, len(self.cells))
                self._set_postings(numbers, [self._rows_at(number) - rows for number in numbers])
                yield
        self._borrowed = BitMap()

    def _set_postings(self, numbers: list[int], bitmaps: list[BitMap]) -> None:
        postings, kept = self.postings, []
        for number, rows in zip(numbers, bitmaps, strict=True):
            if len(rows) > 1:
                postings[number] = rows
                kept.append(rows)
            elif rows:
                postings[number] = rows.min()
            else:
                self._remove_term(number)
        self._bytes += bitmaps_bytes(kept, len(self.cells))

    def dump(self) -> Chunks:
        yield self.stems.tobytes(), self._free.serialize(), self._bytes, self._cells_bytes
        kibibytes_per_row = self._cells_bytes // max(1, len(self.cells)) >> 10
        yield from dump_list(self.cells, 1 + CHUNK_ITEMS // (1 + kibibytes_per_row))
        yield from self.numbers.dump()
        for page in self.numbers.pages:
            postings = map(self.postings.__getitem__, page.rows)
            yield [rows if type(rows) is int else rows.serialize() for rows in postings]

    def load(self, chunks: Chunks) -> None:
        stems, free, self._bytes, self._cells_bytes = next(chunks)
        self.stems, self._free = array("I", stems), BitMap.deserialize(free)
        self.terms[:] = self.postings[:] = [None] * len(self.stems)
        for cells in until_end(chunks):
            self.cells += [EMPTY_CELL if cell == EMPTY_CELL else cell for cell in cells]
        self.numbers.load(chunks)
        for page in self.numbers.pages:
            for term, number, rows in zip(page.values, page.rows, next(chunks), strict=True):
                self.terms[number] = term
                self.postings[number] = rows if type(rows) is int else BitMap.deserialize(rows)
