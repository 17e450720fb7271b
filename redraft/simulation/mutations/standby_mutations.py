"""Mutations of a standby cluster's write fencing and group clocks."""

from __future__ import annotations

from collections.abc import Iterator

from redraft.node.control.role_fence import RoleFence
from redraft.node.transport.node_messages import NO_GROUP, RoleEpoch
from redraft.replica.proposals import Proposals
from redraft.simulation.mutations.registry import mutation
from redraft.simulation.world.metadata import SimulatedMetadata
from redraft.simulation.world.patching import replaced
from redraft.topology.role import ClusterRole


@mutation("a leader refuses the batches that a node has sent under an older role")
def old_epoch_accepted() -> Iterator[None]:
    report_to = RoleFence.report_to

    def report_and_trust(self: RoleFence, peer: int) -> None:
        report_to(self, peer)
        self.links.role_epochs[peer] = self.context.role.epoch

    with replaced(RoleFence, report_to=report_and_trust):
        yield


@mutation("a node fails the writes that it has admitted under an older role")
def old_writes_not_drained() -> Iterator[None]:
    with replaced(Proposals, fence=lambda _self: None):
        yield


@mutation("a node sends a new role to its peers before anything else")
def role_not_sent_to_peers() -> Iterator[None]:
    def report_epoch(self: RoleFence, peer: int) -> None:
        self.links.send(peer, NO_GROUP, RoleEpoch(self.context.role.epoch))

    with replaced(RoleFence, report_to=report_epoch):
        yield


@mutation("a node saves a new role before it uses it")
def role_not_saved() -> Iterator[None]:
    with replaced(SimulatedMetadata, save_role=lambda _self, _role: None):
        yield


@mutation("the clocks of a standby don't pass the instant of its data")
def standby_clock_runs() -> Iterator[None]:
    with replaced(ClusterRole, group_time_ms=lambda _self, wall_ms: wall_ms):
        yield
