"""Temporarily patches production code, to lower limits in runs and to replace functions in mutations."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from redraft.base import rare_states


@contextmanager
def unobserved() -> Iterator[None]:
    """Keep the production code that a checker runs out of the trace and the counts of rare states."""
    level = logging.root.manager.disable
    logging.disable()
    try:
        with replaced(rare_states, observers=[]):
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
