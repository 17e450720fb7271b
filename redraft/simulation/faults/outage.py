"""Ends a run's faults with an *outage*, in which some nodes stay down after all else is healed.

- A group whose voters are mostly up has a leader.
- Such a group keeps a client's key locked only if operations link it to a lost group, or to a group
  that had the same voters when the votes were requested.

The nodes die together, preferably as one of their groups is asked for a vote.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Iterator

from redraft.accel.scan import key_slot
from redraft.simulation.checkers.shared_fates import SharedFates
from redraft.simulation.faults.injector import Faults
from redraft.simulation.faults.points import Point, Points
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.raft_invariants import is_quorum
from redraft.simulation.world.violations import Checker, ViolationError
from redraft.storage.keyspace.group_votes import LOCKING
from redraft.topology.state import TOPOLOGY_GROUP

AIM_MS = 300
"""The longest wait for such a request."""
UNAWARE_MS = 100
"""How long the clients go on after the nodes have died."""
SETTLED_MS = 1000
"""The time after which the nodes have noticed the outage, so that no new locks appear."""
COPES_MS = 8000


class Outage:
    def __init__(self, faults: Faults, points: Points, rng: random.Random, fates: SharedFates) -> None:
        self.counts = Counter[str]()
        self._faults, self._points, self._rng, self._fates = faults, points, rng, fates
        self._cluster, self._down = faults.context.cluster, faults.machines.kept_down

    def begin(self) -> None:
        """Take away one group's quorum if another keeps its own, or else a minority of its voters."""
        cluster, rng, topology = self._cluster, self._rng, self._cluster.topology()
        if topology is None:
            return
        group = rng.choice(topology.groups)
        victims = rng.sample(group.voters, len(group.voters) // 2 + 1)
        if all(
            2 * len(set(each.voters).intersection(victims)) >= len(each.voters) for each in topology.groups
        ):
            del victims[(len(group.voters) - 1) // 2 :]
        votes: list[Point] = []

        def note(point: Point) -> None:
            if point.step and point.step.group == group.group_id and b"PREPARE" in point.step.data:
                votes.append(point)

        self._points.observer = note
        cluster.events.run(AIM_MS * MS * cluster.has_front_ends, lambda: votes)
        cluster.events.run(rng.choice((0, 200, 1000)))
        self._points.observer = None
        cluster.trace_event(0, f"the nodes {victims} go down for an outage")
        for number in filter(cluster.machines.__contains__, victims):
            self._down.add(number)
            if cluster.machines[number].process is not None:
                cluster.kill(number, power=rng.random() < 0.5)
        self.counts["outage"] += bool(self._down)
        cluster.events.run(UNAWARE_MS * MS)

    def end(self) -> None:
        """Wait until the healed nodes cope, or raise ViolationError.  Then start the others."""
        if not self._down:
            return
        events = self._cluster.events
        events.run(SETTLED_MS * MS)
        if not events.run(COPES_MS * MS, lambda: not any(self._violations()), every_us=20 * MS):
            raise next(self._violations())
        self._down.clear()
        self._faults.heal()

    def _violations(self) -> Iterator[ViolationError]:
        cluster, topology = self._cluster, self._cluster.topology()
        if topology is None:
            return
        during = f"during an outage of the nodes {sorted(self._down)}"
        groups = [TOPOLOGY_GROUP, *(each.group_id for each in topology.groups)]
        lost = {group for group in groups if not cluster.leader(group)}
        for group in filter(self._has_quorum, sorted(lost)):
            yield ViolationError(Checker.AVAILABILITY, f"group {group} has a quorum but no leader {during}")
        for process in cluster.processes:
            slot_map = process.node.topology.group_of_slot
            for replica in process.node.leaders.led.values():
                for name, vote in replica.applier.keyspace.transactions.votes.items():
                    for key in vote.keys or () if vote.phase in LOCKING else ():
                        is_excused = self._fates.were_one_quorum(
                            name, lost.intersection(vote.groups), [slot_map[key_slot(key)]]
                        )
                        if self._fates.is_confined(key, slot_map) and not is_excused:
                            what = f"{name} keeps {key!r} locked {during}, though its work spans no groups"
                            yield ViolationError(Checker.UNLOCKING, what)

    def _has_quorum(self, group: int) -> bool:
        """Return whether every configuration that a running replica knows has a quorum of sound replicas."""
        hosts = [each for each in self._cluster.processes if group in each.node.replicas]
        rafts = {each.number: each.node.replicas[group].raft for each in hosts if not each.machine.corrupted}
        sound = {
            number
            for number, raft in rafts.items()
            if not raft.is_uninitialized or self._cluster.machines[number].metadata.has_discarded(group)
        }
        known = [raft.configuration for raft in rafts.values() if not raft.is_uninitialized]
        return bool(known) and all(is_quorum(each, sound) for each in known)
