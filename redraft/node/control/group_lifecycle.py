"""Creates and removes a node's gateways and replicas as groups enter and leave the topology.

A new group gets a gateway on every node, and a replica on each of its initial voters.  An initial voter needs
no snapshot, even if it was down at the time.  It starts with an empty log and may vote at once, since it has
never acknowledged anything in the group.  This is safe because group ids are never reused, and nodes keep a
mark for each group that they have dropped.  A group owns no slots before its first entry, so a replica that
is created after its group is gone serves nothing.

The leader of the topology group removes a dropped group once no request can still be in flight to it.

Invariants: the topology group and each group in the node's map have a gateway.  A removed group's replica is
marked as dropped on disk before the topology that lacks the group is saved.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterable
from functools import partial
from typing import Final

from redraft.node.control.topology_client import TopologyClient
from redraft.node.hosting.hosted_replicas import HostedReplicas
from redraft.node.hosting.replica_loader import ReplicaLoader
from redraft.node.requests.group_gateway import GatewayServices, GroupGateway, UnusedGateway
from redraft.topology.cluster_map import Group
from redraft.topology.group_changes import ForgetGroup, can_forget_group
from redraft.topology.records import GroupRecord, Topology
from redraft.topology.state import TOPOLOGY_GROUP

RETRY_MS: Final = 100.0
"""The delay before retrying to open a replica."""
FORGET_AFTER_MS: Final = 2000.0
"""How long a dropped group stays in the topology beyond the longest time that a request may wait.

The margin allows for nodes that are slow to learn that the group has no slots.
"""

log = logging.getLogger("redraft.node")


class GroupLifecycle:
    def __init__(
        self,
        gateways: dict[int, GroupGateway],
        services: GatewayServices,
        *,
        hosted: HostedReplicas,
        loader: ReplicaLoader,
        client: TopologyClient,
    ) -> None:
        self._gateways = gateways
        self._services = services
        self._hosted = hosted
        self.stop_deleted, self.delete_remains = hosted.stop_deleted, hosted.delete_remains
        self._loader = loader
        self._client = client
        self._dropping: dict[int, GroupRecord] = {}
        self._empty_since_ms: dict[int, float] = {}

    def start(self, groups: Iterable[Group], *, first_start: bool) -> None:
        """Open this node's replicas and create all gateways at startup.  Raises CorruptionError."""
        for group in groups:
            replica = self._loader.open(group, first_start=first_start)
            if replica is not None:
                self._hosted.enter(replica)
            gateway = self._gateways[group.group_id] = UnusedGateway(group, self._services)
            if replica is not None:
                gateway.replica_added(replica)
        self._loader.finish_drops()

    def note_dropping(self, written: Iterable[GroupRecord], gone: Iterable[int]) -> None:
        """Update the set of groups that are being dropped from the changed topology records."""
        for group in gone:
            self._dropping.pop(group, None)
        for record in written:
            if record.dropping:
                self._dropping[record.group_id] = record
            else:
                self._dropping.pop(record.group_id, None)

    def follow(self, changed: Iterable[Group], gone: Iterable[int], declined: Collection[int]) -> None:
        """Create gateways and replicas for new groups, and close the gateways of deleted groups.

        `declined` lists the groups whose in-place split became a migration, and which therefore start empty.
        """
        for number in gone:
            self._remove(number)
        for group in changed:
            number = group.group_id
            if number not in self._gateways:
                log.info("group %d was created on nodes %s", number, ", ".join(map(str, group.voters)))
                gateway = self._gateways[number] = UnusedGateway(group, self._services)
                self._services.work.touch(gateway)
                self._open(number)
            elif number in declined:
                self._open(number)

    def _remove(self, group: int) -> None:
        log.info("group %d was dropped", group)
        gateway = self._gateways.pop(group)
        assert gateway.replica is None
        gateway.close()
        self._services.work.discard(gateway)

    def _open(self, group: int) -> None:
        again = partial(self._open, group)
        if group not in self._gateways:
            return
        if self._hosted.defers(group, 0, again, creates=self._loader.begins_here(group)):
            return
        if not self._hosted.open(self._gateways[group].group):
            self._services.context.scheduler.call_later(again, RETRY_MS)

    def forget_dropped(self, topology: Topology, now_ms: float) -> None:
        """Remove dropped groups from the topology once no request can still be in flight to them."""
        if not self._hosted.replicas[TOPOLOGY_GROUP].can_propose:
            self._empty_since_ms.clear()
            return
        known = self._empty_since_ms
        empty = [
            number for number, group in self._dropping.items() if can_forget_group(group, topology.migrations)
        ]
        self._empty_since_ms = {group: known.get(group, now_ms) for group in empty}
        config = self._services.context.config
        wait_ms = config.capped_leader_wait_ms + config.capped_request_timeout_ms + FORGET_AFTER_MS
        for number, since_ms in self._empty_since_ms.items():
            if now_ms - since_ms >= wait_ms:
                self._client.put(ForgetGroup(number))
