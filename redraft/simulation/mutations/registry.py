"""The registry of mutations, which break the code on purpose by temporarily replacing a function.

A mutation is active within its context manager, in this process and in processes forked from it.  Production
code knows nothing about mutations.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import NamedTuple


class Mutation(NamedTuple):
    """A deliberate bug, with the context manager that applies it."""

    name: str
    breaks: str
    """A sentence that states the rule that the mutation breaks."""
    context: Callable[[], AbstractContextManager[None]]


MUTATIONS: dict[str, Mutation] = {}


def mutation(breaks: str) -> Callable[[Callable[[], Iterator[None]]], Callable[[], Iterator[None]]]:
    """Register a generator function as a mutation, which is active while the generator is suspended."""

    def register(make: Callable[[], Iterator[None]]) -> Callable[[], Iterator[None]]:
        name = make.__name__.replace("_", "-")
        assert name not in MUTATIONS
        MUTATIONS[name] = Mutation(name, breaks, contextmanager(make))
        return make

    return register
