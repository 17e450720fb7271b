"""The metadata that a node keeps on disk beside its log and snapshots, on a simulated machine.

As in `redraft.node.startup.data_directory`, a change is atomic, and durable when the call returns.  A crash
may happen just before a change.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from redraft.commands import semantics
from redraft.topology.records import Topology
from redraft.topology.role import ClusterRole


class SimulatedMetadata:
    """A simulated `redraft.node.startup.startup_state.NodeMetadata`, which survives restarts."""

    __slots__ = (
        "discarded", "dropped", "effect", "promise_ms", "role", "semantics", "topology", "wall_offset_ms",
    )  # fmt: skip

    def __init__(self) -> None:
        self.dropped: set[int] = set()
        self.discarded: set[int] = set()
        self.topology: Topology | None = None
        self.wall_offset_ms: float | None = None
        self.semantics = semantics.OLDEST
        self.role = ClusterRole()
        self.promise_ms = 0
        self.effect: Callable[[], None] = lambda: None

    def mark_dropped(self, group: int) -> None:
        self.effect()
        self.dropped.add(group)

    def has_discarded(self, group: int) -> bool:
        return group in self.discarded - self.dropped

    def mark_discarded(self, group: int) -> None:
        self.effect()
        self.discarded.add(group)

    def clear_dropped(self, group: int) -> None:
        if group in self.dropped | self.discarded:
            self.effect()
            self.discarded.discard(group)
            self.dropped.discard(group)

    def save_topology(self, topology: Topology) -> None:
        self.effect()
        self.topology = topology

    def save_role(self, role: ClusterRole) -> None:
        self.effect()
        self.role = role

    def save_promise(self, promise_ms: int) -> None:
        with suppress(OSError):  # A real node keeps space in reserve for its metadata.
            self.effect()
        self.promise_ms = promise_ms

    def save_wall_offset(self, offset_ms: float) -> None:
        self.wall_offset_ms = offset_ms

    def save_semantics(self, version: int) -> None:
        self.semantics = version
