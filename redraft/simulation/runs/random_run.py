"""Runs whose cluster, workloads and kinds of faults all follow from the seed.

The features take turns (`redraft.simulation.runs.rotation`), and their sizes and rates are drawn.
Transactions need a leader in every group, so runs with front ends begin without faults and have fewer of them
afterwards.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import dataclass, replace
from enum import Enum
from functools import partial
from typing import Any

from redraft.accel.keepalive import BUSY_MAX_S
from redraft.commands.semantics import FLOOR
from redraft.simulation.faults.aim import Aim
from redraft.simulation.faults.machine_faults import CLOCK_ERRORS_MS
from redraft.simulation.faults.rare_outcomes import DEFERRING_SITES, SITES
from redraft.simulation.faults.slot_migrations import SlotMigrations
from redraft.simulation.runs import ages
from redraft.simulation.runs.rotation import Rotation
from redraft.simulation.runs.run import Run, Shape
from redraft.simulation.workloads.caches import cache_settings
from redraft.simulation.workloads.long_operations import OPERATIONS, LongOperations
from redraft.simulation.workloads.pipeline_client import DATABASES
from redraft.simulation.workloads.queues import LIST, SORTED_SET, STREAM
from redraft.simulation.workloads.transactions import Kind as TransactionKind
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.machine import Process
from redraft.simulation.world.thresholds import FAMILIES, LIMITS

STEPS = 10_000
"""The default number of events that a run processes before its faults end."""
BASIC_CLIENT_SLOWDOWN = 20
"""The factor that slows the basic clients in runs about other workloads, so that a run covers more time."""
RARER_MIGRATIONS = 2
"""The factor by which slot migrations are less frequent in runs with front ends."""
RARER_FAULTS = (1, 10, 30, 100)
"""The possible factors by which faults are less frequent in runs with front ends."""
START_MS = 2000
"""The longest time that workloads wait at startup for the cluster to be ready."""
CALM_SHARE = 0.2
"""The fault-free fraction at the start of a run with front ends.  Stalled clients would rarely contend."""
SCRIPTS_SHARE = 0.7
"""The fraction of transactions that are sent as Lua scripts in a `Kind.SCRIPTS` run."""
LOCAL_SHARE = 0.7
"""The fraction of the starts with their own settings that keep local reads, if the options ask for them."""
FEATURES = {
    "adaptive layout": (1, 6),
    "backups": (3, 5),
    "change streams": (1, 2),
    "deferred writes": (1, 3),
    "delegation": (4, 5),
    "diagnostics": (1, 3),
    "differing settings": (1, 3),
    "digests": (1, 4),
    "disk engines": (2, 5),
    "early rule": (5, 6),
    "expiring fields": (2, 5),
    "faults at random times": (2, 5),
    "flushes": (1, 6),
    "frozen clocks": (1, 4),
    "full outboxes": (1, 4),
    "gathered slots": (1, 2),
    "lfu": (1, 5),
    "listings": (2, 5),
    "logins": (1, 4),
    "messages": (2, 5),
    "migrations": (3, 5),
    "old nodes": (1, 4),
    "outage": (1, 2),
    "overload": (1, 3),
    "queues": (1, 3),
    "short disks": (1, 3),
    "skewed groups": (1, 2),
    "splits": (1, 3),
    "unordered pipelines": (1, 5),
    "values": (2, 3),
    "visitors": (1, 2),
}
"""Each feature is on in so many of so many runs, unless the run's kind or another feature rules it out."""
SITES_SHARES = ((0, 1), (1, 8), (1, 5), (1, 3))
"""The possible shares of the runs in which each site of rare outcomes is on."""
THRESHOLDS_SHARES = ((1, 10), (1, 3), (2, 3))
"""The same for each family of thresholds."""
AGES = (
    None,
    None,
    None,
    None,
    ages.after_clock_step,
    ages.after_merge,
    ages.after_discard,
    ages.after_upgrade,
)


class Clocks(Enum):
    """What the wall clocks do.  Unless they are arbitrary, the run is checked against true time."""

    RIGHT = "right"
    SOME_WRONG = "a minority is wrong"
    JUMPING = "all jump together"
    JUMPING_AND_WRONG = "both"
    ARBITRARY = "arbitrary"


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
KINDS = {
    Kind.RACES: 16,
    Kind.PLAIN: 7,
    Kind.TRANSACTIONS: 4,
    Kind.QUEUES: 3,
    Kind.SCRIPTS: 3,
    Kind.CHANGES: 2,
    Kind.CACHES: 2,
    Kind.SEARCH: 1,
    Kind.BUSY: 1,
    Kind.LONG: 1,
}
"""The number of turns that each kind of run has in a round."""
TRANSACTION_CLUSTERS = ((2, 1), (2, 1), (2, 1), (2, 2), (3, 1), (3, 3), (3, 3), (4, 3), (5, 3), (5, 3))
"""The nodes and replicas of runs about transactions.  Two nodes get three times as many done as five."""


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
    """`serial` numbers the run among those of a campaign, and is the seed by default."""

    def __init__(
        self,
        seed: int,
        options: RunOptions,
        trace: Callable[[str], None] | None = None,
        serial: int | None = None,
    ) -> None:
        self._rng, self._steps = random.Random(seed), options.steps
        self.kind, self._turns = _kind_of(Rotation(seed if serial is None else serial), options)
        self._is_timed = self.kind in {Kind.BUSY, Kind.LONG}
        """Whether the run checks how long things take, which rules out whatever delays them."""
        self._freezes = self._has("frozen clocks") and not (self._is_timed or options.local_reads)
        self._read_mode = {"read_mode": "local"} if options.local_reads else {}
        if self._freezes:  # Leases rely on clocks that run.
            self._read_mode = {"read_mode": "index"}
        self._age = None if self._is_timed else self._turns.turn("age", AGES)
        shape = self._with_features(self._with_clocks(self._shape(options)))
        super().__init__(seed, shape, trace)
        if self._age is ages.after_upgrade:
            for machine in self.cluster.machines.values():
                machine.semantics = self.cluster.founding_semantics = FLOOR
        self._own_rng = self.rng_of("own settings")
        if self._has("differing settings") and not self._is_timed:
            self.cluster.on_start.append(self._draw_own_settings)

    def _has(self, feature: str) -> bool:
        return self._turns.has(feature, *FEATURES[feature])

    # ---- the cluster ----

    def _shape(self, options: RunOptions) -> Shape:
        rng, kind, turns = self._rng, self.kind, self._turns
        has_transactions = kind in ACROSS_GROUPS
        front_ends = has_transactions or kind in {Kind.QUEUES, Kind.SEARCH}
        nodes = options.nodes or rng.choice((3, 3, 3, 3, 4, 5, 5, 5 if front_ends else 7))
        groups = options.groups or rng.choice(
            (2, 2, 3, 3) if has_transactions else (1, 2, 2, 3) if front_ends else (1, 1, 2, 3)
        )
        factor = rng.choice([size for size in (3, 3, 5, 5, 7) if size <= nodes] or [1])
        if has_transactions and options.nodes is None:
            nodes, factor = turns.turn("cluster", TRANSACTION_CLUSTERS)
        if kind is Kind.LONG:  # Moving a replica requires a spare node.
            nodes, groups, factor = max(options.nodes or 0, 4), options.groups or min(groups, 2), 3
        if self._age is ages.after_discard and factor < 3:
            self._age = None
        is_mixed = self._has("old nodes") and not self._age
        settings = _settings(rng, factor) | (cache_settings(rng) if kind is Kind.CACHES else {})
        if kind is Kind.RACES and self._has("lfu"):  # No memory is limited, so nothing is evicted.
            settings["maxmemory_policy"] = "allkeys-lfu"
        has_disks = self._age is ages.after_discard or (self._has("disk engines") and kind not in NO_CHANGES)
        is_gathered = self._has("gathered slots")
        settings["ordered_pipelines"] = not self._has("unordered pipelines")
        return Shape(
            nodes,
            groups,
            settings | self._read_mode,
            is_gathered=is_gathered,
            clocks_freeze=self._freezes,
            old_nodes=[number for number in range(1, nodes + 1) if is_mixed and rng.random() < 0.6],
            front_ends=front_ends,
            all_slots=has_transactions and self._has("flushes"),
            one_tag=rng.random() < 0.5,
            queue_type=turns.turn("queue", (LIST, LIST, SORTED_SET, STREAM)),
            only_busy=kind is Kind.BUSY,
            busy_max_s=rng.choice((BUSY_MAX_S, 3.0)) if kind is Kind.BUSY else BUSY_MAX_S,
            disk_engines=0.7 if kind is Kind.LONG else 0.8 * has_disks,
            long_operations=kind is Kind.LONG,
            search=kind is Kind.SEARCH,
        )

    def _with_clocks(self, shape: Shape) -> Shape:
        rng, clocks = self._rng, self._turns.turn("clocks", list(Clocks))
        if self._age is ages.after_clock_step:
            clocks = Clocks.JUMPING
        if clocks is Clocks.ARBITRARY:
            return shape
        has_wrong = clocks in {Clocks.SOME_WRONG, Clocks.JUMPING_AND_WRONG}
        wrong = rng.sample(range(1, shape.nodes + 1), (shape.nodes - 1) // 2 * has_wrong)
        errors_ms = (0.0,) if self.kind is Kind.BUSY else CLOCK_ERRORS_MS  # Its leaders must stay.
        return replace(
            shape,
            wrong_clocks={number: rng.choice(errors_ms) for number in wrong},
            clocks_jump=self.kind is not Kind.BUSY and clocks in {Clocks.JUMPING, Clocks.JUMPING_AND_WRONG},
        )

    def _with_features(self, shape: Shape) -> Shape:
        rng, kind, turns, has = self._rng, self.kind, self._turns, self._has
        if kind is Kind.CHANGES or (kind not in NO_CHANGES and has("change streams")):
            room = rng.choice((1000, 4000)) * has("full outboxes")
            shape = replace(shape, changes=True, outbox_bytes=room, delivery_ms=rng.choice((0, 0, 60, 200)))
        if not self._is_timed:
            share, sites_share = (
                turns.turn("thresholds", THRESHOLDS_SHARES),
                turns.turn("sites", SITES_SHARES),
            )
            may_be_refused = kind is Kind.RACES and not shape.changes  # Other clients need large requests.
            small = [each for each in FAMILIES if turns.has(each, *share)]
            small += [each for each in LIMITS if may_be_refused and turns.has(each, 1, 3)]
            deferring = DEFERRING_SITES if has("deferred writes") else ()
            sites = [each for each in SITES if each in deferring or turns.has(each, *sites_share)]
            shape = replace(shape, scaled_down=small, rare_outcomes=sites, short_disks=has("short disks"))
        is_small = shape.groups > 1 and shape.nodes == shape.settings["replication_factor"] > 2
        may_adapt = is_small and kind not in {Kind.BUSY, Kind.CACHES, Kind.CHANGES} and not self._age
        return replace(
            shape,
            adaptive=may_adapt and has("adaptive layout"),
            delegates=has("delegation"),
            overloaded=kind is not Kind.BUSY and has("overload"),
            lists_keys=kind in ACROSS_GROUPS and kind is not Kind.CHANGES and has("listings"),
        )

    def _draw_own_settings(self, process: Process) -> None:
        """Give a process other settings than its peers and its predecessor, as a rolling change does."""
        process.machine.settings = _own_settings(self._own_rng)
        if self._freezes or (self._read_mode and self._own_rng.random() < LOCAL_SHARE):
            process.machine.settings |= self._read_mode
        self.cluster.trace_event(process.number, f"has the settings {process.machine.settings}")

    # ---- workloads ----

    def _provoke(self) -> None:
        rng, kind, events = self._rng, self.kind, self.cluster.events
        self.cluster.invariants.on_elected.append(self.check_deposed_leaders)
        if not self._age:
            self._prepare()
        rarer = 1 if kind in {Kind.PLAIN, Kind.CACHES} else BASIC_CLIENT_SLOWDOWN
        self.clients.start(count=rng.choice((4, 8, 12)), think_ms=rng.choice((2, 10, 40)) * rarer)
        if self.shape.all_slots or kind is Kind.CACHES:
            self.clients.only_read()
        if self._age:
            self.faults.counts[self._age.__name__] += 1
            self._age(self, self.rng_of("age"))
            self._prepare()
        self._steps += events.processed
        if not self.shape.all_slots and kind not in {Kind.BUSY, Kind.CACHES, Kind.RACES, Kind.CHANGES}:
            self._start_value_clients()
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
        if kind is Kind.PLAIN and not self.cluster.has_front_ends:
            self.feeds.start(self.rng_of("listeners"))
        if self.shape.front_ends and kind is not Kind.CHANGES:
            self._start_front_end_clients()
            self._step_until(events.processed + int((self._steps - events.processed) * CALM_SHARE))
        is_calm = kind is Kind.QUEUES and rng.random() < 0.2  # This checks wake-ups under load.
        if is_calm:
            self.queues.expect_calm()
        else:
            self._start_faults()
        self._step_until(self._steps)
        if self._has("outage") and not (is_calm or self._is_timed):
            self.outage.begin()

    def _prepare(self) -> None:
        """Do what precedes the clients and faults, and doesn't count toward the run's steps."""
        cluster, shape = self.cluster, self.shape
        if cluster.has_front_ends or self.kind is Kind.CACHES:
            cluster.events.run(START_MS * MS, cluster.is_ready, every_us=10 * MS)
        if shape.front_ends and shape.wrong_clocks is None and self._has("skewed groups") and not self._age:
            self.faults.machines.skew_groups()  # A clock must not jump once a reader holds a lease.
        if shape.changes:
            self._start_changes()

    def _start_changes(self) -> None:
        rng, changes = self.rng_of("change clients"), self.changes
        changes.start(mean_ms=rng.choice((10, 30, 60)))
        if self._has("early rule"):
            self.cluster.events.run(START_MS * MS, lambda: changes.counts["change_load"])

    def _start_value_clients(self) -> None:
        if self._has("expiring fields"):
            self.fields.start(mean_ms=self._rng.choice((5, 20)))
        races_reads = self.kind is Kind.PLAIN and "long reads" in self.shape.scaled_down
        if races_reads or self._has("values"):
            self.values.start(mean_ms=self._rng.choice((15, 60)))
        if races_reads:
            self.values.race_reads()
        if self._has("digests"):
            self.digests.start()
        if self.shape.wrong_clocks is not None:
            self.locks.start(mean_ms=20)

    def _step_until(self, count: int) -> None:
        events = self.cluster.events
        while events.processed < count:
            events.step()

    def _start_front_end_clients(self) -> None:
        shape = self.shape
        if self.kind is Kind.RACES and shape.all_slots and not (shape.changes or self._age):
            self.races.start_on_all_keys()  # It must end before any other client writes.
            while not self.races.have_ended:
                self.cluster.events.step()
        if self.shape.wrong_clocks is not None and not self.shape.all_slots:
            self.expiry_times.start(mean_ms=25)
            self.twins.start(mean_ms=50)
        rng, is_for_queues = self._rng, self.kind is Kind.QUEUES
        self.transactions.protocols = self.queues.protocols = (2, 3)
        if self._has("visitors"):
            self.visitors.start(mean_ms=25, may_write=not shape.all_slots)
        if not self.shape.all_slots and self._has("logins"):
            self.users.start(mean_ms=10)
        if self.kind in ACROSS_GROUPS and not shape.all_slots and self._has("messages"):
            self.messages.start(rng.choice((3, 6, 10)), think_ms=rng.choice((1, 5, 20)), has_guests=True)
        if kinds := self._kinds_for_conditions():
            has_others = self.kind in {Kind.TRANSACTIONS, Kind.SCRIPTS}
            self.transactions.start(kinds, mean_ms=20, open_max=30 if has_others else 8)
        if self.kind is Kind.SEARCH:
            self.searches.writers.start(rng.choice((2, 3, 5)), think_ms=rng.choice((2, 10, 40)))
            self.searches.start(mean_ms=rng.choice((5, 20, 40)), change_ms=rng.choice((50, 300, 1000)))
            return
        if self.kind is Kind.RACES:
            clients = self._turns.turn("pipelining clients", (0, 4, 6, 10, 16))
            self.pipelines.start(clients)
            if not self.shape.all_slots and self._has("queues"):
                self.queues.start(workers=3, push_ms=20, disturbers=1)
            self.races.start(at_once=1 if clients else rng.choice((2, 4)))
            return
        if self.kind is Kind.SCRIPTS:
            self.transactions.scripts_share = SCRIPTS_SHARE
        if not (is_for_queues or self.shape.all_slots):
            self.pipelines.start(rng.choice((0, 2, 3)))
        if not is_for_queues:
            self.transactions.start(
                self._transaction_kinds(), mean_ms=rng.choice((2, 4, 8)), open_max=rng.choice((6, 12, 24))
            )
        if is_for_queues or (self._has("queues") and not self.shape.all_slots):
            self.queues.start(
                workers=rng.choice((2, 4, 8)),
                push_ms=rng.choice((5, 20, 100)),
                disturbers=rng.choice((0, 1, 2, 4)),
            )
        if self._has("backups") and not self.shape.all_slots:
            self.backups.start(mean_ms=rng.choice((30, 150)))

    def _kinds_for_conditions(self) -> list[TransactionKind]:
        """Return the transactions that show best whether the run's conditions do any harm."""
        shape, of = self.shape, self.transactions
        kinds: list[TransactionKind] = []
        if shape.groups > 1 and (shape.is_gathered or shape.settings["ordered_pipelines"]):
            kinds.append(partial(of.use_in_order, may_pop=not shape.all_slots))
        if (shape.short_disks or "memory is exceeded" in shape.rare_outcomes) and not shape.all_slots:
            kinds.append(of.delete_and_write)
        if shape.groups > 1 and self._has("deferred writes") and not shape.all_slots:
            kinds.append(of.write_new_lists)
        return kinds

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
                [of.send_pipeline, partial(of.use_in_order, may_pop=True)],
                [
                    of.write_watched if "watch history" in self.shape.scaled_down else of.watch_untouched,
                    of.write,
                ],
            ]
        if self.kind is Kind.SCRIPTS:
            kinds += [of.use_one_list] * 3
        return kinds + [kind for mix in rng.sample(mixes, rng.choice((1, 1, 2))) for kind in mix]

    # ---- faults ----

    def _start_faults(self) -> None:
        if self.shape.clocks_jump:
            self.faults.machines.keep_clocks_jumping(self.rng_of("jumps"))
        if self.shape.clocks_freeze:
            self.faults.machines.keep_freezing(self.rng_of("freezes"))
        if self.shape.short_disks:
            self.faults.machines.keep_disks_short(self.rng_of("short disks"), self._write_on_short_disks)
        rng, cluster, faults = self.rng_of("steps"), self.cluster, self.faults
        if self.kind not in ACROSS_GROUPS or self._has("faults at random times"):
            faults.start(self.clients.send_long_command, only_busy=self.shape.only_busy)
        if self.shape.front_ends:
            faults.mean_us *= rng.choice(RARER_FAULTS if self.kind in ACROSS_GROUPS else RARER_FAULTS[:2])
        cluster.network.conditions.soft_loss_probability = rng.choice((0.0, 0.02, 0.2))
        if self.shape.only_busy:
            return
        self.batch_faults.start()
        self.rare_outcomes.is_active = True
        pauses_writes = self._has("deferred writes") and not self._is_timed
        if cluster.has_front_ends and (pauses_writes or self._has("diagnostics")):
            self.diagnostics.start(pauses_writes=pauses_writes)
        aimed = self.aimed
        if not self.shape.adaptive:
            aimed.of_nodes.append(aimed.operate)
        counts = (0, 0, 1) if self.shape.nodes < 3 else (0, 1, 1, 3, len(aimed.of_nodes))
        aimed.of_nodes = rng.sample(aimed.of_nodes, rng.choice(counts))
        if self.shape.all_slots and self.kind is not Kind.RACES:  # Only these clients all tolerate -OOM.
            aimed.of_steps.append(aimed.fill_memory)
        self.points.observer = Aim(faults.context, aimed, rng)
        self._start_migrations()

    def _write_on_short_disks(self) -> None:
        if self.transactions.history and not self.shape.all_slots:
            self.transactions.begin_one([self.transactions.delete_and_write])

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
        if shape.groups > 1 and self._has("migrations"):
            migrations.repeat(migrations.migrate, rng.choice((30, 100, 400)) * rarer)
        if not shape.adaptive and self._has("splits"):
            migrations.repeat(migrations.split, rng.choice((100, 300)) * rarer)


def _kind_of(turns: Rotation, options: RunOptions) -> tuple[Kind, Rotation]:
    """Return a run's kind, and its turns among the runs that are like it in having transactions or not."""
    if options.kind is not None:
        return options.kind, turns
    kinds = [kind for kind, count in KINDS.items() if _fits(kind, options) for _ in range(count)]
    kind = turns.turn("kind", kinds)
    return kind, turns.among("kind", kinds, lambda other: (other in ACROSS_GROUPS) == (kind in ACROSS_GROUPS))


def _fits(kind: Kind, options: RunOptions) -> bool:
    """Return whether a kind of run is possible with the requested cluster size and length."""
    if kind is Kind.LONG:
        return options.nodes is None and options.steps == STEPS
    return options.groups != 1 or kind not in ACROSS_GROUPS


def _settings(rng: random.Random, factor: int) -> dict[str, Any]:
    return {
        "replication_factor": factor,
        "databases": DATABASES,
        "request_timeout_ms": rng.choice((600, 1500)),
        "snapshot_bytes_per_s": rng.choice((64 << 10, 0)),
        "notify_keyspace_events": rng.choice(("", "", "", "AKE", "AKEm")),
        "protected_mode": "yes",
        "sentinel_auth": rng.random() < 0.5,
        "script_memory_limit": 32 << 20,
        "commandlog_request_larger_than": rng.choice((40, 1 << 20)),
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
