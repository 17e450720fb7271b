"""The metadata that a node keeps on disk beside its log and snapshots, on a simulated machine.

As in `redraft.node.startup.data_directory`, a change is atomic, and durable when the call returns.  A crash
may happen just before a change.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Callable
from contextlib import suppress

from redraft.commands import semantics
from redraft.topology.records import Topology
from redraft.topology.role import ClusterRole


class SimulatedMetadata:
    """A simulated `redraft.node.startup.startup_state.NodeMetadata`, which survives restarts."""

    def __init__(self) -> None:
        self.dropped: set[int] = set()
        self.discarded: set[int] = set()
        self.topology: Topology | None = None
        self.wall_offset_ms: float | None = None
        self.semantics = semantics.OLDEST
        self.role = ClusterRole()
        self.promise_ms = 0
        self.effect: Callable[[], None] = lambda: None
        self.disk_full = False
        """Whether changes fail for lack of space, whatever room the machine's files have."""

    def _change(self) -> None:
        if self.disk_full:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        self.effect()

    def mark_dropped(self, group: int) -> None:
        self._change()
        self.dropped.add(group)

    def has_discarded(self, group: int) -> bool:
        return group in self.discarded - self.dropped

    def mark_discarded(self, group: int) -> None:
        self._change()
        self.discarded.add(group)

    def clear_dropped(self, group: int) -> None:
        if group in self.dropped | self.discarded:
            self._change()
            self.discarded.discard(group)
            self.dropped.discard(group)

    def save_topology(self, topology: Topology) -> None:
        self._change()
        self.topology = topology

    def save_role(self, role: ClusterRole) -> None:
        self._change()
        self.role = role

    def save_promise(self, promise_ms: int) -> None:
        with suppress(OSError):  # A real node keeps space in reserve for its metadata.
            self._change()
        self.promise_ms = promise_ms

    def save_wall_offset(self, offset_ms: float) -> None:
        self.wall_offset_ms = offset_ms

    def save_semantics(self, version: int) -> None:
        self.semantics = version
