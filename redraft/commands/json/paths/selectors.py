"""The selectors of a JSONPath, each of which is applied to the previous one's results (RFC 9535 §2).

Work is charged before it is done, so a container that is too large is never loaded.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple, Protocol, TypeAlias

from redraft.base.apply_format import JSON_COMPARED_PER_STEP
from redraft.commands.json.paths.values import (
    ARRAYS,
    CONTAINERS,
    MISSING,
    OBJECTS,
    Key,
    Location,
    Value,
    Work,
    child_of,
)

Node: TypeAlias = "tuple[Value, Key, Node | None]"
"""A match of a JSONPath, as (value, name or index, parent node).  The root's parent is None."""


class Selector(Protocol):
    """One step of a JSONPath, such as a name, a slice or a filter."""

    def select(self, node: Node, root: Value, work: Work) -> Iterable[Node]:
        """Return the nodes that the selector matches under `node`."""


class Condition(Protocol):
    """The boolean expression of a JSONPath filter."""

    def holds(self, current: Value, root: Value, work: Work) -> bool:
        """Evaluate the condition, with `current` as `@` and `root` as `$`."""


class Child(NamedTuple):
    """The JSONPath selector `.name`, `['name']` or `[index]`."""

    key: Key

    def select(self, node: Node, _root: Value, work: Work) -> Iterable[Node]:
        value, key = node[0], self.key
        if isinstance(key, str):
            work.spend_on_string(key)
        if (child := child_of(value, key)) is MISSING:
            return ()
        return ((child, key if isinstance(key, str) else key % len(value), node),)


class Wildcard:
    """The JSONPath selector `.*` or `[*]`."""

    def select(self, node: Node, _root: Value, work: Work) -> Iterable[Node]:
        return [(child, key, node) for key, child in _children(node[0], work)]


class Slice(NamedTuple):
    """The JSONPath selector `[start:end:step]`."""

    start: int | None
    end: int | None
    step: int

    def select(self, node: Node, _root: Value, work: Work) -> Iterable[Node]:
        if not isinstance(array := node[0], ARRAYS):
            return ()
        indexes = range(len(array))[self.start : self.end : self.step]
        work.spend(len(indexes))
        return [(array[index], index, node) for index in indexes]


class Filter(NamedTuple):
    """The JSONPath selector `[?condition]`."""

    condition: Condition

    def select(self, node: Node, root: Value, work: Work) -> Iterable[Node]:
        holds = self.condition.holds
        return [(child, key, node) for key, child in _children(node[0], work) if holds(child, root, work)]


class Union(NamedTuple):
    """A comma-separated list of JSONPath selectors, as in `[0, 'name']`."""

    selectors: tuple[Selector, ...]

    def select(self, node: Node, root: Value, work: Work) -> Iterable[Node]:
        work.spend(2 * len(self.selectors))
        return [found for selector in self.selectors for found in selector.select(node, root, work)]


class Descent:
    """The JSONPath selector `..`, which selects a node and all containers below it in preorder."""

    def select(self, node: Node, _root: Value, work: Work) -> Iterable[Node]:
        found, waiting = [], [node]
        while waiting:
            found.append(parent := waiting.pop())
            work.spend(3)
            children = _children(parent[0], work)
            waiting += [(child, key, parent) for key, child in children if isinstance(child, CONTAINERS)][
                ::-1
            ]
        return found


def _children(value: Value, work: Work) -> Iterable[tuple[Key, Value]]:
    if not isinstance(value, CONTAINERS):
        return ()
    work.spend(len(value))
    return value.items() if isinstance(value, OBJECTS) else enumerate(value)


class Query:
    """A sequence of selectors.  `keys` is set if all are names or indexes, which match at most one value."""

    __slots__ = ("_key_steps", "keys", "selectors")

    def __init__(self, selectors: Sequence[Selector]) -> None:
        self.selectors = selectors
        keys = tuple(selector.key for selector in selectors if isinstance(selector, Child))
        self.keys = keys if len(keys) == len(selectors) else None
        self._key_steps = 1 + len(keys) + sum(len(str(key)) for key in keys) // JSON_COMPARED_PER_STEP

    def nodes(self, start: Value, root: Value, work: Work) -> list[Node]:
        """Return the nodes that the query selects, beginning at the value `start`."""
        nodes: list[Node] = [(start, 0, None)]
        for selector in self.selectors:
            work.spend(2 + 2 * len(nodes))
            nodes = [found for node in nodes for found in selector.select(node, root, work)]
        return nodes

    def values(self, start: Value, root: Value, work: Work) -> list[Value]:
        """Return the values that the query selects, without their locations."""
        if self.keys is None:
            return [node[0] for node in self.nodes(start, root, work)]
        work.spend(self._key_steps)
        for key in self.keys:
            start = child_of(start, key)
        return [] if start is MISSING else [start]


def location_of(node: Node) -> Location:
    """Return the names and indexes that lead from the document's root to a node."""
    keys = []
    _, key, parent = node
    while parent is not None:
        keys.append(key)
        _, key, parent = parent
    return tuple(keys[::-1])
