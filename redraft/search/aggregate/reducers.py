"""The reducers of GROUPBY, which turn the rows of a group into one value.  All of them are exact."""

from __future__ import annotations

import heapq
import math
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final, TypeAlias

from redraft.base.apply_format import PREVIEW_BYTES_MAX
from redraft.base.resp import CommandError
from redraft.commands.splitmix import SplitMix64
from redraft.search.expressions.values import AggregationMemory, Row, Value, as_number, elements, sort_key
from redraft.search.model.limits import SAMPLE_VALUES_MAX

Reducer: TypeAlias = Callable[[list[Row], AggregationMemory], Value]


def count_rows(rows: list[Row], _budget: AggregationMemory) -> Value:
    return float(len(rows))


def _values(name: bytes, rows: list[Row], budget: AggregationMemory) -> Iterator[Value]:
    return (value for row in budget.each(rows) for value in elements(row.get(name)))


def _of_numbers(
    reduce: Callable[[list[float]], float], name: bytes, rows: list[Row], budget: AggregationMemory
) -> Value:
    numbers = (as_number(row.get(name)) for row in budget.each(rows))
    return reduce([number for number in numbers if number is not None])


def _numbers_and_elements(name: bytes, rows: list[Row], budget: AggregationMemory) -> list[float]:
    return [number for number in map(as_number, _values(name, rows, budget)) if number is not None]


def _deviation(name: bytes, rows: list[Row], budget: AggregationMemory) -> Value:
    numbers = _numbers_and_elements(name, rows, budget)
    if len(numbers) < 2:
        return 0.0
    mean = sum(numbers) / len(numbers)
    return math.sqrt(sum((each - mean) * (each - mean) for each in budget.each(numbers)) / (len(numbers) - 1))


def _quantile(name: bytes, share: float, rows: list[Row], budget: AggregationMemory) -> Value:
    numbers = budget.sorted(_numbers_and_elements(name, rows, budget), float)
    return numbers[max(math.ceil(share * len(numbers)) - 1, 0)] if numbers else math.nan


def _count_distinct(name: bytes, rows: list[Row], budget: AggregationMemory) -> Value:
    return float(len({row.get(name) for row in budget.each(rows)} - {None}))


def _first_by(
    name: bytes, by: bytes, is_descending: bool, rows: list[Row], budget: AggregationMemory
) -> Value:
    choose = max if is_descending else min
    return choose(budget.each(rows), key=partial(sort_key, by, is_descending)).get(name)


def _sample(name: bytes, size: int, rows: list[Row], budget: AggregationMemory) -> Value:
    random = SplitMix64(len(rows))
    return tuple(heapq.nsmallest(size, _values(name, rows, budget), key=lambda _: random.next()))


_OF_ONE_PROPERTY: Final[dict[bytes, Callable[[bytes, list[Row], AggregationMemory], Value]]] = {
    b"SUM": partial(_of_numbers, lambda numbers: sum(numbers) if numbers else math.nan),
    b"AVG": partial(_of_numbers, lambda numbers: sum(numbers) / len(numbers) if numbers else math.nan),
    b"MIN": partial(_of_numbers, lambda numbers: min(numbers, default=math.inf)),
    b"MAX": partial(_of_numbers, lambda numbers: max(numbers, default=-math.inf)),
    b"STDDEV": _deviation,
    b"COUNT_DISTINCT": _count_distinct,
    b"COUNT_DISTINCTISH": _count_distinct,
    b"TOLIST": lambda name, rows, budget: tuple(dict.fromkeys(_values(name, rows, budget))),
    b"FIRST_VALUE": lambda name, rows, _budget: rows[0].get(name),
}


def make_reducer(function: bytes, words: list[bytes], require: Callable[[bytes], bytes]) -> Reducer:
    """Return the reducer that REDUCE names.  `require` checks a property and returns its name."""
    number = as_number(words[1]) if len(words) > 1 else None
    match [word.upper() for word in (function, *words)]:
        case [b"COUNT"]:
            return count_rows
        case [name, _] if name in _OF_ONE_PROPERTY:
            return partial(_OF_ONE_PROPERTY[name], require(words[0]))
        case [b"QUANTILE", _, _] | [b"QUANTILE", _, _, _] if number is not None and 0 <= number <= 1:
            return partial(_quantile, require(words[0]), number)
        case [b"RANDOM_SAMPLE", _, _] if number is not None and 0 <= number <= SAMPLE_VALUES_MAX:
            return partial(_sample, require(words[0]), int(number))
        case [b"FIRST_VALUE", _, b"BY", _, *order] if order in ([], [b"ASC"], [b"DESC"]):
            return partial(_first_by, require(words[0]), require(words[2]), order == [b"DESC"])
    raise CommandError(b"Unsupported reducer or bad arguments for REDUCE %b" % function[:PREVIEW_BYTES_MAX])
