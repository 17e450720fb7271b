"""What the front end may ask of a node.  All of it is synchronous, and for the reactor's thread only."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from typing import Any

from redraft.base.configuration.config import Config
from redraft.node.parts import NodeParts
from redraft.node.runtime.awake import ALWAYS, NEVER
from redraft.node.runtime.context import Clients, Transactions
from redraft.node.runtime.machine_share import MachineShare
from redraft.node.snapshots.reloads import reload_all
from redraft.node.startup.startup_state import StartupState
from redraft.node.status import info_of, status_in_parts, status_of
from redraft.replica import local_reads
from redraft.replica.replica import Replica
from redraft.storage.keyspace.group_votes import Phase
from redraft.topology.cluster_map import ClusterMap, Group, Member
from redraft.topology.records import MigrationRecord, Topology
from redraft.topology.role import ClusterRole
from redraft.topology.state import TOPOLOGY_GROUP


class NodeApi:
    """A thin layer: everything is done by the part of the node that owns it."""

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
        self.submit = node.requests.submit
        self.withdraw = node.requests.withdraw
        self.latches = node.requests.latches
        self.leader_of = node.leaders.leader_of
        self.objection = node.topology.objection
        self.take_groups_with_other_leaders = node.leaders.take_changed
        self.save_topology = node.topology.cache.save
        self.heartbeat = node.heartbeat
        self.users = node.users
        self.role_fence = node.role_fence
        self.publisher = node.publisher
        self.questions = node.questions
        self.has_leader = node.has_leader
        self.blocked_keys = node.blocked_keys
        self.reservations = node.blocked_keys.reservations
        self.change_feed = node.change_feed
        self.key_usage = node.key_usage
        self.keys_used = node.key_usage.used
        self.used_bytes = node.health.used_bytes
        self.progress = node.progress
        self.defrag = node.snapshots.defrag
        self.saves = node.snapshots.saves
        self.reload_all = partial(reload_all, node.hosted, node.snapshots)
        self.backups = node.snapshots.backups
        self.controller = node.controller
        self.crash_loops = node.crash_loops
        self.replicas = node.replicas
        self.awake_replicas = node.context.awake.replicas
        """Includes all in which a transaction has not ended."""
        node.context.awake.ask(_due_for_recovery_ms)
        self.scheduler = node.context.scheduler
        self.read_executor = node.read_executor
        self.gateways = node.gateways
        self.memory = node.memory
        self.pacer = node.context.pacer
        self.timers = node.work.timers
        self.wall_ms = node.heartbeat.wall_ms

    def script_record(self, key: bytes) -> bytes | None:
        """Return a record of `redraft.replica.stored_scripts`, if this node has a replica of the topology."""
        replica = self._node.replicas.get(TOPOLOGY_GROUP)
        return local_reads.latest_record(replica, key) if replica is not None else None

    def leader_time(self, group: int) -> tuple[int, int] | None:
        """Return a group's clock and its offset from Unix time if this node leads it, as far as it knows."""
        replica = self._node.replicas.get(group)
        if replica is None or not replica.leads or replica.clock is None:
            return None  # a new leader has no clock until it has applied its own first entry
        applier = replica.applier
        return applier.begin_reads(self.heartbeat.group_clock_ms(replica)), applier.clock_offset_ms

    def expire_keys(self, group: int) -> None:
        """Remove the expired keys of a group that this node leads now, instead of at the next tick."""
        self._node.gateways[group].expire_keys()

    def refusal_of(self, group: int) -> bytes:
        """Return the reply to all requests for a group that is set aside; it is empty for other groups."""
        gateway = self._node.gateways.get(group)
        return gateway.refusal if gateway is not None else b""

    def silent_ms_of(self, peer: int) -> float:
        """Return how long ago a peer has answered, or has said that it is busy with a long operation."""
        self.heartbeat.watch(peer)
        state, now_ms = self._node.liveness.peer(peer), self.now_ms()
        return now_ms - max(state.alive_ms(now_ms, self.config.heartbeat_ms), state.busy_ms)

    def is_gone(self, group: int) -> bool:
        """Whether a group existed once, and does not any more."""
        return group < self._topology.current.next_group_id and group not in self._topology.records

    @property
    def request_memory(self) -> int:
        """The bytes that one request may need on this node (`redraft.storage.keyspace.budget`)."""
        return self._node.health.request_memory

    @property
    def is_over_memory(self) -> bool:
        """Whether any node is over `maxmemory`."""
        return self.heartbeat.is_any_over_memory(member.node_id for member in self.members)

    def is_group_over_memory(self, group: int) -> bool:
        """Whether this node votes in a group of which a voter is over `maxmemory`."""
        gateway = self._node.gateways.get(group)
        return (
            gateway is not None
            and self.node_id in gateway.group.voters
            and self.heartbeat.is_over_memory(gateway.group)
        )

    @property
    def quorum_size(self) -> int:
        """How many disks have every acknowledged write, at least."""
        return 1 if self._topology.reconfiguring else min(len(group.voters) for group in self.groups) // 2 + 1

    def applied_index(self, group: int) -> int:
        """Return the last entry that this node's replica of a group has applied, 0 without a replica."""
        replica = self._node.replicas.get(group)
        return replica.applier.applied_index if replica is not None else 0

    @property
    def clients(self) -> Clients:
        """Who serves the clients."""
        return self._context.clients

    @clients.setter
    def clients(self, clients: Clients) -> None:
        self._context.clients = clients

    @property
    def transactions(self) -> Transactions:
        """Who carries out transactions over several groups."""
        return self._context.transactions

    @transactions.setter
    def transactions(self, transactions: Transactions) -> None:
        self._context.transactions = transactions

    @property
    def config(self) -> Config:
        """The settings in force."""
        return self._context.config

    def reconfigure(self, config: Config) -> None:
        """Put changed settings in force; only live ones may differ."""
        self._context.config = config
        self._node.settings_changed()
        self._node.eviction.ask_for_room()

    @property
    def semantics(self) -> int:
        """The semantics version that the cluster uses."""
        return self._context.semantics

    @property
    def role(self) -> ClusterRole:
        """The newest role of the cluster that this node knows."""
        return self._context.role

    @property
    def drains_writes(self) -> bool:
        """Whether new commands on data must wait, because those of an older role are still under way."""
        return self._context.drains_writes

    @property
    def share(self) -> MachineShare:
        """This process's part of its machine's limits."""
        return self._context.share

    @property
    def overloaded(self) -> bool:
        """Whether sockets should not be read for now: too many requests wait, or the node starts or stops."""
        upgrade = self._node.semantics_upgrade
        return self._node.requests.overloaded or (
            self._context.semantics < upgrade.newest and upgrade.is_learning
        )

    @property
    def leaders_version(self) -> int:
        """Another number than before when `leader_of` may have another answer for any group."""
        return self._node.leaders.version

    @property
    def topology(self) -> Topology:
        """The topology as of now."""
        return self._topology.current

    @property
    def cluster(self) -> ClusterMap:
        """The cluster map as of now."""
        return self._topology.cluster

    @property
    def group_of_slot(self) -> Sequence[int]:
        """The owner of each slot; another object whenever anything in it changed."""
        return self._topology.group_of_slot

    @property
    def members(self) -> Sequence[Member]:
        """All nodes of the cluster, this one included."""
        return self._topology.cluster.members

    @property
    def groups(self) -> Sequence[Group]:
        """All groups of the cluster."""
        return self._topology.cluster.groups

    @property
    def migrations(self) -> Sequence[MigrationRecord]:
        """The migrations of slots under way."""
        return self._topology.current.migrations

    def status(self, *, own: bool = False) -> dict[str, Any]:
        """Return the state of nodes and groups, in JSON's types; with `own`, only of the replicas here."""
        return status_of(self._node, own=own)

    def status_in_parts(self) -> tuple[dict[str, Any], Iterator[dict[str, Any]]]:
        """Return the state with no `groups`, and their items, which may be taken in later turns."""
        return status_in_parts(self._node)

    def info(self) -> dict[str, dict[str, object]]:
        """Return what INFO shows of the node, by section."""
        return info_of(self._node)


def _due_for_recovery_ms(replica: Replica) -> float:
    votes = replica.transactions.votes.values()
    return ALWAYS if any(vote.phase is not Phase.REFUSED for vote in votes) else NEVER
