"""Runs a `SlotMigration` for each migration in the topology whose source group this node leads.

Every replica of a source group also keeps a history of the writes to the migrating slots, so that it can
resume the copy if it becomes the leader.

Only one migration at a time copies from a group, but a canceled migration is cleaned up without waiting.  All
migrations on a node share one rate budget.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from redraft.node.control.index_health import IndexHealth
from redraft.node.control.migration_driver import SlotMigration, move_command
from redraft.node.control.topology_client import TopologyClient
from redraft.node.peers.heartbeat import Heartbeat
from redraft.node.peers.peer_links import Links
from redraft.node.requests.prefetcher import Prefetcher
from redraft.node.runtime.awake import ALWAYS, NEVER
from redraft.node.runtime.context import NodeContext
from redraft.node.runtime.disk_room import DiskRoom
from redraft.node.runtime.questions import Question
from redraft.node.startup.known_members import KnownMembers
from redraft.node.transport.snapshot_messages import SnapshotFloor
from redraft.replica.replica import Replica
from redraft.replica.request import Request
from redraft.storage.snapshot.worker import Submit
from redraft.topology.records import MigrationRecord, find_group
from redraft.topology.state import TOPOLOGY_GROUP

FINISHED_MAX: Final = 1000
"""The number of finished migrations that a group remembers individually.

Beyond that, it records an id below which all migrations have finished.
"""


class MigrationScheduler:
    def __init__(
        self,
        context: NodeContext,
        replicas: Mapping[int, Replica],
        known_members: KnownMembers,
        *,
        submit: Callable[[Request], None],
        client: TopologyClient,
        prefetcher: Prefetcher,
        adopted_index: Callable[[], int],
        index_health: IndexHealth,
        submit_job: Submit,
        heartbeat: Heartbeat,
        room: DiskRoom,
        links: Links,
    ) -> None:
        self._links = links
        self._heartbeat = heartbeat
        self._room = room
        self._submit_job = submit_job
        self._index_health = index_health
        self._prefetcher = prefetcher
        self._adopted_index = adopted_index
        self._context = context
        self._replicas = replicas
        self._known_members = known_members
        self._submit = submit
        self._client = client
        self._migrations: dict[int, SlotMigration] = {}
        self._forgetting: set[tuple[int, bytes]] = set()
        self._observed: set[int] = set()
        """The groups whose local replicas are recording writes to migrating slots."""
        self._has_clients = False
        self._budget = context.pacer.budget(pins_log=False, is_migration=True)
        context.awake.ask(_due_ms)

    @property
    def idle(self) -> bool:
        """Whether this node is driving no migration."""
        return not self._migrations

    def follow_topology(self) -> None:
        """Start and stop migration tasks to match the topology and this node's leaderships."""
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
                # After `redraft recover`, the target may not know that this migration has already ended.
                continue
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
                    index_health=self._index_health,
                    submit_job=self._submit_job,
                    known_members=self._known_members,
                    heartbeat=self._heartbeat,
                    room=self._room,
                )
        # A deposed leader may still be copying when it hears of the acceptance.
        copying = [each.record for each in running.values() if each.copy is not None]
        sources = {each.replica for each in running.values() if each.copy is not None}
        assert len(sources) == len(copying), "one migration at a time copies from a group"
        self._keep_histories([*copying, *(record for record in records.values() if not record.accepted)])

    def _is_replaying_topology(self) -> bool:
        """Return whether this node does not yet act on the whole topology log that it had at startup."""
        replica = self._replicas[TOPOLOGY_GROUP]
        return self._adopted_index() < min(replica.opened_log.stop - 1, replica.raft.last_index)

    def _keep_histories(self, records: Sequence[MigrationRecord]) -> None:
        """Make each source replica record writes to the slots of its first migration in `records`."""
        first = {record.source: record for record in reversed(records)}
        for group in self._observed.union(first):
            if group in self._replicas:
                self._replicas[group].keep_history(first.get(group))
        self._observed = set(first)

    def announce_clients(self) -> None:
        """While this node has clients, tell the sources of the migrations that it receives to pace them.

        A migration's first steps look like clients too, but only for one call.
        """
        topology, had_clients = self._known_members.topology, self._has_clients
        self._has_clients = self._context.pacer.has_clients
        for record in topology.migrations if had_clients and self._has_clients else ():
            source = find_group(topology.groups, record.source)
            if source is not None and record.target in self._replicas and not record.in_place:
                for peer in source.voters:
                    self._links.send(peer, record.source, SnapshotFloor(0))

    def forget_finished(self) -> None:
        """Make groups discard the outcomes of migrations that have left the topology."""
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
        """Submit a command to a group unless it is already in flight.  The next pass retries a failure."""
        key = group, command
        if key not in self._forgetting:
            self._forgetting.add(key)
            self._submit(Question(group, command, lambda _answer: self._forgetting.discard(key), write=True))

    def status(self) -> list[dict[str, Any]]:
        """Return the progress of each migration that this node drives."""
        return [migration.status() for migration in self._migrations.values()]


def _due_ms(replica: Replica) -> float:
    """Keep a replica awake while it takes part in a migration or has finished ones to discard."""
    each = replica.ownership
    if each is None:
        return NEVER
    return (
        ALWAYS if each.outgoing or each.incoming or each.decided or len(each.closed) > FINISHED_MAX else NEVER
    )
