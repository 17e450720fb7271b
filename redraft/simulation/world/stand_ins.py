"""Assembles nodes for the simulator and for tests, with stand-ins for the parts that only a server has."""

from __future__ import annotations

import random
from pathlib import Path

from redraft.base.checks import Verdict
from redraft.base.configuration.config import Config
from redraft.base.histogram import Histogram
from redraft.node.balancer.load_reports import Traffic
from redraft.node.driver import IDLE_TICK_MS
from redraft.node.hosting.replica_storage import ReplicaStorage
from redraft.node.node import Node
from redraft.node.node_api import NodeApi
from redraft.node.requests.prefetcher import Threads
from redraft.node.requests.read_executor import TOO_MANY_SEARCHES
from redraft.node.runtime.node_log import NodeLog
from redraft.node.startup.known_members import KnownMembers
from redraft.node.startup.startup_state import StartupState
from redraft.node.transport.reactor import Reactor
from redraft.replica.crash_marker import CrashMarker
from redraft.server.frontend import FrontEnd
from redraft.simulation.world.clock import SimulatedClock
from redraft.simulation.world.metadata import SimulatedMetadata
from redraft.storage.snapshot.store import SnapshotStore
from redraft.topology.cluster_map import ClusterMap, Member
from redraft.topology.records import Topology
from redraft.transactions.coordinator import Coordinator
from redraft.transactions.requests.delegation import Delegation


def startup_state_of(
    member: Member, first: ClusterMap, founding: Topology, metadata: SimulatedMetadata
) -> StartupState:
    """Return what a node knows at its start: its cluster's first map and topology, and its metadata."""
    known_members = KnownMembers(first.cluster_id, member.address, founding, first.members)
    if metadata.topology is not None:
        known_members.update(metadata.topology)
    ports = (member.primary_port, member.replica_port, member.peer_port)
    return StartupState(member.node_id, founding, known_members, metadata, ports)


def bare_node(
    config: Config,
    startup: StartupState,
    incarnation: int,
    node_log: NodeLog,
    clock: SimulatedClock,
    *,
    store: SnapshotStore,
    storage: ReplicaStorage,
    rng: random.Random,
    read_threads: Threads | None = None,
    crash_marker: CrashMarker | None = None,
    reserve: Path | None = None,
) -> Node:
    """Return a node that runs without a driver, a transport, a front end or an observer."""
    node = Node(
        config,
        startup,
        incarnation,
        node_log,
        clock,
        store=store,
        storage=storage,
        rng=rng,
        first_start=incarnation == 1,
        read_threads=read_threads,
        crash_marker=crash_marker,
        reserve=reserve,
    )
    node.context.pacer.sync_times = Histogram
    node.context.pacer.pace_compactions = lambda _bytes_per_s: 0
    node.heartbeat.on_claims = lambda _version: None
    node.topology.changed = lambda: None
    node.controller.take_traffic = Traffic
    node.questions.answer = lambda _peer, _subject: None
    node.read_executor.search = lambda _read: TOO_MANY_SEARCHES
    node.vitals.own = bytes
    return node


def bare_front_end(node: NodeApi, reactor: Reactor) -> FrontEnd:
    """Return a front end that runs without a driver or an observer."""
    front = FrontEnd(node, reactor)
    front.tick_interval_ms = lambda: IDLE_TICK_MS
    front.load_search = lambda: True
    front.overview = lambda _connection, _args: None
    front.siblings.check_own = lambda _check, then, _step: then(Verdict())
    return front


def bare_coordinator(node: NodeApi) -> Coordinator:
    """Return a coordinator that runs without a front end, so it counts nothing and declines scripts."""
    coordinator = Coordinator(node)
    coordinator.lookups.count = lambda _hits, _missed: None
    coordinator.jobs.count = lambda _workspace: None
    coordinator.run_scripts = Delegation.decline
    return coordinator
