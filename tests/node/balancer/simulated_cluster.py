"""A simulated cluster that carries out the balancer's plans and checks every action.

Groups settle and slots arrive after some steps.  Each action must hold what a plan promises: the topology
accepts it; a group has one change at a time; no node sends or receives more than allowed; no majority
is given up; no replica or slot moves back; and leaders are more even after each plan.
"""

from __future__ import annotations

import math
import random
from collections import Counter

from msgspec.structs import replace

from redraft.node.balancer.facts import ClusterFacts, GroupFacts, NodeFacts
from redraft.node.balancer.load_reports import Cut, Traffic
from redraft.node.balancer.plan import Action, Decision, DecisionKind, Plan
from redraft.node.balancer.policy import make_plan
from redraft.node.balancer.slot_choice import cuts_of
from redraft.node.balancer.thresholds import Thresholds
from redraft.topology.group_changes import CreateGroup, MergeGroups, SplitGroup
from redraft.topology.placement import place_replicas
from redraft.topology.records import FORMAT, GroupRecord, MigrationRecord, NodeRecord, Topology
from redraft.topology.slot_migrations import BeginMigration, CancelMigration
from redraft.topology.slots import SLOTS, contiguous_ranges, ranges_of, slots_in
from redraft.topology.state import Place, Refused, SetGathering, Settled, apply

Load = list[float]
"""Bytes, requests per second, keys."""
STEPS_OF_A_CHANGE = 2
STEP_MS = 1000.0
STRIDE = 16
"""One slot in so many has data, which keeps the tests quick."""


def even(total: float, seed: int = 1) -> dict[int, list[float]]:
    rng, each = random.Random(seed), total * STRIDE / SLOTS
    sizes = {slot: each * rng.uniform(0.9, 1.1) for slot in range(0, SLOTS, STRIDE)}
    return {slot: [size, 0.0, size / 2000] for slot, size in sizes.items()}


def topology_of(
    nodes: int, placements: list[tuple[int, ...]], slots: list[tuple[tuple[int, int], ...]] | None = None
) -> Topology:
    """Return a topology with these placements, all settled."""
    ranges = slots or [(each,) for each in contiguous_ranges(len(placements))]
    return Topology(
        FORMAT,
        1,
        nodes + 1,
        max(map(len, placements)),
        tuple(NodeRecord(node, f"{node:040x}", "10.0.0.1", 7000 + node) for node in range(1, nodes + 1)),
        tuple(
            GroupRecord(group, owned, voters)
            for group, (owned, voters) in enumerate(zip(ranges, placements, strict=True), start=1)
        ),
    )


def rotated(nodes: int, groups: int, replicas: int = 3, on: int | None = None) -> list[tuple[int, ...]]:
    """Return the placements of a new cluster that has the first `on` of the nodes."""
    members = range(1, (on or nodes) + 1)
    return [place_replicas(group, members, replicas) for group in range(1, groups + 1)]


def scattered(rng: random.Random, nodes: int, groups: int, replicas: int = 3) -> list[tuple[int, ...]]:
    """Return random placements; some nodes have more replicas than others."""
    weights = [rng.random() ** 2 + 0.01 for _ in range(nodes)]
    placements = []
    for _ in range(groups):
        voters: list[int] = []
        while len(voters) < replicas:
            node = rng.choices(range(1, nodes + 1), weights)[0]
            if node not in voters:
                voters.append(node)
        placements.append(tuple(voters))
    return placements


def fewest_replica_moves(topology: Topology, targets: list[int]) -> int:
    """Return the fewest moves after which only `targets` have replicas, evenly."""
    counts = Counter(voter for group in topology.groups for voter in group.voters)
    low, more = divmod(sum(counts.values()), len(targets))
    ordered = sorted((counts[node] for node in targets), reverse=True)
    over = sum(max(0, count - low - (at < more)) for at, count in enumerate(ordered))
    return over + sum(count for node, count in counts.items() if node not in targets)


def fewest_leader_changes(topology: Topology, nodes: int) -> int:
    """Return the fewest changes of preferred leaders that make them even, if any node could lead any
    group."""
    counts = Counter(group.voters[0] for group in topology.groups)
    low, more = divmod(len(topology.groups), nodes)
    ordered = sorted((counts[node] for node in range(1, nodes + 1)), reverse=True)
    return sum(max(0, count - low - (at < more)) for at, count in enumerate(ordered))


class SimulatedCluster:
    """The cluster; `step` makes a plan, carries it out and lets time pass."""

    def __init__(self, topology: Topology, thresholds: Thresholds | None = None) -> None:
        self.topology = topology
        self.thresholds = thresholds or Thresholds()
        self.leader_locality = ""
        self.now_ms = 0.0
        self.died_ms: dict[int, float] = {}
        self.draining: set[int] = set()
        self.cpu: dict[int, float] = {}
        self.traffic: Traffic | None = None
        """What the clients of each node send."""
        self.maxmemory = math.inf
        self.full: set[int] = set()
        self.slot_load: dict[int, Load] = {}
        """By slot; slots that are not in it are empty."""
        self.noise: random.Random | None = None
        self.noise_share = 0.0
        self.cuts_by: int | None = None
        """The part of a `Load` by which leaders weigh their slots, if they report cuts."""
        self._cuts: dict[tuple[tuple[int, int], ...], tuple[Cut, ...]] = {}
        self.adaptive = self.by_size = False
        """As `ClusterFacts.may_gather` and `splits_by_size`."""
        self.joined_ms = -math.inf
        self.disks: dict[int, float] = {}
        """By node: the size of its disk, if it is reported."""
        self.moving_max = 0
        self.migrations: dict[int, tuple[MigrationRecord, float]] = {}
        self.loads: dict[int, Load] = {}
        self.configuration = {group.group_id: group.voters for group in topology.groups}
        self.placed_ms: dict[int, float] = {}
        self.changed_ms: dict[int, float] = {}
        self.next_move = 1
        self.log: list[Decision] = []
        self.replica_moves = self.leader_moves = 0
        self.bytes_moved = self.replica_bytes = 0.0
        """The bytes that have been migrated, and those of the replicas that have been moved."""
        self.strict = True
        """Whether nothing may move back; false if a test changes nodes or loads meanwhile."""
        self.left: set[tuple[str, int, int]] = set()
        """(kind, group or slot, former place) of what has moved away."""

    def load(self, slots: dict[int, Load]) -> None:
        """Set the size and load of slots."""
        self.slot_load, self._cuts = slots, {}
        self.weigh()

    def weigh(self) -> None:
        self.loads = {group.group_id: self._held(group.slots) for group in self.topology.groups}

    def _held(self, slots: tuple[tuple[int, int], ...]) -> Load:
        held = [0.0, 0.0, 0.0]
        if self.slot_load:
            for first, last in slots:
                for slot in range(first, last + 1):
                    for at, value in enumerate(self.slot_load.get(slot, ())):
                        held[at] += value
        return held

    # ---- facts ----

    def alive(self, node: int) -> bool:
        return node not in self.died_ms

    def stored(self) -> dict[int, float]:
        """Return the bytes of each node."""
        stored = {node.node_id: 0.0 for node in self.topology.nodes}
        for group, load in self.loads.items():
            for node in self.configuration[group]:
                stored[node] += load[0]
        return stored

    def facts(self) -> ClusterFacts:
        stored = self.stored()
        nodes = {
            node.node_id: NodeFacts(
                node.node_id,
                self.now_ms - self.died_ms[node.node_id] + 1 if node.node_id in self.died_ms else 0.0,
                self.cpu.get(node.node_id, 0.1),
                node.node_id in self.full,
                self.traffic,
                self.traffic,
                recent_cpu=self.cpu.get(node.node_id, 0.1),
                stored_bytes=stored[node.node_id],
                free_bytes=self.disks[node.node_id] - stored[node.node_id] if self.disks else None,
            )
            for node in self.topology.nodes
        }
        groups = {group.group_id: self._told(group) for group in self.topology.groups}
        topology = replace(
            self.topology,
            nodes=tuple(
                replace(node, draining=node.node_id in self.draining) for node in self.topology.nodes
            ),
            migrations=tuple(move for move, _due in self.migrations.values()),
        )
        return ClusterFacts(
            topology,
            nodes,
            groups,
            self.leader_locality,
            self.adaptive,
            wall_ms=self.now_ms,
            splits_by_size=self.by_size,
            members_ms=self.now_ms - self.joined_ms,
            maxmemory=self.maxmemory,
        )

    def _told(self, group: GroupRecord) -> GroupFacts:
        held, requests, keys = self.loads.get(group.group_id, (0.0, 0.0, 0.0))
        voters = self.configuration[group.group_id]
        leader = next((node for node in (*group.voters, *voters) if node in voters and self.alive(node)), 0)
        if self.noise is not None:
            requests *= self.noise.uniform(1 - self.noise_share, 1 + self.noise_share)
            held *= self.noise.uniform(1 - self.noise_share, 1 + self.noise_share)
        steady = self.now_ms - self.changed_ms.get(group.group_id, -1e9)
        if self.cuts_by is not None and group.slots not in self._cuts:
            slots = sorted(slots_in(group.slots))
            sizes = [self.slot_load.get(slot, (0, 0, 0))[self.cuts_by] for slot in slots]
            self._cuts[group.slots] = cuts_of(slots, sizes)
        cuts = self._cuts.get(group.slots, ())
        return GroupFacts(group.group_id, leader, keys, held, requests, steady, voters, cuts=cuts)

    # ---- actions ----

    def plan(self) -> Plan:
        facts = self.facts()
        return make_plan(facts, self.thresholds)

    def step(self) -> Plan:
        """Make a plan, carry it out, and let a step's time pass."""
        plan = self.plan()
        uneven = self._unevenness()
        for decision in plan.decisions:
            assert decision.reason
            assert "  " not in decision.reason
            self.log.append(decision)
            self._do(decision.kind, decision.action)
        if any(decision.kind is DecisionKind.LEADERS for decision in plan.decisions):
            is_cut_short = len(plan.decisions) >= self.thresholds.leader_changes_at_once
            assert self._unevenness() < uneven + is_cut_short, "leaders are more even after each whole chain"
        self._check_transfers()
        self._pass_time()
        return plan

    def _check_transfers(self) -> None:
        limits, sending, receiving = self.thresholds, Counter[int](), Counter[int]()
        for group in self.topology.groups:
            present = self.configuration[group.group_id]
            for node in filter(self.alive, set(group.voters) - set(present)):
                senders = (each for each in (*group.voters, *present) if each in present and self.alive(each))
                sending[next(senders, 0)] += 1
                receiving[node] += 1
        self.moving_max = max(self.moving_max, receiving.total())
        if self.strict and not limits.restores_at_once:
            assert max(sending.values(), default=0) <= limits.sends_per_node
            assert max(receiving.values(), default=0) <= limits.receives_per_node
        for node, stored in self.stored().items() if self.disks else ():
            assert stored <= self.disks[node], "a disk overflows"

    def _unevenness(self) -> int:
        return sum(count * count for count in self.leads().values())

    def run(self, steps: int) -> int:
        """Step until nothing is planned or in progress; return the number of steps."""
        rested = False
        for number in range(steps):
            idle = not self.changes_in_progress() and not self.step().decisions
            if idle and rested:
                return number
            if idle:
                self.now_ms += 2 * self.thresholds.steady_after_ms
            elif self.changes_in_progress():
                self.step()
            rested = idle
        raise AssertionError(f"not at rest after {steps} steps: {self.log[-3:]}")

    def changes_in_progress(self) -> int:
        return sum(group.reconfiguring for group in self.topology.groups) + len(self.migrations)

    def _busy(self) -> set[int]:
        groups = {group.group_id for group in self.topology.groups if group.reconfiguring}
        for move, _due in self.migrations.values():
            groups.update((move.source, move.target))
        return {
            voter
            for group in self.topology.groups
            if group.group_id in groups
            for voter in (*group.voters, *self.configuration[group.group_id])
        }

    def _changing(self, group: int) -> bool:
        record = self.topology.group(group)
        assert record is not None
        return record.reconfiguring or any(
            group in (move.source, move.target) for move, _due in self.migrations.values()
        )

    def _do(self, kind: DecisionKind, action: Action) -> None:
        assert kind not in self.thresholds.switched_off
        match action:
            case Place():
                self._place(kind, action)
            case BeginMigration():
                if kind is DecisionKind.SLOTS:  # The layout rule begins several, of any size.
                    assert self._busy().isdisjoint(self._nodes_of({action.source, action.target}))
                    assert self.adaptive or len(slots_in(action.slots)) <= self.thresholds.slots_per_move_max
                    self._begin_change({action.source, action.target}, set())
                self._move(action.slots, action.source, action.target)
            case SplitGroup():
                self._split(kind, action)
            case SetGathering() | CreateGroup():
                topology = replace(self.topology, next_group_id=max(self.configuration) + 1)
                self.topology, _answer = apply(topology, action, topology.epoch + 1)
                for group in self.topology.groups:
                    self.configuration.setdefault(group.group_id, group.voters)
                self.weigh()
            case MergeGroups():
                self._merge(action)
            case CancelMigration():
                del self.migrations[action.migration_id]

    def _begin_change(self, groups: set[int], nodes: set[int]) -> None:
        if limit := self.thresholds.changes_at_once:
            assert self.changes_in_progress() < limit, "too much at once"
            assert self._busy().isdisjoint(nodes | self._nodes_of(groups)), "two changes on a node"
        for group in groups:
            assert not self._changing(group), "one change of a group at a time"
            record = self.topology.group(group)
            assert record is not None
            assert all(map(self.alive, record.voters)), "only groups with all voters alive are changed"

    def _nodes_of(self, groups: set[int]) -> set[int]:
        return {node for each in self.topology.groups if each.group_id in groups for node in each.voters}

    def _place(self, kind: DecisionKind, action: Place) -> None:
        before = self.topology.group(action.group_id)
        assert before is not None
        risky = set(before.voters) != set(action.voters)
        if risky and kind is DecisionKind.RESTORE:
            moving = sum(group.reconfiguring for group in self.topology.groups)
            assert moving < (self.thresholds.restores_at_once or SLOTS) + action.replacing
            assert not self._changing(action.group_id) or action.replacing
            assert len(set(before.voters) - set(action.voters)) <= 1, "one replica at a time"
            assert len(action.voters) >= len(before.voters)
            for voters in (self.configuration[action.group_id], action.voters):
                assert 2 * sum(map(self.alive, voters)) > len(voters), "the group loses its majority"
        elif risky:
            self._begin_change({action.group_id}, set(action.voters))
            assert len(action.voters) == len(before.voters)
        for node in set(action.voters) - set(before.voters):
            assert self.alive(node), "a replica is placed on a dead node"
            assert node not in self.draining, "a replica is placed on a drained node"
        after, answer = apply(self.topology, action, self.topology.epoch + 1)
        assert not isinstance(answer, Refused), answer
        assert after is not self.topology, "the action changes nothing"
        self.topology = after
        self._note_placement(before, action.voters)

    def _note_placement(self, before: GroupRecord, voters: tuple[int, ...]) -> None:
        group = before.group_id
        if set(voters) != set(before.voters):
            self.placed_ms[group] = self.now_ms
            self.replica_moves += len(set(voters) - set(before.voters))
            self.replica_bytes += self.loads.get(group, [0.0])[0]
            for node in set(before.voters) - set(voters):
                self.left.add(("replica", group, node))
            for node in set(voters) - set(before.voters):
                back = ("replica", group, node) in self.left
                assert not (back and self.strict), "a replica moves back"
        elif voters[0] != before.voters[0]:
            self.leader_moves += 1

    def _move(self, slots: tuple[tuple[int, int], ...], source: int, target: int) -> None:
        record = self.topology.group(source)
        assert record is not None
        owned = {slot for first, last in record.slots for slot in range(first, last + 1)}
        moved = [slot for first, last in slots for slot in range(first, last + 1)]
        assert moved, "a migration without slots"
        assert owned > set(moved), "the source must keep a slot"
        for slot in moved:
            self.left.add(("slot", slot, source))
            back = ("slot", slot, target) in self.left
            assert not (back and self.strict), "a slot moves back"
        self._copy(slots, target)
        self.migrations[self.next_move] = (
            MigrationRecord(self.next_move, slots, source, target),
            self._due(),
        )
        self.next_move += 1

    def _split(self, kind: DecisionKind, action: SplitGroup) -> None:
        """It takes no time, and copies nothing."""
        if kind is DecisionKind.RESTORE:
            assert not self._changing(action.group_id)
        else:
            self._begin_change({action.group_id}, set(action.voters))
        parent = self.topology.group(action.group_id)
        assert parent is not None
        assert set(action.voters) == set(parent.voters)
        assert set() < slots_in(action.slots) < slots_in(parent.slots)
        assert len(self.topology.groups) < self.thresholds.groups_max
        new = GroupRecord(max(self.configuration) + 1, (), action.voters)
        self.topology = replace(self.topology, groups=(*self.topology.groups, new))
        self.configuration[new.group_id] = action.voters
        self.loads[new.group_id] = [0.0, 0.0, 0.0]
        self._arrive(MigrationRecord(0, action.slots, action.group_id, new.group_id))

    def _merge(self, action: MergeGroups) -> None:
        self._begin_change({action.source, action.target}, set())
        source = self.topology.group(action.source)
        assert source is not None
        self._copy(source.slots, action.target)
        self._arrive(MigrationRecord(0, source.slots, action.source, action.target))
        others = tuple(each for each in self.topology.groups if each.group_id != action.source)
        self.topology = replace(self.topology, groups=others)
        del self.loads[action.source]

    def _copy(self, slots: tuple[tuple[int, int], ...], target: int) -> None:
        size, stored = self._held(slots)[0], self.stored()
        self.bytes_moved += size
        for node in self.configuration[target] if self.disks else ():
            assert stored[node] + size <= self.disks[node], "a disk has no room for both copies"

    def _due(self) -> float:
        return self.now_ms + STEPS_OF_A_CHANGE * STEP_MS

    def _pass_time(self) -> None:
        self.now_ms += STEP_MS
        for group in self.topology.groups:
            due = self.placed_ms.get(group.group_id, 0.0) + STEPS_OF_A_CHANGE * STEP_MS
            if group.reconfiguring and self.now_ms >= due and self._can_arrive(group):
                self.configuration[group.group_id] = group.voters
                self.topology, _epoch = apply(
                    self.topology, Settled(group.group_id, group.placed), self.topology.epoch + 1
                )
        for migration_id, (move, due) in list(self.migrations.items()):
            if self.now_ms >= due:
                del self.migrations[migration_id]
                self._arrive(move)

    def _can_arrive(self, group: GroupRecord) -> bool:
        now = self.configuration[group.group_id]
        news = set(group.voters) - set(now)
        return (
            all(map(self.alive, news))
            and 2 * sum(map(self.alive, now)) > len(now)
            and 2 * sum(map(self.alive, group.voters)) > len(group.voters)
        )

    def _arrive(self, move: MigrationRecord) -> None:
        going = {slot for first, last in move.slots for slot in range(first, last + 1)}
        held = self._held(move.slots)
        groups = []
        for group in self.topology.groups:
            if group.group_id == move.source:
                groups.append(replace(group, slots=tuple(ranges_of(slots_in(group.slots) - going))))
            elif group.group_id == move.target:
                groups.append(replace(group, slots=tuple(ranges_of(slots_in(group.slots) | going))))
            else:
                groups.append(group)
        self.topology = replace(self.topology, groups=tuple(groups))
        for group_id, sign in ((move.source, -1), (move.target, 1)):
            self.changed_ms[group_id] = self.now_ms
            self.loads[group_id] = [
                has + sign * came for has, came in zip(self.loads[group_id], held, strict=True)
            ]

    # ---- results ----

    def counts(self) -> Counter[int]:
        return Counter(voter for group in self.topology.groups for voter in group.voters)

    def leads(self) -> Counter[int]:
        return Counter(group.voters[0] for group in self.topology.groups)

    def check_slots(self) -> None:
        """Check that every slot has one owner."""
        owned = [
            slot
            for group in self.topology.groups
            for first, last in group.slots
            for slot in range(first, last + 1)
        ]
        assert sorted(owned) == list(range(SLOTS))


def spread_of(counts: Counter[int], nodes: list[int]) -> int:
    """Return the difference between the highest and the lowest count of these nodes."""
    return max(counts[node] for node in nodes) - min(counts[node] for node in nodes)
