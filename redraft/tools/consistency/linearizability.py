"""Checks whether a history is linearizable, with the algorithm of Wing and Gong and Lowe's memoization.

This module checks registers and counters.  `append_checker` handles append-only keys, which need no search.
Histories may come from simulated or real clusters.

Linearizability is local (Herlihy and Wing, theorem 1): a history is linearizable if each key's history is, so
each key is searched separately.  A *configuration* of the search is the set of operations linearized so far
and the key's value after them.  The next operation may be any that began before all other remaining
operations ended.  No configuration is visited twice.  Configurations are compact: all operations before index
`first` are linearized, and a bit mask, `window`, marks the later ones that are.

An UNKNOWN operation may take effect once at any time after its start, or never.  Each would double the search
space, so these facts are applied first:

- A write whose value was never read can be omitted, since values are unique (which is checked).
- A write whose value was read took effect before that read ended.
- Among equal increments, the one that began first can stand in for the others.

The check is a pure function.  With few concurrent clients, it takes time linear in the history's length.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import replace

from redraft.tools.consistency.append_checker import check_appends
from redraft.tools.consistency.history import Kind, Operation, Outcome, Violation

CONFIGURATIONS_MAX = 1_000_000
State = str | int | None
Configuration = tuple[int, int, int, State]


class SearchTooLargeError(Exception):
    """The history has too many concurrent operations to be checked."""


def violations(history: Iterable[Operation], initial: State = None) -> list[Violation]:
    """Return a violation for each key whose history is not linearizable."""
    keys: defaultdict[str, list[Operation]] = defaultdict(list)
    for operation in history:
        keys[operation.key].append(operation)
    found = (check_key(key, operations, initial) for key, operations in sorted(keys.items()))
    return [violation for violation in found if violation is not None]


def check_key(
    key: str,
    operations: Iterable[Operation],
    initial: State = None,
    configurations_max: int = CONFIGURATIONS_MAX,
) -> Violation | None:
    """Return why the history of a key is not linearizable, or None if it is; raises SearchTooLargeError."""
    operations = list(operations)
    if any(operation.kind is Kind.APPEND for operation in operations):
        return check_appends(key, operations)
    return _Search(key, _settle_unknown_writes(operations), initial).run(configurations_max)


def _settle_unknown_writes(operations: list[Operation]) -> list[Operation]:
    """Drop operations with no visible effect, and resolve writes whose outcome is unknown.

    If such a write's value was read, the write is treated as successful and as ending with the first read.
    """
    first_read_end: dict[State, float] = {}
    writes: defaultdict[State, int] = defaultdict(int)
    increments = False
    for operation in operations:
        if operation.outcome is Outcome.FAILED:
            continue
        if operation.kind is Kind.WRITE:
            writes[operation.argument] += 1
        elif operation.kind is Kind.INCREMENT:
            increments = True
        elif operation.outcome is Outcome.OK:
            known = first_read_end.get(operation.result, float("inf"))
            first_read_end[operation.result] = min(known, operation.end)
    settled = []
    for operation in operations:
        if operation.outcome is Outcome.FAILED:
            continue
        if operation.outcome is Outcome.UNKNOWN:
            if operation.kind is Kind.READ:
                continue
            if operation.kind is Kind.WRITE and not increments and writes[operation.argument] == 1:
                end = first_read_end.get(operation.argument)
                if end is None:
                    continue
                # Detach the write from its session, because it may take effect after the session's later
                # operations.
                settled.append(replace(operation, outcome=Outcome.OK, end=end, session=-1))
                continue
        settled.append(operation)
    return settled


class _Search:
    """A depth-first search for a linearization of one key's history."""

    def __init__(self, key: str, operations: list[Operation], initial: State) -> None:
        self.key = key
        self.initial = initial
        by_start = sorted(operations, key=lambda operation: (operation.start, operation.number))
        self.known = [operation for operation in by_start if operation.outcome is Outcome.OK]
        self.unknown = [operation for operation in by_start if operation.outcome is Outcome.UNKNOWN]
        self.before = self._session_order()

    def _session_order(self) -> list[int]:
        """Return, for each successful operation, the index of its predecessor in its session, or -1."""
        last: dict[int, int] = {}
        before = [-1] * len(self.known)
        in_order = sorted(range(len(self.known)), key=lambda at: self.known[at].number)
        for at in in_order:
            session = self.known[at].session
            if session >= 0:
                before[at] = last.get(session, -1)
                last[session] = at
        return before

    def run(self, configurations_max: int) -> Violation | None:
        start = (0, 0, 0, self.initial)
        seen = {start}
        stack = [(start, self._next(start))]
        deepest = start
        while stack:
            configuration, following = stack[-1]
            if configuration[0] == len(self.known):
                return None
            if _depth(configuration) > _depth(deepest):
                deepest = configuration
            for candidate in following:
                if candidate not in seen:
                    seen.add(candidate)
                    stack.append((candidate, self._next(candidate)))
                    break
            else:
                stack.pop()
            if len(seen) > configurations_max:
                raise SearchTooLargeError(f"{self.key}: {len(seen)} configurations")
        first, window, _, state = deepest
        return Violation(
            self.key,
            f"after {_depth(deepest)} of {len(self.known)} operations, in state {state!r}, none of these can"
            " be the next",
            tuple(self.known[at] for at in self._open(first, window)),
        )

    def _open(self, first: int, window: int) -> list[int]:
        """Return the operations that can be linearized next without violating real-time or session order."""
        known = self.known
        found = []
        ends = float("inf")
        for at in range(first, len(known)):
            operation = known[at]
            if operation.start > ends:
                break
            if not window >> (at - first) & 1:
                found.append(at)
                ends = min(ends, operation.end)
        return [at for at in found if (before := self.before[at]) < first or window >> (before - first) & 1]

    def _next(self, configuration: Configuration) -> Iterator[Configuration]:
        first, window, unknown, state = configuration
        open_ = self._open(first, window)
        for at in open_:
            # A read that matches the current value changes nothing, so no other order needs to be tried.
            if self.known[at].kind is Kind.READ and self.known[at].result == state:
                yield (*_mark(first, window, at), unknown, state)
                return
        ends = float("inf")
        for at in open_:
            operation = self.known[at]
            ends = min(ends, operation.end)
            possible, after = _apply(operation, state)
            if possible:
                yield (*_mark(first, window, at), unknown, after)
        tried = set()
        for position, operation in enumerate(self.unknown):
            if operation.start > ends:
                break
            same = (operation.kind, operation.argument)
            if not unknown >> position & 1 and same not in tried:
                tried.add(same)
                yield first, window, unknown | 1 << position, _effect(operation, state)


def _depth(configuration: Configuration) -> int:
    return configuration[0] + configuration[1].bit_count()


def _mark(first: int, window: int, at: int) -> tuple[int, int]:
    window |= 1 << (at - first)
    done = (~window & (window + 1)).bit_length() - 1  # Count the trailing one bits.
    return first + done, window >> done


def _effect(operation: Operation, state: State) -> State:
    if operation.kind is Kind.INCREMENT:
        assert isinstance(operation.argument, int)
        return int(state or 0) + operation.argument
    return operation.argument


def _apply(operation: Operation, state: State) -> tuple[bool, State]:
    """Return whether an operation's result is possible in the given state, and the resulting state."""
    if operation.kind is Kind.READ:
        return operation.result == state, state
    after = _effect(operation, state)
    return operation.kind is Kind.WRITE or operation.result == after, after
