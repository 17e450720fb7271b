"""Assembles a node from its components, giving each only the dependencies that it uses."""

from __future__ import annotations

import random
from functools import partial
from pathlib import Path

from redraft.base.configuration.config import Config
from redraft.base.denial import NO_DISK_ROOM, Denial
from redraft.node.blocking.blocked_keys import BlockedKeys
from redraft.node.control.cluster_users import ClusterUsers
from redraft.node.control.controller import Controller
from redraft.node.control.crash_loops import CrashLoops
from redraft.node.control.divisions import Divisions
from redraft.node.control.fills import Fills
from redraft.node.control.group_lifecycle import GroupLifecycle
from redraft.node.control.index_health import IndexHealth
from redraft.node.control.leader_balance import LeaderBalance
from redraft.node.control.migration_scheduler import MigrationScheduler
from redraft.node.control.reconciler import Reconciler
from redraft.node.control.role_fence import RoleFence
from redraft.node.control.semantics_upgrade import SemanticsUpgrade
from redraft.node.control.split_driver import SplitDriver
from redraft.node.control.topology_client import TopologyClient
from redraft.node.control.topology_follower import TopologyFollower
from redraft.node.hosting.file_check import FileCheck
from redraft.node.hosting.hosted_replicas import HostedReplicas
from redraft.node.hosting.replica_loader import ReplicaLoader
from redraft.node.hosting.replica_storage import ReplicaStorage
from redraft.node.hosting.weigher import Weigher
from redraft.node.keys.change_delivery import ChangeDelivery
from redraft.node.keys.change_feed import ChangeFeed
from redraft.node.keys.change_rules import ChangeRules
from redraft.node.keys.eviction import Eviction
from redraft.node.memory.memory_budget import MemoryBudget
from redraft.node.operations import Operations
from redraft.node.peers.clock_sync import ClockSync
from redraft.node.peers.group_leaders import GroupLeaders
from redraft.node.peers.heartbeat import Heartbeat
from redraft.node.peers.kept_promise import keep_earlier_promises
from redraft.node.peers.peer_links import Links
from redraft.node.peers.peer_progress import PeerProgress
from redraft.node.peers.peer_questions import PeerQuestions
from redraft.node.peers.peer_vitals import PeerVitals
from redraft.node.peers.publications import Publications
from redraft.node.peers.publisher import Publisher
from redraft.node.peers.reachability import Reachability
from redraft.node.peers.sickness import Sickness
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
from redraft.node.runtime.disk_room import DiskRoom, room_of
from redraft.node.runtime.health import Health
from redraft.node.runtime.node_log import NodeLog
from redraft.node.runtime.stalls import Stalls
from redraft.node.snapshots.comparisons import Comparisons
from redraft.node.snapshots.index_files import IndexFiles
from redraft.node.snapshots.log_archiver import LogArchiver
from redraft.node.snapshots.snapshot_scheduler import SnapshotScheduler
from redraft.node.startup.known_members import KnownMembers
from redraft.node.startup.startup_state import StartupState
from redraft.raft.messages import ROOM_BITS
from redraft.replica.crash_marker import CrashMarker
from redraft.replica.replica import Replica
from redraft.storage.keyspace.budget import UNLIMITED
from redraft.storage.snapshot.store import SnapshotStore
from redraft.storage.snapshot.worker import Lane, Submit
from redraft.topology.machines import processes_of
from redraft.topology.map_builder import topology_group


class NodeParts:
    """A node's components, exposed to the code that drives, monitors or tests them."""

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
        crash_marker: CrashMarker | None = None,
        reserve: Path | None = None,
    ) -> None:
        """Build the components.

        `read_threads` does disk reads, and defaults to the snapshot worker.  `reserve` is the file that holds
        the disk's reserve.
        """
        # Groups, links and leadership
        self._log = node_log
        self.gateways: dict[int, GroupGateway] = {}
        self.replicas: dict[int, Replica] = {}
        gateways, replicas = self.gateways, self.replicas
        self.context = context = NodeContext(config, startup.node_id, incarnation, clock)
        context.role = startup.metadata.role
        self.links = links = Links(context.now_ms)
        self.leaders = leaders = GroupLeaders(startup.node_id, incarnation, replicas)
        self.liveness = leaders.liveness
        self.work = work = PendingWork(gateways, leaders)
        self.prefetcher = Prefetcher(read_threads or store.worker, context.scheduler)
        stalls = Stalls(context, node_log, self.prefetcher.oldest_unfinished)
        self.room = room = DiskRoom(context, node_log, replicas, store, reserve)
        self.health = health = Health(context, node_log, replicas, stalls, room)
        self.submit_save: Submit = partial(store.worker.submit, lane=Lane.METADATA)
        self.clock_sync = ClockSync(
            context,
            links,
            self.liveness,
            startup.metadata,
            lambda: startup.known_members.topology,
            submit=self.submit_save,
        )
        self.heartbeat = heartbeat = Heartbeat(
            context, links, leaders, health, work.stepped, clock_sync=self.clock_sync
        )
        self.sickness = Sickness(context, replicas, health, heartbeat)
        self.reachability = Reachability(context, links, leaders, heartbeat)
        self.raft_timers = RaftTimers(context, gateways, liveness=self.liveness, work=work)
        self.read_rounds = ReadRounds(heartbeat, self.liveness)
        self.leader_balance = LeaderBalance(
            context,
            replicas,
            links=links,
            liveness=self.liveness,
            heartbeat=heartbeat,
            reachability=self.reachability,
            health=health,
            work=work,
        )

        # Request paths and local replicas
        write_window = BatchWindow(work.timers, context.now_ms, context.overload, WRITE_CLIENTS_MAX)
        self.requests = RequestRouter(context, gateways, work, write_window)
        client = TopologyClient(context, self.requests.submit)
        self.clock_sync.change_topology = client.put
        self.users = ClusterUsers(context, startup, links, self.requests.submit, self.submit_save)
        loader = ReplicaLoader(
            context,
            startup,
            node_log=node_log,
            snapshots=store,
            storage=storage,
            liveness=self.liveness,
            rng=rng,
            promised_until_ms=keep_earlier_promises(context, startup.metadata, self.submit_save),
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
            crash_marker=crash_marker or CrashMarker(),
            scheduler=context.scheduler,
            submit=self.submit_save,
        )
        self.archiver = LogArchiver(context, replicas, self.requests.submit, lambda: self.topology.current)
        self.snapshots = SnapshotScheduler(
            context,
            self.hosted,
            store=store,
            loader=loader,
            links=links,
            work=work,
            room=room,
            archived_index=self.archiver.pinned_index,
        )
        room.is_writing, room.changed = self.snapshots.is_writing, self._room_changed
        room.is_denying = lambda: NO_DISK_ROOM in (heartbeat.denial(each.group) for each in replicas.values())
        room.rejects_entries = lambda: health.is_full and not (context.checkpoints_fail or health.shortage)
        room.of_siblings = partial(self._room_of_siblings, startup.known_members)
        self.file_check = FileCheck(health, self.submit_save, context.now_ms, self.snapshots.rewrite)
        self.hosted.before_release = self.snapshots.cancel
        self.hosted.is_log_needed = self.archiver.needs_log
        self.hosted.before_log_loss = self.archiver.before_log_loss
        self.weigher = Weigher(context, self.snapshots.checkpoints)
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
        self.hosted.on_restored = self.key_usage.restored
        self.eviction = Eviction(
            context,
            gateways,
            links=links,
            heartbeat=heartbeat,
            health=health,
            work=work,
            usage=self.key_usage,
        )
        self.read_executor = read_executor = ReadExecutor(context, health, self.key_usage)
        services = GatewayServices(
            context=context,
            links=links,
            liveness=self.liveness,
            heartbeat=heartbeat,
            health=health,
            work=work,
            latches=self.requests.holds.latches,
            write_window=write_window,
            read_window=BatchWindow(work.timers, context.now_ms, context.overload, READ_CLIENTS_MAX),
            read_rounds=self.read_rounds,
            read_executor=read_executor,
            prefetcher=self.prefetcher,
            step_aside=self.leader_balance.step_aside,
            clock_sync=self.clock_sync,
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
            submit=self.submit_save,
        )
        context.share.attach(lambda: self.topology.current, replicas)
        self.topology.settings_changed = self.settings_changed
        self.topology.clocks_stepped = self.clocks_stepped
        self.topology.leaders_reordered = self.leader_balance.balance
        self.role_fence = RoleFence(
            context,
            startup.metadata,
            replicas,
            links,
            self.requests,
            self.clock_sync.hold_clock,
            self.settings_changed,
        )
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

        stalls.is_dividing = self.divisions.lends

        # Background work and services for clients
        self.progress = PeerProgress(context, replicas, links, self.topology.adopted_index, work.stepped)
        self.index_files = IndexFiles(store)
        self.index_health = IndexHealth(
            context,
            replicas,
            topology=self.topology,
            health=health,
            heartbeat=heartbeat,
            progress=self.progress,
        )
        self.crash_loops = CrashLoops(
            context, gateways, self.topology, leaders=leaders, links=links, progress=self.progress, work=work
        )
        self.change_rules = ChangeRules(context, replicas, self.topology, self.requests.submit)
        self.change_delivery = ChangeDelivery(
            context,
            replicas,
            topology=self.topology,
            rules=self.change_rules,
            submit=self.requests.submit,
            timers=work.timers,
        )
        self.vitals = PeerVitals(links)
        self.publisher = Publisher(context, links, self.heartbeat)
        self.publications = Publications(context.node_id, context.incarnation, context.now_ms)
        self.blocked_keys = BlockedKeys(context, gateways, replicas, links, self.heartbeat.group_clock_ms)
        self.migrations = MigrationScheduler(
            context,
            replicas,
            startup.known_members,
            submit=self.requests.submit,
            client=client,
            prefetcher=self.prefetcher,
            adopted_index=self.topology.adopted_index,
            index_health=self.index_health,
            submit_job=partial(store.worker.submit, lane=Lane.SENDING),
            heartbeat=heartbeat,
            room=room,
            links=self.links,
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
            index_health=self.index_health,
        )
        self.controller = Controller(
            context,
            self.topology,
            replicas=replicas,
            leaders=leaders,
            links=links,
            heartbeat=heartbeat,
            is_up=self.reachability.is_up,
            is_down=self.reachability.is_down,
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
            founding_semantics=startup.founding_semantics,
        )
        self.operations = Operations(context, self.snapshots, self.migrations, self.splits, self.controller)
        self.questions = PeerQuestions(context, links, heartbeat)
        self.comparisons = Comparisons(
            context, self.hosted, self.snapshots.digests, self.questions, self.requests.submit
        )

    def settings_changed(self) -> None:
        """Propagate changed settings immediately, so that they apply to the next command."""
        self.context.awake.wake_all()
        was_over_memory = self.health.over_memory
        self.health.measure()
        if self.health.over_memory != was_over_memory:
            self.heartbeat.open_round()  # Tell the leaders, because they decide whether to reply -OOM.
        self.memory.review()
        self.key_usage.resize()
        self.change_feed.refresh()

    def _room_changed(self) -> None:
        self.context.awake.wake_all()  # Idle replicas may have space to reclaim.
        self.heartbeat.open_round()

    def _room_of_siblings(self, members: KnownMembers) -> int:
        """Return the least room that the other processes of this machine report, and keep that current."""
        own = self.context.node_id
        siblings = [each.node_id for each in processes_of(members.topology, own) if each.node_id != own]
        flags = [self.heartbeat.flags_of(each) for each in siblings if self.heartbeat.watch(each)]
        return min((room_of(each & ROOM_BITS) for each in flags), default=UNLIMITED)

    def disk_denial(self) -> Denial:
        """Return NO_DISK_ROOM if some group denies writes for lack of disk space, and otherwise False."""
        groups = (each.group for each in self.gateways.values())
        return NO_DISK_ROOM if NO_DISK_ROOM in map(self.heartbeat.denial, groups) else False

    def clocks_stepped(self) -> None:
        """Take a recorded step in the node's time and in its groups at once, so that TIME and EXAT agree."""
        self.clock_sync.update()
        self.raft_timers.follow_clocks()

    def free_memory(self) -> None:
        """Free some of the memory that replicas no longer use.  Freeing it all would stall clients."""
        work = self.work
        gateways, work.to_free = work.to_free, {}
        for gateway in gateways:
            if gateway.replica is not None:
                self._log.uncache(gateway.group_id, gateway.replica.done_index)
                if gateway.replica.lazy_free():
                    work.to_free[gateway] = None

    @property
    def unborn_groups(self) -> set[int]:
        """The groups that pending splits will create.  They have no leader or replicas yet."""
        migrations = self.topology.current.migrations
        return {each.target for each in migrations if each.in_place and not each.accepted}

    @property
    def ready(self) -> bool:
        """Whether this node can reach every group's leader, and none of them is still applying its log.

        Groups that a split will create are ignored.
        """
        unborn = self.unborn_groups
        return not self.heartbeat.loading_nodes() and all(
            each.find_route() is not None or each.group_id in unborn for each in self.gateways.values()
        )

    def has_leader(self, group: int) -> bool:
        """Return whether this node can reach a group's leader.

        A replica notices a silent leader by its election timer.  Without one, the route lasts until another
        node claims the group, which never happens if it has lost its quorum.
        """
        gateway = self.gateways.get(group)
        if gateway is None or (route := gateway.find_route()) is None:
            return False
        if gateway.replica is not None:
            return True
        leader = self.liveness.peer(route.leader)
        silent_ms = self.context.now_ms() - max(leader.asked_ms, leader.contact_ms, leader.busy_ms)
        return (
            leader.asked_round <= leader.acked_round or silent_ms <= self.context.config.election_timeout_ms
        )
