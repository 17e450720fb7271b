"""Loads the search libraries and grammars in a thread, because that can outlast an election timeout.

A node loads them on first use, and only search commands wait for them.
"""

from __future__ import annotations

from functools import cache
from importlib import import_module
from threading import Thread


def load_in_background() -> bool:
    """Start loading the search libraries if necessary, and return whether loading has finished."""
    return not _started_thread().is_alive()


@cache
def _started_thread() -> Thread:
    thread = Thread(target=_load, name="search-loader")
    thread.start()
    return thread


def _load() -> None:
    from redraft.search.expressions.compiler import Compiler  # noqa: PLC0415
    from redraft.search.queries import query_syntax  # noqa: PLC0415

    import_module("redraft.search.commands")
    import_module("Stemmer")
    for dialect in (1, 2):
        query_syntax.parse_tree("*", dialect, lambda: None)
    Compiler(lambda _name: None, lambda: None).compile(b"1")
