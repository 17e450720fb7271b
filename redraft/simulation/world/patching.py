"""Temporarily patches production code, to lower limits, to watch it for checkers, and to mutate it."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Any

from redraft.base import rare_states


@contextmanager
def unobserved() -> Iterator[None]:
    """Keep the production code that a checker runs out of the trace and the counts of rare states."""
    level = logging.root.manager.disable
    logging.disable()
    try:
        with replaced(rare_states, observers=[]), unwrapped():
            yield
    finally:
        logging.disable(level)


@contextmanager
def replaced(owner: Any, **functions: Any) -> Iterator[None]:
    """Replace attributes of `owner` within the context.  Raise KeyError if an attribute doesn't exist."""
    originals = {name: owner.__dict__[name] for name in functions}
    for name, function in functions.items():
        setattr(owner, name, function)
    try:
        yield
    finally:
        for name, original in originals.items():
            setattr(owner, name, original)


class _Wrappers:
    are_on = True


def unwrapped() -> AbstractContextManager[None]:
    """Bypass all wrappers within the context, for nodes or states that are not part of the run's cluster."""
    return replaced(_Wrappers, are_on=False)


def wrapped(owner: Any, **wrappers: Callable[..., Any]) -> AbstractContextManager[None]:
    """Wrap methods or properties within the context.  A wrapper gets the method and the call's arguments."""

    def wrap(method: Any, wrapper: Callable[..., Any]) -> Any:
        if isinstance(method, property):
            return property(wrap(method.fget, wrapper))

        def call(*args: Any, **kwargs: Any) -> Any:
            return wrapper(method, *args, **kwargs) if _Wrappers.are_on else method(*args, **kwargs)

        return call

    return replaced(owner, **{name: wrap(vars(owner)[name], wrapper) for name, wrapper in wrappers.items()})
