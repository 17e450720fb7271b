"""Faults that make nodes busy: slow commands and hung main threads.

A slow write occupies every replica of its group, each for a different time.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Protocol

from redraft.simulation.checkers.availability import REPLACED_MS
from redraft.simulation.faults.context import FaultContext
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.machine import Process


class SendLongCommand(Protocol):
    """A callback that sends node `number` a read or write that takes about `duration_ms` to execute."""

    def __call__(self, number: int, duration_ms: int, *, write: bool) -> None: ...


class BusyFaults:
    """The faults for busy nodes.  Each public method injects one kind of fault and schedules its end."""

    def __init__(
        self, context: FaultContext, send_long_command: SendLongCommand, durations_ms: tuple[int, ...]
    ) -> None:
        self._context = context
        self._send = send_long_command
        self._durations_ms = durations_ms

    @property
    def work(self) -> list[Callable[[], None]]:
        """The faults that only keep nodes busy."""
        return [self.long_write, self.long_read, self.long_turn]

    @property
    def disruptions(self) -> list[Callable[[], None]]:
        """The faults that test failover and leadership transfer while nodes are busy."""
        return [
            self.hang_while_others_are_free,
            self.kill,
            self.stop,
            self.cut_off,
            self.cut_off_half,
            self.break_link,
            self.transfer,
        ]

    def long_write(self) -> None:
        """Send a long write to any node; all replicas of a group execute it."""
        self._send(self._context.any_machine(), self.duration_ms(), write=True)

    def long_read(self) -> None:
        self._send(self._context.victim(), self.duration_ms(), write=False)

    def long_turn(self) -> None:
        """Keep a node busy outside command execution, as parsing a very large request would."""
        self._keep_busy(self._context.victim(), self.duration_ms())

    def hang(self) -> None:
        """Hang a node's main thread in a system call, and kill the process later."""
        process = self._context.cluster.machines[self._context.victim()].process
        if process is not None:
            process.run_in_turn(partial(self._if_active, process.main_thread.hang))
            self._context.schedule((300, 1000, self._durations_ms[-1]), partial(self._kill, process))

    def _kill(self, process: Process) -> None:
        if process.alive and self._context.active:
            self._context.cluster.kill(process.number, power=False)

    # ---- disruptions ----

    def hang_while_others_are_free(self) -> None:
        """Hang a node, and suspend other faults for long enough that its groups must fail over."""
        process = self._context.cluster.machines[self._context.victim()].process
        if process is not None:
            process.run_in_turn(partial(self._if_active, process.main_thread.hang))
            self._context.calm_until_us = self._context.cluster.events.now_us + 2 * REPLACED_MS * MS
            self._context.schedule((2 * REPLACED_MS,), partial(self._kill, process))

    def kill(self) -> None:
        process = self._context.cluster.machines[self._context.victim()].process
        if process is not None:
            self._kill(process)

    def stop(self) -> None:
        """Stop all threads of a node for a while (SIGSTOP)."""
        process = self._context.cluster.machines[self._context.victim()].process
        if process is not None and not process.paused:
            process.paused = process.main_thread.stopped = True
            self._context.cluster.trace_event(process.number, "is stopped")
            self._context.schedule((100, 1000, 3000), partial(self._resume, process))

    def _resume(self, process: Process) -> None:
        if process.alive and process.paused:
            self._context.cluster.trace_event(process.number, "resumes")
            process.resume()

    def cut_off(self) -> None:
        """Partition a node from all others, and make it busy repeatedly."""
        number = self._context.victim()
        self._context.cluster.trace_event(number, "is cut off")
        self._context.block_for(self._around(number), (2000, 4000))
        self._pause_again(number, 10)

    def _pause_again(self, number: int, times: int) -> None:
        if times:
            self._keep_busy(number, 200)
            self._context.schedule((250, 300), partial(self._pause_again, number, times - 1))

    def cut_off_half(self) -> None:
        """Partition a node except for its keepalives, and make it busy once it has stepped down."""
        number, network = self._context.victim(), self._context.cluster.network
        pairs = self._around(number)
        self._context.cluster.trace_event(number, "is cut off except for keepalives")
        network.half_blocked.update(pairs)
        self._context.block_for(pairs, (6000,))
        self._context.schedule((6000,), partial(network.half_blocked.difference_update, pairs))
        self._keep_busy_once_deposed(number, 100)

    def _keep_busy(self, number: int, duration_ms: int) -> None:
        process = self._context.cluster.machines[number].process
        if process is not None:
            work = partial(process.main_thread.work, duration_ms * MS)
            process.run_in_turn(partial(self._if_active, work))

    def _if_active(self, action: Callable[[], None]) -> None:
        if self._context.active:
            action()

    def _keep_busy_once_deposed(self, number: int, tries: int) -> None:
        process = self._context.cluster.machines[number].process
        if process is not None and not process.node.leaders.led:
            self._keep_busy(number, 5000)
        elif tries:
            self._context.schedule((10,), partial(self._keep_busy_once_deposed, number, tries - 1))

    def _around(self, number: int) -> list[tuple[int, int]]:
        others = [other for other in sorted(self._context.cluster.machines) if other != number]
        return [pair for other in others for pair in ((number, other), (other, number))]

    def break_link(self) -> None:
        one, other = self._context.victim(), self._context.any_machine()
        if one != other:
            self._context.cluster.break_link(one, other)

    def transfer(self) -> None:
        """Transfer a group's leadership to a node that becomes busy at that very moment."""
        cluster, rng = self._context.cluster, self._context.rng
        group = rng.choice(cluster.map.groups).group_id
        leader = cluster.leader(group)
        process = cluster.machines[leader].process if leader else None
        if process is None:
            return
        free = {each.number for each in cluster.processes if not each.is_away} - {leader}
        targets = [each for each in process.node.replicas[group].raft.configuration.voters if each in free]
        if targets:
            process.run_in_turn(partial(self._transfer, process, group, rng.choice(targets)))

    def _transfer(self, process: Process, group: int, target: int) -> None:
        replica = process.node.replicas.get(group)
        other = self._context.cluster.machines[target].process
        if replica is None or not (replica.leads and replica.can_propose) or other is None or other.is_away:
            return
        process.node.leader_balance.transfer(replica.group, target)
        self._keep_busy(target, self.duration_ms())

    def duration_ms(self) -> int:
        """Return a random duration for a slow command."""
        return self._context.rng.choice(self._durations_ms)
