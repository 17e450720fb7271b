"""What the balancer decides from: facts about nodes and groups, and an index of them for one plan.

`ClusterFacts` is a snapshot of what the deciding node knows.  What it does not know is left out, and what is
left out is left alone: a node without facts is given nothing and is not replaced, and a group without facts
is not moved, compared or split.  Whoever gathers the facts counts `dead_ms` and `steady_ms` from no earlier
than when it began to watch.

`ClusterState` indexes the facts and is updated with each decision (`set_placement`, `begin_change`), so the
next decision of the same plan takes it into account.  Nodes and groups are visited in the order of their ids,
so equal facts give equal plans.

Must not know: how facts are gathered, and what is desirable; the rules do.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from statistics import median_low
from typing import Final

import msgspec

from redraft.base.locality import is_within
from redraft.base.plurals import counted
from redraft.node.balancer.load_reports import Traffic
from redraft.node.balancer.thresholds import Thresholds
from redraft.topology.failure_domains import failure_domains
from redraft.topology.group_changes import can_forget_group
from redraft.topology.records import GroupRecord, MigrationRecord, Topology
from redraft.topology.slots import slot_count

NODES_PER_LEADER_CHANGES: Final = 8
"""`leader_changes_at_once` is for so many nodes."""


class NodeFacts(msgspec.Struct, frozen=True):
    """A member of the cluster."""

    node_id: int
    dead_ms: float = 0.0
    """For how long it has not answered; 0 if it does."""
    cpu: float = 0.0
    """The share of its core in use, 0 to 1, averaged over some seconds."""
    memory_full: bool = False
    """Its memory or its disk is full, or nearly."""
    traffic: Traffic | None = None
    """What its clients send per second, the mean of the last seconds; None if that is not known."""
    lasting: Traffic | None = None
    """The median of these seconds, in which a burst does not count."""
    stored_bytes: float = 0.0
    """The data of all its replicas, in memory or on disk."""
    memory: float = 0.0
    """The share of `maxmemory` in use, 0 without that limit."""
    recent_cpu: float = 0.0
    """The share of the time in which its event loop was not idle, as the median of the same seconds."""
    free_bytes: float | None = None
    """On its disk; None if that is not known."""
    free_memory: float | None = None
    """So many more bytes of keys fit under `maxmemory`; None if that setting does not limit the replicas."""


class GroupFacts(msgspec.Struct, frozen=True):
    """A group, as its leader reports it; rates are per second."""

    group_id: int
    leader: int
    """The node that leads it now, 0 if none is known."""
    keys: float = 0.0
    bytes: float = 0.0
    requests: float = 0.0
    steady_ms: float = float("inf")
    """For how long it has owned the same slots: rates measured before mean nothing."""
    configuration: tuple[int, ...] = ()
    """The voters of its Raft configuration (of both halves while joint), () if unknown."""
    median_slot: int = 0
    """The first slot of the upper half of its data; 0 assumes that all its slots are equal."""
    upper_share: float = 0.0
    """The share of its data in the slots from there on."""
    stalled: tuple[int, ...] = ()
    """Nodes whose new replica has not caught up, and gets no further."""


class ClusterFacts(msgspec.Struct, frozen=True):
    """What is known at one moment: the topology, and facts by node id and by group id."""

    topology: Topology
    nodes: Mapping[int, NodeFacts]
    groups: Mapping[int, GroupFacts]
    leader_locality: str = ""
    """Where leaders should be, "" if anywhere."""
    may_gather: bool = False
    """Whether slots may be gathered and spread (`redraft.node.balancer.layout`)."""
    may_follow: bool = False
    """Whether groups may share a leader, which follows the clients."""
    wall_ms: float = 0.0
    """The Unix time."""
    splits_in_place: bool = False
    """Whether a split copies nothing."""
    on_disk: bool = False
    """Whether the engine keeps its data on disk."""
    maxmemory: float = math.inf
    """The limit on the data of one machine, if `maxmemory` sets one."""


class ClusterState:
    """The facts, indexed for one plan; built in time proportional to the number of replicas.

    A *change* is anything that costs a group some of its safety or speed while it lasts: replicas that move,
    a migration of slots, a split.  Another preferred leader is none.
    """

    def __init__(self, facts: ClusterFacts, thresholds: Thresholds) -> None:
        self.facts = facts
        self.thresholds = thresholds
        migrations = facts.topology.migrations
        self.groups = sorted(
            (record for record in facts.topology.groups if not can_forget_group(record, migrations)),
            key=lambda record: record.group_id,
        )
        """All groups but those that are about to be forgotten."""
        self.by_id = {record.group_id: record for record in self.groups}
        self.main_groups = [record for record in self.groups if slot_count(record.slots) > 1]
        """The groups with more than one slot.  The others only keep their nodes known to cluster clients."""
        self.layout = facts.topology.gathering
        machines = {node.machine for node in facts.topology.nodes if not node.leaving}
        self.replication_factor = min(facts.topology.replication_factor, len(machines))
        """The replicas that a group should have: no more than there are machines."""
        self._classify_nodes()
        self.domains = failure_domains(facts.topology.nodes, self._preferred_nodes())
        self.may_lead = self.domains.preferred or frozenset(self.regular)
        """The nodes that should lead groups; some may not answer at the moment."""
        self.has_spare_nodes = len(self.regular) > self.replication_factor
        """Whether there are more nodes than a group has replicas, so that more groups can use more cores."""
        self.has_spare_machines = len(machines) > self.replication_factor
        """Whether there are also more machines, so that more groups can use more memory and disks."""
        self.is_capped = facts.maxmemory < math.inf
        """Whether `maxmemory` limits the data.  Nothing can move to nodes that have reached it."""
        self._count_replicas()
        self._weigh_replicas()
        self._find_changes()
        if self._has_unused_cores():
            self.unloaded, self.mean_cpu = set(facts.nodes), 0.0

    def _classify_nodes(self) -> None:
        known, nodes = self.facts.nodes, self.facts.topology.nodes
        members = sorted(node.node_id for node in nodes if not node.leaving)
        drained = {node.node_id for node in nodes if node.draining}
        present: list[NodeFacts] = [known[node] for node in members if node in known]
        limit, busy = self.thresholds.dead_after_ms, self.thresholds.busy_cpu
        self.alive = {node.node_id for node in known.values() if node.dead_ms <= 0}
        self.busy = {node: known[node].recent_cpu for node in self.alive}
        """The share of the last seconds in which each living node was not idle."""
        self.dead = {node.node_id for node in present if node.dead_ms >= limit}
        """Members that have not answered for `dead_after_ms`: they are taken to be lost."""
        self.draining = [node.node_id for node in present if node.node_id in drained]
        self.regular = [node.node_id for node in present if node.node_id not in self.dead | drained]
        """Nodes over which replicas are spread; some may not answer at the moment."""
        self.usable = {
            node.node_id
            for node in present
            if node.node_id not in drained and node.dead_ms <= 0 and not node.memory_full
        }
        """Nodes that can be given replicas, whatever their load."""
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
        """By node."""
        self.leads: Counter[int] = Counter()
        """By node: the groups of which it is the preferred leader."""
        self._partners: dict[int, Counter[int]] = {}
        self.hosted: dict[int, list[GroupRecord]] = {}
        """By node: its groups when the plan was begun."""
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
        """By group: its bytes, or the mean if they are not known."""
        self.total_bytes = mean * len(self.groups)
        self.large_bytes = min(limits.large_bytes, limits.large_memory * self.facts.maxmemory)
        """With more data than this, migrations would take too long or need too much memory."""
        self.is_large = (
            self.facts.splits_in_place
            and self.total_bytes > self.large_bytes
            and (self.facts.may_gather or len(self.groups) < limits.groups_max)
        )
        """Whether replicas are balanced by their bytes.  Otherwise migrations keep groups about equal."""
        self.is_gathered = self.layout.home in self.by_id and self.total_bytes <= self.large_bytes
        """Whether the layout rule is in charge of the slots, so that other rules leave them alone."""
        self.weights = dict.fromkeys(self.sizes, 1.0)
        """By group: what a replica counts for; 1 for a typical one."""
        if self.is_large:
            typical = median_low([size for size in sizes.values() if size >= limits.least_bytes] or [mean])
            self.weights = {group: size / typical for group, size in self.sizes.items()}
        stored = {node.node_id: node.stored_bytes for node in self.facts.nodes.values()}
        self.on_machine = {
            node: sum([stored.get(each, 0.0) for each in processes])
            for node, processes in self.domains.processes.items()
        }
        """By node: the bytes of all processes of its machine, which share a disk."""
        self.load: defaultdict[int, float] = defaultdict(float)
        """By node: the weight of its replicas."""
        for node, groups in self.hosted.items():
            self.load[node] = sum([self.weights[record.group_id] for record in groups])

    def _has_unused_cores(self) -> bool:
        """Whether processes lack their share of little data.  Then load is no reason to wait.

        They all accept on one port, so one that leads nothing is as busy as the others, with forwarding.
        """
        if not self.domains.has_shared_machines or self.total_bytes > self.thresholds.large_bytes:
            return False
        leads = [self.leads[node] for node in self.usable & self.may_lead]
        return bool(leads) and max(leads) - min(leads) >= self.thresholds.leaders_apart

    def _find_changes(self) -> None:
        self.sending: Counter[int] = Counter()
        """By node: the new replicas that it fills, without those of groups that wait for a `stalled` node."""
        self.stalled = {node for known in self.facts.groups.values() for node in known.stalled}
        """Nodes on which a new replica gets no further."""
        self.receiving: Counter[int] = Counter()
        self.incoming_bytes: defaultdict[int, float] = defaultdict(float)
        self._room = {node: self._largest_replica(node) for node in self.facts.nodes}
        for record in self.groups:
            if record.reconfiguring and (known := self.facts.groups.get(record.group_id)) is not None:
                self._count_transfers(record.group_id, known.configuration, record.voters)
        self.reconfiguring = {record.group_id for record in self.groups if record.reconfiguring}
        self.migrations_of: dict[int, list[MigrationRecord]] = {}
        """By group."""
        for migration in self.facts.topology.migrations:
            for group in (migration.source, migration.target):
                self.migrations_of.setdefault(group, []).append(migration)
        self.changes = len(self.reconfiguring) + len(self.facts.topology.migrations)
        """The number of changes in progress, those of this plan included."""
        self.changing_groups = {*self.reconfiguring, *self.migrations_of}
        self.changing_nodes: set[int] = set()
        """Nodes with a replica of a group that is being changed."""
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
        """A process can also use the free memory of its machine, because its share grows with its slots."""
        free, processes = self.facts.nodes[node].free_memory, self.domains.processes[node]
        memory = math.inf if free is None else free - self.incoming_bytes[node]
        if len(processes) > 1 and self.is_capped:
            coming = sum([self.incoming_bytes[each] for each in processes])
            memory = max(memory, self.facts.maxmemory - self.on_machine[node] - coming)
        return min(self._disk_room(node), memory)

    def _disk_room(self, node: int) -> float:
        """Return what a node can take so that as much again, and `disk_reserve` of its data, stay free."""
        free, reserve = self.facts.nodes[node].free_bytes, self.thresholds.disk_reserve
        if free is None:
            return math.inf
        coming = sum([self.incoming_bytes[each] for each in self.domains.processes[node]])
        free -= coming
        return min(free / 2, (free - (self.on_machine[node] + coming) * reserve) / (1 + reserve))

    def _sender(self, present: Sequence[int], voters: Sequence[int]) -> int:
        """Return who leads while new replicas are filled: the first of the voters that has one already."""
        return next((node for node in (*voters, *present) if node in present and node in self.alive), 0)

    # ---- queries ----

    @property
    def may_change(self) -> bool:
        """Whether an operator's limit for the whole cluster allows one more change."""
        return not 0 < self.thresholds.changes_at_once <= self.changes

    @property
    def leader_changes_max(self) -> int:
        """How many preferred leaders one plan may change: more in a cluster of many nodes."""
        return self.thresholds.leader_changes_at_once * max(1, len(self.regular) // NODES_PER_LEADER_CHANGES)

    def is_stable(self, record: GroupRecord) -> bool:
        """Whether a group has a leader, all its voters answer, and it is not being changed."""
        known = self.facts.groups.get(record.group_id)
        return (
            record.group_id not in self.changing_groups
            and known is not None
            and known.leader != 0
            and self.alive.issuperset(record.voters)
        )

    def can_change(self, record: GroupRecord) -> bool:
        """Whether a group is stable and shares no node with a group that is being changed."""
        return self.is_stable(record) and self.changing_nodes.isdisjoint(record.voters)

    def can_reconfigure(self, record: GroupRecord) -> bool:
        """Whether a group can be split, or a replica of it moved, beside the changes in progress."""
        if self.thresholds.changes_at_once:
            return self.may_change and self.can_change(record)
        return self.is_stable(record)

    def may_send(self, record: GroupRecord, source: int) -> bool:
        """Whether `can_send` may hold for a new place of a replica: a quick test before looking for one."""
        limit, first = self.thresholds.sends_per_node, record.voters[0]
        if first != source and first in self.alive:
            return self.sending[first] < limit
        others = [voter for voter in record.voters if voter != source and voter in self.alive]
        return any(self.sending[voter] < limit for voter in others or (source,))

    def can_send(self, record: GroupRecord, voters: Sequence[int]) -> bool:
        """Whether the node that would fill the new one of these voters may do so now."""
        return self.sending[self._sender(record.voters, voters)] < self.thresholds.sends_per_node

    def can_receive(self, node: int) -> bool:
        """Whether a node may be given one more replica now, to balance it."""
        if self.thresholds.changes_at_once and node in self.changing_nodes:
            return False
        return self.receiving[node] < self.thresholds.receives_per_node

    def can_move(self, record: GroupRecord, source: int, target: int) -> bool:
        """Whether a replica can begin to move now."""
        return (
            self.can_reconfigure(record)
            and self.can_receive(target)
            and self.can_send(record, self.replace_voter(record, source, target))
        )

    def has_space(self, node: int, record: GroupRecord) -> bool:
        """Whether a node's disk and memory have room for a replica, after those that are on their way."""
        return self.sizes[record.group_id] <= self._room[node]

    def room_of(self, record: GroupRecord) -> float:
        """Return how many more bytes fit on every voter of a group, all of which must be known."""
        return min(self._room[voter] for voter in record.voters)

    def place_all(self, groups: Iterable[GroupRecord]) -> int:
        """Plan the placements of some groups; return the first node that has no room for them, or 0."""
        for group in groups:
            if (record := self.by_id.get(group.group_id)) is not None and record.voters != group.voters:
                for node in sorted(self.alive.intersection(group.voters).difference(record.voters)):
                    if not self.has_space(node, record):
                        return node
                self._count_transfers(record.group_id, record.voters, group.voters)
        return 0

    def takers(self, record: GroupRecord, source: int) -> set[int]:
        """Return the nodes that could take over a replica, now or later; one more if `source` is 0."""
        taken = self.domains.occupied(voter for voter in record.voters if voter != source)
        size, room = self.sizes[record.group_id], self._room
        return {node for node in self.usable - taken - {source} if size <= room[node]}

    def receivers(self) -> list[int]:
        """Return the nodes that can be given a replica to balance them, those with the least first."""
        ready = filter(self.can_receive, self.usable & self.unloaded)
        return sorted(ready, key=lambda node: (self.load[node], node))

    def partners(self, node: int) -> Counter[int]:
        """Return by node how many groups it shared with this one when the plan was begun."""
        if node not in self._partners:
            self._partners[node] = Counter(
                voter for each in self.hosted.get(node, ()) for voter in each.voters
            )
        return self._partners[node]

    def has_majority(self, voters: Sequence[int]) -> bool:
        """Whether more than half of these voters are alive."""
        return 2 * self.count_alive(voters) > len(voters)

    def count_alive(self, voters: Iterable[int]) -> int:
        """Return how many of these voters are alive."""
        return sum(voter in self.alive for voter in voters)

    def best_leader(self, nodes: Iterable[int]) -> int:
        """Return the best leader: usable, well located, unloaded, preferred by the fewest groups."""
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

    def format_replicas(self, node: int) -> str:
        """Return how many replicas a node has, for the reason of a decision."""
        return counted(self.replicas[node], "replica")

    # ---- updates ----

    def replace_voter(self, record: GroupRecord, old: int, new: int) -> tuple[int, ...]:
        """Return a group's voters with `new` instead of `old`; if `old` was preferred, with a new leader."""
        at = record.voters.index(old)
        voters = (*record.voters[:at], new, *record.voters[at + 1 :])
        return self.prefer(voters, self.best_leader(voters)) if at == 0 else voters

    @staticmethod
    def prefer(voters: tuple[int, ...], leader: int) -> tuple[int, ...]:
        """Return the same voters with another preferred leader."""
        return (leader, *(voter for voter in voters if voter != leader))

    def set_placement(self, record: GroupRecord, voters: tuple[int, ...]) -> None:
        """Count a group's new placement; it is a change unless only the order of the nodes differs."""
        assert voters, "a placement is never empty"
        machines = {self.domains.processes[voter] for voter in voters}
        assert len(machines) == len(voters), "a machine has at most one replica of a group"
        self.replicas.subtract(record.voters)
        self.replicas.update(voters)
        for nodes, sign in ((record.voters, -1), (voters, 1)):
            for node in nodes:
                self.load[node] += sign * self.weights[record.group_id]
        self._count_transfers(record.group_id, record.voters, voters)
        self.leads[record.voters[0]] -= 1
        self.leads[voters[0]] += 1
        self.changing_groups.add(record.group_id)
        if set(voters) != set(record.voters):
            self.begin_change({*record.voters, *voters})

    def begin_change(self, nodes: Iterable[int], *groups: int) -> None:
        """Count a change of these groups, whose replicas are on these nodes."""
        self.changes += 1
        self.changing_nodes.update(nodes)
        self.changing_groups.update(groups)
