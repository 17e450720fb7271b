"""What each node has written and synced, and the invariants of these logs.

The checker doesn't trust the nodes, and compares what they reported as durable with what recovery finds.

- Log matching: entries with the same index and term are equal, and so are the entries before them.
- The saved term never decreases.
- Recovery finds all groups' logs as of a single flush, no older than the last one reported as durable.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from typing import NamedTuple

from redraft.raft.entry import Entry, HardState
from redraft.raft.log_view import LogView
from redraft.simulation.world.violations import Checker, ViolationError


class LogState(NamedTuple):
    """The log of a group at one moment: its terms as (first index, term) pairs, and the hard state."""

    first_index: int
    last_index: int
    runs: tuple[tuple[int, int], ...]
    hard_state: HardState

    def term(self, index: int) -> int:
        """Return the term of an entry, or 0 if there is none."""
        if not index or index > self.last_index:
            return 0
        for first, term in reversed(self.runs):
            if first <= index:
                return term
        return 0

    def holds(self, index: int, term: int) -> bool:
        """Return whether the log contains the entry or has compacted it."""
        return index < self.first_index or self.term(index) == term


EMPTY = LogState(1, 0, (), HardState())


class NodeLogs:
    """The logs of a node by group, across all its processes."""

    __slots__ = ("durable", "flushed", "log_ends", "logs")

    def __init__(self) -> None:
        self.logs: dict[int, LogState] = {}
        self.log_ends: dict[int, tuple[int, int, int, HardState]] = {}
        """A cheap fingerprint of each group's log, which avoids reexamining unchanged logs."""
        self.durable: dict[int, LogState] = {}
        self.flushed: deque[tuple[int, dict[int, LogState]]] = deque()
        """The flushes that aren't durable yet, each as (sequence number, logs of all groups)."""


class LogInvariants:
    def __init__(self) -> None:
        self._entries: dict[int, dict[tuple[int, int], tuple[int, Entry]]] = {}
        """Maps each group and (index, term) to the previous entry's term and the entry."""
        self._nodes: dict[int, NodeLogs] = {}

    def _node(self, number: int) -> NodeLogs:
        node = self._nodes.get(number)
        if node is None:
            node = self._nodes[number] = NodeLogs()
        return node

    def flushed(self, number: int, sequence: int, views: Iterable[tuple[int, LogView]]) -> None:
        """Record a node's logs as of flush number `sequence`, which isn't durable yet."""
        node = self._node(number)
        changed, log_ends = False, node.log_ends
        for group, view in views:
            ends = (view.first_index, view.last_index, view.term(view.last_index), view.hard_state)
            if ends == log_ends.get(group):
                continue
            log_ends[group] = ends
            known = node.logs.get(group, EMPTY)
            state = self._observe(group, known, view)
            if state is not known:
                node.logs[group] = state
                changed = True
        if changed:
            node.flushed.append((sequence, dict(node.logs)))

    def durable(self, number: int, sequence: int) -> None:
        """Record that a node's log has reported all flushes up to `sequence` as durable."""
        node = self._node(number)
        flushed = node.flushed
        while flushed and flushed[0][0] <= sequence:
            node.durable = flushed.popleft()[1]

    def recovered(self, number: int, views: Iterable[tuple[int, LogView]]) -> None:
        """Check the logs that a node recovered after a crash."""
        node = self._node(number)
        candidates = [node.durable, *(logs for _sequence, logs in node.flushed)]
        self.started(number, views)
        found = node.logs
        Checker.RECOVERY.require(
            any(_same(found, logs) for logs in candidates),
            f"node {number} recovered a log that differs from every flush since the last durable one:"
            f" recovered {_brief(found)}, durable {_brief(candidates[0])}",
        )

    def started(self, number: int, views: Iterable[tuple[int, LogView]]) -> None:
        """Record the logs with which a process starts."""
        node = self._node(number)
        node.logs = {group: self._observe(group, EMPTY, view) for group, view in views}
        node.durable = dict(node.logs)
        node.flushed.clear()
        node.log_ends.clear()

    def _observe(self, group: int, known: LogState, view: LogView) -> LogState:
        last_index, hard_state, first_index = view.last_index, view.hard_state, view.first_index
        if (
            last_index == known.last_index
            and first_index == known.first_index
            and view.term(last_index) == known.term(last_index)
        ):
            return known if hard_state == known.hard_state else LogState(*known[:3], hard_state)
        Checker.ELECTIONS.require(
            hard_state.term >= known.hard_state.term, f"group {group}: the saved term decreased"
        )
        low = first_index - 1
        same = min(last_index, known.last_index)
        while same > low and known.term(same) != view.term(same):
            same -= 1
        if same <= low:
            same = low
            runs = [(low, view.term(low))]
        else:
            runs = [run for run in known.runs if run[0] <= same]
        if same < last_index:
            self._add_entries(group, view, same, runs)
        return LogState(first_index, last_index, tuple(runs), hard_state)

    def _add_entries(self, group: int, view: LogView, after: int, runs: list[tuple[int, int]]) -> None:
        """Check log matching: equal index and term mean equal entries, and equal previous terms."""
        entries = self._entries.setdefault(group, {})
        previous = view.term(after)
        index = after + 1
        while index <= view.last_index:
            for entry in view.slice(index, view.last_index + 1, 1 << 20):
                place = (entry.index, entry.term)
                seen = entries.setdefault(place, (previous, entry))
                if seen != (previous, entry):
                    raise ViolationError(
                        Checker.LOGS, f"group {group}: two entries at index and term {place}"
                    )
                if not runs or runs[-1][1] != entry.term:
                    runs.append((entry.index, entry.term))
                previous = entry.term
                index += 1


def _same(found: dict[int, LogState], logs: dict[int, LogState]) -> bool:
    groups = sorted(found.keys() | logs.keys())
    return all(_alike(found.get(group, EMPTY), logs.get(group, EMPTY)) for group in groups)


def _alike(one: LogState, other: LogState) -> bool:
    if one.first_index != other.first_index or one.last_index != other.last_index:
        return False
    if one.hard_state != other.hard_state:
        return False
    return one.term(one.last_index) == other.term(other.last_index)


def _brief(logs: dict[int, LogState]) -> str:
    return "; ".join(
        f"group {group}: {log.first_index}..{log.last_index} of term {log.term(log.last_index)},"
        f" {tuple(log.hard_state)}"
        for group, log in sorted(logs.items())
    )
