"""The node's logic: frames, requests, durability and ticks in; frames, log records and replies out.

Synchronous and without I/O of its own, so that a whole cluster can run in one process: sockets are
`PeerLink`s, the disk is a `NodeLog`, time is a `Clock`.  The driver calls the `on_…` methods as things
happen, and then `flush` once, which does everything that follows.

Here the parts of a node are put together; each gets just what it uses.
"""

from __future__ import annotations

import random

from redraft.base.config import Config
from redraft.base.limits import TICK_MS
from redraft.node.blocking.blocked_keys import BlockedKeys
from redraft.node.chores import chores_of
from redraft.node.control.cluster_users import ClusterUsers
from redraft.node.control.controller import Controller
from redraft.node.control.crash_loops import CrashLoops
from redraft.node.control.divisions import Divisions
from redraft.node.control.fills import Fills
from redraft.node.control.group_lifecycle import GroupLifecycle
from redraft.node.control.leader_balance import LeaderBalance
from redraft.node.control.migration_scheduler import MigrationScheduler
from redraft.node.control.reconciler import Reconciler
from redraft.node.control.semantics_upgrade import SemanticsUpgrade
from redraft.node.control.split_driver import SplitDriver
from redraft.node.control.topology_client import TopologyClient
from redraft.node.control.topology_follower import TopologyFollower
from redraft.node.doze import Doze
from redraft.node.flush_cycle import FlushCycle
from redraft.node.hosting.hosted_replicas import HostedReplicas
from redraft.node.hosting.replica_loader import ReplicaLoader
from redraft.node.hosting.replica_storage import ReplicaStorage
from redraft.node.hosting.weigher import Weigher
from redraft.node.keys.change_feed import ChangeFeed
from redraft.node.keys.eviction import Eviction
from redraft.node.memory.memory_budget import MemoryBudget
from redraft.node.message_dispatch import message_handlers
from redraft.node.node_api import NodeApi
from redraft.node.operations import Operations
from redraft.node.peers.group_leaders import GroupLeaders
from redraft.node.peers.heartbeat import Heartbeat
from redraft.node.peers.peer_links import Links, PeerLink
from redraft.node.peers.peer_progress import PeerProgress
from redraft.node.peers.peer_vitals import PeerVitals
from redraft.node.peers.publisher import Publisher
from redraft.node.raft_timers import RaftTimers
from redraft.node.requests.batch_delay import READ_CLIENTS_MAX, WRITE_CLIENTS_MAX, BatchWindow
from redraft.node.requests.group_gateway import GatewayServices, GroupGateway
from redraft.node.requests.key_usage import KeyUsage
from redraft.node.requests.pending_work import PendingWork
from redraft.node.requests.prefetcher import Prefetcher, Threads
from redraft.node.requests.read_executor import ReadExecutor
from redraft.node.requests.read_path import ReadRounds
from redraft.node.requests.request_router import RequestRouter
from redraft.node.runtime.clock import Clock
from redraft.node.runtime.context import NodeContext
from redraft.node.runtime.health import Health
from redraft.node.runtime.node_log import NodeLog
from redraft.node.runtime.steady_wall_clock import SteadyWallClock
from redraft.node.snapshots.log_archiver import LogArchiver
from redraft.node.snapshots.snapshot_scheduler import SnapshotScheduler
from redraft.node.startup.startup_state import StartupState
from redraft.node.transport.node_messages import NO_GROUP, LoadReport
from redraft.raft.messages import Ping, Pong
from redraft.replica.replica import Replica
from redraft.replica.witness import Witness
from redraft.storage.snapshot.store import SnapshotStore
from redraft.topology.map_builder import topology_group

_ROUTINE = frozenset((Ping, Pong, LoadReport))
"""Messages that let a node doze on."""


class Node:
    """One node; its parts are public for those that put it to use, show it, or test it."""

    def __init__(
        self,
        config: Config,
        startup: StartupState,
        incarnation: int,
        node_log: NodeLog,
        clock: Clock,
        *,
        store: SnapshotStore,
        storage: ReplicaStorage,
        rng: random.Random,
        first_start: bool,
        read_threads: Threads | None = None,
        witness: Witness | None = None,
    ) -> None:
        """`read_threads` read from stores on disk; by default the worker of the snapshots does."""
        # Groups, links, and who leads what.
        self._log = node_log
        self.gateways: dict[int, GroupGateway] = {}
        self.replicas: dict[int, Replica] = {}
        gateways, replicas = self.gateways, self.replicas
        self.context = context = NodeContext(config, startup.node_id, incarnation, clock)
        self.links = links = Links(context.now_ms)
        self.leaders = leaders = GroupLeaders(startup.node_id, incarnation, replicas)
        self.liveness = leaders.liveness
        self.work = work = PendingWork(gateways, leaders)
        self.health = health = Health(context, node_log, replicas)
        self.heartbeat = heartbeat = Heartbeat(context, links, leaders, health, work.stepped)
        self.raft_timers = RaftTimers(
            context, gateways, liveness=self.liveness, heartbeat=heartbeat, work=work
        )
        self.read_rounds = ReadRounds(heartbeat, self.liveness)
        self.leader_balance = LeaderBalance(
            context,
            replicas,
            links=links,
            liveness=self.liveness,
            heartbeat=heartbeat,
            health=health,
            work=work,
        )

        # Requests, and the replicas that this node has.
        write_window = BatchWindow(work.timers, context.now_ms, WRITE_CLIENTS_MAX)
        self.requests = RequestRouter(context, gateways, work, write_window)
        client = TopologyClient(context, self.requests.submit)
        self.users = ClusterUsers(context, startup, links, self.requests.submit)
        loader = ReplicaLoader(
            context,
            startup,
            node_log=node_log,
            snapshots=store,
            storage=storage,
            liveness=self.liveness,
            rng=rng,
        )
        self.hosted = HostedReplicas(
            replicas,
            gateways,
            loader=loader,
            metadata=startup.metadata,
            node_log=node_log,
            leaders=leaders,
            work=work,
            awake=context.awake,
            witness=witness or Witness(),
        )
        self.archiver = LogArchiver(context, replicas, self.requests.submit)
        self.snapshots = SnapshotScheduler(
            context,
            self.hosted,
            store=store,
            loader=loader,
            links=links,
            work=work,
            archived_index=self.archiver.pinned_index,
        )
        self.hosted.before_release = self.snapshots.cancel
        self.hosted.before_log_loss = self.archiver.before_log_loss
        self.weigher = Weigher(context, self.snapshots.checkpoints)
        self.steady_wall_clock = SteadyWallClock(
            startup.metadata, context.now_ms, heartbeat.wall_ms, lambda: self.ready
        )
        self.prefetcher = Prefetcher(read_threads or store.worker, context.scheduler)
        self.memory = MemoryBudget(
            context,
            replicas,
            links=links,
            requests=self.requests,
            prefetcher=self.prefetcher,
            checkpoints=self.snapshots.checkpoints,
        )
        self.change_feed = ChangeFeed(context, gateways, links, heartbeat)
        self.key_usage = KeyUsage(
            context, gateways, replicas, links, lambda: self.topology.cluster.group_of_slot
        )
        self.eviction = Eviction(
            context,
            gateways,
            links=links,
            heartbeat=heartbeat,
            health=health,
            work=work,
            usage=self.key_usage,
        )
        read_executor = ReadExecutor(context, health, self.key_usage)
        services = GatewayServices(
            context=context,
            links=links,
            liveness=self.liveness,
            heartbeat=heartbeat,
            health=health,
            work=work,
            write_window=write_window,
            read_window=BatchWindow(work.timers, context.now_ms, READ_CLIENTS_MAX),
            read_rounds=self.read_rounds,
            read_executor=read_executor,
            prefetcher=self.prefetcher,
            step_aside=self.leader_balance.step_aside,
            steady_wall_clock=self.steady_wall_clock,
            change_feed=self.change_feed,
        )
        lifecycle = GroupLifecycle(gateways, services, hosted=self.hosted, loader=loader, client=client)
        self.topology = TopologyFollower(
            context,
            startup,
            gateways=gateways,
            replicas=replicas,
            lifecycle=lifecycle,
            links=links,
            work=work,
        )
        context.share.attach(lambda: self.topology.current, replicas)
        self.topology.settings_changed = self.settings_changed
        self.topology.leaders_reordered = self.leader_balance.balance
        self.topology.users_changed = self.users.changed
        self.topology.users_unsaved = self.users.enforce_unsaved
        self.hosted.topology_installed = self.topology.applied
        lifecycle.start(
            (topology_group(self.topology.current), *self.topology.cluster.groups), first_start=first_start
        )
        self.divisions = Divisions(
            context,
            self.topology,
            self.hosted,
            loader=loader,
            node_log=node_log,
            snapshots=self.snapshots,
            leaders=leaders,
            work=work,
        )
        node_log.flush()  # what was repaired when replicas were opened

        # What a node does by itself, and for its clients.
        self.progress = PeerProgress(context, replicas, links)
        self.crash_loops = CrashLoops(
            context, gateways, self.topology, leaders=leaders, links=links, progress=self.progress, work=work
        )
        self.vitals = PeerVitals(links)
        self.publisher = Publisher(context, links)
        self.blocked_keys = BlockedKeys(context, gateways, replicas, links, self.heartbeat.group_clock_ms)
        self.migrations = MigrationScheduler(
            context,
            replicas,
            startup.known_members,
            submit=self.requests.submit,
            client=client,
            prefetcher=self.prefetcher,
        )
        self.splits = SplitDriver(
            context,
            self.topology,
            replicas,
            divisions=self.divisions,
            checkpoints=self.snapshots.checkpoints,
            links=links,
            heartbeat=heartbeat,
            work=work,
            submit=self.requests.submit,
            client=client,
        )
        fills = Fills(heartbeat, self.snapshots.sender)
        self.reconciler = Reconciler(
            context,
            startup,
            self.topology,
            hosted=self.hosted,
            lifecycle=lifecycle,
            client=client,
            heartbeat=heartbeat,
            fills=fills,
            work=work,
            crash_loops=self.crash_loops,
        )
        self.controller = Controller(
            context,
            self.topology,
            replicas=replicas,
            leaders=leaders,
            links=links,
            heartbeat=heartbeat,
            health=health,
            fills=fills,
            submit=self.requests.submit,
            startup=startup,
        )
        self.semantics_upgrade = SemanticsUpgrade(
            context,
            self.topology,
            replicas=replicas,
            links=links,
            heartbeat=heartbeat,
            work=work,
            first_start=first_start,
            founded_with_users=startup.access.founded_with_users,
        )
        self.operations = Operations(self)
        self.api = NodeApi(self, startup)
        self._handlers = message_handlers(self)
        self._flush_cycle = FlushCycle(
            work,
            gateways,
            replicas,
            now_ms=context.now_ms,
            node_log=node_log,
            links=links,
            liveness=self.liveness,
            heartbeat=heartbeat,
            read_rounds=self.read_rounds,
            read_executor=read_executor,
            snapshots=self.snapshots,
            eviction=self.eviction,
            topology=self.topology,
            blocked_keys=self.blocked_keys,
            context=context,
        )
        self.flush = self._flush_cycle.run
        """Does all that follows from the inputs since the last flush; says when to be called again."""
        self.doze = Doze()
        self._chores = chores_of(self)
        self._beat_ms = 0.0
        self.raft_timers.campaign_early()

    # ---- inputs ----

    def on_frame(self, peer: int, group: int, message: object) -> None:
        """Take one message of a peer; a group this node does not know is ignored."""
        if self.doze.is_on and type(message) not in _ROUTINE:
            self.doze.rouse(self.context.now_ms())
        if group in self.gateways or group == NO_GROUP:
            self._handlers[type(message)](peer, group, message)

    def on_link_up(self, peer: int, link: PeerLink) -> None:
        """A link to `peer` is established; everything sent on an older one may be lost."""
        if peer in self.links.by_peer:
            self.on_link_down(peer)
        self.links.add(peer, link)
        self.liveness.link_up(peer, self.context.now_ms())
        self.heartbeat.open_round((peer,))
        for group, replica in self.replicas.items():
            if replica.leads:
                replica.raft.peer_reset(peer)
                self.work.to_collect[replica] = None
            self.work.to_pump[self.gateways[group]] = None
        self.raft_timers.campaign_early(peer)
        self.snapshots.sender.on_link_up(peer)
        self.users.report_to(peer)
        self.change_feed.link_up(peer)
        self.publisher.link_up(peer)

    def on_link_down(self, peer: int) -> None:
        """The link to `peer` broke: its process is gone, or the network is."""
        if not self.links.remove(peer):
            return
        now_ms = self.context.now_ms()
        for replica in self.replicas.values():
            replica.raft.consult_liveness()  # what it promised on this link, it promised
        self.heartbeat.link_down(peer, now_ms)
        self.blocked_keys.link_down(peer)
        self.change_feed.link_down(peer)
        self.publisher.link_down(peer)
        self.progress.link_down(peer)
        for replica in self.replicas.values():
            replica.raft.peer_lost(peer)
            if replica.raft.leader_id == peer:
                replica.raft.leader_lost(now_ms)
                self.work.stepped(replica)
        self.work.to_pump.update(dict.fromkeys(self.gateways[group] for group in self.replicas))
        self.work.to_pump.update(self.work.unanswered)
        self.api.questions.link_down(peer)

    def settings_changed(self) -> None:
        """Let the next command go by the new settings."""
        self.context.awake.wake_all()
        was_over_memory = self.health.over_memory
        self.health.measure()
        if self.health.over_memory != was_over_memory:
            self.heartbeat.open_round()  # leaders decide about -OOM
        self.memory.review()
        self.key_usage.resize()
        self.change_feed.refresh()

    def on_durable(self) -> None:
        """The log's writer reports progress; raises StorageFailedError when a write or sync failed."""
        self._flush_cycle.release_durable(self._log.take_durable())

    def tick(self) -> None:
        """Every TICK_MS: elections, heartbeats, time-outs, and what a node does by itself."""
        now_ms, work, awake = self.context.now_ms(), self.work, self.context.awake
        request_clock = self.context.request_clock
        busy = self.liveness.busy_peers(now_ms)
        if request_clock.tick(now_ms, peer_is_busy=bool(busy) and self.requests.depends_on(busy)):
            self.heartbeat.resume(self.replicas.values(), now_ms)
        self.links.release_deferred()
        awake.tick(now_ms)
        self.raft_timers.tick(now_ms)
        self._log.maintain(now_ms)
        if now_ms - self._beat_ms >= self.context.config.heartbeat_ms - TICK_MS / 2:
            self._beat_ms = now_ms
            for gateway in work.unanswered:
                if gateway.route is not None:
                    self.heartbeat.watch(gateway.route[0])
            self.heartbeat.beat(now_ms)
        if awake.replicas or not self.context.scheduler.idle:
            self.doze.rouse(now_ms)
        if not self.doze.skips_chores(now_ms):
            self.context.scheduler.tick()
            self._chores.run(now_ms)

    def free_memory(self) -> None:
        """Free what replicas no longer use, a bit in each tick: all at once would hold up the clients."""
        work = self.work
        gateways, work.to_free = work.to_free, {}
        for gateway in gateways:
            if gateway.replica is not None:
                self._log.uncache(gateway.group_id, gateway.replica.done_index)
                if gateway.replica.lazy_free():
                    work.to_free[gateway] = None

    # ---- the driver's questions ----

    @property
    def idle(self) -> bool:
        """Whether nothing is going on that needs frequent ticks."""
        return (
            self.requests.drained
            and not (
                self.work.to_free
                or self.work.to_apply
                or self.raft_timers.was_thrifty
                or self.links.has_deferred
            )
            and self.snapshots.idle
            and self.memory.idle
            and self.migrations.idle
            and self.divisions.idle
            and self.context.scheduler.idle
            and self.context.transactions.idle
        )

    def doze_if_possible(self) -> bool:
        """After a tick: begin or go on to doze if there is nothing to do; return whether the node dozes."""
        doze, now_ms = self.doze, self.context.now_ms()
        if self.context.awake.replicas or not self.raft_timers.allow_sleep(now_ms):
            doze.rouse(now_ms)
        elif not doze.has_skipped:
            feed = self.change_feed
            if self.idle and not (
                feed.is_listening or self.blocked_keys.wait_queues or self.context.stopping
            ):
                doze.begin_if_quiet(now_ms)
            else:
                doze.rouse(now_ms)
        return doze.is_on

    @property
    def drained(self) -> bool:
        """Whether every request was answered, and every transaction has ended."""
        return self.requests.drained and self.context.transactions.idle

    @property
    def unborn_groups(self) -> set[int]:
        """The groups that are yet to be split off; they have no leader and no replicas."""
        migrations = self.topology.current.migrations
        return {each.target for each in migrations if each.in_place and not each.accepted}

    @property
    def ready(self) -> bool:
        """Whether every group has a leader that this node can reach, but for those yet to be split off."""
        unborn = self.unborn_groups
        return all(
            each.find_route() is not None or each.group_id in unborn for each in self.gateways.values()
        )

    def hand_over(self) -> bool:
        """For a graceful stop: hand every led group to a living voter; True once none is left."""
        if not self.context.stopping:
            self.context.stopping = True
            self.heartbeat.open_round()  # the peers hear of it, and hand nothing back
            self.topology.cache.try_to_save()
        return self.leader_balance.hand_over()

    def close(self) -> None:
        """Drop the tasks."""
        self.context.scheduler.close()
