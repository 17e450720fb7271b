"""The base of all runs: build a cluster, let a subclass disturb it, heal it, and run the final checks.

A run depends only on its seed and options.  Random runs and scenarios end the same way, with all checkers.
"""

from __future__ import annotations

import random
import time
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from redraft.accel.keepalive import BUSY_MAX_S
from redraft.commands.semantics import FLOOR
from redraft.node.hosting import transfer_directories
from redraft.node.keys import change_delivery, change_feed
from redraft.node.requests import thrifty
from redraft.node.runtime import cluster_time, disk_room, overload
from redraft.node.snapshots import snapshot_receiver
from redraft.replica.state import change_capture, change_streams
from redraft.simulation.checkers import leftovers, progress
from redraft.simulation.checkers.atomic_commit import AtomicCommit
from redraft.simulation.checkers.availability import Availability
from redraft.simulation.checkers.change_feed import ChangeFeeds
from redraft.simulation.checkers.changed_keys import ChangedKeys
from redraft.simulation.checkers.contacts import Contacts
from redraft.simulation.checkers.contention import Contention
from redraft.simulation.checkers.delegations import Delegations
from redraft.simulation.checkers.leadership import Leadership
from redraft.simulation.checkers.leases import Leases
from redraft.simulation.checkers.lock_invariants import LockInvariants
from redraft.simulation.checkers.logins import Logins
from redraft.simulation.checkers.moved_slots import MovedSlots
from redraft.simulation.checkers.ordering import Ordering
from redraft.simulation.checkers.power_cuts import PowerCuts
from redraft.simulation.checkers.probes import ProbedQueues
from redraft.simulation.checkers.read_sets import ReadSets
from redraft.simulation.checkers.read_values import ReadValues
from redraft.simulation.checkers.reads import Reads
from redraft.simulation.checkers.resting import Resting
from redraft.simulation.checkers.served_reads import ServedReads
from redraft.simulation.checkers.shared_fates import SharedFates
from redraft.simulation.checkers.states import States
from redraft.simulation.checkers.true_time import TrueTime
from redraft.simulation.checkers.writes import Writes
from redraft.simulation.faults.administration import Administration
from redraft.simulation.faults.aimed_faults import AimedFaults
from redraft.simulation.faults.batch_faults import BatchFaults
from redraft.simulation.faults.injector import Faults
from redraft.simulation.faults.outage import Outage
from redraft.simulation.faults.points import Points
from redraft.simulation.faults.rare_outcomes import RareOutcomes
from redraft.simulation.workloads import layouts, long_operations
from redraft.simulation.workloads.backups import Backups
from redraft.simulation.workloads.caches import Caches
from redraft.simulation.workloads.change_streams import ChangeStreams
from redraft.simulation.workloads.clients import Clients
from redraft.simulation.workloads.diagnostics import Diagnostics
from redraft.simulation.workloads.digests import Digests
from redraft.simulation.workloads.expiring_fields import FieldClients
from redraft.simulation.workloads.expiry_times import ExpiryTimes
from redraft.simulation.workloads.full_disks import FullDisks
from redraft.simulation.workloads.messages import Messages
from redraft.simulation.workloads.overloads import overloaded_nodes
from redraft.simulation.workloads.pipelines import Pipelines
from redraft.simulation.workloads.queues import LIST, Queues
from redraft.simulation.workloads.races import Races
from redraft.simulation.workloads.searches import Searches, small_slices
from redraft.simulation.workloads.single_commands import tags_of_group
from redraft.simulation.workloads.timed_locks import TimedLocks
from redraft.simulation.workloads.transactions import Transactions
from redraft.simulation.workloads.twin_keys import TwinKeys
from redraft.simulation.workloads.users import Users
from redraft.simulation.workloads.values import Values
from redraft.simulation.workloads.visitors import Visitors
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.first_applies import FirstApplies
from redraft.simulation.world.log_capture import capture_logs
from redraft.simulation.world.patching import replaced, wrapped
from redraft.simulation.world.thresholds import scaled_down
from redraft.simulation.world.violations import Checker
from redraft.tools.consistency.linearizability import violations
from redraft.transactions.divided import ways
from redraft.transactions.requests import delegation

SETTINGS = {"election_timeout_ms": 200, "heartbeat_ms": 60, "leader_wait_ms": 500, "entry_bytes_max": 4096}
"""The node settings of a run.  Timeouts are shorter than in production, so that more happens per run."""
BUSY_SETTINGS = {"election_timeout_ms": 500, "heartbeat_ms": 100}
"""Production timeouts for runs with busy nodes, which are silent for up to 250 ms before keepalives start."""


@dataclass(frozen=True)
class Shape:
    """The initial configuration of a simulated cluster."""

    nodes: int = 3
    groups: int = 1
    settings: Mapping[str, Any] = field(default_factory=dict)
    old_nodes: Collection[int] = ()
    """The nodes that start with the previous release.  Half of all restarts upgrade a node to the newest."""
    front_ends: bool = False
    """Whether nodes run the RESP front end, which queues, transactions, search and backups need."""
    delegates: bool = True
    """Whether nodes send jobs to leaders.  If not, they compete for locks, as jobs do that can't be sent."""
    mixes_writes: bool = True
    """Whether divided writes share rounds.  If not, they have branches, as blocked clients' tries do."""
    all_slots: bool = False
    """Whether the groups own all slots, as FLUSHALL needs."""
    is_gathered: bool = False
    """Whether all groups but the first begin with a single slot, as they do with default settings."""
    lists_keys: bool = False
    """Whether the groups own all slots in any case, so that clients can list keys beside other workloads."""
    one_tag: bool = True
    """Whether all queue and transaction keys of a group share one hash tag."""
    queue_type: bytes = LIST
    only_busy: bool = False
    """Whether the run injects only `BusyFaults` on a reliable network, and checks availability."""
    busy_max_s: float = BUSY_MAX_S
    disk_engines: float = 0.0
    """The fraction of machines that use a disk engine."""
    short_disks: bool = False
    """Whether nodes keep a reserve, and now and then have no other space."""
    fills_disks: bool = False
    """Whether nodes keep a reserve, and the run ends with `redraft.simulation.workloads.full_disks`."""
    long_operations: bool = False
    """Whether snapshots and migrations take long (`redraft.simulation.workloads.long_operations`)."""
    scaled_down: Collection[str] = ()
    """The families of thresholds and limits that are tiny (`redraft.simulation.world.thresholds`)."""
    adaptive: bool = False
    """Whether the controller gathers and spreads slots (`redraft.simulation.workloads.layouts`)."""
    overloaded: bool = False
    """Whether nodes often act as if overloaded (`redraft.simulation.workloads.overloads`)."""
    search: bool = False
    """Whether search uses tiny time slices (`redraft.simulation.workloads.searches`)."""
    changes: bool = False
    """Whether rules record changes (`redraft.simulation.workloads.change_streams`).  Nodes then run the front
    end in any case."""
    outbox_bytes: int = 0
    """If not 0, a limit on waiting changes that is low enough to cause gaps."""
    delivery_ms: int = 0
    """If not 0, a period of deliveries that is long enough for slots to move while their changes wait."""
    wrong_clocks: Mapping[int, float] | None = None
    """The first error of each clock that may be wrong, in ms.  If given, the other clocks are exact, and the
    run is checked against true time."""
    clocks_jump: bool = False
    """Whether all wall clocks jump together now and then.  A jump is then recorded sooner."""
    clocks_freeze: bool = False
    """Whether machines are frozen together with their monotonic clocks.  Leases don't survive that."""
    rare_outcomes: Collection[str] = ()
    """The sites of `redraft.simulation.faults.rare_outcomes` that are turned on."""


@dataclass
class Summary:
    """The statistics of a run."""

    seed: int
    events: int = 0
    virtual_ms: float = 0.0
    cpu_s: float = 0.0
    operations: int = 0
    process_starts: int = 0
    elections: int = 0
    counts: Counter[str] = field(default_factory=Counter)
    """The number of injected faults and notable workload events, by name."""
    rare_states: Counter[str] = field(default_factory=Counter)

    def add(self, other: Summary) -> None:
        self.events += other.events
        self.virtual_ms += other.virtual_ms
        self.cpu_s += other.cpu_s
        self.operations += other.operations
        self.process_starts += other.process_starts
        self.elections += other.elections
        self.counts += other.counts
        self.rare_states += other.rare_states


def _queue_of_tries(queue_of: Callable[..., object], steps: object, contended: object, write: Any) -> object:
    if not isinstance(queue := queue_of(steps, contended, write), ways.RoundQueue):
        return queue
    # A bundle falls apart, so that each of its clients gets a branch.
    return None if write.clients > 1 else ways.TryQueue(frozenset(write.branches), False, ())


class Run(ABC):
    """A simulated cluster with its workloads and faults.  Nothing runs until the one call of `execute`."""

    def __init__(self, seed: int, shape: Shape, trace: Callable[[str], None] | None) -> None:
        self.seed = seed
        self.shape = shape
        settings = {
            **SETTINGS,
            "upgrade_delay_ms": 300 if shape.old_nodes else 0,
            **(BUSY_SETTINGS if shape.only_busy else {}),
            **shape.settings,
            **(long_operations.SETTINGS if shape.long_operations else {}),
            **(layouts.SETTINGS if shape.adaptive else {}),
        }
        cluster = self.cluster = Cluster(
            self.rng_of("cluster").getrandbits(64),
            nodes=shape.nodes,
            groups=shape.groups,
            all_slots=shape.all_slots or shape.lists_keys,
            is_gathered=shape.is_gathered,
            disk_engines=shape.disk_engines,
            wrong_clocks=shape.wrong_clocks,
            settings=settings,
            trace=trace,
        )
        cluster.trace_event(0, f"seed {seed}: {shape}")
        cluster.has_front_ends = shape.front_ends or shape.changes
        cluster.has_reserves = shape.short_disks or shape.fills_disks
        cluster.reads_all, cluster.busy_max_s = shape.only_busy, shape.busy_max_s
        for number in shape.old_nodes:
            cluster.machines[number].semantics = cluster.founding_semantics = FLOOR
        self.clients = Clients(cluster, self.rng_of("clients"))
        self.queues = Queues(cluster, self.rng_of("queues"), shape.queue_type, one_tag=shape.one_tag)
        ordering = Ordering(cluster)
        self.transactions = Transactions(
            cluster, ordering, self.rng_of("transactions"), one_tag=shape.one_tag
        )
        self.races = Races(cluster, self.rng_of("races"))
        self._applies = FirstApplies()
        self.changes = ChangeStreams(
            cluster, self.rng_of("changes"), all_slots=shape.all_slots, overflows=bool(shape.outbox_bytes)
        )
        self.pipelines = Pipelines(cluster, self._applies, self.changes, ordering, self.rng_of("pipelines"))
        MovedSlots(self._applies)
        self._commits = AtomicCommit(self._applies)
        fates = SharedFates(cluster, self.pipelines.companions_of)
        self._commits.on_prepare.append(fates.prepares)
        self.backups = Backups(cluster, self.rng_of("backups"), self._commits)
        self.caches = Caches(cluster, self.rng_of("caches"))
        self.fields = FieldClients(cluster, self.rng_of("fields"))
        self.users = Users(cluster, self.rng_of("users"))
        self.messages = Messages(cluster, self.rng_of("messages"))
        self.searches = Searches(cluster, self.rng_of("searches"))
        self.values = Values(cluster, self.rng_of("values"))
        self.digests = Digests(cluster, self.rng_of("digests"))
        leases = Leases(cluster)
        self.reads, self.writes = Reads(cluster, leases), Writes()
        self.feeds = ChangeFeeds(cluster, ChangedKeys(self._applies), self.writes)
        self.batch_faults = BatchFaults(cluster, self.writes, self.rng_of("batch faults"))
        self.diagnostics = Diagnostics(cluster, self.rng_of("diagnostics"))
        self.visitors = Visitors(cluster, self.rng_of("visitors"))
        self.true_time = true_time = TrueTime(cluster)
        self.locks = TimedLocks(cluster, self.rng_of("locks"), true_time)
        self.expiry_times = ExpiryTimes(cluster, self.rng_of("expiry times"), true_time)
        self.twins = TwinKeys(cluster, self.rng_of("twins"), true_time)
        self._workloads = (
            self.locks,
            self.twins,
            self.expiry_times,
            self.digests,
            self.queues,
            self.transactions,
            self.races,
            self.pipelines,
            self.backups,
            self.caches,
            self.fields,
            self.users,
            self.searches,
            self.values,
            self.changes,
            self.messages,
            self.diagnostics,
            self.visitors,
        )
        self.layouts = layouts.Layouts(cluster, self.rng_of("layouts"))
        self.administration = Administration(cluster, self.rng_of("operator"))
        self.faults = Faults(
            cluster, self.administration, self.rng_of("faults"), self.clients.probe, self.clients.pause_writes
        )
        self._counts = [self.faults.counts, self.layouts.counts, *(each.counts for each in self._workloads)]
        self._counts += [leases.counts, self.batch_faults.counts, true_time.counts]
        self.points = Points(cluster)
        self.aimed = AimedFaults(self.faults, self.administration, self.rng_of("aimed faults"))
        self.rare_outcomes = RareOutcomes(
            shape.rare_outcomes, self.rng_of("rare outcomes"), partial(cluster.trace_event, 0)
        )
        self.outage = Outage(
            self.faults, self.points, self.rng_of("outage"), fates, partial(tags_of_group, self.cluster)
        )
        self._counts += [self.aimed.counts, self.rare_outcomes.counts, self.outage.counts]
        cluster.on_death += [self.clients.process_died, self.faults.restart_later]
        self.states = States(cluster)
        PowerCuts(cluster, self.states, self.rng_of("power cuts"))
        if shape.only_busy:
            Availability(cluster)
            Contacts(cluster)
        Leadership(cluster)
        cluster.on_turn += [LockInvariants().turned, Resting().turned]
        if cluster.has_front_ends:
            contention = Contention()
            self._counts += [contention.counts, Delegations(cluster).counts]
            cluster.on_turn.append(contention.turned)

    def rng_of(self, purpose: str) -> random.Random:
        """Return a separate random generator for `purpose`, so that its draws don't perturb the others."""
        return random.Random(f"{self.seed} {purpose}")

    def check_deposed_leaders(self, leader: int, group: int) -> None:
        """Have clients write through a new leader, and read from each node that still believes it leads."""
        for process in self.cluster.processes:
            if process.number != leader and group in self.clients.keys and process.node.leaders.leads(group):
                self.clients.check_deposed_leader(group, leader, process.number)

    @abstractmethod
    def _provoke(self) -> None:
        """Drive the workloads and faults that make up the body of the run."""

    def execute(self) -> Summary:
        """Run to the end and return statistics.  Raise ViolationError, or whatever exception a bug causes."""
        started_s, cluster = time.process_time(), self.cluster
        with self._surroundings():
            for number in list(cluster.machines):
                cluster.start(number)
            self._provoke()
            self._recover()
            self._check()
        return Summary(
            self.seed,
            cluster.events.processed,
            cluster.events.now_us / MS,
            time.process_time() - started_s,
            len(self.clients.history) + len(self.transactions.history),
            cluster.process_starts,
            len(cluster.invariants.leader_of),
            sum(self._counts, Counter[str]()),
        )

    @contextmanager
    def _surroundings(self) -> Iterator[None]:
        with ExitStack() as stack:
            stack.enter_context(capture_logs(self.cluster.trace))
            probes = ProbedQueues(self._applies, self.queues.names if self.shape.front_ends else ())
            checkers = (self.reads, self.writes, self._commits, ReadSets(self._applies), probes)
            others = ReadValues(self.cluster), self.true_time, self.messages, self.visitors
            of_nodes = self.feeds, Logins(self.cluster), ServedReads(self._applies)
            for watcher in (self.points, self._applies, *checkers, *others, *of_nodes):
                stack.enter_context(watcher.watching())
            # Lower two thresholds.  A run has too few clients to trigger thrifty replication, and its faults
            # are too short to leave gaps in the change feed.
            stack.enter_context(replaced(thrifty, JOINED_MIN=1))
            stack.enter_context(replaced(change_feed, KEPT_MS=100.0))
            for module in (snapshot_receiver, transfer_directories):
                stack.enter_context(replaced(module, KEEP_MS=leftovers.KEEP_MS))
            if self.shape.clocks_jump:
                stack.enter_context(replaced(cluster_time, STEP_LASTS_MS=500))
            if self.shape.short_disks:
                stack.enter_context(replaced(disk_room, PLENTY_MS=0.0))
            if not self.shape.delegates:
                stack.enter_context(replaced(delegation, is_possible=lambda _node: False))
            if not self.shape.mixes_writes:
                stack.enter_context(wrapped(ways, queue_of=_queue_of_tries))
            stack.enter_context(self.batch_faults.installed())
            if self.shape.delivery_ms:
                stack.enter_context(replaced(change_delivery, PERIOD_MS=self.shape.delivery_ms))
            if room := self.shape.outbox_bytes:
                stack.enter_context(replaced(change_streams, OUTBOX_BYTES_MIN=room, OUTBOXES_BYTES_MAX=room))
                stack.enter_context(replaced(change_capture, CAPTURED_BYTES_MAX=room // 8))
            if self.shape.long_operations:
                stack.enter_context(long_operations.small_steps())
            if self.shape.scaled_down:
                stack.enter_context(scaled_down(self.shape.scaled_down))
            if self.shape.adaptive:
                stack.enter_context(layouts.quick_controller())
            # A node's busy time is made up for the controller, and its CPU time isn't simulated at all.
            stack.enter_context(replaced(overload, SLOWDOWN_MAX=1.0))
            if self.shape.overloaded:
                stack.enter_context(overloaded_nodes(self.rng_of("overloads"), self.faults.counts))
            if self.shape.search:
                stack.enter_context(small_slices(self.rng_of("slices")))
            stack.enter_context(self.rare_outcomes.installed())
            stack.callback(random.setstate, random.getstate())
            random.seed(self.seed)  # Front ends seed scripts from the global generator.
            stack.callback(self.cluster.close)
            yield

    def _recover(self) -> None:
        self.cluster.trace_event(0, "all faults end")
        self.clients.stop()
        for workload in self._workloads:
            workload.stop()
        self.layouts.stop()
        self.batch_faults.stop()
        self.rare_outcomes.is_active = False
        self.faults.heal()
        self.outage.end()
        self._converge()
        if self.shape.fills_disks:
            FullDisks(self.cluster, self.administration, self.rng_of("full disks")).fill_and_recover()
            self.faults.counts["all_disks_full"] += 1
            self._converge()
        if self.shape.adaptive:
            self.layouts.settle()
            self._converge()
        self.true_time.settle()
        self.queues.drain()
        self.caches.settle()
        self.feeds.settle()
        self.searches.settle()
        self.changes.settle()
        self.clients.read_all()
        self.transactions.read_all()
        self.races.read_all()
        self.pipelines.read_all()
        self.fields.read_all()
        self.expiry_times.read_all()
        self.values.read_all()
        self._converge()

    def _converge(self) -> None:
        workloads = (
            self.clients,
            self.queues,
            self.transactions,
            self.races,
            self.pipelines,
            self.backups,
            self.fields,
            self.users,
            self.searches,
            self.values,
            self.changes,
            self.expiry_times,
            self.twins,
            self.messages,
        )
        progress.converge(
            self.cluster, lambda: sum(each.unanswered for each in workloads), lambda: self.administration.done
        )

    def _check(self) -> None:
        found = violations(self.clients.history)
        Checker.LINEARIZABILITY.require(
            not found, "the history is not linearizable\n" + "\n".join(map(str, found))
        )
        for workload in self._workloads:
            workload.check()
        self._converge()  # A check may have waited for the last write of a scenario that a fault cut short.
        progress.check_replicas(self.cluster)
        leftovers.check_leftovers(self.cluster)
