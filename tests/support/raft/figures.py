"""Logs in the notation of the Raft paper's figures."""

from __future__ import annotations

from redraft.raft.entry import Entry, EntryKind
from redraft.simulation.core.memory_log import MemoryLog


def entries_of(*terms: int) -> list[Entry]:
    """A log in the notation of the paper's figures: the terms of entries 1, 2, 3…"""
    return [Entry(term, index, EntryKind.BATCHES, b"") for index, term in enumerate(terms, 1)]


def terms_of(log: MemoryLog) -> list[int]:
    """The inverse of `entries_of`."""
    return [entry.term for entry in log.entries]
