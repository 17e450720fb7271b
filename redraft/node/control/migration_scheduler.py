"""The migrations of slots out of the groups that a node leads, within one rate for all copies.

The topology says which migrations there are.  For each one whose source this node leads a `SlotMigration`
copies while both groups go on serving, and hands the slots over.

Every replica of a source group keeps a history of the writes to the migrating slots, so that it can go on
with the copy if it becomes the leader.

Always true: one migration at a time copies from a group, and a cancelled one waits for no other; all
migrations of a node share one budget of the node's pacer.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from redraft.node.control.migration_driver import SlotMigration, move_command
from redraft.node.control.topology_client import TopologyClient
from redraft.node.requests.prefetcher import Prefetcher
from redraft.node.runtime.awake import ALWAYS, NEVER
from redraft.node.runtime.context import NodeContext
from redraft.node.runtime.questions import Question
from redraft.node.startup.known_members import KnownMembers
from redraft.replica.replica import Replica
from redraft.replica.request import Request
from redraft.topology.records import MigrationRecord
from redraft.topology.state import TOPOLOGY_GROUP

FINISHED_MAX: Final = 1000
"""How many finished migrations a group remembers one by one; then it keeps the lowest open id instead."""


class MigrationScheduler:
    """Starts and ends the slot migrations that this node drives."""

    def __init__(
        self,
        context: NodeContext,
        replicas: Mapping[int, Replica],
        known_members: KnownMembers,
        *,
        submit: Callable[[Request], None],
        client: TopologyClient,
        prefetcher: Prefetcher,
    ) -> None:
        self._prefetcher = prefetcher
        self._context = context
        self._replicas = replicas
        self._known_members = known_members
        self._submit = submit
        self._client = client
        self._migrations: dict[int, SlotMigration] = {}
        self._forgetting: set[tuple[int, bytes]] = set()
        self._observed: set[int] = set()
        """The groups whose replicas here keep a history."""
        self._budget = context.pacer.budget(pins_log=False)
        context.awake.ask(_due_ms)

    @property
    def idle(self) -> bool:
        """Whether no slots migrate from here."""
        return not self._migrations

    def follow_topology(self) -> None:
        """Begin and end the migrations that are this node's to carry out."""
        running = self._migrations
        records = {
            record.migration_id: record
            for record in self._known_members.topology.migrations
            if not record.in_place
        }
        for migration_id, migration in list(running.items()):
            if migration_id not in records or migration.task.has_ended or not migration.is_current():
                migration.task.cancel()
                del running[migration_id]
        for migration_id, record in records.items():
            replica = self._replicas.get(record.source)
            if replica is None or not replica.can_propose or self._context.stopping:
                continue
            known = running.get(migration_id)
            if known is not None:
                known.record = record
            elif replica.outgoing(migration_id) is None and self._is_replaying_topology():
                continue  # After `redraft recover`, its target may not know that it has ended.
            elif record.cancelled or all(each.replica is not replica for each in running.values()):
                running[migration_id] = SlotMigration(
                    record,
                    replica,
                    context=self._context,
                    replicas=self._replicas,
                    submit=self._submit,
                    client=self._client,
                    budget=self._budget,
                    prefetcher=self._prefetcher,
                )
        # A deposed leader may still be copying when it hears of the acceptance.
        copying = [each.record for each in running.values() if each.copy is not None]
        self._keep_histories([*copying, *(record for record in records.values() if not record.accepted)])

    def _is_replaying_topology(self) -> bool:
        """Whether this node has yet to apply the changes that were in its log when it started."""
        replica = self._replicas[TOPOLOGY_GROUP]
        return replica.applier.applied_index < min(replica.opened_log.stop - 1, replica.raft.last_index)

    def _keep_histories(self, records: Sequence[MigrationRecord]) -> None:
        """Let each replica observe the slots of the first of these migrations that is out of its group."""
        first = {record.source: record for record in reversed(records)}
        for group in self._observed.union(first):
            if group in self._replicas:
                self._replicas[group].keep_history(first.get(group))
        self._observed = set(first)

    def forget_finished(self) -> None:
        """Let the groups forget what they have decided, once the topology has forgotten the migration."""
        topology = self._known_members.topology
        for group, replica in list(self._context.awake.replicas.items()):
            if (ownership := replica.ownership) is None or not replica.can_propose:
                continue
            for migration_id in ownership.decided:
                if migration_id < topology.next_migration_id and topology.migration(migration_id) is None:
                    self._put(group, move_command("FORGET", migration_id))
            lowest = min(
                (each.migration_id for each in topology.migrations), default=topology.next_migration_id
            )
            if len(ownership.closed) > FINISHED_MAX and lowest > min(ownership.closed):
                self._put(group, move_command("OVER", lowest))

    def _put(self, group: int, command: bytes) -> None:
        """Put a command to a group's log unless it is under way; if it fails it is put again."""
        key = group, command
        if key not in self._forgetting:
            self._forgetting.add(key)
            self._submit(Question(group, command, lambda _answer: self._forgetting.discard(key), write=True))

    def status(self) -> list[dict[str, Any]]:
        """Return how far each migration is that is carried out here."""
        return [migration.status() for migration in self._migrations.values()]


def _due_ms(replica: Replica) -> float:
    """A replica stays awake while it takes part in a migration, or has one to forget."""
    each = replica.ownership
    if each is None:
        return NEVER
    return (
        ALWAYS if each.outgoing or each.incoming or each.decided or len(each.closed) > FINISHED_MAX else NEVER
    )
