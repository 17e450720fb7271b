"""A simulated machine, and the process that runs the production node and log on it.

A `Machine` outlives its processes, and holds the disk, the clocks and the number of starts.  A `Process` runs
one incarnation of a node.  Like the reactor, it works in turns: it handles inputs, and then calls `flush`
once.  Its inputs come from clients, timers, `peer_inputs` and `disk_threads`, and wait in its `inbox`.

An *effect* is an externally visible action of a process: changing a file, sending bytes on a link, or
replying to a client.  A crash may happen just before any effect (`effects_until_crash`), even during startup.

Only a `RedraftError` may make a node exit.  A node may report corruption only where the simulator caused it,
and must never discard intact state.
"""

from __future__ import annotations

import errno
import math
import os
import random
from collections.abc import Callable, Iterable
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Protocol

from redraft.base.configuration.config import Config
from redraft.base.errors import CorruptionError, DirectoryError, RedraftError
from redraft.base.limits import TICK_MS
from redraft.base.timing import Timing
from redraft.commands import semantics
from redraft.node.driver import HAND_OVER_S, IDLE_TICK_MS
from redraft.node.flush_cycle import NextFlush
from redraft.node.hosting.replica_storage import DiskStorage, MemoryStorage, ReplicaStorage
from redraft.node.node import Node
from redraft.node.startup.startup_state import StartupState
from redraft.node.transport import link as transport_link
from redraft.node.transport.handshake import BootstrapStage, NodeDescriptor
from redraft.node.transport.node_messages import Published
from redraft.node.transport.reactor import LONG_CYCLE_S
from redraft.raft.log_view import LogView
from redraft.replica.apply import Applier
from redraft.replica.crash_marker import CrashMarker
from redraft.replica.request import Request
from redraft.server.execution.redirects import Redirects
from redraft.simulation.world.clock import SimulatedClock
from redraft.simulation.world.cold_reads import COLD_SHARE, ColdReads
from redraft.simulation.world.disk import FailingCalls
from redraft.simulation.world.disk_threads import DiskThreads, SteppedWorker
from redraft.simulation.world.disk_tree import SimulatedFileTree
from redraft.simulation.world.event_queue import MS, EventQueue
from redraft.simulation.world.file_store import FileStore
from redraft.simulation.world.inbox import CLIENTS, TIMER, Inbox
from redraft.simulation.world.invariants import Invariants
from redraft.simulation.world.main_thread import MainThread
from redraft.simulation.world.metadata import SimulatedMetadata
from redraft.simulation.world.network import Network
from redraft.simulation.world.node_files import (
    LOG,
    LOG_END,
    LOG_OPTIONS,
    RESERVE,
    SNAPSHOTS,
    STORES,
    segments_on,
)
from redraft.simulation.world.patching import replaced
from redraft.simulation.world.peer_inputs import PeerInputs
from redraft.simulation.world.server import Server
from redraft.simulation.world.small_chunk_engine import SmallChunkEngine
from redraft.simulation.world.stand_ins import bare_coordinator, bare_node, startup_state_of
from redraft.simulation.world.timed_applier import TimedApplier
from redraft.simulation.world.trace import Trace
from redraft.simulation.world.violations import Checker
from redraft.simulation.world.watched_log import ALWAYS_CHECKED_MAX, Promises, WatchedLog
from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.snapshot.store import SUFFIX_DAMAGED, SnapshotStore
from redraft.storage.snapshot.worker import Worker
from redraft.storage.stores.disk_store import StoreCorruptionError
from redraft.storage.wal import WriteAheadLog
from redraft.topology.cluster_map import ClusterMap, Group, Member
from redraft.topology.records import NodeRecord, Topology

METADATA_BYTES = 2 << 10
"""The free disk space that saving a node's metadata requires."""
BATCH_DELAY_US = 300
"""The delay before the next turn of a node that is still filling a request batch."""
CHECK_ALL_US = 250 * MS
"""The interval at which the invariants are checked on all replicas of a node, including idle ones."""

FULL_BUFFERS_PROBABILITY = 0.7
"""The probability that a busy node's peers fill its socket receive buffers."""


class _Clients(Redirects):
    """A stand-in for the front end, which only follows redirects and has no subscribers."""

    __slots__ = ()
    over_memory = are_giving_up = False
    held_bytes = received_bytes = 0

    def published(self, _message: Published) -> int:
        return 0


class KilledError(BaseException):
    """Raised to kill a simulated process.  It is a BaseException so that no handler in the node stops it."""


class PlantedError(MemoryError):
    """Raised by a fatal bug that a scenario has planted in a command handler."""


class ClusterHooks(Protocol):
    """The part of `redraft.simulation.world.cluster.Cluster` that machines and processes use."""

    events: EventQueue
    network: Network
    invariants: Invariants
    trace: Trace | None
    founding_semantics: int
    has_front_ends: bool
    has_reserves: bool
    commands_take_time: bool
    reads_all: bool
    busy_max_s: float
    on_long_entry: Callable[[Process, int, int], None]
    on_log_write: list[Callable[[Process], None]]
    config: Config
    machines: dict[int, Machine]
    map: ClusterMap
    running: Process | None

    @property
    def founding(self) -> Topology: ...
    def process_died(self, process: Process, why: str) -> None: ...
    def trace_event(self, number: int, what: str) -> None: ...
    def ticked(self, process: Process) -> None: ...
    def turned(self, process: Process) -> None: ...
    def schedule_dial(self, one: int, other: int) -> None: ...
    def members_changed(self, process: Process) -> None: ...


class Machine:
    """The state of a node that survives its processes: its disk, clocks and identity."""

    __slots__ = (
        "chunk_keys",
        "clock",
        "corrupted",
        "crash_marker",
        "disk_hangs",
        "file_format",
        "files",
        "has_disk_engine",
        "incarnation",
        "job_delay_us",
        "load_fails",
        "log_options",
        "member",
        "metadata",
        "number",
        "process",
        "retired",
        "rng",
        "semantics",
        "settings",
        "sync_latency_us",
        "turn_duration_us",
    )

    def __init__(self, number: int, member: Member, clock: SimulatedClock, rng: random.Random) -> None:
        self.number = number
        self.member = member
        self.settings: dict[str, Any] = {}
        """The settings in which the next process differs from the cluster's."""
        self.clock = clock
        self.rng = rng
        self.files = SimulatedFileTree(random.Random(rng.getrandbits(64)))
        self.turn_duration_us = rng.choice((30, 100, 300))
        """The duration of a turn; all inputs that arrive meanwhile are handled in the next one."""
        self.sync_latency_us = (50, 1000)
        """The shortest and longest duration of a disk write, including its sync."""
        self.job_delay_us = 0
        """The longest time by which a job of the worker falls behind the log."""
        self.disk_hangs = False
        """Whether no write of the log or the worker ends."""
        self.chunk_keys = rng.choice((0, 1, 2))
        """The most keys per snapshot chunk, or 0 for the production limit."""
        self.log_options = LOG_OPTIONS
        self.has_disk_engine = False
        self.file_format = "tables"
        """The format of the machine's stores.  Only machines with equal formats exchange store files."""
        self.metadata = SimulatedMetadata()
        self.crash_marker = CrashMarker()
        self.corrupted = False
        """Whether the simulator may have corrupted the machine's disk."""
        self.load_fails = False
        """Whether the next process runs out of open files when it loads its snapshots."""
        self.retired = False
        """Whether the machine is permanently out of service."""
        self.incarnation = 0
        self.semantics = semantics.NEWEST
        """The newest semantics version of the installed release."""
        self.process: Process | None = None


class Process:
    """One run of a node, from its start until it exits or is killed."""

    __slots__ = (
        "_check_all_us",
        "_cluster",
        "_events",
        "_inbox",
        "_members",
        "_scheduled",
        "_server",
        "_tick_clients",
        "_tick_delayed",
        "_tick_waits",
        "_timer_ms",
        "alive",
        "cold_reads",
        "disk",
        "effects_until_crash",
        "found_corruption",
        "is_stopping",
        "job_effects_until_crash",
        "log",
        "loses_power",
        "machine",
        "main_thread",
        "node",
        "number",
        "paused",
        "peers",
        "semantics",
        "worker",
    )

    cold_reads: ColdReads
    log: WriteAheadLog
    node: Node
    worker: Worker
    _tick_clients: Callable[[], object]

    def __init__(self, cluster: ClusterHooks, machine: Machine) -> None:
        self.machine = machine
        self.number = machine.number
        self.semantics = machine.semantics
        self.alive = True
        self.paused = False
        self.is_stopping = False
        self.found_corruption = False
        """Whether the process exited because it detected disk corruption."""
        self.effects_until_crash = 0
        """A countdown of file changes, sends and replies.

        The process dies just before the operation that brings it to 0.  A value of 0 disables it.
        """
        self.job_effects_until_crash = 0
        """A second countdown, of only the changes that the worker makes to files."""
        self.loses_power = False
        """Whether the process's death is a power cut, which loses unsynced data."""
        self._cluster = cluster
        self._server: Server | None = None
        self._events = cluster.events
        self._inbox = Inbox(machine.rng)
        self.peers = PeerInputs(self, cluster.network, cluster.trace, cluster.schedule_dial)
        self.disk = DiskThreads(self, machine, cluster.events, self._log_written)
        self._members: tuple[NodeRecord, ...] = ()
        self._tick_waits = self._tick_delayed = False
        self.main_thread = MainThread(
            cluster.events,
            machine.clock,
            machine.rng,
            partial(cluster.network.send_keepalives, self),
            busy_max_s=cluster.busy_max_s,
        )
        self._scheduled = False
        self._timer_ms = math.inf
        self._check_all_us = 0

    @property
    def incarnation(self) -> int:
        return self.node.context.incarnation

    @property
    def timing(self) -> Timing:
        return self.node.context.config.timing

    def start(self) -> bool:
        """Recover from disk and run; return False if the process died meanwhile."""
        return self.run_guarded(self._start)

    def _start(self) -> None:
        cluster, machine = self._cluster, self.machine
        machine.incarnation += 1
        files, rng = machine.files, machine.rng
        files.effect = self.effect
        files.on_work = self.disk.schedule
        files.hand_over = self.at_own_time
        if machine.corrupted and not segments_on(files):  # This mirrors `redraft.cli.serve.wiring`.
            raise CorruptionError(f"{LOG} is missing.")
        if files.allocated_bytes(RESERVE):  # This mirrors `redraft.node.startup.data_directory`.
            files.overwrite(str(RESERVE), None)
        self.log = WriteAheadLog.open(LOG, machine.log_options, files, mark=LOG_END)
        cluster.invariants.recovered(self.number, self._views())
        self.worker = SteppedWorker(files)
        self.cold_reads = ColdReads(self._events, rng, self.run_in_turn)
        snapshots = self._open_snapshots()
        failing = (
            FailingCalls(frozenset({"open"}), errno.EMFILE, 1.0) if machine.load_fails else files.failing
        )
        machine.load_fails = False
        committed = cluster.invariants.committed
        promised = {group: Promises(view, committed.get(group, ())) for group, view in self._views()}
        with replaced(files, failing=failing):
            self.node = bare_node(
                replace(cluster.config, **machine.settings) if machine.settings else cluster.config,
                self.startup_state(),
                machine.incarnation,
                WatchedLog(self.number, self.log, cluster.invariants),
                machine.clock,
                store=snapshots,
                storage=self.storage_on(files, self.worker),
                rng=random.Random(rng.getrandbits(64)),
                read_threads=self.cold_reads,
                crash_marker=machine.crash_marker,
                reserve=RESERVE if cluster.has_reserves else None,
            )
        Checker.RECOVERY.require(
            machine.corrupted or not any(path.endswith(SUFFIX_DAMAGED) for path in files.paths()),
            f"node {self.number} has given up a snapshot, but the disk was not corrupted",
        )
        for group, replica in self.node.replicas.items():
            if group in promised:
                has_discarded = machine.metadata.has_discarded(group)
                promised[group].check(
                    group, replica.raft, has_discarded=has_discarded, is_corrupted=machine.corrupted
                )
        self._wire_node()

    def _wire_node(self) -> None:
        """Connect a node that has recovered to its front end, and start its timers."""
        cluster, machine, rng = self._cluster, self.machine, self.machine.rng
        self.node.semantics_upgrade.newest = self.semantics
        self.node.semantics_upgrade.founding_semantics = cluster.founding_semantics
        if machine.has_disk_engine and rng.random() < COLD_SHARE:
            self.run_in_turn(partial(self.cold_reads.keep_cold, self.node))
        if cluster.has_front_ends:
            self._server = Server(self, self._events, cluster.trace)
            self._tick_clients = self._server.front.tick
            recovery, timeout_ms = self._server.front.coordinator.recovery, cluster.config.request_timeout_ms
            # Shorten transaction recovery to match the run's other timeouts.
            recovery.abandoned_ms = recovery.slow_ms = timeout_ms / 5
            recovery.kept_ms = timeout_ms * 2
        else:
            clients = self.node.api.clients = _Clients(bare_coordinator(self.node.api))
            self._tick_clients = clients.retry
        self.node.heartbeat.on_claims = self.main_thread.tick
        self.node.topology.changed = self._topology_changed
        self.disk.schedule()
        self._events.after(rng.randrange(TICK_MS * MS), self._tick)

    def stop(self) -> None:
        """Hand over the node's leaderships, close its log and exit, as SIGTERM makes a node do."""
        self.is_stopping = True
        self._hand_over(self._events.now_us + int(HAND_OVER_S * 1000) * MS)

    def _hand_over(self, until_us: int) -> None:
        def ask() -> None:
            is_done = (self.node.hand_over() and self.node.drained) or self._events.now_us >= until_us
            self._events.after(
                TICK_MS * MS // 4, self._exit if is_done else partial(self._hand_over, until_us)
            )

        self.run_in_turn(ask)

    def _exit(self) -> None:
        is_busy = self.main_thread.busy_until_us >= self._events.now_us
        if self.alive and (
            is_busy or self.paused or self.machine.disk_hangs or self.run_guarded(self._close)
        ):
            self._cluster.process_died(self, "stopped by SIGTERM")

    def _close(self) -> None:
        self.effects_until_crash = 0
        sequence = WatchedLog(self.number, self.log, self._cluster.invariants).flush()
        self.machine.files.event_fds.remove(self.log.fileno())
        self.log.close()
        self._cluster.invariants.durable(self.number, sequence)

    def storage_on(self, files: SimulatedFileTree, worker: Worker) -> ReplicaStorage:
        """Return the storage of the machine's engine, on its disk or on a copy."""
        if not self.machine.has_disk_engine:
            return MemoryStorage(partial(_make_applier, self))
        memory_bytes = self._cluster.config.engine_memory_bytes
        return DiskStorage(
            STORES, partial(self._open_store, files), worker, memory_bytes=memory_bytes, files=files
        )

    def _open_store(self, files: SimulatedFileTree, path: Path) -> FileStore:
        try:
            return FileStore(files, path, self.machine.file_format, partial(self._open_store, files))
        except StoreCorruptionError as error:  # The files may have come from any machine's disk.
            is_expected = any(machine.corrupted for machine in self._cluster.machines.values())
            Checker.RECOVERY.require(is_expected, f"no disk was corrupted, but at node {self.number} {error}")
            raise

    def _open_snapshots(self) -> SnapshotStore:
        try:
            return SnapshotStore(SNAPSHOTS, self.machine.files, self.worker)
        except OSError as error:  # This mirrors `redraft.cli.serve.wiring`.
            raise DirectoryError(f"The snapshots can't be opened: {error.strerror}.") from error

    def startup_state(self) -> StartupState:
        """Return what the node knows at its start: the initial topology, and its metadata on disk."""
        cluster, machine = self._cluster, self.machine
        machine.metadata.effect = self._change_metadata
        return startup_state_of(machine.member, cluster.map, cluster.founding, machine.metadata)

    @property
    def descriptor(self) -> NodeDescriptor:
        """What the node sends about itself in a handshake."""
        member, cluster_id = self.machine.member, self._cluster.map.cluster_id
        return NodeDescriptor(
            member.hex_id,
            self.machine.incarnation,
            member.host,
            member.client_port,
            member.primary_port,
            member.replica_port,
            member.peer_port,
            BootstrapStage.FORMED,
            cluster_id,
            "",
            "",
            self.number,
            semantics=self.semantics,
        )

    @property
    def server(self) -> Server:
        """The process's front end, which exists only if the cluster has front ends."""
        assert self._server is not None
        return self._server

    def close_connections(self) -> None:
        """Close the client sockets and drop the tasks of a process that has ended."""
        if self._server is not None:
            self._server.close()
        if hasattr(self, "node"):  # The process may have died during startup.
            self.node.context.scheduler.close()

    def execute_for(self, group: int, index: int, duration_ms: int) -> None:
        """Spend a random multiple of `duration_ms` on a slow command.  `index` is 0 for a read."""
        if self._cluster.commands_take_time:
            if index:
                self._cluster.on_long_entry(self, group, index)
            self.main_thread.work(int(duration_ms * MS * self.machine.rng.choice((0.3, 0.8, 1.0, 3.0))))

    @property
    def is_away(self) -> bool:
        """Whether the process is paused or busy, and so isn't handling inputs."""
        return self.paused or self.main_thread.is_busy

    def wanted_links(self) -> set[int]:
        """Return the members that the node knows, and so wants links to."""
        return {member.node_id for member in self.node.topology.known_members.members()}

    def _topology_changed(self) -> None:
        if self._members != (members := self.node.topology.current.nodes):
            self._members = members
            self._events.after(0, partial(self._cluster.members_changed, self))

    def _log_written(self) -> None:
        for observe in self._cluster.on_log_write:
            observe(self)

    def _views(self) -> Iterable[tuple[int, LogView]]:
        return self.log._groups.items()

    # ---- effects and crashes ----

    def effect(self) -> None:
        """Count an externally visible action, and raise KilledError if the process must crash before it."""
        if self.disk.runs_job and self.job_effects_until_crash:
            self.job_effects_until_crash -= 1
            if not self.job_effects_until_crash:
                raise KilledError
        if self.effects_until_crash:
            self.effects_until_crash -= 1
            if not self.effects_until_crash:
                raise KilledError

    def at_own_time(self, effect: Callable[[], None]) -> None:
        """Defer a visible action to the virtual time at which a long turn would really perform it."""
        self.main_thread.at_own_time(effect)

    def _change_metadata(self) -> None:
        files = self.machine.files
        files.begin("save_metadata")
        if files.capacity - files.used + files.allocated_bytes(RESERVE) < METADATA_BYTES:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        self.effect()

    def run_guarded(self, action: Callable[[], None]) -> bool:
        """Run `action` as this process, turning fatal errors into its death.  Return whether it survived."""
        try:
            self._cluster.running = self
            try:
                action()
            finally:
                self._cluster.running = None
        except KilledError:
            self._cluster.process_died(self, "killed before an effect")
        except PlantedError:
            self._cluster.process_died(self, "crashed in a planted bug")
        except RedraftError as error:
            self.found_corruption = isinstance(error, CorruptionError)
            Checker.RECOVERY.require(
                self.machine.corrupted or not self.found_corruption,
                f"the disk was not corrupted, but {error}",
            )
            self._cluster.process_died(self, f"stopped: {error}")
        else:
            Checker.RECOVERY.require(not self.node.context.miscounts, "a store differs from its counts")
        return self.alive

    # ---- inputs ----

    def submit(self, request: Request) -> None:
        self.put(CLIENTS, partial(self.node.requests.submit, request))

    def run_in_turn(self, action: Callable[[], object]) -> None:
        """Run code in the node's next turn."""
        self.put(CLIENTS, action)

    def resume(self) -> None:
        self.paused = False
        self.main_thread.resume()
        self._inbox.resume()
        self._schedule(self.machine.turn_duration_us)
        self.disk.resume()

    def put(self, source: int, action: Callable[[], object]) -> None:
        """Queue an input for the next turn (`redraft.simulation.world.inbox`)."""
        self._inbox.inputs.append((source, action))
        if not self._scheduled:
            self._schedule(self.machine.turn_duration_us)

    def _schedule(self, delay_us: int) -> None:
        self._scheduled = True
        busy_us = self.main_thread.busy_until_us - self._events.now_us
        self._events.after(max(delay_us, busy_us), self._turn)

    def _turn(self) -> None:
        self._scheduled = False
        if self.main_thread.is_busy:
            self._schedule(0)  # After a pause, a second turn may be scheduled while the first is busy.
        elif self.alive and not self.paused:
            self.run_guarded(self._take_turn)

    def _take_turn(self) -> None:
        for _source, action in self._inbox.take(reads_all=self._cluster.reads_all):
            action()
        groups, replicas = self._groups_to_check(), self.node.replicas
        following = self.node.flush() if self._server is None else self._server.cycle()
        checked = (
            replicas if groups is None else {each: replicas[each] for each in groups if each in replicas}
        )
        self._cluster.invariants.after_turn(self.number, self.semantics, checked.items())
        self._cluster.turned(self)
        busy_us = self.main_thread.end_turn()
        if busy_us:
            if self._cluster.trace is not None:
                self._cluster.trace_event(self.number, f"is busy for {busy_us // MS} ms")
            self._schedule(busy_us)
            self._watch_links(busy_us)
        elif self._inbox.inputs or following is NextFlush.NOW:
            self._schedule(self.machine.turn_duration_us)
        elif following is NextFlush.SOON:
            self._schedule(BATCH_DELAY_US)
        elif (until_ms := self.node.work.timers.due_ms) < self._timer_ms:
            self._timer_ms = until_ms
            self._events.after(max(1, math.ceil(until_ms - self.node.context.now_ms())) * MS, self._on_timer)

    def _groups_to_check(self) -> list[int] | None:
        """Return the groups with work in the coming flush, or None if all replicas are to be checked."""
        work, now_us = self.node.work, self._events.now_us
        if len(self.node.replicas) <= ALWAYS_CHECKED_MAX or now_us >= self._check_all_us:
            self._check_all_us = now_us + CHECK_ALL_US
            return None
        groups = [replica.group.group_id for replica in work.to_collect]
        return groups + [gateway.group_id for gateway in (*work.to_pump, *work.to_apply)]

    def _on_timer(self) -> None:
        """Schedule a turn because one of the node's timers is due."""
        self._timer_ms = math.inf
        if not self._scheduled:
            self._schedule(0)

    def _watch_links(self, busy_us: int) -> None:
        """Schedule the TCP user timeouts that fire if peers fill this busy process's socket buffers."""
        for timeout_ms in (transport_link.USER_TIMEOUT_MS, transport_link.BUSY_TIMEOUT_MS):
            if busy_us > timeout_ms * MS and self.machine.rng.random() < FULL_BUFFERS_PROBABILITY:
                since_us = self.main_thread.busy_since_us
                self._events.after(timeout_ms * MS, partial(self._time_out, since_us, timeout_ms))

    def _time_out(self, since_us: int, timeout_ms: int) -> None:
        if self.alive and self.main_thread.is_busy and self.main_thread.busy_since_us == since_us:
            self._cluster.network.time_out(self, timeout_ms)

    def _tick(self) -> None:
        if not self.alive:
            return
        if not (self.paused or self._tick_waits):
            self._tick_waits = True
            self.put(TIMER, self._tick_node)
        interval_ms = IDLE_TICK_MS if self.node.idle else TICK_MS
        self._events.after(interval_ms * MS, self._tick)

    def _tick_node(self) -> None:
        if self.machine.clock.ahead_us > LONG_CYCLE_S * 1000 * MS and not self._tick_delayed:
            self._tick_delayed = True  # Defer the tick by a turn, as `redraft.node.transport.reactor` does.
            self.put(TIMER, self._tick_node)
            return
        self._tick_waits = self._tick_delayed = False
        self.node.tick()
        self.node.doze_if_possible()  # Here, a dozing node still ticks as often as an idle one.
        if self.log.awaits_segment:  # The tick may have asked the log's thread for a new segment.
            self.disk.schedule()
        self._cluster.ticked(self)
        self._tick_clients()
        self.main_thread.tick(self.node.liveness.claims_version)


def _make_applier(process: Process, group: Group, view: LogView) -> Applier:
    slots, chunk_keys = group.initial_slots, process.machine.chunk_keys
    keyspace = Keyspace(SmallChunkEngine(chunk_keys) if chunk_keys else HashEngine(), slots, (0, 0, 0))
    return TimedApplier(keyspace, view, partial(process.execute_for, group.group_id))
