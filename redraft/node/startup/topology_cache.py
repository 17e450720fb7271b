"""Saves the topology for the next start.

A node needs to know members, groups, its own replicas and users before it can reach the topology group.  So
changes of these are saved before the node uses them.

Owners of slots, migrations, and the placements of groups that stand elsewhere only determine where requests
are sent first.  An outdated map costs a redirect, because the log of a group determines which slots it serves
(docs/internals/slot-migration.md).  So these changes are saved later, several together, and nobody waits for
them.

Invariant: the saved topology was applied.  It is the newest one except for slots, migrations, and placements
that neither had nor have this node in them.
"""

from __future__ import annotations

import logging
from collections.abc import Container
from typing import Final

from redraft.node.startup.startup_state import NodeMetadata
from redraft.topology.changes import Change
from redraft.topology.records import GroupRecord, Topology

log = logging.getLogger("redraft.node")

SAVE_MS: Final = 1000.0
"""How often the changes are saved that the node need not wait for."""


class TopologyCache:
    """The saved topology, and a newer one that is still to be saved."""

    def __init__(self, metadata: NodeMetadata, node_id: int, hosted: Container[int]) -> None:
        """`hosted` are the groups that have a replica here, at any time."""
        self._metadata = metadata
        self._node_id = node_id
        self._hosted = hosted
        self._unsaved: Topology | None = None

    def update(self, before: Topology, change: Change, topology: Topology) -> None:
        """The node is about to use a topology instead of `before`.  Save it, unless the change can wait."""
        if self._can_wait(before, change):
            self._unsaved = topology
        else:
            self._save(topology)

    def try_to_save(self) -> None:
        """Save a delayed topology now.  A full disk delays it further."""
        try:
            self.save()
        except OSError as error:
            log.warning("the newest topology could not be saved yet: %s", error)

    def save(self) -> None:
        """Save a delayed topology now.  Raises OSError, and keeps it for a retry."""
        if self._unsaved is not None:
            self._save(self._unsaved)

    def _save(self, topology: Topology) -> None:
        self._metadata.save_topology(topology)
        self._unsaved = None

    def _can_wait(self, before: Topology, change: Change) -> bool:
        after, groups = change.rest, change.groups
        return (
            not (change.nodes or change.has_other_users or groups.removed or groups.appended)
            and before.settings == after.settings
            and before.replication_factor == after.replication_factor
            and before.next_node_id == after.next_node_id
            and before.next_group_id == after.next_group_id
            and all(self._can_group_wait(before.groups[at], new) for at, new in groups.replaced)
        )

    def _can_group_wait(self, old: GroupRecord, new: GroupRecord) -> bool:
        return _life(old) == _life(new) and (
            _placement(old) == _placement(new) or not self._stands_here(old, new)
        )

    def _stands_here(self, old: GroupRecord, new: GroupRecord) -> bool:
        """Whether this node has a replica of a group, or may have one before or after a change."""
        return new.group_id in self._hosted or self._node_id in (
            *old.voters,
            *new.voters,
            *new.initial_voters,
        )


def _life(group: GroupRecord) -> tuple[object, ...]:
    """How a group has begun, and whether it ends."""
    return group.initial_slots, group.initial_voters, group.birth, group.dropping


def _placement(group: GroupRecord) -> tuple[object, ...]:
    return group.voters, group.placed, group.settled, group.settled_index, group.settled_term
