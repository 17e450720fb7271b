"""Scores matches by adding up what each of their terms contributes, for many rows at a time."""

from __future__ import annotations

import math
from array import array
from collections.abc import Callable, Iterator
from typing import Any, Final, NamedTuple

import numpy as np
from numpy.typing import NDArray
from pyroaring import BitMap

from redraft.search.index.texts import Texts
from redraft.search.query import And, Clause, Maybe, Or, Query, Term
from redraft.search.selection import TextStatistics

SCORED_ROWS: Final = 1 << 15
K1: Final = 1.2
B: Final = 0.75


class _Counts(NamedTuple):
    """These are the inputs of a scorer for one term.  The first three are arrays with an item per row."""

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


def _terms(clause: Clause) -> Iterator[Term]:
    if isinstance(clause, Term):
        yield clause
    elif isinstance(clause, And | Or | Maybe):
        for part in (clause.clause,) if isinstance(clause, Maybe) else clause.clauses:
            yield from _terms(part)


def statistics(texts: Texts, query: Query, documents: int, pause: Callable[[], None]) -> TextStatistics:
    """Return this index's share of the totals that a query's scores depend on."""
    counts = {}
    for clause in _terms(query.filter):
        for term in texts.terms(clause, query.language, pause):
            counts[term] = len(texts.rows_of(term))
            pause()
    return TextStatistics(documents, texts.total_length, {ascii(term): n for term, n in counts.items()})


def scores(
    texts: Texts,
    query: Query,
    scorer: str,
    totals: TextStatistics,
    rows: NDArray[Any],
    match: Callable[[Clause], BitMap],
    pause: Callable[[], None],
) -> NDArray[Any]:
    """Return the scores of matching rows in ascending order, without their documents' own scores."""
    if scorer == "DOCSCORE":
        return np.ones(len(rows))
    result = np.zeros(len(rows))
    mean_length = totals.words / max(1, totals.documents) or 1

    def add_term(term: str, found: BitMap, weight: float) -> None:
        count = max(1, totals.documents_with.get(ascii(term), 0))
        idf = math.log1p((max(0, totals.documents - count) + 0.5) / (count + 0.5))
        coarse_idf = math.floor(math.log2(1 + (totals.documents + 1) / count))
        for start in range(0, len(found), SCORED_ROWS):
            block = found[start : start + SCORED_ROWS]
            numbers, frequency = np.asarray(block.to_array()), np.ones(len(block))
            for bit, postings in texts.frequency_bits.items():
                if repeated := postings.rows_of(term) & block:
                    frequency[numbers.searchsorted(repeated.to_array())] += 1 << bit
            length, top = (
                np.asarray(each)[numbers].astype(float) for each in (texts.lengths, texts.top_frequencies)
            )
            counts = _Counts(frequency, length, top, mean_length, idf, coarse_idf)
            result[rows.searchsorted(numbers)] += weight * SCORERS[scorer](counts)
            pause()

    def add(clause: Clause, within: BitMap, weight: float) -> None:
        weight = min(weight * clause.weight, 1e100)
        if isinstance(clause, Term):
            for term in texts.terms(clause, query.language, pause):
                add_term(term, texts.rows_of(term, clause.fields) & within, weight)
        elif isinstance(clause, And | Or | Maybe):
            for part in (clause.clause,) if isinstance(clause, Maybe) else clause.clauses:
                add(part, within & match(part) if isinstance(part, And) else within, weight)
        pause()

    add(query.filter, BitMap(array("I", rows.tobytes())), 1)
    return result
