"""Evaluates a selection on an index: finds the matching rows, then the top ones in sort order.

Each clause examines only the rows that the cheaper clauses have left, so a selective query takes about as
long in a large index as in a small one.  A bitmap that is passed or returned may belong to the index, and
must not be modified.

The index may change at every pause.  The rows that were searchable at the start are pinned and keep their
values, so whatever is read from the index must be restricted to them.
"""

from __future__ import annotations

import heapq
import operator
from array import array
from collections.abc import Callable, Iterator
from itertools import islice
from typing import Any, Final

import numpy as np
from pyroaring import BitMap

from redraft.base.resp import CommandError
from redraft.search.index import scoring
from redraft.search.index.circles import in_circle
from redraft.search.index.columns import Column
from redraft.search.index.index import Index
from redraft.search.index.positions import Proximity
from redraft.search.index.sorted_rows import SortedRows
from redraft.search.index.texts import TextReader
from redraft.search.model.limits import ANSWER_BYTES_MAX, LISTED_TAGS_MAX
from redraft.search.model.query import (
    And,
    Circle,
    Clause,
    Maybe,
    Missing,
    Nearest,
    Not,
    Or,
    Range,
    Tags,
    Term,
    VectorRange,
)
from redraft.search.model.schema import NumericField, VectorField
from redraft.search.model.selection import BLOCK_ROWS, Found, Hit, Selection, blocks, rank

WALK_STEPS: Final = 8
"""The cost of sorting one row, measured in steps of a walk through presorted values."""
_POSITIONS_COST: Final = 5.5
_COSTS: Final = {
    Tags: 0,
    Missing: 0,
    Term: 1,
    Range: 2,
    Circle: 3,
    And: 3,
    Or: 4,
    Not: 5,
    VectorRange: 6,
    Maybe: 7,
}


def _has_positions(clause: Clause) -> bool:
    return isinstance(clause, And) and (clause.slop is not None or clause.in_order)


class Evaluation:
    """One run of a selection on an index.  In its methods, a field `name` of None stands for the score.

    `check` receives the rows that the answer counts or returns, and may raise to prevent the answer.
    """

    def __init__(
        self,
        index: Index,
        selection: Selection,
        pause: Callable[[], None],
        check: Callable[[BitMap], None] = lambda _rows: None,
    ) -> None:
        self._index, self._selection, self._pause, self._check = index, selection, pause, check
        self._query = selection.query
        self._aliases: dict[bytes, Nearest | VectorRange] = {}
        self._proximities: dict[int, Proximity] = {}
        """The positional checks by the identity of their clauses, which scoring matches again."""
        self._statistics = selection.statistics
        self._scorer = selection.scorer if selection.scorer == "DOCSCORE" else None
        """The scorer in effect.

        None means that all scores are 0, as they are in a query without text terms unless the scorer is
        DOCSCORE.
        """

    def run(self, expect_hits: Callable[[int], None] = lambda _count: None) -> Found:
        """Return the top matches in sort order.  A KNN query returns its nearest neighbors by distance."""
        with self._index.pinned() as rows:
            if self._selection.tags_of is not None:
                self._check(rows)
                return self._tags(self._selection.tags_of, rows)
            found = self._select(rows, expect_hits)
            if neighbors := self._selection.neighbors:
                found.hits += self._neighbors(
                    neighbors, rows, lambda count: expect_hits(len(found.hits) + count)
                )
            return found

    def _neighbors(
        self, selection: Selection, pinned: BitMap, expect_hits: Callable[[int], None]
    ) -> list[Hit]:
        """Return the hits of a hybrid search's vector query, among the rows that its text query has seen."""
        return Evaluation(self._index, selection, self._pause, self._check)._select(pinned, expect_hits).hits

    def _select(self, pinned: BitMap, expect_hits: Callable[[int], None]) -> Found:
        self._texts = TextReader(self._index.texts, self._pause)
        index, selection, rows = self._index, self._selection, pinned
        if selection.keys is not None:
            rows = BitMap()
            for keys in blocks(selection.keys, self._pause):
                rows |= pinned & BitMap.union(*map(index.by_key.rows_of, keys))
        rows = self._match(self._query.filter, rows)
        if self._scorer and selection.limit and self._statistics is None:
            self._statistics = scoring.statistics(
                self._texts, self._query, lambda clause: self._match(clause, pinned), self._pause
            )
        total, limit, name = len(rows), selection.limit, selection.sort_by
        is_descending = selection.is_descending or name is None
        if nearest := self._query.nearest:
            vectors, self._aliases[nearest.alias] = index.columns[nearest.field], nearest
            total = min(nearest.count, len(rows := rows & vectors.rows))
            rows = vectors.candidates(nearest, rows, self._pause)
            limit = min(limit, total) if not limit or (name == nearest.alias and not is_descending) else total
            name, is_descending = nearest.alias, False
        self._check(rows)
        expect_hits(min(limit, total))
        if len(rows) <= min(limit, BLOCK_ROWS) and name is None and not (self._scorer or self._aliases):
            return Found(total, list(map(Hit, sorted(map(index.keys.__getitem__, rows)))), self._statistics)
        first = self._first(rows, name, limit, is_descending) if rows and limit else ()
        hits = [hit for block in blocks(first, self._pause) for hit in self._hits(block, name)]
        return Found(total, hits, self._statistics)

    def _tags(self, field: bytes, rows: BitMap) -> Found:
        hits, size, tags = [], 0, self._index.columns[field].sorted
        for tag in tags.irange(""):
            self._pause()
            if not rows.intersect(tags.rows_of(tag)):
                continue
            hits.append(Hit(tag.encode(errors="surrogateescape")))
            if (size := size + len(hits[-1].key)) > ANSWER_BYTES_MAX or len(hits) > LISTED_TAGS_MAX:
                raise CommandError("ERR The field has too many tags to list them")
        return Found(len(hits), hits)

    def _match(self, clause: Clause, within: BitMap) -> BitMap:
        """Return the rows of `within` that match a clause."""
        index, pause, rows = self._index, self._pause, within
        pause()
        match clause:
            case Tags():
                rows = within & index.columns[clause.field].tagged(clause.tags, pause)
            case Term():
                self._scorer = self._selection.scorer
                rows = within and within & self._texts.match(clause, self._query.language)
            case Range() | VectorRange():
                rows = index.columns[clause.field].in_range(clause, within, pause)
                if isinstance(clause, VectorRange) and clause.alias is not None:
                    self._aliases[clause.alias] = clause
            case Circle():
                rows = in_circle(index.columns[clause.field], clause, within, pause)
            case Missing():
                rows = within & index.missing[clause.field]
            case And():
                for part in sorted(clause.clauses, key=self._cost):
                    rows = self._match(part, rows)
                if rows and _has_positions(clause):
                    rows = self._near(clause, rows)
            case Or():
                rows = BitMap()
                for part in clause.clauses:
                    rows |= self._match(part, within)
            case Not():
                rows = within - self._match(clause.clause, within)
            case Maybe():
                # An optional clause filters nothing, but may define aliases or enable scoring.
                self._match(clause.clause, BitMap())
        return rows

    def _near(self, clause: And, rows: BitMap) -> BitMap:
        if id(clause) not in self._proximities:
            self._proximities[id(clause)] = Proximity(self._texts, clause, self._query.language, self._pause)
        return self._proximities[id(clause)].filter(rows)

    def _cost(self, clause: Clause) -> float:
        inner = clause.clause if isinstance(clause, Not) else clause
        if any(map(_has_positions, inner.clauses if isinstance(inner, Or) else [inner])):
            return _POSITIONS_COST
        share: float = self._index.columns[clause.field].share_of(clause) if isinstance(clause, Range) else 0
        return _COSTS[type(clause)] + share

    def _first(self, rows: BitMap, name: bytes | None, limit: int, is_descending: bool) -> Iterator[Any]:
        """Return (rank, key, row, value) for the first `limit` rows in sort order."""
        keys, runs, bound = self._index.keys, [], None
        reaches = operator.ge if is_descending else operator.le
        if len(rows) > limit:
            rows = self._narrow(rows, name, limit, is_descending)
        for block in blocks(rows, self._pause):
            run = sorted(
                (rank(value, is_descending), keys[row], row, value)
                for row, value in zip(block, self._values(name, block), strict=True)
                if bound is None or (value is not None and reaches(value, bound))
            )
            runs.append(tuple(run[:limit]))
            if len(run) >= limit:
                bound = run[limit - 1][-1]
        return iter(runs[0]) if len(runs) == 1 else islice(heapq.merge(*runs), limit)

    def _narrow(self, rows: BitMap, name: bytes | None, limit: int, is_descending: bool) -> BitMap:
        """Shrink `rows` without sorting, to a subset that still contains the top `limit`."""
        if name is None and not self._scorer:
            return self._leading(self._index.by_key, rows, limit)
        if name is None:
            numbers, scores = np.asarray(rows.to_array()), self._scores(rows)
            self._pause()
            bound = np.partition(scores, -limit)[-limit]
            self._pause()
            better, tied = (
                BitMap(array("I", numbers[each].tobytes())) for each in (scores > bound, scores == bound)
            )
            return better | self._leading(self._index.by_key, tied, limit)
        column: Column | None = self._index.columns.get(name)
        if name in self._aliases or not column or not isinstance(column.field, NumericField):
            return rows
        return (
            self._leading(column.sorted, rows - column.several, limit, is_descending) | rows & column.several
        )

    def _leading(self, order: SortedRows, rows: BitMap, limit: int, is_descending: bool = False) -> BitMap:
        """Walk `order` and collect the first `limit` of `rows`.

        Give up and return all `rows` once the walk costs more than sorting them.
        """
        if len(rows) <= limit:
            return rows
        found = BitMap()
        for row, tied in islice(order.walk(self._pause, reverse=is_descending), WALK_STEPS * len(rows)):
            if tied is not None and order is self._index.by_key:  # The key also has a retired row.
                found |= tied & rows
            elif tied is not None:
                found |= self._leading(self._index.by_key, tied & rows, limit)
                self._pause()
            elif row in rows:
                found.add(row)
            if len(found) >= limit:
                return found
        return rows

    def _scores(self, rows: BitMap) -> Any:
        index, scorer, numbers = self._index, self._scorer, np.asarray(rows.to_array())
        assert scorer
        assert self._statistics
        scores = scoring.scores(
            self._texts,
            self._query,
            scorer,
            self._statistics,
            numbers,
            lambda clause: self._match(clause, rows),
            self._pause,
            counts_repeats=b"NOFREQS" not in index.definition.options,
        )
        self._pause()
        return scores * np.frombuffer(index.scores)[numbers] if index.has_scores else scores

    def _values(self, name: bytes | None, rows: list[int]) -> Any:
        if name is None:
            if not self._scorer:
                return [0.0] * len(rows)
            return self._scores(BitMap(rows))[np.searchsorted(sorted(rows), rows)].tolist()
        if clause := self._aliases.get(name):
            return self._index.columns[clause.field].distances(clause, rows, self._pause)
        if (column := self._index.columns.get(name)) is None or isinstance(column.field, VectorField):
            return [None] * len(rows)
        return [column.sort_value(row, self._pause) for row in rows]

    def _hits(self, block: list[Any], ordered_by: bytes | None) -> Iterator[Hit]:
        _, keys, rows, known = zip(*block, strict=True)
        sort_by = self._selection.sort_by
        values = {
            name: known if name == ordered_by else self._values(name, list(rows))
            for name in dict.fromkeys((None, sort_by, *self._aliases))
        }
        for at, key in enumerate(keys):
            distances = {alias: values[alias][at] for alias in self._aliases if values[alias][at] is not None}
            yield Hit(key, values[None][at], None if sort_by is None else values[sort_by][at], distances)
