"""The inverted index of all text fields, and a query's view of it.

Each field has its own terms and postings.  Frequencies count over all fields.  They are stored in maps from
terms to rows, one for each bit of the frequency minus one, so a frequency of 1 takes no memory.
"""

from __future__ import annotations

from array import array
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from copy import copy
from itertools import repeat
from typing import Any, Final, NamedTuple

import numpy as np
from pyroaring import BitMap

from redraft.search.index.chunks import Chunks
from redraft.search.index.field_words import EMPTY_CELL, STEM_MARK, FieldWords
from redraft.search.index.sorted_rows import SortedRows
from redraft.search.model.query import Term, Word
from redraft.search.model.schema import Definition, TextField
from redraft.search.model.selection import BLOCK_ROWS
from redraft.search.model.words import expand, stem, stop_word_set

STEM_WEIGHT: Final = 0.2
WEIGHT_MAX: Final = 1 << 20
CACHED_EXPANSIONS: Final = 32


def terms_of(word: Word, language: str) -> tuple[str | Word, ...]:
    """Return the distinct terms that a query's word looks for.  A pattern stands for itself."""
    if word.kind == "stemmed":
        return tuple(dict.fromkeys((word.text, root := stem(word.text, language), STEM_MARK + root)))
    return (word.text if word.kind == "exact" else word,)


class Expansion(NamedTuple):
    """The rows that contain the words that a pattern matches, and these words' numbers in a field."""

    rows: BitMap
    numbers: array[int]


class Texts:
    """An inverted index from words to rows."""

    def __init__(self, definition: Definition) -> None:
        self._language, self._stop_words = definition.language, stop_word_set(definition.stop_words)
        self.fields: dict[bytes, FieldWords] = {}
        self.frequency_bits: defaultdict[int, SortedRows] = defaultdict(SortedRows)
        self.lengths = array("f")
        """The number of words in each row, weighted by field."""
        self.top_frequencies = array("f")
        self.rows = BitMap()
        """The rows that `total_length` counts, whether or not queries can see them."""
        self.total_length = 0.0
        self.expansions: dict[tuple[FieldWords | SortedRows, Word], Expansion] = {}
        """A cache that queries share if no text has changed between their instants."""
        for field in definition.fields:
            if isinstance(field, TextField):
                self.add_field(field)

    def add_field(self, field: TextField) -> None:
        """Append a field that no row has yet."""
        words = self.fields[field.name] = FieldWords(field, self._language, self._stop_words)
        words.cells += [EMPTY_CELL] * len(self.lengths)

    def _maps(self) -> list[FieldWords | SortedRows]:
        return [*self.fields.values(), *self.frequency_bits.values()]

    @property
    def memory_bytes(self) -> int:
        return sum(each.memory_bytes for each in self._maps()) + 9 * len(self.lengths)

    def put(self, row: int, texts: Mapping[bytes, Sequence[str]], pause: Callable[[], None]) -> None:
        """Index the text fields of a row, which must not currently be in the inverted index."""
        if (missing := row + 1 - len(self.lengths)) > 0:
            self.lengths.frombytes(zeros := bytes(4) * missing)
            self.top_frequencies.frombytes(zeros)
            for words in self.fields.values():
                words.cells.extend(repeat(EMPTY_CELL, missing))
        batches = {words: words.add(row, texts.get(name, ()), pause) for name, words in self.fields.items()}
        self.lengths[row], self.top_frequencies[row] = self._count(row, batches, SortedRows.add, pause)
        self.total_length += self.lengths[row]
        self.rows.add(row)
        self.expansions = {}

    def remove(self, row: int, pause: Callable[[], None] = lambda: None) -> None:
        """Remove the texts of a row, if it has any."""
        if row in self.rows:
            batches = {words: words.remove(row, pause) for words in self.fields.values()}
            self._count(row, batches, SortedRows.remove, pause)
            self.total_length -= self.lengths[row]
            self.rows.remove(row)
            self.lengths[row] = self.top_frequencies[row] = 0
            self.expansions = {}

    def clear(self, pause: Callable[[], None]) -> None:
        """Free the inverted index incrementally.  It can't be used afterwards."""
        parts: list[tuple[list[Any], int]] = [(each.pages, 1) for each in self.frequency_bits.values()]
        for words in self.fields.values():
            parts += [(items, BLOCK_ROWS) for items in (words.cells, words.terms, words.postings)]
            parts.append((words.numbers.pages, 1))
        for items, count in parts:
            while items:
                del items[-count:]
                pause()

    def _count(
        self,
        row: int,
        batches: Mapping[FieldWords, Iterable[list[int]]],
        change: Callable[[SortedRows, str, int], object],
        pause: Callable[[], None],
    ) -> tuple[int, int]:
        """Add or remove the frequencies of a row's words.  Return its length and its highest frequency."""
        frequencies: dict[str, int] = {}
        length = top = 0
        for words, own in batches.items():
            weight, terms, stems = min(words.field.weight, WEIGHT_MAX), words.terms, words.stems
            step, stem_step = int(weight) or 1, int(weight * STEM_WEIGHT) or 1
            for numbers in own:
                length += step * len(numbers)
                for number in numbers:
                    term = terms[number]
                    frequencies[term] = frequencies.get(term, 0) + step
                    if root := terms[stems[number]]:
                        frequencies[root] = frequencies.get(root, 0) + stem_step
        for term, frequency in frequencies.items():
            if frequency > 1:
                top = max(top, frequency)
                for bit in range(frequency.bit_length()):
                    if (frequency - 1) >> bit & 1:
                        change(self.frequency_bits[bit], term, row)
                pause()
        return length, top or min(1, length)

    def length_of(self, rows: BitMap) -> float:
        """Return the total length of `rows`, at a cost that grows with the number of other rows.

        Lengths are whole numbers, so the order in which they are added doesn't matter.
        """
        if not (others := self.rows - rows):
            return self.total_length
        return self.total_length - float(np.asarray(self.lengths).take(others.to_array()).sum(dtype=float))

    def twin(self) -> Texts:
        other = copy(self)
        other.fields = {name: words.twin() for name, words in self.fields.items()}
        other.frequency_bits = defaultdict(SortedRows)
        other.frequency_bits.update((bit, each.twin()) for bit, each in self.frequency_bits.items())
        other.lengths, other.top_frequencies = self.lengths[:], self.top_frequencies[:]
        other.rows, other.expansions = self.rows.copy(), {}
        return other

    def shed(self, rows: BitMap) -> Iterator[None]:
        rows = rows & self.rows
        for each in self._maps():
            yield from each.shed(rows)
        self.total_length -= self.length_of(rows)
        self.rows, self.expansions = self.rows - rows, {}
        for figures in self.lengths, self.top_frequencies:
            np.asarray(figures)[np.asarray(rows.to_array())] = 0

    def dump(self) -> Chunks:
        yield self.lengths.tobytes(), self.top_frequencies.tobytes()
        yield self.rows.serialize(), self.total_length, [*self.frequency_bits]
        for each in self._maps():
            yield from each.dump()

    def load(self, chunks: Chunks) -> None:
        self.lengths, self.top_frequencies = (array("f", each) for each in next(chunks))
        rows, self.total_length, bits = next(chunks)
        self.rows = BitMap.deserialize(rows)
        self.frequency_bits.update((bit, SortedRows()) for bit in bits)
        for each in self._maps():
            each.load(chunks)


class TextReader:
    """One query's access to the texts.  Its answers are valid only for the query's pinned rows."""

    def __init__(self, stored: Texts, pause: Callable[[], None]) -> None:
        self.stored, self._pause = stored, pause
        self._expansions = stored.expansions

    def expansion(self, postings: FieldWords | SortedRows, pattern: Word) -> Expansion:
        if (found := self._expansions.get((postings, pattern))) is None:
            rows, numbers = BitMap(), array("I")
            for word in expand(pattern, postings, self._pause):
                if not word.startswith(STEM_MARK):
                    rows |= postings.rows_of(word)
                    if isinstance(postings, FieldWords) and (number := postings.numbers.row_of(word)):
                        numbers.append(number)
            if len(self._expansions) >= CACHED_EXPANSIONS:
                self._expansions.clear()
            found = self._expansions[postings, pattern] = Expansion(rows, numbers)
        return found

    def rows_in(self, postings: FieldWords | SortedRows, term: str | Word) -> BitMap:
        """Return the rows that `postings` lists for a term or pattern.  Don't modify the result."""
        return postings.rows_of(term) if isinstance(term, str) else self.expansion(postings, term).rows

    def rows_of(self, term: str | Word, fields: Iterable[bytes] | None) -> BitMap:
        """Return the rows that contain a term or pattern in `fields`.  None means all text fields."""
        names = list(self.stored.fields) if fields is None else fields
        return BitMap.union(BitMap(), *[self.rows_in(self.stored.fields[name], term) for name in names])

    def match(self, clause: Term, language: str) -> BitMap:
        return BitMap.union(*[self.rows_of(term, clause.fields) for term in terms_of(clause.word, language)])
