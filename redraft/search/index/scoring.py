"""Scores matches by adding up what each of their terms contributes, for many rows at a time.

A pattern counts as one term, so the statistics stay small however many words it matches.
"""

from __future__ import annotations

import math
from array import array
from collections.abc import Callable, Iterable
from typing import Any, Final, NamedTuple

import numpy as np
from numpy.typing import NDArray
from pyroaring import BitMap

from redraft.search.index.texts import TextReader, terms_of
from redraft.search.model.query import And, Clause, Maybe, Or, Query, Tags, Term, Word
from redraft.search.model.selection import TextStatistics

SCORED_ROWS: Final = 1 << 15
K1: Final = float(np.float32(1.2))  # Redis stores BM25's k1 in single precision.
B: Final = 0.75


class _Counts(NamedTuple):
    """A scorer's inputs for one term.  The frequencies and `length` are arrays with one item per row."""

    frequency: Any
    length: Any
    top_frequency: Any
    mean_length: float
    idf: float
    coarse_idf: float


SCORERS: Final[dict[str, Callable[[_Counts], Any]]] = {
    "BM25STD": lambda c: (
        c.idf * c.frequency * (K1 + 1) / (c.frequency + K1 * (1 - B + B * c.length / c.mean_length))
    ),
    "BM25": lambda c: c.coarse_idf * c.frequency / (c.frequency + K1 * (1 + c.mean_length) / 2),
    "TFIDF": lambda c: c.coarse_idf * c.frequency / np.maximum(1, c.top_frequency),
    "TFIDF.DOCNORM": lambda c: c.coarse_idf * c.frequency / np.maximum(1, c.length),
    "DISMAX": lambda c: c.frequency,
    "DOCSCORE": lambda _: 1,
}


def _parts(clause: Clause) -> Iterable[Clause]:
    """Return the subclauses that contribute to a clause's score."""
    if isinstance(clause, Maybe):
        return (clause.clause,)
    return clause.clauses if isinstance(clause, And | Or) else ()


def _terms(clause: Clause, language: str) -> Iterable[str | Word | Tags]:
    """Return the terms, patterns or individual tags of a leaf clause."""
    if isinstance(clause, Tags):
        return (Tags(clause.field, (tag,)) for tag in clause.tags)
    return terms_of(clause.word, language) if isinstance(clause, Term) else ()


def _name(term: str | Word | Tags) -> str:
    """Return the name of a term in the statistics, which must be the same in every release."""
    if isinstance(term, Tags):
        return f"{term.field!a} {_name(term.tags[0])}"
    return ascii(term if isinstance(term, str) else (term.text, term.kind, term.edits))


def statistics(
    texts: TextReader, query: Query, match: Callable[[Clause], BitMap], pause: Callable[[], None]
) -> TextStatistics:
    """Return this index's share of the totals that scores depend on.  `match` searches all rows."""
    counts, clauses, rows = {}, [query.filter], match(And(()))
    while clauses:
        clauses += _parts(clause := clauses.pop())
        for term in _terms(clause, query.language):
            found = match(term) if isinstance(term, Tags) else texts.rows_of(term, None)
            counts[_name(term)] = found.intersection_cardinality(rows)
            pause()
    return TextStatistics(len(rows), texts.stored.length_of(rows), counts)


def _at(values: array[float], rows: NDArray[Any]) -> NDArray[Any]:
    """Return `values` at the ascending indexes `rows`, with 0 for rows beyond the end of the array."""
    result, known = np.zeros(len(rows)), rows[rows < len(values)]
    result[: len(known)] = np.asarray(values)[known]
    return result


def scores(
    texts: TextReader,
    query: Query,
    scorer: str,
    totals: TextStatistics,
    rows: NDArray[Any],
    match: Callable[[Clause], BitMap],
    pause: Callable[[], None],
    *,
    counts_repeats: bool,
) -> NDArray[Any]:
    """Return the query's score for each of the ascending `rows`, before document scores are factored in."""
    if scorer == "DOCSCORE":
        return np.ones(len(rows))
    result = np.zeros(len(rows))
    mean_length = totals.words / max(1, totals.documents) or 1

    def add_term(term: str | Word | Tags, found: BitMap, weight: float) -> None:
        count = max(1, totals.documents_with.get(_name(term), 0))
        idf = math.log1p((max(0, totals.documents - count) + 0.5) / (count + 0.5))
        coarse_idf = math.floor(math.log2(1 + (totals.documents + 1) / count))
        for start in range(0, len(found), SCORED_ROWS):
            block = found[start : start + SCORED_ROWS]
            numbers, frequency = np.asarray(block.to_array()), np.ones(len(block))
            for bit, postings in list(texts.stored.frequency_bits.items()) if counts_repeats else ():
                if not isinstance(term, Tags) and (repeated := texts.rows_in(postings, term) & block):
                    frequency[numbers.searchsorted(repeated.to_array())] += 1 << bit
            length, top = _at(texts.stored.lengths, numbers), _at(texts.stored.top_frequencies, numbers)
            counts = _Counts(frequency, length, top, mean_length, idf, coarse_idf)
            result[rows.searchsorted(numbers)] += weight * SCORERS[scorer](counts)
            pause()

    # A recursive closure would be a reference cycle, which keeps the query's documents and replica in memory.
    pending: list[tuple[Clause, BitMap, float]] = [(query.filter, BitMap(array("I", rows.tobytes())), 1)]
    while pending:
        clause, within, weight = pending.pop()
        if isinstance(clause, And) and clause is not query.filter:
            within = within & match(clause)  # The clause's siblings share the bitmap.
        weight = min(weight * clause.weight, 1e100)
        fields = clause.fields if isinstance(clause, Term) else None
        for term in _terms(clause, query.language):
            found = match(term) if isinstance(term, Tags) else texts.rows_of(term, fields)
            add_term(term, found & within, weight)
        pending += [(part, within, weight) for part in _parts(clause)][::-1]
        pause()
    return result
