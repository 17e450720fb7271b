"""Saves the topology for the next start, deferring the changes that only affect routing.

A restarting node must know the members, groups, users and its own replicas before it can reach the topology
group.  Changes to those are therefore saved before the node acts on them.

Slot owners, migrations and the placements of groups on other nodes only decide where a request is sent first.
An outdated map merely costs a redirect, because a group's own log determines which slots it serves
(docs/internals/slot-migration.md).  Such changes are batched and saved later.

A thread writes the files, one topology after another, so that a hung disk can't freeze the node.

Invariant: the saved topology has been applied, and is current except for slots, migrations, and placement
changes that don't involve this node.
"""

from __future__ import annotations

import logging
from collections.abc import Container
from typing import Final

from redraft.node.startup.startup_state import NodeMetadata
from redraft.storage.snapshot.worker import Done, Submit
from redraft.topology.changes import Change
from redraft.topology.records import GroupRecord, Topology

log = logging.getLogger("redraft.node")

SAVE_MS: Final = 1000.0
"""How often deferred topology changes are saved."""


class TopologyCache:
    def __init__(self, metadata: NodeMetadata, node_id: int, hosted: Container[int], submit: Submit) -> None:
        """Set up the cache.  `hosted` must be a live view of the groups that have a local replica."""
        self._metadata = metadata
        self._node_id = node_id
        self._hosted = hosted
        self._unsaved: Topology | None = None
        self._submit = submit
        self._jobs = 0
        self.unmarked: set[int] = set()
        """The deleted groups that must be marked as dropped before any topology is saved."""

    @property
    def is_saving(self) -> bool:
        return self._jobs > 0

    def defer(self, topology: Topology) -> None:
        """Remember a topology for which `can_wait` holds."""
        self._unsaved = topology

    def try_to_save(self) -> None:
        """Begin to save any deferred topology.  A failure is logged, and a later call retries."""

        def ended(error: OSError | None) -> None:
            if error is not None:
                log.warning("the newest topology could not be saved yet: %s", error)

        if self._unsaved is not None and not self.is_saving:
            self.save(self._unsaved, ended)

    def save(self, topology: Topology, done: Done) -> None:
        """Save a topology that is no older than any earlier one, and call `done` with the error, or None."""
        unmarked = sorted(self.unmarked)

        def write() -> None:
            for group in unmarked:
                self._metadata.mark_dropped(group)
            self._metadata.save_topology(topology)

        def ended(error: OSError | None) -> None:
            self._jobs -= 1
            if error is None:
                self.unmarked.difference_update(unmarked)
            if error is None and self._unsaved is not None and self._unsaved.epoch <= topology.epoch:
                self._unsaved = None
            done(error)

        self._jobs += 1
        self._submit(write, ended)

    def can_wait(self, before: Topology, change: Change) -> bool:
        """Return whether the node may act on a change before it is saved."""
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
        return _lifecycle(old) == _lifecycle(new) and (
            _placement(old) == _placement(new) or not self._involves_this_node(old, new)
        )

    def _involves_this_node(self, old: GroupRecord, new: GroupRecord) -> bool:
        """Return whether this node hosts a group, or is among its old, new or initial voters."""
        return new.group_id in self._hosted or self._node_id in (
            *old.voters,
            *new.voters,
            *new.initial_voters,
        )


def _lifecycle(group: GroupRecord) -> tuple[object, ...]:
    """Return the fields that record how a group was created and whether it is being dropped."""
    return group.initial_slots, group.initial_voters, group.birth, group.dropping


def _placement(group: GroupRecord) -> tuple[object, ...]:
    return group.voters, group.placed, group.settled, group.settled_index, group.settled_term
