"""A simulated cluster: machines, the network between them, and the processes that run on them.

Each node has its own `Machine`, with its own disk and clocks.  Nodes that join as additional processes on
another node's computer (`redraft server --processes`) share only its power supply.

The cluster only provides mechanisms.  `faults` decides what fails and when, and `workloads` what clients do.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import cached_property, partial
from typing import Any

from msgspec import structs

from redraft.accel.keepalive import BUSY_MAX_S
from redraft.base.address import Address
from redraft.base.configuration.config import Config
from redraft.commands import semantics
from redraft.node.node import Node
from redraft.node.startup.initial_cluster import gathered_slots
from redraft.node.transport.handshake import Purpose, RefusalKind
from redraft.simulation.world.clock import DRIFT, SimulatedClock
from redraft.simulation.world.event_queue import MS, EventQueue
from redraft.simulation.world.invariants import Invariants
from redraft.simulation.world.machine import Machine, Process
from redraft.simulation.world.network import Endpoint, Network
from redraft.simulation.world.trace import Trace
from redraft.topology.cluster_map import ClusterMap, Member, initial_map
from redraft.topology.records import Gathering, Topology
from redraft.topology.slots import owner_table
from redraft.topology.state import initial_topology

SLOTS = 64
"""The number of slots that each group owns, unless a run needs all slots to be served."""
RESET_US = (0, 2 * MS)
"""The range of delays before a node notices a peer's death, if the peer's kernel resets the connection."""
SILENCE_US = (0, 800 * MS)
"""The range of delays before a node notices the death of a peer that simply goes silent."""

OTHER_FORMAT_SHARE = 0.2
"""The fraction of disk engines that use a different file format, and can't exchange files with the rest."""
UPGRADE_PROBABILITY = 0.5
"""The probability that a restart installs the newest release."""


class Cluster:
    """A simulated cluster whose nodes are numbered from 1.

    `settings` apply to every node, and the controller is off unless they turn it on.  With `all_slots`, every
    slot has an owner, as commands like FLUSHALL require.  With `is_gathered`, all groups but the first have a
    single slot.  `disk_engines` is the fraction of machines that use a disk engine.
    """

    def __init__(
        self,
        seed: int,
        *,
        nodes: int,
        groups: int,
        all_slots: bool = False,
        is_gathered: bool = False,
        wrong_clocks: Mapping[int, float] | None = None,
        disk_engines: float = 0.0,
        settings: dict[str, Any] | None = None,
        trace: Callable[[str], None] | None = None,
    ) -> None:
        self.events = EventQueue()
        self.rng = random.Random(seed)
        self._releases = random.Random(seed * 3 + 1)  # Upgrades must not perturb the other draws.
        self.invariants = Invariants()
        self.invariants.is_dropped = self._is_dropped
        self.invariants.has_discarded = lambda number, group: self.machines[number].metadata.has_discarded(
            group
        )
        self.trace = Trace(self.events, trace) if trace is not None else None
        self.network = Network(self.events, random.Random(self.rng.getrandbits(64)), self._message_sent)
        self.on_start: list[Callable[[Process], None]] = []
        """Callbacks that receive each new process before its `Node` is created."""
        self.on_death: list[Callable[[Process], None]] = []
        self.on_tick: list[Callable[[Process], None]] = []
        self.on_turn: list[Callable[[Process], None]] = []
        self.on_log_write: list[Callable[[Process], None]] = []
        self.on_message: list[Callable[[int, int, int, Any], None]] = []
        """Callbacks that receive (sender, receiver, group, message) before a message is queued."""
        self.on_long_entry: Callable[[Process, int, int], None] = lambda _process, _group, _index: None
        self.founding_semantics = semantics.NEWEST
        self.has_front_ends = False
        """Whether processes serve RESP connections, rather than only accepting `Request` objects."""
        self.has_reserves = False
        """Whether nodes keep a reserve on their disks.  Without one, a full disk stops the log at once."""
        self.commands_take_time = True
        """Whether long commands keep nodes busy (`redraft.simulation.world.timed_applier`)."""
        self.reads_all = False
        """Whether nodes handle all pending input before a tick, as the real reactor normally does."""
        self.busy_max_s = BUSY_MAX_S
        """How long a node may be busy before its keepalives end; less than in production in some runs."""
        self.wrong_clocks = wrong_clocks
        self.drift = 0.0 if wrong_clocks == {} else DRIFT
        """How far a monotonic clock may run off."""
        self.clock_jumps, self.jumped_ms = 0, 0.0
        """How often all wall clocks have jumped together, and how far in all."""
        self.frozen_ms = 0.0
        """How long monotonic clocks have stood still in all."""
        self.disk_engines = disk_engines
        self.process_starts = 0
        self.running: Process | None = None
        """The process whose code is being executed."""
        self.fault_site = 0
        """The machine with the latest fault, which clients prefer to read from."""
        numbers = range(1, nodes + 1)
        ports = tuple(Address("127.0.0.1", 7000 + number) for number in numbers)
        chosen = {"controller": False, **(settings or {})}
        self.config = Config(listen=ports[0], cluster=ports, groups=groups, **chosen)
        whole = initial_map(
            "bottle",
            [replace(member_at(number), node_id=number) for number in numbers],
            groups=groups,
            replication_factor=self.config.replication_factor,
        )
        self.map, self._is_gathered = _laid_out(whole, all_slots, is_gathered), is_gathered
        self.machines = {number: self._machine(number, member_at(number)) for number in numbers}
        self._dialing: set[tuple[int, int]] = set()

    @cached_property
    def founding(self) -> Topology:
        """The cluster's initial topology, before the topology group has applied any entry."""
        topology = initial_topology(self.map, self.config.replication_factor)
        if self._is_gathered:
            topology = structs.replace(topology, stored_gathering=Gathering(home=1))
        return topology

    def _machine(self, number: int, member: Member) -> Machine:
        rng = random.Random(self.rng.getrandbits(64))
        clock = SimulatedClock(
            self.events,
            uptime_ms=rng.uniform(1000, 1_000_000),
            rate=rng.uniform(1 - self.drift, 1 + self.drift),
            offset_ms=rng.choice((0.0, rng.uniform(-500, 500))),
        )
        if self.wrong_clocks is not None:
            clock.offset_ms = self.wrong_clocks.get(number, 0.0) + self.jumped_ms
        machine = Machine(number, replace(member, node_id=number), clock, rng)
        draw = rng.random()
        machine.has_disk_engine = draw < self.disk_engines
        if draw < OTHER_FORMAT_SHARE * self.disk_engines:
            machine.file_format = "other tables"
        return machine

    def _message_sent(self, sender: Endpoint, peer: int, group: int, message: Any) -> None:
        self.invariants.sent(sender.number, peer, group, message)
        for observe in self.on_message:
            observe(sender.number, peer, group, message)

    # ---- processes ----

    @property
    def processes(self) -> list[Process]:
        """The running processes, in the order of their numbers."""
        return [machine.process for machine in self.machines.values() if machine.process is not None]

    def node(self, number: int) -> Node | None:
        """Return a node, or None while it is down."""
        process = self.machines[number].process
        return process.node if process is not None else None

    def add(self, number: int, member: Member, topology: Topology, beside: int = 0) -> None:
        """Start a newly joined node.  Unless `beside` is 0, it shares a computer with that node."""
        if beside:
            self.invariants.first_process[number] = self.invariants.first_process.get(beside, beside)
        machine = self.machines[number] = self._machine(number, member)
        machine.metadata.topology = topology
        self.start(number)

    def sharing_power(self, number: int) -> list[int]:
        """Return all nodes that run on the same computer as node `number`, including that node."""
        first = self.invariants.first_process
        return [each for each in self.machines if first.get(each, each) == first.get(number, number)]

    def lose_machine(self, number: int) -> None:
        """Cut a machine's power, and never start it again."""
        machine = self.machines[number]
        machine.retired = True
        self.trace_event(number, "is lost for good")
        if machine.process is not None:
            self.kill(number, power=True)

    @property
    def usable_machines(self) -> list[Machine]:
        """The machines that haven't been permanently lost or removed."""
        return [machine for machine in self.machines.values() if not machine.retired]

    def start(self, number: int, *, effects_until_crash: int = 0, power: bool = False) -> bool:
        """Start a node's process; return False if it died while it started."""
        machine = self.machines[number]
        assert machine.process is None
        if machine.incarnation and self._releases.random() < UPGRADE_PROBABILITY:
            machine.semantics = semantics.NEWEST
        process = machine.process = Process(self, machine)
        process.effects_until_crash, process.loses_power = effects_until_crash, power
        self.process_starts += 1
        self.trace_event(number, f"starts as incarnation {machine.incarnation + 1}")
        for observe in self.on_start:
            observe(process)
        if not process.start():
            return False
        for other in self.machines:
            if other != number:
                self.schedule_dial(number, other)
        return True

    def kill(self, number: int, *, power: bool) -> None:
        """Kill a process now, with or without a power cut."""
        process = self.machines[number].process
        assert process is not None
        process.loses_power = power
        self.process_died(process, "killed")

    def process_died(self, process: Process, why: str) -> None:
        """Clean up after a process that has ended."""
        machine, number = process.machine, process.number
        process.alive = False
        process.main_thread.end()
        process.close_connections()
        machine.process = None
        reverted = machine.files.crash(power=process.loses_power)
        if process.loses_power:
            machine.crash_marker.reset(machine.clock.wall_ms())
            machine.metadata.wall_offset_ms = None
        silent = process.loses_power and self.rng.random() < 0.5
        event = f"power cut, {reverted} sectors reverted" if process.loses_power else why
        self.trace_event(number, event)
        for other in self.machines:
            if other != number:
                self.network.break_link(number, other, SILENCE_US if silent else RESET_US)
        for observe in self.on_death:
            observe(process)
        for other in self.sharing_power(number) if process.loses_power else ():
            if self.machines[other].process is not None:
                self.kill(other, power=True)

    def close(self) -> None:
        """Close the real file descriptors and sockets that the simulated processes use."""
        for machine in self.machines.values():
            machine.files.close_event_fds()
            if machine.process is not None:
                machine.process.close_connections()

    # ---- links ----

    def schedule_dial(self, one: int, other: int) -> None:
        """Schedule a connection attempt between two nodes after a random delay."""
        pair = (min(one, other), max(one, other))
        if pair not in self._dialing:
            self._dialing.add(pair)
            self.events.after(
                self.rng.choice((100, 2 * MS, 20 * MS, 60 * MS, 300 * MS)), partial(self._dial, pair)
            )

    def _dial(self, pair: tuple[int, int]) -> None:
        one, other = (self.machines[number].process for number in pair)
        if one is None or other is None or self.network.is_linked(*pair):
            self._dialing.discard(pair)
            return
        if one.is_away or other.is_away or not self.network.can_connect(*pair):
            self.events.after(self.rng.randrange(20 * MS, 100 * MS), partial(self._dial, pair))
            return
        self._dialing.discard(pair)
        if self._handshake(one, other):
            self.network.connect(one, other)

    def _handshake(self, one: Process, other: Process) -> bool:
        """Have two nodes check each other's identity as in a real handshake.  Return whether they connect."""
        for judge, shown in ((one, other), (other, one)):
            refusal = judge.node.topology.known_members.check_peer(shown.descriptor, Purpose.LINK)
            if refusal is not None:
                self.trace_event(shown.number, f"is refused by n{judge.number}: {refusal.reason}")
                if refusal.kind == RefusalKind.REMOVED:
                    self.removed(shown)
                return False
        for here, there in ((one, other), (other, one)):
            here.node.topology.known_members.peer_seen(there.descriptor)
        return other.number in one.wanted_links() and one.number in other.wanted_links()

    def ticked(self, process: Process) -> None:
        """Notify observers that a process has ticked, before it sends the resulting messages."""
        for observe in self.on_tick:
            observe(process)

    def turned(self, process: Process) -> None:
        """Notify observers that a process has finished an event loop turn."""
        for observe in self.on_turn:
            observe(process)

    def members_changed(self, process: Process) -> None:
        """Update the links after a node's list of members has changed, or end the node if it was removed."""
        if not process.alive:
            return
        if process.node.topology.removed:
            self.removed(process)
            return
        wanted = process.wanted_links()
        for other in self.machines:
            if other == process.number:
                continue
            if other in wanted:
                self.schedule_dial(process.number, other)
            elif self.network.is_linked(process.number, other):
                self.break_link(process.number, other)

    def removed(self, process: Process) -> None:
        """Permanently stop a node that has learned of its removal from the cluster."""
        process.machine.retired = True
        if process.alive:
            self.process_died(process, "stops because it was removed from the cluster")

    def break_link(self, one: int, other: int, notice_us_max: int = 300 * MS) -> None:
        """Break the link between two running nodes."""
        if self.network.break_link(one, other, (0, notice_us_max)):
            self.trace_event(one, f"link to n{other} breaks")

    # ---- state ----

    def leader(self, group: int) -> int:
        """Return the running node that leads a group in the highest term, or 0."""
        led = [
            (process.node.replicas[group].raft.term, process.number)
            for process in self.processes
            if group in process.node.replicas and process.node.leaders.leads(group)
        ]
        return max(led)[1] if led else 0

    def is_ready(self) -> bool:
        """Return whether all running nodes are ready, and use at least the founders' semantics version."""
        return all(
            each.node.ready and each.node.context.semantics >= self.founding_semantics
            for each in self.processes
        )

    def is_upgraded(self) -> bool:
        """Return whether all running nodes are ready and use the newest semantics version."""
        return self.is_ready() and all(
            each.node.context.semantics == semantics.NEWEST for each in self.processes
        )

    def topology(self) -> Topology | None:
        """Return the newest topology that a running node knows."""
        known = [process.node.topology.current for process in self.processes]
        return max(known, key=lambda topology: topology.epoch, default=None)

    def _is_dropped(self, group: int) -> bool:
        topology = self.topology()
        return bool(group and topology and all(each.group_id != group for each in topology.groups))

    def trace_event(self, number: int, what: str) -> None:
        """Write a line about a node to the trace."""
        if self.trace is not None:
            self.trace.line(f"n{number}", what)


def member_at(number: int) -> Member:
    """Return a member without a node id, with ports that follow from its number."""
    return Member(
        0, f"{number:040x}", "127.0.0.1", 7000 + number, 8000 + number, 9000 + number, 17000 + number
    )


def _laid_out(whole: ClusterMap, all_slots: bool, is_gathered: bool) -> ClusterMap:
    """Most slots are left unowned if possible, because a run creates many keyspaces, at a cost per slot."""
    owned = gathered_slots(len(whole.groups)) if is_gathered else [each.slots for each in whole.groups]
    if not all_slots:
        owned = [((low, min(high, low + SLOTS - 1)),) for (low, high), *_others in owned]
    groups = tuple(replace(group, slots=slots) for group, slots in zip(whole.groups, owned, strict=True))
    owners = owner_table([(group.group_id, group.slots) for group in groups])
    return replace(whole, groups=groups, group_of_slot=owners)
