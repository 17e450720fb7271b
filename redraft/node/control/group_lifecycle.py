"""Groups that appear and disappear on a node, as the topology has them.

A group that appears gets a gateway here, and a replica where this node is one of its initial voters.  One
that is gone loses both.  The node that leads the topology group also forgets groups that are being dropped,
once every request that may have been on its way to them has been answered.

Always true: there is a gateway for each group in the node's map, and for the topology group; what is left of
a group that is gone is marked on disk before the topology without it is.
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
"""How soon a replica that could not be opened is tried again."""
FORGET_AFTER_MS: Final = 2000.0
"""A group is forgotten so much later than the longest that a request may wait for it: nodes learn at their
own pace that it has no slots any more."""

log = logging.getLogger("redraft.node")


class GroupLifecycle:
    """Owns the node's gateways."""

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
        self._loader = loader
        self._client = client
        self._dropping: dict[int, GroupRecord] = {}
        self._empty_since_ms: dict[int, float] = {}

    def start(self, groups: Iterable[Group], *, first_start: bool) -> None:
        """Open the replicas that this node has; raises CorruptionError."""
        for group in groups:
            replica = self._loader.open(group, first_start=first_start)
            if replica is not None:
                self._hosted.enter(replica)
            gateway = self._gateways[group.group_id] = UnusedGateway(group, self._services)
            if replica is not None:
                gateway.replica_added(replica)
        self._loader.finish_drops()

    def remove_replicas(self, gone: Iterable[int]) -> None:
        """Before a topology is saved: remove the replicas of the groups that it has no more."""
        for group in gone:
            log.info("group %d was dropped", group)
            self._hosted.group_removed(group)

    def note_dropping(self, written: Iterable[GroupRecord], gone: Iterable[int]) -> None:
        """Keep track of the groups that are being dropped, by the records that have changed."""
        for group in gone:
            self._dropping.pop(group, None)
        for record in written:
            if record.dropping:
                self._dropping[record.group_id] = record
            else:
                self._dropping.pop(record.group_id, None)

    def follow(self, changed: Iterable[Group], gone: Iterable[int], declined: Collection[int]) -> None:
        """Have a gateway for each group that is new in the map, and none for those that are gone.

        The `declined` groups were to be split off in place, and start empty after all.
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
        gateway = self._gateways.pop(group)
        assert gateway.replica is None
        gateway.close()
        self._services.work.discard(gateway)

    def _open(self, group: int) -> None:
        if group in self._gateways and not self._hosted.open(self._gateways[group].group):
            self._services.context.scheduler.call_later(partial(self._open, group), RETRY_MS)

    def forget_dropped(self, topology: Topology, now_ms: float) -> None:
        """Forget the dropped groups for which no request can be on its way any more."""
        if not self._hosted.replicas[TOPOLOGY_GROUP].can_propose:
            self._empty_since_ms.clear()
            return
        known = self._empty_since_ms
        empty = [
            number for number, group in self._dropping.items() if can_forget_group(group, topology.migrations)
        ]
        self._empty_since_ms = {group: known.get(group, now_ms) for group in empty}
        config = self._services.context.config
        wait_ms = config.leader_wait_ms + config.request_timeout_ms + FORGET_AFTER_MS
        for number, since_ms in self._empty_since_ms.items():
            if now_ms - since_ms >= wait_ms:
                self._client.put(ForgetGroup(number))
