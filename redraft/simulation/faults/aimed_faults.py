"""Faults that strike at a point of a run (`redraft.simulation.faults.points`).

A fault of a step does to one internal command what a lost leader or a slow link could do to it.  It needs no
election and stalls no other client, so a run can afford many.  The other faults hit the node at the point.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial

from redraft.base.resp import error
from redraft.commands.errors import NO_LEADER
from redraft.node.node import Node
from redraft.node.runtime.questions import Answer
from redraft.replica.group_clock import STEP_MS
from redraft.replica.proposals import TIMEOUT
from redraft.simulation.faults.administration import VOTERS_MIN, Administration
from redraft.simulation.faults.injector import Faults
from redraft.simulation.faults.points import Point
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.machine import Process
from redraft.simulation.world.patching import replaced
from redraft.topology.slot_migrations import CancelMigration

STEP_DELAYS_MS = (3, 10, 10, 30, 30, 30, 100, 400, 900)
"""The possible delays of a step or its answer.  The longest let recovery end a transaction first."""
PARTITIONS_MS = (450, 900)
"""The possible durations of a partition.  They outlast an election."""
CRASH_EFFECTS_MAX = 8
"""The most side effects (file operations, messages and replies) between a point and a crash."""
RELOAD_STEP_MS = 30
"""The time that a reloading node gets for its snapshots, and then for catching up."""
PROBES_MS = (0, 30, 250, 400)
"""The possible times after a fault at which clients try the node that it has hit."""
TIME_ERRORS_MS = (300, 3000, 6000, 60_000)
"""How far the steady time of a leader may be ahead for a moment.  Each is too much to be slewed."""
CUT_OFF_MS = 240
SLOW_JOBS_MS = 1500
"""The longest delay of a job at a slow worker.  Most jobs get a fraction of it."""

Fault = Callable[[Point], None]


class AimedFaults:
    def __init__(self, faults: Faults, administration: Administration, rng: random.Random) -> None:
        self.counts = Counter[str]()
        self._context, self._machines = faults.context, faults.machines
        self._cluster = faults.context.cluster
        self._administration = administration
        self._rng = rng
        self.of_steps: list[Fault] = [self.delay_step, self.delay_answer, self.refuse_step, self.lose_answer]
        if self._cluster.has_front_ends:
            self.of_steps.append(self.hurry_recovery)
        self.of_links: list[Fault] = [self.withhold, self.withhold_reply]
        self.of_messages: list[Fault] = [*self.of_links, self.delay, self.withhold_and_kill]
        self.of_nodes: list[Fault] = [
            self.kill,
            self.isolate,
            self.pause,
            self.stop,
            self.fill_disk,
            self.hand_over,
            self.reload_successor,
            self.cut_all_power,
        ]
        self.of_operations: list[Fault] = [
            self.slow_worker,
            self.outlast_leader,
            self.outlast_leader,
            self.hand_over,
            self.kill,
            self.kill_receiver,
        ]
        """The faults that a long operation must outlast."""

    def possible_at(self, point: Point) -> list[Fault]:
        return (self.of_steps if point.step else self.of_messages if point.receiver else []) + self.of_nodes

    def strike(self, fault: Fault, point: Point) -> None:
        """Inject a fault.  The point's process is in the middle of a turn."""
        number = point.process.number
        self.counts[f"aimed_{fault.__name__}"] += 1
        self._cluster.trace_event(number, f"{fault.__name__} at: {point.name}")
        fault(point)
        if fault not in self.of_steps:
            self._cluster.fault_site = number
            self._context.schedule(PROBES_MS, partial(self._context.probe, number))

    # ---- steps ----

    def delay_step(self, point: Point, delays_ms: Sequence[int] = STEP_DELAYS_MS) -> None:
        assert point.submit is not None
        self._context.schedule(delays_ms, partial(point.process.run_in_turn, point.submit))
        point.submit = None

    def hurry_recovery(self, point: Point) -> None:
        """Delay a step, and have leaders recover their transactions meanwhile, which is safe at any time."""

        def recover(process: Process) -> None:
            recovery = process.server.front.coordinator.recovery
            with replaced(recovery, abandoned_ms=0, slow_ms=0, kept_ms=0):
                recovery.search()

        self.delay_step(point, (10, 30, 100))
        for process in self._cluster.processes:
            for delay_ms in self._rng.sample((2, 5, 15, 40), 2):
                self._after(delay_ms, partial(process.run_in_turn, partial(recover, process)))

    def refuse_step(self, point: Point) -> None:
        """Fail a step without executing it."""
        assert point.step is not None
        is_unknown = point.step.write and self._rng.random() < 0.5
        self._late(point.process, partial(point.step.fail, TIMEOUT if is_unknown else error(NO_LEADER)))
        point.submit = None

    def delay_answer(self, point: Point, instead: Answer | None = None) -> None:
        assert point.step is not None
        then = point.step._then
        point.step._then = lambda answer: self._late(point.process, partial(then, instead or answer))

    def lose_answer(self, point: Point) -> None:
        self.delay_answer(point, Answer(TIMEOUT))

    def _late(self, process: Process, action: Callable[[], object]) -> None:
        self._context.schedule(STEP_DELAYS_MS, partial(process.run_in_turn, action))

    # ---- messages ----

    def delay(self, point: Point) -> None:
        """Delay a message, and those behind it, past an election."""
        self._context.block_for([(point.process.number, point.receiver)], PARTITIONS_MS)

    def withhold(self, point: Point) -> None:
        """Lose a message by breaking its link."""
        pair = (point.process.number, point.receiver)
        self._context.block_for([pair], (10,))
        self._after(5, partial(self._cluster.break_link, *pair, self._rng.choice((2, 300)) * MS))

    def withhold_reply(self, point: Point) -> None:
        """Break a link behind a message.  Its sender hears from nobody for a moment."""
        number = point.process.number
        self._context.block_for(
            [(other, number) for other in self._cluster.machines if other != number], (30,)
        )
        self._after(2, partial(self._cluster.break_link, number, point.receiver, 2 * MS))

    def withhold_and_kill(self, point: Point) -> None:
        """Kill a node when all its messages but this one have arrived."""
        self._context.block_for([(point.process.number, point.receiver)], (10,))
        self._after(5, partial(self._kill_now, point.process))

    # ---- nodes ----

    def kill(self, point: Point) -> None:
        process, rng = point.process, self._rng
        process.loses_power = rng.random() < 0.5
        process.effects_until_crash = rng.choice((1, rng.randint(2, CRASH_EFFECTS_MAX)))

    def cut_all_power(self, _point: Point) -> None:
        for process in self._cluster.processes:
            process.loses_power, process.effects_until_crash = True, self._rng.randint(1, CRASH_EFFECTS_MAX)

    def isolate(self, point: Point) -> None:
        """Cut a node off, before or just after it has sent this turn's messages.  Its links may break."""
        number, rng = point.process.number, self._rng
        others = [other for other in self._cluster.machines if other != number]
        self._context.block_for([(other, number) for other in others], PARTITIONS_MS)
        block = partial(self._context.block_for, [(number, other) for other in others], PARTITIONS_MS)
        if rng.random() < 0.5:
            block()
        else:
            self._after(0, block)
        for other in rng.sample(others, rng.randint(0, len(others))):
            self._after(2, partial(self._cluster.break_link, number, other, rng.choice((2, 300)) * MS))

    def pause(self, point: Point) -> None:
        def pause() -> None:
            if point.process.alive and not point.process.paused:
                self._machines.pause_process(point.process)

        self._after(0, pause)

    def stop(self, point: Point) -> None:
        self._machines.stop_gracefully(point.process)

    def fill_disk(self, point: Point) -> None:
        self._machines.disk_full(point.process.number)

    def hand_over(self, point: Point) -> None:
        """Have another node lead the groups that this one leads."""
        self._transfer(point.process, self._other_than(point.process).number)

    def reload_successor(self, point: Point) -> None:
        """Restart another node from fresh snapshots and let it lead, with nothing but what it has stored."""
        other = self._other_than(point.process)

        def restart() -> None:
            self._kill_now(other)
            self._machines.start(other.number)
            for steps in (1, 3, 12):  # Nobody knows when its links are up.
                self._after(steps * RELOAD_STEP_MS, partial(self._transfer, point.process, other.number))

        other.run_in_turn(other.node.snapshots.saves.begin)
        self._after(self._rng.randint(1, 4) * RELOAD_STEP_MS, restart)

    def _other_than(self, process: Process) -> Process:
        return self._rng.choice(
            [each for each in self._cluster.processes if each is not process] or [process]
        )

    def _transfer(self, process: Process, target: int) -> None:
        def transfer() -> None:
            for replica in list(process.node.leaders.led.values()):
                if replica.can_propose and process.number != target in replica.raft.configuration.voters:
                    process.node.leader_balance.transfer(replica.group, target)

        process.run_in_turn(transfer)

    def _kill_now(self, process: Process) -> None:
        if process.alive:
            self._cluster.kill(process.number, power=self._rng.random() < 0.5)

    def _after(self, delay_ms: int, action: Callable[[], object]) -> None:
        def act() -> None:
            if self._context.active:
                action()

        self._cluster.events.after(delay_ms * MS, act)

    # ---- faults that only some runs can take ----

    def need_snapshots(self) -> None:
        """Cut a follower off while other nodes compact their logs, or move a group to other nodes."""
        cluster, rng = self._cluster, self._rng
        group = rng.choice(cluster.map.groups)
        leader = cluster.leader(group.group_id)
        if len(group.voters) < VOTERS_MIN or not leader or rng.random() < 0.25:
            if rng.random() < 0.5:
                self._administration.move()
            return
        number = rng.choice([each for each in group.voters if each != leader])
        self.counts["leave_behind"] += 1
        cluster.trace_event(number, "is left behind")
        for process in cluster.processes:
            if (other := process.number) != number:
                self._context.block_for([(other, number), (number, other)], (CUT_OFF_MS,))
                cluster.break_link(number, other, 2 * MS)
                if other == leader or rng.random() < 0.4:
                    self._after(
                        CUT_OFF_MS // 2, partial(process.run_in_turn, process.node.snapshots.saves.begin)
                    )

    def operate(self, _point: Point) -> None:
        """Cancel a migration, or split, merge or move a group."""

        def operate() -> None:
            administration, topology = self._administration, self._cluster.topology()
            if topology is not None and topology.migrations and self._rng.random() < 0.7:
                administration.submit(CancelMigration(self._rng.choice(topology.migrations).migration_id))
            else:
                self._rng.choice((administration.split_or_merge, administration.move))()

        self._after(0, operate)

    def misjudge_time(self, point: Point) -> None:
        """Have the leader of a step's group log a new base, as it does if its steady time is ahead."""
        assert point.step is not None
        group, error_ms = point.step.group, self._rng.choice(TIME_ERRORS_MS)

        def log_base(node: Node) -> None:
            replica = node.replicas.get(group)
            if replica and replica.can_propose and (clock := replica.clock):
                now_ms = node.heartbeat.group_clock_ms(replica)
                steps_ms = clock.steps_ms + (error_ms if error_ms <= STEP_MS else 0)
                replica.propose_clock_offset(now_ms, clock.base_ms - error_ms, steps_ms)
                node.work.stepped(replica)

        if (leader := self._cluster.leader(group)) and (process := self._cluster.machines[leader].process):
            if process is point.process:
                log_base(process.node)
            else:
                process.run_in_turn(partial(log_base, process.node))

    def slow_worker(self, point: Point) -> None:
        """Delay the jobs of the node that receives a message, or else of the node at the point."""
        machine = self._cluster.machines[point.receiver or point.process.number]
        before, machine.job_delay_us = machine.job_delay_us, SLOW_JOBS_MS * MS
        if before != machine.job_delay_us:
            self._after(self._rng.choice(PARTITIONS_MS), partial(setattr, machine, "job_delay_us", before))

    def outlast_leader(self, point: Point) -> None:
        """Let the leaders change while a node's jobs are delayed."""
        self.slow_worker(point)
        slow = point.receiver or point.process.number
        for process in self._cluster.processes:
            if heirs := [each for each in self._cluster.machines if each not in {slow, process.number}]:
                self._after(2, partial(self._transfer, process, self._rng.choice(heirs)))

    def kill_receiver(self, point: Point) -> None:
        if (process := self._cluster.machines[point.receiver or point.process.number].process) is not None:
            process.loses_power = self._rng.random() < 0.5
            process.effects_until_crash = self._rng.randint(1, 4 * CRASH_EFFECTS_MAX)

    def damage(self, _point: Point) -> None:
        self._after(0, self._machines.damage_files)

    def fill_memory(self, _point: Point) -> None:
        """Make all nodes believe that they exceed `maxmemory` until their next measurement."""
        for process in self._cluster.processes:
            process.node.health.over_memory = True
