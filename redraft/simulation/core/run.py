"""One seed of the search: independent schedules, until the cores have handled a fixed number of inputs."""

from __future__ import annotations

import random
import time
from collections.abc import Callable
from contextlib import suppress

from redraft.raft.core import RaftOptions
from redraft.simulation.core.adversary import ENTRY_BYTES, Adversary
from redraft.simulation.core.driver import TIMEOUT_MS
from redraft.simulation.core.group import Group
from redraft.simulation.core.recovery import must_serve, recover, survive
from redraft.simulation.runs.run import Summary

INPUTS = 27_000
SIZES = ((1, 2), (2, 0), (2, 2), (3, 0), (3, 0), (3, 0), (3, 1), (3, 2), (4, 0), (5, 0), (5, 0), (5, 1))
"""The numbers of initial voters and of further nodes."""


class CoreRun:
    def __init__(self, seed: int, trace: Callable[[str], None] | None = None) -> None:
        self.seed = seed
        self._trace = trace

    def execute(self) -> Summary:
        """Run to the end and return statistics.  Raise ViolationError, or whatever exception a bug causes.

        The trace has a line for each schedule that passes, and every step of one that fails.
        """
        started_s, summary = time.process_time(), Summary(self.seed)
        while summary.events < INPUTS:
            number = summary.counts["schedule"] = summary.counts["schedule"] + 1
            try:
                group = run_schedule(self.seed, number, None)
            except Exception:
                if self._trace is not None:
                    with suppress(Exception):
                        run_schedule(self.seed, number, self._trace)
                raise
            if self._trace is not None:
                self._trace(
                    f"schedule {number} passes: {group.inputs} inputs, {len(group.committed)} commits"
                )
            summary.events += group.inputs
            summary.elections += len(group.invariants.leader_of)
        summary.cpu_s = time.process_time() - started_s
        return summary


def run_schedule(seed: int, number: int, trace: Callable[[str], None] | None) -> Group:
    """Run one schedule of a seed, which doesn't depend on the others, and return its final state."""
    rng = random.Random(f"{seed} schedule {number}")
    voters, spares = rng.choice(SIZES)
    has_heartbeats = rng.random() < 0.5  # Schedules without them get further with the same work.
    append_bytes = ENTRY_BYTES * rng.choice((1, 2, 100)) - 1
    options = RaftOptions(
        election_timeout_ms=TIMEOUT_MS,
        inflight_appends_max=rng.choice((1, 2, 64)),
        inflight_bytes_max=append_bytes * rng.choice((2, 100)),
        append_bytes_max=append_bytes,
        deferred_bytes_max=3 * ENTRY_BYTES,
        lease=has_heartbeats and rng.random() < 0.7,
    )
    if trace is not None:
        trace(f"schedule {number}: {voters} voters, {spares} further nodes, {options}")
        trace("A log is shown as its snapshot's index/term and its entries' terms; c marks a configuration.")
    group = Group(rng, voters, spares, options, trace, has_heartbeats=has_heartbeats)
    Adversary(group).play(rng.choice((30, 60, 120)))
    survive(group)
    if rng.random() < 0.2 and must_serve(group, group.nodes):
        if trace is not None:
            trace("all faults end")
        recover(group)
    return group
