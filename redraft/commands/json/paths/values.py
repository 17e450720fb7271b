"""The in-memory representation of JSON values, and the limit on a JSON command's work.

A value is None, a bool, an int, a float, a str or a container.  A container is a list or dict, or a lazy
equivalent that loads its children on demand.  Paths use only operations that the lazy containers support.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Iterator
from typing import Any, Final, TypeAlias

from redraft.base.apply_format import JSON_COMPARED_PER_STEP, JSON_STEPS_MAX, JSON_VALUES_MAX
from redraft.base.resp import CommandError
from redraft.storage.keyspace.budget import RequestBudget

Value: TypeAlias = Any
Key: TypeAlias = str | int
"""The name of an object's member, or the index of an array's element."""
Location: TypeAlias = tuple[Key, ...]
"""The names and non-negative indexes that lead from a document's root to a value."""

MISSING: Final = object()
"""The sentinel for a value that does not exist, as opposed to JSON's null."""

NOT_UTF_8: Final = b"ERR Couldn't parse as UTF-8 string"
TOO_MUCH_WORK: Final = b"ERR The command would take too many steps; use a path that visits fewer values"


class LazyObject:
    """An object whose members are loaded on demand."""

    __slots__ = ()

    @abstractmethod
    def __len__(self) -> int: ...

    @abstractmethod
    def get(self, name: str, default: Value = None, /) -> Value:
        """Return the value of the object's member `name`, or `default` if it is missing."""

    @abstractmethod
    def items(self) -> Iterator[tuple[str, Value]]:
        """Iterate over the object's (name, value) pairs in insertion order."""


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
"""The numeric types.  Test with `type(value) in NUMBERS`, because `isinstance` would accept a bool."""

_SCALAR_NAMES: Final = {
    type(None): b"null",
    bool: b"boolean",
    int: b"integer",
    float: b"number",
    str: b"string",
}


class Work:
    """The remaining work allowance of one JSON command.  A step is roughly the cost of visiting one value."""

    __slots__ = ("_budget", "_held_bytes", "regexes", "steps_left")

    def __init__(self, steps: int = JSON_STEPS_MAX, budget: RequestBudget | None = None) -> None:
        self._budget = budget or RequestBudget()
        self._held_bytes = 0
        self.steps_left = steps
        self.regexes: dict[tuple[str, bool], Any] = {}
        """The regexes that this command has compiled.

        Commands do not share them, so that the work charged never depends on earlier commands.
        """

    def spend(self, steps: int) -> None:
        """Charge for work that is about to be done.  Raises CommandError if the limit is exceeded."""
        self.steps_left -= steps
        if self.steps_left < 0:
            raise CommandError(TOO_MUCH_WORK)

    def hold(self, size: int) -> None:
        """Charge the request's memory budget for `size` more bytes, until the command ends."""
        self._held_bytes += size
        self._budget.need(self._held_bytes)

    def spend_on_string(self, string: str) -> None:
        """Charge for the work of comparing a string."""
        self.spend(len(string) // JSON_COMPARED_PER_STEP)


def parsed_bytes(text: bytes) -> int:
    """Estimate the memory needed to parse JSON text and split it into stored pieces."""
    containers = text.count(b"[") + 2 * text.count(b"{") + text.count(b'":')
    return 3 * len(text) + 32 * min(text.count(b","), JSON_VALUES_MAX) + 80 * min(containers, JSON_VALUES_MAX)


def type_name(value: Value) -> bytes:
    """Return the name that JSON.TYPE reports for a value."""
    return _SCALAR_NAMES.get(type(value)) or (b"object" if isinstance(value, OBJECTS) else b"array")


def equal(one: Value, other: Value, work: Work, *, exact: bool = False) -> bool:
    """Return whether two JSON values are equal, ignoring member order.  With `exact`, 1 differs from 1.0."""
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
    """Return a JSON container's child by name or index, or MISSING.  A negative index counts from the end."""
    if isinstance(key, str):
        return value.get(key, MISSING) if isinstance(value, OBJECTS) else MISSING
    if isinstance(value, ARRAYS) and -(length := len(value)) <= key < length:
        return value[key % length]
    return MISSING
