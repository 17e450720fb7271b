"""Changes the Raft membership of the groups that a node leads until it matches the topology.

A group's leader takes one step at a time (`redraft.topology.placement_steps`) and reports when the group has
reached its placement.  Former voters then drop their replicas.  The leader of the topology group also removes
nodes that have left every group.  All checks are repeated periodically, so a lost request or a change of
leader only causes a delay.

A node sends at most `controller_sends_per_node` new replicas at a time, even if removing a node has changed
hundreds of placements at once (`fills`).  A sound group first reclaims the space of its deleted data, so that
half of a split doesn't carry the other half's keys to the new replica.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final

from redraft.node.control.crash_loops import CrashLoops
from redraft.node.control.fills import Fills
from redraft.node.control.group_lifecycle import GroupLifecycle
from redraft.node.control.index_health import IndexHealth
from redraft.node.control.topology_client import TopologyClient
from redraft.node.control.topology_follower import TopologyFollower
from redraft.node.hosting.hosted_replicas import HostedReplicas
from redraft.node.peers.heartbeat import Heartbeat
from redraft.node.requests.pending_work import PendingWork
from redraft.node.runtime.awake import ALWAYS, NEVER
from redraft.node.runtime.context import NodeContext
from redraft.node.runtime.pacer import FLOOR_BYTES_PER_S, floor_of_copy
from redraft.node.startup.startup_state import StartupState
from redraft.raft.core import Raft
from redraft.raft.messages import DISK_FULL, SICK, STOPPING
from redraft.raft.progress import ProgressState
from redraft.replica.replica import Replica
from redraft.topology.changes import edit_of
from redraft.topology.placement_steps import is_settled, next_step, reachable_voters
from redraft.topology.records import GROUP_ID, GroupRecord, Topology
from redraft.topology.state import (
    TOPOLOGY_GROUP,
    Announce,
    Forget,
    SetAddress,
    SetLocality,
    Settled,
    can_forget_node,
    topology_group_placement,
)

CHECK_ALL_MS: Final = 5000.0
"""How often all awake groups are checked against their placements, even if nothing seems to have changed."""
CAUGHT_UP_ENTRIES: Final = 64
"""A learner that is at most this many entries behind may be promoted to voter."""
ROUND_MS: Final = 500.0
"""The length of a catch-up round (thesis §4.2.1).

A learner that has the log as of the start of the round may be promoted.  A limit in entries alone would never
be met by a distant learner under steady writes.
"""
HAND_OVER_MS: Final = 1000.0
"""How long a leader whose own replica is moving away waits before it adds a learner.

Such a leader is about to transfer the group, and the controller counts on its successor as the sender.
"""
UNREST_MS: Final = 5000.0
"""How long nodes must seem unwell before a move stops waiting for a smaller store.

Busy nodes often miss a few heartbeats, and giving up doubles the bytes that are sent.
"""
RECLAIM_BYTES_PER_MS: Final = FLOOR_BYTES_PER_S / 1000 / 8
"""A new replica waits for its leader's store to shrink no longer than a rewrite takes at this rate.

Both halves of a split share the pacer's minimum rate, and each may rewrite its keys several times.
"""

log = logging.getLogger("redraft.node")


def _is_shrinking(replica: Replica) -> bool:
    """Return whether a replica is sent as files, and these may hold deleted data that is about to go."""
    engine = replica.disk
    if engine is None or not engine.copies_by_links:
        return False
    engine.shrinkage.note(replica.data_bytes)  # The periodic sample may not have seen the deletion yet.
    return engine.is_shrinking


class Reconciler:
    def __init__(
        self,
        context: NodeContext,
        startup: StartupState,
        topology: TopologyFollower,
        *,
        hosted: HostedReplicas,
        lifecycle: GroupLifecycle,
        client: TopologyClient,
        heartbeat: Heartbeat,
        fills: Fills,
        work: PendingWork,
        crash_loops: CrashLoops,
        index_health: IndexHealth,
    ) -> None:
        self._index_health = index_health
        self._index_waits: dict[tuple[int, int], Callable[[], bool]] = {}
        """Maps (group, learner) to a function that says whether the wait for its search indexes is over."""
        self._context = context
        self._address = startup.address
        self._ports = startup.ports
        self._announced = startup.announced
        self._topology = topology
        self._hosted = hosted
        self._replicas: Mapping[int, Replica] = hosted.replicas
        self._lifecycle = lifecycle
        self._client = client
        self._heartbeat = heartbeat
        self._fills = fills
        self._work = work
        self._crash_loops = crash_loops
        self._checked_ms = 0.0
        self._checked: Topology | None = None
        """The topology as of the last reconciliation pass."""
        self._rounds: dict[int, int] = {}
        """Maps each group to its last log index at the start of the learners' current catch-up round."""
        self._round_ms = 0.0
        self._led_since_ms: dict[int, float] = {}
        """Maps each group under reconfiguration to the time when this node was first seen leading it."""
        self._calm_ms: dict[int, float] = {}
        """Maps each of those groups to the last time when no repair seemed due."""
        self._leaving: set[int] = set()
        """The groups that have moved away but whose local replicas stay until their logs are archived."""
        context.awake.ask(self._due_ms)

    def _due_ms(self, replica: Replica) -> float:
        """Keep a replica awake until its group matches its placement and has no sessions of removed nodes."""
        topology, record = self._topology.current, self._topology.records.get(replica.group.group_id)
        if replica.leads and any(map(topology.was_removed, replica.applier.sessions.open_origins())):
            return ALWAYS
        if record is None:
            return NEVER
        is_placed = self._context.node_id in record.voters and not record.reconfiguring
        return NEVER if is_placed and is_settled(replica.raft.configuration, record.voters) else ALWAYS

    def take_steps(self) -> None:
        """Run one reconciliation pass over changed and moving groups, and occasionally over the others."""
        now_ms = self._context.now_ms()
        topology, replicas = self._topology.current, self._replicas
        if now_ms - self._round_ms >= ROUND_MS:
            self._round_ms = now_ms
            self._rounds.clear()
        self._announce(topology)
        self._lifecycle.forget_dropped(topology, now_ms)
        self._reconcile_topology_group(topology, replicas[TOPOLOGY_GROUP])
        changed = self._changed_groups(topology)
        check_all = now_ms - self._checked_ms >= CHECK_ALL_MS
        if check_all:
            self._checked_ms = now_ms
            self._end_sessions(replicas[TOPOLOGY_GROUP])
        records = self._topology.records
        moving = [replicas[group] for group in self._topology.reconfiguring if group in replicas]
        self._fills.review((each for each in moving if each.leads), self._caught_up, now_ms)
        self._led_since_ms = {
            each.group.group_id: self._led_since_ms.get(each.group.group_id, now_ms)
            for each in moving
            if each.leads
        }
        self._calm_ms = {group: self._calm_ms.get(group, now_ms) for group in self._led_since_ms}
        self._index_waits = {
            place: wait for place, wait in self._index_waits.items() if place[0] in self._led_since_ms
        }
        looked_at = {*changed, *self._topology.reconfiguring, *self._leaving}
        self._leaving.clear()
        if check_all:
            looked_at.update(self._context.awake.replicas)
        due = sorted(group for group in looked_at if group in replicas and group != TOPOLOGY_GROUP)
        for group in sorted(due, key=lambda group: self._all_voters_answer(replicas[group].raft)):
            self._reconcile(records[group], replicas[group])

    def _changed_groups(self, topology: Topology) -> list[int]:
        """Return the groups whose records changed since the last pass.

        If the cluster's nodes changed, schedule a check of all groups instead.
        """
        before, self._checked = self._checked, topology
        if before is None or (before is not topology and before.nodes != topology.nodes):
            self._checked_ms = 0.0
            self._context.awake.wake_all()
            return []
        return [each.group_id for each in edit_of(before.groups, topology.groups, GROUP_ID).written]

    def _all_voters_answer(self, raft: Raft) -> bool:
        """Return whether all of a group's voters are responsive.  Degraded groups get new replicas first."""
        return all(
            each == raft.node_id or self._heartbeat.in_touch(each) for each in raft.configuration.voters
        )

    def _is_sound(self, raft: Raft) -> bool:
        """Return whether all of a group's voters are responsive and healthy, so that a move can wait."""
        return self._all_voters_answer(raft) and not any(
            self._heartbeat.flags_of(each) & (DISK_FULL | SICK | STOPPING)
            for each in raft.configuration.voters
        )

    def _may_await_shrinking(self, replica: Replica) -> bool:
        """Return whether a move should wait for a smaller store.

        It counts against the controller's limits meanwhile, so it doesn't wait if repairs may be due.
        """
        peers = (
            each.node_id for each in self._topology.current.nodes if each.node_id != replica.raft.node_id
        )
        group, now_ms = replica.group.group_id, self._context.now_ms()
        if self._is_sound(replica.raft) and not any(map(self._heartbeat.is_silent, peers)):
            self._calm_ms[group] = now_ms
        return now_ms - self._calm_ms[group] < UNREST_MS and _is_shrinking(replica)

    def _may_fill(self, record: GroupRecord, replica: Replica) -> bool:
        """Return whether a membership step may proceed, counting any new learners against the send limit."""
        raft, config = replica.raft, self._context.config
        present = raft.configuration
        new = [each for each in record.voters if each not in present.voters and each not in present.learners]
        if not new or not record.reconfiguring:
            return True
        led_ms = self._context.now_ms() - self._led_since_ms[record.group_id]
        stays = raft.node_id in record.voters or set(record.voters).isdisjoint(present.voters)
        if not stays and led_ms < HAND_OVER_MS:
            return False
        if led_ms < replica.stored_bytes / RECLAIM_BYTES_PER_MS and self._may_await_shrinking(replica):
            if self._context.pacer.has_clients:
                self._context.pacer.raise_floor(floor_of_copy(replica.stored_bytes, as_files=True))
            return False
        permits = max(config.controller_sends_per_node, config.controller_restores_at_once)
        return self._fills.take_permit(replica, new, permits)

    def _announce(self, topology: Topology) -> None:
        """Update this node's addresses and locality in the topology if they are out of date."""
        own = topology.node(self._context.node_id)
        if own is None:
            return
        ports = own.primary_port, own.replica_port, own.peer_port
        if ports != self._ports or own.announced != self._announced:
            self._client.put(Announce(own.node_id, *self._ports, self._announced))
        if self._address is not None and own.address != self._address.client:
            self._client.put(SetAddress(own.node_id, self._address.host, self._address.port))
        locality = self._context.config.locality
        if own.locality != locality:
            self._client.put(SetLocality(own.node_id, locality))

    def _reconcile(self, record: GroupRecord, replica: Replica) -> None:
        raft = replica.raft
        if self._context.node_id not in record.voters and not record.reconfiguring and not replica.leads:
            if self._hosted.drop(replica, record.settled_index, record.settled_term):
                log.info("group %d has moved to other nodes: dropped the local replica", record.group_id)
            elif self._hosted.is_log_needed(replica):
                self._leaving.add(record.group_id)
        elif replica.leads:
            self._end_sessions(replica)
            must_wait = self._is_being_split(replica) or self._may_lose_last_copy(record, replica)
            if not must_wait and self._may_fill(record, replica):
                self._take_step(replica, record.voters, ())
            if record.reconfiguring and raft.is_settled and is_settled(raft.configuration, record.voters):
                index = max(raft.configuration_index, raft.log.first_index - 1)
                self._client.put(Settled(record.group_id, record.placed, index, raft.log.term(index)))

    def _may_lose_last_copy(self, record: GroupRecord, replica: Replica) -> bool:
        """Return whether a membership change could remove the only replica that got past a crashing entry."""
        reports = self._crash_loops.reports.get(record.group_id, {})
        if not (reports or replica.applier.guard.set_aside):
            return False
        behind = {node for node, report in reports.items() if report.ahead}
        leaving = {each.node_id for each in self._topology.current.nodes if each.leaving}
        lost = {node for node in leaving - {self._context.node_id} if not self._heartbeat.in_touch(node)}
        return bool(set(replica.raft.configuration.voters).difference(record.voters, behind, lost))

    def _is_being_split(self, replica: Replica) -> bool:
        """Return whether a split in progress needs this group's current voters to create the child."""
        group, voters = replica.group.group_id, set(replica.raft.configuration.voters)
        return any(
            each.in_place
            and each.source == group
            and {*self._topology.records[each.target].initial_voters} == voters
            for each in self._topology.current.migrations
        )

    def _reconcile_topology_group(self, topology: Topology, replica: Replica) -> None:
        if not replica.leads:
            return
        raft = replica.raft
        wanted, _others = topology_group_placement(topology)
        voters = reachable_voters(
            wanted, raft.configuration, partial(self._caught_up, replica), partial(self._answers, raft)
        )
        learners = [node.node_id for node in topology.nodes if node.node_id not in voters]
        self._take_step(replica, voters, learners)
        if raft.is_settled:
            for node in topology.nodes:
                if can_forget_node(topology, node.node_id) and not raft.configuration.is_voter(node.node_id):
                    self._client.put(Forget(node.node_id))

    def _take_step(self, replica: Replica, voters: Sequence[int], learners: Sequence[int]) -> None:
        raft = replica.raft
        if not raft.may_change:
            return
        caught_up, answers = partial(self._may_promote, replica), partial(self._answers, raft)
        step = next_step(raft.configuration, voters, learners, caught_up, answers)
        if step is not None:
            log.info(
                "group %d: changing to voters %s%s",
                replica.group.group_id,
                ", ".join(map(str, step.voters)),
                f", learners {', '.join(map(str, step.learners))}" if step.learners else "",
            )
            raft.change(step.voters, step.learners)
            self._work.stepped(replica)

    def _may_promote(self, replica: Replica, node_id: int) -> bool:
        """Return whether a node has the log and, unless the group is short of a voter, its search indexes."""
        group, raft = replica.group.group_id, replica.raft
        if not self._caught_up(replica, node_id):
            return False
        if (
            group not in self._led_since_ms
            or raft.configuration.is_voter(node_id)
            or not self._is_sound(raft)
        ):
            return True
        if (group, node_id) not in self._index_waits:
            self._index_waits[group, node_id] = self._index_health.begin_wait(group, [node_id])
        return self._index_waits[group, node_id]()

    def _caught_up(self, replica: Replica, node_id: int) -> bool:
        raft = replica.raft
        round_index = self._rounds.setdefault(replica.group.group_id, raft.last_index)
        progress = raft.progress.get(node_id)
        return (
            progress is not None
            and progress.reachable
            and progress.state is ProgressState.REPLICATE
            and raft.may_promote(node_id)
            and progress.match_index >= min(round_index, raft.last_index - CAUGHT_UP_ENTRIES)
        )

    def _answers(self, raft: Raft, node_id: int) -> bool:
        """Return whether a node is replicating the log and answering heartbeats."""
        if node_id == raft.node_id:
            return True
        progress = raft.progress.get(node_id)
        return (
            progress is not None
            and progress.reachable
            and progress.state is ProgressState.REPLICATE
            and self._heartbeat.in_touch(node_id)
        )

    def _end_sessions(self, replica: Replica) -> None:
        """Propose an entry that closes the sessions of removed nodes.

        This goes through the log because applying must not depend on a node's own view of the topology.
        """
        if replica.clock is None or not replica.can_propose:
            return
        topology = self._topology.current
        removed = [each for each in replica.applier.sessions.open_origins() if topology.was_removed(each)]
        if removed:
            replica.propose_end_of_sessions(self._heartbeat.group_clock_ms(replica), removed)
            self._work.stepped(replica)
