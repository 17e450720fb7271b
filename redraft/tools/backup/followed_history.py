"""Keeps a reader of the groups' logs within one history of the cluster (`redraft.raft.history`).

The reader learns where the logs end from BACKUP-NEWS or BACKUP-INSTANT, which check that its positions lead
there.  Each BACKUP-LOG then names such an end, so that only a replica of the same history supplies entries.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from redraft.raft.history import Position
from redraft.tools.backup.manifest import BackupError
from redraft.tools.backup.sources import Sources
from redraft.tools.client import RefusedError


class DivergedError(BackupError):
    """The cluster's history doesn't contain what was read from it, so the reader must start again."""

    def __init__(self) -> None:
        super().__init__(
            "The cluster's history does not continue what was copied from it. "
            "Its disks may have been rolled back or cloned."
        )


@contextmanager
def noticing_divergence() -> Iterator[None]:
    """Turn a node's -DIVERGED reply into DivergedError."""
    try:
        yield
    except RefusedError as error:
        if error.reply.startswith("DIVERGED"):
            raise DivergedError from error
        raise


class FollowedHistory:
    """Remembers where the cluster last said that its logs end."""

    def __init__(self, sources: Sources) -> None:
        self._sources = sources
        self._ends: dict[int, Position] = {}

    def ask(self, call: Callable[..., Any], positions: Mapping[int, Position], *, ends_at: int = 0) -> Any:
        """Ask where the logs end.  Raises DivergedError unless `positions` and the previous ends lead there.

        `call` sends the command, followed by the words that it is given.  The reply's item `ends_at` is
        returned as a map from groups to indexes.
        """
        known = dict.fromkeys([*positions.items(), *self._ends.items()])
        numbers = [number for group, each in known for number in (group, each.index, each.timeline)]
        with noticing_divergence():
            reply = call("FROM", *numbers)
        indexes = {row[0]: row[1] for row in reply[ends_at]}
        if any(group in indexes and indexes[group] < each.index for group, each in known):
            raise DivergedError
        self._ends |= {group: Position(index, timeline) for group, index, timeline in reply[ends_at]}
        reply[ends_at] = indexes
        return reply

    def anchor(self, group: int) -> tuple[int, ...]:
        """Return the last arguments of a BACKUP-LOG that reads no further than a group's known end."""
        end = self._ends.get(group)
        return () if end is None else (end.index, end.timeline)
