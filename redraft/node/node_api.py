"""The node's interface to the front end.

All calls are synchronous, and must be made on the event loop's thread.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from functools import partial
from typing import Any

from redraft.base.apply_format import VALUE_BYTES_MAX
from redraft.base.configuration.config import Config
from redraft.base.denial import Denial
from redraft.base.limits import REQUEST_BYTES_MAX
from redraft.node.parts import NodeParts
from redraft.node.requests.barriers import Barrier, IsGathered
from redraft.node.requests.leased_reads import LeasedView
from redraft.node.requests.pending_work import Route
from redraft.node.runtime.awake import ALWAYS, NEVER
from redraft.node.runtime.context import Clients, Transactions
from redraft.node.runtime.machine_share import MachineShare
from redraft.node.snapshots.reloads import reload_all
from redraft.node.startup.startup_state import StartupState
from redraft.node.status import info_of, status_in_parts, status_of
from redraft.replica import direct_reads
from redraft.replica.proposals import CLUSTERDOWN
from redraft.replica.replica import Replica
from redraft.storage.keyspace.group_votes import Phase
from redraft.topology.cluster_map import ClusterMap, Group, Member
from redraft.topology.records import MigrationRecord, Topology
from redraft.topology.role import ClusterRole
from redraft.topology.state import TOPOLOGY_GROUP


class NodeApi:
    """A facade that delegates each of the front end's calls to the responsible component of the node."""

    def __init__(self, node: NodeParts, startup: StartupState) -> None:
        self.initial_topology = startup.initial_topology
        self.founding_semantics = startup.founding_semantics
        self.incarnation = node.context.incarnation
        self._node = node
        self._context = node.context
        self._topology = node.topology
        self.node_id = node.context.node_id
        self.now_ms = node.context.now_ms
        self.request_clock_ms = node.context.request_clock.patient_ms
        self.running_ms = node.context.request_clock.now_ms
        """Returns a time that excludes this node's pauses."""
        self.submit = node.requests.submit
        self.withdraw = node.requests.withdraw
        self.latches = node.requests.holds.latches
        self.leader_of = node.leaders.leader_of
        self.objection = node.topology.objection
        self.take_groups_with_other_leaders = node.leaders.take_changed
        self.submit_save = node.submit_save
        self.save_topology = node.topology.save
        self.wait_for_topology = node.topology.catch_up
        self.heartbeat = node.heartbeat
        self.reachability = node.reachability
        self.users = node.users
        self.role_fence = node.role_fence
        self.send = node.links.send
        self.publisher, self.publications = node.publisher, node.publications
        self.questions = node.questions
        self.has_leader = node.has_leader
        self.blocked_keys = node.blocked_keys
        self.reservations = node.blocked_keys.reservations
        self.change_feed = node.change_feed
        self.change_rules = node.change_rules
        self.key_usage = node.key_usage
        self.keys_used = node.key_usage.used
        self.used_bytes = node.health.used_bytes
        self.counted_bytes = node.health.counted_bytes
        self.progress = node.progress
        self.defrag = node.snapshots.defrag
        self.saves = node.snapshots.saves
        self.reload_all = partial(reload_all, node.hosted, node.snapshots)
        self.backups = node.snapshots.backups
        self.controller = node.controller
        self.crash_loops, self.comparisons = node.crash_loops, node.comparisons
        self.semantics_upgrade = node.semantics_upgrade
        self.replicas = node.replicas
        self.awake_replicas = node.context.awake.replicas
        """The replicas that periodic work visits, which include all with an unfinished transaction."""
        node.context.awake.ask(_due_for_recovery_ms)
        self.scheduler = node.context.scheduler
        self.read_executor = node.read_executor
        self.gateways = node.gateways
        self.memory = node.memory
        self.divisions = node.divisions
        self.index_files = node.index_files
        self.health, self.index_health = node.health, node.index_health
        self.pacer, self.overload = node.context.pacer, node.context.overload
        self.timers = node.work.timers
        self.wall_ms = node.context.wall_ms

    @property
    def stamps_messages(self) -> bool:
        """Whether the messages of transactions get stamps.  A standby has no writers to compete."""
        return not self.role.is_standby

    def unlinked(self, peers: Iterable[int]) -> set[int]:
        """Return those of some peers to which this node has no link."""
        return set(peers) - self._node.links.by_peer.keys()

    def script_record(self, key: bytes) -> bytes | None:
        """Return a stored script record from the local topology replica, or None if there is none.

        `redraft.replica.stored_scripts` defines the keys.
        """
        replica = self._node.replicas.get(TOPOLOGY_GROUP)
        return direct_reads.latest_record(replica, key) if replica is not None else None

    def steady_ms(self) -> int:
        """Return the time that all groups' clocks follow, apart from their bases."""
        return int(self.now_ms() + self._node.context.cluster_time.followed_ms)

    def leader_time(self, group: int) -> tuple[int, int, int] | None:
        """Return a group's clock, its offset and its base, or None unless this node leads the group.

        All are in milliseconds.  Leadership is not confirmed with a quorum.
        """
        replica = self._node.replicas.get(group)
        if replica is None or not replica.leads or replica.clock is None:
            return None  # A new leader has no clock until it has applied its own first entry.
        applier = replica.applier
        clock_ms = applier.begin_reads(self.heartbeat.group_clock_ms(replica))
        return clock_ms, applier.clock_offset_ms, applier.clock_base_ms

    def leased_view(self, group: int) -> LeasedView | None:
        """Return what a read lease shows of a group.  Without a lease, ask for one and return None."""
        replica = self._node.replicas.get(group)
        if replica is None or replica.leads or (leases := self._node.gateways[group].reads.leases) is None:
            return None
        leases.want()
        return leases.view(replica)

    def barrier_in(
        self, groups: Iterable[int], keys: list[bytes], has_priority: bool, is_gathered: IsGathered
    ) -> Barrier | None:
        """Return a barrier for work on `keys`, or None unless this node leads all their `groups`."""
        replicas = [self.replicas.get(group) if group else None for group in sorted(groups)]
        led = [replica for replica in replicas if replica is not None and replica.can_propose]
        if len(led) < len(replicas):
            return None
        return Barrier(
            [self.gateways[replica.group.group_id].holds.barriers for replica in led],
            lambda: all(direct_reads.are_free(replica, keys, has_priority) for replica in led),
            is_gathered,
        )

    def expire_keys(self, group: int) -> None:
        """Remove a locally led group's expired keys immediately, instead of at the next tick."""
        self._node.gateways[group].expire_keys()

    def route_of(self, group: int) -> Route | None:
        """Return where this node last sent a group's requests, or None if it had no leader to ask."""
        gateway = self._node.gateways.get(group)
        return gateway.route if gateway is not None else None

    def refusal_of(self, group: int) -> bytes:
        """Return the error reply of a group that is set aside after a crash loop, or else empty bytes."""
        gateway = self._node.gateways.get(group)
        return gateway.refusal if gateway is not None else b""

    def unserved_reply(self, group: int) -> bytes:
        """Return the error reply for a request that a group has failed to serve in time."""
        gateway = self._node.gateways.get(group)
        return gateway.unserved_reply() if gateway is not None else CLUSTERDOWN

    def silent_ms_of(self, peer: int) -> float:
        """Return the time since a peer last answered a heartbeat or reported that it is busy."""
        self.heartbeat.watch(peer)
        state, now_ms = self._node.liveness.peer(peer), self.now_ms()
        return now_ms - max(state.alive_ms(now_ms, self.config.heartbeat_ms), state.busy_ms)

    def has_restarted(self, peer: int, incarnation: int) -> bool:
        """Return whether this node is connected to a later incarnation of a peer."""
        link = self._node.links.by_peer.get(peer)
        return link is not None and link.incarnation > incarnation

    def is_gone(self, group: int) -> bool:
        """Return whether a group once existed and has since been removed."""
        return group < self._topology.current.next_group_id and group not in self._topology.records

    @property
    def bulk_bytes_max(self) -> int:
        """The size of the largest argument of any client.  A standby's owner may exceed the setting."""
        return VALUE_BYTES_MAX if self.role.is_standby else self.config.proto_max_bulk_len

    @property
    def standby_limits(self) -> dict[str, int]:
        """The values that replace some settings while the cluster is a standby."""
        return {
            "maxmemory": max(self.config.maxmemory, self._node.health.standby_maxmemory),
            "request_memory": 0,
            "proto_max_bulk_len": VALUE_BYTES_MAX,
            "client_query_buffer_limit": REQUEST_BYTES_MAX,
        }

    @property
    def request_memory(self) -> int:
        """The number of bytes that one request may allocate here (`redraft.storage.keyspace.budget`)."""
        return self._node.health.request_memory

    @property
    def spare_memory(self) -> int:
        """Half of the free memory, or `request_memory` if that is more."""
        return self._node.health.spare_memory

    @property
    def write_memory(self) -> int:
        """The value that replaces `request_memory` for writes, and is higher only on a standby."""
        return self._node.health.write_memory

    @property
    def is_over_memory(self) -> bool:
        """Whether any node is over `maxmemory`."""
        return self.heartbeat.is_any_over_memory(member.node_id for member in self.members)

    @property
    def denial(self) -> Denial:
        """The writes that some node has no memory for, or some group no disk space."""
        node = self._node
        denial = self.heartbeat.shortages() and (self.is_over_memory or node.disk_denial())
        return denial or next(iter(node.health.full_prefixes.values()), False)

    @property
    def may_rewrite(self) -> bool:
        """Whether the disks of all groups can spare the space for commands such as RENAME, even if full."""
        return all(map(self.heartbeat.may_rewrite, self.groups))

    def group_denial(self, group: int) -> Denial:
        """Return why no data of a group may grow, or False.  It is False unless this node is a voter."""
        gateway = self._node.gateways.get(group)
        return (
            gateway is not None
            and self.node_id in gateway.group.voters
            and self.heartbeat.denial(gateway.group)
        )

    @property
    def quorum_size(self) -> int:
        """The minimum number of disks that hold each acknowledged write."""
        return 1 if self._topology.reconfiguring else min(len(group.voters) for group in self.groups) // 2 + 1

    def applied_index(self, group: int) -> int:
        """Return the applied index of a group's local replica, or 0 if there is no local replica."""
        replica = self._node.replicas.get(group)
        return replica.applier.applied_index if replica is not None else 0

    @property
    def clients(self) -> Clients:
        """The front end's hooks, through which the node learns about client connections."""
        return self._context.clients

    @clients.setter
    def clients(self, clients: Clients) -> None:
        self._context.clients = clients

    @property
    def transactions(self) -> Transactions:
        """The component that coordinates transactions over several groups."""
        return self._context.transactions

    @transactions.setter
    def transactions(self, transactions: Transactions) -> None:
        self._context.transactions = transactions

    @property
    def config(self) -> Config:
        return self._context.config

    def reconfigure(self, config: Config) -> None:
        """Apply new settings.  Only settings that can change at runtime may differ."""
        self._context.config = config
        self._node.settings_changed()
        self._node.eviction.ask_for_room()

    @property
    def semantics(self) -> int:
        """The semantics version that the cluster uses."""
        return self._context.semantics

    @property
    def role(self) -> ClusterRole:
        """The cluster's role, such as standby, as last known to this node."""
        return self._context.role

    @property
    def drains_writes(self) -> bool:
        """Whether data commands must wait until those admitted under the previous cluster role finish."""
        return self._context.drains_writes

    @property
    def share(self) -> MachineShare:
        """This process's share of the machine-wide limits."""
        return self._context.share

    @property
    def overloaded(self) -> bool:
        """Whether to stop reading from clients, because of a request backlog, startup or shutdown."""
        upgrade = self._node.semantics_upgrade
        return self._node.requests.overloaded or (
            self._context.semantics < upgrade.newest and upgrade.is_learning
        )

    @property
    def reaches_all_leaders(self) -> bool:
        return self._node.ready

    @property
    def leaders_version(self) -> int:
        """A counter that changes whenever any group's leader may have changed."""
        return self._node.leaders.version

    @property
    def topology(self) -> Topology:
        return self._topology.current

    @property
    def cluster(self) -> ClusterMap:
        return self._topology.cluster

    @property
    def group_of_slot(self) -> Sequence[int]:
        """The group that owns each slot.  Any change replaces the object, so callers can compare identity."""
        return self._topology.group_of_slot

    @property
    def orders_pipelines(self) -> bool:
        """Whether the commands of a pipeline must keep their order across groups.

        With gathered slots, so few pipelines span groups that no application's tests would show a reordering.
        """
        return self.config.ordered_pipelines or self._topology.cluster.is_gathered

    @property
    def members(self) -> Sequence[Member]:
        """All nodes of the cluster, including this node."""
        return self._topology.cluster.members

    @property
    def peers(self) -> list[int]:
        """The IDs of the other members."""
        return [each.node_id for each in self.members if each.node_id != self.node_id]

    @property
    def groups(self) -> Sequence[Group]:
        return self._topology.cluster.groups

    @property
    def moving_groups(self) -> Collection[int]:
        """The groups whose voters may still differ from those in `groups`."""
        return self._topology.reconfiguring

    @property
    def migrations(self) -> Sequence[MigrationRecord]:
        """The slot migrations in progress."""
        return self._topology.current.migrations

    def status(self, *, own: bool = False) -> dict[str, Any]:
        """Return the status of nodes and groups as JSON data.  `own` limits it to local replicas."""
        return status_of(self._node, own=own)

    def status_in_parts(self) -> tuple[dict[str, Any], Iterator[dict[str, Any]]]:
        """Return the status without `groups`, and an iterator over the groups to consume in later turns."""
        return status_in_parts(self._node)

    def info(self) -> dict[str, dict[str, object]]:
        """Return the node's INFO fields, by section."""
        return info_of(self._node)


def _due_for_recovery_ms(replica: Replica) -> float:
    votes = replica.transactions.votes.values()
    return ALWAYS if any(vote.phase is not Phase.REFUSED for vote in votes) else NEVER
