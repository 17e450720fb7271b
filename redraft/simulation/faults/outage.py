"""Ends a run's faults with an *outage*, in which some nodes stay down after all else is healed.

- A group whose voters are mostly up has a leader.
- Such a group keeps a client's key locked only if work with that key has spanned groups, or if a lost group
  had the same voters when the votes were requested.
- Later work on such groups and on free keys succeeds, even if it spans them and arrives together with work
  that needs a lost group.

The nodes die together, preferably as one of their groups is asked for a vote.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from itertools import count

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
PROBES = (
    "DEL {0}; EXISTS {1}; LPOP {1}; DEL {0} {1}",
    "MULTI; DEL {0}; SUNIONSTORE {1} {0}; EXEC",
    "EVAL return(redis.call('DEL',KEYS[1],KEYS[2])) 2 {0} {1}",
)
"""Pipelines that lock two absent keys, and leave them absent."""


class Outage:
    def __init__(
        self,
        faults: Faults,
        points: Points,
        rng: random.Random,
        fates: SharedFates,
        tags_of: Callable[[int], list[bytes]],
    ) -> None:
        """`tags_of` returns some hash tags of a group."""
        self.counts, self._tags_of = Counter[str](), tags_of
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
        if self._cluster.has_front_ends:
            self._probe_until_served()
        self._down.clear()
        self._faults.heal()

    def _probe_until_served(self) -> None:
        """Repeat the probes, which may fail while leaders change or a migration still hopes to freeze."""
        events = self._cluster.events
        until_us = events.now_us + COPES_MS * MS
        for attempt in count():
            if not (failures := self._probe(attempt)):
                return
            Checker.AVAILABILITY.require(
                events.now_us < until_us,
                f"during an outage of the nodes {sorted(self._down)}, work on free keys fails: {failures}",
            )
            events.run(100 * MS)

    def _probe(self, attempt: int) -> list[object]:
        """Send a node probes on free keys and on those of lost groups, and return the former's failures."""
        cluster, rng, failures, waiting = self._cluster, self._rng, list[object](), list[object]()
        if not cluster.processes:
            return []
        process = rng.choice(cluster.processes)
        tags = [tag for group in cluster.map.groups for tag in self._tags_of(group.group_id)]
        leaders = {tag: cluster.leader(process.node.topology.group_of_slot[key_slot(tag)]) for tag in tags}
        free, lost = list(filter(self._is_free, tags)), [tag for tag in tags if not leaders[tag]]

        def commands(probe: str, *own: bytes) -> list[list[bytes]]:
            keys = (f"outage{attempt}.{rng.getrandbits(32)}{tag.decode()}" for tag in own)
            return [each.split() for each in probe.format(*keys).encode().split(b"; ")]

        def answered(sent: list[list[bytes]], replies: list[bytes] | None) -> None:
            waiting.remove(sent)
            if replies is None or any(each.startswith(b"-") for each in replies):
                failures.append((sent, replies))

        has_scripts = cluster.leader(TOPOLOGY_GROUP)  # That group stores them.
        for probe in [each for each in PROBES if free and (has_scripts or "EVAL" not in each)]:
            if lost:
                process.server.call(
                    commands(probe, rng.choice(free), rng.choice(lost)), lambda _replies: None
                )
            for own in (rng.choices(free, k=2), [free[0], free[-1]]):
                waiting.append(sent := commands(probe, *own))
                process.server.call(sent, partial(answered, sent))
        self.counts["outage_probe"] += bool(free and lost)
        cluster.events.run(COPES_MS * MS, lambda: not waiting, every_us=5 * MS)
        return failures + waiting

    def _is_free(self, tag: bytes) -> bool:
        """Return whether a healthy group serves a hash tag's slot, and nobody has locked the whole slot."""
        slot = key_slot(tag)
        for process in self._cluster.processes:
            for group, replica in process.node.leaders.led.items():
                keyspace = replica.applier.keyspace
                if group == process.node.topology.group_of_slot[slot] and self._has_quorum(group):
                    return keyspace.serves(slot) and not keyspace.transactions.locks((slot,), (tag,))
        return False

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
