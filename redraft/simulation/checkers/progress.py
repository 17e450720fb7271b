"""Checks that a cluster recovers within fixed time limits once all faults have ended.

| Limit | Counted from | Goal |
| --- | --- | --- |
| ANSWERED_MS | All nodes run and all groups have leaders | Every request is answered, even if abandoned |
| UNLOCKED_MS | All nodes run and all groups have leaders | No key is locked |
| CONVERGED_MS | The end of the faults | Every replica has caught up, and no operation is in progress |

The first two limits begin anew while a long pipeline gets its replies, or a long read its rows, in pieces.

Afterwards, the replicas of each group must be equal.  `queue_history` checks the progress of blocked clients.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator

from redraft.base.limits import TICK_MS
from redraft.node.control.migration_driver import CLOCK_WAIT_MS, LAG_WAITS_MAX, SlotMigration
from redraft.raft.messages import DISK_SHORT
from redraft.replica.replica import Replica
from redraft.replica.state.migration import slot_copier
from redraft.simulation.checkers.keyspace_invariants import check_keyspace
from redraft.simulation.checkers.states import require_equal, used_slots
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.violations import Checker
from redraft.storage.engine.value_record import EXPIRING, memory_bytes
from redraft.storage.keyspace.group_votes import LOCKING, Phase
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.topology.records import Topology
from redraft.topology.slots import slots_in
from redraft.topology.state import TOPOLOGY_GROUP

ANSWERED_MS = 5000
UNLOCKED_MS = 5000
CONVERGED_MS = 20_000
"""This excludes each migration's limited wait for a lagging clock, which a slow node may never catch up.

It also excludes the time that `snapshot_bytes_per_s` allows for the migrations and new replicas in progress,
and a tick for each step that a migration takes through its slots.
"""
CLOCK_ROUND_MS = 50
"""The time for the reading of both clocks that follows each of those waits."""
COPY_COST = 2
"""What a copy is charged for each stored byte.

Every key and member of a migration has a fixed cost too, and a transfer may wait for a local snapshot.
"""


class ClockWaits:
    """Adds up how long migrations wait for their groups' clocks, which no time limit includes."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._counts = Counter[SlotMigration]()

    def total_ms(self) -> float:
        """Return the waits of all migrations that this call or an earlier one has seen."""
        for process in self._cluster.processes:
            for migration in process.node.migrations._migrations.values():
                self._counts[migration] = min(migration._clock_waits, LAG_WAITS_MAX)
        return self._counts.total() * (CLOCK_WAIT_MS + CLOCK_ROUND_MS)


def converge(cluster: Cluster, unanswered: Callable[[], int], is_operator_done: Callable[[], bool]) -> None:
    """Run the cluster until it has fully recovered.  Raise ViolationError if it misses a time limit."""
    events = cluster.events
    began_us = led_since_us = events.now_us
    clock_waits, copy_ms, fetched = ClockWaits(cluster), 0.0, 0

    def is_reached() -> bool:
        nonlocal led_since_us, copy_ms, fetched
        topology = cluster.topology()
        unmet = next(_missing_leaders(cluster, topology), "") if topology is not None else "no node runs"
        if unmet:
            led_since_us = events.now_us
        else:
            assert topology is not None
            if cluster.has_front_ends:
                answered_us = [each.server.partly_answered_us for each in cluster.processes]
                led_since_us = max(led_since_us, *answered_us)
            reading = [each.node for each in cluster.processes if each.node.read_executor._running]
            before, fetched = fetched, sum(each.prefetcher.fetched for each in reading)
            if fetched > before:
                led_since_us = events.now_us
            # A leader may have no quorum until such a node takes its snapshot.
            if any(each.node.snapshots.receiver.is_pausing for each in cluster.processes):
                led_since_us = events.now_us
            led_ms = (events.now_us - led_since_us) // MS
            since = f", {led_ms} ms after all groups have got leaders"
            if count := unanswered():
                unmet = f"{count} requests have no answer"
                Checker.ANSWERS.require(led_ms <= ANSWERED_MS, unmet + since)
            if lock := next(_locks(cluster), ""):
                Checker.UNLOCKING.require(led_ms <= UNLOCKED_MS, lock + since)
            if not is_operator_done():
                unmet = "a command of the operator is not carried out"
            unmet = lock or unmet or next(_under_way(cluster, topology), "")
        copy_ms = max(copy_ms, _copy_ms(cluster) + _walk_ms(topology))
        limit_ms = CONVERGED_MS + copy_ms + clock_waits.total_ms()
        Checker.CONVERGENCE.require(
            not unmet or events.now_us - began_us <= limit_ms * MS,
            f"{unmet}, {limit_ms:.0f} ms after the end of all faults",
        )
        return not unmet

    while not is_reached():
        events.run(20 * MS)


def _copy_ms(cluster: Cluster) -> float:
    """Return how long the rate limit may make it take to copy the groups whose slots or replicas move."""
    topology, bytes_per_s = cluster.topology(), cluster.config.snapshot_bytes_per_s
    if topology is None or not bytes_per_s:
        return 0
    groups = {each.source for each in topology.migrations}
    for group in topology.groups:
        replicas = _replicas(cluster, group.group_id).values()
        if any(set(each.raft.configuration.voters) != set(group.voters) for each in replicas):
            groups.add(group.group_id)
    sources = [_replicas(cluster, group).values() for group in groups]
    size = sum(max((each.applier.keyspace.stored_bytes for each in own), default=0) for own in sources)
    return 1000 * COPY_COST * size / bytes_per_s


def _walk_ms(topology: Topology | None) -> float:
    """Return how long the migrations take to pass their slots, even if these are empty."""
    migrations = topology.migrations if topology is not None else ()
    slots = sum(last - first + 1 for each in migrations for first, last in each.slots)
    return TICK_MS * (slots // slot_copier.STEP_SLOTS_MAX)


def _groups(topology: Topology) -> list[int]:
    return [TOPOLOGY_GROUP, *(each.group_id for each in topology.groups)]


def _replicas(cluster: Cluster, group: int) -> dict[int, Replica]:
    return {
        each.number: each.node.replicas[group] for each in cluster.processes if group in each.node.replicas
    }


def _missing_leaders(cluster: Cluster, topology: Topology) -> Iterator[str]:
    yield from (f"node {each.number} is down" for each in cluster.usable_machines if each.process is None)
    yield from (f"group {group} has no leader" for group in _groups(topology) if not cluster.leader(group))


def _locks(cluster: Cluster) -> Iterator[str]:
    for process in cluster.processes:
        for group, replica in process.node.leaders.led.items():
            for name, vote in replica.applier.keyspace.transactions.votes.items():
                if vote.phase in LOCKING:
                    yield f"{name} has keys of group {group} locked"


def _under_way(cluster: Cluster, topology: Topology) -> Iterator[str]:
    processes = cluster.processes
    if {process.number for process in processes} != {node.node_id for node in topology.nodes}:
        yield "other nodes run than the topology has"
    if any(node.leaving for node in topology.nodes):
        yield "a node has not left yet"
    if topology.migrations:
        yield "a migration has not ended"
    for process in processes:
        node = process.node
        if node.topology.current.epoch != topology.epoch or not node.ready:
            yield f"node {process.number} is not ready, or has an old topology"
        # A failed checkpoint is retried only after a pause.
        if node.health.is_full or node.heartbeat.shortages() & DISK_SHORT:
            yield f"node {process.number} has not noticed that the disks have space"
        if node.api.clients.waiting or not node.api.transactions.idle:
            yield f"node {process.number} still works on requests or transactions"
    placements = {group.group_id: set(group.voters) for group in topology.groups}
    for group in _groups(topology):
        replicas = _replicas(cluster, group)
        leader = replicas[cluster.leader(group)]
        voters = set(leader.raft.configuration.voters)
        if not leader.raft.is_settled or (
            group in placements and not placements[group] == voters == set(replicas)
        ):
            yield f"group {group} does not have its placement"
        if any(
            vote.phase is not Phase.REFUSED for vote in leader.applier.keyspace.transactions.votes.values()
        ):
            yield f"group {group} has not forgotten a transaction"
        for number, replica in replicas.items():
            if not replica.applier.applied_index == replica.raft.last_index == leader.raft.last_index:
                yield f"the replica of group {group} on node {number} has not caught up"


def check_replicas(cluster: Cluster) -> None:
    """Check that all replicas of a group are equal, have all committed entries, and own the right slots."""
    topology = cluster.topology()
    assert topology is not None
    for group in _groups(topology):
        replicas = _replicas(cluster, group)
        (first, expected), *others = [(number, each.applier) for number, each in replicas.items()]
        for number, state in others:
            require_equal(
                state, expected, f"node {number} differs from node {first} in group {group}, namely"
            )
        committed = len(cluster.invariants.committed.get(group, []))
        Checker.REPLICAS.require(
            expected.applied_index >= committed, f"entry {committed} of group {group} was lost"
        )
        if (record := topology.group(group)) is not None:
            for replica in replicas.values():
                check_slots(group, replica.applier.keyspace, set(slots_in(record.slots)))
                check_keyspace(replica.applier.keyspace)


def check_slots(group: int, keyspace: Keyspace, owned: set[int]) -> None:
    require = Checker.SLOTS.require
    require(set(keyspace.slots) == owned, f"group {group} owns other slots than in the topology")
    left = [slot for slot in used_slots(keyspace) if slot not in owned]
    require(not left, f"group {group} has keys in slots {left}, which it does not own")
    for slot in used_slots(keyspace):
        items = list(keyspace.engine.items(slot))
        expiring = sum(record[0] == EXPIRING for _key, record in items)
        weight = expiring, sum(len(key) + memory_bytes(record) for key, record in items)
        is_right = not keyspace.weights.known or keyspace.weights.of([slot]) == weight
        require(is_right, f"group {group} has a wrong weight of slot {slot}")
    if (ownership := keyspace.ownership) is not None:
        ended = [*ownership.outgoing, *ownership.incoming]
        require(not ended, f"group {group} still has ended migrations: {ended}")
