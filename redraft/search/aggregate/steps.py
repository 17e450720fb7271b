"""The steps of an aggregation's pipeline.  Each one consumes a list of rows and returns the next."""

from __future__ import annotations

from functools import partial
from itertools import compress, product

from msgspec import Struct

from redraft.base.resp import CommandError
from redraft.search.aggregate.reducers import Reducer
from redraft.search.expressions.compiler import Expression
from redraft.search.expressions.values import AggregationMemory, Row, Value, check_rows, elements, sort_key
from redraft.search.index.sorted_rows import untracked


def _evaluate(expression: Expression, row: Row, rows: list[Row], budget: AggregationMemory) -> Value:
    """Evaluate an expression on `row`.  On an error, free all `rows` incrementally before re-raising."""
    try:
        return expression(row)
    except CommandError:
        budget.discard(rows)
        raise


class Apply(Struct):
    """APPLY stores the value of an expression in each row."""

    expression: Expression
    name: bytes

    def run(self, rows: list[Row], budget: AggregationMemory) -> list[Row]:
        for row in rows:
            row[self.name] = budget.charge(_evaluate(self.expression, row, rows, budget))
        return rows


class Replace(Apply):
    """An APPLY that leaves a row as it is if the expression is null."""

    def run(self, rows: list[Row], budget: AggregationMemory) -> list[Row]:
        for row in budget.each(rows):
            if (value := self.expression(row)) is not None:
                row[self.name] = value
        return rows


class Filter(Struct):
    """FILTER drops the rows for which an expression is false."""

    expression: Expression

    def run(self, rows: list[Row], budget: AggregationMemory) -> list[Row]:
        verdicts = [bool(_evaluate(self.expression, row, rows, budget)) for row in budget.each(rows)]
        return list(compress(budget.drain(rows), verdicts))


class Arrange(Struct):
    """A SORTBY and a LIMIT, which form one step as in Redis.

    The rows are sorted before the limit applies.
    """

    order: list[tuple[bytes, bool]] = []
    """The sort keys as (property, is_descending), most significant first."""
    offset: int = 0
    count: int = 10

    def run(self, rows: list[Row], budget: AggregationMemory) -> list[Row]:
        for name, is_descending in reversed(self.order):
            rows[:] = budget.sorted(rows, partial(sort_key, name, is_descending), reverse=is_descending)
        return [row for at, row in enumerate(budget.drain(rows), -self.offset) if 0 <= at < self.count]


class Group(Struct):
    """GROUPBY combines rows with equal properties.  A row with a list belongs to each element's group."""

    names: list[bytes]
    reducers: dict[bytes, Reducer] = {}

    def run(self, rows: list[Row], budget: AggregationMemory) -> list[Row]:
        groups: dict[tuple[Value, ...], list[Row]] = {}
        for row in budget.drain(rows):
            for key in product(*(elements(row.get(name)) or (None,) for name in self.names)):
                budget.charge(None)
                if key not in groups:
                    groups[key] = untracked([])
                    check_rows(len(groups))
                groups[key].append(row)
        return [self._reduce(key, groups.pop(key), budget) for key in budget.drain(list(groups))]

    def _reduce(self, key: tuple[Value, ...], rows: list[Row], budget: AggregationMemory) -> Row:
        result = dict(zip(self.names, map(budget.charge, key), strict=True))
        result |= {name: budget.charge(reduce(rows, budget)) for name, reduce in self.reducers.items()}
        budget.discard(rows)
        return result


Step = Apply | Filter | Arrange | Group
