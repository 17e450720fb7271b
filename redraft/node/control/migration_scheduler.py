"""The migrations of slots out of the groups that a node leads, within one rate for all copies.

The topology says which migrations there are.  For each one whose source this node leads a `SlotMigration`
copies while both groups go on serving, and hands the slots over.

Always true: one migration at a time copies from a group, and a cancelled one waits for no other; all
migrations of a node together stay within `snapshot_bytes_per_s`, except for what is sent while slots are
frozen, and for one that can't catch up with the writes: that one is allowed more and more.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Final

from redraft.node.control.migration_driver import MigrationRequest, SlotMigration

if TYPE_CHECKING:
    from redraft.node.control.topology_client import TopologyClient
    from redraft.node.runtime.context import NodeContext
    from redraft.node.startup.known_members import KnownMembers
    from redraft.replica.replica import Replica
    from redraft.replica.request import Request

BURST_S: Final = 0.02
"""For so long what was not used of the rate is kept."""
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
        "_migrations", "_refilled_ms", "_replicas", "_submit",
    )  # fmt: skip

    def __init__(
        self,
        context: NodeContext,
        replicas: Mapping[int, Replica],
        known_members: KnownMembers,
        *,
        submit: Callable[[Request], None],
        client: TopologyClient,
    ) -> None:
        self._context = context
        self._replicas = replicas
        self._known_members = known_members
        self._submit = submit
        self._client = client
        self._migrations: dict[int, SlotMigration] = {}
        self._forgetting: set[tuple[int, bytes, int]] = set()
        self._budget = self._refilled_ms = self._checked_ms = self._forgot_ms = 0.0

    @property
    def idle(self) -> bool:
        """Whether no slots migrate from here."""
        return not self._migrations

    def tick(self, now_ms: float) -> None:
        """Begin, advance and end the migrations that are this node's to carry out."""
        rate = self._context.config.snapshot_bytes_per_s or 32 << 20
        passed_s, self._refilled_ms = (now_ms - self._refilled_ms) / 1000, now_ms
        burst = rate * BURST_S
        self._budget = min(max(self._budget, -burst) + rate * passed_s, burst)
        if now_ms - self._checked_ms >= CHECK_MS:
            self._checked_ms = now_ms
            self._follow_topology()
        if now_ms - self._forgot_ms >= FORGET_MS:
            self._forgot_ms = now_ms
            for group, replica in self._replicas.items():
                if replica.can_propose:
                    self._forget_finished(group, replica)
        for migration in self._migrations.values():
            migration.tick(now_ms)
            budget_min = -burst * migration.urgency
            while self._budget > budget_min and migration.can_send:
                size = migration.send()
                self._budget -= size
                self._context.measurements.migrated_bytes += size

    def _follow_topology(self) -> None:
        running = self._migrations
        records = {record.migration_id: record for record in self._known_members.topology.migrations}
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
                )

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
