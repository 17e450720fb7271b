"""Drives nodes in lockstep, in an order drawn from a seed.  Time moves only when the test says so.

The nodes are assembled as the simulator's are, from its clocks, logs, files, metadata and workers.  Links are
first-in-first-out and lose what is under way when they are cut; a crash loses what was not synced.
"""

from __future__ import annotations

import math
import random
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from redraft.base.address import Address
from redraft.base.configuration.config import Config
from redraft.base.histogram import Histogram
from redraft.base.limits import TICK_MS
from redraft.base.resp import encode_request
from redraft.base.timing import UNKNOWN_TIMING
from redraft.commands.semantics import NEWEST
from redraft.node.flush_cycle import NextFlush
from redraft.node.hosting.replica_storage import MemoryStorage, ReplicaStorage
from redraft.node.node import Node
from redraft.node.runtime.questions import topology_question
from redraft.node.startup.startup_state import StartupState
from redraft.replica.request import Request
from redraft.replica.topology_applier import reason_of, topology_of
from redraft.simulation.core.memory_log import MemoryLog
from redraft.simulation.world.clock import SimulatedClock
from redraft.simulation.world.disk_threads import SteppedWorker
from redraft.simulation.world.event_queue import MS, EventQueue
from redraft.simulation.world.metadata import SimulatedMetadata
from redraft.simulation.world.stand_ins import bare_node, startup_state_of
from redraft.storage.snapshot.store import SnapshotStore
from redraft.storage.snapshot.worker import Lane, Worker
from redraft.topology.cluster_map import Member, initial_map
from redraft.topology.state import Command, Join, initial_topology
from tests.support.storage.faulty_file_system import FaultyFileSystem


class RecordedRequest(Request):
    """A client's request that keeps its replies."""

    __slots__ = ("replies",)

    def __init__(
        self, group: int, commands: Sequence[Sequence[bytes]], *, write: bool, proto: int = 2
    ) -> None:
        super().__init__(group, b"".join(map(encode_request, commands)), len(commands), proto, write)
        self.replies: list[bytes] | None = None

    def complete(self, replies: list[bytes]) -> None:
        assert self.replies is None, "a request is answered once"
        assert len(replies) == self.count
        self.replies = replies


class Disk:
    """The shared log of one node; `sync` makes durable what was flushed."""

    disk_bytes = live_bytes = 0
    sync_times = Histogram

    def __init__(self) -> None:
        self.groups: dict[int, MemoryLog] = {}
        self.full = False
        self.room = math.inf
        """The size of the largest entry that fits."""
        self.has_reserve = True
        """Whether a full log still has some of its own reserve."""
        self.stuck = False
        """Nothing becomes durable any more."""
        self.is_muted = False
        self.uncached: dict[int, int] = {}
        self.sequence = self.durable = 0
        self._flushed: dict[MemoryLog, int] = {}

    def group(self, gid: int) -> MemoryLog:
        return self.groups.get(gid) or self.groups.setdefault(gid, MemoryLog())

    def has_group(self, gid: int) -> bool:
        return gid in self.groups

    def flush(self) -> int:
        self.sequence += 1
        self._flushed = {log: log.flush() for log in self.groups.values()}
        return self.sequence

    @property
    def works(self) -> bool:
        """Whether something will become durable."""
        return self.durable != self.sequence and not self.stuck

    def sync(self) -> bool:
        if not self.works:
            return False
        for log, position in self._flushed.items():
            log.sync(position)
        self.durable = self.sequence
        return True

    def mute(self) -> None:
        self.is_muted = True

    def take_durable(self) -> int:
        self.is_muted = False
        return self.durable

    def progress(self) -> tuple[int, int, int]:
        return self.durable, self.sequence, 0

    def has_room(self, size: int) -> bool:
        return not self.full and size <= self.room

    def shortage_errno(self) -> int:
        return 0

    def free_bytes(self) -> int | None:
        return None

    def has_reserved_room(self, _size: int) -> bool:
        return self.has_reserve

    def maintain(self, _now_ms: float) -> None:
        """Nothing to collect."""

    def uncache(self, group: int, index: int) -> None:
        self.uncached[group] = index

    def crash(self) -> None:
        self.groups = {gid: log.crash(0) for gid, log in self.groups.items()}
        self.sequence = self.durable = 0
        self.is_muted = False


class Link:
    """One direction of a connection."""

    queued_bytes = 0
    ip = "192.0.2.1"
    release = "9.9.9"
    semantics = NEWEST

    def __init__(self, session: int, incarnation: int = 1, timing=UNKNOWN_TIMING) -> None:
        self.link_id, self.incarnation, self.timing = session, incarnation, timing
        self.closed = False
        self.queue: deque[tuple[int, Any]] = deque()

    def send(self, group: int, message: Any) -> None:
        if not self.closed:
            self.queue.append((group, message))

    def flush(self) -> None:
        """Everything sent is on the network at once."""


def member_of(number: int) -> Member:
    """Return a node's member record."""
    return Member(
        number, f"{number:040x}", "127.0.0.1", 7000 + number, 8000 + number, 9000 + number, 17000 + number
    )


@dataclass
class Cluster:
    """Nodes 1..n; `settings` go into each Config.  The controller is off unless they say otherwise."""

    size: int = 3
    groups: int = 1
    seed: int = 1
    settings: dict[str, Any] = field(default_factory=dict)
    cluster_id = "in memory"

    def __post_init__(self) -> None:
        self._events = EventQueue()
        self.now = 1000.0
        self.rng = random.Random(self.seed)
        self.disks: dict[int, Disk] = {}
        self.clocks: dict[int, SimulatedClock] = {}
        self.memories: dict[int, SimulatedMetadata] = {}
        self.snapshot_files: dict[int, FaultyFileSystem] = {}
        self.incarnations: dict[int, int] = {}
        for number in range(1, self.size + 1):
            self._add_machine(number)
        self.nodes: dict[int, Node] = {}
        self.workers: dict[int, Worker] = {}
        self.links: dict[tuple[int, int], Link] = {}
        self.cut: set[frozenset[int]] = set()
        self.paused: set[int] = set()
        self.sessions = 0
        ports = [Address("127.0.0.1", 7000 + number) for number in self.disks]
        members = [member_of(number) for number in self.disks]
        settings = {"controller": False, **self.settings}
        self.config = Config(listen=ports[0], cluster=tuple(ports), groups=self.groups, **settings)
        self.map = initial_map(
            self.cluster_id, members, groups=self.groups, replication_factor=self.config.replication_factor
        )
        for number in self.disks:
            self.start(number)

    def _add_machine(self, number: int) -> None:
        self.disks[number] = Disk()
        self.clocks[number] = SimulatedClock(self._events, uptime_ms=self.now, rate=1.0, offset_ms=0.0)
        self.memories[number] = SimulatedMetadata()
        self.snapshot_files[number] = FaultyFileSystem(self.seed + number)
        self.incarnations[number] = 0

    # ---- what happens to nodes ----

    def start(self, number: int) -> Node:
        node = self.boot(number)
        for other in self.nodes:
            if other != number:
                self.connect(number, other)
        return node

    def boot(self, number: int) -> Node:
        """Start a node that has no links yet."""
        self.incarnations[number] += 1
        worker = self.workers[number] = SteppedWorker(self.snapshot_files[number])
        node = self.nodes[number] = bare_node(
            self.config,
            self.standing(number),
            self.incarnations[number],
            self.disks[number],
            self.clocks[number],
            store=SnapshotStore(Path("/snapshots"), self.snapshot_files[number], worker),
            storage=self.states(number, worker),
            rng=random.Random(self.rng.random()),
        )
        return node

    def states(self, _number: int, _worker: Worker) -> ReplicaStorage:
        """Return the storage of a node's replicas: in memory."""
        return MemoryStorage()

    def standing(self, number: int) -> StartupState:
        """Return what a node knows of its cluster when it starts."""
        founding = initial_topology(self.map, self.config.replication_factor)
        return startup_state_of(member_of(number), self.map, founding, self.memories[number])

    def join(self, at: int) -> int:
        """Add a node to the cluster through a member, and start it; returns its number."""
        number = max(self.disks) + 1
        new = member_of(number)
        command = Join(new.hex_id, new.host, new.client_port, 0, 0, 0)
        while reason_of(reply := self.change(at, command)) is not None:
            self.run(500)
        self._add_machine(number)
        self.memories[number].topology = topology_of(reply)
        self.start(number)
        return number

    def change(self, at: int, command: Command) -> bytes:
        """Send a command to the topology group through a node, and let time pass until it is answered."""
        replies: list[bytes] = []
        self.nodes[at].requests.submit(topology_question(command, replies.append))
        assert self.run(20_000, until=lambda: bool(replies)), "no answer"
        return replies[0]

    def crash(self, number: int) -> None:
        """kill -9 and a power cut: what was not synced is gone, links break."""
        self.nodes.pop(number).close()
        self.disks[number].crash()
        self.snapshot_files[number].cut_power()
        for other in list(self.nodes):
            self.disconnect(number, other)

    def connect(self, one: int, other: int) -> None:
        if frozenset((one, other)) in self.cut:
            return
        self.sessions += 1
        for sender, receiver in ((one, other), (other, one)):
            self.links[sender, receiver] = Link(
                self.sessions, self.incarnations[receiver], self.nodes[receiver].context.config.timing
            )
        for sender, receiver in ((one, other), (other, one)):
            self.nodes[sender].on_link_up(receiver, self.links[sender, receiver])

    def disconnect(self, one: int, other: int) -> None:
        for sender, receiver in ((one, other), (other, one)):
            if self.links.pop((sender, receiver), None) is not None and sender in self.nodes:
                self.nodes[sender].on_link_down(receiver)

    def partition(self, one: int, other: int) -> None:
        self.cut.add(frozenset((one, other)))
        self.disconnect(one, other)

    def silence(self, one: int, other: int) -> None:
        """Lose all messages between two nodes from now on; their links stay up."""
        for sender, receiver in ((one, other), (other, one)):
            link = self.links[sender, receiver]
            link.closed = True
            link.queue.clear()

    def heal(self) -> None:
        pairs, self.cut = self.cut, set()
        for pair in pairs:
            one, other = sorted(pair)
            if one in self.nodes and other in self.nodes:
                self.connect(one, other)

    # ---- time ----

    @property
    def now(self) -> float:
        """The true time in milliseconds, which the nodes' clocks follow to the microsecond."""
        return self._now

    @now.setter
    def now(self, now_ms: float) -> None:
        self._now, self._events.now_us = now_ms, math.ceil(now_ms * MS)

    def settle(self, until: Callable[[], bool] = lambda: False) -> None:
        """Deliver and sync until nothing is left to do or `until` holds, in an order drawn from the seed."""
        for _ in range(10_000):
            moved = False
            numbers = [number for number in self.nodes if number not in self.paused]
            self.rng.shuffle(numbers)
            for number in numbers:
                moved |= self._turn(number)
                if until():
                    return
            if not moved:
                return
        raise AssertionError("the cluster never comes to rest")

    def _turn(self, number: int) -> bool:
        node = self.nodes[number]
        moved = False
        incoming = [link for link in self.links.items() if link[0][1] == number]
        self.rng.shuffle(incoming)
        for (sender, _), link in incoming:
            for _ in range(self.rng.randrange(len(link.queue) + 1)):
                group, message = link.queue.popleft()
                node.on_frame(sender, group, message)
                moved = True
        if self.rng.random() < 0.5 and self.disks[number].sync():
            if not self.disks[number].is_muted:
                node.on_durable()
            moved = True
        if self.rng.random() < 0.5 and self.workers[number].step():
            self.workers[number].take_done()
            moved = True
        saves = self.workers[number]._jobs[Lane.METADATA]
        if not saves.empty():  # This lane goes on even if a test holds up the others.
            self.workers[number]._run_job(*saves.get())
            self.workers[number].take_done()
            moved = True
        moved |= node.flush() is NextFlush.NOW or not saves.empty()
        return moved or self.disks[number].works or self._has_messages()

    def _has_messages(self) -> bool:
        return any(pair[1] not in self.paused for pair, link in self.links.items() if link.queue)

    def run(self, duration_ms: float, *, until: Callable[[], bool] = lambda: False) -> bool:
        """Let time pass, tick by tick; stop early when `until` holds, and return whether it does."""
        end = self.now + duration_ms
        while self.now < end:
            self.now += TICK_MS
            for number in list(self.nodes):
                if number not in self.paused:
                    self.nodes[number].tick()
            self.settle()
            if until():
                return True
        return until()

    def catch(self, within_ms: float, until: Callable[[], bool]) -> bool:
        """Let time pass up to the turn in which `until` holds; return whether it does."""
        end = self.now + within_ms
        while not until() and self.now < end:
            self.now += TICK_MS
            for number in list(self.nodes):
                if number not in self.paused:
                    self.nodes[number].tick()
            self.settle(until)
        return until()

    # ---- what tests ask ----

    def leader(self, group: int = 1) -> int:
        """The living node that leads with the highest term, 0 if none."""
        led = [
            (node.replicas[group].raft.term, number)
            for number, node in self.nodes.items()
            if group in node.replicas and node.leaders.leads(group)
        ]
        return max(led)[1] if led else 0

    def elect(self) -> None:
        """Let time pass until every group has a leader that takes requests on every node."""
        assert self.run(20_000, until=lambda: all(node.ready for node in self.nodes.values())), "no leader"

    def ask(
        self, number: int, *commands: Sequence[bytes], write: bool, group: int = 1, proto: int = 2
    ) -> RecordedRequest:
        """Submit a request at a node, without waiting."""
        request = RecordedRequest(group, commands, write=write, proto=proto)
        self.nodes[number].requests.submit(request)
        return request

    def call(
        self,
        number: int,
        *commands: Sequence[bytes],
        write: bool,
        group: int = 1,
        within_ms: float = 20_000,
    ) -> list[bytes]:
        """Submit a request at a node and let time pass until it is answered."""
        request = self.ask(number, *commands, write=write, group=group)
        assert self.run(within_ms, until=lambda: request.replies is not None), "no answer"
        assert request.replies is not None
        return request.replies


def elected_cluster() -> Cluster:
    cluster = Cluster()
    cluster.elect()
    cluster.run(200)
    return cluster


def follower(cluster: Cluster) -> int:
    return min(set(cluster.nodes) - {cluster.leader()})


def leave_room(node: Node, size: int) -> None:
    """Let a node find this much room on its disk.  With 0, it is short."""
    node.room._set_room(size, 1)
