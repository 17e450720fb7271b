"""Operator commands in a run: nodes join and leave, groups are created, dropped and moved to other nodes.

As with `redraft node …` and `redraft group …`, a running node gets the command and may reject it at once.  A
command with an unknown outcome is sent again until it is decided, since all of them are safe to repeat.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from functools import partial

from redraft.node.runtime.questions import topology_question
from redraft.replica.topology_applier import TopologyApplier, reason_of, topology_of
from redraft.simulation.world.cluster import Cluster, member_at
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.machine import Process
from redraft.topology.cluster_map import Member
from redraft.topology.group_changes import CreateGroup, DropGroup, MergeGroups, SplitGroup
from redraft.topology.machines import by_machine
from redraft.topology.records import Topology
from redraft.topology.state import TOPOLOGY_GROUP, Command, Join, Place, Remove

RETRY_MS = (100, 500)
REPLY_TIMEOUT_MS = 4000
"""The time after which an operator command is resent, in case its node is cut off or paused."""
JOINED_MAX = 4
"""The largest number of nodes that join in one run."""
PROCESS_SHARE = 0.4
"""The fraction of joining nodes that run as an additional process on an existing machine."""
JOINED_OFFSET = 2000
"""The offset that keeps the ids and ports of joining nodes apart from those of the initial nodes."""
GROUPS_MAX = 6
"""The number of groups at which the operator stops creating and splitting groups."""
VOTERS_MIN = 3
"""The fewest voters that the operator leaves a group, nodes permitting, so that it survives other faults."""


class Administration:
    """A simulated operator who changes the cluster's membership and groups at random."""

    def __init__(self, cluster: Cluster, rng: random.Random) -> None:
        self._cluster = cluster
        self._rng = rng
        self.preferred = 0
        """The node that receives the operator's commands while it is running, or 0 for a random node."""
        self._joined = 0
        self._pending = 0
        """The number of operator commands whose outcome is still unknown."""
        self._lost: set[int] = set()
        """The machines that are permanently lost."""
        self._reserved = 0
        """The machine whose disk may have been corrupted, or 0.  While set, no other node is removed."""
        self._resends: dict[int, list[Callable[[], None]]] = {}
        """The callbacks that resend the commands that each node's process was given, if it dies."""
        cluster.on_death.append(self._died)

    @property
    def done(self) -> bool:
        """Whether all commands are decided, and all lost machines are removed from the cluster."""
        topology = self._cluster.topology()
        return not self._pending and topology is not None and all(map(topology.was_removed, self._lost))

    @property
    def has_all_machines(self) -> bool:
        """Whether no machine is lost or about to be lost, which could cost a new group its majority."""
        return not (self._lost or self._reserved)

    # ---- commands ----

    def join(self) -> None:
        """Add a node, sometimes as an additional process on an existing machine."""
        if self._joined < JOINED_MAX:
            is_process = self._rng.random() < PROCESS_SHARE
            self.add_node(self._rng.choice(self._cluster.usable_machines).number if is_process else 0)

    def add_node(self, beside: int = 0) -> None:
        """Add a node on the machine of node `beside`, or on a new machine if `beside` is 0."""
        self._joined += 1
        new = member_at(JOINED_OFFSET + self._joined)
        machine = (
            self._cluster.machines[self._cluster.sharing_power(beside)[0]].member.hex_id if beside else ""
        )
        ports = (new.client_port, new.primary_port, new.replica_port, new.peer_port)
        command = Join(new.hex_id, new.host, *ports, machine, self._joined if beside else 0)
        self.submit(command, partial(self._add_machine, new, beside))

    def _add_machine(self, new: Member, beside: int, reply: bytes) -> None:
        topology = topology_of(reply)
        number = next(node.node_id for node in topology.nodes if node.hex_id == new.hex_id)
        self._cluster.add(number, new, topology, beside)

    def remove(self) -> None:
        """Remove a node, or all processes of its machine, if enough machines stay."""
        topology = self._cluster.topology()
        if topology is None or self._lost or self._reserved:
            return
        machines = list(by_machine(node for node in topology.nodes if not node.leaving).values())
        spare = len(machines) > VOTERS_MIN
        if choices := [processes for processes in machines if spare or len(processes) > 1]:
            first, *others = processes = [node.node_id for node in self._rng.choice(choices)]
            if spare and (not others or self._rng.random() < 0.5):
                self.submit(Remove(first, together=tuple(others)))
            else:
                self.submit(Remove(self._rng.choice(processes)))

    def reserve_loss(self, number: int) -> bool:
        """Mark a machine as about to lose its disk.  Return False if the cluster can't afford the loss."""
        topology = self._leader_topology()
        if topology is None or self._lost or self._reserved or self._pending:
            return False
        if any(node.leaving for node in topology.nodes) or any(
            group.reconfiguring for group in topology.groups
        ):
            return False
        if not all(
            map(self._survives_a_loss, (TOPOLOGY_GROUP, *(group.group_id for group in topology.groups)))
        ):
            return False
        self._reserved = number
        return True

    def _leader_topology(self) -> Topology | None:
        """Return the topology from the topology group's leader, since other nodes may lag, or None."""
        leader = self._cluster.leader(TOPOLOGY_GROUP)
        process = self._cluster.machines[leader].process if leader else None
        if process is None or not process.node.replicas[TOPOLOGY_GROUP].can_propose:
            return None
        applier = process.node.replicas[TOPOLOGY_GROUP].applier
        assert isinstance(applier, TopologyApplier)
        return applier.topology

    def _survives_a_loss(self, group: int) -> bool:
        """Return whether a group can lose any one voter and has no membership change in progress."""
        leader = self._cluster.leader(group)
        process = self._cluster.machines[leader].process if leader else None
        if process is None:
            return False
        raft = process.node.replicas[group].raft
        return raft.may_change and len(raft.configuration.voters) >= VOTERS_MIN

    def replace_machine(self, number: int) -> None:
        """Remove the machine that was marked by `reserve_loss`, and add a new node in its place."""
        assert number == self._reserved
        self._lost.add(number)
        self._cluster.lose_machine(number)
        self.add_node()
        self.submit(Remove(number))

    def move(self) -> None:
        """Give a random group new voters or a new preferred leader."""
        topology, rng = self._cluster.topology(), self._rng
        if topology is None or self._lost or self._reserved:
            return
        group = rng.choice(topology.groups)
        staying = [node.node_id for node in topology.nodes if not node.leaving]
        count = min(len(staying), rng.choice((len(group.voters), VOTERS_MIN, VOTERS_MIN + 2)))
        voters = rng.sample(staying, max(count, 1))
        self.submit(Place(group.group_id, tuple(voters), replacing=rng.random() < 0.5))

    def create(self) -> None:
        """Create a group.  It owns no slots, but has a log and elections, and can be moved."""
        topology, rng = self._cluster.topology(), self._rng
        if topology is None or self._lost or self._reserved:
            return
        if len(topology.groups) >= GROUPS_MAX:
            return
        staying = [node.node_id for node in topology.nodes if not node.leaving]
        count = min(len(staying), rng.choice((VOTERS_MIN, VOTERS_MIN, VOTERS_MIN + 2)))
        self.submit(CreateGroup(tuple(rng.sample(staying, max(count, 1)))))

    def drop(self) -> None:
        """Drop a group without slots."""
        topology = self._cluster.topology()
        empty = [] if topology is None else [each for each in topology.groups if not each.slots]
        if empty:
            self.submit(DropGroup(self._rng.choice(empty).group_id))

    def split_or_merge(self) -> None:
        """Split a group, or merge it into another one."""
        topology, rng = self._cluster.topology(), self._rng
        if topology is None or self._lost or self._reserved:
            return
        owners = [group.group_id for group in topology.groups if group.slots]
        if len(owners) > 2 and rng.random() < 0.7:
            self.submit(MergeGroups(*rng.sample(owners, 2)))
        elif len(topology.groups) < GROUPS_MAX:
            self.submit(SplitGroup(rng.choice(owners)))

    # ---- sending ----

    def submit(self, command: Command, then: Callable[[bytes], None] = lambda _reply: None) -> None:
        """Resend a command until its outcome is known, and call `then` with the reply if it succeeded."""
        self._pending += 1
        self._cluster.trace_event(0, f"command: {command}")
        self._send(_PendingCommand(command, then))

    def _send(self, pending: _PendingCommand) -> None:
        cluster, rng = self._cluster, self._rng
        pending.attempt += 1
        ready = [process for process in cluster.processes if not process.paused]
        if ready:
            process = rng.choice([each for each in ready if each.number == self.preferred] or ready)
            process.run_in_turn(partial(self._deliver, process, pending, pending.attempt))
            self._resends.setdefault(process.number, []).append(
                partial(self._send_again, pending, pending.attempt)
            )
        cluster.events.after(
            (REPLY_TIMEOUT_MS if ready else rng.choice(RETRY_MS)) * MS,
            partial(self._send_again, pending, pending.attempt),
        )

    def _died(self, process: Process) -> None:
        for resend in self._resends.pop(process.number, ()):
            self._cluster.events.after(RETRY_MS[0] * MS, resend)

    def _send_again(self, pending: _PendingCommand, attempt: int) -> None:
        if pending.attempt == attempt and not pending.decided:
            self._send(pending)

    def _deliver(self, process: Process, pending: _PendingCommand, attempt: int) -> None:
        topology, command = process.node.topology, pending.command
        objection = topology.objection(command)
        if objection is None:
            process.node.requests.submit(
                topology_question(command, partial(self._on_reply, pending, attempt))
            )
        elif (
            not isinstance(command, Remove)
            or command.node_id not in self._lost
            or topology.current.was_removed(command.node_id)
        ):
            self._decide(pending, objection.reason)

    def _on_reply(self, pending: _PendingCommand, attempt: int, reply: bytes) -> None:
        if pending.decided or pending.attempt != attempt:
            return
        if reply.startswith((b"-CLUSTERDOWN", b"-TRYAGAIN", b"-MISCONF", b"-TIMEOUT", b"-OOM")):
            delay_us = self._rng.choice(RETRY_MS) * MS
            self._cluster.events.after(delay_us, partial(self._send_again, pending, attempt))
            return
        reason = reason_of(reply)
        self._decide(pending, reason or "done")
        if reason is None:
            self._cluster.events.after(0, partial(pending.then, reply))

    def _decide(self, pending: _PendingCommand, result: str) -> None:
        if not pending.decided:
            pending.decided = True
            self._pending -= 1
            self._cluster.trace_event(0, f"{pending.command}: {result}")


class _PendingCommand:
    __slots__ = ("attempt", "command", "decided", "then")

    def __init__(self, command: Command, then: Callable[[bytes], None]) -> None:
        self.command = command
        self.then = then
        self.attempt = 0
        self.decided = False
