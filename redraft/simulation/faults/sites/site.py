"""What a site of rare outcomes is, and the means to write one."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from copy import copy
from functools import partial
from typing import Any, NamedTuple

from redraft.node.runtime.context import NodeContext

Method = Callable[..., Any]
LATE_MS = (10, 40, 150)
"""How much later than due a timer may fire."""
REPEAT_MS = (10, 150, 600, 2000)
"""How much later a call may be repeated.  By then, its replica may have another role, or be gone."""
SELDOM = (0.01, 0.05, 0.2)
OFTEN = (0.2, 0.5)
ALWAYS = (1.0,)


class Site(NamedTuple):
    owner: object
    attribute: str
    instead: Method
    """Is called with the run's random generator, the function, and its arguments."""
    probabilities: tuple[float, ...] = (0.05, 0.3, 1.0)


def returns(result: object) -> Method:
    return lambda *_arguments, **_options: result


@contextmanager
def changed(context: NodeContext, name: str, value: object) -> Iterator[None]:
    before = getattr(context, name)
    setattr(context, name, value)
    try:
        yield
    finally:
        setattr(context, name, before)


def setting(context: NodeContext, name: str, value: object) -> AbstractContextManager[None]:
    """Give a node another setting within the context, without checking its range."""
    config = copy(context.config)
    object.__setattr__(config, name, value)
    return changed(context, "config", config)


def repeat_later(rng: random.Random, method: Method, owner: Any, *arguments: object) -> None:
    """Act as if a message were duplicated, or a timer were set twice."""
    owner._context.scheduler.call_later(partial(method, owner, *arguments), rng.choice(REPEAT_MS))
    method(owner, *arguments)


def raises(error: Callable[[], Exception]) -> Method:
    def fail(*_arguments: object, **_options: object) -> None:
        raise error()

    return fail
