"""Network faults: partitions of any shape, broken links, and partitions timed around leader changes."""

from __future__ import annotations

from functools import partial

from redraft.simulation.faults.context import FaultContext
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.machine import Process
from redraft.simulation.world.network import NetworkConditions


class NetworkFaults:
    """The network faults.  Each public method injects one kind of fault and schedules its end."""

    def __init__(self, context: FaultContext) -> None:
        self._context = context
        self._set_conditions()

    def _set_conditions(self) -> None:
        rng = self._context.rng
        reliable = rng.random() < 0.4
        self._context.cluster.network.conditions = NetworkConditions(
            latency_us=rng.choice(((50, 200), (100, 1000), (500, 5000), (2000, 20_000))),
            slow_probability=rng.choice((0.0, 0.01, 0.05)),
            loss_probability=0.0 if reliable else rng.choice((0.0, 0.01, 0.1)),
            duplicate_probability=0.0 if reliable else rng.choice((0.0, 0.02, 0.2)),
            reorder_probability=0.0 if reliable else rng.choice((0.0, 0.02, 0.2)),
        )

    # ---- partitions ----

    def partition(self) -> None:
        """Separate one or several machines from the others; their links may break."""
        cluster, rng = self._context.cluster, self._context.rng
        numbers = sorted(cluster.machines)
        if rng.random() < 0.5:
            side = {self._context.victim()}
        else:
            side = set(rng.sample(numbers, rng.randint(1, max(1, len(numbers) // 2))))
        across = [(one, other) for one in numbers for other in numbers if (one in side) != (other in side)]
        self._block(across, f"partition: {sorted(side)} against the rest")

    def one_way(self) -> None:
        """Block traffic in one direction between a machine and one or all of its peers."""
        victim = self._context.victim()
        others = [number for number in sorted(self._context.cluster.machines) if number != victim]
        if others and self._context.rng.random() < 0.5:
            others = [self._context.rng.choice(others)]
        pairs = [(victim, other) for other in others]
        if self._context.rng.random() < 0.5:
            pairs = [(other, one) for one, other in pairs]
        self._block(pairs, f"one-way partition: nothing gets through {pairs}")

    def _block(self, pairs: list[tuple[int, int]], description: str) -> None:
        cluster, rng = self._context.cluster, self._context.rng
        cluster.trace_event(0, description)
        cluster.network.block(pairs)
        if rng.random() < 0.6:
            for one, other in sorted({(min(pair), max(pair)) for pair in pairs}):
                if rng.random() < 0.7:
                    cluster.break_link(one, other)

        def end() -> None:
            cluster.trace_event(0, "partition ends")
            cluster.network.unblock(pairs)

        self._context.schedule((100, 400, 900, 2000), end)

    def gradual_partition(self) -> None:
        """Partition a machine in two stages, each of which blocks a random half of its link directions."""
        victim, rng = self._context.victim(), self._context.rng
        self._context.cluster.trace_event(victim, "is partitioned step by step")
        for wait_ms in (0, rng.randint(20, 450)):
            pairs = [
                pair
                for other in sorted(self._context.cluster.machines)
                if other != victim
                for pair in ((victim, other), (other, victim))
                if rng.random() < 0.5
            ]
            self._context.schedule((wait_ms,), partial(self._context.block_for, pairs, (100, 300, 600)))

    def flap(self) -> None:
        """Break the link between two random nodes, which then reconnect."""
        one, other = self._context.victim(), self._context.any_machine()
        if one != other:
            self._context.cluster.break_link(one, other)

    def stall(self) -> None:
        """Hold back all messages from one node to another for a while."""
        one, other = self._context.victim(), self._context.any_machine()
        if one == other or (one, other) in self._context.cluster.network.blocked:
            return
        self._context.block_for([(one, other)], (20, 100, 300, 700))

    # ---- leaders ----

    def transfer(self) -> None:
        """Transfer a random group's leadership to another voter, as the leader balancer does."""
        rng = self._context.rng
        found = self._choose_leader()
        if found is None:
            return
        group, process, others = found
        target = rng.choice(others)
        self._transfer(process, group, target)
        if rng.random() < 0.3:
            self._context.schedule((2, 20, 100), self.transfer)
        if rng.random() < 0.5:  # Partition the old leader during the transfer.
            cut = partial(self._isolate, process.number, target)
            self._context.cluster.events.after(rng.choice((1, rng.randrange(200, 4 * MS))), cut)

    def _isolate(self, victim: int, other: int) -> None:
        cluster = self._context.cluster
        into = [(number, victim) for number in sorted(cluster.machines) if number != victim]
        self._context.block_for(into, (50, 200))
        cluster.break_link(victim, other, 2 * MS)

    def return_leadership(self) -> None:
        """Delay messages to a leader until another node has led and returned the leadership."""
        found = self._choose_leader()
        if found is None:
            return
        group, process, others = found
        rng, leader = self._context.rng, process.number
        origins = [number for number in sorted(self._context.cluster.machines) if number != leader]
        self._context.block_for([(rng.choice(origins), leader)], (300, 700))
        target = rng.choice(others)

        def back() -> None:
            current = self._context.cluster.machines[target].process
            if current is not None:
                self._transfer(current, group, leader)

        self._context.schedule((3, 20), partial(self._transfer, process, group, target))
        self._context.schedule((60, 150, 250), back)

    def isolate_leader(self) -> None:
        """Partition a leader from one follower, and from the rest about when that follower campaigns."""
        found = self._choose_leader()
        if found is None:
            return
        _group, process, others = found
        rng, cluster, leader = self._context.rng, self._context.cluster, process.number
        rival = rng.choice(others)
        cluster.trace_event(leader, f"is isolated: first from n{rival}")
        if rng.random() < 0.7:
            self._context.pause_writes(700)
        self._context.block_for([(leader, rival), (rival, leader)][: rng.randint(1, 2)], (600,))
        into = [(number, leader) for number in sorted(cluster.machines) if number != leader]
        after_ms = rng.randint(150, 420)
        self._context.schedule((after_ms,), partial(self._context.block_for, into, (150, 300)))
        voters = [number for number in others if number != rival]
        if voters and rng.random() < 0.5:  # A restarted voter forgets the leader's lease.
            self._context.schedule(
                (max(after_ms - 20, 0), after_ms + 30), partial(self._crash, rng.choice(voters))
            )

    def _crash(self, number: int) -> None:
        if self._context.active and self._context.cluster.machines[number].process is not None:
            self._context.cluster.kill(number, power=True)

    def _choose_leader(self) -> tuple[int, Process, list[int]] | None:
        """Return a random group, its leader's process and its other voters, or None if it lacks either."""
        cluster, rng = self._context.cluster, self._context.rng
        group = rng.choice(cluster.map.groups).group_id
        leader = cluster.leader(group)
        process = cluster.machines[leader].process if leader else None
        if process is None:
            return None
        cluster.fault_site = leader
        voters = process.node.replicas[group].raft.configuration.voters
        others = [voter for voter in voters if voter != leader]
        return (group, process, others) if others else None

    def _transfer(self, process: Process, group: int, target: int) -> None:
        def transfer_in_turn() -> None:
            replica = process.node.replicas.get(group)
            if replica is None or not (replica.leads and replica.can_propose):
                return
            if target in replica.raft.configuration.voters:
                process.node.leader_balance.transfer(replica.group, target)

        if process.alive and self._context.active:
            process.run_in_turn(transfer_in_turn)
