"""Evaluates the expressions in JSONPath filters.

An operand evaluates to any number of values.  As in RedisJSON, a comparison is true if it is true for any
pair of values, so it is false if an operand has none.  `!=` is the negation of `==`.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NamedTuple, Protocol

from redraft.commands.json.paths import regex
from redraft.commands.json.paths.selectors import Condition, Query
from redraft.commands.json.paths.values import CONTAINERS, NUMBERS, Value, Work, equal

Relation = Callable[[Value, Value, Work], bool]


class Operand(Protocol):
    """An operand in a JSONPath filter: one side of a comparison, or a function's argument."""

    def values(self, current: Value, root: Value, work: Work) -> Sequence[Value]:
        """Evaluate the operand, with `current` as `@` and `root` as `$`."""


class Literal(NamedTuple):
    """A literal in a JSONPath filter: a number, a string, `true`, `false` or `null`."""

    value: Value

    def values(self, _current: Value, _root: Value, _work: Work) -> Sequence[Value]:
        return (self.value,)


class Subquery(NamedTuple):
    """A path that begins with `@` or `$`.  As a condition, it holds if it selects anything."""

    query: Query
    is_relative: bool

    def values(self, current: Value, root: Value, work: Work) -> Sequence[Value]:
        return self.query.values(current if self.is_relative else root, root, work)

    def holds(self, current: Value, root: Value, work: Work) -> bool:
        return bool(self.values(current, root, work))


class Call(NamedTuple):
    """A call of `length`, `count` or `value` in a filter."""

    function: Callable[[Sequence[Value]], Sequence[Value]]
    argument: Operand

    def values(self, current: Value, root: Value, work: Work) -> Sequence[Value]:
        work.spend(2)
        return self.function(self.argument.values(current, root, work))


class Comparison(NamedTuple):
    """A filter condition that compares two operands or matches one against a regular expression."""

    left: Operand
    relation: Relation
    right: Operand

    def holds(self, current: Value, root: Value, work: Work) -> bool:
        lefts, rights = self.left.values(current, root, work), self.right.values(current, root, work)
        work.spend(2 + 2 * len(lefts) * len(rights))
        for left in lefts:
            for right in rights:
                if self.relation(left, right, work):
                    return True
        return False


class Not(NamedTuple):
    """The negation of a filter condition, written `!condition`."""

    condition: Condition

    def holds(self, current: Value, root: Value, work: Work) -> bool:
        work.spend(1)
        return not self.condition.holds(current, root, work)


class Junction(NamedTuple):
    """Filter conditions joined by `&&` or `||`, with short-circuit evaluation."""

    conditions: tuple[Condition, ...]
    deciding: bool
    """The result that short-circuits the evaluation: True for `||`, and False for `&&`."""

    def holds(self, current: Value, root: Value, work: Work) -> bool:
        work.spend(1)
        for condition in self.conditions:
            if condition.holds(current, root, work) is self.deciding:
                return self.deciding
        return not self.deciding


def _ordered(compare: Callable[[Value, Value], bool], left: Value, right: Value, work: Work) -> bool:
    """Evaluate an inequality, which is false except for scalars of one type.

    Strings compare by code point.
    """
    kind = type(left)
    if kind in NUMBERS:
        return type(right) in NUMBERS and compare(left, right)
    if kind is not type(right) or isinstance(left, CONTAINERS):
        return False
    if kind is str:
        work.spend_on_string(left)
    return compare(0, 0) if left is None else compare(left, right)


def _matches(text: Value, pattern: Value, work: Work, *, whole: bool = False) -> bool:
    return type(text) is str and type(pattern) is str and regex.matches(pattern, text, work, whole=whole)


def _length(values: Sequence[Value]) -> Sequence[Value]:
    return [len(values[0])] if len(values) == 1 and isinstance(values[0], (str, *CONTAINERS)) else ()


RELATIONS: Final[dict[str, Relation]] = {
    "==": equal,
    "<=": partial(_ordered, operator.le),
    ">=": partial(_ordered, operator.ge),
    "<": partial(_ordered, operator.lt),
    ">": partial(_ordered, operator.gt),
    "=~": _matches,
}
MATCHERS: Final[dict[str, Relation]] = {"search": _matches, "match": partial(_matches, whole=True)}
"""The filter functions that return a truth value (RFC 9535 §2.4)."""
FUNCTIONS: Final[dict[str, Callable[[Sequence[Value]], Sequence[Value]]]] = {
    "length": _length,
    "count": lambda values: [len(values)],
    "value": lambda values: values if len(values) == 1 else (),
}
"""The filter functions whose results can be used as operands."""
