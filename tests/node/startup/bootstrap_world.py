"""Nodes with `auto_join` from their first start until they are members, on a simulated network and clock.

The real code runs: `Bootstrap`, `find_cluster` and `JoinHandler`.  Each step of a handshake takes a random
time and may be lost.  Directories are in memory, and a topology group is one value that takes commands while
a majority of its members runs.  The faults are crashes, emptied directories, other lists and partitions.

Invariants:
- A cluster is not formed while a member of another one survives at an address that a founder was given.
- No founder abandons a cluster of which a member survives.
- A node id belongs to one directory for ever, so no id returns with an empty log.
- A member is replaced only if its directory is gone.
- The founders of a restored cluster have all loaded the same backup, each for its own groups.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import cast

import trio
from msgspec.structs import replace

from redraft.base.address import Address
from redraft.base.errors import PeerRefusedError
from redraft.base.wiring import unwired
from redraft.commands.semantics import NEWEST
from redraft.node.startup.bootstrap import Bootstrap
from redraft.node.startup.data_directory import DataDirectory, PeerStart
from redraft.node.startup.discovery import find_cluster
from redraft.node.startup.identity_file import Identity, new_identity
from redraft.node.startup.initial_cluster import initial_cluster_of
from redraft.node.startup.joining import JoinHandler
from redraft.node.startup.stages import Share
from redraft.node.transport.handshake import (
    Admitted,
    BootstrapStage,
    LocalRefusalError,
    NodeDescriptor,
    Purpose,
    Refusal,
    RefusalKind,
    RemoteRefusalError,
)
from redraft.node.transport.peers import INTRODUCE_AGAIN_S, Peers
from redraft.replica.request import Request
from redraft.replica.topology_applier import decode_requests
from redraft.topology.cluster_map import Group
from redraft.topology.records import Topology, encode_topology
from redraft.topology.state import Forget, Join, Refused, Remove, Settled, apply, decode_command

ADDRESSES = tuple(Address(f"node-{number}", 6379) for number in range(5))
STEP_S = 0.15
"""The longest time that a step of a handshake takes; a restart takes longer than a whole handshake."""
RESTART_S = 4 * STEP_S


class ViolationError(AssertionError):
    """An invariant does not hold."""


class Disk(DataDirectory):
    """A data directory in memory."""

    semantics = NEWEST
    topology: Topology | None = None

    def __init__(self, saved: Callable[[Disk, Identity], None]) -> None:
        super().__init__(Path("/nonexistent"), -1, new_identity())
        self._saved = saved
        self._starts: dict[str, PeerStart] = {}
        self.hex_ids = {self.identity.hex_id}
        self.rivals: set[Disk] = set()
        """Members whose address it was given before anybody could have found them to be new."""
        self.older_members: set[Disk] = set()
        self.loaded: tuple[str, list[Group]] | None = None

    def save(self, identity: Identity) -> None:
        before, self.identity = self.identity, identity
        self.hex_ids.add(identity.hex_id)
        self._saved(self, before)

    def save_topology(self, topology: Topology) -> None:
        self.topology = topology

    @property
    def peer_starts(self) -> dict[str, PeerStart]:
        return dict(self._starts)

    def save_peer_starts(self, starts: dict[str, PeerStart]) -> None:
        self._starts = dict(starts)

    @property
    def is_formed(self) -> bool:
        return self.identity.stage == BootstrapStage.FORMED


class Process:
    """One start of a node, in the place of its `Peers`."""

    def __init__(self, world: World, number: int, wanted: int) -> None:
        self.world, self.number, self.disk = world, number, world.disks[number]
        self.scope = trio.CancelScope()
        self._changed = trio.Event()
        self.bootstrap = Bootstrap(
            self.disk,
            own=ADDRESSES[number],
            primary_port=1,
            replica_port=2,
            cluster=ADDRESSES[:wanted],
            groups=2,
            replication_factor=3,
            auto_join=True,
            restores=bool(world.backups),
        )
        self.admit = JoinHandler(self._submit, self.bootstrap, cast("Peers", self), unwired, lambda: None)

    async def run(self) -> None:
        with self.scope:
            await find_cluster(self.bootstrap, cast("Peers", self), None, self._load)
            while True:  # as `Peers.keep_linked` does
                self.bootstrap.known_members.update(self.world.topologies[self.disk.identity.cluster_id])
                linked = {self.disk.identity.member_id, *self.links}
                for member in self.bootstrap.members():
                    if member.node_id not in linked:
                        with suppress(OSError, PeerRefusedError):
                            await self._handshake(member.host, self.world.rng.choice(_CALLS))
                await trio.sleep(INTRODUCE_AGAIN_S)

    async def _load(self, share: Share) -> str:
        if self.disk.identity.cluster_id:
            raise ViolationError("a node overwrites the states with which it has promised")
        self.disk.loaded, label = None, self.world.rng.choice(self.world.backups)
        await trio.sleep(self.world.rng.uniform(0, 2))
        self.disk.loaded = label, share.groups
        return label

    @property
    def links(self) -> set[int]:
        return {
            other.disk.identity.member_id
            for other in self.world.running.values()
            if other is not self
            and other.disk.is_formed
            and other.disk.identity.cluster_id == self.disk.identity.cluster_id
            and self.world.reaches(self, other)
        }

    def stage_changed(self) -> trio.Event:
        if self._changed.is_set():
            self._changed = trio.Event()
        return self._changed

    async def introduce(self, address: Address) -> None:
        other, descriptor, own = await self._handshake(address.host, Purpose.INTRODUCE)
        self._record(descriptor)
        if self.world.rng.random() > self.world.loss and other.is_running:
            other._record(own)

    async def identify(self, host: str, _port: int) -> NodeDescriptor:
        return (await self._handshake(host, Purpose.INTRODUCE, checks=False))[1]

    async def join(self, host: str, _port: int) -> tuple[NodeDescriptor, Admitted]:
        other, descriptor, own = await self._handshake(host, Purpose.JOIN)
        answer = await other.admit(own, None)
        await self._step(other)
        if isinstance(answer, Refusal):
            raise RemoteRefusalError(answer)
        return descriptor, answer

    @property
    def is_running(self) -> bool:
        return self.world.running.get(self.number) is self

    def _record(self, peer: NodeDescriptor) -> None:
        if self.bootstrap.peer_seen(peer):
            self._changed.set()

    async def _handshake(
        self, host: str, purpose: Purpose, *, checks: bool = True
    ) -> tuple[Process, NodeDescriptor, NodeDescriptor]:
        other = self.world.running.get(int(host.removeprefix("node-")))
        if other is None:
            raise ConnectionRefusedError
        own = self.bootstrap.descriptor()
        await self._step(other)
        if (refusal := other.bootstrap.check_peer(own, purpose)) is None and purpose == Purpose.LINK:
            refusal = Refusal(RefusalKind.NOT_READY, "Links are not simulated.")
        descriptor = other.bootstrap.descriptor()
        await self._step(other)
        if refusal is not None:
            raise RemoteRefusalError(refusal)
        if checks and (refusal := self.bootstrap.check_peer(descriptor, purpose)) is not None:
            raise LocalRefusalError(refusal)
        return other, descriptor, own

    async def _step(self, other: Process) -> None:
        world = self.world
        await trio.sleep(STEP_S * world.rng.random())
        if not world.reaches(self, other) or world.rng.random() < world.loss:
            raise ConnectionResetError

    def _submit(self, request: Request) -> None:
        """The topology group.  A removal is complete at once."""
        world, cluster_id = self.world, self.disk.identity.cluster_id
        topology = world.topologies[cluster_id]
        command = decode_command(next(decode_requests(request.data)))
        assert isinstance(command, Join | Remove)
        if not self.is_running or 2 * (1 + len(self.links)) <= len(world.voters(cluster_id)):
            request.complete([b"-TRYAGAIN The topology group has no leader.\r\n"])
            return
        topology, answer = apply(topology, command, topology.epoch + 1, release_0_3=True)
        if isinstance(answer, Refused):
            request.complete([b"-ERR %s\r\n" % answer.reason.encode()])
            return
        if isinstance(command, Remove):
            if world.owners.get((cluster_id, command.node_id)) in world.disks:
                raise ViolationError(f"node {command.node_id} is replaced, though its directory exists")
            for group in topology.groups:
                topology = apply(topology, Settled(group.group_id, group.placed), topology.epoch + 1)[0]
            topology = apply(topology, Forget(command.node_id), topology.epoch + 1)[0]
        world.topologies[cluster_id] = topology
        self.bootstrap.known_members.update(topology)
        encoded = encode_topology(topology)
        request.complete([b"$%d\r\n%s\r\n" % (len(encoded), encoded)])


_CALLS = (Purpose.LINK, Purpose.INTRODUCE)


class World:
    """Five addresses with a directory each."""

    def __init__(self, seed: int, nursery: trio.Nursery) -> None:
        self.rng = random.Random(seed)
        self.loss = self.rng.choice((0.0, 0.05, 0.2))
        self.running: dict[int, Process] = {}
        self.cut: set[int] = set()
        self.backups: list[str] = []
        """The labels of which each load finds one, or nothing if the nodes don't restore."""
        self.topologies: dict[str, Topology] = {}
        self.owners: dict[tuple[str, int], Disk] = {}
        self.abandoned: set[str] = set()
        self.advanced = trio.Event()
        """Set when a node promises, withdraws or becomes FORMED: the best moment for a fault."""
        self.disks = [Disk(self._saved) for _ in ADDRESSES]
        self._all_disks = list(self.disks)
        self._nursery = nursery
        self._labels: dict[str, str] = {}

    def reaches(self, one: Process, other: Process) -> bool:
        return other.is_running and (one.number in self.cut) == (other.number in self.cut)

    def voters(self, cluster_id: str) -> list[int]:
        """The members that the topology group counts on: the founders, and those that have been members."""
        nodes = self.topologies[cluster_id].nodes
        member = next(disk for key, disk in self.owners.items() if key[0] == cluster_id)
        founders = len(member.identity.members)
        ids = (each.node_id for each in nodes)
        return [each for each in ids if each <= founders or (cluster_id, each) in self.owners]

    @property
    def members(self) -> list[Disk]:
        """The surviving directories that are FORMED."""
        return [disk for disk in self.disks if disk.is_formed]

    # ---- faults ----

    def start(self, number: int, wanted: int) -> None:
        assert number not in self.running
        disk = self.disks[number]
        if not disk.identity.incarnation:
            disk.older_members = set(self.members)
        disk.rivals |= disk.older_members.intersection(self.disks[:wanted])
        disk.identity = replace(disk.identity, incarnation=disk.identity.incarnation + 1)
        process = self.running[number] = Process(self, number, wanted)
        self._nursery.start_soon(process.run)

    def crash(self, number: int) -> None:
        if number in self.running:
            self.running.pop(number).scope.cancel()

    def empty(self, number: int) -> None:
        self.crash(number)
        self.disks[number] = Disk(self._saved)
        self._all_disks.append(self.disks[number])

    # ---- invariants ----

    def _saved(self, disk: Disk, before: Identity) -> None:
        identity = disk.identity
        if (identity.stage, identity.withdrawn) != (before.stage, before.withdrawn):
            self.advanced.set()
        if identity.abandoned:
            self.abandoned.add(identity.abandoned)
        if disk.is_formed and before.stage != BootstrapStage.FORMED:
            if identity.cluster_id not in self.topologies:
                self._check_new_cluster(identity)
                self.topologies[identity.cluster_id] = initial_cluster_of(identity).topology
            if self.owners.setdefault((identity.cluster_id, identity.member_id), disk) is not disk:
                raise ViolationError(f"node {identity.member_id} has returned with another directory")
            if self.backups and any(each.hex_id == identity.hex_id for each in identity.members):
                self._check_loaded(disk)
        if self.abandoned.intersection(each.identity.cluster_id for each in self.members):
            raise ViolationError("a cluster was abandoned of which a member survives")

    def _check_loaded(self, founder: Disk) -> None:
        identity = founder.identity
        groups = initial_cluster_of(identity).topology.groups
        label, loaded = founder.loaded or ("", [])
        if [(each.slots, each.voters) for each in loaded] != [
            (each.slots, each.voters) for each in groups if identity.member_id in each.voters
        ]:
            raise ViolationError("a founder has loaded other groups")
        if not label or self._labels.setdefault(identity.cluster_id, label) != label:
            raise ViolationError("the founders have loaded different data")

    def _check_new_cluster(self, identity: Identity) -> None:
        hex_ids = {each.hex_id for each in identity.members}
        for founder in self._all_disks:
            if founder.hex_ids & hex_ids and founder.rivals.intersection(self.disks):
                raise ViolationError("a second cluster is formed while a member of the first survives")
