"""Checks that a resting replica never changes, since the node's periodic work would not notice."""

from __future__ import annotations

from redraft.simulation.world.machine import Process
from redraft.simulation.world.violations import Checker, ViolationError
from redraft.simulation.world.watched_log import ALWAYS_CHECKED_MAX


class Resting:
    def __init__(self) -> None:
        self._states: dict[tuple[int, int], tuple[object, object]] = {}
        """Maps (node, group) to a value that identifies the replica's latest rest, and its state in that."""

    def turned(self, process: Process) -> None:
        awake = process.node.context.awake
        for group, replica in awake.resting.items() if len(awake.resting) <= ALWAYS_CHECKED_MAX else ():
            raft, rest = replica.raft, (process.incarnation, awake.rested)
            state = raft.term, raft.role, raft.last_index, raft.commit_index, replica.applier.applied_index
            known, before = self._states.get((process.number, group), (None, None))
            if known == rest and before != state:
                what = f"node {process.number} lets group {group} rest, which goes from {before} to {state}"
                raise ViolationError(Checker.AVAILABILITY, what)
            self._states[process.number, group] = rest, state
