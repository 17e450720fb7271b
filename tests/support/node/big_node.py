"""One node of a large cluster, alone: what it holds and does for groups that stand elsewhere.

The node is the real one, with its share of replicas in memory; its peers are links that lead nowhere and its
log keeps nothing.  What it would be doing for replicas that somebody leads is not here.
"""

from __future__ import annotations

import random
import time
import tracemalloc
from collections.abc import Callable
from itertools import cycle, islice
from pathlib import Path
from typing import Any

from redraft.base.configuration.config import Config
from redraft.commands.semantics import NEWEST
from redraft.node.hosting.replica_storage import MemoryStorage
from redraft.node.node import Node
from redraft.node.startup.data_directory import DataDirectory
from redraft.node.transport.node_messages import NO_GROUP
from redraft.raft.messages import LeaderClaims
from redraft.replica.topology_applier import TopologyApplier
from redraft.server.ports.known_leaders import KnownLeaders
from redraft.simulation.world.clock import SimulatedClock
from redraft.simulation.world.disk_threads import SteppedWorker
from redraft.simulation.world.event_queue import EventQueue
from redraft.simulation.world.metadata import SimulatedMetadata
from redraft.simulation.world.stand_ins import bare_node, startup_state_of
from redraft.storage.snapshot.store import SnapshotStore
from redraft.topology.cluster_map import initial_map
from redraft.topology.records import Topology
from redraft.topology.slot_migrations import BeginMigration, EndMigration
from redraft.topology.state import TOPOLOGY_GROUP, Command, Place, apply, encode_command, initial_topology
from tests.support.node.cluster_in_memory import Disk, Link, member_of
from tests.support.storage.faulty_file_system import FaultyFileSystem

RUNS = 3
PLACEMENTS = ((3, 2, 1), (1, 2, 3))


def node_of(nodes: int, groups: int) -> Node:
    """Node 1 of a founded cluster that has not elected anybody yet.  Its clock stands still."""
    members = [member_of(number) for number in range(1, nodes + 1)]
    first, files = initial_map("c", members, groups=groups, replication_factor=3), FaultyFileSystem(1)
    log = Disk()
    log.flush = lambda: 0
    return bare_node(
        Config(),
        startup_state_of(members[0], first, initial_topology(first, 3), SimulatedMetadata()),
        1,
        log,
        SimulatedClock(EventQueue(), uptime_ms=1000.0, rate=1.0, offset_ms=0.0),
        store=SnapshotStore(Path("/snapshots"), files, SteppedWorker(files)),
        storage=MemoryStorage(),
        rng=random.Random(1),
    )


def least(run: Callable[[], Any]) -> float:
    """Milliseconds of CPU, the least of some runs."""
    best = float("inf")
    for _ in range(RUNS):
        begun = time.thread_time()
        run()
        best = min(best, time.thread_time() - begun)
    return best * 1000


def held(nodes: int, groups: int) -> dict[str, float]:
    """What such a node has in memory when nobody has asked it anything."""
    tracemalloc.start()
    node = node_of(nodes, groups)
    bytes_held = tracemalloc.get_traced_memory()[0]
    hosted = len(node.replicas)
    tracemalloc.stop()
    found = {
        "replicas on a node": float(hosted),
        "an idle node's objects, bytes": float(bytes_held),
    }
    node.close()
    return found


def done(nodes: int, groups: int) -> dict[str, float]:
    """What such a node does when the topology changes, or a link breaks."""
    node = node_of(nodes, groups)
    for peer in range(2, nodes + 1):
        node.on_link_up(peer, Link(peer))  # type: ignore[arg-type]
    node.flush()
    found = {"start, ms": least(lambda: node_of(nodes, groups).close())}
    slot = node.topology.cluster.groups[0].slots[0][0]
    target = node.topology.cluster.groups[-1].group_id
    begun = []
    for _ in range(RUNS):
        begun.append(follow(node, BeginMigration(((slot, slot),), 1, target)))
        follow(node, EndMigration(node.topology.current.migrations[-1].migration_id))
    found["follow an entry: slots begin to move, ms"] = min(begun)
    placements = [Place(1, voters, replacing=True) for voters in PLACEMENTS * RUNS]
    found["follow an entry: a group is placed, ms"] = min(follow(node, each) for each in placements)
    found |= front_end_follows(node, placements)

    def breaks() -> None:
        node.on_link_down(2)
        node.flush()
        node.on_link_up(2, Link(2))  # type: ignore[arg-type]
        node.flush()

    found["a link breaks and comes back, ms"] = least(breaks)
    node.close()
    return found


def front_end_follows(node: Node, placements: list[Place]) -> dict[str, float]:
    """What it costs to bring the leaders that clients are told up to date."""
    leaders, placed, elected = KnownLeaders(node.api), [], []
    group = node.topology.cluster.groups[len(node.topology.cluster.groups) // 2].group_id

    def refresh() -> float:
        begun = time.thread_time()
        leaders.refresh()
        return (time.thread_time() - begun) * 1000

    for term, command in enumerate(placements, 1):
        follow(node, command)
        placed.append(refresh())
        node.on_frame(2 + term % 2, NO_GROUP, LeaderClaims(version=term, full=False, groups=((group, term),)))
        elected.append(refresh())
    return {
        "find the leaders after a placement, ms": min(placed),
        "find them after an election, ms": min(elected),
    }


def follow(node: Node, command: Command) -> float:
    """Milliseconds from an entry of the topology group to the node that goes by it, without the disk."""
    applier = node.replicas[TOPOLOGY_GROUP].applier
    assert isinstance(applier, TopologyApplier)
    before = applier.topology
    applier.semantics, applier.applied_index = NEWEST, before.epoch  # as an entry does, without a log
    begun = time.thread_time()
    applier._carry_out(encode_command(command))
    node.topology.cache._submit = lambda _job, done: done(None)
    node.topology.applied()
    node.divisions.begin_possible()
    spent = time.thread_time() - begun
    assert applier.topology is not before, "the command was refused"
    return spent * 1000


def saved(topology: Topology, parent: Path) -> dict[str, float]:
    """The time until a new placement is on disk.  The nodes that it concerns act on it only then."""
    directory = DataDirectory.open(parent / "saved")
    directory.save_semantics(NEWEST)
    times = []
    for voters in islice(cycle(PLACEMENTS), 2 + 3 * RUNS):
        topology, _ = apply(topology, Place(1, voters, replacing=True), topology.epoch + 1)
        begun = time.perf_counter()
        directory.save_topology(topology)
        times.append(time.perf_counter() - begun)
    directory.close()
    return {"save a change of the topology, by the clock, ms": min(times) * 1000}
