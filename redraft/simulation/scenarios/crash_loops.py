"""Scenarios in which one request crashes some or all replicas of a group, while clients keep working."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any

from redraft.base.resp import CommandError
from redraft.commands.semantics import NEWEST, OLDEST
from redraft.replica import replica
from redraft.simulation.runs.run import Shape
from redraft.simulation.scenarios.stage import Stage, scenario
from redraft.simulation.workloads.planted_bug import GROUP, PlantedBug
from redraft.simulation.workloads.single_commands import read_at_leader, send, tags_of_group
from redraft.simulation.world.machine import Process
from redraft.simulation.world.patching import wrapped
from redraft.simulation.world.violations import Checker
from redraft.topology.state import Place, Remove

NODES = (1, 2, 3)
MIXED = Shape(groups=2, disk_engines=0.5)
IN_MEMORY = Shape(groups=2)
STEP_MS = 200
STEPS_MAX = 200
PATIENCE_STEPS = 15
"""The number of steps for which the operator repeats a command that the cluster must refuse."""


class CrashLoop:
    """A crash loop's actors: a planted bug, a service manager that restarts nodes, and an operator."""

    def __init__(self, stage: Stage) -> None:
        self._stage = stage
        self.bug = PlantedBug(stage.cluster)
        self.rng = stage.rng_of("crash loop")
        self.kept_down: set[int] = set()

    def poison(self) -> None:
        """Send the request that triggers the bug, and wait until a node tries to apply it."""
        send(self._stage.process(1), self.bug.request, lambda _reply: None, write=True)
        self._stage.until(lambda: self.bug.index, "the request")

    def run(self, steps: int, action: Callable[[], None] = lambda: None) -> None:
        """Run `steps` rounds, each of which restarts dead nodes, calls `action` and lets time pass."""
        for _ in range(steps):
            for number, machine in self._stage.cluster.machines.items():
                if machine.process is None and number not in self.kept_down:
                    self._stage.restart(number)
            action()
            self._stage.wait(STEP_MS)

    def until_set_aside(self, numbers: Iterable[int]) -> None:
        """Run until the given nodes have set their replicas aside, that is, stopped applying entries."""
        self._until(numbers, lambda number: self._stage.replica(number).applier.guard.set_aside, lambda: None)

    def until_past(self, numbers: Iterable[int], action: Callable[[], None] = lambda: None) -> None:
        """Run until the given nodes' applied index has reached the entry that triggers the bug."""
        index = self.bug.index
        self._until(
            numbers, lambda each: self._stage.process(each).node.api.applied_index(GROUP) >= index, action
        )

    def _until(
        self, numbers: Iterable[int], holds: Callable[[int], object], action: Callable[[], None]
    ) -> None:
        for _ in range(STEPS_MAX):
            self.run(1, action)
            if all(self._stage.cluster.node(number) and holds(number) for number in numbers):
                return
        Checker.CONVERGENCE.require(False, "the crash loop does not end")

    def decide(self, *, skips: bool = True, accepts_loss: bool = False) -> None:
        """Tell all running nodes at once to skip the crashing request, or to retry it."""

        def give(process: Process) -> None:
            with suppress(CommandError):
                process.node.crash_loops.decide(GROUP, self.bug.index, skips=skips, accepts_loss=accepts_loss)

        for process in self._stage.cluster.processes:
            process.run_in_turn(partial(give, process))

    def force(self) -> None:
        """Tell all running nodes to skip the crashing request, even at the risk of losing a write."""
        self.decide(accepts_loss=True)

    def disturb(self) -> None:
        """Take a random action: restart or partition a node, heal the network, or skip or retry the entry."""
        stage, number = self._stage, self.rng.choice(NODES)
        actions: list[Callable[[], None]] = [
            partial(stage.restart, number),
            partial(stage.restart, number, power=True),
            partial(stage.isolate, number),
            partial(self.decide, skips=False),
            self.decide,
            stage.reconnect,
        ]
        self.rng.choices(actions, (1, 1, 1, 1, 5, 5))[0]()


@contextmanager
def _crash_loop(stage: Stage, crashes: Iterable[int]) -> Iterator[CrashLoop]:
    loop = CrashLoop(stage)
    loop.bug.crashes.update(crashes)
    stage.clients.start(count=3, think_ms=150, pauses=False)
    stage.wait(STEP_MS)
    with loop.bug.planted():
        yield loop


@scenario(MIXED, is_swept=False)
def request_crashes_all_replicas(stage: Stage) -> None:
    """A request crashes every replica, and operators make conflicting decisions during faults.

    The bug is then fixed, and the nodes replay their logs.
    """
    with _crash_loop(stage, NODES) as loop:
        loop.poison()
        loop.run(60, loop.disturb)
        stage.reconnect()
        loop.until_past(NODES, loop.force)
        loop.bug.crashes.clear()
        for number in NODES:
            stage.restart(number, power=True)
        loop.until_past(NODES)


@scenario(MIXED, is_swept=False)
def request_crashes_some_replicas(stage: Stage) -> None:
    """A request crashes one or two replicas, which must be rebuilt even if operators ask to skip it."""
    with _crash_loop(stage, stage.rng_of("victims").choices(NODES, k=2)) as loop:
        loop.poison()
        loop.run(loop.rng.choice((0, 40)), loop.disturb)
        stage.reconnect()
        loop.until_past(NODES, loop.force)


@scenario(MIXED, is_swept=False)
def only_survivor_is_down(stage: Stage) -> None:
    """Only the leader applies a request that crashes its followers, and is down when a skip is requested."""
    with _crash_loop(stage, (2, 3)) as loop:
        loop.poison()
        stage.cluster.kill(1, power=False)
        loop.kept_down.add(1)
        loop.until_set_aside((2, 3))
        loop.run(PATIENCE_STEPS, loop.force)
        loop.kept_down.clear()
        loop.until_past(NODES)


@scenario(IN_MEMORY, is_swept=False)
def applied_request_crashes_at_replay(stage: Stage) -> None:
    """An acknowledged request crashes nodes on replay.

    It must not be skipped, and is retried after a fix.
    """
    with _crash_loop(stage, ()) as loop:
        loop.poison()
        loop.run(PATIENCE_STEPS)
        loop.bug.crashes.update(NODES)
        power = loop.rng.random() < 0.5
        for number in NODES:
            stage.restart(number, power=power)
        loop.until_set_aside(NODES)
        loop.run(PATIENCE_STEPS, loop.decide)
        loop.bug.crashes.clear()
        loop.until_past(NODES, partial(loop.decide, skips=False))


@scenario(Shape(groups=2, old_nodes=NODES), is_swept=False)
def request_was_applied_during_rollback(stage: Stage) -> None:
    """A request that an early release acknowledged crashes nodes after an upgrade.

    It must not be skipped, although that release left no record of it in the crash marker.
    """

    def as_oldest(encode: Callable[..., bytes], *arguments: Any) -> bytes:
        return encode(*arguments[:4], OLDEST)

    with _crash_loop(stage, ()) as loop:
        with wrapped(replica, encode_payload=as_oldest):
            loop.poison()
        loop.run(PATIENCE_STEPS)
        loop.bug.crashes.update(NODES)
        for number, machine in stage.cluster.machines.items():
            stage.cluster.kill(number, power=False)
            machine.crash_marker.reset(0)
            machine.semantics = NEWEST
        loop.until_set_aside(NODES)
        loop.run(PATIENCE_STEPS, loop.decide)
        loop.bug.crashes.clear()
        loop.until_past(NODES, partial(loop.decide, skips=False))


@scenario(MIXED, is_swept=False)
def kills_during_one_entry(stage: Stage) -> None:
    """All nodes are repeatedly killed while applying the same entry, which must not count as a crash loop."""
    with _crash_loop(stage, ()) as loop:
        loop.bug.kills.update(NODES)
        loop.poison()
        loop.run(40, loop.disturb)
        stage.reconnect()
        loop.bug.kills.clear()
        loop.until_past(NODES)


@scenario(Shape(nodes=4, disk_engines=0.5), is_swept=False)
def group_moves_while_set_aside(stage: Stage) -> None:
    """A group is moved during a crash loop.

    No replica may be dropped before the operator decides, and the new replica must never execute the crashing
    request.
    """
    with _crash_loop(stage, (*NODES, 4)) as loop:
        loop.poison()
        loop.until_set_aside(NODES)
        for voters in ((2, 3), (2, 3, 4)):
            stage.administration.submit(Place(GROUP, voters, True))
            loop.run(PATIENCE_STEPS)
        loop.until_past((2, 3, 4), loop.decide)
        Checker.CRASH_LOOPS.require(not loop.bug.crashed[4], "the request has spread to a new replica")


@scenario(Shape(nodes=4), is_swept=False)
def node_is_lost_in_crash_loop(stage: Stage) -> None:
    """A node is lost during a crash loop.

    The operator removes it, and must accept that it may have applied the entry before the entry can be
    skipped.
    """
    with _crash_loop(stage, NODES) as loop:
        stage.cluster.kill(3, power=False)
        stage.cluster.machines[3].retired = True
        loop.kept_down.add(3)
        loop.poison()
        loop.until_set_aside((1, 2))
        stage.administration.submit(Remove(3))
        loop.run(PATIENCE_STEPS)
        stage.administration.submit(Place(GROUP, (1, 2), True))
        loop.run(PATIENCE_STEPS, loop.decide)
        loop.until_set_aside((1, 2))
        loop.until_past((1, 2), loop.force)


@scenario(Shape(groups=2, front_ends=True), is_swept=False)
def committed_transaction_crashes_a_group(stage: Stage) -> None:
    """A committed transaction crashes one group.

    It is skipped only if the operator accepts the loss, and its locks are then released.
    """
    with _crash_loop(stage, NODES) as loop:
        other = b"other" + tags_of_group(stage.cluster, 2)[0]
        commands = [[b"MULTI"], loop.bug.request, [b"INCR", other], [b"EXEC"]]
        stage.process(1).server.call(commands, lambda _replies: None)
        loop.until_set_aside(NODES)
        loop.run(PATIENCE_STEPS, loop.decide)
        loop.until_set_aside(NODES)
        loop.until_past(NODES, loop.force)
        loop.run(PATIENCE_STEPS)
        found = [read_at_leader(stage.cluster, [b"EXISTS", key]) for key in (loop.bug.key, other)]
        Checker.CRASH_LOOPS.require(found == [b":0\r\n", b":1\r\n"], f"the transaction has left {found}")
