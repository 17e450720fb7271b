"""Saves the topology for the next start.

A node needs to know members, groups, placements and users before it can reach the topology group.  So
changes of these are saved before the node uses them.

Owners of slots and migrations only determine where requests are sent first.  An outdated map costs a
redirect, because the log of a group determines which slots it serves (docs/slot-migration.md).  Requests wait
while slots are migrated, so these changes are saved later.

Invariant: the saved topology was applied, and is the newest one except for slots and migrations.
"""

from __future__ import annotations

import logging
from typing import Final

from redraft.node.startup.startup_state import NodeMetadata
from redraft.topology.records import GroupRecord, Topology

log = logging.getLogger("redraft.node")

SAVE_MS: Final = 1000.0
"""Delay after which changes of slots and migrations are saved."""


class TopologyCache:
    """The saved topology, and a newer one that is still to be saved."""

    __slots__ = ("_due_ms", "_metadata", "_saved", "_unsaved")

    def __init__(self, metadata: NodeMetadata, saved: Topology) -> None:
        self._metadata = metadata
        self._saved = saved
        self._unsaved: Topology | None = None
        self._due_ms = 0.0

    def update(self, topology: Topology, now_ms: float) -> None:
        """The node is about to use a topology.  Save it, unless only slots or migrations changed."""
        if differs_in_slots_only(self._saved, topology):
            if self._unsaved is None:
                self._due_ms = now_ms + SAVE_MS
            self._unsaved = topology
        else:
            self._save(topology)

    def tick(self, now_ms: float, *, stopping: bool = False) -> None:
        """Save a delayed topology if it is due or the node is stopping.  A full disk delays it further."""
        if self._unsaved is not None and (stopping or now_ms >= self._due_ms):
            try:
                self.save()
            except OSError as error:
                log.warning("the owners of slots could not be saved yet: %s", error)
                self._due_ms = now_ms + SAVE_MS

    def save(self) -> None:
        """Save a delayed topology now.  Raises OSError, and keeps it for a retry."""
        if self._unsaved is not None:
            self._save(self._unsaved)

    def _save(self, topology: Topology) -> None:
        self._metadata.save_topology(topology)
        self._saved, self._unsaved = topology, None


def differs_in_slots_only(before: Topology, after: Topology) -> bool:
    """Whether two topologies differ only in the owners of slots and in migrations."""
    return (
        before.nodes == after.nodes
        and before.acl == after.acl
        and before.settings == after.settings
        and before.replication_factor == after.replication_factor
        and before.next_node_id == after.next_node_id
        and before.next_group_id == after.next_group_id
        and len(before.groups) == len(after.groups)
        and all(
            old is new or _same_except_slots(old, new)
            for old, new in zip(before.groups, after.groups, strict=True)
        )
    )


def _same_except_slots(old: GroupRecord, new: GroupRecord) -> bool:
    """Whether two records differ at most in their current slots."""
    return _fields_except_slots(old) == _fields_except_slots(new)


def _fields_except_slots(group: GroupRecord) -> tuple[object, ...]:
    """All fields of a group's record except its current slots."""
    return (
        group.group_id, group.voters, group.placed, group.settled, group.settled_index, group.settled_term,
        group.initial_slots, group.initial_voters, group.dropping, group.birth,
    )  # fmt: skip
