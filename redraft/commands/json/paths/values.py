"""JSON values as paths see them, and the limit on a command's work.

A value is None, a bool, an int, a float, a str, or a container.  Containers are lists and dicts, or lazy ones
that load their children on demand.  Paths use no other operations than those of the lazy ones.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Iterator
from typing import Any, Final, TypeAlias

from redraft.base.limits import JSON_STEPS_MAX, JSON_VALUES_MAX
from redraft.base.resp import CommandError
from redraft.storage.keyspace.budget import Budget

Value: TypeAlias = Any
Key: TypeAlias = str | int
"""The name of a member, or the index of an element."""
Location: TypeAlias = tuple[Key, ...]
"""The keys that lead from the root to a value; no index is negative."""

MISSING: Final = object()
"""In place of a value that does not exist."""

NOT_UTF_8: Final = b"ERR Couldn't parse as UTF-8 string"
TOO_MUCH_WORK: Final = b"ERR The command would take too many steps; use a path that visits fewer values"
COMPARED_PER_STEP: Final = 256
"""Characters of two strings."""


class LazyObject:
    """An object whose members are loaded on demand."""

    __slots__ = ()

    @abstractmethod
    def __len__(self) -> int: ...

    @abstractmethod
    def get(self, name: str, default: Value = None, /) -> Value:
        """Return the value of a member."""

    @abstractmethod
    def items(self) -> Iterator[tuple[str, Value]]:
        """Return the members in their order."""


class LazyArray:
    """An array whose elements are loaded on demand; an index is never negative or out of range."""

    __slots__ = ()

    @abstractmethod
    def __len__(self) -> int: ...

    @abstractmethod
    def __getitem__(self, index: int, /) -> Value: ...

    @abstractmethod
    def __iter__(self) -> Iterator[Value]: ...


OBJECTS: Final = (dict, LazyObject)
ARRAYS: Final = (list, LazyArray)
CONTAINERS: Final = (*OBJECTS, *ARRAYS)
NUMBERS: Final = (int, float)
"""For `type(value) in NUMBERS`: a bool is an instance of int."""

_SCALAR_NAMES: Final = {
    type(None): b"null",
    bool: b"boolean",
    int: b"integer",
    float: b"number",
    str: b"string",
}


class Work:
    """What one command may still do.  A step is about as much as looking at one value."""

    __slots__ = ("_budget", "_held_bytes", "regexes", "steps_left")

    def __init__(self, steps: int = JSON_STEPS_MAX, budget: Budget | None = None) -> None:
        self._budget = budget or Budget()
        self._held_bytes = 0
        self.steps_left = steps
        self.regexes: dict[tuple[str, bool], Any] = {}
        """Those that the command has paid for.  They end with it, so that steps depend on no earlier one."""

    def spend(self, steps: int) -> None:
        """Count steps that are about to be taken; raise CommandError if they are too many."""
        self.steps_left -= steps
        if self.steps_left < 0:
            raise CommandError(TOO_MUCH_WORK)

    def hold(self, size: int) -> None:
        """Ask the request's budget for `size` more bytes, which the command keeps until it ends."""
        self._held_bytes += size
        self._budget.need(self._held_bytes)

    def spend_on_string(self, string: str) -> None:
        """Count the steps of comparing a string."""
        self.spend(len(string) // COMPARED_PER_STEP)


def parsed_bytes(text: bytes) -> int:
    """Return about how much memory the value of a text takes, with the pieces in which it is stored."""
    containers = text.count(b"[") + 2 * text.count(b"{") + text.count(b'":')
    return 3 * len(text) + 32 * min(text.count(b","), JSON_VALUES_MAX) + 80 * min(containers, JSON_VALUES_MAX)


def type_name(value: Value) -> bytes:
    """Return the reply of JSON.TYPE."""
    return _SCALAR_NAMES.get(type(value)) or (b"object" if isinstance(value, OBJECTS) else b"array")


def equal(one: Value, other: Value, work: Work, *, exact: bool = False) -> bool:
    """Whether two values are equal, in whatever order their members are; if `exact`, 1 is not 1.0."""
    if not isinstance(one, CONTAINERS):
        if type(one) is str:
            work.spend_on_string(one)
        comparable = type(one) is type(other) or (
            not exact and type(one) in NUMBERS and type(other) in NUMBERS
        )
        return comparable and one == other
    if not isinstance(other, ARRAYS if isinstance(one, ARRAYS) else OBJECTS) or len(one) != len(other):
        return False
    for key, child in enumerate(one) if isinstance(one, ARRAYS) else one.items():
        work.spend(3)
        if isinstance(key, str):
            work.spend_on_string(key)
        if not equal(child, child_of(other, key), work, exact=exact):
            return False
    return True


def child_of(value: Value, key: Key) -> Value:
    """Return a member or an element, or MISSING; a negative index counts from the end."""
    if isinstance(key, str):
        return value.get(key, MISSING) if isinstance(value, OBJECTS) else MISSING
    if isinstance(value, ARRAYS) and -(length := len(value)) <= key < length:
        return value[key % length]
    return MISSING
