"""One seed of the search of the state machines: several short episodes, each with its own mix of actors."""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Sequence

from redraft.accel.words import slots_of_keys
from redraft.commands.semantics import NEWEST
from redraft.raft.entry import EntryKind
from redraft.replica.request_batch import encode_clock_offset, encode_payload
from redraft.simulation.checkers.atomic_commit import AtomicCommit
from redraft.simulation.checkers.changed_keys import ChangedKeys
from redraft.simulation.checkers.moved_slots import MovedSlots
from redraft.simulation.checkers.progress import check_slots
from redraft.simulation.runs.run import Summary
from redraft.simulation.state.catalog_entries import CatalogEntries
from redraft.simulation.state.drawn_entries import DrawnEntries
from redraft.simulation.state.mixed_clients import MixedClients
from redraft.simulation.state.movers import Movers
from redraft.simulation.state.replicas import Replicas
from redraft.simulation.state.schedule import Actor, Schedule
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.first_applies import FirstApplies
from redraft.simulation.world.log_capture import capture_logs
from redraft.simulation.world.thresholds import scaled_down
from redraft.simulation.world.violations import Checker

EPISODES = 8
DRAWN_EPISODES = 6
"""The number of further episodes, which have no actors (`drawn_entries`)."""
EPISODE_MS = 200
ENDED_MS = 20_000
"""The time within which all actors must finish once no new ones start."""
THRESHOLDS = (
    "collections",
    "expiry",
    "watch history",
    "imports",
    "write history",
    "member caches",
    "disk reads",
)
"""The families of thresholds that change what a state machine does, but make it postpone no reply."""
DRAWN_THRESHOLDS = ("documents", "large replies", "long strings", "pipelines")
"""The further families for episodes that need no reply."""


class StateRun:
    def __init__(self, seed: int, trace: Callable[[str], None] | None = None) -> None:
        self._seed, self._trace = seed, trace

    def execute(self) -> Summary:
        started_s, summary = time.process_time(), Summary(self._seed)
        for number in range(EPISODES + DRAWN_EPISODES):
            schedule, applies = Schedule(random.Random(f"{self._seed} {number}"), self._trace), FirstApplies()
            is_drawn = number >= EPISODES
            families = [
                each for each in THRESHOLDS + DRAWN_THRESHOLDS * is_drawn if schedule.rng.random() < 0.5
            ]
            if schedule.trace is not None:
                schedule.trace.line("", f"episode {number}, with small {families}")
            if is_drawn:
                with capture_logs(schedule.trace), scaled_down(families):
                    DrawnEntries(schedule).play(summary)
                continue
            MovedSlots(applies)
            ChangedKeys(applies)
            commits = AtomicCommit(applies)
            with (
                capture_logs(schedule.trace),
                scaled_down(families),
                applies.watching(),
                commits.watching(),
            ):
                _Episode(schedule, commits).play(summary)
        CatalogEntries(random.Random(self._seed)).play()
        summary.cpu_s = time.process_time() - started_s
        return summary


class _Episode:
    def __init__(self, schedule: Schedule, commits: AtomicCommit) -> None:
        self._schedule, rng = schedule, schedule.rng
        tags, per_tag = rng.choice(((2, 2), (3, 2), (4, 2), (4, 4)))
        keys = [b"{%d}%d" % (tag, at) for tag in range(tags) for at in range(per_tag)]
        slots, disk_share = sorted(set(slots_of_keys(keys))), rng.choice((0.0, 0.8))
        groups = min(tags, rng.choice((2, 2, 3)))
        for at in range(groups):
            group, offset_ms = Replicas(at + 1, slots[at::groups], rng, disk_share), rng.choice((0, 0, 5000))
            payload = encode_clock_offset(schedule.now_ms + offset_ms, offset_ms, NEWEST)
            group.apply(EntryKind.CLOCK_OFFSET, payload)
            schedule.groups.append(group)
        self._clients, self._movers = MixedClients(schedule, keys, commits), Movers(schedule)
        self._busy: set[Replicas] = set()

    def play(self, summary: Summary) -> None:
        schedule, clients, rng = self._schedule, self._clients, self._schedule.rng
        writers = [clients.command] * 10 + rng.sample(
            [clients.flush, clients.swap_twice, self._expire], rng.randint(0, 3)
        )
        for kinds, counts in (
            (writers, (2, 4)),
            (clients.kinds, (0, 2, 5)),
            ([self._movers.move], (0, 1, 2)),
            ([self._chore], (1, 2)),
        ):
            for _ in range(rng.choice(counts)):
                schedule.spawn(self._repeat(kinds))
        self._finish()
        schedule.spawn(clients.read_all())
        self._finish()
        for group in schedule.groups:
            group.compare()
            check_slots(group.group, group.steady.keyspace, set(group.steady.keyspace.slots))
        summary.events += schedule.events.processed
        summary.operations += schedule.requests
        summary.counts += clients.counts + self._movers.counts

    def _finish(self) -> None:
        self._schedule.events.run(ENDED_MS * MS)
        Checker.CONVERGENCE.require(not self._schedule.actors, "a migration or split does not end")

    def _repeat(self, kinds: Sequence[Callable[[Replicas], Actor[None]]]) -> Actor[None]:
        rng = self._schedule.rng
        while self._schedule.events.now_us < EPISODE_MS * MS:
            yield from rng.choice(kinds)(rng.choice(self._clients.owners()))
            yield None

    def _expire(self, group: Replicas) -> Actor[None]:
        yield None
        group.apply(EntryKind.EXPIRE, encode_payload(self._schedule.clock_ms(group), 0, False, [], NEWEST))

    def _chore(self, _owner: Replicas) -> Actor[None]:
        group = self._schedule.rng.choice(self._schedule.groups)  # It may be importing its first slots.
        if group not in self._busy:
            self._busy.add(group)
            yield from group.chore()
            self._busy.remove(group)
