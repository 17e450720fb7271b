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
from typing import TYPE_CHECKING, Any, Final

from redraft.node.control.migration_driver import MigrationRequest, SlotMigration
from redraft.node.runtime.awake import ALWAYS, NEVER
from redraft.replica.state.migration.write_history import observe

if TYPE_CHECKING:
    from redraft.node.control.topology_client import TopologyClient
    from redraft.node.requests.prefetcher import Prefetcher
    from redraft.node.runtime.context import NodeContext
    from redraft.node.startup.known_members import KnownMembers
    from redraft.replica.replica import Replica
    from redraft.replica.request import Request
    from redraft.topology.records import MigrationRecord

CHECK_MS: Final = 20.0
"""How often the scheduler looks which migrations there are."""
FORGET_MS: Final = 500.0
"""How often it looks whether groups may forget finished migrations."""
FINISHED_MAX: Final = 1000
"""How many finished migrations a group remembers one by one; then it keeps the lowest open id instead."""


class MigrationScheduler:
    """Starts and ends the slot migrations that this node drives."""

    __slots__ = (
        "_budget", "_checked_ms", "_client", "_context", "_forgetting", "_forgot_ms", "_known_members",
        "_migrations", "_observed", "_prefetcher", "_replicas", "_submit", "_turn",
    )  # fmt: skip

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
        self._forgetting: set[tuple[int, bytes, int]] = set()
        self._observed: set[int] = set()
        """The groups whose replicas here keep a history."""
        self._budget = context.pacer.budget(holds_log=False)
        self._turn = 0
        self._checked_ms = self._forgot_ms = 0.0
        context.awake.ask(_due_ms)

    @property
    def idle(self) -> bool:
        """Whether no slots migrate from here."""
        return not self._migrations

    def tick(self, now_ms: float) -> None:
        """Begin, advance and end the migrations that are this node's to carry out."""
        if now_ms - self._checked_ms >= CHECK_MS:
            self._checked_ms = now_ms
            self._follow_topology()
        if now_ms - self._forgot_ms >= FORGET_MS:
            self._forgot_ms = now_ms
            for group, replica in list(self._context.awake.replicas.items()):
                if replica.can_propose:
                    self._forget_finished(group, replica)
        migrations = list(self._migrations.values())
        self._turn += 1
        for at in range(len(migrations)):  # each in turn is the first to use the budget
            migrations[(self._turn + at) % len(migrations)].tick(now_ms)

    def _follow_topology(self) -> None:
        running = self._migrations
        records = {
            record.migration_id: record
            for record in self._known_members.topology.migrations
            if not record.in_place
        }
        for migration_id, migration in list(running.items()):
            if migration_id not in records or not migration.is_current:
                migration.close()
                del running[migration_id]
        for migration_id, record in records.items():
            replica = self._replicas.get(record.source)
            if replica is None or not replica.can_propose or self._context.stopping:
                continue
            known = running.get(migration_id)
            if known is not None:
                known.record = record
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
        copying = [each.record for each in running.values() if each.is_copying]
        self._keep_histories([*copying, *(record for record in records.values() if not record.accepted)])

    def _keep_histories(self, records: Sequence[MigrationRecord]) -> None:
        """Let each replica observe the slots of the first of these migrations that is out of its group."""
        first = {record.source: record for record in reversed(records)}
        for group in self._observed.difference(first):
            if group in self._replicas:
                self._replicas[group].applier.keyspace.tracker = None
        self._observed = {group for group in first if group in self._replicas}
        for group in self._observed:
            applier, record = self._replicas[group].applier, first[group]
            slots = (slot for low, high in record.slots for slot in range(low, high + 1))
            observe(applier.keyspace, record.migration_id, slots, applier.applied_index)

    def _forget_finished(self, group: int, replica: Replica) -> None:
        """Let a group forget what it has decided, once the topology has forgotten the migration."""
        ownership = replica.applier.keyspace.ownership
        if ownership is None:
            return
        topology = self._known_members.topology
        for migration_id in ownership.decided:
            if migration_id < topology.next_migration_id and topology.migration(migration_id) is None:
                self._put(group, b"FORGET", migration_id)
        if len(ownership.closed) > FINISHED_MAX:
            lowest = min(
                (record.migration_id for record in topology.migrations), default=topology.next_migration_id
            )
            if lowest > min(ownership.closed):
                self._put(group, b"OVER", lowest)

    def _put(self, group: int, subcommand: bytes, migration_id: int) -> None:
        """Put a command to a group's log unless it is under way; if it fails it is put again."""
        key = (group, subcommand, migration_id)
        if key not in self._forgetting:
            self._forgetting.add(key)
            args = [subcommand, b"%d" % migration_id]
            self._submit(MigrationRequest(group, args, lambda _reply: self._forgetting.discard(key)))

    def status(self) -> list[dict[str, Any]]:
        """Return how far each migration is that is carried out here."""
        return [migration.status() for migration in self._migrations.values()]


def _due_ms(replica: Replica) -> float:
    """A replica stays awake while it takes part in a migration, or has one to forget."""
    each = replica.applier.keyspace.ownership
    if each is None:
        return NEVER
    return (
        ALWAYS if each.outgoing or each.incoming or each.decided or len(each.closed) > FINISHED_MAX else NEVER
    )
