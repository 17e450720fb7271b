"""Checks phrases, slop and word order in the stored word numbers, for a block of rows at a time.

A row's positions run through all its text fields in the order of the schema.  A *place* is a position with
the row's index in the block above it, so one sorted array holds a clause's matches in the whole block.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable, Iterator
from typing import Any, Final, NamedTuple

import numpy as np
from numpy.typing import NDArray
from pyroaring import BitMap

from redraft.search.index.field_words import END, NEXT_VALUE, STEM_MARK, FieldWords, unpack
from redraft.search.index.texts import TextReader, terms_of
from redraft.search.model.query import And, Clause, Maybe, Or, Term, Word

VALUE_GAP: Final = 99
"""The gap in word positions between consecutive strings of a JSON array."""
CHECKED_ROWS: Final = 4096
CHECKED_BYTES: Final = 1 << 20
"""The limit on the size of a block's cells times the number of terms, unless the block is a single row."""
ROW_SHIFT: Final = 40
ANY_SLOP: Final = 1 << ROW_SHIFT - 1
_NOWHERE: Final = np.empty(0, np.int64)
_BEYOND: Final = np.array([1 << 62])


class _Matches(NamedTuple):
    places: NDArray[Any]
    holds: NDArray[Any]
    """Whether each row may match.  A clause that doesn't depend on positions holds without any place."""


class _FieldBlock:
    """The words of one field in a block.  `firsts` has the place at which the field begins in each row."""

    def __init__(self, cells: list[bytes], firsts: NDArray[Any]) -> None:
        self.numbers = unpack(b"".join(cells))
        (self._ends,), (self._gaps,) = (self.numbers == END).nonzero(), (self.numbers == NEXT_VALUE).nonzero()
        ends = self._with_gaps(self._ends)
        self._shifts = firsts.copy()
        self._shifts[1:] -= ends[:-1] + 1
        self.next_firsts = ends + self._shifts

    def _with_gaps(self, indexes: NDArray[Any]) -> NDArray[Any]:
        return indexes + (VALUE_GAP - 1) * self._gaps.searchsorted(indexes) if len(self._gaps) else indexes

    def places(self, is_wanted: NDArray[Any]) -> Any:
        """Return the places of the words that a mask over `numbers` selects."""
        (indexes,) = is_wanted.nonzero()
        return self._with_gaps(indexes) + self._shifts[self._ends.searchsorted(indexes)]


class Proximity:
    """The positional condition of one clause in one query.  Each row is checked at most once."""

    def __init__(self, texts: TextReader, clause: And, language: str, pause: Callable[[], None]) -> None:
        self._texts, self._clause, self._language, self._pause = texts, clause, language, pause
        terms = list(_terms_in(clause, pause))
        names = {name for fields in {term.fields for term in terms} for name in fields}
        used = [at for at, name in enumerate(texts.stored.fields) if name in names]
        self._fields = list(texts.stored.fields.values())[used[0] : used[-1] + 1] if used else []
        self._bytes_max = CHECKED_BYTES // max(1, len(terms))
        self._checked, self._passed = BitMap(), BitMap()
        self._patterns: dict[tuple[FieldWords, Word], NDArray[Any]] = {}
        self._block: dict[bytes, _FieldBlock] = {}
        self._count = 0

    def filter(self, rows: BitMap) -> BitMap:
        """Return the `rows` whose words satisfy the clause's slop and word order."""
        with_texts = rows & self._texts.stored.rows
        unchecked, at = (with_texts - self._checked).to_array(), 0
        count = count_max = max(1, CHECKED_ROWS // max(1, len(self._fields)))
        while block := unchecked[at : at + count]:
            cells = [list(map(words.cells.__getitem__, block)) for words in self._fields]
            size = 1 + sum(sum(map(len, each)) for each in cells)
            if size <= self._bytes_max or len(block) == 1:
                self._passed |= self._check(block, cells)
                at += len(block)
            count = max(1, min(count_max, int(0.8 * len(block) * self._bytes_max / size)))
            self._pause()
        self._checked |= with_texts
        return rows - (with_texts - self._passed)

    def _check(self, rows: array[int], cells: list[list[bytes]]) -> BitMap:
        self._count, firsts = len(rows), np.arange(len(rows)) << ROW_SHIFT
        for words, own in zip(self._fields, cells, strict=True):
            block = self._block[words.field.name] = _FieldBlock(own, firsts)
            firsts = block.next_firsts
            self._pause()
        are_near = self._are_near(self._clause, list(map(self._matches, self._clause.clauses)))
        self._block.clear()
        return BitMap(array("I", np.asarray(rows)[are_near].tobytes()))

    def _matches(self, clause: Clause) -> _Matches:
        self._pause()
        if isinstance(clause, Term):
            fields = self._texts.stored.fields
            places = self._merged(
                [each for name in clause.fields for each in self._find(clause, fields[name])]
            )
            return _Matches(places, self._rows_with(places))
        if not isinstance(clause, And | Or):
            places = self._matches(clause.clause).places if isinstance(clause, Maybe) else _NOWHERE
            return _Matches(places, np.ones(self._count, bool))
        if not (parts := list(map(self._matches, clause.clauses))):
            return _Matches(_NOWHERE, np.zeros(self._count, bool))
        places = self._merged([part.places for part in parts])
        if isinstance(clause, Or):
            return _Matches(places, np.logical_or.reduce([part.holds for part in parts]))
        holds = np.logical_and.reduce([part.holds for part in parts])
        if clause.slop is not None or clause.in_order:
            holds &= self._are_near(clause, parts)
        return _Matches(places[holds[places >> ROW_SHIFT]], holds)

    def _find(self, clause: Term, words: FieldWords) -> Iterator[NDArray[Any]]:
        """Yield the places of each of a clause's terms in one field."""
        block = self._block[words.field.name]
        for term in terms_of(clause.word, self._language):
            if not isinstance(term, str):
                if (words, term) not in self._patterns:
                    self._patterns[words, term] = np.asarray(self._texts.expansion(words, term).numbers)
                yield block.places(np.isin(block.numbers.astype(np.uint32), self._patterns[words, term]))
            elif number := words.numbers.row_of(term):
                is_stem = term.startswith(STEM_MARK)
                stored = np.asarray(words.stems).take(block.numbers) if is_stem else block.numbers
                yield block.places(stored == number)
            self._pause()

    def _merged(self, parts: list[NDArray[Any]]) -> NDArray[Any]:
        """Return the distinct places of all parts in order."""
        if len(parts) < 2:
            return parts[0] if parts else _NOWHERE
        half = len(parts) // 2
        places = np.concatenate((self._merged(parts[:half]), self._merged(parts[half:]), _BEYOND))
        places.sort(kind="stable")
        self._pause()
        return places[:-1].compress(places[:-1] != places[1:])

    def _rows_with(self, places: NDArray[Any]) -> NDArray[Any]:
        found = np.zeros(self._count, bool)
        found[places >> ROW_SHIFT] = True
        return found

    def _are_near(self, clause: And, parts: list[_Matches]) -> Any:
        """Return for each row whether one place of each part that has any fits within the slop and order."""
        counts, candidates = np.zeros(self._count, np.int64), []
        for places, _ in parts:
            candidates.append(places[counts[places >> ROW_SHIFT] == 0] if clause.in_order else places)
            counts += self._rows_with(places)
            self._pause()
        starts = self._merged(list(filter(len, candidates)))
        step = int(clause.in_order and clause.slop == 0)  # A repeated word needs its own position.
        rows, ends = starts >> ROW_SHIFT, starts - step
        for places, _ in parts:
            following = places.searchsorted(ends + step if clause.in_order else starts)
            reached = np.concatenate((places, _BEYOND))[following]
            np.maximum(ends, reached, out=ends, where=self._rows_with(places)[rows])
            self._pause()
        fits = ends - starts < counts[rows] + (
            ANY_SLOP if clause.slop is None else min(clause.slop, ANY_SLOP)
        )
        return (counts < 2) | self._rows_with(starts[fits if clause.in_order else fits & (ends > starts)])


def _terms_in(clause: Clause, pause: Callable[[], None]) -> Iterator[Term]:
    """Yield the terms whose positions matter to a clause."""
    pending = [clause]
    while pending:
        match part := pending.pop():
            case Term():
                yield part
            case And() | Or():
                pending += part.clauses
            case Maybe():
                pending.append(part.clause)
        pause()
