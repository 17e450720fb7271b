"""Shows a node's log to the checks: what it flushes, what is durable, and what a restart must keep."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from redraft.accel.record import RECORD_HEADER
from redraft.raft.core import Raft
from redraft.raft.log_view import LogView
from redraft.simulation.world.invariants import Invariants
from redraft.simulation.world.violations import Checker
from redraft.storage.wal import WriteAheadLog

ALWAYS_CHECKED_MAX = 32
"""The most replicas for which a node is fully checked after each turn.

With more, only the replicas that had work are checked.
"""


class WatchedLog:
    """A wrapper around a node's log that reports flushes and their durability to the invariant checker."""

    __slots__ = (
        "_invariants",
        "_log",
        "_number",
        "_sequence",
        "free_bytes",
        "group",
        "has_group",
        "has_reserved_room",
        "has_room",
        "leave_free",
        "mute",
        "options",
        "progress",
        "shortage_errno",
        "uncache",
    )

    def __init__(self, number: int, log: WriteAheadLog, invariants: Invariants) -> None:
        self._number = number
        self._invariants = invariants
        self._log = log
        self._sequence = -1
        self.group = log.group
        self.has_group = log.has_group
        self.free_bytes = log.free_bytes
        self.has_reserved_room = log.has_reserved_room
        self.has_room = log.has_room
        self.leave_free = log.leave_free
        self.mute = log.mute
        self.options = log.options
        self.progress = log.progress
        self.shortage_errno = log.shortage_errno
        self.uncache = log.uncache

    @property
    def disk_bytes(self) -> int:
        return self._log.disk_bytes

    def flush(self) -> int:
        views = self._views_to_check()
        self._sequence = self._log.flush()
        self._invariants.flushed(self._number, self._sequence, views)
        return self._sequence

    def maintain(self, now_ms: float) -> None:
        """Let the log do its maintenance, which may flush pending writes."""
        before, views = self._log.sequence, self._views_to_check()
        self._log.maintain(now_ms)
        if self._log.sequence != before:
            self._sequence = self._log.sequence
            self._invariants.flushed(self._number, self._sequence, views)

    def _views_to_check(self) -> Iterable[tuple[int, LogView]]:
        """Return the group logs that the next flush may change.

        Return all if there are few, or if a flush has bypassed this wrapper.
        """
        log = self._log
        if len(log._groups) <= ALWAYS_CHECKED_MAX or log.sequence != self._sequence:
            return log._groups.items()
        groups, buffers = set(), iter(log._batch._buffers[1:])
        for header in buffers:
            size, group = RECORD_HEADER.unpack(header)[2:4]
            groups.add(group)
            if size:
                next(buffers)
        return [(group, log.group(group)) for group in groups]

    def take_durable(self) -> int:
        sequence = self._log.take_durable()
        self._invariants.durable(self._number, sequence)
        return sequence


class Promises:
    """The vote and the last committed entry in a group's log, before its replica is opened."""

    def __init__(self, view: LogView, committed_terms: Sequence[int]) -> None:
        index = min(view.last_index, len(committed_terms))
        while index >= view.first_index and view.term(index) != committed_terms[index - 1]:
            index -= 1
        self._hard_state, self._index, self._first_index = view.hard_state, index, view.first_index
        self._had_entries = view.last_index >= view.first_index

    def check(self, group: int, raft: Raft, *, has_discarded: bool, is_corrupted: bool) -> None:
        """Check that opening the replica, even a damaged one, has kept them."""
        hard_state, index, who = self._hard_state, self._index, f"node {raft.node_id} in group {group}"
        Checker.RECOVERY.require(
            is_corrupted
            or has_discarded
            or raft.votes_uninitialized
            or not (self._had_entries and raft.is_uninitialized),
            f"node {raft.node_id} has lost the state of group {group}, but the disk was not corrupted",
        )
        Checker.RECOVERY.require(
            raft.log.hard_state.term > hard_state.term or raft.log.hard_state == hard_state,
            f"{who} has forgotten {hard_state}",
        )
        Checker.RECOVERY.require(raft.log.last_index >= index, f"{who} has forgotten entry {index}")
        has_whole_log = raft.log.first_index == (self._first_index if has_discarded else 1)
        Checker.RECOVERY.require(
            has_whole_log or not (index and raft.is_uninitialized and raft.votes_uninitialized),
            f"{who} has lost its state, but may vote",
        )
