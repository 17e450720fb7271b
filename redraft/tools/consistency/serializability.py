"""Checks that a history of transactions over several keys is strictly serializable.

There must be a total order of transactions in which each reads what the earlier ones wrote, and which agrees
with real time: a transaction that ended before another began comes first.  As in Elle (Kingsbury and Alvaro,
2020), transactions append unique values to lists, so a read reveals the order of all writes to its key.
Transaction B then depends on transaction A in these cases:

    ww    B appended to a key right after A
    wr    B read what A wrote
    rw    B wrote a value that A's read did not see yet
    time  B began after A ended, or follows A in a pipeline

A dependency cycle is an anomaly, named after the weakest kinds of dependency that form it:

    G0            ww only: writes are interleaved
    G1c           ww and wr: transactions see each other's writes
    G-single      one rw: read skew, or a lost update
    G2            several rw: write skew
    G-real-time   no cycle without time: a stale read

Two anomalies need no cycle: `G1a`, a read of what a failed transaction wrote, and `order`, two reads that
disagree about the order of writes.

The check is a pure function.  Its time is proportional to the history's length times the lists' length.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict, deque
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from enum import Enum
from graphlib import CycleError, TopologicalSorter
from itertools import pairwise
from typing import Final, NamedTuple

from redraft.tools.consistency.history import Outcome


class Append(NamedTuple):
    """Appends a value that no other operation appends to this key."""

    key: str
    value: str


class Read(NamedTuple):
    """A read of a whole list, with the values that it returned."""

    key: str
    values: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class ObservedTransaction:
    """Operations that take effect together, at one moment between `start` and `end` (see `Outcome`)."""

    operations: tuple[Append | Read, ...]
    start: float
    end: float = float("inf")
    outcome: Outcome = Outcome.UNKNOWN
    follows: tuple[int, ...] = ()
    """The positions in the history of those that must have taken effect earlier, although they overlap."""


class Dependency(Enum):
    """Why one transaction comes before another one."""

    WW = "ww"
    WR = "wr"
    RW = "rw"
    TIME = "time"


class Anomaly(NamedTuple):
    """A serializability violation, with the transactions involved and the dependencies between them."""

    name: str
    transactions: tuple[ObservedTransaction, ...]
    dependencies: tuple[Dependency, ...] = ()

    def __str__(self) -> str:
        lines = [f"\n    {transaction}" for transaction in self.transactions]
        for at, dependency in enumerate(self.dependencies):
            lines[at] += f"\n        --{dependency.value}-->"
        return self.name + "".join(lines)


_DATA: Final = frozenset((Dependency.WW, Dependency.WR, Dependency.RW))
_LEVELS: Final = (
    frozenset((Dependency.WW,)),
    frozenset((Dependency.WW, Dependency.WR)),
    _DATA,
    _DATA | {Dependency.TIME},
)

Edges = defaultdict[int, dict[int, Dependency]]
"""The dependency graph: maps a transaction's number to its dependents.

Negative numbers stand for points in time.
"""


def find_anomaly(history: Iterable[ObservedTransaction]) -> Anomaly | None:
    """Return an anomaly in a history, or None if the history is strictly serializable."""
    transactions = list(history)
    writers: dict[Append, int] = {}
    for number, transaction in enumerate(transactions):
        for operation in transaction.operations:
            if isinstance(operation, Append):
                assert operation not in writers, f"{operation} was appended twice"
                writers[operation] = number
    orders, anomaly = _orders(transactions, writers)
    if anomaly is not None:
        return anomaly
    edges = _data_edges(transactions, writers, orders)
    _add_time(edges, transactions)
    for level in _LEVELS:
        graph = {node: [other for other in own if own[other] in level] for node, own in edges.items()}
        try:
            TopologicalSorter(graph).prepare()
        except CycleError as found:
            # The largest vertex is a transaction, because points in time are negative.
            start = max(found.args[1])
            return _describe(_shortest_cycle(graph, start), edges, level, transactions)
    return None


def _orders(
    transactions: list[ObservedTransaction], writers: dict[Append, int]
) -> tuple[dict[str, tuple[str, ...]], Anomaly | None]:
    """Return each key's write order, taken from its longest read, and any anomaly in the reads."""
    longest: dict[str, tuple[tuple[str, ...], ObservedTransaction]] = {}
    for transaction in transactions:
        if transaction.outcome is not Outcome.OK:
            continue
        for operation in transaction.operations:
            if isinstance(operation, Append):
                continue
            key, values = operation
            known, witness = longest.get(key, ((), transaction))
            shorter, longer = sorted((known, values), key=len)
            if longer[: len(shorter)] != shorter:
                return {}, Anomaly("order", (witness, transaction))
            if len(values) > len(known) or key not in longest:
                longest[key] = (values, transaction)
    for key, (values, reader) in longest.items():
        for value in values:
            writer = writers.get(Append(key, value))
            if writer is None or len(set(values)) != len(values):
                return {}, Anomaly("order", (reader,))
            if transactions[writer].outcome is Outcome.FAILED:
                return {}, Anomaly("G1a", (transactions[writer], reader))
    return {key: values for key, (values, _reader) in longest.items()}, None


def _data_edges(
    transactions: list[ObservedTransaction], writers: dict[Append, int], orders: dict[str, tuple[str, ...]]
) -> Edges:
    edges: Edges = defaultdict(dict)

    def add(before: int, after: int, dependency: Dependency) -> None:
        if before != after:
            edges[before].setdefault(after, dependency)

    read = {writers[Append(key, value)] for key, order in orders.items() for value in order}
    unread: defaultdict[str, list[int]] = defaultdict(list)
    for (key, value), writer in writers.items():
        took_effect = transactions[writer].outcome is Outcome.OK or writer in read
        if took_effect and value not in orders.get(key, ()):
            unread[key].append(writer)
    for key, order in orders.items():
        by = [writers[Append(key, value)] for value in order]
        for before, after in pairwise(by):
            add(before, after, Dependency.WW)
        for later in unread[key] if by else ():
            add(by[-1], later, Dependency.WW)
    for number, transaction in enumerate(transactions):
        if transaction.outcome is not Outcome.OK:
            continue
        own: defaultdict[str, int] = defaultdict(int)  # Count the transaction's own appends so far, per key.
        for operation in transaction.operations:
            if isinstance(operation, Append):
                own[operation.key] += 1
                continue
            key, values = operation
            found = values[: len(values) - own[key]]
            if found:
                add(writers[Append(key, found[-1])], number, Dependency.WR)
            if len(values) < len(orders[key]):
                add(number, writers[Append(key, orders[key][len(values)])], Dependency.RW)
            else:
                for later in unread[key]:
                    add(number, later, Dependency.RW)
    return edges


def _add_time(edges: Edges, transactions: list[ObservedTransaction]) -> None:
    """Add real-time edges to the dependency graph.

    Each end time is a vertex, with edges to the next end time and to the transactions that began in between.
    """
    ended = sorted(
        (transaction.end, number)
        for number, transaction in enumerate(transactions)
        if transaction.outcome is Outcome.OK
    )
    for at, (_end, number) in enumerate(ended):
        edges[number][-1 - at] = Dependency.TIME
        if at:
            edges[-at][-1 - at] = Dependency.TIME
    for number, transaction in enumerate(transactions):
        before = bisect_left(ended, (transaction.start, -1))
        if before and transaction.outcome is not Outcome.FAILED:
            edges[-before].setdefault(number, Dependency.TIME)
        for earlier in transaction.follows:
            edges[earlier].setdefault(number, Dependency.TIME)


def _shortest_cycle(graph: dict[int, list[int]], start: int) -> list[int]:
    """Return the shortest dependency cycle through the transaction `start`."""
    came_from: dict[int, int] = {}
    queue = deque([start])
    while start not in came_from:
        node = queue.popleft()
        for other in graph.get(node, ()):
            if other not in came_from:
                came_from[other] = node
                queue.append(other)
    cycle = [came_from[start]]
    while cycle[-1] != start:
        cycle.append(came_from[cycle[-1]])
    return cycle[::-1]


def _describe(
    cycle: list[int], edges: Edges, level: Collection[Dependency], transactions: list[ObservedTransaction]
) -> Anomaly:
    """Convert a dependency cycle into an anomaly, omitting the vertices that stand for points in time."""
    dependencies = [edges[node][other] for node, other in zip(cycle, cycle[1:] + cycle[:1], strict=True)]
    on_cycle = [(node, dependency) for node, dependency in zip(cycle, dependencies, strict=True) if node >= 0]
    anti = dependencies.count(Dependency.RW)
    name = {_LEVELS[0]: "G0", _LEVELS[1]: "G1c", _DATA: "G-single" if anti == 1 else "G2"}.get(
        frozenset(level), "G-real-time"
    )
    return Anomaly(
        name,
        tuple(transactions[node] for node, _dependency in on_cycle),
        tuple(dependency for _node, dependency in on_cycle),
    )
