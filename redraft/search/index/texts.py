"""The inverted index of all text fields.

A term is a word, or a stem behind `STEM_MARK`.  Each field maps its terms to bitmaps of rows.  Frequencies
are stored in such maps too, one for each bit of the frequency minus one, so a frequency of 1 takes no memory.
Positions are not stored: a phrase is checked in the texts of the rows that have all its words.
"""

from __future__ import annotations

import heapq
import math
from array import array
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import chain, repeat
from typing import Final

import numpy as np
from pyroaring import BitMap

from redraft.search.index.chunks import Chunks
from redraft.search.index.sorted_rows import SortedRows, untracked
from redraft.search.model.query import And, Clause, Maybe, Or, Term, Word
from redraft.search.model.schema import Definition, TextField
from redraft.search.model.selection import BLOCK_ROWS, blocks
from redraft.search.model.words import expand, matcher, split, stem, stop_word_set

STEM_MARK: Final = "S"
"""The prefix that distinguishes stems from words, which are always lowercase."""
STEMMED_CHARACTERS_MIN: Final = 4
STEM_WEIGHT: Final = 0.2
WEIGHT_MAX: Final = 1 << 20
CACHED_EXPANSIONS: Final = 32
VALUE_GAP: Final = 99
"""The gap in word positions between consecutive strings of a JSON array."""


def terms_of(word: Word, language: str) -> tuple[str | Word, ...]:
    """Return the distinct terms that a query's word looks for.  A pattern stands for itself."""
    if word.kind == "stemmed":
        return tuple(dict.fromkeys((word.text, root := stem(word.text, language), STEM_MARK + root)))
    return (word.text if word.kind == "exact" else word,)


class Texts:
    """An inverted index from words to rows.

    The strings are shared with the columns, which account for their memory.
    """

    def __init__(self, definition: Definition) -> None:
        self._fields = [field for field in definition.fields if isinstance(field, TextField)]
        self._language, self._stop_words = definition.language, stop_word_set(definition.stop_words)
        self._texts = {field.name: untracked([]) for field in self._fields}
        self._postings = {field.name: SortedRows() for field in self._fields}
        self.frequency_bits: defaultdict[int, SortedRows] = defaultdict(SortedRows)
        self.lengths = array("f")
        """The number of words in each row, weighted by field."""
        self.top_frequencies = array("f")
        self.total_length = 0.0
        self._expansions: dict[tuple[SortedRows, Word], BitMap] = {}
        """A cache of the rows that match each pattern, which a query needs repeatedly.  Updates clear it."""

    def _maps(self) -> list[SortedRows]:
        return [*self._postings.values(), *self.frequency_bits.values()]

    @property
    def memory_bytes(self) -> int:
        return sum(each.memory_bytes for each in self._maps()) + 9 * len(self.lengths) * (
            1 + len(self._texts)
        )

    def put(self, row: int, texts: Mapping[bytes, Sequence[str]], pause: Callable[[], None]) -> None:
        """Index the text fields of a row, which must not currently be in the inverted index."""
        missing = row + 1 - len(self.lengths)
        self.lengths.frombytes(zeros := bytes(4) * missing)
        self.top_frequencies.frombytes(zeros)
        for name, cells in self._texts.items():
            cells.extend(repeat((), missing))
            cells[row] = tuple(texts.get(name, ()))
        self.lengths[row], self.top_frequencies[row] = self._post(row, SortedRows.add, pause)
        self.total_length += self.lengths[row]

    def remove(self, row: int, pause: Callable[[], None] = lambda: None) -> None:
        """Remove the texts of a row, if it has any."""
        if row < len(self.lengths):
            self._post(row, SortedRows.remove, pause)
            self.total_length -= self.lengths[row]
            self.lengths[row] = self.top_frequencies[row] = 0
            for cells in self._texts.values():
                cells[row] = ()

    def clear(self, pause: Callable[[], None]) -> None:
        """Free the inverted index incrementally.  It can't be used afterwards."""
        parts = [(cells, BLOCK_ROWS) for cells in self._texts.values()]
        for items, count in parts + [(each.pages, 1) for each in self._maps()]:
            while items:
                del items[-count:]
                pause()

    def _post(
        self, row: int, change: Callable[[SortedRows, str, int], object], pause: Callable[[], None]
    ) -> tuple[int, int]:
        """Add or remove the postings of a row.  Return its length and its highest frequency."""
        self._expansions.clear()
        frequencies: dict[str, int] = {}
        last_fields: dict[str, bytes] = {}
        length = top = 0
        for field, _, words in self._words(row, pause):
            name, postings, weight = field.name, self._postings[field.name], min(field.weight, WEIGHT_MAX)
            length += max(1, int(weight)) * len(words)
            stems = filter(None, map(self._stem_term, words)) if field.is_stemmed else ()
            for terms, step in (words, max(1, int(weight))), (stems, max(1, int(weight * STEM_WEIGHT))):
                for term in terms:
                    frequencies[term] = frequencies.get(term, 0) + step
                    if last_fields.get(term) is not name:
                        last_fields[term] = name
                        change(postings, term, row)
        for block in blocks(frequencies.items(), pause):
            for term, frequency in [each for each in block if each[1] > 1]:
                top = max(top, frequency)
                for bit in range(frequency.bit_length()):
                    if (frequency - 1) >> bit & 1:
                        change(self.frequency_bits[bit], term, row)
        return length, top or min(1, length)

    def _words(self, row: int, pause: Callable[[], None]) -> Iterator[tuple[TextField, int, list[str]]]:
        """Yield a row's words in batches, as (field, position of the first word, words)."""
        position = 0
        for field in self._fields:
            for number, text in enumerate(self._texts[field.name][row]):
                position += VALUE_GAP if number else 0
                is_empty_word = field.indexes_empty and not text
                for words in [[""]] if is_empty_word else split(text, self._stop_words, pause):
                    yield field, position, words
                    position += len(words)

    def _stem_term(self, word: str) -> str | None:
        if len(word) < STEMMED_CHARACTERS_MIN or (root := stem(word, self._language)) == word:
            return None
        return STEM_MARK + root

    def rows_in(self, postings: SortedRows, term: str | Word, pause: Callable[[], None]) -> BitMap:
        """Return the rows that `postings` lists for a term or pattern.  Don't modify the result."""
        if isinstance(term, str):
            return postings.rows_of(term)
        if (found := self._expansions.get((postings, term))) is None:
            found = BitMap()
            for each in expand(term, postings, pause):
                if not each.startswith(STEM_MARK):
                    found |= postings.rows_of(each)
            if len(self._expansions) >= CACHED_EXPANSIONS:
                self._expansions.clear()
            self._expansions[postings, term] = found
        return found

    def rows_of(self, term: str | Word, fields: Iterable[bytes] | None, pause: Callable[[], None]) -> BitMap:
        """Return the rows that contain a term or pattern in `fields`.  None means all text fields."""
        names = self._postings if fields is None else fields
        return BitMap.union(BitMap(), *[self.rows_in(self._postings[name], term, pause) for name in names])

    def match(self, clause: Term, language: str, pause: Callable[[], None]) -> BitMap:
        return BitMap.union(
            *[self.rows_of(term, clause.fields, pause) for term in terms_of(clause.word, language)]
        )

    def near(self, clause: And, rows: BitMap, language: str, pause: Callable[[], None]) -> BitMap:
        """Return the `rows` whose words satisfy the clause's slop and word order."""
        found = rows.copy()
        for row in rows:
            words = list(self._words(row, pause)) if row < len(self.lengths) else []
            if not _are_near(
                clause, [self._places(part, words, language, pause) for part in clause.clauses], pause
            ):
                found.remove(row)
        return found

    def _places(
        self,
        clause: Clause,
        text: list[tuple[TextField, int, list[str]]],
        language: str,
        pause: Callable[[], None],
    ) -> list[int] | None:
        """Return the word positions at which a clause matches, or None if it doesn't depend on position."""
        pause()
        if isinstance(clause, Maybe):
            return self._places(clause.clause, text, language, pause) or None
        if isinstance(clause, And | Or):
            parts = [self._places(part, text, language, pause) for part in clause.clauses]
            if isinstance(clause, And) and ([] in parts or not _are_near(clause, parts, pause)):
                return []
            merged = blocks(heapq.merge(*filter(None, parts)), pause)
            return [at for block in merged for at in block] or (None if None in parts else [])
        if not isinstance(clause, Term):
            return None
        terms, places = terms_of(clause.word, language), []
        matches = matcher(clause.word) if clause.word in terms else terms.__contains__
        for field, start, words in text:
            by_stem = field.is_stemmed and clause.word.kind == "stemmed"
            places += [
                at
                for at, word in enumerate(words if field.name in clause.fields else (), start)
                if matches(word) or (by_stem and self._stem_term(word) in terms)
            ]
            pause()
        return places

    def length_of(self, rows: BitMap) -> float:
        """Return the total length of some rows.  Lengths are whole numbers, so their order doesn't matter."""
        numbers = np.asarray(rows.to_array())
        return float(np.asarray(self.lengths)[numbers[numbers < len(self.lengths)]].sum(dtype=np.float64))

    def add_field(self, field: TextField) -> None:
        """Append a field that no row has yet."""
        self._fields.append(field)
        self._texts[field.name], self._postings[field.name] = (
            untracked([()] * len(self.lengths)),
            SortedRows(),
        )

    def move_to(self, other: Texts, rows: BitMap, pause: Callable[[], None]) -> None:
        """Move some rows to an empty inverted index."""
        self._expansions.clear()
        rows = rows & BitMap(range(len(self.lengths)))
        other.total_length = self.length_of(rows)
        self.total_length -= other.total_length
        numbers = np.asarray(rows.to_array())
        for ours, theirs in (self.lengths, other.lengths), (self.top_frequencies, other.top_frequencies):
            theirs.frombytes(bytes(4 * len(ours)))
            np.asarray(theirs)[numbers], np.asarray(ours)[numbers] = np.asarray(ours)[numbers], 0
        for name, cells in self._texts.items():
            moved = other._texts[name] = untracked([()] * len(cells))
            for row in chain.from_iterable(blocks(rows, pause)):
                moved[row], cells[row] = cells[row], ()
            self._postings[name].move_to(other._postings[name], rows, pause)
        for bit, postings in self.frequency_bits.items():
            postings.move_to(other.frequency_bits[bit], rows, pause)

    def dump(self) -> Chunks:
        yield (
            self.lengths.tobytes(),
            self.top_frequencies.tobytes(),
            self.total_length,
            [*self.frequency_bits],
        )
        for each in self._maps():
            yield from each.dump()

    def load(self, chunks: Chunks, strings: Mapping[bytes, list[tuple[str, ...]]]) -> None:
        """Load what `dump` gave.  `strings` has the cells of each indexed field's column."""
        lengths, top_frequencies, self.total_length, bits = next(chunks)
        self.lengths, self.top_frequencies = array("f", lengths), array("f", top_frequencies)
        self.frequency_bits.update((bit, SortedRows()) for bit in bits)
        for name, cells in self._texts.items():
            cells.extend(strings[name][: len(self.lengths)] if name in strings else [()] * len(self.lengths))
        for each in self._maps():
            each.load(chunks)


def _are_near(clause: And, parts: list[list[int] | None], pause: Callable[[], None]) -> bool:
    """Return whether one position from each of `parts` fits within the clause's slop and word order."""
    lists = [places for places in parts if places]
    if len(lists) < 2 or (clause.slop is None and not clause.in_order):
        return True
    width = len(lists) - 1 + (math.inf if clause.slop is None else clause.slop)
    step = int(clause.in_order and clause.slop == 0)  # A repeated word needs its own position.
    for start in lists[0] if clause.in_order else heapq.merge(*lists):
        end = start - step
        for places in lists:
            if (at := bisect_left(places, end + step if clause.in_order else start)) == len(places):
                return False
            end = max(end, places[at])
        if end - start <= width and (clause.in_order or end > start):
            return True
        pause()
    return False
