"""A read-only view of a replica's keys, for structures that are derived from them.

The view has a work budget of its own and a clock that stays at 0, so no key or field appears expired.  It
sets nothing in the keyspace, and it lacks the methods with which commands write.
"""

from __future__ import annotations

from typing import cast

from redraft.commands.context import Context
from redraft.storage.keyspace.budget import RequestBudget
from redraft.storage.keyspace.keyspace import Keyspace


class KeyspaceView:
    __slots__ = ("budget", "engine")
    now_ms = 0
    journal = ()

    def __init__(self, keyspace: Keyspace) -> None:
        self.engine, self.budget = keyspace.engine, RequestBudget()

    def find(self, slot: int, key: bytes) -> bytes | None:
        return self.engine.get(slot, key)


def reading_context(keyspace: Keyspace) -> Context:
    """Return a context in which the code of the data types reads through a view."""
    return Context(cast("Keyspace", KeyspaceView(keyspace)))
