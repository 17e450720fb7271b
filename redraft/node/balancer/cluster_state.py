"""An index over the balancer's facts, from which the rules make one plan.

`ClusterState` indexes the facts.  Each decision updates it (`set_placement`, `begin_change`), so later
decisions in the same plan see the earlier ones.  Nodes and groups are visited in id order, which makes plans
deterministic.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from functools import cached_property
from statistics import median_low
from typing import Final

from redraft.base.limits import MIB
from redraft.base.locality import is_within
from redraft.base.plurals import counted
from redraft.node.balancer.facts import ClusterFacts, NodeFacts
from redraft.node.balancer.headroom import Headroom
from redraft.node.balancer.plan import DecisionKind
from redraft.node.balancer.shares import Shares, fair_shares
from redraft.node.balancer.thresholds import Thresholds
from redraft.topology.failure_domains import failure_domains
from redraft.topology.group_changes import can_forget_group
from redraft.topology.records import GroupRecord, MigrationRecord
from redraft.topology.slots import SLOTS, slot_count

NODES_PER_LEADER_CHANGES: Final = 8
"""One plan may change `leader_changes_at_once` preferred leaders for every this many nodes."""
SPARE_BYTES: Final = 512 * MIB
"""A new replica must leave as much disk space free as it takes, but at most this much beyond the reserve."""
TYPICAL_PART: Final = 0.125
"""Groups below this fraction of the mean size don't count when the typical size is determined."""


class ClusterState:
    """An index of the cluster's facts for making one plan, built in time linear in the number of replicas.

    A *change* is an operation that temporarily reduces a group's redundancy or speed: a replica move, a slot
    migration or a split.  Choosing a different preferred leader doesn't count as a change.
    """

    def __init__(self, facts: ClusterFacts, thresholds: Thresholds) -> None:
        self.facts = facts
        self.thresholds = thresholds
        migrations = facts.topology.migrations
        self.groups = sorted(
            (record for record in facts.topology.groups if not can_forget_group(record, migrations)),
            key=lambda record: record.group_id,
        )
        """All groups in id order, except those that are about to be removed from the topology."""
        self.by_id = {record.group_id: record for record in self.groups}
        self.main_groups = [record for record in self.groups if slot_count(record.slots) > 1]
        """The groups with more than one slot.

        A single-slot group exists only so that cluster clients keep seeing its node as a primary.
        """
        self.layout = facts.topology.gathering
        machines = {node.machine for node in facts.topology.nodes if not node.leaving}
        self.replication_factor = min(facts.topology.replication_factor, len(machines))
        """The desired number of replicas per group, capped at the number of machines."""
        self._classify_nodes()
        self.domains = failure_domains(facts.topology.nodes, self._preferred_nodes())
        self.may_lead = self.domains.preferred or frozenset(self.regular)
        """The nodes that are eligible to lead groups, including any that are briefly unresponsive."""
        self.has_spare_nodes = len(self.regular) > self.replication_factor
        """Whether there are more nodes than a group has replicas, so that more groups can use more cores."""
        self.has_spare_machines = len(machines) > self.replication_factor
        """Whether machines outnumber a group's replicas, so that more groups can use more storage."""
        self.is_capped = facts.maxmemory < math.inf
        """Whether `maxmemory` limits the amount of data.  Nothing can move to a node at that limit."""
        self.is_held = facts.may_gather and bool(self.layout.spanned_ms)
        """Whether the data stays in one group whatever its size, because standard clients span slots."""
        self.will_fill = self.is_capped and self.has_spare_machines and not self.is_held
        """Whether the machines share the data before it has arrived.  A full one can't give it up in time."""
        self.grows_freely = facts.may_gather or bool(facts.topology.keeps_groups)
        """Whether the layout adapts, or did so until a manual change.  Large groups then keep their slots."""
        self.splits_on_demand = (self.grows_freely or facts.keeps_spread) and not facts.splits_by_size
        """Whether groups may have any size, and are split when a part of them is needed elsewhere."""
        self.splits_for_machines = self.splits_on_demand and self.grows_freely
        """Whether that includes the splits that give each machine its share of the data."""
        self.follows_machines = self.splits_on_demand and facts.may_gather
        """Whether there are also as few groups as the machines and the load allow."""
        self.may_split = (
            self.splits_on_demand
            and DecisionKind.SPLIT not in thresholds.switched_off
            and len(self.groups) < thresholds.groups_max
            and len(self.main_groups) < thresholds.groups_led_max * len(self.regular)
        )
        """Whether the settings and limits allow such a split now."""
        self._count_replicas()
        self.needs_more_groups = len(self.groups) < min(len(self.may_lead), thresholds.groups_max)
        """Whether some node has no group to lead, and another group may be made."""
        self._weigh_replicas()
        self._find_changes()
        self.headroom = Headroom(facts, self.by_id, self.sizes, self.incoming_bytes)
        if facts.keeps_spread or self._has_unused_cores():
            self.unloaded, self.mean_cpu = set(facts.nodes), 0.0

    def _classify_nodes(self) -> None:
        known, nodes = self.facts.nodes, self.facts.topology.nodes
        members = sorted(node.node_id for node in nodes if not node.leaving)
        drained = {node.node_id for node in nodes if node.draining}
        present: list[NodeFacts] = [known[node] for node in members if node in known]
        limit, busy = self.thresholds.dead_after_ms, self.thresholds.busy_cpu
        self.alive = {node.node_id for node in known.values() if node.dead_ms <= 0}
        self.busy = {node: known[node].recent_cpu for node in self.alive}
        """Maps each live node to the fraction of the last few seconds in which it was busy."""
        departing = {node.node_id for node in nodes if node.is_departing}
        self.dead = {
            node.node_id for node in present if node.dead_ms >= (1 if node.node_id in departing else limit)
        }
        """The nodes that are presumed lost: unresponsive for `dead_after_ms`, or while departing."""
        self.draining = [node.node_id for node in present if node.node_id in drained]
        self.regular = [node.node_id for node in present if node.node_id not in self.dead | drained]
        """The nodes that are neither dead nor draining, including any that are briefly unresponsive."""
        self.usable = {
            node.node_id
            for node in present
            if node.node_id not in drained and node.dead_ms <= 0 and not node.memory_full
        }
        """The nodes that can accept replicas: responsive, not draining and not full, but possibly busy."""
        self.takes_leaders = self.usable | {
            node.node_id
            for node in present
            if node.node_id not in drained and node.dead_ms <= 0 and node.evicts_after is not None
        }
        """The nodes that can become preferred leaders.  A cache stays full, and leading adds no keys."""
        self.unloaded = {node.node_id for node in present if node.cpu < busy}
        loads = [node.cpu for node in present if node.dead_ms <= 0]
        self.mean_cpu = sum(loads) / len(loads) if loads else 0.0

    def _preferred_nodes(self) -> frozenset[int]:
        wanted = self.facts.leader_locality
        return (
            frozenset(
                node.node_id
                for node in self.facts.topology.nodes
                if wanted and is_within(node.locality, wanted) and not (node.draining or node.leaving)
            )
            - self.dead
        )

    def _count_replicas(self) -> None:
        self.replicas: Counter[int] = Counter()
        """The number of replicas on each node."""
        self.leads: Counter[int] = Counter()
        """Maps each node to the number of groups that prefer it as their leader."""
        self._placed: dict[int, tuple[int, ...]] = {}
        self._partners: dict[int, Counter[int]] = {}
        self.hosted: dict[int, list[GroupRecord]] = {}
        """Maps each node to the groups that it hosted before this plan."""
        for record in self.groups:
            self.leads[record.voters[0]] += 1
            for voter in record.voters:
                self.hosted.setdefault(voter, []).append(record)
        self.replicas.update({node: len(groups) for node, groups in self.hosted.items()})

    def _weigh_replicas(self) -> None:
        known, limits = self.facts.groups, self.thresholds
        sizes = {each.group_id: known[each.group_id].bytes for each in self.groups if each.group_id in known}
        mean = sum(sizes.values()) / len(sizes) if sizes else 0.0
        self.sizes = {each.group_id: sizes.get(each.group_id, mean) for each in self.groups}
        """The size of each group in bytes.  The mean stands in for unknown sizes."""
        self.total_bytes = mean * len(self.groups)
        stored = {node.node_id: node.stored_bytes for node in self.facts.nodes.values()}
        self.on_machine = {
            node: sum([stored.get(each, 0.0) for each in processes])
            for node, processes in self.domains.processes.items()
        }
        """Maps each node to the bytes stored by all processes on its machine, since they share a disk."""
        sharers = self.regular if self.splits_for_machines and self.has_spare_machines else ()
        capacity = min(map(self.capacity, sharers), default=self.facts.maxmemory)
        self.large_bytes = min(limits.large_bytes, limits.large_memory * capacity)
        """The total data size above which slot migrations would take too long or need too much memory."""
        will_be_large = self.splits_for_machines and self.will_fill
        to_come = max(0.0, self.large_bytes - self.total_bytes) if will_be_large else 0.0
        self.expected_bytes = {
            each.group_id: self.sizes[each.group_id] + (to_come and to_come * slot_count(each.slots) / SLOTS)
            for each in self.groups
        }
        """The size of each group, including its part of the data that `maxmemory` suggests is to come."""
        self.is_large = (self.total_bytes > self.large_bytes or will_be_large) and (
            self.grows_freely or len(self.groups) < limits.groups_max
        )
        """Whether the cluster is large enough to balance nodes by bytes instead of by replica count.

        In a smaller cluster, slot migrations keep the groups about equal in size.
        """
        self.is_gathered = (
            self.layout.home in self.by_id and self.total_bytes <= self.large_bytes and not self.is_large
        )
        """Whether the layout rule controls the slots, in which case other rules must not move them."""
        self.weights = dict.fromkeys(self.sizes, 1.0)
        """Maps each group to the weight of its replicas in balancing.  A typical group weighs 1."""
        if self.is_large:
            least = TYPICAL_PART * (self.total_bytes + to_come) / len(self.groups)
            typical = median_low([size for size in self.expected_bytes.values() if size >= least])
            self.weights = {group: size / typical for group, size in self.expected_bytes.items()}
        self.total_weight = sum(self.weights.values())
        self.load: defaultdict[int, float] = defaultdict(float)
        """Maps each node to the total weight of its replicas."""
        for node, groups in self.hosted.items():
            self.load[node] = sum([self.weights[record.group_id] for record in groups])

    def _has_unused_cores(self) -> bool:
        """Return whether a small cluster with spare nodes has too few leaders, or unevenly spread ones.

        High CPU use must not delay balancing in that case.  Behind a load balancer or a shared port, a node
        that leads nothing is kept as busy as the others by forwarding.
        """
        if not self.has_spare_nodes or self.total_bytes > self.thresholds.large_bytes:
            return False
        if self.is_large or (self.needs_more_groups and self.facts.may_gather):
            return True
        leads = [self.leads[node] for node in self.usable & self.may_lead]
        return bool(leads) and max(leads) - min(leads) >= self.thresholds.leaders_apart

    def _find_changes(self) -> None:
        self.sending: Counter[int] = Counter()
        """The number of replicas that each node is sending, excluding groups with a stalled transfer."""
        self.stalled = {node for known in self.facts.groups.values() for node in known.stalled}
        """The nodes on which some new replica has stopped making progress."""
        self.receiving: Counter[int] = Counter()
        self.incoming_bytes: defaultdict[int, float] = defaultdict(float)
        self._room = {node: self._largest_replica(node) for node in self.facts.nodes}
        for record in self.groups:
            if record.reconfiguring and (known := self.facts.groups.get(record.group_id)) and known.leader:
                self._count_transfers(record.group_id, known.configuration, record.voters)
        self.reconfiguring = {record.group_id for record in self.groups if record.reconfiguring}
        self.migrations_of: dict[int, list[MigrationRecord]] = {}
        """Maps each group to the migrations of which it is the source or the target."""
        for migration in self.facts.topology.migrations:
            for group in (migration.source, migration.target):
                self.migrations_of.setdefault(group, []).append(migration)
        migrations = self.facts.topology.migrations
        self.changes = len(self.reconfiguring) + len(migrations)
        """The number of replica moves, migrations and splits in progress or in this plan."""
        leaderless = {group for group, known in self.facts.groups.items() if not known.leader}
        self._stuck = len(self.reconfiguring & leaderless) + sum(
            not leaderless.isdisjoint((each.source, each.target)) for each in migrations
        )
        self.changing_groups = {*self.reconfiguring, *self.migrations_of}
        self.changing_nodes: set[int] = set()
        """The nodes that host a group with a replica move, migration or split in progress."""
        for group in self.changing_groups & self.by_id.keys():
            known = self.facts.groups.get(group)
            self.changing_nodes.update(self.by_id[group].voters, known.configuration if known else ())

    def _count_transfers(self, group: int, present: Sequence[int], voters: Sequence[int]) -> None:
        new = [node for node in voters if node not in present]
        for node in new:
            if node in self.alive:
                self.sending[self._sender(present, voters)] += self.stalled.isdisjoint(new)
                self.receiving[node] += 1
                self.incoming_bytes[node] += self.sizes[group]
                for each in self._room.keys() & self.domains.processes[node]:
                    self._room[each] = self._largest_replica(each)

    def _largest_replica(self, node: int) -> float:
        """Return the size of the largest additional replica that fits in a node's memory and on its disk.

        A process can count on all free memory of its machine, because its share grows with its slots.
        """
        free, processes = self.facts.nodes[node].free_memory, self.domains.processes[node]
        memory = math.inf if free is None else free - self.incoming_bytes[node]
        if len(processes) > 1 and self.is_capped:
            coming = sum([self.incoming_bytes[each] for each in processes])
            memory = max(memory, self.facts.maxmemory - self.on_machine[node] - coming)
        return min(self._disk_room(node), memory)

    def _disk_room(self, node: int) -> float:
        """Return how many more bytes a node's disk can accept.

        Afterward, `disk_reserve` of the machine's data must be free, and `SPARE_BYTES` or the added size.
        The node must also accept the snapshot, for which its own reserve has to grow.
        """
        known, reserve = self.facts.nodes[node], self.thresholds.disk_reserve
        free, accepted = known.free_bytes, known.replica_room
        if free is None:
            return math.inf
        coming = sum([self.incoming_bytes[each] for each in self.domains.processes[node]])
        free -= coming
        return min(
            max(free / 2, free - SPARE_BYTES),
            (free - (self.on_machine[node] + coming) * reserve) / (1 + reserve),
            math.inf if accepted is None else accepted * self._size_per_file_byte - coming,
        )

    @cached_property
    def _size_per_file_byte(self) -> float:
        """How many times as large the groups' sizes are as their files, which have less overhead per key."""
        known = [
            (each.stored_bytes, each.file_bytes) for each in self.facts.nodes.values() if each.file_bytes
        ]
        return max(1.0, sum(size for size, _ in known) / max(1.0, sum(files for _, files in known)))

    def _sender(self, present: Sequence[int], voters: Sequence[int]) -> int:
        """Return the node that will lead and send the snapshots: the first live voter with a replica."""
        return next((node for node in (*voters, *present) if node in present and node in self.alive), 0)

    # ---- the machines' shares ----

    @cached_property
    def sharing(self) -> Shares:
        """The shares of the nodes that should hold data.  Some of these may have no facts."""
        nodes = (node for node in self.facts.topology.nodes if not (node.leaving or node.draining))
        return fair_shares(
            tuple(node for node in nodes if node.node_id not in self.dead), self.replication_factor
        )

    @cached_property
    def _fair_loads(self) -> dict[int, float]:
        return {node: float(share) * self.total_weight for node, share in self.sharing.of_node.items()}

    def share(self, node: int) -> float:
        """Return the total weight of the replicas that a regular node's machine should have."""
        return self._fair_loads[node]

    def machine_load(self, node: int) -> float:
        """Return the total weight of the replicas on a node's machine."""
        if not self.domains.has_shared_machines:
            return self.load[node]
        return sum([self.load[each] for each in self.domains.processes[node]])

    def excess(self, node: int) -> float:
        """Return by how much a regular node's machine exceeds its share."""
        return self.machine_load(node) - self._fair_loads[node]

    @cached_property
    def groups_needed(self) -> int:
        """The number of groups with several slots up to which groups are split so that a part can move."""
        return self._groups_for(1.0)

    @cached_property
    def groups_kept(self) -> int:
        """The number of groups with several slots down to which groups are merged."""
        return self._groups_for(1 + self.thresholds.shares_apart)

    def _groups_for(self, margin: float) -> int:
        """Return the number of groups that the machines and the load call for.

        Equal groups won't do if some machine can't hold its share with this margin.
        """
        shares, machines, fewest = self.sharing
        if self.is_held:
            return 1
        if not self.layout.is_together:
            return max(1, machines, len(self.may_lead))
        is_tight = fewest > 1 and any(
            self.on_machine[node] + self.incoming_bytes[node] + self._room[node]
            < margin * float(share) * self.total_bytes
            for node, share in shares.items()
            if node in self.alive
        )
        return machines if is_tight else fewest

    # ---- queries ----

    @property
    def may_change(self) -> bool:
        """Whether the cluster-wide limit `changes_at_once` allows another change to start."""
        return not 0 < self.thresholds.changes_at_once <= self.changes

    @property
    def is_changing(self) -> bool:
        """Whether there is a change that is worth waiting for, because its groups have leaders."""
        return self.changes > self._stuck

    @property
    def layout_age_ms(self) -> float:
        """The time since the layout last changed.  A clock that was set back doesn't make it negative."""
        return abs(self.facts.wall_ms - self.layout.changed_ms)

    @property
    def leader_changes_max(self) -> int:
        """The number of preferred leaders that one plan may change, which grows with the cluster."""
        return self.thresholds.leader_changes_at_once * max(1, len(self.regular) // NODES_PER_LEADER_CHANGES)

    def is_stable(self, record: GroupRecord) -> bool:
        """Return whether a group has a leader, only responsive voters, and no change in progress."""
        known = self.facts.groups.get(record.group_id)
        return (
            record.group_id not in self.changing_groups
            and known is not None
            and known.leader != 0
            and self.alive.issuperset(record.voters)
        )

    def can_change(self, record: GroupRecord) -> bool:
        """Return whether a group is stable and shares no node with a group that is being changed."""
        return self.is_stable(record) and self.changing_nodes.isdisjoint(record.voters)

    def can_reconfigure(self, record: GroupRecord) -> bool:
        """Return whether a split or replica move of this group can run alongside the current changes."""
        if self.thresholds.changes_at_once:
            return self.may_change and self.can_change(record)
        return self.is_stable(record)

    def may_send(self, record: GroupRecord, source: int) -> bool:
        """Return whether any possible sender of this replica is below its limit of transfers.

        This is a cheap precheck for `can_send`, used before searching for a target node.
        """
        limit, first = self.thresholds.sends_per_node, record.voters[0]
        if first != source and first in self.alive:
            return self.sending[first] < limit
        others = [voter for voter in record.voters if voter != source and voter in self.alive]
        return any(self.sending[voter] < limit for voter in others or (source,))

    def can_send(self, record: GroupRecord, voters: Sequence[int]) -> bool:
        """Return whether the node that would send the new voter's snapshot can start another transfer."""
        return self.sending[self._sender(record.voters, voters)] < self.thresholds.sends_per_node

    def can_receive(self, node: int) -> bool:
        """Return whether the concurrency limits let a node start receiving another replica."""
        if self.thresholds.changes_at_once and node in self.changing_nodes:
            return False
        return self.receiving[node] < self.thresholds.receives_per_node

    def can_move(self, record: GroupRecord, source: int, target: int) -> bool:
        """Return whether the concurrency limits let a replica start moving now."""
        return (
            self.can_reconfigure(record)
            and self.can_receive(target)
            and self.can_send(record, self.replace_voter(record, source, target))
        )

    def has_space(self, node: int, record: GroupRecord) -> bool:
        """Return whether a replica fits on a node beside those in transit, if necessary by evicting keys."""
        return self.sizes[record.group_id] <= self._room[node]

    def fits(self, record: GroupRecord, source: int, target: int) -> bool:
        """Return whether a replica fits on another node without evicting keys."""
        return self.headroom.fits(record, source, target) and self.has_space(target, record)

    def capacity(self, node: int) -> float:
        """Return how much data `maxmemory`, the memory and the disk allow on the machine of a known node."""
        known = self.facts.nodes[node]
        disk = math.inf if known.free_bytes is None else self.on_machine[node] + known.free_bytes
        return min(self.facts.maxmemory, known.machine_memory or math.inf, disk)

    def room(self, node: int) -> float:
        """Return how many more bytes fit on a node that has facts, if necessary by evicting keys."""
        return self._room[node]

    def rooms_of(self, nodes: Iterable[int]) -> list[float]:
        """Return the `room` of each machine that has some, and one of these nodes."""
        rooms = {self.domains.processes[node]: self._room[node] for node in sorted(nodes, key=self.room)}
        return [room for room in rooms.values() if room > 0]

    def room_for_copy(self, node: int) -> float:
        """Return how many of its bytes a node's disk can hold twice for a while.

        They may use the reserve as far as the node sheds no replicas, and their compactions need space too.
        """
        free = self.facts.nodes[node].free_bytes
        return (
            math.inf
            if free is None
            else (free - self.on_machine[node] * self.thresholds.disk_reserve / 2) / 2
        )

    def room_of(self, record: GroupRecord) -> float:
        """Return how many more bytes fit on the fullest voter of a group.  All voters must have facts."""
        return min(self._room[voter] for voter in record.voters)

    def place_all(self, groups: Iterable[GroupRecord]) -> int:
        """Reserve space for the groups' new placements.  Return the first node that lacks room, or 0."""
        for group in groups:
            if (record := self.by_id.get(group.group_id)) is not None and record.voters != group.voters:
                for node in sorted(self.alive.intersection(group.voters).difference(record.voters)):
                    if not self.has_space(node, record):
                        return node
                self._count_transfers(record.group_id, record.voters, group.voters)
        return 0

    def takers(self, record: GroupRecord, source: int) -> set[int]:
        """Return the nodes that could take over the replica on `source`, ignoring concurrency limits.

        If `source` is 0, return the nodes that could host an additional replica.
        """
        size, room = self.sizes[record.group_id], self._room
        return {node for node in self.eligible(record, source) if size <= room[node]}

    def eligible(self, record: GroupRecord, source: int) -> set[int]:
        """Return the nodes that would be `takers` if they had enough room."""
        return (
            self.usable
            - self.domains.occupied(voter for voter in record.voters if voter != source)
            - {source}
        )

    def takers_with_headroom(self, record: GroupRecord, source: int) -> set[int]:
        """Return the `takers` for a move that is no repair, and must therefore cost no keys."""
        return {node for node in self.takers(record, source) if self.headroom.fits(record, source, node)}

    def receivers(self) -> list[int]:
        """Return the nodes that can receive a replica for balancing, emptiest first."""
        ready = filter(self.can_receive, self.usable & self.unloaded)
        return sorted(ready, key=lambda node: (self.load[node], node))

    def partners(self, node: int) -> Counter[int]:
        """Return how many groups each node shared with `node` before this plan."""
        if node not in self._partners:
            self._partners[node] = Counter(
                voter for each in self.hosted.get(node, ()) for voter in each.voters
            )
        return self._partners[node]

    def has_majority(self, voters: Sequence[int]) -> bool:
        """Return whether more than half of the given voters are alive."""
        return 2 * self.count_alive(voters) > len(voters)

    def count_alive(self, voters: Iterable[int]) -> int:
        return sum(voter in self.alive for voter in voters)

    def best_leader(self, nodes: Iterable[int]) -> int:
        """Choose a leader, ranking nodes by health, locality, CPU use and the number of groups led."""
        return min(
            nodes,
            key=lambda node: (
                node not in self.usable,
                node not in self.domains.preferred,
                node not in self.unloaded,
                self.leads[node],
                node,
            ),
        )

    def voters_of(self, record: GroupRecord) -> tuple[int, ...]:
        """Return a group's voters, including any change that this plan makes."""
        return self._placed.get(record.group_id, record.voters)

    def fullness(self, node: int) -> tuple[int, float]:
        """Rank a node as the target of a replica.  In a large cluster, its machine counts most."""
        is_shared = self.is_large and self.domains.has_shared_machines
        return round(self.machine_load(node)) if is_shared else 0, self.load[node]

    def format_replicas(self, node: int) -> str:
        """Return a node's replica count as text, such as "3 replicas"."""
        return counted(self.replicas[node], "replica")

    # ---- updates ----

    def replace_voter(self, record: GroupRecord, old: int, new: int) -> tuple[int, ...]:
        """Return a group's voters with `old` replaced by `new`.

        If `old` was the preferred leader, another preferred leader is chosen.
        """
        at = record.voters.index(old)
        voters = (*record.voters[:at], new, *record.voters[at + 1 :])
        return self.prefer(voters, self.best_leader(voters)) if at == 0 else voters

    @staticmethod
    def prefer(voters: tuple[int, ...], leader: int) -> tuple[int, ...]:
        """Return the voters with `leader` moved to the front, which makes it the preferred leader."""
        return (leader, *(voter for voter in voters if voter != leader))

    def set_placement(self, record: GroupRecord, voters: tuple[int, ...]) -> None:
        """Update the index for a group's new voters.  Merely reordering them doesn't count as a change."""
        assert voters, "a placement is never empty"
        machines = {self.domains.processes[voter] for voter in voters}
        assert len(machines) == len(voters), "a machine has at most one replica of a group"
        self._placed[record.group_id] = voters
        self.replicas.subtract(record.voters)
        self.replicas.update(voters)
        for nodes, sign in ((record.voters, -1), (voters, 1)):
            for node in nodes:
                self.load[node] += sign * self.weights[record.group_id]
        self._count_transfers(record.group_id, record.voters, voters)
        self.headroom.place(record, voters)
        self.leads[record.voters[0]] -= 1
        self.leads[voters[0]] += 1
        self.changing_groups.add(record.group_id)
        if set(voters) != set(record.voters):
            self.begin_change({*record.voters, *voters})

    def begin_change(self, nodes: Iterable[int], *groups: int) -> None:
        """Mark the given groups and nodes as having a change in progress."""
        self.changes += 1
        self.changing_nodes.update(nodes)
        self.changing_groups.update(groups)
