"""A simulated machine, and the process on it: the production node and log, which can be started and killed.

A `Machine` outlives its processes: it has the disk, the clocks and the number of starts.  A `Process` runs
one incarnation of a node.  It handles its inputs in turns, as the reactor does: first all inputs, then one
`flush`.

An effect is what others can see of a process: a change of a file, bytes sent on a link, a reply.  A crash may
happen just before any effect (`effects_until_crash`).
"""

from __future__ import annotations

import errno
import math
import os
import random
from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Protocol

from redraft.base.configuration.config import Config
from redraft.base.errors import CorruptionError, DirectoryError, RedraftError
from redraft.base.limits import TICK_MS
from redraft.commands import semantics
from redraft.node.driver import IDLE_TICK_MS
from redraft.node.flush_cycle import NextFlush
from redraft.node.hosting.replica_storage import DiskStorage, MemoryStorage, ReplicaStorage
from redraft.node.node import Node
from redraft.node.startup.known_members import KnownMembers
from redraft.node.startup.startup_state import StartupState
from redraft.node.transport import link as transport_link
from redraft.node.transport.handshake import BootstrapStage, NodeDescriptor
from redraft.node.transport.node_messages import NO_GROUP, Published
from redraft.node.transport.reactor import LONG_CYCLE_S
from redraft.raft.log_view import LogView
from redraft.raft.messages import Busy
from redraft.replica.apply import Applier
from redraft.replica.request import Request
from redraft.replica.witness import Witness
from redraft.server.execution.redirects import Redirects
from redraft.simulation.world.clock import SimulatedClock
from redraft.simulation.world.cold_reads import COLD_SHARE, ColdReads
from redraft.simulation.world.disk import FailingCalls, SimulatedFileSystem
from redraft.simulation.world.disk_tree import ENGINES, SimulatedFileTree
from redraft.simulation.world.event_queue import MS, EventQueue
from redraft.simulation.world.file_store import FileStore
from redraft.simulation.world.invariants import Invariants
from redraft.simulation.world.main_thread import MainThread
from redraft.simulation.world.metadata import SimulatedMetadata
from redraft.simulation.world.network import Link, Message, Network
from redraft.simulation.world.patching import replaced
from redraft.simulation.world.server import Server
from redraft.simulation.world.small_chunk_engine import SmallChunkEngine
from redraft.simulation.world.timed_applier import TimedApplier
from redraft.simulation.world.trace import Trace, format_message
from redraft.simulation.world.violations import Checker
from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.snapshot.store import SUFFIX_DAMAGED, SnapshotStore
from redraft.storage.snapshot.worker import Done, Job, Lane, Worker
from redraft.storage.stores.disk_store import StoreCorruptionError
from redraft.storage.wal import WalOptions, WriteAheadLog
from redraft.topology.cluster_map import ClusterMap, Group, Member
from redraft.topology.records import NodeRecord, Topology
from redraft.transactions.coordinator import Coordinator

LOG = Path("/node/log")
SNAPSHOTS = Path("/node/snapshots")
LOG_OPTIONS = WalOptions(
    segment_bytes=64 << 10,
    first_segment_bytes=32 << 10,
    reserve_bytes=8 << 10,
    bulk_sync_bytes=512,
    cache_bytes=16 << 10,
    read_bytes=64 << 10,
    threads=False,
)
CLIENTS, DISK, TIMER, KEEPALIVES = 0, -1, -2, 1_000_000
"""Sources of inputs besides the peers, which have their numbers, also added to KEEPALIVES.

The inputs of one source stay in order.
"""
METADATA_BYTES = 2 << 10
"""With less free space the metadata beside the log can't be replaced."""
BATCH_DELAY_US = 300
"""How soon a node that collects a request batch has another turn."""
ALWAYS_CHECKED_MAX = 32
"""Of a node with more replicas, only those that had work are checked after each turn."""
CHECK_ALL_US = 250 * MS
"""How often the others are."""

FULL_BUFFERS_PROBABILITY = 0.7
"""The probability that the peers of a busy node send more than its kernel buffers."""


class _Worker(Worker):
    """Reports new jobs instead of running them in a thread."""

    __slots__ = ("_files",)

    def __init__(self, files: SimulatedFileSystem) -> None:
        super().__init__(threaded=False)
        self._files = files
        files.event_fds.append(self.fileno())

    def submit(self, job: Job, done: Done, lane: Lane = Lane.MAIN) -> None:
        """Queue a job."""
        self._files.hand_over(partial(self._take, job, done, lane))

    def _take(self, job: Job, done: Done, lane: Lane) -> None:
        super().submit(job, done, lane)
        self._files.on_work()


class _Clients(Redirects):
    """In place of a front end: the part of it that follows redirects.  There are no subscribers."""

    __slots__ = ()
    over_memory = False
    held_bytes = 0

    def published(self, _message: Published) -> int:
        """See `redraft.node.runtime.context.Clients`."""
        return 0


class KilledError(BaseException):
    """The process was killed.  A BaseException, so that no handler in the node catches it."""


class PlantedError(MemoryError):
    """A scenario has planted a fatal bug in a handler."""


class ClusterHooks(Protocol):
    """What machines and processes use of `redraft.simulation.world.cluster.Cluster`."""

    events: EventQueue
    network: Network
    invariants: Invariants
    trace: Trace | None
    has_front_ends: bool
    commands_take_time: bool
    reads_all: bool
    busy_max_s: float
    on_long_entry: Callable[[Process, int, int], None]
    config: Config
    machines: dict[int, Machine]
    map: ClusterMap

    @property
    def founding(self) -> Topology: ...
    def process_died(self, process: Process, why: str) -> None: ...
    def trace_event(self, number: int, what: str) -> None: ...
    def ticked(self, process: Process) -> None: ...
    def turned(self, process: Process) -> None: ...
    def schedule_dial(self, one: int, other: int) -> None: ...
    def members_changed(self, process: Process) -> None: ...


class Machine:
    """The parts that outlive processes: disk, clocks, identity."""

    __slots__ = (
        "chunk_keys",
        "clock",
        "corrupted",
        "file_format",
        "files",
        "has_disk_engine",
        "incarnation",
        "load_fails",
        "locality",
        "member",
        "metadata",
        "number",
        "process",
        "retired",
        "rng",
        "semantics",
        "sync_latency_us",
        "turn_duration_us",
        "witness",
    )

    def __init__(self, number: int, member: Member, clock: SimulatedClock, rng: random.Random) -> None:
        self.number = number
        self.member = member
        self.locality = ""
        self.clock = clock
        self.rng = rng
        self.files = SimulatedFileTree(random.Random(rng.getrandbits(64)))
        self.turn_duration_us = rng.choice((30, 100, 300))
        """The duration of a turn; all inputs that arrive meanwhile are handled in the next one."""
        self.sync_latency_us = (50, 1000)
        """Shortest and longest duration of a write with its sync."""
        self.chunk_keys = rng.choice((0, 1, 2))
        """Keys in a chunk of a snapshot; 0: as in production."""
        self.has_disk_engine = False
        """Whether its engine writes checkpoints."""
        self.file_format = "tables"
        """Of the stores that it opens; machines with the same send each other their files."""
        self.metadata = SimulatedMetadata()
        self.witness = Witness()
        self.corrupted = False
        """Whether its disk may have other data than was written."""
        self.load_fails = False
        """Whether the next process runs out of open files when it loads its snapshots."""
        self.retired = False
        """Whether no process may be started any more."""
        self.incarnation = 0
        self.semantics = semantics.NEWEST
        """The newest semantics version of the installed release."""
        self.process: Process | None = None


class Process:
    """One incarnation of a node."""

    __slots__ = (
        "_check_all_us",
        "_cluster",
        "_disk_scheduled",
        "_events",
        "_heard_busy",
        "_inbox",
        "_members",
        "_scheduled",
        "_server",
        "_slow_turns",
        "_tick_clients",
        "_tick_delayed",
        "_tick_waits",
        "_timer_ms",
        "alive",
        "cold_reads",
        "effects_until_crash",
        "found_corruption",
        "log",
        "loses_power",
        "machine",
        "main_thread",
        "node",
        "number",
        "paused",
        "semantics",
        "worker",
    )

    cold_reads: ColdReads
    log: WriteAheadLog
    node: Node
    worker: Worker
    _tick_clients: Callable[[], object]

    def __init__(self, cluster: ClusterHooks, machine: Machine) -> None:
        """Create a process, which `start` starts."""
        self.machine = machine
        self.number = machine.number
        self.semantics = machine.semantics
        self.alive = True
        self.paused = False
        self.found_corruption = False
        """Whether it ended because it found its disk corrupt."""
        self.effects_until_crash = 0
        """It dies before the n-th effect from now on; 0: it does not."""
        self.loses_power = False
        """Whether it dies by a power cut, which loses unsynced data."""
        self._cluster = cluster
        self._server: Server | None = None
        self._events = cluster.events
        self._inbox: deque[tuple[int, Callable[[], object]]] = deque()
        self._heard_busy: dict[int, int] = {}
        """By peer: the last unread message of its keepalive thread."""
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
        self._disk_scheduled = False
        self._slow_turns = 0
        """The number of turns in which it handles only a few of the inputs that arrived during a pause."""

    def start(self) -> bool:
        """Recover from disk and run; return False if the process died meanwhile."""
        return self._run_guarded(self._start)

    def _start(self) -> None:
        cluster, machine = self._cluster, self.machine
        machine.incarnation += 1
        files, rng = machine.files, machine.rng
        files.effect = self.effect
        files.on_work = self._schedule_disk
        files.hand_over = self.at_own_time
        self.log = WriteAheadLog.open(LOG, LOG_OPTIONS, files)
        cluster.invariants.recovered(self.number, self._views())
        self.worker = _Worker(files)
        self.cold_reads = ColdReads(self._events, rng, self.run_in_turn)
        snapshots = self._open_snapshots()
        failing = (
            FailingCalls(frozenset({"open"}), errno.EMFILE, 1.0) if machine.load_fails else files.failing
        )
        machine.load_fails = False
        had_entries = {group for group, view in self._views() if view.last_index >= view.first_index}
        with replaced(files, failing=failing):
            self.node = Node(
                replace(cluster.config, locality=machine.locality) if machine.locality else cluster.config,
                self._startup_state(),
                machine.incarnation,
                _WatchedLog(self, cluster.invariants),
                machine.clock,
                store=snapshots,
                storage=self._storage(),
                rng=random.Random(rng.getrandbits(64)),
                first_start=machine.incarnation == 1,
                read_threads=self.cold_reads,
                witness=machine.witness,
            )
        Checker.RECOVERY.require(
            machine.corrupted or not any(path.endswith(SUFFIX_DAMAGED) for path in files.paths()),
            f"node {self.number} has given up a snapshot, but the disk was not corrupted",
        )
        for group, replica in self.node.replicas.items():
            Checker.RECOVERY.require(
                machine.corrupted or group not in had_entries or not replica.raft.is_uninitialized,
                f"node {self.number} has lost the state of group {group}, but the disk was not corrupted",
            )
        self.node.semantics_upgrade.newest = self.semantics
        if machine.has_disk_engine and rng.random() < COLD_SHARE:
            self.run_in_turn(partial(self.cold_reads.keep_cold, self.node))
        if cluster.has_front_ends:
            self._server = Server(self, self._events, cluster.trace)
            self._tick_clients = self._server.front.tick
            recovery, timeout_ms = self._server.front.coordinator.recovery, cluster.config.request_timeout_ms
            recovery.abandoned_ms = recovery.slow_ms = timeout_ms / 5  # shorter than in production too
            recovery.kept_ms = timeout_ms * 2
        else:
            clients = self.node.api.clients = _Clients(Coordinator(self.node.api))
            self._tick_clients = clients.retry
        self.node.heartbeat.on_claims = self.main_thread.tick
        self.node.topology.changed = self._topology_changed
        self._schedule_disk()
        self._events.after(rng.randrange(TICK_MS * MS), self._tick)

    def _storage(self) -> ReplicaStorage:
        if not self.machine.has_disk_engine:
            return MemoryStorage(partial(_make_applier, self))
        memory_bytes, files = self._cluster.config.engine_memory_bytes, self.machine.files
        return DiskStorage(
            ENGINES / "tables", self._open_store, self.worker, memory_bytes=memory_bytes, files=files
        )

    def _open_store(self, path: Path) -> FileStore:
        try:
            return FileStore(self.machine.files, path, self.machine.file_format, self._open_store)
        except StoreCorruptionError as error:  # its files may have come from any machine
            is_expected = any(machine.corrupted for machine in self._cluster.machines.values())
            Checker.RECOVERY.require(is_expected, f"no disk was corrupted, but at node {self.number} {error}")
            raise

    def _open_snapshots(self) -> SnapshotStore:
        try:
            return SnapshotStore(SNAPSHOTS, self.machine.files, self.worker)
        except OSError as error:  # as `redraft.cli.serve.wiring` does
            raise DirectoryError(f"The snapshots can't be opened: {error.strerror}.") from error

    def _startup_state(self) -> StartupState:
        """Return what the node knows at its start: the initial topology, and its metadata on disk."""
        first, metadata = self._cluster.map, self.machine.metadata
        metadata.effect = self._change_metadata
        member = self.machine.member
        founding = self._cluster.founding
        known_members = KnownMembers(first.cluster_id, member.address, founding, first.members)
        if metadata.topology is not None:
            known_members.update(metadata.topology)
        ports = (member.primary_port, member.replica_port, member.peer_port)
        return StartupState(self.number, founding, known_members, metadata, ports)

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
        """Its front end, in a cluster that has them."""
        assert self._server is not None
        return self._server

    def close_connections(self) -> None:
        """Close the sockets of its clients and drop its tasks, as it has ended."""
        if self._server is not None:
            self._server.close()
        if hasattr(self, "node"):  # It may have died while it started.
            self.node.context.scheduler.close()

    def execute_for(self, group: int, index: int, duration_ms: int) -> None:
        """Be busy with a command, on this machine shorter or longer than on others."""
        if self._cluster.commands_take_time:
            if index:
                self._cluster.on_long_entry(self, group, index)
            self.main_thread.work(int(duration_ms * MS * self.machine.rng.choice((0.3, 0.8, 1.0, 3.0))))

    @property
    def is_away(self) -> bool:
        """Whether it handles no inputs at present."""
        return self.paused or self.main_thread.is_busy

    def wanted_links(self) -> set[int]:
        """Return the nodes to which this one wants a link."""
        return {member.node_id for member in self.node.topology.known_members.members()}

    def _topology_changed(self) -> None:
        if self._members != (members := self.node.topology.current.nodes):
            self._members = members
            self._events.after(0, partial(self._cluster.members_changed, self))

    def _views(self) -> Iterable[tuple[int, LogView]]:
        return self.log._groups.items()

    # ---- effects and crashes ----

    def effect(self) -> None:
        """Called before each effect; raises KilledError if the process is to die here."""
        if self.effects_until_crash:
            self.effects_until_crash -= 1
            if not self.effects_until_crash:
                raise KilledError

    def at_own_time(self, effect: Callable[[], None]) -> None:
        """Let others see an effect when the current turn, which may take long, has come to it."""
        self.main_thread.at_own_time(effect)

    def _change_metadata(self) -> None:
        files = self.machine.files
        files.begin("save_metadata")
        if files.capacity - files.used < METADATA_BYTES:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        self.effect()

    def _run_guarded(self, action: Callable[[], None]) -> bool:
        """Run code of this process; return False if the process died."""
        try:
            action()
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
        return self.alive

    # ---- inputs ----

    def receive(self, link: Link, messages: list[Message]) -> None:
        """Handle messages that the peer sent on its end of a link."""
        self._put(link.here.number, partial(self._take, link, messages))

    def receive_outside_link(self, sender: int, message: Message) -> None:
        """Handle a Raft message that arrived outside the order of a link."""
        self._put(sender, partial(self._take_stray, sender, message))

    def receive_keepalive(self, link: Link, claims_version: int) -> None:
        """Handle a message of a busy peer's keepalive thread.  Of several that wait the last one counts."""
        sender = link.here.number
        if sender not in self._heard_busy:
            self._put(KEEPALIVES + sender, partial(self._take_keepalive, link))
        self._heard_busy[sender] = claims_version

    def link_up(self, link: Link) -> None:
        """Handle a new link; `link` is this end of it."""
        self._put(link.there.number, partial(self._take_up, link))

    def link_down(self, link: Link) -> None:
        """Handle a broken link."""
        self._put(link.there.number, partial(self._take_down, link))

    def submit(self, request: Request) -> None:
        """Handle a client's request."""
        self._put(CLIENTS, partial(self.node.requests.submit, request))

    def run_in_turn(self, action: Callable[[], object]) -> None:
        """Run code in the node's next turn."""
        self._put(CLIENTS, action)

    def resume(self) -> None:
        """Continue after a pause."""
        self.paused = False
        self.main_thread.resume()
        self._slow_turns = self.machine.rng.choice((1, 2, 4))
        self._schedule(self.machine.turn_duration_us)
        if self._disk_scheduled:
            self._disk_scheduled = False
            self._schedule_disk()

    def _put(self, source: int, action: Callable[[], object]) -> None:
        self._inbox.append((source, action))
        if not self._scheduled:
            self._schedule(self.machine.turn_duration_us)

    def _schedule(self, delay_us: int) -> None:
        self._scheduled = True
        busy_us = self.main_thread.busy_until_us - self._events.now_us
        self._events.after(max(delay_us, busy_us), self._turn)

    def _turn(self) -> None:
        self._scheduled = False
        if self.main_thread.is_busy:
            self._schedule(0)  # after a pause there may be two events
        elif self.alive and not self.paused:
            self._run_guarded(self._take_turn)

    def _take_turn(self) -> None:
        inbox = self._inbox
        for _source, action in self._take_inputs():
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
        elif inbox or following is NextFlush.NOW:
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
        """Take a turn for a timer of the node."""
        self._timer_ms = math.inf
        if not self._scheduled:
            self._schedule(0)

    def _watch_links(self, busy_us: int) -> None:
        """Let kernels break the links to this busy process in time, if its peers send more than fits."""
        for timeout_ms in (transport_link.USER_TIMEOUT_MS, transport_link.BUSY_TIMEOUT_MS):
            if busy_us > timeout_ms * MS and self.machine.rng.random() < FULL_BUFFERS_PROBABILITY:
                since_us = self.main_thread.busy_since_us
                self._events.after(timeout_ms * MS, partial(self._time_out, since_us, timeout_ms))

    def _time_out(self, since_us: int, timeout_ms: int) -> None:
        if self.alive and self.main_thread.is_busy and self.main_thread.busy_since_us == since_us:
            self._cluster.network.time_out(self, timeout_ms)

    def _take_inputs(self) -> list[tuple[int, Callable[[], object]]]:
        """Return the inputs of this turn: sources come in any order, and sometimes only a part is handled."""
        taken, rng = list(self._inbox), self.machine.rng
        self._inbox.clear()
        if len(taken) < 2:
            return taken
        if self._cluster.reads_all:
            return sorted(taken, key=lambda item: item[0] == TIMER)
        if rng.random() < 0.5:
            order: dict[int, float] = {}
            for source, _action in taken:
                order.setdefault(source, rng.random())
            taken.sort(key=lambda item: order[item[0]])
        slow, self._slow_turns = self._slow_turns > 0, max(self._slow_turns - 1, 0)
        if rng.random() < (0.8 if slow else 0.4):
            count = rng.randrange(1, len(taken))
            if slow or rng.random() < 0.5:
                first = taken[0][0]
                of_first = next((at for at, item in enumerate(taken) if item[0] != first), len(taken))
                count = rng.randint(1, of_first)
            self._inbox.extend(taken[count:])
            del taken[count:]
        return taken

    def _take(self, link: Link, messages: list[Message]) -> None:
        node, trace, sender = self.node, self._cluster.trace, link.here.number
        self._cluster.network.links[self.number, sender].peer_is_busy = False
        for group, message in messages:
            if node.links.link_id(sender) != link.link_id:
                return
            if trace is not None:
                self._trace_message(trace, sender, group, message, "")
            node.on_frame(sender, group, message)

    def _take_keepalive(self, link: Link) -> None:
        sender = link.here.number
        claims_version = self._heard_busy.pop(sender)
        here = self._cluster.network.links[self.number, sender]
        if self.node.links.link_id(sender) == link.link_id == here.link_id:
            here.peer_is_busy = True
            if self._cluster.trace is not None:
                self._cluster.trace.line(f"n{sender} -> n{self.number}", f"Busy {claims_version}")
            self.node.on_frame(sender, NO_GROUP, Busy(claims_version))

    def _take_stray(self, sender: int, message: Message) -> None:
        if self._cluster.trace is not None:
            self._trace_message(self._cluster.trace, sender, *message, " (out of order)")
        self.node.on_frame(sender, *message)

    def _trace_message(self, trace: Trace, sender: int, group: int, message: Any, note: str) -> None:
        of_group = f" g{group}" if group != NO_GROUP else ""
        trace.line(f"n{sender} -> n{self.number}", f"{format_message(message)}{of_group}{note}")

    def _take_up(self, link: Link) -> None:
        if not link.closed:
            link.is_up = True
            self.node.on_link_up(link.there.number, link)

    def _take_down(self, link: Link) -> None:
        peer = link.there.number
        if self.node.links.link_id(peer) == link.link_id:
            self.node.on_link_down(peer)
        self._cluster.schedule_dial(self.number, peer)

    def _tick(self) -> None:
        if not self.alive:
            return
        if not (self.paused or self._tick_waits):
            self._tick_waits = True
            self._put(TIMER, self._tick_node)
        interval_ms = IDLE_TICK_MS if self.node.idle else TICK_MS
        self._events.after(interval_ms * MS, self._tick)

    def _tick_node(self) -> None:
        if self.machine.clock.ahead_us > LONG_CYCLE_S * 1000 * MS and not self._tick_delayed:
            self._tick_delayed = True  # until the next turn, as in `redraft.node.transport.reactor`
            self._put(TIMER, self._tick_node)
            return
        self._tick_waits = self._tick_delayed = False
        self.node.tick()
        self.node.doze_if_possible()  # but it ticks as often as an idle node
        if self.log.awaits_segment:  # a tick may have given the log's thread more to do for it
            self._schedule_disk()
        self._cluster.ticked(self)
        self._tick_clients()
        self.main_thread.tick(self.node.liveness.claims_version)

    # ---- the disk ----

    def _schedule_disk(self) -> None:
        if not self._disk_scheduled:
            self._disk_scheduled = True
            low, high = self.machine.sync_latency_us
            self._events.after(self.machine.rng.randrange(low, high), self._disk)

    def _disk(self) -> None:
        if self.alive and not self.paused:
            self._disk_scheduled = False
            self._run_guarded(self._step_disk)

    def _step_disk(self) -> None:
        self.log.step()
        self._put(DISK, self.node.on_durable)
        if self.worker.step():
            self._put(DISK, self.worker.take_done)
        if self.log.disk_full or self.worker.busy:
            self._schedule_disk()


class _WatchedLog:
    """The node's log, as the node sees it; reports to the invariants what is flushed and durable."""

    __slots__ = (
        "_invariants",
        "_log",
        "_process",
        "_sequence",
        "free_bytes",
        "group",
        "has_group",
        "has_reserved_room",
        "has_room",
        "uncache",
    )

    def __init__(self, process: Process, invariants: Invariants) -> None:
        self._process = process
        self._invariants = invariants
        self._log = process.log
        self._sequence = -1
        self.group = process.log.group
        self.has_group = process.log.has_group
        self.free_bytes = process.log.free_bytes
        self.has_reserved_room = process.log.has_reserved_room
        self.has_room = process.log.has_room
        self.uncache = process.log.uncache

    def flush(self) -> int:
        """Flush pending writes."""
        views = self._views_to_check()
        self._sequence = self._log.flush()
        self._invariants.flushed(self._process.number, self._sequence, views)
        return self._sequence

    def maintain(self, now_ms: float) -> None:
        """Let the log do its maintenance, which may flush pending writes."""
        before, views = self._log.sequence, self._views_to_check()
        self._log.maintain(now_ms)
        if self._log.sequence != before:
            self._sequence = self._log.sequence
            self._invariants.flushed(self._process.number, self._sequence, views)

    def _views_to_check(self) -> Iterable[tuple[int, LogView]]:
        """Of many logs those with pending records, unless some were written without a call from here."""
        log = self._log
        if len(log._groups) <= ALWAYS_CHECKED_MAX or log.sequence != self._sequence:
            return self._process._views()
        return [(group, log.group(group)) for group in log._batch.groups()]

    def take_durable(self) -> int:
        """Return the last durable sequence."""
        sequence = self._log.take_durable()
        self._invariants.durable(self._process.number, sequence)
        return sequence


def _make_applier(process: Process, group: Group, view: LogView) -> Applier:
    slots, chunk_keys = group.initial_slots, process.machine.chunk_keys
    keyspace = Keyspace(SmallChunkEngine(chunk_keys) if chunk_keys else HashEngine(), slots, (0, 0, 0))
    return TimedApplier(keyspace, view, partial(process.execute_for, group.group_id))
