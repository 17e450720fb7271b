"""Runs whose cluster, workloads and kinds of faults are all drawn from the seed.

Transactions need a leader in every group, so runs with front ends begin without faults and have fewer of them
afterwards.  Some runs mix releases, disk engines or the controller's layout changes into their workload.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import dataclass, replace
from enum import Enum
from functools import partial
from typing import Any

from redraft.accel.keepalive import BUSY_MAX_S
from redraft.commands.semantics import RELEASED
from redraft.simulation.faults.aim import Aim
from redraft.simulation.faults.machine_faults import CLOCK_ERRORS_MS
from redraft.simulation.faults.slot_migrations import SlotMigrations
from redraft.simulation.runs.run import Run, Shape
from redraft.simulation.workloads.caches import cache_settings
from redraft.simulation.workloads.long_operations import OPERATIONS, LongOperations
from redraft.simulation.workloads.queues import LIST, SORTED_SET, STREAM
from redraft.simulation.workloads.transactions import Kind as TransactionKind
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.machine import Process

STEPS = 10_000
"""The default number of events that a run processes before its faults end."""
BASIC_CLIENT_SLOWDOWN = 20
"""The factor that slows the basic clients in runs about other workloads, so that a run covers more time."""
RARER_MIGRATIONS = 2
"""The factor by which slot migrations are less frequent in runs with front ends."""
RARER_FAULTS = (1, 10, 30, 100)
"""The possible factors by which faults are less frequent in runs with front ends."""
START_MS = 2000
"""The longest time that workloads wait at startup for the cluster to enable the newest semantics."""
CALM_SHARE = 0.3
"""The fault-free fraction at the start of a run with front ends.  Stalled clients would rarely contend."""
PIPELINING_CLIENTS = (0, 4, 6, 10, 16)
"""The possible numbers of clients that send drawn pipelines beside races."""
FEW_PIPELINING_CLIENTS = (0, 2, 3)
"""The same beside transactions and scripts, unless these count or delete all keys."""
LISTING_SHARE = 0.4
"""The fraction of runs about transactions, scripts or races in which clients may list keys."""
PROBES_SHARE = 0.4
"""The fraction of runs with races that also have blocked clients, whose queues are mostly empty."""
SCRIPTS_SHARE = 0.7
"""The fraction of transactions that are sent as Lua scripts in a `Kind.SCRIPTS` run."""
SPLITS_SHARE = 0.3
"""The fraction of runs with faults in which groups are repeatedly split in place."""
FIELDS_SHARE = 0.4
"""The fraction of runs that use expiring hash fields, among those without flushes, eviction or busy nodes."""
VALUES_SHARE = 0.7
"""The fraction of the same runs that keep values of every type."""
DIGESTS_SHARE = 0.25
CHANGES_SHARE = 0.7
"""The fraction of runs with change streams, among those without older releases or a kind in `NO_CHANGES`."""
ONLY_CHANGES_SHARE = 0.2
"""The fraction of plain runs and races that are turned into runs about change streams."""
DELIVERY_MS = (0, 0, 60, 200)
"""The possible values of `Shape.delivery_ms`."""
EARLY_RULE_SHARE = 0.85
"""The fraction of runs with change streams that wait for the first rule, which faults would delay."""
OUTBOX_BYTES = (0, 0, 0, 0, 0, 0, 1000, 4000)
"""The possible values of `Shape.outbox_bytes`."""
TWO_NODES_SHARE = 0.6
"""The fraction of runs about transactions that have two nodes, and so get three times as many done."""
ONLY_AIMED_SHARE = 0.6
"""The fraction of runs about transactions that have no faults at random times, but only aimed ones."""
DELEGATING_SHARE = 0.7
MIXING_SHARE = 0.85
ADAPTIVE_SHARE = 0.15
"""The fraction of runs in which the controller gathers and spreads slots.

Only clusters with several groups, each on every node, qualify.
"""
USERS_SHARE = 0.3
"""The fraction of runs with front ends that include a restricted user whose password keeps changing."""
MESSAGES_SHARE = 0.25
"""The fraction of runs about transactions, scripts or races in which clients also publish and subscribe."""
SEARCH_SHARE = 0.12
"""The fraction of plain runs that are turned into search runs."""
SKEW_SHARE = 0.5
"""The fraction of runs with front ends that begin with one group's clock ahead of the others."""
TRUE_TIME_SHARE = 0.5
"""The fraction of runs in which most wall clocks are exact, among those without older releases."""
OVERLOADED_SHARE = 0.3
"""The fraction of runs in which nodes act as if overloaded, among those without busy nodes."""
DIFFERING_SHARE = 0.3
"""The fraction of runs in which each start of a node draws its own settings."""
LOCAL_SHARE = 0.7
"""The fraction of those starts that keep local reads, if the options ask for them."""


class Kind(Enum):
    """The main workload of a random run."""

    PLAIN = "plain"
    BUSY = "busy"
    QUEUES = "queues"
    TRANSACTIONS = "transactions"
    SCRIPTS = "scripts"
    CACHES = "caches"
    LONG = "long"
    SEARCH = "search"
    RACES = "races"
    CHANGES = "changes"


ACROSS_GROUPS = (Kind.TRANSACTIONS, Kind.SCRIPTS, Kind.RACES, Kind.CHANGES)
NO_CHANGES = (Kind.BUSY, Kind.CACHES, Kind.LONG)
"""The kinds of runs whose checks of time or memory leave no room for change streams."""
SHARES = {
    Kind.PLAIN: 31,
    Kind.BUSY: 3,
    Kind.QUEUES: 8,
    Kind.TRANSACTIONS: 15,
    Kind.SCRIPTS: 7,
    Kind.RACES: 30,
    Kind.CACHES: 5,
    Kind.LONG: 1,
}
"""The percentage of seeds that draw each kind of run.  The kinds that are not listed take some of them."""
ON_DISK_SHARES = {
    Kind.PLAIN: 0.5,
    Kind.QUEUES: 0.3,
    Kind.TRANSACTIONS: 0.4,
    Kind.SCRIPTS: 0.3,
    Kind.RACES: 0.4,
    Kind.SEARCH: 0.4,
    Kind.CHANGES: 0.4,
}
"""Maps each kind of run to the fraction of its runs in which most machines use a disk engine."""


@dataclass(frozen=True)
class RunOptions:
    """The options of a run; those that are None are drawn from the seed."""

    nodes: int | None = None
    groups: int | None = None
    steps: int = STEPS
    kind: Kind | None = None
    local_reads: bool = False
    """Whether nodes use local reads, except at some of the starts at which they draw their own settings."""


class RandomRun(Run):
    def __init__(self, seed: int, options: RunOptions, trace: Callable[[str], None] | None = None) -> None:
        rng = self._rng = random.Random(seed)
        shares = {kind: share for kind, share in SHARES.items() if _fits(kind, options)}
        (drawn,) = rng.choices(list(shares), list(shares.values()))
        if drawn is Kind.PLAIN and random.Random(f"{seed} search").random() < SEARCH_SHARE:
            drawn = Kind.SEARCH
        if drawn in {Kind.PLAIN, Kind.RACES} and random.Random(f"{seed} kind").random() < ONLY_CHANGES_SHARE:
            drawn = Kind.CHANGES
        self.kind = options.kind or drawn
        self._steps = options.steps
        shape = _shape(rng, self.kind, options)
        self._read_mode = {"read_mode": "local"} if options.local_reads else {}
        shape = replace(shape, settings={**shape.settings, **self._read_mode})
        is_small = shape.groups > 1 and shape.nodes == shape.settings["replication_factor"] > 2
        may_adapt = is_small and self.kind not in {Kind.BUSY, Kind.CACHES, Kind.CHANGES}
        adapts = may_adapt and random.Random(f"{seed} layout").random() < ADAPTIVE_SHARE
        if random.Random(f"{seed} engines").random() < ON_DISK_SHARES.get(self.kind, 0):
            shape = replace(shape, disk_engines=0.8)
        shape = replace(shape, old_semantics=random.Random(f"{seed} release").choice(RELEASED[:-1]))
        shape = replace(shape, delegates=random.Random(f"{seed} delegates").random() < DELEGATING_SHARE)
        shape = replace(shape, mixes_writes=random.Random(f"{seed} mixing").random() < MIXING_SHARE)
        if self.kind is not Kind.BUSY and random.Random(f"{seed} overload").random() < OVERLOADED_SHARE:
            shape = replace(shape, overloaded=True)
        if self.kind in ACROSS_GROUPS and self.kind is not Kind.CHANGES:
            shape = replace(shape, lists_keys=random.Random(f"{seed} listing").random() < LISTING_SHARE)
        clocks = random.Random(f"{seed} clocks")
        if shape.nodes > 2 and not shape.old_nodes and clocks.random() < TRUE_TIME_SHARE:
            wrong = clocks.sample(range(1, shape.nodes + 1), (shape.nodes - 1) // 2)
            errors_ms = (0.0,) if self.kind is Kind.BUSY else CLOCK_ERRORS_MS  # Its leaders must stay.
            shape = replace(shape, wrong_clocks={number: clocks.choice(errors_ms) for number in wrong})
            if (draw := clocks.random()) < 0.5:
                shape = replace(shape, wrong_clocks={})
            shape = replace(shape, clocks_jump=self.kind is not Kind.BUSY and 0.3 < draw < 0.65)
        changes = random.Random(f"{seed} change streams")
        may_record = self.kind not in NO_CHANGES and not shape.old_nodes
        if self.kind is Kind.CHANGES or (may_record and changes.random() < CHANGES_SHARE):
            room, period_ms = changes.choice(OUTBOX_BYTES), changes.choice(DELIVERY_MS)
            shape = replace(shape, changes=True, outbox_bytes=room, delivery_ms=period_ms)
        super().__init__(
            seed,
            replace(shape, adaptive=adapts, draws_thresholds=self.kind not in {Kind.LONG, Kind.BUSY}),
            trace,
        )
        self._own_rng = self.rng_of("own settings")
        may_differ = self.kind not in {Kind.BUSY, Kind.LONG} and not shape.old_nodes
        if may_differ and self._own_rng.random() < DIFFERING_SHARE:
            self.cluster.on_start.append(self._draw_own_settings)

    def _draw_own_settings(self, process: Process) -> None:
        """Give a process other settings than its peers and its predecessor, as a rolling change does."""
        process.machine.settings = _own_settings(self._own_rng)
        if self._read_mode and self._own_rng.random() < LOCAL_SHARE:
            process.machine.settings |= self._read_mode
        self.cluster.trace_event(process.number, f"has the settings {process.machine.settings}")

    def _provoke(self) -> None:
        rng, kind, events = self._rng, self.kind, self.cluster.events
        self.cluster.invariants.on_elected.append(self.check_deposed_leaders)
        self._prepare()
        self._steps += events.processed
        rarer = 1 if kind in {Kind.PLAIN, Kind.CACHES} else BASIC_CLIENT_SLOWDOWN
        self.clients.start(count=rng.choice((4, 8, 12)), think_ms=rng.choice((2, 10, 40)) * rarer)
        if self.shape.all_slots or kind is Kind.CACHES:
            self.clients.only_read()
        elif kind not in {Kind.BUSY, Kind.RACES, Kind.CHANGES}:
            if (fields := self.rng_of("field clients")).random() < FIELDS_SHARE:
                self.fields.start(mean_ms=fields.choice((5, 20)))
            if (values := self.rng_of("value clients")).random() < VALUES_SHARE:
                self.values.start(mean_ms=values.choice((15, 60)))
            if values.random() < DIGESTS_SHARE:
                self.digests.start()
            if self.shape.wrong_clocks is not None:
                self.locks.start(mean_ms=20)
        if kind is Kind.LONG:
            operations = LongOperations(self.cluster, self.administration, rng, rng.sample(OPERATIONS, 2))
            self._counts.append(operations.counts)
            while not operations.done:
                events.step()
            return
        if self.shape.adaptive:
            self.layouts.start(mean_ms=self.rng_of("layout changes").choice((300, 600, 1500)))
        if kind is Kind.CACHES:
            self.caches.start(mean_ms=rng.choice((2, 5, 20)), congestions=(0, 0.05, 0.3))
        if self.shape.front_ends and kind is not Kind.CHANGES:
            self._start_front_end_clients()
            self._step_until(events.processed + int((self._steps - events.processed) * CALM_SHARE))
        if kind is Kind.QUEUES and rng.random() < 0.2:  # Check wake-ups under load, without faults.
            self.queues.calm_since_us = 0
        else:
            self._start_faults()
        self._step_until(self._steps)

    def _prepare(self) -> None:
        """Do what precedes the clients and faults, and doesn't count toward the run's steps."""
        cluster, shape = self.cluster, self.shape
        if (cluster.has_front_ends or self.kind is Kind.CACHES) and not shape.old_nodes:
            cluster.events.run(START_MS * MS, cluster.is_upgraded, every_us=10 * MS)
        if shape.front_ends and shape.wrong_clocks is None and self.rng_of("skew").random() < SKEW_SHARE:
            self.faults.machines.skew_groups()  # A clock must not jump once a reader holds a lease.
        if shape.changes:
            self._start_changes()

    def _start_changes(self) -> None:
        rng, changes = self.rng_of("change clients"), self.changes
        changes.start(mean_ms=rng.choice((10, 30, 60)))
        if rng.random() < EARLY_RULE_SHARE:
            self.cluster.events.run(START_MS * MS, lambda: changes.counts["change_load"])

    def _step_until(self, count: int) -> None:
        events = self.cluster.events
        while events.processed < count:
            events.step()

    def _start_front_end_clients(self) -> None:
        if self.shape.wrong_clocks is not None and not self.shape.all_slots:
            self.expiry_times.start(mean_ms=15)
        rng, is_for_queues = self._rng, self.kind is Kind.QUEUES
        self.transactions.protocols = self.queues.protocols = (2, 3)
        if not self.shape.all_slots and self.rng_of("logins").random() < USERS_SHARE:
            self.users.start(mean_ms=10)
        may_publish = self.kind in ACROSS_GROUPS and not (self.shape.all_slots or self.shape.old_nodes)
        if may_publish and (publishing := self.rng_of("publishing")).random() < MESSAGES_SHARE:
            self.messages.start(publishing.choice((3, 6, 10)), think_ms=publishing.choice((1, 5, 20)))
        if self.kind is Kind.SEARCH:
            self.searches.writers.start(rng.choice((2, 3, 5)), think_ms=rng.choice((2, 10, 40)))
            self.searches.start(mean_ms=rng.choice((5, 20, 40)), change_ms=rng.choice((50, 300, 1000)))
            return
        if self.kind is Kind.RACES:
            clients = self.rng_of("pipelining").choice(PIPELINING_CLIENTS)
            self.pipelines.start(clients)
            if not self.shape.all_slots and self.rng_of("probes").random() < PROBES_SHARE:
                self.queues.start(workers=3, push_ms=20, disturbers=1)
            self.races.start(at_once=1 if clients else rng.choice((2, 4)))
            return
        if self.kind is Kind.SCRIPTS:
            self.transactions.scripts_share = SCRIPTS_SHARE
        if not (is_for_queues or self.shape.all_slots):
            self.pipelines.start(self.rng_of("pipelining").choice(FEW_PIPELINING_CLIENTS))
        if not is_for_queues:
            self.transactions.start(
                self._transaction_kinds(), mean_ms=rng.choice((2, 4, 8)), open_max=rng.choice((6, 12, 24))
            )
        if is_for_queues or (rng.random() < 0.3 and not self.shape.all_slots):
            self.queues.start(
                workers=rng.choice((2, 4, 8)),
                push_ms=rng.choice((5, 20, 100)),
                disturbers=rng.choice((0, 1, 2, 4)),
            )
        if rng.random() < 0.6 and not self.shape.all_slots:
            self.backups.start(mean_ms=rng.choice((30, 150)))

    def _transaction_kinds(self) -> list[TransactionKind]:
        """Draw a few kinds of transaction.  Mixing all kinds would dilute each too much to hit rare cases."""
        rng, of = self._rng, self.transactions
        if not self.shape.all_slots and rng.random() < 0.3:
            return [of.append, of.read_members, *[of.write_member] * 6]
        mixes: list[list[TransactionKind]] = [
            [of.write, of.write_burst, partial(of.mix, of.write)],
            [of.write_combined, of.write],
            [*[of.write_watched] * 3, partial(of.mix, of.write_all_watched)],
        ]
        kinds: list[TransactionKind] = [of.append, of.read, of.read, of.read_one]
        if self.shape.all_slots:
            kinds += [of.count_all, of.delete_all]
        else:
            mixes += [
                [*[of.set_strings] * 3, partial(of.mix, of.set_strings), of.list_strings],
                [of.watch_expiring] * 3,
                [of.combine_expiring] * 3,
                [of.write_with_long_reply, of.write],
                [of.send_pipeline, of.append_in_order],
                [of.write_watched if "watch history" in self.scaled_down else of.watch_untouched, of.write],
            ]
        if self.kind is Kind.SCRIPTS:
            kinds += [of.use_one_list] * 3
        return kinds + [kind for mix in rng.sample(mixes, rng.choice((1, 1, 2))) for kind in mix]

    def _start_faults(self) -> None:
        if self.shape.clocks_jump:
            self.faults.machines.keep_clocks_jumping(self.rng_of("jumps"))
        rng, cluster, faults = self.rng_of("steps"), self.cluster, self.faults
        if self.kind not in ACROSS_GROUPS or rng.random() >= ONLY_AIMED_SHARE:
            faults.start(self.clients.send_long_command, only_busy=self.shape.only_busy)
        if self.shape.front_ends:
            faults.mean_us *= rng.choice(RARER_FAULTS if self.kind in ACROSS_GROUPS else RARER_FAULTS[:2])
        if not self.shape.old_nodes:  # Older releases don't resend soft state.
            cluster.network.conditions.soft_loss_probability = rng.choice((0.0, 0.02, 0.2))
        if self.shape.only_busy:
            return
        self.batch_faults.start()
        aimed = self.aimed
        if not self.shape.adaptive:
            aimed.of_nodes.append(aimed.operate)
        counts = (0, 0, 1) if self.shape.nodes < 3 else (0, 1, 1, 3, len(aimed.of_nodes))
        aimed.of_nodes = rng.sample(aimed.of_nodes, rng.choice(counts))
        if self.shape.all_slots and self.kind is not Kind.RACES:  # Only these clients all tolerate -OOM.
            aimed.of_steps.append(aimed.fill_memory)
        self.points.observer = Aim(faults.context, aimed, rng)
        self._start_migrations()

    def _start_migrations(self) -> None:
        rng, shape = self.rng_of("migrations"), self.shape
        keys = [
            key for of_group in self.clients.keys.values() for key in of_group.all_keys
        ] + self.values.names
        keys += self.queues.names + self.races.tags if shape.front_ends else self.caches.names
        keys += self.searches.writers.tags if shape.search else self.fields.names + self.locks.names
        keys = self.changes.tags + ([] if self.kind is Kind.CHANGES else keys)
        migrations = SlotMigrations(self.faults.context, self.administration, rng, keys)
        self._counts.append(migrations.counts)
        if self.kind is Kind.CHANGES:
            migrations.repeat(migrations.migrate, rng.choice((30, 100)))
            migrations.repeat(migrations.split, rng.choice((300, 2000)))
            return
        rarer = RARER_MIGRATIONS if shape.front_ends else 1
        if shape.groups > 1 and rng.random() < (0.2 if shape.adaptive else 0.4 if shape.front_ends else 0.8):
            migrations.repeat(migrations.migrate, rng.choice((30, 100, 400)) * rarer)
        if not shape.adaptive and rng.random() < SPLITS_SHARE:
            migrations.repeat(migrations.split, rng.choice((100, 300)) * rarer)


def _fits(kind: Kind, options: RunOptions) -> bool:
    """Return whether a kind of run is possible with the requested cluster size and length."""
    if kind is Kind.LONG:
        return options.nodes is None and options.steps == STEPS
    return options.groups != 1 or kind not in ACROSS_GROUPS


def _shape(rng: random.Random, kind: Kind, options: RunOptions) -> Shape:
    has_transactions = kind in ACROSS_GROUPS
    front_ends = has_transactions or kind in {Kind.QUEUES, Kind.SEARCH}
    nodes = options.nodes or rng.choice((3, 3, 3, 3, 4, 5, 5, 5 if front_ends else 7))
    groups = options.groups or rng.choice(
        (2, 2, 3, 3) if has_transactions else (1, 2, 2, 3) if front_ends else (1, 1, 2, 3)
    )
    factor = rng.choice([size for size in (3, 3, 5, 5, 7) if size <= nodes] or [1])
    if has_transactions and options.nodes is None and rng.random() < TWO_NODES_SHARE:
        nodes, factor = 2, rng.choice((1, 1, 2))
    if kind is Kind.LONG:  # Moving a replica requires a spare node.
        nodes, groups, factor = max(options.nodes or 0, 4), options.groups or min(groups, 2), 3
    is_mixed = rng.random() < (0.3 if kind is Kind.PLAIN else 0.15 if front_ends else 0)
    is_mixed &= kind not in {Kind.SEARCH, Kind.RACES, Kind.CHANGES}  # Older releases lack their commands.
    return Shape(
        nodes,
        groups,
        _settings(rng, factor) | (cache_settings(rng) if kind is Kind.CACHES else {}),
        old_nodes=[number for number in range(1, nodes + 1) if is_mixed and rng.random() < 0.5],
        front_ends=front_ends,
        all_slots=has_transactions and rng.random() < 0.15,
        one_tag=rng.random() < 0.5,
        queue_type=rng.choice((LIST, LIST, LIST, SORTED_SET, STREAM)),
        only_busy=kind is Kind.BUSY,
        busy_max_s=rng.choice((BUSY_MAX_S, 3.0)) if kind is Kind.BUSY else BUSY_MAX_S,
        disk_engines=0.7 if kind is Kind.LONG else 0.0,
        long_operations=kind is Kind.LONG,
        search=kind is Kind.SEARCH,
    )


def _settings(rng: random.Random, factor: int) -> dict[str, Any]:
    return {
        "replication_factor": factor,
        "request_timeout_ms": rng.choice((600, 1500)),
        "snapshot_bytes_per_s": rng.choice((64 << 10, 0)),
        "notify_keyspace_events": rng.choice(("", "", "", "", "AKE")),
        "ordered_pipelines": rng.random() < 0.5,
        **_tuning(rng),
    }


def _own_settings(rng: random.Random) -> dict[str, Any]:
    election_timeout_ms, heartbeat_ms = rng.choice(((200, 60), (200, 60), (120, 40), (700, 230)))
    return {
        "election_timeout_ms": election_timeout_ms,
        "heartbeat_ms": heartbeat_ms,
        "leader_wait_ms": rng.choice((300, 500)),
        "request_timeout_ms": rng.choice((600, 1500)),
        "clock_drift_percent_max": rng.choice((5, 20)),
        "inflight_parts_max": rng.choice((1, 4)),
        "inflight_entries_max": rng.choice((2, 16)),
        "thrifty_delay_ms": rng.choice((0, 5)),
        **_tuning(rng),
    }


def _tuning(rng: random.Random) -> dict[str, Any]:
    return {
        "read_mode": rng.choice(("index", "lease", "local")),
        "entry_commands_max": rng.choice((2, 4096)),
        "append_bytes_max": rng.choice((4096, 1 << 20)),
        "inflight_appends_max": rng.choice((1, 4, 64)),
        "inflight_reads_max": rng.choice((1, 2, 4)),
        "snapshot_log_bytes": rng.choice((1 << 10, 4 << 10, 1 << 20)),
        "log_tail_bytes": rng.choice((0, 500, 2000)),
    }
