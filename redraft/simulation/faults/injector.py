"""Fault injection: each run draws the kinds of faults that it has, and how often they happen.

Each kind of fault is a method.  It starts the fault and schedules its end; `heal` ends all faults.  Runs have
different kinds because one fault can hide a bug that shows without it (swarm testing, Groce et al., 2012).
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable
from functools import partial

from redraft.simulation.faults.administration import Administration
from redraft.simulation.faults.busy_faults import BusyFaults, SendLongCommand
from redraft.simulation.faults.context import FaultContext
from redraft.simulation.faults.machine_faults import MachineFaults
from redraft.simulation.faults.network_faults import NetworkFaults
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.disk import BOUNDLESS
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.machine import Process
from redraft.simulation.world.network import NetworkConditions

BURST_INTERVAL_US = 15 * MS
"""The mean time between the faults of a burst."""
JOB_DELAYS_MS = (0, 0, 10, 80)
FIRST_FAULT_MS = (20, 50, 100, 200)
RESTART_MS = (100, 200, 400, 800)
"""The possible times of a fault that restarts nodes, which a run has whatever other kinds it draws."""
FAILING_CALLS_PROBABILITY = 0.3
"""The probability that a run has failing system calls."""
BUSY_PROBABILITY = 0.3
"""The probability that a run has busy nodes."""
DURATIONS_MS = ((50, 200, 500), (200, 1000, 3000))
"""The possible sets of durations for slow commands.  A run with mixed faults draws one set."""
BUSY_END_US = 2000 * MS
"""When the faults end, a process that would stay busy for longer than this is killed."""
LONG_MS = (200, 200, 500, 1000, 1000, 4000, 12_000)
"""The durations of slow commands in runs that focus on busy nodes."""


class Faults:
    def __init__(
        self,
        cluster: Cluster,
        administration: Administration,
        rng: random.Random,
        probe: Callable[[int], None],
        pause_writes: Callable[[int], None],
    ) -> None:
        self.counts = Counter[str]()
        """The number of injected faults of each kind."""
        self.context = FaultContext(cluster, rng, probe, pause_writes)
        self.machines = MachineFaults(self.context, administration)
        self.mean_us = rng.choice((40, 120, 400, 1500)) * MS
        """The mean time between faults."""
        self.restarts = True
        """Whether a node that has died starts again by itself."""
        self._administration = administration
        self._kinds: list[Callable[[], None]] = []
        self._weights: list[int] = []

    def start(self, send_long_command: SendLongCommand, *, only_busy: bool) -> None:
        """Choose the kinds of faults and start injecting them.

        With `only_busy`, the faults are limited to `BusyFaults` and the network is reliable.
        """
        context, machines, administration = self.context, self.machines, self._administration
        cluster, rng = context.cluster, context.rng
        network = NetworkFaults(context)
        frequent: list[Callable[[], None]] = [
            machines.crash,
            machines.graceful_stop,
            machines.pause,
            machines.clock_step,
            machines.drift,
            machines.disk_full,
            machines.failed_sync,
            machines.slow_disk,
            network.partition,
            network.one_way,
            network.gradual_partition,
            network.flap,
            network.stall,
            network.transfer,
            network.return_leadership,
            network.isolate_leader,
        ]
        rare = [
            machines.corrupt_disk,
            machines.lose_disk,
            administration.join,
            administration.remove,
            administration.move,
            administration.create,
            administration.drop,
        ]
        self._kinds = rng.sample(frequent, rng.choice((1, 3, 6, len(frequent))))
        self._weights = [rng.choice((4, 8, 20)) for _kind in self._kinds]
        if rng.random() < 0.5:
            self._kinds += rare
            self._weights += [rng.choice((1, 2, 4)) for _kind in rare]
        restart = rng.choice(
            (machines.crash_twice, machines.blackout, machines.damage_files, machines.graceful_stop)
        )
        self._kinds.append(restart)
        self._weights.append(1 + sum(self._weights) // 12)
        if only_busy:
            self._kinds, self._weights = [], []
            cluster.network.conditions = NetworkConditions(slow_probability=0.0)
        added: list[Callable[[], None]] = []
        if only_busy:
            busy = BusyFaults(context, send_long_command, LONG_MS)
            added += busy.work + rng.sample(busy.disruptions, rng.choice((0, 1, 2, 4)))
            self.mean_us = rng.choice((300, 1000, 3000)) * MS
        elif rng.random() < FAILING_CALLS_PROBABILITY:
            added.append(machines.failing_calls)
        if rng.random() < BUSY_PROBABILITY and not only_busy:
            busy = BusyFaults(context, send_long_command, rng.choice(DURATIONS_MS))
            added += [*busy.work, busy.hang]
        self._kinds += added
        self._weights += [rng.choice((4, 8, 20)) for _kind in added]
        machines.starts_fail = machines.crash in self._kinds
        machines.starts_vary = not only_busy
        for machine in () if only_busy else cluster.machines.values():
            machine.job_delay_us = rng.choice(JOB_DELAYS_MS) * MS
        if only_busy:
            self._next(in_burst=False)
        else:
            cluster.on_message.append(machines.cramp_receiver)
            # A run may be shorter than the mean time between its faults.
            context.schedule(FIRST_FAULT_MS, self._inject)
            context.schedule(RESTART_MS, partial(self._inject_kind, restart))

    def _next(self, *, in_burst: bool) -> None:
        mean_us = BURST_INTERVAL_US if in_burst else self.mean_us
        delay_us = int(self.context.rng.expovariate(1.0 / mean_us)) + 1
        events = self.context.cluster.events
        events.after(max(delay_us, self.context.calm_until_us - events.now_us), self._inject)

    def _inject(self) -> None:
        """Inject one fault, and have clients read from the affected node."""
        context = self.context
        if not context.active:
            return
        in_burst = context.next_fault()
        self._inject_kind(context.rng.choices(self._kinds, self._weights)[0])
        for _ in range(context.rng.choice((0, 0, 1, 3))):
            context.schedule((0, 20, 100, 250, 400), partial(context.probe, context.cluster.fault_site))
        self._next(in_burst=in_burst)

    def _inject_kind(self, kind: Callable[[], None]) -> None:
        if self.context.active:
            self.counts[kind.__name__] += 1
            kind()

    def restart_later(self, process: Process) -> None:
        """Restart a node after it died, or replace its machine if the node has found its disk corrupt."""
        if self.restarts:
            self.machines.restart_later(process)

    def heal(self) -> None:
        """End all faults and start all nodes."""
        self.context.active, self.restarts = False, True
        cluster = self.context.cluster
        cluster.commands_take_time = False
        if cluster.network.conditions.is_lossy or cluster.network.intercept is not None:
            # Nodes do not repeat messages on a link, so they need new links to recover from lost ones.
            for one, other in sorted(cluster.network.links):
                if one < other:
                    cluster.break_link(one, other)
        cluster.network.conditions, cluster.network.intercept = NetworkConditions(), None
        cluster.network.unblock(sorted(cluster.network.blocked))
        for number, machine in cluster.machines.items():
            machine.sync_latency_us, machine.disk_hangs = (50, 1000), False
            machine.job_delay_us = 0
            machine.files.capacity = machine.files.store_quota = BOUNDLESS
            machine.files.sync_fails_in = 0
            machine.files.failing = None
            process = machine.process
            if process is not None and (
                process.is_stopping or process.main_thread.busy_until_us > cluster.events.now_us + BUSY_END_US
            ):
                cluster.kill(number, power=False)
                process = None
            if process is not None:
                process.effects_until_crash = process.job_effects_until_crash = 0
                if process.paused:
                    process.resume()
            elif not machine.retired:
                self.machines.start(number)
